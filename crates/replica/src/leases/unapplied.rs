//! What the entries in a leader's log that it has not applied yet will do to leases. Other members may have applied them, and
//! told their clients. The entries are read from memory, and only when a decision needs them.

use std::collections::{BTreeMap, VecDeque};

use kvorum_api::LogIndex;
use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest,
    RequestHeader,
};
use kvorum_api::raftpb::EntryType;
use kvorum_node::Consensus;
use kvorum_store::auth::ROOT;
use prost::Message;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Grant(LeaseGrantRequest),
    /// The store may still refuse it.
    Revoke {
        is_by_root: bool,
    },
    SetCheckpoint,
    ClearCheckpoint,
}

#[derive(Default)]
pub(super) struct Unapplied {
    /// The last entry that was read.
    read_index: LogIndex,
    /// By lease and index.
    changes: BTreeMap<(i64, LogIndex), Change>,
    /// The keys of `changes`, in the order of the log.
    order: VecDeque<(i64, LogIndex)>,
    /// The last entry that changes an alarm or switches authentication, while it is not applied. The store's rules may be
    /// those before it or after it.
    rules_index: Option<LogIndex>,
}

/// The fields of an `InternalRaftRequest` that concern leases.
#[derive(Message)]
struct LeaseFields {
    #[prost(message, optional, tag = "8")]
    grant: Option<LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    revoke: Option<LeaseRevokeRequest>,
    #[prost(message, optional, tag = "10")]
    alarm: Option<AlarmRequest>,
    #[prost(message, optional, tag = "11")]
    checkpoint: Option<LeaseCheckpointRequest>,
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
    #[prost(message, optional, tag = "1000")]
    auth_enable: Option<AuthEnableRequest>,
    #[prost(message, optional, tag = "1011")]
    auth_disable: Option<AuthDisableRequest>,
}

impl Unapplied {
    /// Follows the log. Returns `None` if a snapshot has replaced it, which happens to no leader.
    pub(super) fn update(&mut self, consensus: &Consensus) -> Option<&Self> {
        let applied = consensus.applied_index();
        while let Some(key) = self.order.front().filter(|(_, index)| *index <= applied) {
            self.changes.remove(key);
            self.order.pop_front();
        }
        self.rules_index.take_if(|index| *index <= applied);
        let entries = consensus.unapplied_entries(self.read_index + 1)?;
        for entry in entries.into_iter().filter(|entry| entry.kind == EntryType::EntryNormal) {
            self.read(entry.index, LeaseFields::decode(entry.data).unwrap_or_default());
        }
        self.read_index = consensus.last_index();
        Some(self)
    }

    fn read(&mut self, index: LogIndex, fields: LeaseFields) {
        let switches_authentication = fields.auth_enable.is_some() || fields.auth_disable.is_some();
        if switches_authentication || fields.alarm.is_some_and(|alarm| alarm.action() != AlarmAction::Get) {
            self.rules_index = Some(index);
        }
        let grant = fields.grant.map(|grant| (grant.id, Change::Grant(grant)));
        let is_by_root = fields.header.is_some_and(|header| header.username == ROOT);
        let revoke = fields.revoke.map(|revoke| (revoke.id, Change::Revoke { is_by_root }));
        let checkpoints = fields.checkpoint.into_iter().flat_map(|request| request.checkpoints).map(|checkpoint| {
            (checkpoint.id, if checkpoint.remaining_ttl > 0 { Change::SetCheckpoint } else { Change::ClearCheckpoint })
        });
        for (id, change) in grant.into_iter().chain(revoke).chain(checkpoints) {
            self.changes.insert((id, index), change);
            self.order.push_back((id, index));
        }
    }

    /// The changes of a lease with their indexes, in order.
    pub(super) fn changes(&self, id: i64) -> impl DoubleEndedIterator<Item = (LogIndex, Change)> {
        self.changes
            .range((id, LogIndex::default())..=(id, LogIndex::MAX))
            .map(|((_, index), change)| (*index, *change))
    }

    /// If so, the timer of this id may be that of a lease which has ended.
    pub(super) fn revokes(&self, id: i64) -> bool {
        self.first_revocation(id).is_some()
    }

    pub(super) fn first_revocation(&self, id: i64) -> Option<LogIndex> {
        self.changes(id).find(|(_, change)| matches!(change, Change::Revoke { .. })).map(|(index, _)| index)
    }

    pub(super) fn changes_rules(&self) -> bool {
        self.rules_index.is_some()
    }
}
