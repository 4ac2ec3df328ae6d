//! Clusters of Kvorum and etcd at full speed, while members of both programs lead, leadership moves and leaders are
//! killed. No read is stale, no acknowledged write is lost, no member refuses a message or exits unexpectedly, and all
//! members have the same data.
//!
//! Runs two rounds unless `KVORUM_FULL_SPEED_SECONDS` requests more, as `cargo xtask mixed --minutes N` does.
//! `KVORUM_FULL_SPEED_SEED` sets the seed of the leader changes.

use std::path::Path;
use std::time::{Duration, Instant};

use kvorum_interop::full_speed::{Report, run};
use kvorum_testkit::process::Program;
use kvorum_testkit::{Folder, tools};

/// How long clients run in a round.
const ROUND: Duration = Duration::from_secs(8);

/// A file system in memory, which lets members run as fast as possible.
const MEMORY: &str = "/dev/shm";

/// More than the members write in a round.
const ROOM_BYTES: u64 = 3 << 30;

/// Places the members' folders in memory if there is enough space.
fn use_memory() {
    let has_room = rustix::fs::statvfs(MEMORY).is_ok_and(|there| there.f_bavail * there.f_frsize >= ROOM_BYTES);
    if has_room {
        Folder::set_parent(Path::new(MEMORY));
    }
}

#[tokio::test]
async fn no_write_is_lost_and_no_read_is_stale_under_either_leader() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let server = tools::server_under_test();
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    use_memory();
    let kvorum = Program::new("kvorum", &server);
    let etcd = Program::new("etcd", &etcd);
    let length = Duration::from_secs(tools::number("KVORUM_FULL_SPEED_SECONDS").unwrap_or(0));
    let first = tools::number("KVORUM_FULL_SPEED_SEED").unwrap_or(1);
    let began = Instant::now();
    let mut sum = Report::default();
    for seed in first.. {
        // The two programs take turns in having the majority.
        let is_second = (seed - first) % 2 == 1;
        let third = if is_second { &kvorum } else { &etcd };
        let (report, _cluster) = run([&kvorum, &etcd, third], ROUND, seed).await;
        println!("seed {seed}, kvorum, etcd and {}: {report}", third.label);
        sum.add(&report);
        let is_last = is_second && began.elapsed() >= length;
        if is_last || !report.violations.is_empty() {
            println!("all {} rounds: {sum}", seed - first + 1);
        }
        // The members of this round still exist here, so their folders are kept after a failure.
        assert!(report.violations.is_empty(), "{}", report.violations.join("\n"));
        if is_last {
            break;
        }
    }
    assert!(sum.leaders.len() == 2 && !sum.kills.is_empty(), "members of both kinds lead, and leaders are killed");
}
