//! Under kills, stalled connections, compactions and restores, a cache equals the server at the revision that it
//! reports. `KVORUM_CACHE_ROUNDS` repeats the faults with further writes, and `KVORUM_CACHE_SEED` chooses other writes.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_client::cache::{Cache, ResetReason, Update};
use kvorum_client::{Client, Delete, EventExt, Header, KeyValue, Put};
use kvorum_testkit::process::{Cluster, Program};
use kvorum_testkit::tools;
use kvorum_testkit::wait::{self, eventually, until_value};
use parking_lot::Mutex;

use crate::cache::assert_current;
use crate::restorable::{OTHER_ID, Restorable, config, tests_with_restores};
use crate::world::{Kind, Mode, retry_transient};

tests_with_restores!(the_cache_equals_the_server);

const PREFIX: &str = "app/";

/// A revision, and the keys at it.
type Keys = (i64, Vec<KeyValue>);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Stall,
    /// Compactions while the connection is in this state.
    Compact(Mode),
    Restore,
    /// The cluster keeps its id, and is written past the cache's revision before the cache can connect.
    RestoreAndOvertake,
    /// The same, but the cache has seen no change of its keys since the snapshot.
    RestoreIdleAndOvertake,
    /// The same, and the only difference is that an old key is deleted.
    RestoreIdleAndDelete,
    RestoreWithOtherId,
    RestoreWithBump,
}

/// The only writer. It reads the server's keys after each write.
struct Writer {
    seed: u64,
    choices: u64,
    revision: i64,
    /// What the server had at each revision of each history.
    states: Vec<Keys>,
}

impl Writer {
    fn choose(&mut self, bound: u64) -> u64 {
        self.choices += 1;
        BuildHasherDefault::<DefaultHasher>::new().hash_one((self.seed, self.choices)) % bound
    }

    async fn record(&mut self, client: &Client) {
        let found = client.get(PREFIX).prefix().await.unwrap();
        self.revision = found.revision();
        self.states.push((self.revision, found.kvs));
    }

    async fn put(&mut self, client: &Client, key: &str) {
        let value = format!("{} {}", self.choose(u64::MAX), "x".repeat(self.choose(1_500) as usize));
        client.put(key, value).await.unwrap();
        self.record(client).await;
    }

    async fn write(&mut self, client: &Client, count: usize) {
        for _ in 0..count {
            let group = self.choose(4);
            let number = self.choose(6);
            let key = format!("{PREFIX}{group}/{number}");
            let next = format!("{PREFIX}{}/{number}", group + 1);
            match self.choose(12) {
                0 => drop(client.delete(format!("{PREFIX}{group}/")).prefix().await.unwrap()),
                1 => drop(client.txn().then((Delete::new(key), Put::new(next, "moved"))).await.unwrap()),
                2 | 3 => {
                    self.put(client, "app/brief").await;
                    client.delete("app/brief").await.unwrap();
                }
                4..=6 => self.put(client, "other").await,
                _ => self.put(client, &key).await,
            }
            self.record(client).await;
        }
    }
}

/// What readers got from the cache.
#[derive(Default)]
struct Observed {
    keys: Vec<Keys>,
    resets: Vec<ResetReason>,
    /// The keys that the subscriber has derived from its updates.
    copy: BTreeMap<Bytes, KeyValue>,
}

async fn subscribe(cache: Cache, observed: Arc<Mutex<Observed>>) {
    let mut updates = cache.subscribe();
    while let Some(update) = updates.next().await {
        let Observed { keys, resets, copy } = &mut *observed.lock();
        let revision = match update.unwrap() {
            Update::Reset { view, reason } => {
                resets.push(reason);
                *copy = view.iter().map(|kv| (kv.key.clone(), kv)).collect();
                view.revision()
            }
            Update::Changed { events, revision } => {
                for (event, kv) in events.iter().map(|event| (event, event.kv.clone().unwrap())) {
                    drop(if event.is_delete() { copy.remove(&kv.key) } else { copy.insert(kv.key.clone(), kv) });
                }
                revision
            }
            other => panic!("{other:?}"),
        };
        keys.push((revision, copy.values().cloned().collect()));
    }
}

async fn sample(cache: Cache, observed: Arc<Mutex<Observed>>) {
    let mut last = 0;
    loop {
        let view = cache.view().unwrap();
        if std::mem::replace(&mut last, view.revision()) != view.revision() {
            observed.lock().keys.push((view.revision(), view.iter().collect()));
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn the_cache_equals_the_server(mut server: Restorable) {
    use Fault::*;
    let seed = tools::number("KVORUM_CACHE_SEED").unwrap_or(0);
    let mut writer = Writer { seed, choices: 0, revision: 0, states: Vec::new() };
    writer.write(&server.direct, 10).await;
    let cache = Cache::of(&server.client, PREFIX).check_interval(Duration::from_millis(5)).await.unwrap();
    let observed = Arc::<Mutex<Observed>>::default();
    let subscriber = tokio::spawn(subscribe(cache.clone(), Arc::clone(&observed)));
    let sampler = tokio::spawn(sample(cache.clone(), Arc::clone(&observed)));
    until_value(
        "the subscriber has its first copy",
        || observed.lock().resets.clone(),
        |resets| *resets == [ResetReason::Subscribed],
    )
    .await;

    let restores = [
        Restore,
        RestoreAndOvertake,
        RestoreIdleAndOvertake,
        RestoreIdleAndDelete,
        RestoreWithBump,
        RestoreWithOtherId,
    ];
    let faults =
        [&[Kill, Stall, Compact(Mode::Swallow), Compact(Mode::Pass), Compact(Mode::Cut)][..], &restores].concat();
    for fault in faults.repeat(tools::number("KVORUM_CACHE_ROUNDS").unwrap_or(1) as usize) {
        println!("{fault:?} at revision {}", writer.revision);
        observed.lock().resets.clear();
        let allowed = cause(fault, &mut server, &mut writer, &cache).await;
        server.reconnect();
        assert_current(&cache, &server.direct, PREFIX).await;
        writer.write(&server.direct, 10).await;
        let view = assert_current(&cache, &server.direct, PREFIX).await;
        eventually(|| subscriber.is_finished() || view.iter().eq(observed.lock().copy.values().cloned())).await;

        let Observed { keys, resets, .. } = &mut *observed.lock();
        assert!(!subscriber.is_finished() && !sampler.is_finished() && !keys.is_empty());
        assert!(allowed.contains(&resets.first().copied()), "{resets:?}");
        for keys in keys.drain(..) {
            assert!(writer.states.contains(&keys), "the server never had these keys at revision {}", keys.0);
        }
    }
}

/// Returns the reasons for which the cache may load its keys again; None if it may continue without that.
async fn cause(fault: Fault, server: &mut Restorable, writer: &mut Writer, cache: &Cache) -> Vec<Option<ResetReason>> {
    use Fault::*;
    let compacted = Some(ResetReason::Compacted);
    let changed = Some(ResetReason::HistoryChanged);
    match fault {
        Kill => {
            writer.write(&server.direct, 5).await;
            server.crash().await;
            writer.write(&server.direct, 5).await;
            vec![None]
        }
        Stall => {
            server.proxy.set(Mode::Swallow);
            writer.write(&server.direct, 10).await;
            vec![None]
        }
        Compact(mode) => {
            server.proxy.set(mode);
            for _ in 0..3 {
                writer.write(&server.direct, 3).await;
                writer.put(&server.direct, "app/last").await;
                server.direct.compact(writer.revision).await.unwrap();
            }
            if mode == Mode::Cut { vec![compacted] } else { vec![None, compacted] }
        }
        Restore
        | RestoreAndOvertake
        | RestoreIdleAndOvertake
        | RestoreIdleAndDelete
        | RestoreWithOtherId
        | RestoreWithBump => {
            writer.put(&server.direct, "app/old").await;
            writer.put(&server.direct, "app/last").await;
            server.save().await;
            for _ in 0..5 {
                writer
                    .put(
                        &server.direct,
                        if matches!(fault, RestoreIdleAndOvertake | RestoreIdleAndDelete) {
                            "other"
                        } else {
                            "app/lost"
                        },
                    )
                    .await;
            }
            let seen = assert_current(cache, &server.direct, PREFIX).await.revision();
            // etcd 3.4.23 cannot bump revisions.
            let is_bumped = matches!(fault, RestoreWithBump) && server.kind != Kind::Installed;
            let token = format!("{OTHER_ID}-{seen}");
            let flags: &[&str] = match fault {
                RestoreWithOtherId => &[&token],
                _ if is_bumped => &["--bump-revision=1000", "--mark-compacted"],
                _ => &[],
            };
            server.restore(flags).await;
            writer.record(&server.direct).await;
            if matches!(fault, RestoreIdleAndDelete) {
                server.direct.delete("app/old").await.unwrap();
            }
            while !matches!(fault, Restore) && writer.revision <= seen {
                writer
                    .put(&server.direct, if matches!(fault, RestoreIdleAndDelete) { "other" } else { "app/new" })
                    .await;
            }
            if is_bumped { vec![compacted, changed] } else { vec![changed] }
        }
    }
}

#[test]
fn in_a_kvorum_cluster() {
    wait::run(members_are_killed(&tools::kvorum()));
}

#[test]
#[ignore = "needs etcd"]
fn in_an_etcd_cluster() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    wait::run(members_are_killed(&etcd));
}

/// Each member is down in turn, so the leader and the member of the watch are among them.
async fn members_are_killed(binary: &Path) {
    let flags = ["--heartbeat-interval=50", "--election-timeout=500"];
    let mut cluster = Cluster::bootstrap(&[&Program::new("m", binary); 3], &flags).await;
    let client = Client::connect_with(config(&cluster.urls().join(","))).await.unwrap();
    let cache = Cache::of(&client, PREFIX).await.unwrap();
    // A write that is forwarded to a dead leader waits for its deadline.
    let impatient = client.with_timeout(Duration::from_secs(1));
    for victim in &mut cluster.members {
        victim.kill();
        for key in ["app/a", "other", "app/b", "other"] {
            let written = retry_transient(|| impatient.put(key, "").into_future()).await.revision();
            let views = [cache.view().unwrap(), cache.consistent_view().await.unwrap()];
            assert!(views[1].revision() >= written);
            for view in views {
                let expected = client.get(PREFIX).prefix().at_revision(view.revision()).await.unwrap();
                assert_eq!(view.iter().collect::<Vec<_>>(), expected.kvs);
            }
        }
        victim.restart().unwrap();
    }
}
