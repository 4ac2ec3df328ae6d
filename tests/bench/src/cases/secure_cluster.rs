//! Writes of 1 KiB into a cluster of three members with a production setup: TLS for clients and between members, and
//! certificates required everywhere. All writes go through the leader. CPU, memory and bytes written are the sum of all
//! three. The bytes are counted at a device of their own, from before the load until the members have stopped cleanly.

use std::sync::Arc;

use super::{Case, beside, txn};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::figures::{Figure, Row};
use crate::load::Load;
use crate::log_records;
use crate::requests::{self, PUT_KEYS};
use crate::trial::Trial;

const CONNECTIONS: usize = 6;
const STREAMS: usize = 256;
const VALUE_BYTES: usize = 1024;

pub const PUT: Case = Case {
    name: "secure-cluster-put",
    about: "three members with certificates: put 1 KiB through the leader, 6 connections x 256 streams",
    floor: false,
    run: |trial| run(trial, PUT.about, requests::puts_over("put/", PUT_KEYS, VALUE_BYTES, CONNECTIONS, STREAMS)),
};

pub const TXN: Case = Case {
    name: "secure-cluster-txn",
    about: "three members with certificates: txn (compare mod revision, put 1 KiB) through the leader, 6 x 256",
    floor: false,
    run: |trial| run(trial, TXN.about, txn::load(CONNECTIONS, STREAMS, VALUE_BYTES)),
};

fn run(trial: &Trial, label: &str, mut load: Load) -> Result<Vec<Row>, String> {
    let (device, trial) = trial.on_own_device()?;
    let mut cluster = Cluster::start_secured(&trial)?;
    let leader = cluster.leader()?;
    load.tls = cluster.tls.clone();
    beside::settle();
    let revision = cluster.revision()?;
    let log_before = log_records::bytes(&cluster)?;
    let written = device.counter();
    let control = Arc::new(Control::default());
    let writes = load.spawn(cluster.members[leader].address(), &control);
    let row = trial.record(&cluster, &control, vec![writes])?.row(label, 0);
    // Writes that were in flight, and a follower that lags, are part of the count.
    cluster.settle()?;
    let puts = (cluster.revision()? - revision) as f64;
    cluster.stop()?;
    let written = written.bytes();
    let log = (log_records::bytes(&cluster)? - log_before) as f64;
    let row = row.with_known(Figure::WrittenPerPut, written.map(|bytes| bytes / puts));
    let row = row.with_known(Figure::RestPerPut, written.map(|bytes| (bytes - log) / puts));
    Ok(vec![row.with(Figure::LogPerPut, log / puts)])
}
