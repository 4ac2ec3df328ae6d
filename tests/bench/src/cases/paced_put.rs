//! 10,000 puts a second through the leader of three members. At a fixed rate, a feature of `--with` shows its cost in
//! CPU time and latency, where at full speed it would also change the size of batches.

use std::sync::Arc;

use super::Case;
use crate::cluster::Cluster;
use crate::paced;
use crate::requests::{PUT_KEYS, VALUE_BYTES};

const PUTS_PER_SECOND: u64 = 10_000;

pub const CASE: Case = Case {
    name: "cluster-paced-put",
    about: "three members: 10,000 puts of 256 B a second",
    floor: false,
    run: |trial| {
        let cluster = Cluster::start(trial)?;
        let control = Arc::default();
        let leader = &cluster.members[cluster.leader()?];
        let puts = paced::spawn_at(leader, &control, PUTS_PER_SECOND, "put/", PUT_KEYS, VALUE_BYTES);
        Ok(vec![trial.record(&cluster, &control, vec![puts])?.row(CASE.about, 0)])
    },
};
