//! Compactions right after something has sent synced watchers to history, with a real store.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    WatchCreateRequest,
};
use kvorum_api::{MemberId, Term};
use kvorum_store::memory::MemoryBackend;
use kvorum_store::watch::Interest;
use kvorum_store::{Backend, BulkLimits, CompactionStep, Effects, Position, ReplyTo, StoreConfig, Writer};

use super::super::{HistoryFailure, HistorySource, PreviousRequest, StoreHistory, WatchConfig, WatchLimits};
use super::world::*;

const KEYS: usize = 20;

/// The time between two steps of a compaction that waits.
const PAUSE: Duration = Duration::from_millis(10);

pub(super) struct Member {
    pub(super) world: World,
    pub(super) writer: Writer,
    backend: Arc<MemoryBackend>,
}

impl Member {
    /// Has `KEYS` keys, all attached to lease 1.
    pub(super) fn new(after_changes: usize, value_budget_bytes: u64, limits: WatchLimits) -> Self {
        let config = StoreConfig {
            member_id: MemberId(1),
            value_budget_bytes,
            quota_bytes: None,
            lease_ttl_seconds_min: 2,
            lease_checkpoint_persist: false,
            learners_max: 1,
        };
        let backend = Arc::new(MemoryBackend::new());
        let (mut writer, reader, _) = kvorum_store::open(config, backend.clone()).unwrap();
        writer.set_bulk_limits(BulkLimits { after_changes, step_keys: 4 });
        let config = WatchConfig { limits, ..WatchConfig::default() };
        let world = World::with_history(config, Rc::new(StoreHistory(reader)), Arc::default());
        let mut member = Self { world, writer, backend };
        let lease_grant = Some(LeaseGrantRequest { id: 1, ttl: 60 });
        member.apply(&InternalRaftRequest { lease_grant, ..Default::default() });
        (0..KEYS).for_each(|number| member.put(&format!("{number:02}"), 1));
        member
    }

    pub(super) fn apply(&mut self, request: &InternalRaftRequest) {
        let reader = self.writer.reader();
        let mut effects = Effects::default();
        let position = Position { index: reader.applied_index() + 1, term: Term(1) };
        self.writer.apply(position, request, ReplyTo::Nobody, &mut effects).unwrap().unwrap();
        self.world.publisher.publish_pinned(effects.events, &reader);
        self.commit();
    }

    fn commit(&mut self) {
        if let Some(batch) = self.writer.take_commit() {
            self.backend.commit(&batch).unwrap();
            self.writer.reader().committed(batch.sequence);
        }
    }

    fn put(&mut self, key: &str, lease: i64) {
        let put = PutRequest { key: key.to_owned().into(), value: "value".into(), lease, ..Default::default() };
        self.apply(&InternalRaftRequest { put: Some(put), ..Default::default() });
    }

    /// Compacts at the current revision, and returns it.
    pub(super) fn compact(&mut self) -> i64 {
        let revision = self.writer.reader().revision();
        let compaction = Some(CompactionRequest { revision, physical: false });
        self.apply(&InternalRaftRequest { compaction, ..Default::default() });
        revision
    }

    /// Whether all compactions finish if they wait this long for watchers.
    pub(super) fn finishes_compaction(&mut self, seconds: u64) -> bool {
        let mut waited = Duration::ZERO;
        loop {
            match self.writer.compaction_step(1000).unwrap() {
                CompactionStep::Finished => break,
                CompactionStep::Blocked if waited.as_secs() == seconds => return false,
                CompactionStep::Blocked => {
                    self.writer.record_wait(PAUSE);
                    waited += PAUSE;
                }
                _ => {}
            }
        }
        self.commit();
        true
    }
}

fn delete_all() -> InternalRaftRequest {
    let delete = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
    InternalRaftRequest { delete_range: Some(delete), ..Default::default() }
}

async fn synced_watchers_lose_nothing(mut member: Member, deletion: &InternalRaftRequest, puts: usize) {
    let mut synced = member.world.client();
    let mut late = member.world.client();
    synced.watched(WatchCreateRequest { prev_kv: true, ..all_keys() }).await;
    member.apply(deletion);
    let start_revision = member.writer.reader().revision();
    (0..puts).for_each(|_| member.put("other", 0));
    let compacted = member.compact();
    member.finishes_compaction(1);
    late.watch(WatchCreateRequest { start_revision, ..all_keys() });

    let mut events = Vec::new();
    while events.len() < KEYS + puts {
        let response = synced.next().await;
        assert!(!response.canceled, "{response:?}");
        events.extend(response.events);
    }
    for (number, event) in events[..KEYS].iter().enumerate() {
        let previous = event.prev_kv.as_ref().expect("a previous value");
        assert_eq!((&previous.key[..], &previous.value[..]), (format!("{number:02}").as_bytes(), &b"value"[..]));
    }
    assert!(late.next().await.created);
    assert_eq!(late.next().await.compact_revision, if puts == 0 { 0 } else { compacted });
    synced.silent().await;
    assert!(member.finishes_compaction(0), "synced watchers hold no pin");
}

#[test]
fn a_compaction_takes_nothing_from_synced_watchers() {
    run(|| async {
        let revoke = InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id: 1 }), ..Default::default() };
        for deletion in [delete_all(), revoke] {
            for (after_changes, value_budget_bytes) in [(5, u64::MAX), (usize::MAX, 0)] {
                for (deliveries_per_turn, puts) in [(1000, 0), (1000, 3), (4, 0), (4, 3)] {
                    let limits = WatchLimits { deliveries_per_turn, history_revisions: 1, ..WatchLimits::default() };
                    let member = Member::new(after_changes, value_budget_bytes, limits);
                    synced_watchers_lose_nothing(member, &deletion, puts).await;
                }
            }
        }
    });
}

#[test]
fn a_thread_that_stands_still_delays_a_compaction_for_a_bounded_time() {
    run(|| async {
        let mut member = Member::new(5, u64::MAX, WatchLimits::default());
        let mut client = member.world.client();
        client.watched(all_keys()).await;
        member.apply(&delete_all());
        member.put("other", 0);
        let compacted = member.compact();
        assert!(!member.finishes_compaction(29));
        assert!(member.finishes_compaction(1));
        let response = client.next().await;
        assert_eq!((response.canceled, response.compact_revision, response.events.len()), (true, compacted, 0));
    });
}

#[test]
fn a_deletion_that_overflows_the_queue_cancels_no_idle_watcher() {
    run(|| async {
        let limits = WatchLimits { queue_bytes: 1000, ..WatchLimits::default() };
        let mut member = Member::new(usize::MAX, u64::MAX, limits);
        let mut client = member.world.client();
        client.watched(create("other")).await;
        member.apply(&delete_all());
        member.put("other", 0);
        let compacted = member.compact();
        member.finishes_compaction(1);
        assert_eq!(member.world.publisher.statistics().queue_overflows_total, 1);
        assert_eq!(mod_revisions(&client.next().await.events), [compacted]);
    });
}

/// A watcher whose outbox has filled with eight of twelve puts, and a compaction at the last put.
async fn parked_watcher() -> (Member, Client) {
    let limits = WatchLimits { outbox_messages: 8, chunk_bytes: 1, ..WatchLimits::default() };
    let mut member = Member::new(usize::MAX, u64::MAX, limits);
    let mut client = member.world.client();
    client.watched(create("other")).await;
    (0..12).for_each(|_| member.put("other", 0));
    member.compact();
    settle().await;
    (member, client)
}

#[test]
fn a_compaction_waits_for_a_parked_watcher_while_its_client_reads() {
    run(|| async {
        let (mut member, mut client) = parked_watcher().await;
        for _ in 0..4 {
            assert!(!member.finishes_compaction(2));
            client.events(1).await;
        }
        assert!(!member.finishes_compaction(20), "there is room, so the watcher waits only for its thread");
        client.events(8).await;
        settle().await;
        assert!(member.finishes_compaction(0));
    });
}

#[test]
fn a_compaction_waits_three_seconds_for_a_client_that_reads_nothing() {
    run(|| async {
        let (mut member, mut client) = parked_watcher().await;
        assert!(!member.finishes_compaction(2));
        assert!(member.finishes_compaction(2));
        client.events(8).await;
        assert_eq!(client.next().await.compact_revision, member.writer.reader().revision());
    });
}

#[test]
fn a_compaction_does_not_strip_events_of_their_previous_values() {
    run(|| async {
        let mut member = Member::new(usize::MAX, u64::MAX, WatchLimits::default());
        (0..3).for_each(|_| member.put("00", 0));
        let source = StoreHistory(member.writer.reader());
        let window = source.history(Interest::everything(), source.0.revision() - 1, 2).await.unwrap();
        let previous =
            |batch: usize| source.previous_values(vec![PreviousRequest::of(&window.batches[batch].events[0])]);
        let compacted = member.compact();
        assert_eq!(previous(0).await, Err(HistoryFailure::Compacted(compacted)));
        assert_eq!(previous(1).await, Ok(vec![None]), "as in etcd, for the compacted revision itself");
    });
}

#[test]
fn large_previous_values_are_read_a_few_revisions_at_a_time() {
    run(|| async {
        let mut member = Member::new(usize::MAX, 0, WatchLimits::default());
        for value in (0..12).flat_map(|_| [vec![0; 1 << 20], Vec::new()]) {
            let put = PutRequest { key: "big".into(), value: value.into(), ..Default::default() };
            member.apply(&InternalRaftRequest { put: Some(put), ..Default::default() });
        }

        let history = StoreHistory(member.writer.reader());
        let window = history.history(Interest::everything(), 2 + KEYS as i64, 1).await.unwrap();
        let request = |number: i64| PreviousRequest {
            kv: window.batches[0].events[0].kv.clone(),
            revision: window.next + 2 * number,
        };
        assert_eq!(history.previous_values((0..12).map(request).collect()).await.unwrap().len(), 4);

        let mut client = member.world.client();
        client.watched(WatchCreateRequest { start_revision: window.next, prev_kv: true, ..create("big") }).await;
        let lengths: Vec<_> =
            client.events(23).await.iter().map(|event| event.prev_kv.as_ref().unwrap().value.len()).collect();
        assert_eq!(lengths, [1 << 20, 0].repeat(12)[..23]);
    });
}

#[test]
fn a_compaction_waits_for_a_large_response_as_for_the_reply_to_a_range() {
    // A compaction to the deletion itself removes only its previous values.
    for (stalled_seconds, compacts_beyond) in [(10, false), (10, true), (60, false), (60, true)] {
        run(|| async {
            let mut member = Member::new(0, 0, WatchLimits::default());
            (0..100).for_each(|number| member.put(&format!("k{number:050000}"), 1));
            let mut client = member.world.client();
            client.watched(WatchCreateRequest { range_end: "l".into(), prev_kv: true, ..create("k") }).await;

            member
                .apply(&InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id: 1 }), ..Default::default() });
            client.chunk().await;
            if compacts_beyond {
                member.put("other", 0);
            }
            member.compact();
            let is_cut_off = member.finishes_compaction(stalled_seconds);
            assert_eq!(is_cut_off, stalled_seconds == 60);

            let events = client.next_or_end().await.map(|response| response.events);
            let complete = events.map(|events| events.iter().filter(|event| event.prev_kv.is_some()).count());
            assert_eq!(complete, (!is_cut_off).then_some(100));
        });
    }
}
