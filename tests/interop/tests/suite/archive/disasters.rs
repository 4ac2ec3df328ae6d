//! All members are killed at a random moment under load, and a new one is restored from nothing but the archive. The
//! old members then start once more without `--archive`, only to tell what the cluster held at the restored revision.

use std::time::{Duration, Instant};

use kvorum_interop::random::Random;
use kvorum_testkit::process::Signal;
use kvorum_testkit::wait::LONG;

use super::load::{Load, check_leases_and_users};
use super::*;

/// What a steady leader may lose. It is checked only if the number of rounds is given, because it needs a quiet
/// machine.
const LOSS_MAX: Duration = Duration::from_secs(2);

/// What happens before the disaster.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Trouble {
    None,
    LeaderChanges,
    Restarts,
    Outage,
}

const TROUBLES: [Trouble; 5] =
    [Trouble::None, Trouble::LeaderChanges, Trouble::None, Trouble::Restarts, Trouble::Outage];

#[test]
fn a_cluster_that_is_destroyed_under_load_is_restored() {
    let rounds = tools::number("KVORUM_ARCHIVE_ROUNDS");
    let first = tools::number("KVORUM_ARCHIVE_SEED").unwrap_or(1);
    let mut steady_loss = Duration::ZERO;
    for seed in first..first + rounds.unwrap_or(4) {
        let trouble = TROUBLES[seed as usize % TROUBLES.len()];
        print!("seed {seed}, trouble {trouble:?}: ");
        run(async {
            let (lost, was_steady) = round(trouble, Random::new(seed)).await;
            steady_loss = steady_loss.max(if was_steady { lost } else { Duration::ZERO });
        });
    }
    println!("under a steady leader, at most {steady_loss:.2?} were lost");
    assert!(rounds.is_none() || steady_loss < LOSS_MAX);
}

/// Returns the time from the first lost acknowledgement to the disaster, and whether nothing else had happened.
async fn round(trouble: Trouble, mut random: Random) -> (Duration, bool) {
    let store = Store::new();
    let mut cluster = start_three(&[&store.flag(), "--bcrypt-cost=4"]).await;
    let leader = cluster.leader().await;
    let term = cluster.client(leader).status().await.raft_term;
    let load = Load::start(&cluster.urls(), &mut random);
    // The old members must still know the restored revision, so only archived history is compacted.
    let pass = async |cluster: &Cluster, milliseconds: i64| {
        load.allow_compaction(cluster.members.iter().map(archived).max().unwrap_or(0));
        tokio::time::sleep(Duration::from_millis(milliseconds.unsigned_abs())).await;
    };
    until_value("the archive has begun", || cluster.members.iter().map(archived).max(), |newest| *newest > Some(0))
        .await;
    pass(&cluster, random.between(0, 1_000)).await;
    match trouble {
        Trouble::None => {}
        Trouble::LeaderChanges => {
            for next in 1..=3 {
                cluster.move_leader((leader + next) % 3).await;
                pass(&cluster, random.between(0, 700)).await;
            }
        }
        Trouble::Restarts => {
            let signal = random.pick(&[Signal::KILL, Signal::TERM]);
            let victims = if random.chance(50) { leader..=leader } else { 0..=2 };
            restart(&mut cluster.members[victims], signal);
        }
        Trouble::Outage => {
            store.set_reachable(false);
            until_value(
                "the outage is noticed",
                || cluster.members.iter().map(|member| metric(member, "kvorum_archive_failures_total")).max(),
                |failures| *failures > Some(0),
            )
            .await;
            match random.below(3) {
                0 => cluster.move_leader((leader + 1) % 3).await,
                1 => restart(&mut cluster.members, Signal::TERM),
                _ => {}
            }
            store.set_reachable(true);
        }
    }
    if trouble != Trouble::None && random.chance(70) {
        let revision = cluster.members[0].put_eventually("recovered").await;
        until_value(
            "the archive has caught up",
            || cluster.members.iter().map(archived).max(),
            |newest| *newest >= Some(revision),
        )
        .await;
    }
    pass(&cluster, random.between(0, 1_500)).await;

    let was_steady = trouble == Trouble::None && cluster.client(leader).status().await.raft_term == term;
    let promised = cluster.members.iter().map(archived).max().unwrap_or(0);
    cluster.members.iter_mut().for_each(|member| member.signal(Signal::KILL));
    let destroyed = Instant::now();
    let acknowledged = load.stop().await;
    for member in &mut cluster.members {
        member.kill();
        member.set_flags(Vec::new());
        member.launch().expect("the old member starts");
    }
    let restored = store.restore(&[]);
    cluster.members[0].wait_until_ready(LONG).expect("the old cluster serves");
    let revision = compare(&restored.client(), &cluster.client(0)).await;
    assert!(revision >= promised, "the metrics promised revision {promised}, but {revision} was restored");
    assert_eq!(timelines(&cluster.members), 1);

    let lost: Vec<Instant> = acknowledged.iter().filter(|(own, _)| *own > revision).map(|(_, at)| *at).collect();
    let time = lost.iter().min().map_or(Duration::ZERO, |first| destroyed.saturating_duration_since(*first));
    println!(
        "revision {revision} is equal; lost {:.2} s, {} of {} writes",
        time.as_secs_f64(),
        lost.len(),
        acknowledged.len()
    );
    (time, was_steady)
}

fn restart(members: &mut [Member], signal: Signal) {
    members.iter_mut().for_each(|member| member.signal(signal));
    for member in members.iter_mut() {
        member.wait().expect("the member ends");
    }
    members.iter_mut().for_each(|member| member.launch().expect("the member starts"));
    for member in members {
        member.wait_until_ready(LONG).expect("the member serves");
    }
}

/// Compares keys, history, leases and users, and returns the restored revision.
async fn compare(restored: &Client, old: &Client) -> i64 {
    let (revision, found) = keys(restored, 0).await;
    assert!(found == keys(old, revision).await.1, "the keys differ at revision {revision}");
    check_leases_and_users(restored).await;
    let own = restored.fingerprint().await.compact_revision;
    let compacted = old.fingerprint().await.compact_revision;
    assert!(own <= compacted, "the restored member has compacted {own}, the cluster only {compacted}");
    if own < compacted {
        restored.compact(compacted, true).await.expect("the history is compacted");
    }
    if compacted < revision {
        let hash = async |client: &Client| {
            client.maintenance().hash_kv(pb::HashKvRequest { revision }).await.expect("a hash").into_inner().hash
        };
        assert_eq!(hash(restored).await, hash(old).await, "the history from {compacted} to {revision}");
    }
    revision
}
