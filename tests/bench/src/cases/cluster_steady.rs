//! An ordinary load at each of three members: puts at a fixed rate, renewals of a lease, and a watcher of the next
//! member's keys. A put that fails counts as an error, and with its latency. A lost lease or a broken stream fails the
//! run.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvorum_api::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use kvorum_testkit::profile::Profile;
use kvorum_testkit::slow_disk::SyncTime;
use kvorum_testkit::wait::POLL_INTERVAL;
use prost::Message;

use super::Case;
use crate::cluster::Cluster;
use crate::control::Control;
use crate::figures::{Figure, Row};
use crate::load::{self, Tally};
use crate::requests::{self, LEASE_GRANT, LEASE_KEEP_ALIVE, PUT, VALUE_BYTES};
use crate::server::Program;
use crate::streams::Channel;
use crate::trial::Trial;
use crate::watching;
use crate::wire;

pub const CASE: Case = Case {
    name: "cluster-steady",
    about: "three members: 300 puts of 256 B a second, a lease and watchers at each",
    floor: false,
    run,
};

pub const SLOW_DISK: Case = Case {
    name: "slow-disk",
    about: "900 puts a second, 5 ms added to each sync",
    floor: false,
    run: |trial| {
        let sync_time = SyncTime::Fixed(Duration::from_millis(5));
        run_on(trial, Profile { sync_time, ..Profile::LOCAL }, SLOW_DISK.about)
    },
};

pub const CLOUD_DISK: Case = Case {
    name: "cloud-disk",
    about: "900 puts a second, 5 ms with a long tail, 1 ms between members",
    floor: false,
    run: |trial| run_on(trial, Profile::CLOUD, CLOUD_DISK.about),
};

const ROLES: [&str; 3] = ["the leader", "one follower", "the other follower"];
const PUTS_PER_SECOND: u32 = 300;
const KEYS: u64 = 1_000;
const WATCHED_KEYS: u64 = 100;
const LEASE_SECONDS: i64 = 10;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// Longer than a member's own timeout. It also bounds the puts in flight.
const PUT_TIME_MAX: Duration = Duration::from_secs(10);

/// The recorded puts of one member that have no reply yet, and those that failed.
#[derive(Default)]
struct Counts {
    unanswered: AtomicU64,
    errors: AtomicU64,
}

/// One row: the errors of all members, and otherwise the figures of the worst.
fn run_on(trial: &Trial, profile: Profile, label: &str) -> Result<Vec<Row>, String> {
    let trial = Trial { program: Program { profile, ..trial.program.clone() }, ..trial.clone() };
    let mut worst = Row::new(label);
    for (figure, value) in run(&trial)?.into_iter().flat_map(|row| row.figures) {
        let so_far = worst.figures.entry(figure).or_default();
        *so_far = if figure == Figure::Errors { *so_far + value } else { so_far.max(value) };
    }
    Ok(vec![worst])
}

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let cluster = Cluster::start(trial)?;
    let leader = cluster.leader()?;
    let addresses = [vec![cluster.members[leader].address()], cluster.followers(leader)].concat();
    let control = Arc::new(Control::default());
    let counts = ROLES.map(|_| Arc::new(Counts::default()));
    let spawn = |role: usize| {
        let address = addresses[role];
        let counts = Arc::clone(&counts[role]);
        load::spawn_thread(&control, move |control, tally| async move {
            let channel = Channel::open(address).await?;
            tokio::select! {
                () = put(&channel, ROLES[role], &control, tally, counts) => Ok(()),
                ended = renew(&channel, role as i64 + 1) => ended,
                ended = watch(address, ROLES[(role + 1) % ROLES.len()]) => ended,
            }
        })
    };
    let (measured, ()) = trial.record_while(&cluster, &control, (0..ROLES.len()).map(spawn).collect(), || {
        control.wait(trial.time)?;
        // The slowest puts are still in flight. The load continues until they have ended.
        control.record(false);
        while counts.iter().any(|counts| counts.unanswered.load(Ordering::Relaxed) > 0) {
            control.wait(POLL_INTERVAL)?;
        }
        Ok(())
    })?;
    let row = |role: usize| {
        let label = format!("three members, {PUTS_PER_SECOND} puts a second at each: at {}", ROLES[role]);
        let row = measured.latency_row(label, role).without(Figure::PerSecond);
        let errors = counts[role].errors.load(Ordering::Relaxed);
        row.with(Figure::Errors, errors as f64).with(Figure::CoreShare, measured.core_share())
    };
    Ok((0..ROLES.len()).map(row).collect())
}

async fn put(channel: &Channel, prefix: &str, control: &Control, tally: Rc<RefCell<Tally>>, counts: Arc<Counts>) {
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / PUTS_PER_SECOND);
    for number in (0..KEYS).cycle() {
        ticks.tick().await;
        let body = requests::put_body(requests::key(prefix, number), requests::value(VALUE_BYTES, number));
        let began = Instant::now();
        let is_recorded = control.recording();
        counts.unanswered.fetch_add(is_recorded.into(), Ordering::Relaxed);
        let channel = channel.clone();
        let tally = Rc::clone(&tally);
        let counts = Arc::clone(&counts);
        tokio::task::spawn_local(async move {
            let reply = tokio::time::timeout(PUT_TIME_MAX, channel.call(PUT, body)).await;
            if is_recorded {
                tally.borrow_mut().record(began.elapsed());
                counts.errors.fetch_add((!matches!(reply, Ok(Ok(_)))).into(), Ordering::Relaxed);
                counts.unanswered.fetch_sub(1, Ordering::Relaxed);
            }
        });
    }
}

async fn renew(channel: &Channel, id: i64) -> Result<(), String> {
    channel.call(LEASE_GRANT, wire::frame(&LeaseGrantRequest { ttl: LEASE_SECONDS, id })).await?;
    let mut stream = channel.duplex(LEASE_KEEP_ALIVE).await?;
    loop {
        stream.send(wire::frame(&LeaseKeepAliveRequest { id }))?;
        let reply = stream.next().await?.ok_or("the keepalive stream ended")?;
        if LeaseKeepAliveResponse::decode(reply).map_err(|error| format!("keepalive reply: {error}"))?.ttl <= 0 {
            return Err(format!("lease {id} ended although it was renewed"));
        }
        tokio::time::sleep(RENEWAL_INTERVAL).await;
    }
}

async fn watch(address: SocketAddr, prefix: &str) -> Result<(), String> {
    let keys = (0..WATCHED_KEYS).map(|number| requests::key(prefix, number * KEYS / WATCHED_KEYS));
    let mut stream = watching::watch(address, keys).await?;
    loop {
        watching::next_events(&mut stream).await?;
    }
}

#[cfg(test)]
mod tests {
    use kvorum_testkit::slow_disk::SlowDisk;
    use kvorum_testkit::{Folder, tools};

    use super::*;

    /// A put takes at least a sync and a round trip.
    #[test]
    #[ignore = "needs etcd"]
    fn a_profile_slows_kvorum_and_etcd_alike() {
        let (Some(etcd), Some(_)) = (tools::or_skip(tools::etcd()), tools::or_skip(SlowDisk::new())) else { return };
        for path in [etcd, tools::kvorum()] {
            let folder = Folder::new();
            let program = Program { profile: Profile::DISTANT, ..Program::new("server", path) };
            let time = Duration::from_secs(2);
            let trial = Trial { program, folder: folder.path().to_owned(), time, keys: 0, start_line: None };
            for row in run(&trial).expect("the case runs") {
                assert!(row.figures[&Figure::P50] >= 0.078 && row.figures[&Figure::Errors] == 0.0, "{row:?}");
            }
        }
    }
}
