//! The state machine: the half of a member that applies committed entries to the store and answers the requests that
//! wait for them. Applying may take long and may read the backend, because heartbeats and elections do not depend on
//! it.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{AlarmMember, InternalRaftRequest, TxnRequest};
use kvorum_api::raftpb;
use kvorum_api::tickets::Ticket;
use kvorum_api::{EtcdError, LogIndex, Term};
use kvorum_base::clock::MemberTime;
use kvorum_node::consensus::decode_conf_change;
use kvorum_node::{LeaseTimers, LogEntry, conf_state};
use kvorum_store::Receipt;
use kvorum_store::{
    Applied, ApplyFailure, DecodeError, Effects, EventBatch, LeaseChange, MemberChange, Position, Reply, ReplyTo,
    RequestKind, TokenChange, Writer, decode_deep_request, decode_request_into,
};

use crate::durable::{Append, Commit, Install, SaveFile};
use crate::limits::DEEP_TXN_STACK_BYTES;
use crate::proposals::{WaiterKey, answer_again};
use crate::recent_writes::RecentWrites;
use crate::shared::{Decision, SharedReplica, Work};
use crate::{Outcome, ReplicaConfig};

/// The outcome of a request that waited for its entry.
#[derive(Debug)]
pub struct Answer<W> {
    pub waiter: W,
    pub outcome: Outcome,
    pub entry_index: Option<LogIndex>,
}

/// What the caller must do after applying entries.
#[derive(Debug)]
pub struct MachineOutput<W> {
    pub replies: Vec<Answer<W>>,
    pub events: Vec<EventBatch>,
    /// A compaction was applied and must now be carried out.
    pub compaction_scheduled: bool,
    /// Time to live of each granted lease, in seconds.
    pub granted_ttls: Vec<i64>,
    pub revoked_leases: u64,
    /// A request exceeded the quota: the NOSPACE alarm must be raised for the cluster.
    pub space_exceeded: bool,
    /// Alarms that were newly raised, and those that were disarmed.
    pub alarms_raised: Vec<AlarmMember>,
    pub alarms_lifted: Vec<AlarmMember>,
    /// Members were added, removed or updated.
    pub membership_changed: bool,
    /// The log has entries that the next program on it may be unable to apply, after a downgrade or a revision jump. A
    /// snapshot is needed, so that the next start does not read them.
    pub snapshot_forced: bool,
    /// Users, roles or permissions changed: the permissions of open watches must be checked again.
    pub auth_changed: bool,
    /// Auth tokens that became valid or invalid. The caller must record these changes before it sends any of the
    /// replies.
    pub tokens: Vec<TokenChange>,
}

impl<W> Default for MachineOutput<W> {
    fn default() -> Self {
        Self {
            replies: Vec::new(),
            events: Vec::new(),
            compaction_scheduled: false,
            granted_ttls: Vec::new(),
            revoked_leases: 0,
            space_exceeded: false,
            alarms_raised: Vec::new(),
            alarms_lifted: Vec::new(),
            membership_changed: false,
            snapshot_forced: false,
            auth_changed: false,
            tokens: Vec::new(),
        }
    }
}

/// How much to apply in one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyBudget {
    /// Up to this many entries that take microseconds each, for a thread with other duties.
    Inline(usize),
    /// All committed entries, however long they take.
    All,
    /// Up to this many entries, however long they take.
    Entries(usize),
}

impl ApplyBudget {
    /// Whether the thread has other duties, so that it must not wait.
    pub fn is_inline(self) -> bool {
        matches!(self, Self::Inline(_))
    }
}

/// The result of a call that applies entries: whether raft must run, and whether entries are left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "raft may wait, and work may be left"]
pub struct Progress {
    /// Raft must take a step now: it has to follow an applied entry, such as a membership change, or an index that it
    /// waits for is applied.
    pub raft_waits: bool,
    /// Committed entries are left, because they exceeded the budget of this call, or wait for a commit.
    pub is_left: bool,
    /// The next entry may copy stored data, as `ignore_value` does, and too many copies wait for the database. The
    /// entry waits until a backend commit has taken them ([`Machine::take_commit`]), even with [`ApplyBudget::All`].
    pub waits_for_commit: bool,
}

/// Why a member must stop.
#[derive(Debug, thiserror::Error)]
pub enum MachineFailure {
    /// An entry this version cannot apply.
    #[error(transparent)]
    Apply(ApplyFailure),
    /// An entry that does not decode: the log is damaged, or another program wrote it.
    #[error("cannot apply entry {index}: {reason}")]
    Entry { index: LogIndex, reason: String },
}

/// The content of an entry.
#[derive(Clone, Copy)]
enum Command {
    /// A request, which has been decoded into [`Machine::request`].
    Request,
    /// A request with transactions nested deeper than this member's clients may send.
    DeepRequest,
    /// A configuration change, or an empty entry.
    Other,
}

pub struct Machine<W> {
    writer: Writer,
    /// The configuration after the last applied entry.
    conf_state: raftpb::ConfState,
    waiter: PhantomData<fn(W)>,
    /// Work from raft that is not done yet.
    queue: VecDeque<Work>,
    /// The next entry, already decoded, if an earlier call of `apply` left it for later.
    postponed: Option<(LogEntry, Command)>,
    /// The request of the entry that was taken from the queue last.
    request: Box<InternalRaftRequest>,
    /// The term in which this member is the leader, and what it adds to each lease; `None` while it does not lead.
    leading_term: Option<(Term, Duration)>,
    /// The index of the last database received from the leader. Queued entries up to this index are skipped, because
    /// that database contains them.
    installed_index: LogIndex,
    /// The bytes that wait for the next backend commit and come from entries that [copy stored
    /// data](Command::may_copy).
    copied_bytes: usize,
    /// The kind of the last applied request, and whether it succeeded.
    last_request: Option<(RequestKind, bool)>,
    /// Why the last applied entry was refused.
    last_refusal: Option<EtcdError>,
    decisions: Vec<Decision>,
    effects: Effects,
    config: ReplicaConfig,
}

impl<W> Machine<W> {
    /// `conf_state` is the configuration at the store's applied index.
    pub fn new(writer: Writer, conf_state: raftpb::ConfState, config: ReplicaConfig) -> Self {
        Self {
            writer,
            conf_state,
            waiter: PhantomData,
            queue: VecDeque::new(),
            postponed: None,
            request: Box::default(),
            leading_term: None,
            installed_index: LogIndex::default(),
            copied_bytes: 0,
            last_request: None,
            last_refusal: None,
            decisions: Vec::new(),
            effects: Effects::default(),
            config,
        }
    }

    /// Applies committed entries in order, as many as `budget` allows.
    pub fn apply(
        &mut self,
        now: MemberTime,
        shared: &SharedReplica<W>,
        budget: ApplyBudget,
        output: &mut MachineOutput<W>,
    ) -> Result<Progress, MachineFailure> {
        self.apply_each(|| now, shared, budget, output, |_, _, _| {})
    }

    /// Like [`Self::apply`], but calls `applied` after every entry, with the machine and the output so far. The
    /// simulator uses this to compare members entry by entry.
    ///
    /// `clock` is read each time lease timers start, because applying the preceding entries may have taken long.
    pub fn apply_each(
        &mut self,
        clock: impl Fn() -> MemberTime,
        shared: &SharedReplica<W>,
        budget: ApplyBudget,
        output: &mut MachineOutput<W>,
        mut applied: impl FnMut(&Self, &LogEntry, &MachineOutput<W>),
    ) -> Result<Progress, MachineFailure> {
        shared.take_work(&mut self.queue);
        let entries_max = match budget {
            ApplyBudget::Inline(entries) | ApplyBudget::Entries(entries) => entries,
            ApplyBudget::All => usize::MAX,
        };

        let mut entries = 0;
        let (mut is_left, mut waits_for_commit) = (false, false);
        while let Some((entry, command)) = self.next_entry(shared)? {
            // Raft limits the backlog by the size of the entries that it accepts, which misses what they copy.
            let (backlog_bytes, may_copy) = (self.writer.pending_bytes(), command.may_copy(&self.request));
            self.copied_bytes = self.copied_bytes.min(backlog_bytes);
            waits_for_commit = may_copy && self.copied_bytes > self.config.database_backlog_bytes_max;
            let is_too_slow = budget.is_inline() && command.is_expensive(&self.request);
            if entries == entries_max || is_too_slow || waits_for_commit {
                self.postponed = Some((entry, command));
                is_left = true;
                break;
            }
            entries += 1;
            self.apply_entry(&clock, shared, &entry, command, output)?;
            if may_copy {
                self.copied_bytes += self.writer.pending_bytes() - backlog_bytes;
            }
            applied(self, &entry, output);
        }

        shared.set_work_left(is_left);
        let raft_waits = shared.report(self.writer.applied().index, &mut self.decisions);
        Ok(Progress { raft_waits, is_left, waits_for_commit })
    }

    /// Takes and decodes the next entry to apply, after handling the changes of leadership that are queued before it.
    fn next_entry(&mut self, shared: &SharedReplica<W>) -> Result<Option<(LogEntry, Command)>, MachineFailure> {
        if let Some(left) = self.postponed.take() {
            return Ok(Some(left));
        }

        while let Some(work) = self.queue.pop_front() {
            match work {
                Work::BecomeLeader { term, lease_grace } => self.leading_term = Some((term, lease_grace)),
                Work::StepDown => {
                    self.leading_term = None;
                    shared.leases().demote();
                }
                Work::Apply(entry) if entry.index <= self.installed_index => shared.record_taken(&entry),
                Work::Apply(entry) => {
                    shared.record_taken(&entry);
                    let is_request = entry.kind == raftpb::EntryType::EntryNormal && !entry.data.is_empty();
                    let command = match is_request.then(|| decode_request_into(&entry.data, &mut self.request)) {
                        None => Command::Other,
                        Some(Ok(())) => Command::Request,
                        Some(Err(DecodeError::NestedTooDeeply)) => Command::DeepRequest,
                        Some(Err(error)) => return Err(failure(entry.position(), error)),
                    };
                    return Ok(Some((entry, command)));
                }
            }
        }
        Ok(None)
    }

    fn apply_entry(
        &mut self,
        clock: &impl Fn() -> MemberTime,
        shared: &SharedReplica<W>,
        entry: &LogEntry,
        command: Command,
        output: &mut MachineOutput<W>,
    ) -> Result<(), MachineFailure> {
        let position = entry.position();
        self.last_request = None;
        self.last_refusal = None;

        match (entry.kind, command) {
            (raftpb::EntryType::EntryNormal, Command::Request) => self.apply_request(clock, shared, entry, output),
            (raftpb::EntryType::EntryNormal, Command::DeepRequest) => {
                let ticket = Ticket::of(&entry.data).map(|ticket| (ticket, self.writer.revision()));
                let (id, outcome) = apply_deep_request(&mut self.writer, position, &entry.data, &mut self.effects)?;
                self.pass_on_effects(clock, shared, output);
                self.answer(shared, id, ticket, outcome, output);
                Ok(())
            }
            (raftpb::EntryType::EntryNormal, Command::Other) => {
                self.writer.apply_empty(position);
                // A term begins with an empty entry. Once its leader has applied that entry, it knows all leases that
                // were granted before, and can start their timers.
                if let Some((_, grace)) = self.leading_term.filter(|(term, _)| *term == entry.term) {
                    *shared.lease_rules() = Some(self.writer.lease_rules());
                    shared.leases().promote(entry.term, clock(), self.config.election_timeout, grace);
                }
                Ok(())
            }
            (raftpb::EntryType::EntryConfChange, _) => self.apply_conf_change(shared, position, &entry.data, output),
            (raftpb::EntryType::EntryConfChangeV2, _) => {
                Err(failure(position, "a ConfChangeV2, which etcd 3.7 does not write"))
            }
        }
    }

    fn apply_request(
        &mut self,
        clock: &impl Fn() -> MemberTime,
        shared: &SharedReplica<W>,
        entry: &LogEntry,
        output: &mut MachineOutput<W>,
    ) -> Result<(), MachineFailure> {
        let request = &*self.request;
        let (id, ticket, begin) = (request_id(request), Ticket::of(&entry.data), self.writer.revision());
        // Replies are built only for requests that wait here: not for those of other members, nor for entries that are
        // applied again after a restart.
        let is_awaited = shared.waiters().request_id(WaiterKey::new(id, ticket)) == Some(id);
        let reply_to = if is_awaited { ReplyTo::Requester } else { ReplyTo::Nobody };
        let outcome =
            self.writer.apply(entry.position(), request, reply_to, &mut self.effects).map_err(MachineFailure::Apply)?;

        // As in etcd's metrics, a repeated compaction is no failure.
        let has_succeeded = matches!(outcome, Ok(_) | Err(EtcdError::Compacted));
        self.last_request = RequestKind::of(request).map(|kind| (kind, has_succeeded));
        self.pass_on_effects(clock, shared, output);
        self.answer(shared, id, ticket.map(|ticket| (ticket, begin)), outcome, output);
        Ok(())
    }

    /// Passes the effects of an applied request to `output` and to the lease timers.
    fn pass_on_effects(
        &mut self,
        clock: &impl Fn() -> MemberTime,
        shared: &SharedReplica<W>,
        output: &mut MachineOutput<W>,
    ) {
        let effects = &mut self.effects;
        output.events.append(&mut effects.events);
        output.compaction_scheduled |= std::mem::take(&mut effects.compaction_scheduled);
        output.space_exceeded |= std::mem::take(&mut effects.space_exceeded);
        if effects.auth_changed || !effects.alarms_raised.is_empty() || !effects.alarms_lifted.is_empty() {
            *shared.lease_rules() = Some(self.writer.lease_rules());
        }
        output.alarms_raised.append(&mut effects.alarms_raised);
        output.alarms_lifted.append(&mut effects.alarms_lifted);
        effects.cluster_version = None;
        output.membership_changed |= std::mem::take(&mut effects.membership_changed);
        output.auth_changed |= std::mem::take(&mut effects.auth_changed);
        output.tokens.append(&mut effects.tokens);

        if !effects.leases.is_empty() {
            let mut leases = shared.leases();
            // Read the clock under the lock, so that a new timer starts later than any renewal that found no timer.
            let now = clock();
            for change in effects.leases.drain(..) {
                match change {
                    LeaseChange::Granted { ttl_seconds, .. } => output.granted_ttls.push(ttl_seconds),
                    LeaseChange::Revoked { .. } => output.revoked_leases += 1,
                    LeaseChange::Checkpointed { .. } => {}
                }
                update_lease_timer(&mut leases, now, change);
            }
        }

        output.snapshot_forced |= std::mem::take(&mut effects.revision_jumped);
        if std::mem::take(&mut effects.snapshot_forced) {
            output.snapshot_forced = true;
            self.decisions.push(Decision::LogReleased);
        }
    }

    fn apply_conf_change(
        &mut self,
        shared: &SharedReplica<W>,
        position: Position,
        data: &Bytes,
        output: &mut MachineOutput<W>,
    ) -> Result<(), MachineFailure> {
        let change = decode_conf_change(data).map_err(|error| failure(position, error))?;
        let described = MemberChange::from_conf_change(&change).map_err(|error| failure(position, error))?;

        // A change that the store refuses is a no-op for raft too, as in etcd.
        let accepted = self.writer.check_member_change(&described).is_ok();
        if accepted {
            self.conf_state = conf_state::after(&self.conf_state, &change);
        }
        let outcome = self.writer.apply_member_change(position, described, conf_state::to_json(&self.conf_state));
        assert_eq!(outcome.is_ok(), accepted, "the store and its check agree");
        output.membership_changed |= accepted;

        let id = change.id.unwrap_or(0);
        let change = accepted.then_some(change);
        let state = self.conf_state.clone();
        self.decisions.push(Decision::Reconfigured { index: position.index, change, state });
        let revision = self.writer.revision();
        self.answer(
            shared,
            id,
            None,
            outcome.map(|()| Applied { reply: Reply::Empty, revision, pending: None }),
            output,
        );
        Ok(())
    }

    /// Answers the request `id` if its client waits on this member. For a write with a `ticket`, which comes with the
    /// revision before the write, it records the outcome, and answers any other attempt too.
    fn answer(
        &mut self,
        shared: &SharedReplica<W>,
        id: u64,
        ticket: Option<(Ticket, i64)>,
        outcome: Outcome,
        output: &mut MachineOutput<W>,
    ) {
        self.last_refusal = outcome.as_ref().err().copied();
        let index = self.writer.applied().index;
        let mut waiters = shared.waiters();
        let mut waiter = waiters.remove(WaiterKey::new(id, ticket.map(|(ticket, _)| ticket)));

        if let Some((ticket, begin)) = ticket {
            let recorded = self.last_refusal.map_or_else(|| Ok(self.writer.receipt(begin)), Err);
            if let Some((other, _)) = waiter.take_if(|(_, awaited_id)| *awaited_id != id) {
                output.replies.push(answer_again(other, index, &recorded));
            }
            let heap_bytes = recorded.as_ref().map_or(0, Receipt::heap_bytes);
            waiters.applied_writes.push(index, ticket, recorded, heap_bytes, self.config.recent_writes_bytes_max);
        }
        output.replies.extend(waiter.map(|(waiter, _)| Answer { waiter, outcome, entry_index: Some(index) }));
    }

    /// Reports that a database from the leader has replaced the store, through [`Self::writer`]. `leases` holds the
    /// timers of that database's leases. Returns the next step of the installation.
    pub fn record_installed(
        &mut self,
        install: Install,
        shared: &SharedReplica<W>,
        leases: LeaseTimers,
    ) -> SaveFile<Append> {
        self.installed_index = self.writer.applied().index;
        assert_eq!(self.installed_index, install.position().index, "the store holds the database that raft accepted");
        self.conf_state = install.position().conf_state.clone();
        self.postponed.take_if(|(entry, _)| entry.index <= self.installed_index);
        // Only a follower receives a database, so no timers are running that this would reset.
        *shared.leases() = leases;
        shared.waiters().applied_writes = RecentWrites::after(self.installed_index);
        install.installed()
    }

    /// Takes the changes applied since the last commit, as the step that commits them to the backend.
    pub fn take_commit(&mut self) -> Commit {
        let batch = self.writer.take_commit();
        Commit::new(batch, self.writer.applied(), self.conf_state.clone())
    }

    /// The kind of the last applied request and whether it succeeded. `None` if the last entry was no request, or a
    /// transaction nested deeper than this member's clients may send.
    pub fn last_request(&self) -> Option<(RequestKind, bool)> {
        self.last_request
    }

    /// The error with which the last applied entry was refused; `None` if it was not.
    pub fn last_refusal(&self) -> Option<EtcdError> {
        self.last_refusal
    }

    pub fn writer(&mut self) -> &mut Writer {
        &mut self.writer
    }

    /// The configuration after the last applied entry.
    pub fn conf_state(&self) -> &raftpb::ConfState {
        &self.conf_state
    }
}

fn update_lease_timer(leases: &mut LeaseTimers, now: MemberTime, change: LeaseChange) {
    match change {
        LeaseChange::Granted { id, ttl_seconds } => leases.insert(now, id, ttl_seconds, 0),
        LeaseChange::Revoked { id } => leases.remove(id),
        LeaseChange::Checkpointed { id, remaining_ttl_seconds } => leases.checkpoint(now, id, remaining_ttl_seconds),
    }
}

impl Command {
    fn is_expensive(self, request: &InternalRaftRequest) -> bool {
        match self {
            Self::Request => is_expensive(request),
            Self::DeepRequest => true,
            Self::Other => false,
        }
    }

    /// Whether the entry may write stored data again: a value that it keeps, the rest of a user or role, or keys that
    /// it deletes without naming them.
    fn may_copy(self, request: &InternalRaftRequest) -> bool {
        match self {
            Self::Request => {
                request.put.as_ref().is_some_and(|put| put.ignore_value)
                    || request.txn.as_ref().is_some_and(txn_may_copy_values)
                    || RequestKind::of(request).is_some_and(rewrites_user_or_role)
                    || is_expensive(request)
            }
            Self::DeepRequest => true,
            Self::Other => false,
        }
    }
}

/// The id under which the request's waiter is registered.
fn request_id(request: &InternalRaftRequest) -> u64 {
    match &request.header {
        Some(header) if request.id == 0 => header.id,
        _ => request.id,
    }
}

/// Applies a request with transactions nested deeper than this member's clients may send; an etcd member can be
/// configured to accept more.
///
/// Applying recurses into each level, so it runs on a thread whose stack fits all levels that etcd accepts. Such a
/// request never comes from this member's own clients, so no reply is built.
fn apply_deep_request(
    writer: &mut Writer,
    position: Position,
    data: &Bytes,
    effects: &mut Effects,
) -> Result<(u64, Outcome), MachineFailure> {
    let apply = || {
        let request = decode_deep_request(data).map_err(|error| failure(position, error))?;
        let outcome = writer.apply(position, &request, ReplyTo::Nobody, effects);
        Ok((request_id(&request), outcome.map_err(MachineFailure::Apply)?))
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("nested-txn".to_owned()).stack_size(DEEP_TXN_STACK_BYTES);
        let applied = thread.spawn_scoped(scope, apply).map_err(|error| failure(position, error))?;
        applied.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Whether applying the request may take long, because it can touch any number of keys: those of a range, or of a
/// lease.
fn is_expensive(request: &InternalRaftRequest) -> bool {
    request.lease_revoke.is_some()
        || request.delete_range.as_ref().is_some_and(|delete| !delete.range_end.is_empty())
        || request.range.as_ref().is_some_and(|range| !range.range_end.is_empty())
        || request.txn.as_ref().is_some_and(is_expensive_txn)
}

fn is_expensive_txn(txn: &TxnRequest) -> bool {
    txn.compare.iter().any(|compare| !compare.range_end.is_empty())
        || txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
            Some(Request::RequestRange(range)) => !range.range_end.is_empty(),
            Some(Request::RequestDeleteRange(delete)) => !delete.range_end.is_empty(),
            Some(Request::RequestTxn(_)) => true,
            Some(Request::RequestPut(_)) | None => false,
        })
}

/// A user or role is one record, which each change writes as a whole.
fn rewrites_user_or_role(kind: RequestKind) -> bool {
    use RequestKind as K;
    matches!(kind, K::AuthUserChangePassword | K::AuthUserGrantRole | K::AuthUserRevokeRole)
        || matches!(kind, K::AuthRoleGrantPermission | K::AuthRoleRevokePermission | K::AuthRoleDelete)
}

fn txn_may_copy_values(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestPut(put)) => put.ignore_value,
        Some(Request::RequestTxn(nested)) => txn_may_copy_values(nested),
        Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => false,
    })
}

fn failure(position: Position, reason: impl ToString) -> MachineFailure {
    MachineFailure::Entry { index: position.index, reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvorum_api::MemberId;

    use super::*;

    /// The deepest nesting that etcd decodes. A member of etcd accepts it if `--max-txn-ops` allows it. Each level puts
    /// a key and reads it.
    #[test]
    fn the_deepest_transactions_are_applied() {
        const LEVELS: usize = 4_998;
        let mut reversed = Vec::new();
        let wrap = |number: u8, reversed: &mut Vec<u8>| {
            let mut outer = vec![number << 3 | 2];
            prost::encoding::encode_varint(reversed.len() as u64, &mut outer);
            reversed.extend(outer.iter().rev());
        };
        for level in 0..LEVELS {
            wrap(4, &mut reversed);
            wrap(2, &mut reversed);
            let key = (level as u16).to_be_bytes();
            let put = [b"\x12\x06\x12\x04\x0a\x02", &key[..]].concat();
            let range = [b"\x12\x06\x0a\x04\x0a\x02", &key[..]].concat();
            reversed.extend(put.iter().chain(&range).rev());
        }
        wrap(6, &mut reversed);
        reversed.reverse();
        let data = Bytes::from(reversed);

        assert_eq!(kvorum_store::decode_request(&data), Err(DecodeError::NestedTooDeeply));
        let config = kvorum_store::StoreConfig {
            member_id: MemberId(1),
            value_budget_bytes: 0,
            quota_bytes: None,
            lease_ttl_seconds_min: 1,
            lease_checkpoint_persist: false,
            learners_max: 1,
        };
        let backend = Arc::new(kvorum_store::memory::MemoryBackend::new());
        let (mut writer, reader, _) = kvorum_store::open(config, backend).expect("an empty backend");
        let position = Position { index: LogIndex(1), term: Term(1) };
        let mut effects = Effects::default();
        let (_, outcome) = apply_deep_request(&mut writer, position, &data, &mut effects).expect("it can be applied");
        assert_eq!(outcome.map(|applied| applied.revision), Ok(2));
        assert_eq!((effects.events.len(), reader.applied_index()), (1, LogIndex(1)));
    }
}
