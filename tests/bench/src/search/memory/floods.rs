//! `kvorum-bench compare --floods N`: compares what a quiet client suffers beside one flood, on etcd and on Kvorum.
//!
//! Each seed gives one flood, which meets a new member. Kvorum has [`LIMIT_MIB`] for odd seeds, and no limit otherwise.
//! etcd never has a limit, because it would be OOM-killed.

use std::path::Path;
use std::time::Duration;

use kvorum_base::random::Random;
use kvorum_testkit::process::{Cluster, Program};

use super::control_group::ControlGroup;
use super::loads::{Keys, Load};
use super::{FLAGS, Server, try_mix};
use crate::load::runtime;

const LIMIT_MIB: u64 = 256;

/// More than the largest list reads.
const STORED_BYTES: usize = 5_000_000;

/// A flood is named only if Kvorum is worse in so many runs in a row, since a p99 of a few seconds is one slow call.
const RUNS: usize = 3;

/// Fails if Kvorum's quiet client gets an error beside a flood, or waits longer than etcd's.
pub fn run(etcd: &Path, kvorum: &Path, first_seed: u64, floods: usize) -> Result<(), String> {
    let mut worse = Vec::new();
    for seed in (first_seed..).take(floods) {
        if runtime()?.block_on(is_worse(etcd, kvorum, seed))? {
            worse.push(seed);
        }
    }
    if !worse.is_empty() {
        return Err(format!("the quiet client is worse off than with etcd for the seeds {worse:?}"));
    }
    println!("the quiet client is no worse off than with etcd beside {floods} floods");
    Ok(())
}

async fn is_worse(etcd: &Path, kvorum: &Path, seed: u64) -> Result<bool, String> {
    let random = &mut Random::new(seed);
    let (keys, flood) = (Keys::draw(random), Load::draw(random));
    let limit_mib = (seed % 2 == 1).then_some(LIMIT_MIB);

    for _ in 0..RUNS {
        println!("seed {seed}: etcd, {keys:?}");
        let of_etcd = quiet_latencies(etcd, None, keys, flood).await?.unwrap_or([Duration::MAX; 2]);
        println!("seed {seed}: Kvorum with a limit of {limit_mib:?} MiB");
        let Some(own) = quiet_latencies(kvorum, limit_mib, keys, flood).await? else { return Ok(true) };
        if own.iter().zip(&of_etcd).all(|(own, of_etcd)| own <= of_etcd) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The p99 of reads and writes; `None` if one has failed.
async fn quiet_latencies(
    server: &Path,
    limit_mib: Option<u64>,
    keys: Keys,
    flood: Load,
) -> Result<Option<[Duration; 2]>, String> {
    let group = limit_mib.map(|limit_mib| ControlGroup::new(0, limit_mib)).transpose()?;
    let mut cluster = Cluster::prepare_all(&[&Program::new("m", server)], FLAGS.map(str::to_owned).into());
    group.iter().for_each(|group| group.confine(&mut cluster.members[0], Server::Kvorum(server)));
    cluster.start_together()?;

    let urls = cluster.urls();
    let stored = Load::Fill { percent: 0, bytes_max: Some(STORED_BYTES) }.run(&urls, 0, keys).await;
    stored.map_err(|status| format!("cannot store the keys: {}", status.message()))?;
    Ok(try_mix(&cluster, &urls, keys, &mut [(flood, 0)]).await.quiet_latencies)
}
