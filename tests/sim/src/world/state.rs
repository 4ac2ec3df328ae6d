//! Collects a member's state after an entry, for the invariant that all members agree.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};

use kvorum_api::raftpb::ConfState;
use kvorum_api::{LogIndex, MemberId};
use kvorum_store::{EventBatch, RangeReply, Reader};

use super::World;
use crate::invariants::same_state::{HISTORY_ENTRIES, SameState, State};
use kvorum_history::convert;
use kvorum_history::{Interval, Violation};

impl World {
    /// Compares the state that a member starts from, or has just received, with that of others after the same entry.
    pub(super) fn compare_start_state(&mut self, machine: usize) -> Result<(), Violation> {
        let id = self.machines[machine].id;
        let initial_members = self.options.voters as u64;
        let running = self.machines[machine].running.as_ref().expect("the caller checked that it runs");
        let reader = &running.reader;
        let index = running.reader.applied_index();
        compare(&mut self.invariants.same_state, id, index, reader, running.store.conf_state(), initial_members, None)
    }
}

/// Compares a member's state after entry `index` with that of the others. `events` is what the entry changed; `None` if
/// the member did not apply it.
pub(super) fn compare(
    same_state: &mut SameState,
    id: MemberId,
    index: LogIndex,
    reader: &Reader,
    conf_state: &ConfState,
    initial_members: u64,
    events: Option<&[EventBatch]>,
) -> Result<(), Violation> {
    let failed =
        |reason: String| Violation::new("members keep running", format!("member {id:x} at entry {index}: {reason}"));
    let current = keys_at(reader, 0).map_err(failed)?;
    let is_history_due = index.0.is_multiple_of(HISTORY_ENTRIES);
    let history = is_history_due.then(|| reader.hash_kv(0)).transpose().map_err(|error| failed(error.to_string()))?;
    let rest = rest(reader, conf_state, initial_members);
    let state = State {
        changes: events.map(hash_of_changes),
        keys: hash(&current.kvs),
        history: history.map(|history| history.hash),
        rest: hash(&rest),
    };
    same_state.record(id, index, state, || {
        let changed = events.iter().copied().flatten().flat_map(|batch| &batch.events);
        let changed: Vec<String> = changed.map(|event| convert::from_event(event).to_string()).collect();
        format!("it changed {changed:?}, and there are {:?} and {rest:?}", convert::from_kvs(&current.kvs))
    })
}

/// The batch of the entry that was just applied, with the deletions that it omits.
pub(super) fn complete(reader: &Reader, batch: &EventBatch) -> EventBatch {
    if batch.omitted.is_none() {
        return batch.clone();
    }
    reader.history(batch.revision, 1).expect("the current revision is not compacted").batches.remove(0)
}

pub(super) fn keys_at(reader: &Reader, revision: i64) -> Result<RangeReply, String> {
    let everything = Interval { key: b"\0".as_slice().into(), range_end: b"\0".as_slice().into() };
    let cursor = reader.range(&convert::to_range(&everything, revision));
    let reply = cursor.and_then(|mut cursor| {
        cursor.advance_with_backend()?;
        Ok(cursor.finish())
    });
    reply.map_err(|error| error.to_string())
}

fn hash_of_changes(events: &[EventBatch]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for batch in events {
        (batch.revision, batch.events.len()).hash(&mut hasher);
        for event in &batch.events {
            (event.kind as u8, &event.kv[..], event.created).hash(&mut hasher);
        }
    }
    hasher.finish()
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Everything besides the keys that two members must agree on after the same entry.
#[derive(Debug, Hash)]
struct Rest<'a> {
    revision: i64,
    compact_revision: i64,
    leases: Vec<Lease>,
    /// Each id, and whether it is a learner.
    members: Vec<(MemberId, bool)>,
    removed: Vec<MemberId>,
    conf_state: Option<&'a ConfState>,
}

#[derive(Debug, Hash)]
struct Lease {
    id: i64,
    /// As granted, and as of the last checkpoint.
    ttl_seconds: Option<(i64, i64)>,
    keys: Vec<std::sync::Arc<[u8]>>,
}

fn rest<'a>(reader: &Reader, conf_state: &'a ConfState, initial_members: u64) -> Rest<'a> {
    let lease = |id| {
        let ttl_seconds = reader.lease(id).map(|lease| (lease.ttl_seconds, lease.remaining_ttl_seconds));
        Lease { id: id.0, ttl_seconds, keys: reader.lease_keys(id) }
    };
    let members = reader.members();
    Rest {
        revision: reader.revision(),
        compact_revision: reader.compact_revision(),
        leases: reader.lease_ids().into_iter().map(lease).collect(),
        members: members.members.values().map(|member| (member.id, member.is_learner)).collect(),
        removed: members.removed.iter().copied().collect(),
        // While the initial members' entries are applied, a bootstrap member already counts them all and a joining one
        // does not.
        conf_state: (reader.applied_index() > LogIndex(initial_members)).then_some(conf_state),
    }
}
