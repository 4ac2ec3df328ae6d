//! `count` is exact at every revision, and a page does not pay for each key behind its limit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::*;
use kvorum_base::random::Random;
use kvorum_store::watch::{Registry, Watch, WatchEnd, WatchFilters};
use kvorum_store::{CompactionStep, HistoryLimits, Progress, RangeCursor};
use prost::Message;

use crate::support::{Commits, Harness, config};

fn key(number: u64) -> bytes::Bytes {
    format!("k{number:06}").into_bytes().into()
}

fn put(store: &mut Harness, numbers: impl Iterator<Item = u64>) {
    let put = |number| Request::RequestPut(PutRequest { key: key(number), value: "v".into(), ..Default::default() });
    let success = numbers.map(|number| RequestOp { request: Some(put(number)) }).collect();
    let txn = Some(TxnRequest { success, ..Default::default() });
    store.apply(InternalRaftRequest { txn, ..Default::default() }).expect("applied");
}

fn delete(store: &mut Harness, keys: &Range<u64>) {
    let range_end = if keys.end == keys.start + 1 { Default::default() } else { key(keys.end) };
    let delete_range = Some(DeleteRangeRequest { key: key(keys.start), range_end, prev_kv: false });
    store.apply(InternalRaftRequest { delete_range, ..Default::default() }).expect("applied");
}

fn page(keys: &Range<u64>, limit: i64, revision: i64) -> RangeRequest {
    RangeRequest { key: key(keys.start), range_end: key(keys.end), limit, revision, ..Default::default() }
}

/// Returns the number of advances.
fn run(cursor: &mut RangeCursor) -> usize {
    (1..).find(|_| cursor.advance_slice_with_backend(1).expect("not compacted") == Progress::Done).expect("it ends")
}

#[test]
fn a_page_takes_few_steps_also_at_an_old_revision_of_keys_that_were_updated() {
    const KEYS: u64 = 30_000;
    let mut store = Harness::new(config(u64::MAX), Commits::Eager);
    for first in (0..KEYS).step_by(100) {
        put(&mut store, first..first + 100);
    }
    let revision = store.reader.revision();
    put(&mut store, (0..KEYS).step_by(10));
    delete(&mut store, &(20_000..20_001));
    let mut cursor = store.reader.range(&page(&(1..KEYS), 5, revision)).expect("a stored revision");
    let steps = run(&mut cursor);
    assert!(steps <= 3, "{steps} steps");
    assert_eq!(cursor.finish().count, KEYS as i64 - 1);
}

fn sorted(request: RangeRequest, target: SortTarget, order: SortOrder) -> RangeRequest {
    RangeRequest { sort_target: target.into(), sort_order: order.into(), ..request }
}

#[test]
fn the_last_key_of_a_prefix_takes_few_steps() {
    const KEYS: u64 = 30_000;
    let mut store = Harness::new(config(u64::MAX), Commits::Eager);
    put(&mut store, 0..KEYS);
    let request = sorted(page(&(1..KEYS - 1), 1, 0), SortTarget::Key, SortOrder::Descend);
    let mut cursor = store.reader.range(&request).expect("the current revision");
    let steps = run(&mut cursor);
    assert!(steps <= 3, "{steps} steps");

    let reply = cursor.finish();
    assert_eq!((reply.count, reply.more), (KEYS as i64 - 2, true));
    let found = RangeResponse::decode(&reply.kvs[..]).expect("encoded keys").kvs;
    assert_eq!(found.iter().map(|found| &found.key).collect::<Vec<_>>(), [&key(KEYS - 2)]);
}

#[test]
fn the_oldest_and_the_newest_key_of_a_prefix_take_few_steps() {
    const KEYS: u64 = 30_000;
    let mut store = Harness::new(config(u64::MAX), Commits::Eager);
    for first in (0..KEYS).step_by(10) {
        put(&mut store, first..first + 10);
    }
    let first_found = |store: &Harness, request: RangeRequest| {
        let mut cursor = store.reader.range(&request).expect("the current revision");
        let steps = run(&mut cursor);
        assert!(steps <= 10, "{steps} steps for {request:?}");
        RangeResponse::decode(&cursor.finish().kvs[..]).expect("encoded keys").kvs.remove(0).key
    };

    let one = page(&(0..KEYS), 1, 0);
    for target in [SortTarget::Create, SortTarget::Mod] {
        assert_eq!(first_found(&store, sorted(one.clone(), target, SortOrder::Ascend)), key(0));
        assert_eq!(first_found(&store, sorted(one.clone(), target, SortOrder::Descend)), key(KEYS - 10));
    }
    // What a lock asks, to find the key before its own.
    let earlier = RangeRequest { max_create_revision: 2_001, ..one.clone() };
    assert_eq!(first_found(&store, sorted(earlier, SortTarget::Create, SortOrder::Descend)), key(19_990));

    // A queue whose ends are deleted, but not compacted.
    delete(&mut store, &(0..14_000));
    delete(&mut store, &(16_000..KEYS));
    assert_eq!(first_found(&store, one.clone()), key(14_000));
    assert_eq!(first_found(&store, sorted(one, SortTarget::Key, SortOrder::Descend)), key(15_999));
}

#[test]
fn passing_over_groups_of_keys_changes_no_reply() {
    const KEYS: u64 = 2_000;
    for seed in 0..3 {
        let mut random = Random::new(seed);
        let mut store = Harness::new(config(u64::MAX), Commits::Eager);
        for _ in 0..150 {
            let first = random.below(KEYS);
            let keys = first..first + [1, 5, 70, 300][random.below(4) as usize];
            match random.below(5) {
                0 => delete(&mut store, &keys),
                1 => keys.take(70).for_each(|number| put(&mut store, number..number + 1)),
                _ => put(&mut store, keys),
            }

            let read = |request: &RangeRequest| {
                let mut cursor = store.reader.range(request).expect("a stored revision");
                run(&mut cursor);
                let reply = cursor.finish();
                (RangeResponse::decode(&reply.kvs[..]).expect("encoded keys").kvs, reply.count, reply.more)
            };
            let current = store.reader.revision() as u64;
            let revision = if random.chance(700) { 0 } else { 1 + random.below(current) as i64 };
            let keys = random.below(KEYS / 4)..KEYS - random.below(KEYS / 4);
            let (all, count, _) = read(&page(&keys, 0, revision));
            assert_eq!(all.len() as i64, count);

            for _ in 0..4 {
                let target = *random.pick(&[SortTarget::Key, SortTarget::Create, SortTarget::Mod]).expect("a choice");
                let order = *random.pick(&[SortOrder::Ascend, SortOrder::Descend]).expect("a choice");
                let limit = *random.pick(&[1, 1, 3, 20]).expect("a choice");
                let [min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] =
                    [(); 4].map(|()| if random.chance(200) { 1 + random.below(current) as i64 } else { 0 });

                let within = |value, min, max| min <= value && (max == 0 || value <= max);
                let mut expected = all.clone();
                expected.retain(|found| {
                    within(found.mod_revision, min_mod_revision, max_mod_revision)
                        && within(found.create_revision, min_create_revision, max_create_revision)
                });
                expected.sort_by(|a, b| {
                    let ordering = match target {
                        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
                        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
                        _ => a.key.cmp(&b.key),
                    };
                    if order == SortOrder::Descend { ordering.reverse() } else { ordering }
                });
                let more = expected.len() > limit;
                expected.truncate(limit);

                let request = RangeRequest {
                    min_mod_revision,
                    max_mod_revision,
                    min_create_revision,
                    max_create_revision,
                    ..page(&keys, limit as i64, revision)
                };
                let request = sorted(request, target, order);
                assert_eq!(read(&request), (expected, count, more), "seed {seed}: {request:?}");
            }
        }
    }
}

#[test]
fn a_sorted_page_is_the_beginning_of_the_whole_sorted_range_and_holds_few_values() {
    const KEYS: u64 = 1_500;
    let mut random = Random::new(1);
    // With a budget of 0, every value comes from the backend.
    for budget in [0, u64::MAX] {
        let mut store = Harness::new(config(budget), Commits::Eager);
        for _ in 0..2 * KEYS {
            let value = format!("{:03}", random.below(300)).into();
            let put = Some(PutRequest { key: key(random.below(KEYS)), value, ..Default::default() });
            store.apply(InternalRaftRequest { put, ..Default::default() }).expect("applied");
        }
        delete(&mut store, &(700..950));
        let read = |request: &RangeRequest| {
            let mut cursor = store.reader.range(request).expect("the current revision");
            let mut held = 0;
            while cursor.advance_slice_with_backend(1).expect("not compacted") != Progress::Done {
                held = held.max(cursor.sort_value_bytes());
            }
            let reply = cursor.finish();
            (RangeResponse::decode(&reply.kvs[..]).expect("encoded keys").kvs, reply.count, reply.more, held)
        };

        let all = read(&page(&(3..KEYS), 0, 0)).0;
        for target in [SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value] {
            for (order, min_mod_revision) in
                [(SortOrder::Ascend, 0), (SortOrder::Descend, 0), (SortOrder::Descend, 2_000)]
            {
                let mut expected = all.clone();
                expected.retain(|found| found.mod_revision >= min_mod_revision);
                expected.sort_by(|a, b| {
                    let ordering = match target {
                        SortTarget::Key => a.key.cmp(&b.key),
                        SortTarget::Version => a.version.cmp(&b.version),
                        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
                        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
                        SortTarget::Value => a.value.cmp(&b.value),
                    };
                    if order == SortOrder::Descend { ordering.reverse() } else { ordering }
                });

                for limit in [1, 7, 100, 250, expected.len() - 1, expected.len()] {
                    let request = RangeRequest { min_mod_revision, ..page(&(3..KEYS), limit as i64, 0) };
                    let (found, count, more, held) = read(&sorted(request, target, order));
                    assert!(found == expected[..limit], "{target:?} {order:?} {limit}");
                    assert_eq!((count, more), (all.len() as i64, limit < expected.len()));
                    assert!(held <= 3 * (2 * limit + 101), "{held} bytes for {limit} keys");
                }
            }
        }
    }
}

#[test]
fn counts_are_exact_across_creations_deletions_and_compactions() {
    const KEYS: u64 = 20_000;
    for seed in 0..2 {
        let mut random = Random::new(seed);
        let mut store = Harness::new(config(u64::MAX), Commits::Eager);
        let mut live: BTreeSet<u64> = (0..KEYS).collect();
        put(&mut store, live.iter().copied());
        let mut states = BTreeMap::new();
        for round in 0..120 {
            let first = random.below(KEYS);
            let keys = first..first + [1, 40, 600][random.below(3) as usize];
            // A deletion of over 10,000 keys takes another path.
            let (action, keys) = if round == 80 { (1, 3_000..17_000) } else { (random.below(10), keys) };
            match action {
                0 if !states.is_empty() => {
                    let revision = *states.keys().nth(random.below(states.len() as u64) as usize).expect("a state");
                    let compaction = Some(CompactionRequest { revision, physical: false });
                    store.apply(InternalRaftRequest { compaction, ..Default::default() }).expect("applied");
                    store.compact_fully(500);
                    states = states.split_off(&(revision + 1));
                }
                1..=3 => {
                    delete(&mut store, &keys);
                    live.retain(|number| !keys.contains(number));
                    states.insert(store.reader.revision(), live.clone());
                }
                _ => {
                    let numbers = keys.step_by(1 + random.below(3) as usize);
                    put(&mut store, numbers.clone());
                    live.extend(numbers);
                    states.insert(store.reader.revision(), live.clone());
                }
            }
            let Some((revision, state)) = states.iter().nth(random.below(states.len() as u64 + 1) as usize) else {
                continue;
            };
            let keys = random.below(KEYS / 2)..KEYS / 2 + random.below(KEYS);
            let expected = state.range(keys.clone()).count();
            let limit = 1 + random.below(300);
            let request = RangeRequest { count_only: random.chance(300), ..page(&keys, limit as i64, *revision) };
            let mut cursor = store.reader.range(&request).expect("a stored revision");
            run(&mut cursor);
            let reply = cursor.finish();
            assert_eq!(reply.count, expected as i64, "seed {seed}: {request:?}");
            if !request.count_only {
                let sent = RangeResponse::decode(&*reply.kvs).expect("our encoding").kvs.len();
                assert_eq!((sent, reply.more), (expected.min(limit as usize), expected > limit as usize));
            }
        }
    }
}

#[test]
fn a_compaction_shows_how_far_it_has_come_whether_keys_were_overwritten_or_deleted() {
    const KEYS: u64 = 80_000;
    for deletes in [false, true] {
        let mut store = Harness::new(config(0), Commits::Manual);
        put(&mut store, 0..KEYS);
        match deletes {
            true => delete(&mut store, &(0..KEYS)),
            false => put(&mut store, 0..KEYS),
        }
        put(&mut store, 0..1);
        let compaction = Some(CompactionRequest { revision: 4, physical: false });
        store.apply(InternalRaftRequest { compaction, ..Default::default() }).expect("applied");
        store.commit();
        let mut tenths = Vec::new();
        while store.writer.compaction_step(1_000).expect("memory does not fail") != CompactionStep::Finished {
            let (done, total) = store.writer.compaction_progress();
            tenths.extend((done > 0).then(|| 10 * done / total));
        }
        // The search is the first half.
        let steps = [0, 1, 2, 3, 4].map(|tenth| tenths.iter().filter(|shown| **shown == tenth).count());
        let search: usize = steps.iter().sum();
        assert!(steps.iter().all(|count| *count > search / 10), "deletes: {deletes}, {steps:?}");
    }
}

#[test]
fn a_compaction_leaves_uncommitted_tombstones_in_the_index() {
    let mut store = Harness::new(config(0), Commits::Manual);
    put(&mut store, 0..60_000);
    store.commit();
    delete(&mut store, &(0..60_000));
    put(&mut store, 30_000..30_001);
    let compaction = Some(CompactionRequest { revision: 4, physical: false });
    store.apply(InternalRaftRequest { compaction, ..Default::default() }).expect("applied");

    let mut steps = std::iter::repeat_with(|| store.writer.compaction_step(10_000).expect("memory does not fail"));
    assert_eq!(steps.find(|step| *step != CompactionStep::Quick), Some(CompactionStep::AwaitsCommit));
    store.commit();
    store.restart();
    assert_eq!(store.reader.statistics().keys, 1);
}

#[test]
fn the_memory_of_the_index_is_the_same_after_a_restart_and_returns_with_compactions() {
    let mut store = Harness::new(config(u64::MAX), Commits::Eager);
    let compact = |store: &mut Harness| {
        let compaction = Some(CompactionRequest { revision: store.reader.revision(), physical: false });
        store.apply(InternalRaftRequest { compaction, ..Default::default() }).expect("applied");
        store.compact_fully(1_000);
        store.commit();
        let resident = store.reader.resident();
        store.restart();
        assert_eq!(store.reader.resident(), resident);
        resident
    };
    put(&mut store, 0..12_000);
    put(&mut store, 5_000..12_000);
    let full = compact(&mut store);

    store.reader.set_value_budget(full.value_bytes / 2);
    assert!((full.value_bytes / 3..=full.value_bytes / 2).contains(&store.reader.resident().value_bytes));
    // The harness compares the events, with their cached previous values, to those of a member with the full budget.
    store.restart();

    delete(&mut store, &(0..12_000));
    let deleted = compact(&mut store);
    assert_eq!((deleted.index_bytes, deleted.lingering_bytes), (full.index_bytes, full.index_bytes));
    put(&mut store, 0..1);
    let freed = compact(&mut store);
    assert_eq!((freed.index_bytes, freed.lingering_bytes), (full.index_bytes / 12_000, 0));
}

#[test]
fn long_values_are_sorted_by_their_beginnings_unless_these_are_alike() {
    const KEYS: u64 = 130;
    const VALUE_BYTES: usize = 40_000;
    // From the key `first_alike` on, values differ only in their length and their last byte.
    for (first_alike, budget) in [(KEYS, 0), (0, 0), (120, 0), (120, 30 * VALUE_BYTES as u64)] {
        let mut store = Harness::new(config(budget), Commits::Eager);
        for number in 0..KEYS {
            let length = [VALUE_BYTES, 1_024, VALUE_BYTES, 1_023, 1_025][number as usize % 5];
            let mut value = vec![if number < first_alike { (number * 37 % 251) as u8 } else { 0 }; length];
            value[length - 1] = (number % 3) as u8;
            let put = Some(PutRequest { key: key(number), value: value.into(), ..Default::default() });
            store.apply(InternalRaftRequest { put, ..Default::default() }).expect("applied");
        }
        let decoded = |kvs: Vec<u8>| RangeResponse::decode(&kvs[..]).expect("encoded keys").kvs;
        let mut all = decoded(store.range(&page(&(0..KEYS), 0, 0)).expect("now").kvs);
        all.sort_by(|a, b| a.value.cmp(&b.value));

        for (limit, keys_only) in [(KEYS, false), (KEYS, true), (9, false)] {
            let request = RangeRequest { keys_only, ..page(&(0..KEYS), limit as i64, 0) };
            let mut cursor = store.reader.range(&sorted(request, SortTarget::Value, SortOrder::Ascend)).expect("now");
            run(&mut cursor);
            let held = cursor.sort_value_bytes();
            assert!(first_alike < KEYS || held <= KEYS as usize * 1_025, "{held} bytes are held");

            let mut expected = all[..limit as usize].to_vec();
            expected.iter_mut().filter(|_| keys_only).for_each(|found| found.value.clear());
            assert!(decoded(cursor.finish().kvs) == expected, "{first_alike}, {budget}, {limit}, {keys_only}");
        }
    }
}

#[test]
fn history_leaves_out_the_events_that_no_watcher_could_want() {
    let mut store = Harness::new(config(0), Commits::Eager);
    put(&mut store, 0..9);
    put(&mut store, 8..9);
    delete(&mut store, &(0..9));

    let mut registry = Registry::new();
    for (number, no_put) in [(3, false), (5, true)] {
        let (key, filters) = (key(number)[..].into(), WatchFilters { no_put, no_delete: false });
        registry.insert(Watch {
            watcher: 0,
            key,
            end: WatchEnd::Single,
            filters,
            minimum_revision: 0,
            wants_previous: false,
        });
    }
    let history =
        store.reader.history_of(registry.interest(), 1, HistoryLimits::NONE, &|| true).expect("no compaction");
    let events: Vec<_> = history.batches.iter().map(|batch| (batch.revision, batch.events.len())).collect();
    assert_eq!((events, history.next), (vec![(2, 1), (4, 3)], 5));
}

#[test]
fn a_history_read_stops_when_it_is_no_longer_wanted() {
    let store = store_of_small_values_on_disk(500);
    let records = std::cell::Cell::new(0);
    let is_wanted = || records.replace(records.get() + 1) < 10;

    let everything = kvorum_store::watch::Interest::everything();
    let history =
        store.reader.history_of(&everything, 2, HistoryLimits::NONE, &is_wanted).expect("the rest is not missed");
    assert_eq!((records.get(), history.batches.len(), history.next), (11, 0, 2));
}

/// A store with small values, none of which is in memory.
fn store_of_small_values_on_disk(keys: u64) -> Harness {
    let mut store = Harness::new(config(0), Commits::Eager);
    for first in (0..keys).step_by(1_000) {
        put(&mut store, first..first + 1_000);
    }
    store
}

/// Nobody notices during a slice that the client has gone, and a lookup costs much more than copying a small value.
#[test]
fn a_slice_looks_up_few_values_however_small_they_are() {
    const KEYS: u64 = 10_000;
    let store = store_of_small_values_on_disk(KEYS);
    let whole = page(&(0..KEYS), 0, 0);
    for request in [whole.clone(), sorted(RangeRequest { limit: 1, ..whole }, SortTarget::Value, SortOrder::Ascend)] {
        let mut cursor = store.reader.range(&request).expect("the current revision");
        let slices =
            (1..).find(|_| cursor.advance_slice_with_backend(1 << 20).expect("no compaction") == Progress::Done);
        assert!(slices >= Some(5), "{slices:?} slices");
    }
}

#[test]
fn a_read_of_history_returns_few_events_however_small_they_are() {
    let store = store_of_small_values_on_disk(10_000);
    let history = store.reader.history(1, usize::MAX).expect("no compaction");
    assert!((1..=4).contains(&history.batches.len()), "{} revisions of 1,000 events", history.batches.len());
}

/// The reply is sorted a second time while it is sent, for as long as its client takes.
#[test]
fn a_long_sorted_reply_counts_what_it_holds_to_sort() {
    const KEYS: usize = 50_000;
    let store = store_of_small_values_on_disk(KEYS as u64);
    for (target, keys_only) in [(SortTarget::Value, false), (SortTarget::Mod, true)] {
        let request = sorted(RangeRequest { keys_only, ..page(&(0..KEYS as u64), 0, 0) }, target, SortOrder::Descend);
        let success = vec![RequestOp { request: Some(Request::RequestRange(request)) }; 2];
        let mut reply = store.reader.read_only_txn(TxnRequest { success, ..Default::default() });
        while reply.advance_with_backend(1 << 20).expect("no compaction") != Progress::Done {}
        assert!(reply.held_bytes() > KEYS * 60, "{} bytes, sorted by {target:?}", reply.held_bytes());
    }
}

#[test]
fn a_sort_counts_its_keys_while_it_collects_them() {
    let store = store_of_small_values_on_disk(2_000);
    let request = sorted(page(&(0..2_000), 0, 0), SortTarget::Mod, SortOrder::Descend);
    let mut cursor = store.reader.range(&request).expect("the current revision");
    assert_eq!(cursor.advance(usize::MAX).ok(), Some(Progress::NeedsBackend), "the keys are not sorted yet");
    assert_eq!(cursor.sort_peak_bytes(), 2_000 * 112);
}
