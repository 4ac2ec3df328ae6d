//! What must not grow with the number of keys, and what may grow only as fast: `--keys` keys of 57 bytes, put in random
//! order, with values of 512 bytes. Compare two sizes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvorum_base::random::mix;

use super::{Case, beside, recovery};
use crate::api_server::next_page;
use crate::control::Control;
use crate::figures::{Figure, Row};
use crate::requests::{self, COMPACT, PUT, TXN};
use crate::server::Server;
use crate::streams::Channel;
use crate::trial::{Running, Trial};
use crate::{load, paced, wire};

const PREFIX: &str = "/registry/secrets/";
const VALUE_BYTES: usize = 512;
const PAGE_KEYS: i64 = 500;
const COMPACTED_REVISIONS: u64 = 1_000;

pub const CASE: Case =
    Case { name: "growth", about: "pages, a small compaction and recovery with many keys", floor: false, run };

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let keys = trial.keys;
    let label = |what: &str| format!("{keys} keys: {what}");
    let mut server = trial.start()?;
    trial.fill(&server, requests::put_in_transactions(key, keys, VALUE_BYTES))?;
    beside::settle();
    let mut rows = vec![recovery::with_memory(Row::new(label("filled")), &server)?];

    // The first compaction of a store hashes it.
    compact(trial, &server)?;
    let put = move |number| requests::put_body(key(number * 7_919 % keys), requests::value(VALUE_BYTES, number));
    trial.fill(&server, requests::each(PUT, COMPACTED_REVISIONS, put))?;
    let began = Instant::now();
    compact(trial, &server)?;
    rows.push(Row::new(label("compacting 1,000 revisions")).with(Figure::UntilFinished, began.elapsed().as_secs_f64()));

    rows.push(pages(trial, &server, label("first page of 500, with its count"), Pages::First, |_| None)?);
    rows.push(pages(trial, &server, label("pages of a list"), Pages::InTurn, |_| None)?);
    let replace = move |number| replacement(number * 7_919 % keys, keys + number);
    let writes = |control: &_| Some(paced::spawn_calls(&server, control, paced::PUTS_PER_SECOND, TXN, None, replace));
    rows.push(pages(trial, &server, label("pages at an old revision, while keys come and go"), Pages::InTurn, writes)?);

    server.kill();
    let until_ready = server.resume_within(recovery::RECOVERY_TIME_MAX)?;
    beside::settle();
    let restarted = Row::new(label("restart after a kill")).with(Figure::UntilReady, until_ready.as_secs_f64());
    rows.push(recovery::with_memory(restarted, &server)?);
    rows.push(recovery::restart_cold(&mut server, label("restart, empty page cache"))?);
    rows.push(recovery::join(trial, &server, label("a new member"))?.0);

    // etcd ignores this. Anonymous memory is then nearly all index.
    server.member.set_environment(vec![("KVORUM_VALUE_BUDGET_BYTES".to_owned(), "0".into())]);
    server.kill();
    server.resume_within(recovery::RECOVERY_TIME_MAX)?;
    beside::settle();
    rows.push(recovery::with_memory(Row::new(label("no values in memory")), &server)?);
    Ok(rows)
}

fn compact(trial: &Trial, server: &Server) -> Result<(), String> {
    let revision = beside::revision(trial, server)?;
    trial.call(server, COMPACT, wire::frame(&CompactionRequest { revision, physical: true })).map(drop)
}

/// A transaction that deletes one key and creates another.
fn replacement(old: u64, new: u64) -> Bytes {
    let delete = DeleteRangeRequest { key: key(old), ..Default::default() };
    let put = PutRequest { key: key(new), value: requests::value(VALUE_BYTES, new), ..Default::default() };
    let requests = [Request::RequestDeleteRange(delete), Request::RequestPut(put)];
    let success = requests.map(|request| RequestOp { request: Some(request) }).into();
    wire::frame(&TxnRequest { success, ..Default::default() })
}

fn key(number: u64) -> Bytes {
    format!("{PREFIX}namespace-{:04}/secret-{:017x}", mix(!number) % 1_000, mix(number)).into()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pages {
    First,
    /// All at the revision of the first.
    InTurn,
}

fn pages(
    trial: &Trial,
    server: &Server,
    label: String,
    pages: Pages,
    writes: impl FnOnce(&Arc<Control>) -> Option<Running>,
) -> Result<Row, String> {
    let control = Arc::default();
    let running = [Some(spawn_lists(server.address(), &control, pages)), writes(&control)];
    Ok(trial.record(server, &control, running.into_iter().flatten().collect())?.latency_row(label, 0))
}

fn spawn_lists(address: SocketAddr, control: &Arc<Control>, pages: Pages) -> Running {
    load::spawn_thread(control, move |control, tally| async move {
        let channel = Channel::open(address).await?;
        let range_end = format!("{PREFIX}~").into();
        let mut request = RangeRequest { key: PREFIX.into(), range_end, limit: PAGE_KEYS, ..Default::default() };
        loop {
            let began = Instant::now();
            if !next_page(&channel, &mut request).await? || pages == Pages::First {
                request.key = PREFIX.into();
            }
            if control.recording() {
                tally.borrow_mut().record(began.elapsed());
            }
        }
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn keys_have_57_bytes() {
        assert!((0..1_000).all(|number| super::key(number).len() == 57));
    }
}
