//! Tells whether a member may give way to a forced new cluster.
//!
//! Suppose that A is cut off, and that an operator runs `kvorumutl recover` there, while B and C keep taking writes. A
//! removes B and C from its member list, and tells them so when the network heals. If they obeyed, the cluster with the
//! acknowledged writes would end. So A also tells its [`Fork`], and each member knows the position of the last write of
//! a client. A member whose last write lies beyond the fork ignores its removal, and reports the split brain.
//!
//! A write counts as soon as it is in the log, because a crash can lose the knowledge that it was acknowledged. Entries
//! that members propose by themselves do not count, so members that have only elected a leader still give way. That
//! includes all revocations of leases: an expiry looks like a client's request, and a revived lease expires again.

use kvorum_api::fields::take_field;
use kvorum_api::{Fork, LogIndex, Position, Term, raftpb};
use raft::eraftpb::{Entry, EntryType};

use super::Consensus;

/// The fields of `InternalRaftRequest` with which only clients change the state: `put`, `delete_range`, `txn`,
/// `lease_grant`, and those that change users, roles and the switch for authentication.
const CLIENT_WRITE_FIELDS: [u64; 15] = [4, 5, 6, 8, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204];

/// The last write of a client in the log up to `end`, or a later position, as far as the `history` of the same log
/// proves.
pub fn last_write_in(history: &raftpb::History, end: Position) -> Position {
    let is_covered = history.last_index.is_some_and(|index| LogIndex(index) >= end.index);
    let told = history.last_write_index.zip(history.last_write_term).filter(|_| is_covered);
    let told = told.map(|(index, term)| Position { index: LogIndex(index), term: Term(term) });
    told.filter(|write| write.index < end.index).unwrap_or(end)
}

/// The record of a new cluster that was forced on the history `parent`, and took over the entries up to `shared`.
pub(super) fn next_fork(parent: &raftpb::History, shared: Position) -> raftpb::Fork {
    let first = Fork::of_history(parent).map_or(shared, |earlier| earlier.shared_with_all);
    raftpb::Fork {
        parent: parent.name,
        index: Some(shared.index.0),
        term: Some(shared.term.0),
        first_index: Some(first.index.0),
        first_term: Some(first.term.0),
    }
}

impl Consensus {
    /// Whether this member has writes of clients that the history after `fork` lacks.
    pub fn has_writes_beyond(&self, fork: Fork) -> bool {
        fork.lacks(self.history_name(), self.last_write())
    }

    /// The position after which no entry is a client's write that may have been acknowledged.
    pub fn last_write(&self) -> Position {
        // A leader that has stepped down knows that it has acknowledged none of its own uncommitted entries.
        let last = self.last_position();
        if self.has_led_in(last.term) && !self.has_live_leader() {
            let before_own_term = LogIndex(self.start_of_last_term(last.index).0.saturating_sub(1));
            return self.last_write_until(self.commit_index().max(before_own_term));
        }
        self.last_write_until(last.index)
    }

    /// Takes over what a leader knows about the applied entries. A member that has received them as a database, or has
    /// restarted after a crash, must otherwise take the last one for a write.
    pub(super) fn learn_last_write(&mut self, leaders_history: &raftpb::History) {
        let told = last_write_in(leaders_history, self.applied_position());
        if told.index < self.last_write.index {
            self.last_write = told;
        }
    }

    /// Searches the entries from `last` back to the applied ones, whose result is known. An entry that is not in memory
    /// counts as a write.
    pub(super) fn last_write_until(&self, last: LogIndex) -> Position {
        let is_write = |index: &u64| {
            let context = raft::GetEntriesContext::empty(false);
            let entries = self.raw.raft.raft_log.slice(*index, index + 1, None, context);
            entries.ok().and_then(|entries| entries.first().map(is_client_write)).unwrap_or(true)
        };

        let found = (self.applied.0 + 1..=last.0).rev().find(is_write).map(LogIndex);
        found.map_or(self.last_write, |index| Position { index, term: self.term_of_entry(index).unwrap_or_default() })
    }
}

fn is_client_write(entry: &Entry) -> bool {
    let mut request = &entry.data[..];
    let mut fields = std::iter::from_fn(|| take_field(&mut request));
    entry.entry_type == EntryType::EntryNormal && fields.any(|(number, _)| CLIENT_WRITE_FIELDS.contains(&number))
}

#[cfg(test)]
mod tests {
    use kvorum_api::etcdserverpb::InternalRaftRequest;
    use prost::Message as _;

    use super::*;

    macro_rules! are_writes {
        ($($field:ident),*) => {
            [$({
                let request = InternalRaftRequest {
                    id: 7,
                    header: Some(Default::default()),
                    $field: Some(Default::default()),
                    ..Default::default()
                };
                is_client_write(&Entry { data: request.encode_to_vec().into(), ..Entry::default() })
            }),*]
        };
    }

    #[test]
    fn only_what_members_never_propose_by_themselves_is_a_clients_write() {
        assert_eq!(are_writes!(put, delete_range, txn, lease_grant, auth_enable, auth_disable), [true; 6]);
        assert_eq!(are_writes!(auth_user_add, auth_user_delete, auth_user_change_password), [true; 3]);
        assert_eq!(are_writes!(auth_user_grant_role, auth_user_revoke_role, auth_role_add), [true; 3]);
        assert_eq!(are_writes!(auth_role_delete, auth_role_grant_permission, auth_role_revoke_permission), [true; 3]);

        assert_eq!(are_writes!(lease_revoke, lease_checkpoint, compaction, alarm, authenticate), [false; 5]);
        assert_eq!(are_writes!(cluster_version_set, cluster_member_attr_set, auth_user_get), [false; 3]);
        assert!(!is_client_write(&Entry::default()));
    }

    #[test]
    fn an_earlier_history_is_compared_with_the_first_fork_after_it() {
        let at = |index, term| Position { index: LogIndex(index), term: Term(term) };
        let history = |name, fork| raftpb::History { name: Some(name), fork, ..Default::default() };
        let once = history(2, Some(next_fork(&history(1, None), at(10, 2))));
        let twice = Fork::of_history(&history(3, Some(next_fork(&once, at(50, 4))))).expect("it is forced");

        let lacks = |own, write| twice.lacks(Some(kvorum_api::HistoryName(own)), write);
        assert_eq!([lacks(1, at(10, 2)), lacks(1, at(11, 2)), lacks(1, at(9, 3))], [false, true, true]);
        assert_eq!([lacks(2, at(50, 4)), lacks(2, at(51, 4)), lacks(3, at(99, 9))], [false, true, false]);
    }

    #[test]
    fn a_saved_write_counts_only_for_the_entries_that_were_searched() {
        let at = |index| Position { index: LogIndex(index), term: Term(2) };
        let history = raftpb::History {
            last_index: Some(9),
            last_write_index: Some(5),
            last_write_term: Some(2),
            ..Default::default()
        };
        assert_eq!([4, 9, 10].map(|end| last_write_in(&history, at(end))), [at(4), at(5), at(10)]);
        assert_eq!(last_write_in(&raftpb::History::default(), at(9)), at(9));
    }
}
