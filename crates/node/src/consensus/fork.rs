//! Tells whether a member may give way to a forced new cluster.
//!
//! Suppose that A is cut off, and that an operator runs `kvorumutl recover` there, while B and C keep taking writes. A
//! removes B and C from its member list, and tells them so when the network heals. If they obeyed, the cluster with the
//! acknowledged writes would end. So A also tells its [`Fork`], and each member knows the position of the last write of
//! a client. A member whose last write lies beyond the fork ignores its removal, and reports the split brain.
//!
//! Entries that members propose by themselves do not count. Members that have only elected a leader, or let leases
//! expire, still give way.

use kvorum_api::fields::take_field;
use kvorum_api::{Fork, HistoryName, LogIndex, Position, Term, raftpb};
use raft::eraftpb::{Entry, EntryType};

use super::Consensus;

/// The fields of `InternalRaftRequest` with which only clients change the state: `put`, `delete_range`, `txn`,
/// `lease_grant`, and those that change users, roles and the switch for authentication.
const CLIENT_WRITE_FIELDS: [u64; 15] = [4, 5, 6, 8, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204];

/// The fork in a saved or received history, if that history began with a forced new cluster.
pub fn fork_in(history: &raftpb::History) -> Option<Fork> {
    let shared = Position { index: LogIndex(history.fork_index?), term: Term(history.fork_term?) };
    Some(Fork { history: HistoryName(history.name?), shared })
}

/// The position after which no entry up to `committed` is a client's write, as far as the saved `history` proves.
pub fn last_write_in(history: &raftpb::History, committed: Position) -> Position {
    let saved = history.last_write_index.zip(history.last_write_term);
    let saved = saved.filter(|_| history.commit_index.is_some_and(|index| LogIndex(index) >= committed.index));
    saved.map_or(committed, |(index, term)| Position { index: LogIndex(index), term: Term(term) })
}

impl Consensus {
    /// Whether this member has writes of clients that the history after `fork` lacks.
    pub fn has_writes_beyond(&self, fork: Fork) -> bool {
        fork.lacks(self.history_name(), self.last_write())
    }

    /// The position after which no entry is a client's write that is committed. While a leader lives, all entries
    /// count, because that leader may have acknowledged them already.
    pub fn last_write(&self) -> Position {
        self.last_write_until(if self.has_live_leader() { self.last_index() } else { self.commit_index() })
    }

    /// Searches the entries from `last` back to the applied ones, whose result is known. An entry that is not in memory
    /// counts as a write.
    pub(super) fn last_write_until(&self, last: LogIndex) -> Position {
        let is_write = |index: &u64| {
            let context = raft::GetEntriesContext::empty(false);
            let entries = self.raw.raft.raft_log.slice(*index, index + 1, None, context);
            entries.ok().and_then(|entries| entries.first().map(is_client_write)).unwrap_or(true)
        };

        let known = self.applied.max(self.last_write.index);
        let found = (known.0 + 1..=last.0).rev().find(is_write).map(LogIndex);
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
    fn a_saved_write_counts_only_up_to_the_saved_commit_index() {
        let at = |index| Position { index: LogIndex(index), term: Term(2) };
        let history = raftpb::History {
            commit_index: Some(9),
            last_write_index: Some(5),
            last_write_term: Some(2),
            ..Default::default()
        };
        assert_eq!([9, 10].map(|committed| last_write_in(&history, at(committed))), [at(5), at(10)]);
        assert_eq!(last_write_in(&raftpb::History::default(), at(9)), at(9));
    }
}
