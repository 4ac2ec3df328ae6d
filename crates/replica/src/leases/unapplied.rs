//! Tracks what the unapplied entries in the leader's log will do to leases.
//!
//! Other members may already have applied these entries and answered their clients, so renewals must take the entries
//! into account. The entries are read from memory, and only when a decision needs them.

use std::collections::{BTreeMap, VecDeque};

use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest,
    RequestHeader,
};
use kvorum_api::raftpb::EntryType;
use kvorum_api::{LeaseId, LogIndex};
use kvorum_node::Consensus;
use kvorum_store::auth::ROOT;
use prost::Message;

/// What one log entry does to one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Grant(LeaseGrantRequest),
    /// A revocation, which the store may still refuse when it applies the entry.
    Revoke {
        is_by_root: bool,
    },
    SetCheckpoint,
    ClearCheckpoint,
}

/// An index of the lease changes in the entries that the leader has not applied yet.
#[derive(Default)]
pub(super) struct Unapplied {
    /// The index of the last entry that `update` has read.
    read_index: LogIndex,
    /// The unapplied changes, keyed by lease id and log index.
    changes: BTreeMap<(LeaseId, LogIndex), Change>,
    /// The keys of `changes`, in the order of the log.
    order: VecDeque<(LeaseId, LogIndex)>,
    /// The index of the last unapplied entry that changes an alarm, or turns authentication on or off. Such an entry
    /// changes which grants and revocations the store accepts.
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
    /// Drops the changes that have been applied, and reads the new entries of the log. Returns `None` while a snapshot
    /// replaces the log, which never happens on a leader.
    pub(super) fn update(&mut self, consensus: &Consensus) -> Option<&Self> {
        let applied = consensus.applied_index();
        while let Some(key) = self.order.front().filter(|(_, index)| *index <= applied) {
            self.changes.remove(key);
            self.order.pop_front();
        }
        assert_eq!(self.order.is_empty(), self.changes.is_empty(), "each unapplied change has its place in the order");
        self.rules_index.take_if(|index| *index <= applied);

        let entries = consensus.unapplied_entries(self.read_index + 1)?;
        for entry in entries.into_iter().filter(|entry| entry.kind == EntryType::EntryNormal) {
            self.read(entry.index, LeaseFields::decode(entry.data).unwrap_or_default());
        }
        self.read_index = consensus.last_index();
        Some(self)
    }

    fn read(&mut self, index: LogIndex, fields: LeaseFields) {
        assert!(
            self.order.back().is_none_or(|(_, last)| *last < index),
            "entries are read once, in the order of the log"
        );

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
            self.changes.insert((LeaseId(id), index), change);
            self.order.push_back((LeaseId(id), index));
        }
    }

    /// The unapplied changes of lease `id` with their log indexes, in log order.
    pub(super) fn changes(&self, id: LeaseId) -> impl DoubleEndedIterator<Item = (LogIndex, Change)> {
        self.changes
            .range((id, LogIndex::default())..=(id, LogIndex::MAX))
            .map(|((_, index), change)| (*index, *change))
    }

    /// Whether an unapplied entry revokes lease `id`. The leader's timer for this id may then belong to a lease that
    /// has already ended.
    pub(super) fn revokes(&self, id: LeaseId) -> bool {
        self.first_revocation(id).is_some()
    }

    pub(super) fn first_revocation(&self, id: LeaseId) -> Option<LogIndex> {
        self.changes(id).find(|(_, change)| matches!(change, Change::Revoke { .. })).map(|(index, _)| index)
    }

    /// Whether an unapplied entry may change which grants and revocations the store accepts.
    pub(super) fn changes_rules(&self) -> bool {
        self.rules_index.is_some()
    }
}
