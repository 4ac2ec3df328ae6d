//! Applies log entries: the only place that changes replicated state, on every member including the leader.
//!
//! Every field of `InternalRaftRequest` is applied as in etcd 3.7. An entry that cannot be applied is an
//! [`ApplyFailure`] and never skipped. Requests are checked in the order of etcd's appliers: corrupt alarm, space
//! alarm, permissions, then the request itself; the quota is checked after the request was applied.

pub(crate) mod changes;
mod jump;

use std::sync::Arc;

use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, InternalRaftRequest,
    LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest,
};
use kvorum_api::membershippb::{ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest};
use kvorum_api::{EtcdError, LeaseId, LogIndex, MemberId, Position, Term};

use self::changes::Change;
use crate::auth::{Access, AuthState, Caller, TokenChange};
use crate::backend::{Bucket, CommitBatch, Operation};
use crate::check;
use crate::error::{ApplyError, ApplyFailure, ReadError};
use crate::event::EventBatch;
use crate::keyspace::{alarm as alarm_record, cluster, lease as lease_record, members, meta};
use crate::kv::compaction::{CompactionStep, Compactions, HashJob};
use crate::kv::pending::{EntryReads, PendingReply};
use crate::kv::receipt::Receipt;
use crate::kv::txn::{RequestError, check_put, check_range, prepare};
use crate::kv::write::bulk::BulkLimits;
use crate::kv::write::{Uncommitted, WriteSession};
use crate::lease::{LeaseInfo, LeaseRules};
use crate::member::{Downgrade, MemberChange};
use crate::open::StoreConfig;
use crate::operations::OperationCounts;
use crate::reader::Reader;
use crate::reply::Reply;
use crate::request_kind::RequestKind;
use crate::shared::SharedStore;
use crate::version::{CLUSTER_VERSION_MAX, FIRST_STORAGE_VERSION, Version};

/// How many keys a log entry changes before it releases the index lock for readers, unless [`Writer::pause_every`] sets
/// another number. Changing this many keys takes a fraction of a millisecond.
const SLICE_KEYS: usize = 256;

/// Whether a client waits on this member for the reply to a log entry.
///
/// State, errors and events are the same in both cases. If no client waits, only the reads for the reply are skipped.
/// So the ranges in a transaction cost nothing on the other members, or when the log is replayed after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyTo {
    /// The client waits on this member.
    Requester,
    /// The client waits on another member, or has gone. [`Applied::reply`] then lacks range results and previous
    /// values.
    Nobody,
}

/// A change to a lease, for the component that tracks lease deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    Granted {
        id: LeaseId,
        ttl_seconds: i64,
    },
    Revoked {
        id: LeaseId,
    },
    /// The lease's remaining TTL was checkpointed. A `remaining_ttl_seconds` of 0 clears the earlier checkpoint.
    Checkpointed {
        id: LeaseId,
        remaining_ttl_seconds: i64,
    },
}

/// Side effects that applied entries require. `apply` appends to them; the caller drains them.
#[derive(Debug, Default)]
pub struct Effects {
    pub events: Vec<EventBatch>,
    pub leases: Vec<LeaseChange>,
    /// A compaction was scheduled: the caller must call [`Writer::compaction_step`] until that returns `Finished`.
    pub compaction_scheduled: bool,
    pub alarms_raised: Vec<AlarmMember>,
    pub alarms_lifted: Vec<AlarmMember>,
    /// The quota is exceeded and no NOSPACE alarm is raised yet: this member should propose the alarm.
    pub space_exceeded: bool,
    /// The new cluster version, if an entry has set it. An entry that sets a version too new for this member does not
    /// appear here, but fails with an `ApplyFailure`.
    pub cluster_version: Option<String>,
    /// The cluster version was lowered: take a snapshot now, so that the log from which a downgraded member starts
    /// contains no entry of the newer version.
    pub snapshot_forced: bool,
    /// The revision has jumped: take a snapshot now, so that etcd, which cannot apply that entry, can start on the log.
    pub revision_jumped: bool,
    /// An entry has set a member's name and client URLs. Configuration changes do not set this flag, because they go
    /// through `Writer::apply_member_change`.
    pub membership_changed: bool,
    /// Users, roles or permissions may have changed, or authentication was enabled or disabled: earlier permission
    /// checks must be repeated.
    pub auth_changed: bool,
    pub tokens: Vec<TokenChange>,
}

/// The result of a request that was applied.
#[derive(Debug)]
pub struct Applied {
    pub reply: Reply,
    /// The store's revision after the request, for the reply's header.
    pub revision: i64,
    /// Set if the reply needs more reading than is allowed while an entry is applied; [`Self::reply`] is then empty.
    /// Advancing the `PendingReply` completes the reads.
    pub pending: Option<Box<PendingReply>>,
}

impl Applied {
    /// The complete reply. Reads the backend if the reply is pending.
    pub fn into_reply(self) -> Result<Reply, ReadError> {
        match self.pending {
            Some(pending) => pending.into_reply(),
            None => Ok(self.reply),
        }
    }
}

/// Changes the store. There is only one writer, owned by the thread that applies entries.
pub struct Writer {
    pub(crate) shared: Arc<SharedStore>,
    pub(crate) config: StoreConfig,
    pub(crate) uncommitted: Uncommitted,
    pub(crate) compactions: Compactions,
    pub(crate) applied: Position,
    /// The applied log position that the last batch from `take_commit` included.
    pub(crate) taken: Position,
    pub(crate) storage_version: Option<String>,
    pub(crate) size_in_use_bytes: u64,
    pub(crate) checks_quota: bool,
    pub(crate) pauses: Pauses,
    /// Set when a log entry could not be applied (`ApplyFailure`), perhaps after making part of its changes. Nothing is
    /// committed to the backend afterwards, so that the partial changes never become durable.
    pub(crate) has_failed: bool,
    /// The writes of the applied entries, for the archive (point-in-time recovery). `None` unless
    /// [`Self::record_changes`] was called.
    pub(crate) changes: Option<Vec<Change>>,
}

/// How a log entry that changes many keys is divided into steps, between which readers can take the index lock.
pub(crate) struct Pauses {
    pub(crate) slice_keys: usize,
    pub(crate) pause: Box<dyn FnMut() + Send>,
    pub(crate) bulk: BulkLimits,
}

impl Default for Pauses {
    fn default() -> Self {
        Self { slice_keys: SLICE_KEYS, pause: Box::new(|| {}), bulk: BulkLimits::default() }
    }
}

impl Writer {
    /// Makes the writer release its locks and call `pause` each time a log entry has changed `keys` keys. Readers that
    /// run during the pause use the last complete revision, and see nothing of the unfinished entry.
    pub fn pause_every(&mut self, keys: usize, pause: Box<dyn FnMut() + Send>) {
        self.pauses.slice_keys = keys.max(1);
        self.pauses.pause = pause;
    }

    /// Sets the thresholds for bulk deletion, the fast path for deleting very many keys, so that tests reach that path
    /// with few keys. The thresholds do not affect replicated state, so members may use different values.
    pub fn set_bulk_limits(&mut self, limits: BulkLimits) {
        self.pauses.bulk = BulkLimits { step_keys: limits.step_keys.max(1), ..limits };
    }

    /// Applies one log entry. The outer error must stop the member; the inner error is etcd's answer to the client.
    pub fn apply(
        &mut self,
        position: Position,
        request: &InternalRaftRequest,
        reply_to: ReplyTo,
        effects: &mut Effects,
    ) -> Result<Result<Applied, ApplyError>, ApplyFailure> {
        assert!(!self.has_failed, "no entry may be applied after one that failed");

        let first = self.uncommitted.operations.len();
        let begin = self.shared.revision();
        let mut reads = EntryReads::new(reply_to);
        self.uncommitted.decisions.clear();
        let result = match self.dispatch(position, request, &mut reads, effects) {
            Ok(reply) if reads.deferred.is_empty() => {
                Ok(Applied { reply, revision: self.shared.revision(), pending: None })
            }
            Ok(reply) => {
                let revision = self.shared.revision();
                let pending = Some(Box::new(PendingReply::of_entry(&self.shared, revision, reply, reads.deferred)));
                Ok(Applied { reply: Reply::Empty, revision, pending })
            }
            Err(EntryError::Request(RequestError::Etcd(error))) => Err(error),
            Err(error) => {
                self.has_failed = true;
                let field = RequestKind::of(request).map_or("(none)", RequestKind::field);
                return Err(ApplyFailure { index: position.index, field, reason: error.to_string() });
            }
        };

        // The quota is checked after the write, as in etcd.
        let may_have_written = matches!(result, Ok(_) | Err(EtcdError::NoSpace));
        assert!(may_have_written || self.shared.revision() == begin, "a rejected request changes no key");

        self.advance(position, first);
        Ok(result)
    }

    /// The receipt of the write that has just succeeded. `begin` is the revision before it.
    pub fn receipt(&self, begin: i64) -> Receipt {
        Receipt { begin, decisions: self.uncommitted.decisions.as_slice().into() }
    }

    /// Applies the empty entry with which a leader starts its term.
    pub fn apply_empty(&mut self, position: Position) {
        self.advance(position, self.uncommitted.operations.len());
    }

    /// The store's revision; 1 when nothing was ever written.
    pub fn revision(&self) -> i64 {
        self.shared.revision()
    }

    pub fn lease_rules(&self) -> LeaseRules {
        LeaseRules {
            alarms: self.check_alarms(check::LEASE_COST_BYTES),
            is_corrupt: self.check_corrupt().is_err(),
            has_authentication: self.shared.auth_generation() != 0,
            ttl_seconds_min: self.config.lease_ttl_seconds_min,
        }
    }

    /// The auth revision; `None` while authentication is disabled.
    pub fn auth_revision(&self) -> Option<u64> {
        (self.shared.auth_generation() != 0).then(|| self.shared.auth().revision())
    }

    /// Checks whether a committed membership change is still valid. The caller must apply an invalid change to raft as
    /// a no-op.
    pub fn check_member_change(&self, change: &MemberChange) -> Result<(), ApplyError> {
        self.shared.membership.read().check(change, self.config.learners_max)
    }

    /// Applies a configuration change and stores the resulting conf state. A change that fails the check changes only
    /// the applied index.
    pub fn apply_member_change(
        &mut self,
        position: Position,
        change: MemberChange,
        conf_state_json: Vec<u8>,
    ) -> Result<(), ApplyError> {
        let first = self.uncommitted.operations.len();
        let checked = self.check_member_change(&change);

        if checked.is_ok() {
            let id = change.id();
            let mut membership = (**self.shared.membership.read()).clone();
            match membership.apply(change).map(members::value) {
                Some(value) => self.set(Bucket::Members, members::key(id), Some(value)),
                None => {
                    self.set(Bucket::Members, members::key(id), None);
                    self.set(Bucket::MembersRemoved, members::key(id), Some(members::REMOVED.into()));
                }
            }
            *self.shared.membership.write() = Arc::new(membership);
            self.set(Bucket::Meta, meta::CONF_STATE.into(), Some(conf_state_json.into()));
        }

        self.advance(position, first);
        checked
    }

    /// Takes all changes since the last call as one batch for the backend, with the consistent index that covers them.
    /// Returns `None` if nothing has changed, or after an `ApplyFailure`, whose partial changes must not become
    /// durable.
    pub fn take_commit(&mut self) -> Option<CommitBatch> {
        if self.has_failed || (self.uncommitted.operations.is_empty() && self.taken == self.applied) {
            return None;
        }

        if self.applied.index > LogIndex(0) {
            self.set(Bucket::Meta, meta::CONSISTENT_INDEX.into(), Some(meta::number(self.applied.index.0)));
            if self.applied.term > Term(0) {
                self.set(Bucket::Meta, meta::TERM.into(), Some(meta::number(self.applied.term.0)));
            }
        }

        assert!(self.taken.index <= self.applied.index, "the consistent index must not go back between commits");
        self.taken = self.applied;
        let batch = CommitBatch { sequence: self.uncommitted.sequence, operations: self.uncommitted.take() };
        self.uncommitted.sequence += 1;
        Some(batch)
    }

    /// The approximate size of the keys and values that wait for the next backend commit.
    pub fn pending_bytes(&self) -> usize {
        self.uncommitted.bytes
    }

    /// The number of operations that wait for the next backend commit. A large deletion packs thousands of tombstones
    /// into one operation.
    pub fn pending_operations(&self) -> usize {
        self.uncommitted.operations.len()
    }

    /// Runs one step of a scheduled compaction, visiting about `limit` revisions or keys. Leave time between steps. The
    /// first steps compute the hash of the compaction, unless the job was taken with [`Self::take_hash_job`].
    ///
    /// # Errors
    /// If the backend cannot be read: the member must stop.
    pub fn compaction_step(&mut self, limit: usize) -> Result<CompactionStep, crate::backend::BackendError> {
        let (step, finished) = self.compactions.step(limit.max(1), &self.shared, &mut self.uncommitted)?;
        if let Some(revision) = finished {
            self.set(Bucket::Meta, meta::FINISHED_COMPACTION.into(), Some(meta::compaction(revision)));
        }
        Ok(step)
    }

    /// Adds `time` to how long the scheduled compactions have waited for readers; call it after each
    /// [`CompactionStep::Blocked`]. The store has no clock, so without these calls the wait never times out.
    pub fn record_wait(&mut self, time: std::time::Duration) {
        self.compactions.record_wait(time, &self.shared, self.size_in_use_bytes, self.config.quota_bytes);
    }

    /// Makes the scheduled compactions stop waiting for readers, because the disk is about to be full.
    pub fn end_waits(&mut self) {
        self.compactions.end_waits();
    }

    /// Lets the next compaction of a large store skip computing its hash, unless all members are due to hash that
    /// compaction (`is_hash_due`). `HashKV` at its revision then finds no saved hash, as after a restart.
    pub fn skip_hash_unless_due(&mut self) {
        self.compactions.skip_hash_unless_due();
    }

    /// The progress of the running compaction: the work done so far, and an estimate of the total.
    pub fn compaction_progress(&self) -> (u64, u64) {
        self.compactions.progress(&self.shared)
    }

    /// Takes the hash computation with which the next compaction starts, so that the caller can run it without holding
    /// the writer. The compaction is blocked until [`Self::finish_hash_job`].
    pub fn take_hash_job(&mut self) -> Option<HashJob> {
        self.compactions.take_hash_job()
    }

    /// Hands back a job from `take_hash_job`, so that its compaction can continue. If the job is incomplete, the
    /// compaction saves no hash.
    pub fn finish_hash_job(&mut self, job: &HashJob) {
        self.compactions.finish_hash(job);
    }

    /// The revision of the last compaction that was completed.
    pub fn finished_compaction(&self) -> Option<i64> {
        self.compactions.finished
    }

    /// Succeeds if the compaction at `revision` has saved a hash, so that `HashKV` at that revision answers without a
    /// scan.
    ///
    /// # Errors
    /// `FutureRevision` if that compaction has not finished yet. `Compacted` if it computed no hash, or if the hash is
    /// gone: only the latest hashes are kept, and a restart or a received snapshot loses all of them.
    pub fn check_compaction_hash(&self, revision: i64) -> Result<(), ReadError> {
        match self.shared.hashes.read().at(revision) {
            Some(_) => Ok(()),
            None if self.compactions.finished < Some(revision) => Err(ReadError::FutureRevision),
            None => Err(ReadError::Compacted),
        }
    }

    /// Sets the database size that is compared with the quota. Call it after each backend commit.
    pub fn set_backend_size(&mut self, in_use_bytes: u64) {
        self.size_in_use_bytes = in_use_bytes;
    }

    /// Reports no error for a write that exceeds the quota when it is applied, because the caller makes room or raises
    /// the alarm by itself. Such a write takes effect in any case.
    pub fn leave_quota_to_caller(&mut self) {
        self.checks_quota = false;
    }

    pub fn reader(&self) -> Reader {
        Reader::new(self.shared.clone())
    }

    /// The position of the last applied entry.
    pub fn applied(&self) -> Position {
        self.applied
    }

    /// Marks a log entry as applied. `first` is the index of the entry's first operation in `uncommitted.operations`.
    fn advance(&mut self, position: Position, first: usize) {
        assert!(
            position.index > self.applied.index,
            "entry {} was applied after entry {}",
            position.index,
            self.applied.index
        );
        self.applied = position;
        self.shared.publish_applied_index(position.index);
        self.record_entry(first);
    }

    fn dispatch(
        &mut self,
        position: Position,
        request: &InternalRaftRequest,
        reads: &mut EntryReads,
        effects: &mut Effects,
    ) -> Result<Reply, EntryError> {
        let caller = Caller::of(request);
        if let Some(version) = &request.cluster_version_set {
            return self.set_cluster_version(version, effects);
        }
        if let Some(attributes) = &request.cluster_member_attr_set {
            return self.set_member_attributes(attributes, effects);
        }
        if let Some(downgrade) = &request.downgrade_info_set {
            return Ok(self.set_downgrade(downgrade));
        }
        if request.downgrade_version_test.is_some() {
            // Only etcd's own tests put this request into logs. Applying it changes nothing.
            return Ok(Reply::Empty);
        }
        if let Some(jump) = &request.revision_jump {
            self.jump(jump, effects);
            return Ok(Reply::Empty);
        }

        if let Some(range) = &request.range {
            self.check_corrupt()?;
            self.check_permission(|auth| auth.check_keys(caller, Access::Read, &range.key, &range.range_end))?;
            check_range(&self.shared, range)?;
            return Ok(self.session(reads).range(range));
        }
        if let Some(put) = &request.put {
            return self.put(caller, put, reads, effects);
        }
        if let Some(delete) = &request.delete_range {
            return self.delete_range(caller, delete, reads, effects);
        }
        if let Some(txn) = &request.txn {
            return self.txn(caller, txn, reads, effects);
        }
        if let Some(compaction) = &request.compaction {
            return self.compact(compaction, effects);
        }

        if let Some(grant) = &request.lease_grant {
            return self.grant(grant, effects);
        }
        if let Some(revoke) = &request.lease_revoke {
            return self.revoke(caller, revoke, effects);
        }
        if let Some(checkpoint) = &request.lease_checkpoint {
            return Ok(self.checkpoint(checkpoint, effects));
        }
        if let Some(alarm) = &request.alarm {
            return Ok(Reply::Alarm(self.alarm(alarm, effects)));
        }

        self.auth_request(position, request, caller, effects).unwrap_or_else(|| {
            Err(EntryError::Unsupported(
                "this version does not know the request; run the version that the other members run".to_owned(),
            ))
        })
    }

    fn session<'a>(&'a mut self, reads: &'a mut EntryReads) -> WriteSession<'a> {
        WriteSession::begin(&self.shared, &mut self.uncommitted, &mut self.pauses, reads)
    }

    fn put(
        &mut self,
        caller: Caller<'_>,
        request: &PutRequest,
        reads: &mut EntryReads,
        effects: &mut Effects,
    ) -> Result<Reply, EntryError> {
        let cost = check::put_cost(request);
        self.check_alarms(cost)?;
        self.check_permission(|auth| auth.check_put(caller, &self.shared.leases.read(), request))?;
        check_put(&self.shared, request)?;

        let mut session = self.session(reads);
        let reply = session.put_request(request).map_err(RequestError::Backend)?;
        session.finish(&mut effects.events);

        self.check_quota(cost, effects)?;
        Ok(reply)
    }

    fn delete_range(
        &mut self,
        caller: Caller<'_>,
        request: &DeleteRangeRequest,
        reads: &mut EntryReads,
        effects: &mut Effects,
    ) -> Result<Reply, EntryError> {
        self.check_corrupt()?;
        self.check_permission(|auth| auth.check_delete(caller, request))?;
        let mut session = self.session(reads);
        let reply = session.delete_request(request);
        session.finish(&mut effects.events);
        Ok(reply)
    }

    fn txn(
        &mut self,
        caller: Caller<'_>,
        request: &TxnRequest,
        reads: &mut EntryReads,
        effects: &mut Effects,
    ) -> Result<Reply, EntryError> {
        let cost = check::txn_cost(request);
        self.check_alarms(cost)?;
        self.check_permission(|auth| auth.check_txn(caller, &self.shared.leases.read(), request))?;
        let path = prepare(&self.shared, request)?;

        let mut session = self.session(reads);
        let reply = session.txn(request, &path).map_err(RequestError::Backend)?;
        session.finish(&mut effects.events);

        self.check_quota(cost, effects)?;
        Ok(reply)
    }

    fn compact(&mut self, request: &CompactionRequest, effects: &mut Effects) -> Result<Reply, EntryError> {
        self.check_corrupt()?;
        {
            // The index lock lets readers see a consistent pair of current revision and compact revision.
            let index = self.shared.index.write();
            let previous = self.shared.compact_revision();
            if request.revision <= previous {
                return Err(EtcdError::Compacted.into());
            }
            if request.revision > self.shared.revision() {
                return Err(EtcdError::FutureRev.into());
            }

            self.compactions.schedule(request.revision, previous, index.live_keys(), &self.shared);
            self.shared.publish_compact_revision(request.revision);
        }

        self.set(Bucket::Meta, meta::SCHEDULED_COMPACTION.into(), Some(meta::compaction(request.revision)));
        effects.compaction_scheduled = true;

        // Count one range for the metrics, because etcd reads a key to get the revision for its reply.
        self.shared.operations.add(&OperationCounts { ranges: 1, ..OperationCounts::default() });
        Ok(Reply::Compaction)
    }

    fn grant(&mut self, request: &LeaseGrantRequest, effects: &mut Effects) -> Result<Reply, EntryError> {
        let id = LeaseId(request.id);
        let ttl_seconds = self.lease_rules().ttl_seconds(request)?;
        {
            let mut leases = self.shared.leases.write();
            if leases.contains(id) {
                return Err(EtcdError::LeaseExist.into());
            }
            leases.insert(id, LeaseInfo { ttl_seconds, remaining_ttl_seconds: 0 });
        }

        let value = lease_record::value(id, ttl_seconds, 0);
        self.set(Bucket::Lease, lease_record::key(id), Some(value));
        effects.leases.push(LeaseChange::Granted { id, ttl_seconds });

        self.check_quota(check::LEASE_COST_BYTES, effects)?;
        self.uncommitted.decide(id.0);
        self.uncommitted.decide(ttl_seconds);
        Ok(Reply::LeaseGrant { id, ttl_seconds })
    }

    /// Revokes a lease. Its keys are deleted in key order, all at one revision.
    fn revoke(
        &mut self,
        caller: Caller<'_>,
        request: &LeaseRevokeRequest,
        effects: &mut Effects,
    ) -> Result<Reply, EntryError> {
        self.check_corrupt()?;
        let id = LeaseId(request.id);
        let leases = &self.shared.leases;
        self.check_permission(|auth| auth.check_lease(caller, Access::Write, &leases.read(), id))?;
        if !leases.read().contains(id) {
            return Err(EtcdError::LeaseNotFound.into());
        }

        let mut reads = EntryReads::new(ReplyTo::Nobody);
        let mut session = self.session(&mut reads);
        session.revoke(id);
        session.finish(&mut effects.events);

        self.set(Bucket::Lease, lease_record::key(id), None);
        effects.leases.push(LeaseChange::Revoked { id });
        Ok(Reply::LeaseRevoke)
    }

    fn checkpoint(&mut self, request: &LeaseCheckpointRequest, effects: &mut Effects) -> Reply {
        let persist = self.persists_checkpoints();
        for checkpoint in &request.checkpoints {
            let id = LeaseId(checkpoint.id);
            let remaining_ttl_seconds = checkpoint.remaining_ttl;
            let ttl_seconds = {
                let mut leases = self.shared.leases.write();
                let Some(lease) = leases.info_mut(id) else { continue };
                lease.remaining_ttl_seconds = remaining_ttl_seconds;
                lease.ttl_seconds
            };
            if persist {
                let value = lease_record::value(id, ttl_seconds, remaining_ttl_seconds);
                self.set(Bucket::Lease, lease_record::key(id), Some(value));
            }
            effects.leases.push(LeaseChange::Checkpointed { id, remaining_ttl_seconds });
        }
        Reply::LeaseCheckpoint
    }

    /// Whether lease checkpoints are written to the backend: always from cluster version 3.6 on, and before that only
    /// with the feature gate (`StoreConfig::lease_checkpoint_persist`).
    fn persists_checkpoints(&self) -> bool {
        let membership = self.shared.membership.read().clone();
        let version = membership.cluster_version.as_deref().and_then(|text| text.parse::<Version>().ok());
        self.config.lease_checkpoint_persist || version.is_some_and(|version| version >= Version::of(3, 6))
    }

    fn alarm(&mut self, request: &AlarmRequest, effects: &mut Effects) -> Vec<AlarmMember> {
        let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => self.shared.alarms.read().list(request.alarm),
            Ok(AlarmAction::Activate) if request.alarm != AlarmType::None as i32 => {
                if self.shared.alarms.write().raise(alarm) {
                    self.set(Bucket::Alarm, alarm_record::key(&alarm), Some(Box::default()));
                    effects.alarms_raised.push(alarm);
                }
                vec![alarm]
            }
            Ok(AlarmAction::Deactivate) => {
                if !self.shared.alarms.write().lift(alarm) {
                    return Vec::new();
                }
                self.set(Bucket::Alarm, alarm_record::key(&alarm), None);
                effects.alarms_lifted.push(alarm);
                vec![alarm]
            }
            Ok(AlarmAction::Activate) | Err(_) => Vec::new(),
        }
    }

    fn set_cluster_version(
        &mut self,
        request: &ClusterVersionSetRequest,
        effects: &mut Effects,
    ) -> Result<Reply, EntryError> {
        let Ok(version) = request.ver.parse::<Version>() else {
            return Err(EntryError::Unsupported(format!("{:?} is not a version", request.ver)));
        };
        if version > CLUSTER_VERSION_MAX {
            let reason = "invalid downgrade; server version is lower than determined cluster version";
            return Err(EntryError::Unsupported(format!("{reason} ({version})")));
        }

        let text = version.to_string();
        let mut membership = (**self.shared.membership.read()).clone();
        let before = membership.cluster_version.replace(text.clone()).and_then(|before| before.parse::<Version>().ok());
        *self.shared.membership.write() = Arc::new(membership);
        self.set(Bucket::Cluster, cluster::CLUSTER_VERSION.into(), Some(text.as_bytes().into()));

        // The storage version follows the cluster version, as etcd's monitor ensures. Versions before 3.6 store none.
        let storage = (version >= FIRST_STORAGE_VERSION).then(|| version.cluster().to_string());
        if self.storage_version != storage {
            let value = storage.as_ref().map(|storage| storage.as_bytes().into());
            self.set(Bucket::Meta, meta::STORAGE_VERSION.into(), value);
            self.storage_version = storage;
        }

        effects.snapshot_forced |= before.is_some_and(|before| version < before);
        effects.cluster_version = Some(text);
        Ok(Reply::Empty)
    }

    fn set_member_attributes(
        &mut self,
        request: &ClusterMemberAttrSetRequest,
        effects: &mut Effects,
    ) -> Result<Reply, EntryError> {
        let mut membership = (**self.shared.membership.read()).clone();
        let Some(member) = membership.members.get_mut(&MemberId(request.member_id)) else {
            if membership.removed.contains(&MemberId(request.member_id)) {
                return Ok(Reply::Empty);
            }
            return Err(EntryError::Unsupported(format!("member {:x} is unknown", request.member_id)));
        };

        let attributes = request.member_attributes.clone().unwrap_or_default();
        member.name = attributes.name;
        member.client_urls = attributes.client_urls;
        let value = members::value(member);
        *self.shared.membership.write() = Arc::new(membership);
        self.set(Bucket::Members, members::key(MemberId(request.member_id)), Some(value));
        effects.membership_changed = true;
        Ok(Reply::Empty)
    }

    fn set_downgrade(&mut self, request: &DowngradeInfoSetRequest) -> Reply {
        let target_version = if request.enabled { request.ver.clone() } else { String::new() };
        let downgrade = Downgrade { enabled: request.enabled, target_version };
        self.set(Bucket::Cluster, cluster::DOWNGRADE.into(), Some(cluster::downgrade(&downgrade)));
        let mut membership = (**self.shared.membership.read()).clone();
        membership.downgrade = downgrade;
        *self.shared.membership.write() = Arc::new(membership);
        Reply::Empty
    }

    /// Runs `check` if authentication is enabled. While authentication is disabled, this costs only one atomic load.
    #[inline]
    fn check_permission(&self, check: impl FnOnce(&AuthState) -> Result<(), EtcdError>) -> Result<(), EtcdError> {
        if self.shared.auth_generation() == 0 { Ok(()) } else { check(&self.shared.auth()) }
    }

    fn check_corrupt(&self) -> Result<(), EtcdError> {
        self.shared.alarms.read().check_corrupt()
    }

    /// Fails if the CORRUPT alarm is raised, or if the NOSPACE alarm is raised and the request stores anything (its
    /// quota `cost` is above 0).
    fn check_alarms(&self, cost: u64) -> Result<(), EtcdError> {
        let alarms = self.shared.alarms.read();
        alarms.check_corrupt()?;
        alarms.check_space(cost)
    }

    /// Fails with `NoSpace` if the request stores anything, and its `cost` in bytes plus the database size reaches the
    /// quota. As in etcd, this runs after the request was applied, so the request takes effect although its client gets
    /// the error.
    fn check_quota(&self, cost: u64, effects: &mut Effects) -> Result<(), EtcdError> {
        let Some(quota_bytes) = self.config.quota_bytes.filter(|_| self.checks_quota) else { return Ok(()) };
        if cost == 0 || self.size_in_use_bytes.saturating_add(cost) < quota_bytes {
            return Ok(());
        }
        effects.space_exceeded = !self.shared.alarms.read().is_raised(AlarmType::Nospace);
        Err(EtcdError::NoSpace)
    }

    /// Writes a record to any bucket but `Bucket::Key`, for the next backend commit. A `value` of `None` deletes the
    /// record.
    pub(crate) fn set(&mut self, bucket: Bucket, key: Box<[u8]>, value: Option<Box<[u8]>>) {
        assert_ne!(bucket, Bucket::Key, "keys are written only as revisions");
        let sequence = self.uncommitted.sequence;
        self.shared.records.write().set(bucket, key.clone(), value.clone(), sequence);
        self.uncommitted.push(match value {
            Some(value) => Operation::Put { bucket, key, value },
            None => Operation::Delete { bucket, key },
        });
    }
}

/// Why applying a log entry produced no reply.
pub(crate) enum EntryError {
    Request(RequestError),
    /// This version of Kvorum cannot apply the entry, for the given reason. The member must stop.
    Unsupported(String),
}

impl std::fmt::Display for EntryError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Request(RequestError::Etcd(error)) => error.fmt(formatter),
            Self::Request(RequestError::Backend(error)) => error.fmt(formatter),
            Self::Unsupported(reason) => formatter.write_str(reason),
        }
    }
}

impl From<RequestError> for EntryError {
    fn from(error: RequestError) -> Self {
        Self::Request(error)
    }
}

impl From<EtcdError> for EntryError {
    fn from(error: EtcdError) -> Self {
        Self::Request(RequestError::Etcd(error))
    }
}
