//! Wraps the `raft` crate, so that neither its types nor its panics reach other code. Entries and messages go in and
//! out in etcd's form, messages that would make the crate panic are refused first, and election timeouts are drawn from
//! this member's seed.

mod binding;
mod confirmation;
mod convert;
mod failover;
mod fences;
mod fork;
mod history;
mod invariants;
mod log_comparison;
mod marks;
mod pending_changes;
mod persistence;
mod renewals;
mod replication;
mod revision_jump;
mod rollback;
mod stale_tail;
mod start;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kvorum_api::{LogIndex, MemberId, Position, Term, raftpb};
use kvorum_base::random::Random;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{ProgressState, RawNode, StateRole};

use self::confirmation::Rounds;
pub use self::convert::{UnreadableChange, decode_conf_change};
use self::convert::{
    from_raft_conf_state, to_raft_conf_state, to_raft_entry, to_raft_hard_state, to_raft_message, translate_conf_change,
};
pub use self::fences::{DataLoss, InvalidMessage, MessageError};
pub use self::fork::last_write_in;
use self::history::KnownHistory;
pub use self::history::{lacks_committed_entry, lacks_confirmed_entries};
use self::marks::Mark;
pub use self::marks::is_vote_of_transfer;
use self::pending_changes::PendingChanges;
pub use self::pending_changes::removed_member;
use self::persistence::{BOOTSTRAP_NUMBER, Unpersisted};
pub use self::replication::WantedEntries;
use self::replication::{Flow, SnapshotSendState};
pub use self::rollback::VotingFloor;
pub use self::start::Start;
use crate::limits::{
    APPEND_BYTES_INFLIGHT_MAX, APPEND_MESSAGE_BYTES_MAX, APPEND_MESSAGES_INFLIGHT_MAX, APPLY_STEP_BYTES_MAX,
    LOG_WINDOW_ELECTION_TIMEOUTS, UNPERSISTED_BATCHES_MAX,
};
use crate::log_window::LogWindow;
pub use kvorum_api::{HardState, LogEntry};

/// A write that raft needs on disk. Once it is durable, its `number` is passed to [`Consensus::handle_persisted`].
/// Several writes may be in flight; they must be written in order.
#[derive(Debug)]
pub struct Persist {
    pub number: u64,
    /// A snapshot from the leader that replaces the whole log and store. Install it before writing the entries.
    pub snapshot: Option<SnapshotPosition>,
    pub entries: Vec<LogEntry>,
    pub hard_state: Option<HardState>,
}

/// The position of a snapshot in the log, and the configuration there.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotPosition {
    pub index: LogIndex,
    pub term: Term,
    pub conf_state: raftpb::ConfState,
}

/// The leader's view of how far a member has replicated the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    pub member_id: MemberId,
    /// The last entry that the member is known to have.
    pub matched: LogIndex,
    /// The index of the next entry that the leader will send to the member.
    pub next: LogIndex,
    /// The leader is probing for the last entry that it has in common with the member.
    pub is_probed: bool,
    pub is_learner: bool,
    pub is_recently_active: bool,
    /// The last round of heartbeats that the member has answered.
    pub answered_round: u64,
    /// The member has said in its last answer that it should lead only if nobody else can.
    pub avoids_leadership: bool,
    /// The leader is sending the member a snapshot.
    pub in_snapshot: bool,
    /// The member's next entry is not in the leader's memory, so the member needs entries or a snapshot from the
    /// leader's disk.
    pub needs_leaders_disk: bool,
    /// Replication to the member is held up by the leader, not by the member: the member is to get a snapshot, or is
    /// ready for entries that the leader must first read from disk.
    pub waits_for_leaders_disk: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Follower,
    Candidate,
    Leader,
}

/// The result of [`Consensus::read_index`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadIndex {
    /// Reads may be served once this index is applied.
    At(LogIndex),
    /// A quorum must confirm the leader first. The index arrives through [`Consensus::take_read_states`], unless a
    /// message is lost.
    Pending,
    /// There is no leader.
    Unavailable,
}

/// A quorum confirmed the leader: reads that asked with `context` may be served once `index` is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadState {
    pub context: u64,
    pub index: LogIndex,
}

#[derive(Clone, Debug)]
pub struct ConsensusConfig {
    pub member_id: MemberId,
    /// Length of an election timeout in ticks; a tick is a heartbeat interval.
    pub election_ticks: usize,
    pub pre_vote: bool,
    pub seed: u64,
}

/// The raft crate refused its settings, or a change of the configuration.
#[derive(Debug, thiserror::Error)]
#[error("raft: {0}")]
pub struct RaftError(Box<raft::Error>);

/// One member's raft state machine. It does no I/O: the caller passes in messages and ticks, and takes out writes,
/// messages and committed entries.
pub struct Consensus {
    raw: RawNode<LogWindow>,
    /// Committed entries that `next_committed` has not returned yet.
    committed: VecDeque<Entry>,
    /// The last hard state that was handed out for writing. It may not be durable yet.
    written: HardState,
    /// The last hard state that is known to be on disk.
    durable: HardState,
    /// The hard state at the last call of [`Self::assert_invariants`].
    asserted: HardState,
    /// Bootstrap entries that [`Self::poll_persist`] has not returned yet.
    bootstrap: Option<Persist>,
    /// Output of raft that is not yet confirmed as durable, in order.
    unpersisted: VecDeque<Unpersisted>,
    /// The bytes of all entries in `unpersisted`.
    unpersisted_bytes: usize,
    pending_changes: PendingChanges,
    rounds: Rounds,
    history: KnownHistory,
    /// No applied entry after this one is a client's write; see `fork`.
    last_write: Position,
    hasty_peers: renewals::HastyPeers,
    floor: VotingFloor,
    /// Set from the start until this member has caught up with a leader.
    log_comparison: Option<log_comparison::LogComparison>,
    /// The term to which this member has last skipped since its start.
    skipped_to: Option<Term>,
    /// This member leads no earlier term; see [`Self::lead_only_after`].
    leading_term_min: Term,
    leaders_claim: stale_tail::LeadersClaim,
    failover: failover::Failover,
    /// This member campaigns because its leader is gone or silent. Unlike `failover`, this outlasts a skip of terms.
    succeeds_gone_leader: bool,
    avoids_leadership: bool,
    /// On the leader: the flow control of appends, by follower id.
    flows: BTreeMap<u64, Flow>,
    /// The size limit of the log entries that the leader has sent to one follower without an acknowledgement.
    inflight_bytes_max: usize,
    /// The state of database transfers, by follower id.
    transfers: BTreeMap<u64, SnapshotSendState>,
    /// A `MsgTimeoutNow` that told this member to take over leadership, and for how many more ticks it is retried.
    order: Option<(Message, usize)>,
    outbox: Vec<raftpb::Message>,
    /// This member's messages that failed validation and were not sent: recipient and reason.
    withheld: Vec<(MemberId, InvalidMessage)>,
    read_states: Vec<ReadState>,
    election_timeout_ticks: usize,
    /// The term and role for which the election timeout was last drawn.
    last_reset: (u64, StateRole),
    random: Random,
    election_ticks: usize,
    applied: LogIndex,
    /// The highest commit index that this leader has broadcast separately, instead of along with new entries.
    sent_commit_index: u64,
    /// Term and index of this follower's last acknowledgement.
    acknowledged: (u64, u64),
    /// The last term whose leader has announced that it accepts proposals bound to its term; see `binding`. Only that
    /// term's leader can append such a proposal.
    bindable_term: Option<Term>,
}

impl Consensus {
    pub fn new(config: &ConsensusConfig, start: Start) -> Result<Self, RaftError> {
        let parts = start.into_parts();
        let bootstrap = parts.bootstrap.then(|| Persist {
            number: BOOTSTRAP_NUMBER,
            snapshot: None,
            entries: parts.entries.clone(),
            hard_state: Some(parts.hard_state),
        });

        let window = LogWindow::new(
            to_raft_hard_state(parts.hard_state),
            to_raft_conf_state(&parts.conf_state),
            (parts.snapshot.index.0, parts.snapshot.term.0),
            parts.entries.iter().map(to_raft_entry).collect(),
        );

        let raft_config = raft::Config {
            id: config.member_id.0,
            election_tick: config.election_ticks,
            heartbeat_tick: 1,
            applied: parts.applied.0,
            max_size_per_msg: APPEND_MESSAGE_BYTES_MAX,
            max_inflight_msgs: APPEND_MESSAGES_INFLIGHT_MAX,
            // Effectively no limit. The raft crate counts uncommitted bytes only if some limit is set.
            max_uncommitted_size: raft::NO_LIMIT / 2,
            check_quorum: true,
            pre_vote: config.pre_vote,
            // The crate's batching adds entries to any empty append that is queued for the same peer, even if that
            // append is for a different position in the log.
            batch_append: false,
            max_committed_size_per_ready: APPLY_STEP_BYTES_MAX,
            ..raft::Config::default()
        };

        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&raft_config, window, &logger).map_err(|error| RaftError(Box::new(error)))?;
        let last_reset = (raw.raft.term, raw.raft.state);
        let mut consensus = Self {
            raw,
            committed: VecDeque::new(),
            written: if parts.bootstrap { HardState::default() } else { parts.hard_state },
            durable: parts.hard_state,
            asserted: HardState::default(),
            bootstrap,
            unpersisted: VecDeque::new(),
            unpersisted_bytes: 0,
            pending_changes: PendingChanges::default(),
            rounds: Rounds::default(),
            history: KnownHistory::new(config.seed),
            last_write: Position::default(),
            hasty_peers: renewals::HastyPeers::default(),
            floor: VotingFloor::default(),
            log_comparison: None,
            skipped_to: None,
            leading_term_min: Term(0),
            leaders_claim: stale_tail::LeadersClaim::default(),
            failover: failover::Failover::default(),
            succeeds_gone_leader: false,
            avoids_leadership: false,
            flows: BTreeMap::new(),
            inflight_bytes_max: APPEND_BYTES_INFLIGHT_MAX,
            transfers: BTreeMap::new(),
            order: None,
            outbox: Vec::new(),
            withheld: Vec::new(),
            read_states: Vec::new(),
            election_timeout_ticks: 0,
            last_reset,
            random: Random::new(config.seed),
            election_ticks: config.election_ticks,
            applied: parts.applied,
            sent_commit_index: 0,
            acknowledged: (0, 0),
            bindable_term: None,
        };

        consensus.pending_changes.record_appended(&parts.entries);
        consensus.pending_changes.record_applied(parts.applied);
        consensus.raw.raft.skip_bcast_commit(true);
        // Applied entries were read without their data, so a peer must get them from the write-ahead log.
        consensus.raw.mut_store().unload_until(parts.applied.0);
        consensus.last_write = consensus.applied_position();
        consensus.draw_election_timeout();
        Ok(consensus)
    }

    /// Drops the applied entries from memory. A peer that needs them later gets them from the write-ahead log.
    pub fn unload_applied_entries(&mut self) {
        self.raw.mut_store().unload_until(self.applied.0);
    }

    /// Appends requests to the log as one batch, or forwards them to the leader. Returns false if there is no leader,
    /// or leadership is being transferred.
    pub fn propose(&mut self, requests: impl Iterator<Item = Bytes>) -> bool {
        let entries: Vec<Entry> = requests.map(|data| Entry { data, ..Entry::default() }).collect();
        if entries.is_empty() {
            return true;
        }

        let is_taken = self.propose_entries(entries);
        if is_taken {
            self.bind_last_proposal();
        }
        is_taken
    }

    /// Proposes a `ConfChange` in etcd's encoding. Returns false if it does not decode or cannot be proposed now.
    pub fn propose_conf_change(&mut self, data: Bytes) -> bool {
        if decode_conf_change(&data).is_err() {
            return false;
        }
        let mut entry = Entry { data, ..Entry::default() };
        entry.set_entry_type(convert::to_raft_kind(raftpb::EntryType::EntryConfChange));
        self.propose_entries(vec![entry])
    }

    fn propose_entries(&mut self, entries: Vec<Entry>) -> bool {
        let mut message = Message { from: self.raw.raft.id, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(entries.into());
        self.step_proposal(message)
    }

    /// Passes a proposal to raft, hiding the contents of configuration changes from the raft crate. Returns whether
    /// raft accepted the proposal.
    ///
    /// On a leader, the crate parses each change and refuses the types that its own enum lacks, but does not use the
    /// result. So the crate gets empty data to parse, and etcd's bytes are put back into the log and the messages
    /// afterwards.
    fn step_proposal(&mut self, mut message: Message) -> bool {
        if self.role() != Role::Leader || !message.entries.iter().any(is_change) {
            return self.raw.step(message).is_ok();
        }

        // Raft drops a change while an earlier change may be pending, and a new leader assumes that any unapplied entry
        // may be one. `pending_changes` knows exactly, so lift that block.
        if !self.has_pending_change() && self.has_committed_in_term() {
            self.raw.raft.pending_conf_index = 0;
        }

        let first = self.raw.raft.raft_log.last_index() + 1;
        let mut changes = BTreeMap::new();
        for (entry, index) in message.mut_entries().iter_mut().zip(first..) {
            if is_change(entry) {
                changes.insert(index, std::mem::take(&mut entry.data));
            }
        }
        if self.raw.step(message).is_err() {
            return false;
        }

        let restore = |entry: &mut Entry| {
            if is_change(entry)
                && let Some(data) = changes.get(&entry.index)
            {
                entry.data = data.clone();
            }
        };
        let unstable = &mut self.raw.raft.raft_log.unstable;
        unstable.entries.iter_mut().for_each(restore);
        unstable.entries_size = unstable.entries.iter().map(raft::util::entry_approximate_size).sum();
        for message in &mut self.raw.raft.msgs {
            message.mut_entries().iter_mut().for_each(restore);
        }
        true
    }

    /// Whether this member leads as the only voter, and the message has a later term and an unknown sender. Such a
    /// message is ignored.
    ///
    /// The only voter has added every member itself, so the sender was removed, or has data from another restore or
    /// installation. The two logs may then have different entries with the same index and term, and a member of etcd
    /// sends nothing that would reveal this.
    fn is_from_beyond_own_cluster(&self, message: &raftpb::Message) -> bool {
        let leads_alone = self.role() == Role::Leader && self.is_single_voter() && self.pending_changes.is_empty();
        leads_alone && Term(message.term()) > self.term() && self.raw.raft.prs().get(message.from()).is_none()
    }

    /// Whether the message asks for a vote that raft would grant, although the candidate lacks an entry that is
    /// committed here: its log ends before that entry, or has one of a later term in its place. Such a candidate can
    /// win only if a disk has lost a vote or an entry, and would then overwrite acknowledged writes.
    fn is_from_candidate_without_committed_entry(&self, message: &raftpb::Message) -> bool {
        let last_term_index = message.history.as_ref().and_then(|history| history.last_term_index);
        matches!(message.r#type(), raftpb::MessageType::MsgPreVote | raftpb::MessageType::MsgVote)
            && Term(message.log_term()) > self.last_position().term
            && LogIndex(last_term_index.unwrap_or(message.index())) <= self.commit_index()
    }

    /// Handles a message from a peer.
    ///
    /// # Errors
    /// The message is invalid, or proves that data was lost. It is dropped. A report that this member has lost entries
    /// keeps it out of all majorities for a while.
    pub fn handle_message(&mut self, message: raftpb::Message) -> Result<(), MessageError> {
        let checked = self.check_history(&message).and_then(|()| fences::check_incoming(&message, &self.raw));
        let checked = checked.and_then(|kind| self.check_tail(&message).map(|()| kind));
        if matches!(checked, Err(MessageError::DataLoss(DataLoss::Here { .. }))) {
            self.record_reported_loss();
        }
        let kind = checked.map_err(|refusal| self.blame_restore(refusal))?;
        if self.is_from_beyond_own_cluster(&message) {
            return Ok(());
        }

        self.learn_history(&message);
        self.record_program_of_sender(&message);
        if self.is_from_candidate_without_committed_entry(&message) {
            return Ok(());
        }
        let Some(message) = self.force_snapshot(message) else { return Ok(()) };
        let sender = log_comparison::SenderState::of(&message);
        let message = to_raft_message(self.limit_heartbeat(message), kind);
        self.step_after_log_comparison(message, sender);
        Ok(())
    }

    /// Passes raft a message that has passed all checks, unless raft must not see it in its present state.
    fn step_checked(&mut self, message: Message) {
        if self.could_elect_older_log(&message) {
            return;
        }

        let kind = message.msg_type;
        if kind == MessageType::MsgTimeoutNow && message.term == self.raw.raft.term {
            self.order = Some((message.clone(), self.election_ticks));
        }
        // Dropping these messages is safe: raft tolerates message loss, and from a correct peer they are merely
        // outdated.
        if self.must_ignore_now(kind)
            || self.unpersisted.len() > UNPERSISTED_BATCHES_MAX
            || self.takes_back_confirmed(&message)
        {
            return;
        }

        self.record_for_failover(&message);
        let answers_this_leader = self.role() == Role::Leader && message.term == self.raw.raft.term;
        // Raft's own refusals (a stale term, an unknown peer) are normal and not reported.
        match kind {
            MessageType::MsgPropose if self.is_for_other_leader(&message) => {}
            MessageType::MsgPropose => drop(self.step_proposal(message)),
            MessageType::MsgHeartbeat => {
                self.record_binding_offer(&message);
                drop(self.raw.step(message));
            }
            MessageType::MsgAppend => self.step_append(message),
            MessageType::MsgRequestPreVoteResponse => self.step_pre_vote_response(message),
            MessageType::MsgRequestVoteResponse if Mark::VoteInDoubt.is_on(&message) => self.campaign_after_skip(),
            MessageType::MsgRequestVoteResponse if !message.reject && self.term() < self.leading_term_min => {
                self.campaign_after_skip();
            }
            MessageType::MsgRequestVoteResponse => self.step_vote_response(message),
            MessageType::MsgAppendResponse if answers_this_leader => self.step_append_response(message),
            MessageType::MsgHeartbeatResponse if answers_this_leader => {
                self.handle_heartbeat_response(&message);
                self.follow_heartbeat_response(message.from);
            }
            MessageType::MsgReadIndex if self.role() == Role::Leader => {
                self.handle_read_request(MemberId(message.from), message.entries[0].data.clone());
            }
            _ => drop(self.raw.step(message)),
        }

        self.follow_term_and_role();
    }

    /// Passes raft the response. If that only reveals a later term, the campaign is repeated at the next tick, instead
    /// of after another election timeout. That is the usual case after a restarted voter has skipped terms.
    fn step_pre_vote_response(&mut self, response: Message) {
        let raft = &self.raw.raft;
        let is_behind = raft.state == StateRole::PreCandidate && response.reject && response.term > raft.term;
        drop(self.raw.step(response));
        self.follow_term_and_role();
        if is_behind {
            self.raw.raft.election_elapsed = self.election_timeout_ticks;
        }
    }

    /// Whether a follower rejects an append because it lacks entries that it has already acknowledged.
    ///
    /// Either the message is outdated, or the follower has lost data. The message must be dropped: the raft crate would
    /// send the entries again, and so hide a loss that the next heartbeat would reveal.
    fn takes_back_confirmed(&self, message: &Message) -> bool {
        let raft = &self.raw.raft;
        let is_rejection = message.msg_type == MessageType::MsgAppendResponse && message.reject;
        let is_current = self.role() == Role::Leader && message.term == raft.term;
        is_rejection
            && is_current
            && raft.prs().get(message.from).is_some_and(|peer| message.reject_hint < peer.matched)
    }

    /// Passes an append to raft, and suppresses the response if the append only raised the commit index and the
    /// response would repeat the previous one.
    ///
    /// If the previous response was lost, the leader repeats the append after a heartbeat. The repeated append raises
    /// nothing, so it is answered.
    fn step_append(&mut self, message: Message) {
        let committed = self.commit_index();
        let queued = self.raw.raft.msgs.len();
        let is_empty = message.entries.is_empty();
        drop(self.raw.step(message));

        let [answer] = &self.raw.raft.msgs[queued..] else { return };
        if answer.reject || answer.msg_type != MessageType::MsgAppendResponse {
            return;
        }
        let previous = std::mem::replace(&mut self.acknowledged, (answer.term, answer.index));
        if is_empty && previous == self.acknowledged && self.commit_index() > committed {
            self.raw.raft.msgs.pop();
        }
    }

    /// Reports that a message to the peer `member_id` could not be sent.
    pub fn report_unreachable(&mut self, member_id: MemberId) {
        self.raw.report_unreachable(member_id.0);
    }

    /// Sets whether this member tells the others that it should lead only if nobody else can. It stays electable.
    pub fn set_avoids_leadership(&mut self, avoids: bool) {
        self.avoids_leadership = avoids;
    }

    /// Makes this member, if it leads, transfer leadership to `member_id`, which happens once that member has the whole
    /// log. The attempt ends after an election timeout.
    pub fn transfer_leader(&mut self, member_id: MemberId) {
        self.raw.transfer_leader(member_id.0);
    }

    /// Advances raft's clock by one tick, which is one heartbeat interval.
    pub fn tick(&mut self) {
        let peers = self.raw.raft.prs().iter().filter(|_| self.role() == Role::Leader);
        let replicated = peers.map(|(_, progress)| progress.matched).min().unwrap_or(u64::MAX);
        self.raw.mut_store().age(LOG_WINDOW_ELECTION_TIMEOUTS * self.election_ticks, replicated);

        self.tick_replication();
        self.tick_history();
        self.tick_log_comparison();
        self.repeat_order();
        self.tick_timers();
    }

    /// Advances only raft's own timers, for elections and heartbeats.
    pub fn tick_timers(&mut self) {
        if self.must_not_campaign_yet() {
            return;
        }
        if self.role() == Role::Leader {
            self.begin_round();
        }
        self.tick_with_failover();
        self.follow_term_and_role();
    }

    /// Retries the `MsgTimeoutNow` of a leadership transfer at each tick: the leader sends it again, and the transferee
    /// processes its copy again.
    ///
    /// A transferee ignores the message until it has applied all committed membership changes, such as its own
    /// promotion. Both sides retry because the other side may be etcd, which does not.
    fn repeat_order(&mut self) {
        let raft = &mut self.raw.raft;
        if let Some(transferee) = raft.lead_transferee
            && raft.prs().get(transferee).is_some_and(|peer| peer.matched == raft.raft_log.last_index())
        {
            raft.send_timeout_now(transferee);
        }

        let Some((order, ticks)) = self.order.take() else { return };
        if !self.must_ignore_now(order.msg_type) {
            drop(self.raw.step(order.clone()));
        }
        self.order = (ticks > 1).then_some((order, ticks - 1));
        self.follow_term_and_role();
    }

    /// Starts an election now. The only voter does so at startup instead of waiting for the timeout.
    pub fn campaign(&mut self) {
        // A refused campaign is not an error: the next election timeout tries again.
        if self.must_not_campaign_yet() || self.raw.campaign().is_err() {
            return;
        }
        self.follow_term_and_role();
    }

    /// Whether a message of this type must be dropped because the raft crate would panic on it in its current state.
    ///
    /// The crate panics if a member becomes the leader before its log is on disk. A candidate normally asks for votes
    /// only after its log is written, but the only voter needs no votes and wins at once. The crate also panics if a
    /// follower forwards a request to transfer leadership, because that message carries a term.
    fn must_ignore_now(&self, kind: MessageType) -> bool {
        match kind {
            MessageType::MsgTimeoutNow | MessageType::MsgRequestPreVoteResponse => {
                self.would_win_before_log_is_persisted() || self.is_restoring()
            }
            MessageType::MsgRequestVoteResponse => {
                self.raw.raft.state == StateRole::Candidate && !self.is_log_persisted()
            }
            MessageType::MsgTransferLeader => self.role() != Role::Leader,
            _ => false,
        }
    }

    /// Whether this member must not start an election yet. The reasons are:
    ///
    /// - It is a candidate whose term is not durable. It has asked for no vote yet, so its timeout must not run.
    /// - It would win before its log is on disk.
    /// - A snapshot is being written. Raft would look for unapplied entries that the snapshot has replaced.
    /// - It still lacks the database of the restored cluster that it has joined.
    fn must_not_campaign_yet(&self) -> bool {
        match self.raw.raft.state {
            StateRole::Leader => false,
            StateRole::Candidate if !self.is_term_durable() => true,
            _ => self.would_win_before_log_is_persisted() || self.is_restoring() || self.lacks_restored_data(),
        }
    }

    fn would_win_before_log_is_persisted(&self) -> bool {
        self.raw.raft.prs().is_singleton() && !self.is_log_persisted()
    }

    fn is_log_persisted(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.persisted == log.last_index()
    }

    /// Whether this member is the cluster's only voter.
    pub fn is_single_voter(&self) -> bool {
        self.raw.raft.prs().is_singleton() && self.raw.raft.promotable()
    }

    /// Takes the recipient and the defect of each outgoing message that failed validation. Empty unless this member has
    /// a bug.
    pub fn take_withheld(&mut self) -> Vec<(MemberId, InvalidMessage)> {
        std::mem::take(&mut self.withheld)
    }

    /// Reports that the entries up to `index` are applied. Ignored while a snapshot replaces the log: raft then takes
    /// the applied index from the snapshot, once the snapshot is durable.
    pub fn handle_applied(&mut self, index: LogIndex) {
        if index > self.applied && !self.is_restoring() {
            self.last_write = self.last_write_until(index);
            self.applied = index;
            self.raw.advance_apply_to(index.0);
            self.pending_changes.record_applied(index);
            self.raw.mut_store().trim(index.0);
        }
    }

    /// Reports that the write-ahead log does not hold the entries before `first` any more.
    pub fn release_log_before(&mut self, first: LogIndex) {
        self.raw.mut_store().release_before(first.0);
    }

    /// Stops sending applied entries to peers: a peer that lacks one gets a snapshot.
    pub fn release_applied_log(&mut self) {
        self.raw.mut_store().release_applied();
    }

    /// Limits the number of applied entries in memory (`--snapshot-catchup-entries`); the limit on their bytes still
    /// holds. Peers get older entries from the write-ahead log, or a database if the log was purged.
    pub fn limit_log_window(&mut self, entries_max: usize) {
        self.raw.mut_store().set_entries_max(entries_max);
    }

    /// Lowers the limit on the bytes of applied entries in memory, for a member that has little.
    pub fn limit_log_window_bytes(&mut self, bytes_max: usize) {
        self.raw.mut_store().lower_bytes_max(bytes_max);
    }

    /// Makes this member, whenever it leads, give an empty member its database instead of the whole log. For a log
    /// whose replay might not give the same data.
    pub fn send_database_to_empty_members(&mut self) {
        self.raw.mut_store().release_before(2);
    }

    /// Applies a configuration change to raft and returns the resulting configuration. The caller passes `None` for a
    /// change that the store refused. Neither `None` nor `UpdateNode`, which raft does not know, changes anything.
    pub fn apply_conf_change(&mut self, change: Option<&raftpb::ConfChange>) -> Result<raftpb::ConfState, RaftError> {
        let translated = change.and_then(translate_conf_change).unwrap_or_default();
        if translated.node_id == 0 {
            return Ok(self.conf_state());
        }

        let state = self.raw.apply_conf_change(&translated).map_err(|error| RaftError(Box::new(error)))?;
        self.step_down_if_removed();
        if translated.node_id == self.raw.raft.leader_id && self.raw.raft.prs().get(translated.node_id).is_none() {
            // The leader was removed. Forget it, so that proposals wait for its successor, and so that the election
            // need not wait for a full timeout.
            self.give_up_leader();
            self.raw.raft.leader_id = raft::INVALID_ID;
        }

        self.follow_term_and_role();
        let state = from_raft_conf_state(&state);
        self.raw.mut_store().set_conf_state(to_raft_conf_state(&state));
        Ok(state)
    }

    /// Steps down if this leader has been removed. The raft crate would let it lead on and panic at the next response.
    /// The followers learn from messages already in flight that the removal is committed.
    fn step_down_if_removed(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader && raft.prs().get(raft.id).is_none() {
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
    }

    pub fn conf_state(&self) -> raftpb::ConfState {
        from_raft_conf_state(&self.raw.raft.prs().conf().to_conf_state())
    }

    /// The ids of the voters, sorted.
    pub fn voters(&self) -> Vec<MemberId> {
        self.conf_state().voters.into_iter().map(MemberId).collect()
    }

    /// The leader's view of every member, itself included, sorted by id. Empty on other members.
    pub fn progress(&self) -> Vec<PeerProgress> {
        if self.role() != Role::Leader {
            return Vec::new();
        }

        let own = self.raw.raft.id;
        let learners = self.raw.raft.prs().conf().learners();
        let first_in_memory = self.raw.store().first_in_memory();
        let mut all: Vec<PeerProgress> = self
            .raw
            .raft
            .prs()
            .iter()
            .map(|(id, progress)| PeerProgress {
                member_id: MemberId(*id),
                matched: LogIndex(progress.matched),
                next: LogIndex(progress.next_idx),
                is_probed: progress.state == ProgressState::Probe,
                is_learner: learners.contains(id),
                is_recently_active: *id == own || progress.recent_active,
                answered_round: self.rounds.answered_by(MemberId(*id)),
                avoids_leadership: self.rounds.avoids_leadership(MemberId(*id)),
                in_snapshot: progress.state == ProgressState::Snapshot,
                needs_leaders_disk: progress.next_idx < first_in_memory,
                waits_for_leaders_disk: progress.state == ProgressState::Snapshot
                    || (progress.next_idx < first_in_memory && !progress.is_paused()),
            })
            .collect();
        all.sort_unstable_by_key(|progress| progress.member_id);
        all
    }

    pub fn role(&self) -> Role {
        match self.raw.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower => Role::Follower,
        }
    }

    /// The length of an election timeout in ticks.
    pub fn election_ticks(&self) -> u64 {
        self.election_ticks as u64
    }

    /// This member's id.
    pub fn id(&self) -> MemberId {
        MemberId(self.raw.raft.id)
    }

    pub fn leader(&self) -> Option<MemberId> {
        MemberId::from_wire(self.raw.raft.leader_id)
    }

    /// Whether this member leads, or has heard from its leader within an election timeout and since that leader was
    /// last [reported gone](Self::report_gone).
    pub fn has_live_leader(&self) -> bool {
        let is_heard = self.leader().is_some() && self.raw.raft.election_elapsed < self.election_ticks;
        self.role() == Role::Leader || (is_heard && !self.failover.is_leader_gone())
    }

    /// The member that leadership is being transferred to.
    pub fn transferee(&self) -> Option<MemberId> {
        self.raw.raft.lead_transferee.map(MemberId)
    }

    /// The member that this one voted for in its term.
    pub fn vote(&self) -> Option<MemberId> {
        MemberId::from_wire(self.raw.raft.vote)
    }

    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// Whether an entry of the current term is committed. Only then does a leader know everything that earlier leaders
    /// have committed.
    pub fn has_committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    /// Whether the log holds a configuration change that is not applied yet.
    pub fn has_pending_change(&self) -> bool {
        !self.pending_changes.is_empty() || self.raw.raft.raft_log.unstable.entries.iter().any(is_change)
    }

    /// Bytes of the entries that this leader has appended and that a majority has not stored yet.
    pub fn uncommitted_bytes(&self) -> usize {
        if self.role() == Role::Leader { self.raw.raft.uncommitted_size() } else { 0 }
    }

    /// Whether the log holds a removal of this member that is not applied yet.
    pub fn is_removal_pending(&self) -> bool {
        self.pending_changes.removal_of(self.id()).is_some()
    }

    /// Whether this member is one of two voters, and its removal is in the log but not applied. Until the other voter
    /// has stored that the removal is committed, that voter may need this member's vote.
    pub fn is_leaving_one_voter(&self) -> bool {
        self.is_removal_pending() && self.raw.raft.promotable() && self.conf_state().voters.len() == 2
    }

    pub fn commit_index(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.committed)
    }

    /// The index of the last entry that is on this member's disk.
    pub fn persisted_index(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.persisted)
    }

    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.last_index())
    }

    /// The term of an entry; `None` if the log does not reach it, or no longer holds it.
    pub fn term_of_entry(&self, index: LogIndex) -> Option<Term> {
        fences::LogView::term(&self.raw, index.0).map(Term)
    }

    /// The unapplied entries from `first` on, including entries that are not on disk yet. `None` while a snapshot
    /// replaces the log.
    pub fn unapplied_entries(&self, first: LogIndex) -> Option<Vec<LogEntry>> {
        let log = &self.raw.raft.raft_log;
        let entries = log.entries(first.max(self.applied + 1).0, None, raft::GetEntriesContext::empty(false));
        Some(entries.ok()?.iter().map(convert::from_raft_entry).collect())
    }

    pub fn applied_index(&self) -> LogIndex {
        self.applied
    }

    fn applied_position(&self) -> Position {
        Position { index: self.applied, term: self.term_of_entry(self.applied).unwrap_or_default() }
    }

    fn hard_state(&self) -> HardState {
        let state = self.raw.raft.hard_state();
        HardState { term: Term(state.term), vote: MemberId::from_wire(state.vote), commit: LogIndex(state.commit) }
    }

    /// Resets the state that is valid for only one term and role, if either has changed: heartbeat rounds, flow
    /// control, a failover, and a pending `MsgTimeoutNow`.
    ///
    /// Raft also picks a random election timeout at each such change. This replaces that timeout by one drawn from the
    /// member's seed.
    fn follow_term_and_role(&mut self) {
        self.succeeds_gone_leader &= self.leader().is_none();

        let reset = (self.raw.raft.term, self.raw.raft.state);
        if reset.0 != self.last_reset.0 {
            // A `MsgReadIndex` tells its leader that the sender has not voted in a later term, so the queued ones must
            // not be sent after a change of term.
            self.raw.raft.msgs.retain(|message| message.msg_type != MessageType::MsgReadIndex);
        }

        if reset != self.last_reset {
            self.last_reset = reset;
            self.rounds = Rounds::default();
            self.flows.clear();
            self.history.forget_answers();
            self.failover = failover::Failover::default();
            self.order = None;
            self.draw_election_timeout();
        } else if self.raw.raft.randomized_election_timeout() != self.election_timeout_ticks {
            self.raw.raft.set_randomized_election_timeout(self.election_timeout_ticks);
        }
    }

    /// Becomes a follower without a leader, in a later term.
    fn enter_term(&mut self, term: Term) {
        self.raw.raft.become_follower(term.0, raft::INVALID_ID);
        self.follow_term_and_role();
    }

    fn draw_election_timeout(&mut self) {
        let spread = self.random.below(self.election_ticks as u64);
        self.election_timeout_ticks = self.election_ticks + usize::try_from(spread).expect("less than election_ticks");
        self.raw.raft.set_randomized_election_timeout(self.election_timeout_ticks);
    }
}

fn is_change(entry: &Entry) -> bool {
    entry.get_entry_type() == EntryType::EntryConfChange
}

impl fences::LogView for RawNode<LogWindow> {
    fn last_index(&self) -> u64 {
        self.raft.raft_log.last_index()
    }

    fn committed(&self) -> u64 {
        self.raft.raft_log.committed
    }

    fn current_term(&self) -> u64 {
        self.raft.term
    }

    fn is_leader(&self) -> bool {
        self.raft.state == StateRole::Leader
    }

    /// The raft crate reports term 0 for an entry that its log does not hold; this returns `None` instead.
    fn term(&self, index: u64) -> Option<u64> {
        self.raft.raft_log.term(index).ok().filter(|term| *term != 0)
    }
}

#[cfg(test)]
mod tests;
