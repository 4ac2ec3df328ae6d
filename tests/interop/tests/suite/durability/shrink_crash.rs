//! Kills a member's process while it defragments its database under load. After a restart it must have every
//! acknowledged write and the same data as the other members.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::future::join_all;
use kvorum_api::etcdserverpb as pb;
use kvorum_interop::disk::{Calls, Fault, ForgetfulDisk, Forgetting, Strike};
use kvorum_interop::machine::Programs;
use kvorum_interop::random::Random;
use kvorum_testkit::process::{Cluster, Member, Program};
use kvorum_testkit::wait::until;
use tokio::sync::Notify;

/// The member that defragments, receives the writes and is killed.
const VICTIM: usize = 2;

/// Most of these are deleted again; the rest is what a defragmentation copies.
const VALUES: usize = 40;
const VALUE_BYTES: usize = 100_000;

const WRITERS: u64 = 4;

/// Writes to wait for before the defragmentation starts; and after it, if the kill comes only then.
const ACKNOWLEDGED_MIN: u64 = 300;

/// When the member is killed: at one of the disk calls of the defragmentation, or after its end.
const KILLS: [(&str, Option<(Calls, &str, u64, Strike)>); 5] = [
    ("the copy has begun", Some((Calls::Write, ".tmp/data.mdb", 8, Strike::KillAfter))),
    ("the copy is synced", Some((Calls::Sync, ".tmp/data.mdb", 1, Strike::KillAfter))),
    ("the copy is about to replace the database", Some((Calls::Write, ".tmp$", 2, Strike::KillBefore))),
    ("the copy has replaced the database", Some((Calls::Write, ".tmp$", 2, Strike::KillAfter))),
    ("writes continued in the copy", None),
];

/// Counts acknowledged writes of several writers, and notifies a task that waits for a number of them.
#[derive(Default)]
struct Acknowledged {
    count: AtomicU64,
    grew: Notify,
}

impl Acknowledged {
    async fn reach(&self, count: u64) {
        while self.count.load(Ordering::Acquire) < count {
            self.grew.notified().await;
        }
    }
}

/// Puts one key after another until a put fails or `end` is set. Returns how many were acknowledged.
async fn write(mut kv: Kv, prefix: String, acknowledged: Arc<Acknowledged>, end: Arc<AtomicBool>) -> u64 {
    for number in 0.. {
        let key = format!("{prefix}{number}").into();
        let request = pb::PutRequest { key, value: "here".into(), ..Default::default() };
        if end.load(Ordering::Acquire) || kv.put(request).await.is_err() {
            return number;
        }
        acknowledged.count.fetch_add(1, Ordering::AcqRel);
        acknowledged.grew.notify_one();
    }
    unreachable!("the loop ends only by returning")
}

type Kv = pb::kv_client::KvClient<tonic::transport::Channel>;

/// Creates free pages, and some pages in use.
async fn fill(member: &Member) {
    let value = vec![b'v'; VALUE_BYTES];
    for number in 0..VALUES {
        member.client().put(&format!("large/{number}"), &value).await;
    }
    let request = pb::DeleteRangeRequest { key: "large/2".into(), range_end: "large0".into(), prev_kv: false };
    let deleted = member.client().kv().delete_range(request).await.expect("most are deleted").into_inner();
    let revision = deleted.header.unwrap_or_default().revision;
    let request = pb::CompactionRequest { revision, physical: true };
    member.client().kv().compact(request).await.expect("a compaction");
}

fn unfinished(cluster: &Cluster) -> usize {
    let member = cluster.members[VICTIM].folder().join("data/member");
    let names = std::fs::read_dir(member).expect("a folder").flatten();
    names.filter(|entry| entry.file_name().to_string_lossy().ends_with(".tmp")).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_member_is_killed_while_it_defragments() {
    let Some(programs) = Programs::find() else { return };
    let kvorum = Program::new("kvorum", &programs.server);
    let mut cluster = Cluster::bootstrap(&[&kvorum, &kvorum, &kvorum], &[]).await;
    let disk = ForgetfulDisk::new(&programs.library, cluster.members[VICTIM].folder()).expect("a folder");
    for (round, (name, kill)) in KILLS.iter().enumerate() {
        cluster.move_leader(0).await;
        fill(&cluster.members[0]).await;
        let fault = kill.map(|(calls, path, number, strike)| Fault { calls, path: path.to_owned(), number, strike });
        disk.arm(false).expect("a file can be removed");
        let victim = &mut cluster.members[VICTIM];
        victim.kill();
        victim.set_environment(disk.environment(None, fault.as_ref()));
        victim.restart().expect("the member restarts");
        cluster.agree().await;

        let member = &cluster.members[VICTIM];
        let acknowledged = Arc::new(Acknowledged::default());
        let end = Arc::new(AtomicBool::new(false));
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                write(member.client().kv(), format!("small/{round}/{writer}/"), acknowledged.clone(), end.clone())
            })
            .map(tokio::spawn)
            .collect();
        acknowledged.reach(ACKNOWLEDGED_MIN).await;
        disk.arm(true).expect("a file can be made");
        let mut maintenance = member.client().maintenance();
        let defragmented = maintenance.defragment(pb::DefragmentRequest {}).await;
        assert_eq!(defragmented.is_err(), kill.is_some(), "{name}: {defragmented:?}");
        if kill.is_some() {
            let code = cluster.members[VICTIM].wait().expect("the member was killed");
            assert_eq!(code, None, "{name}: the member exited by itself");
        } else {
            acknowledged.reach(acknowledged.count.load(Ordering::Acquire) + ACKNOWLEDGED_MIN).await;
            cluster.members[VICTIM].kill();
        }
        end.store(true, Ordering::Release);
        let counts: Vec<u64> = join_all(writers).await.into_iter().map(|count| count.expect("no panic")).collect();
        disk.crash(Forgetting::Everything, &mut Random::new(round as u64)).expect("unsynced writes are discarded");
        println!(
            "{name}: {} acknowledged, {} unfinished environments",
            counts.iter().sum::<u64>(),
            unfinished(&cluster)
        );
        let victim = &mut cluster.members[VICTIM];
        victim.set_environment(Vec::new());
        victim.restart().expect("the member restarts");
        assert_eq!(unfinished(&cluster), 0, "{name}: a start removes unfinished copies");
        cluster.agree().await;
        for (writer, count) in counts.iter().enumerate() {
            let prefix = format!("small/{round}/{writer}/");
            let range_end = format!("small/{round}/{writer}0").into();
            let request =
                pb::RangeRequest { key: prefix.clone().into(), range_end, keys_only: true, ..Default::default() };
            let found =
                until("a read succeeds", async || cluster.client(VICTIM).kv().range(request.clone()).await).await;
            let found: std::collections::BTreeSet<_> = found.into_inner().kvs.into_iter().map(|kv| kv.key).collect();
            for number in 0..*count {
                let key = bytes::Bytes::from(format!("{prefix}{number}"));
                assert!(found.contains(&key), "{name}: {key:?} was acknowledged and lost");
            }
        }
    }
}
