//! A consistent read from the watch cache of Kubernetes' API server. The server reads the store's revision with a
//! linearizable range, and then asks its watch for progress until that has reached the revision. Other keys are written
//! meanwhile, so no event of the watch makes the request unnecessary.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{RangeResponse, WatchProgressRequest, WatchRequest, WatchResponse};
use prost::Message as _;

use super::Case;
use crate::cluster::Cluster;
use crate::control::Control;
use crate::figures::Row;
use crate::load::{self, Tally};
use crate::requests::{self, RANGE};
use crate::streams::{Channel, Duplex};
use crate::trial::Trial;
use crate::{watching, wire};

pub const CASE: Case = Case {
    name: "cached-get",
    about: "three members: a range, then a watch's progress up to its revision, beside 10 writers",
    floor: false,
    run,
};

/// After this time, the API server repeats a progress request.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let cluster = Cluster::start(trial)?;
    let place = cluster.leader()?;
    let leader = cluster.members[place].address();
    let control = Arc::new(Control::default());
    let running = vec![
        spawn_reader(leader, &control),
        spawn_reader(cluster.followers(place)[0], &control),
        requests::puts(1, 10).spawn(leader, &control),
    ];

    let measured = trial.record(&cluster, &control, running)?;
    Ok(vec![
        measured.latency_row("three members: a range and a watch's progress at the leader, beside 10 writers", 0),
        measured.latency_row("three members: the range and the progress at a follower", 1),
    ])
}

fn spawn_reader(address: SocketAddr, control: &Arc<Control>) -> JoinHandle<Result<Tally, String>> {
    load::spawn_thread(control, move |control, tally| async move {
        let key = requests::key("cached/", 0);
        let mut watch = watching::watch(address, [key.clone()].into_iter()).await?;
        let channel = Channel::open(address).await?;
        let body = requests::read_body(key);
        loop {
            let began = Instant::now();
            let reply = channel.call(RANGE, body.clone()).await?;
            let header = RangeResponse::decode(reply).map_err(|error| error.to_string())?.header;
            await_progress(&mut watch, header.unwrap_or_default().revision).await?;
            if control.recording() {
                tally.borrow_mut().record(began.elapsed());
            }
        }
    })
}

async fn await_progress(watch: &mut Duplex, revision: i64) -> Result<(), String> {
    let request = WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) };
    loop {
        watch.send(wire::frame(&request))?;
        let repeat_at = tokio::time::Instant::now() + PROGRESS_INTERVAL;
        while let Ok(message) = tokio::time::timeout_at(repeat_at, watch.next()).await {
            let response = WatchResponse::decode(message?.ok_or("the watch stream ended")?);
            if response.map_err(|error| error.to_string())?.header.unwrap_or_default().revision >= revision {
                return Ok(());
            }
        }
    }
}
