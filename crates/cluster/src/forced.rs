//! `--force-new-cluster`: turns a member's log into the log of a cluster with this member alone. This is unsafe: data
//! that only the other members had are lost, and those members must never come back.
//!
//! Every entry of the member's own log is kept and counts as committed, except for an unapplied removal of the member
//! itself. The commit index on disk cannot be the limit, because it is written only with the next entries: the last
//! write that was acknowledged to a client usually lies beyond it.
//!
//! The new cluster begins with a revision jump ([`kvorum_store::Gaps`]). The former cluster may have committed other
//! entries in place of those beyond the commit index, so the gap also covers their revisions.
//!
//! Nothing is written here; the caller must write the new entries to the log before anything else.

use std::fmt::Display;
use std::time::Duration;

use kvorum_api::etcdserverpb::RevisionJumpRequest;
use kvorum_api::raftpb::{ConfChange, ConfState, Entry, EntryType};
use kvorum_api::{LogIndex, MemberId, Position, Term};
use kvorum_base::clock::microseconds;
use kvorum_node::{HardState, RecoveredLog};
use kvorum_store::{Member, MemberChange, RequestKind, decode_request};
use prost::Message;

use super::reconfiguration::{add_change, promote_change, remove_change};

/// The peer URL with which the member is added if its own log does not list it as a member, as in etcd.
const PEER_URL: &str = "http://localhost:2380";

/// A log that makes its member the only one of its cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Forced {
    /// The entries that are kept unchanged.
    pub kept: Vec<Entry>,
    /// The entries to write after `kept`, ending with the revision jump and the changes that remove all other
    /// members. If the log has an unapplied removal of this member, these entries start at that index: the removal
    /// becomes an empty entry, and the later entries are written again in a new term.
    pub written: Vec<Entry>,
    /// The hard state to write together with `written`. It commits every entry.
    pub hard_state: HardState,
    /// The last entry that the new cluster has in common with the former one. `None` if the member was alone already.
    pub shared: Option<Position>,
}

/// A change of the membership in the log cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("entry {index} of the write-ahead log: {reason}")]
pub struct UnreadableEntry {
    pub index: LogIndex,
    reason: String,
}

/// Computes the new log of the member `own_id`. `log` must match its backend, which holds the entries up to `applied`.
/// The new cluster gets `learners`, whatever its limit for them is. `since_epoch` is the wall clock.
pub fn force(
    log: RecoveredLog,
    applied: LogIndex,
    own_id: MemberId,
    learners: &[Member],
    since_epoch: Duration,
) -> Result<Forced, UnreadableEntry> {
    let last_index = log.last_index();
    let last_term = log.entries.last().map_or(log.snapshot.term, |entry| Term(entry.term()));
    let mut kept = log.entries;
    let uncommitted = kept.iter().filter(|entry| entry.index() > log.hard_state.commit.max(applied).0);
    let uncommitted_writes = uncommitted.filter(|entry| may_make_revision(entry)).count();

    let mut members = Members::new(&log.conf_state);
    let mut removal = None;
    for (position, entry) in kept.iter().enumerate().filter(|(_, entry)| entry.index() > applied.0) {
        match read_change(entry)? {
            Some(MemberChange::Remove { id }) if id == own_id => removal = removal.or(Some(position)),
            Some(change) => members.apply(&change),
            None => {}
        }
    }

    // Write in a new term, because another leader may have written different entries at these indexes.
    let term = log.hard_state.term.max(last_term).next();
    let mut written = removal.map_or_else(Vec::new, |position| kept.split_off(position));
    for entry in &mut written {
        entry.term = Some(term.0);
        if matches!(read_change(entry)?, Some(MemberChange::Remove { id }) if id == own_id) {
            *entry = Entry { r#type: Some(EntryType::EntryNormal as i32), data: None, ..entry.clone() };
        }
    }

    let mut changes = members.changes_to(own_id);
    changes.extend(learners.iter().map(|learner| add_change(learner, learners.len())));
    let was_alone = written.is_empty() && changes.is_empty();

    // The jump comes first, so that a crash during the write cannot leave a member that is alone without it.
    let doubtful_revisions = if was_alone { 0 } else { u32::try_from(uncommitted_writes).unwrap_or(u32::MAX) };
    let jump =
        RevisionJumpRequest { unix_microseconds: microseconds(since_epoch), known_revision: 0, doubtful_revisions };
    let changes = changes.into_iter().map(|change| (EntryType::EntryConfChange, change.encode_to_vec().into()));
    let added = std::iter::once((EntryType::EntryNormal, jump.into_entry_data())).chain(changes);
    written.extend(added.zip(last_index.0 + 1..).map(|((kind, data), index)| Entry {
        r#type: Some(kind as i32),
        term: Some(term.0),
        index: Some(index),
        data: Some(data),
    }));

    let commit = written.last().map_or(last_index, |entry| LogIndex(entry.index()));
    let hard_state = HardState { term, vote: Some(own_id), commit };
    let position_of = |entry: &Entry| Position { index: LogIndex(entry.index()), term: Term(entry.term()) };
    let shared = (!was_alone).then(|| kept.last().map_or(log.snapshot, position_of));
    Ok(Forced { kept, written, hard_state, shared })
}

/// Whether applying the entry may raise the revision. An entry that cannot be read here may.
fn may_make_revision(entry: &Entry) -> bool {
    use RequestKind::{DeleteRange, LeaseRevoke, Put, Txn};
    let changes_keys = |request| matches!(RequestKind::of(&request), Some(Put | DeleteRange | Txn | LeaseRevoke));
    entry.r#type() == EntryType::EntryNormal
        && entry.data.as_ref().is_some_and(|data| decode_request(data).map_or(true, changes_keys))
}

fn read_change(entry: &Entry) -> Result<Option<MemberChange>, UnreadableEntry> {
    if entry.r#type() != EntryType::EntryConfChange {
        return Ok(None);
    }
    let failed = |error: &dyn Display| UnreadableEntry { index: LogIndex(entry.index()), reason: error.to_string() };
    let change = ConfChange::decode(entry.data()).map_err(|error| failed(&error))?;
    MemberChange::from_conf_change(&change).map(Some).map_err(|error| failed(&error))
}

/// The voters and learners after the unapplied changes. If the store will refuse one of those additions, this has one
/// member too many. That is harmless, because the store will also refuse that member's removal.
struct Members {
    voters: Vec<MemberId>,
    learners: Vec<MemberId>,
}

impl Members {
    fn new(conf_state: &ConfState) -> Self {
        let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect();
        Self { voters: ids(&conf_state.voters), learners: ids(&conf_state.learners) }
    }

    fn apply(&mut self, change: &MemberChange) {
        let id = change.id();
        let is_known = self.voters.contains(&id) || self.learners.contains(&id);
        match change {
            MemberChange::Add { learner, .. } if !is_known => {
                let list = if *learner { &mut self.learners } else { &mut self.voters };
                list.push(id);
            }
            MemberChange::Promote { .. } if self.learners.contains(&id) => {
                self.learners.retain(|learner| *learner != id);
                self.voters.push(id);
            }
            MemberChange::Remove { .. } => {
                self.voters.retain(|voter| *voter != id);
                self.learners.retain(|learner| *learner != id);
            }
            MemberChange::Add { .. } | MemberChange::Promote { .. } | MemberChange::Update { .. } => {}
        }
    }

    /// The changes that make `own_id` the only member. That member becomes a voter before the others are removed,
    /// because raft must always have a voter.
    fn changes_to(&self, own_id: MemberId) -> Vec<ConfChange> {
        let own = if self.voters.contains(&own_id) {
            None
        } else if self.learners.contains(&own_id) {
            Some(promote_change(own_id))
        } else {
            Some(add_change(&Member { id: own_id, peer_urls: vec![PEER_URL.to_owned()], ..Member::default() }, 0))
        };

        let mut others: Vec<MemberId> = self.voters.iter().chain(&self.learners).copied().collect();
        others.retain(|id| *id != own_id);
        others.sort_unstable();
        own.into_iter().chain(others.into_iter().map(remove_change)).collect()
    }
}

#[cfg(test)]
mod tests;
