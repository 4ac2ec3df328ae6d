//! What one client with expensive requests does to others: it deletes `--keys` / 2 keys (500,000) at once, or reads 80
//! MB in each transaction, or has just been granted 30,000 leases. Puts and one-key reads of others continue at a fixed
//! moderate rate, first alone, then during the expensive requests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, RangeRequest, RequestOp, TxnRequest};

use super::{Case, beside};
use crate::control::Control;
use crate::figures::{Figure, Row};
use crate::load::Load;
use crate::paced;
use crate::requests::{self, DELETE_RANGE, LEASE_GRANT, TXN, VALUE_BYTES};
use crate::server::Server;
use crate::trial::{Measured, Trial};
use crate::wire;

const DELETED: &str = "delete/";

/// Calls that had to wait for the delete are answered within this time after it. (If puts have to wait for more than
/// five seconds, etcd refuses new ones, and the run fails: a slow machine needs fewer `--keys`.)
const ANSWERING: Duration = Duration::from_secs(5);

/// How often each transaction reads the same 4 MB.
const RANGES_PER_TXN: usize = 20;
const RANGE_KEYS: u64 = 4000;
const RANGE_VALUE_BYTES: usize = 1000;

const LEASES: u64 = 30_000;
/// Long enough that no lease expires or needs a renewal during the measurement.
const LEASE_SECONDS: i64 = 3600;

pub const DELETE: Case = Case {
    name: "beside-delete",
    about: "puts and reads while one client deletes 500,000 keys in one request",
    floor: false,
    run: delete,
};

pub const TXN_RANGES: Case = Case {
    name: "beside-txn-ranges",
    about: "puts and reads while one client loops over transactions of 20 ranges of 4 MB",
    floor: false,
    run: read_in_transactions,
};

pub const LEASES_HELD: Case = Case {
    name: "beside-leases",
    about: "puts and reads while one client holds 30,000 new leases",
    floor: false,
    run: hold_leases,
};

fn delete(trial: &Trial) -> Result<Vec<Row>, String> {
    let keys = (trial.keys / 2).max(1);
    let server = trial.start()?;
    trial.fill(&server, requests::fill(DELETED, keys, VALUE_BYTES))?;
    let quiet = quiet(trial, &server)?;
    let range_end = format!("{DELETED}~").into();
    let request = wire::frame(&DeleteRangeRequest { key: DELETED.into(), range_end, ..Default::default() });
    let mut took = Duration::ZERO;
    let during = beside::with_reads(trial, &server, None, |control| {
        let began = Instant::now();
        trial.call(&server, DELETE_RANGE, request)?;
        took = began.elapsed();
        // Calls that begin from now on no longer compete with the delete. Those that still wait count; they are the
        // slow ones.
        control.record(false);
        control.wait(ANSWERING)
    })?;
    let rows = rows(&format!("while {keys} keys are deleted"), &quiet, &during);
    // The calls were counted for longer than the time in which they began, so there is no valid rate.
    let mut rows: Vec<Row> = rows.into_iter().map(|row| row.without(Figure::PerSecond)).collect();
    rows.push(Row::new(format!("the delete of {keys} keys")).with(Figure::UntilFinished, took.as_secs_f64()));
    Ok(rows)
}

fn read_in_transactions(trial: &Trial) -> Result<Vec<Row>, String> {
    let server = trial.start()?;
    trial.fill(&server, requests::fill(&requests::range_name(RANGE_KEYS), RANGE_KEYS, RANGE_VALUE_BYTES))?;
    let quiet = quiet(trial, &server)?;
    let control = Arc::new(Control::default());
    let running = vec![
        paced::spawn(&server, &control, beside::PUT_NAME, None),
        paced::spawn_reads(&server, &control, beside::PUT_NAME, None),
        transactions_of_ranges().spawn(server.address(), &control),
    ];
    let during = trial.record(&server, &control, running)?;
    let mut rows = rows("beside transactions of 20 ranges of 4 MB", &quiet, &during);
    rows.push(during.latency_row("the transactions meanwhile, 80 MB each", 2));
    Ok(rows)
}

/// The transactions, one at a time on one connection.
fn transactions_of_ranges() -> Load {
    let name = requests::range_name(RANGE_KEYS);
    let range_end = format!("{name}~").into();
    let range = Request::RequestRange(RangeRequest { key: name.into(), range_end, ..Default::default() });
    let success = vec![RequestOp { request: Some(range) }; RANGES_PER_TXN];
    let body = wire::frame(&TxnRequest { compare: Vec::new(), success, failure: Vec::new() });
    requests::repeat(TXN, body, 1, 1)
}

fn hold_leases(trial: &Trial) -> Result<Vec<Row>, String> {
    let server = trial.start()?;
    let quiet = quiet(trial, &server)?;
    let grant = |_| wire::frame(&LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 });
    trial.fill(&server, requests::each(LEASE_GRANT, LEASES, grant))?;
    let during = beside::with_reads(trial, &server, None, |control| control.wait(trial.time))?;
    Ok(rows(&format!("beside {LEASES} new leases"), &quiet, &during))
}

/// Measures puts and reads alone, once the preparation no longer disturbs them.
fn quiet(trial: &Trial, server: &Server) -> Result<Measured, String> {
    beside::settle();
    beside::with_reads(trial, server, None, |control| control.wait(trial.time))
}

fn rows(what: &str, quiet: &Measured, during: &Measured) -> Vec<Row> {
    let mut rows = beside::rows_of("put", 0, what, quiet, during);
    rows.extend(beside::rows_of("range", 1, what, quiet, during));
    rows
}
