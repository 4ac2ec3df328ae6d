//! Writes of 1 KiB into a cluster of three members with a production setup: TLS for clients and between members, and
//! certificates required everywhere. All writes go through the leader. CPU, memory and bytes written are the sum of all
//! three. The bytes are counted from before the load until the members are idle again.

use std::sync::Arc;

use super::{Case, beside, txn};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::disk::Written;
use crate::figures::Row;
use crate::load::Load;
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
    let cluster = Cluster::start_secured(trial)?;
    let leader = cluster.leader()?;
    load.tls = cluster.tls.clone();
    beside::settle();
    let before = Written::now(&cluster)?;
    let control = Arc::new(Control::default());
    let writes = load.spawn(cluster.members[leader].address(), &control);
    let row = trial.record(&cluster, &control, vec![writes])?.row(label, 0);
    beside::settle();
    Ok(vec![Written::now(&cluster)?.add_to(row, &before)])
}
