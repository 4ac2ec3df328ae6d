//! Detects members whose data have diverged although raft considers their logs equal.
//!
//! Raft assumes that two logs are identical up to any entry whose index and term match. A restore, or a disk that is
//! rolled back to an older copy, breaks this assumption. For example, A and B are restored from Monday's snapshot and C
//! from Tuesday's. All three logs hold the same bootstrap entries, so raft would replicate new writes onto different
//! stores.
//!
//! A *history* is the sequence of changes that a cluster has committed since it was founded or restored. Members attach
//! three facts about their history to raft messages, and keep these facts in the file `member/history`:
//!
//! | fact | what it reveals |
//! |---|---|
//! | the *name* of the history, a 64-bit id | a member that missed a restore, or was restored alone or from another point |
//! | *confirmations*: how far each member has stored the committed log | a member whose disk was rolled back |
//! | *term starts*: each term's first index and a random nonce | a majority that was rolled back and then kept writing |
//!
//! These facts stay true, so late and repeated messages do no harm. etcd sends none of them, and the transport marks
//! its messages as `not_kept`; only the checks in [`fences`](super::fences) apply to those messages. A message that has
//! neither the facts nor this mark says nothing about its sender.
//!
//! # After a restore
//!
//! A *founder* is one of the initial members of a new or restored cluster. At its first start, each restored founder
//! computes the history's name from its data, so founders that were restored from the same point agree without talking
//! to each other. A member that then hears a leader with another name reports data loss.
//!
//! A *blank* member is a founder that started on an empty disk and has only the bootstrap entries. If the other
//! founders were restored, their logs begin with the same entries, so raft would apply new entries to the blank
//! member's empty store. Instead, the blank member adopts the leader's history name, and rejects entries until it has
//! received the leader's database. That needs a leader that names its history: under etcd, the blank member serves its
//! empty store.
//!
//! # Limits
//!
//! Members learn of a confirmation within two heartbeats, and save it within 0.2 s, without a sync. So a very recent
//! copy of a disk goes undetected. If all members lose power, they forget what the operating system had not written
//! yet. With `--unsafe-no-fsync`, they forget the confirmations at every restart.
//!
//! One case is blamed on the wrong side. If all disks were rolled back, and one disk later returns its `member/history`
//! from before that rollback, its member may stop and report that the leader lacks an entry. Its own database may then
//! have an entry that was never committed, so the member must be replaced.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_api::raftpb::{self, MessageType};
use kvorum_api::{Fork, HistoryName, LogIndex, MemberId, Position, Term};
use kvorum_base::random::mix;
use kvorum_store::{ReadError, Reader};
use raft::ProgressState;

use super::fences::{DataLoss, InvalidMessage, MessageError};
use super::fork::{last_write_in, next_fork};
use super::{Consensus, Role};
use crate::bootstrap::BOOTSTRAP_TERM;
use crate::limits::TERM_STARTS_MAX;

/// The confirmed index that marks a founder (initial member) of a restored cluster which has stored none of that
/// cluster's entries yet.
///
/// Every restored member computes a history name at startup. So if a marked member has entries but no name, it still
/// runs on data from before the restore.
///
/// The marks are dropped once a program that keeps no history, such as etcd, takes part: that program does not report
/// to whom it has replicated entries. A member learns marks only together with the name, so a late message cannot bring
/// them back.
const NO_ENTRY_STORED: LogIndex = LogIndex(0);

/// What this member knows about the history of its data: the history's id (its *name*), how far each member has stored
/// the log (*confirmations*), and where each recent term began.
pub(super) struct KnownHistory {
    /// The id of the history. `None` in a member that joins, and in data of etcd or an earlier release, until a leader
    /// provides the name.
    name: Option<HistoryName>,
    /// Set if the history began with a forced new cluster; see [`fork`](super::fork).
    fork: Option<raftpb::Fork>,
    /// For each member, the highest committed index that it is known to have stored. [`NO_ENTRY_STORED`] marks a
    /// founder of a restored cluster that has stored no entry of that cluster.
    confirmed: BTreeMap<MemberId, LogIndex>,
    /// Higher confirmations, which this member has heard of but which neither its own log nor its leader backs. Either
    /// the leader's record is a little old, or the other disks were rolled back, and the leader lacks those entries.
    ///
    /// Such a confirmation still exposes an older copy while this member lags. It ends when this member's commit index
    /// reaches it: raft then protects the entries if they exist, and otherwise it would pass for a proof that they do.
    hearsay: BTreeMap<MemberId, LogIndex>,
    /// Where each of the most recent terms with a committed entry began.
    terms: BTreeMap<Term, TermStart>,
    /// The term of the last leader that this member has heard.
    followed: Term,
    /// The source of the random numbers that identify term starts, and of the history name after `--force-new-cluster`.
    /// It differs at every start of the process.
    seed: u64,
    /// The last term that this member has led. Ensures that the start of each own term is computed only once.
    led: Term,
    /// The start of the term that this member leads, until the term's first entry is committed.
    uncommitted: Option<TermStart>,
    /// The members whose heartbeat responses to this leader carried no history name, or the name `ORIGINAL`. These
    /// members know of no restore.
    original: BTreeSet<MemberId>,
    /// Set at each tick: the next heartbeats also carry how far each member has stored the log and where the latest
    /// term began, not just the history's name.
    is_due: bool,
    /// Whether this member started with an empty store and only the bootstrap entries. Cleared once it has more
    /// entries.
    began_blank: bool,
}

/// Identifies the first entry of a term. Two leaders that used the same term number get different values.
#[derive(Clone, Copy, PartialEq, Eq)]
struct TermStart {
    index: LogIndex,
    /// A random number that the term's leader drew.
    nonce: u64,
    /// The term of the entry before `index`. The log has no entry of any term between `previous` and this term.
    previous: Term,
}

impl TermStart {
    fn to_row(self, term: Term) -> raftpb::TermStart {
        raftpb::TermStart {
            term: Some(term.0),
            index: Some(self.index.0),
            nonce: Some(self.nonce),
            previous_term: Some(self.previous.0),
        }
    }

    fn from_row(row: &raftpb::TermStart) -> (Term, TermStart) {
        let start = TermStart { index: LogIndex(row.index()), nonce: row.nonce(), previous: Term(row.previous_term()) };
        (Term(row.term()), start)
    }
}

impl KnownHistory {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            name: None,
            fork: None,
            confirmed: BTreeMap::new(),
            hearsay: BTreeMap::new(),
            terms: BTreeMap::new(),
            followed: Term::default(),
            seed,
            led: Term::default(),
            uncommitted: None,
            original: BTreeSet::new(),
            is_due: false,
            began_blank: false,
        }
    }

    /// Forgets which members have reported that they know of no restore. Called when this member's term or role
    /// changes.
    pub(super) fn forget_answers(&mut self) {
        self.original.clear();
    }

    fn confirm(&mut self, member_id: MemberId, index: LogIndex) {
        if index > self.confirmed.get(&member_id).copied().unwrap_or(NO_ENTRY_STORED) {
            self.confirmed.insert(member_id, index);
        }
    }

    fn hear(&mut self, member_id: MemberId, index: LogIndex) {
        let heard = self.hearsay.entry(member_id).or_default();
        *heard = index.max(*heard);
    }

    fn add_terms(&mut self, terms: impl Iterator<Item = (Term, TermStart)>) {
        self.terms.extend(terms);
        while self.terms.len() > TERM_STARTS_MAX {
            self.terms.pop_first();
        }
    }

    fn name_only(&self) -> raftpb::History {
        raftpb::History { name: self.name.map(|name| name.0), ..raftpb::History::default() }
    }

    /// Encodes the history's name, how far each member has stored the log, and the starts of the last `terms` terms.
    /// Includes the [hearsay](Self::hearsay) about entries after `hearsay_after`.
    fn to_message(&self, terms: usize, hearsay_after: LogIndex) -> raftpb::History {
        let mut confirmed = self.confirmed.clone();
        for (member_id, heard) in self.hearsay.iter().filter(|(_, heard)| **heard > hearsay_after) {
            let index = confirmed.entry(*member_id).or_default();
            *index = (*index).max(*heard);
        }

        let confirmations = confirmed
            .iter()
            .map(|(member_id, index)| raftpb::Confirmation { member_id: Some(member_id.0), index: Some(index.0) });
        let terms = self.terms.iter().rev().take(terms).map(|(term, start)| start.to_row(*term));
        raftpb::History {
            confirmations: confirmations.collect(),
            terms: terms.collect(),
            fork: self.fork,
            ..self.name_only()
        }
    }
}

impl Consensus {
    /// Loads or computes the history at startup, before any message is handled. `stored` is the last result of
    /// [`Self::history`] that was saved for this log.
    ///
    /// A log that has seen no election belongs to a new or restored cluster, whichever tool wrote it. The history's
    /// name is then computed from the store, so all members that were restored from the same point get the same name.
    pub fn resume_history(&mut self, stored: &raftpb::History, store: &Reader) -> Result<(), ReadError> {
        let ends_in_bootstrap = self.last_index() > LogIndex(0) && !self.has_entries();
        // A member that started on an empty disk may have saved the name of a restored history, and stopped before it
        // received the database.
        self.history.began_blank = ends_in_bootstrap && is_empty(store);
        let is_name_premature = self.history.began_blank && stored.name != Some(HistoryName::ORIGINAL.0);

        if ends_in_bootstrap && (self.term() <= BOOTSTRAP_TERM || is_name_premature) {
            let name = name_of_data(store)?;
            self.history.name = Some(name);
            let founders = self.voters().into_iter().filter(|_| name != HistoryName::ORIGINAL);
            self.history.confirmed = founders.map(|founder| (founder, NO_ENTRY_STORED)).collect();
            return Ok(());
        }

        self.history.name = stored.name.map(HistoryName);
        self.history.fork = stored.fork;
        self.last_write = last_write_in(stored, self.applied_position());
        self.history.confirmed = self.valid_confirmations(stored);
        self.history.add_terms(terms_in(stored));
        self.name_original_history();
        Ok(())
    }

    /// Starts a history with a new random name. Called instead of [`Self::resume_history`] for a new cluster that was
    /// forced on the history `stored`, and took over the entries up to `shared`. That is `None` if the member was alone
    /// already, so that it leaves nobody behind.
    pub fn begin_history(&mut self, stored: &raftpb::History, shared: Option<Position>) {
        self.history.name = Some(HistoryName(mix(self.history.seed)));
        self.history.fork = shared.map(|shared| next_fork(stored, shared)).or(stored.fork);
    }

    /// `None` unless this member knows that its history began with a forced new cluster.
    pub fn fork(&self) -> Option<Fork> {
        Fork::of_history(&raftpb::History { fork: self.history.fork, ..self.history.name_only() })
    }

    /// Whether this process has led in `term`, and in no later one.
    pub(super) fn has_led_in(&self, term: Term) -> bool {
        self.history.led == term
    }

    pub fn history_name(&self) -> Option<HistoryName> {
        self.history.name
    }

    /// The random number that the first leader after the bootstrap drew for its term. It identifies the cluster's first
    /// election. `None` if this member has no record of that term, or has dropped the record.
    pub fn first_election(&self) -> Option<u64> {
        let oldest = self.history.terms.values().next()?;
        (oldest.previous == BOOTSTRAP_TERM).then_some(oldest.nonce)
    }

    /// The members that are known to have acknowledged log entries. A leader knows that before it counts a member's
    /// acknowledgement, and tells the followers with its next heartbeats.
    ///
    /// The result includes this member once it has heard from a leader, even without an entry. A peer with an empty
    /// disk learns from this that the cluster already exists.
    pub fn log_holders(&self) -> BTreeSet<MemberId> {
        let recorded = self.history.confirmed.iter().chain(&self.history.hearsay).map(|(id, index)| (*id, *index));
        let matched = self.progress().into_iter().map(|peer| (peer.member_id, peer.matched));
        let others = recorded.chain(matched).filter(|(_, index)| *index > NO_ENTRY_STORED).map(|(id, _)| id);
        let has_had_leader = self.has_entries() || self.history.followed > BOOTSTRAP_TERM;
        others.chain(has_had_leader.then(|| self.id())).collect()
    }

    /// The history to save for [`Self::resume_history`] at the next start. Saving it late, or losing it, is safe for
    /// raft, but some data loss may then go undetected. It includes the commit index, which the log records later.
    pub fn history(&self) -> raftpb::History {
        let committed = self.commit_index();
        let mut history = self.history.to_message(TERM_STARTS_MAX, committed);
        // Save only the term starts that are committed here: another program may force a new cluster on this log, and
        // write different entries after the commit index.
        history.terms.retain(|start| LogIndex(start.index()) <= committed);
        let commit_term = self.term_of_entry(committed).map(|term| term.0);
        self.with_last_write(raftpb::History { commit_index: Some(committed.0), commit_term, ..history })
    }

    fn with_last_write(&self, history: raftpb::History) -> raftpb::History {
        let last_write = self.last_write();
        raftpb::History {
            last_index: Some(self.last_index().0),
            last_write_index: Some(last_write.index.0),
            last_write_term: Some(last_write.term.0),
            ..history
        }
    }

    /// Called at each tick. Forgets how far removed members had stored the log and, on the leader, records how far each
    /// member has stored the committed log.
    pub(super) fn tick_history(&mut self) {
        self.history.is_due = true;
        self.history.began_blank = self.is_blank();

        let members = self.raw.raft.prs();
        // A joining member learns the history before the member list, so it keeps the confirmed indexes of all members
        // until it is in that list.
        if members.get(self.raw.raft.id).is_some() {
            self.history.confirmed.retain(|member_id, _| members.get(member_id.0).is_some());
            self.history.hearsay.retain(|member_id, _| members.get(member_id.0).is_some());
        }

        if self.role() == Role::Leader {
            let committed = self.commit_index();
            for (id, progress) in members.iter() {
                self.history.confirm(MemberId(*id), LogIndex(progress.matched).min(committed));
            }
            self.name_original_history();
        }
    }

    /// Gives an unnamed history the name `ORIGINAL` once every member has reported that it knows of no restore. A
    /// quorum is not enough, because the only member that knows of a restore may be down.
    fn name_original_history(&mut self) {
        let members = self.raw.raft.prs();
        let agrees = |id: MemberId| id == self.id() || self.history.original.contains(&id);
        if self.history.name.is_none()
            && members.get(self.id().0).is_some()
            && members.iter().all(|(id, _)| agrees(MemberId(*id)))
        {
            self.history.name = Some(HistoryName::ORIGINAL);
        }
    }

    /// Records the start of the term that this member leads, once the term's first entry is committed. Until then,
    /// entries of an earlier term may still overwrite that entry.
    fn record_own_term(&mut self) {
        let term = self.term();
        if self.role() != Role::Leader {
            self.history.uncommitted = None;
        } else if self.history.led != term {
            self.history.led = term;
            self.history.uncommitted = self.start_of_own_term();
        }

        if self.has_committed_in_term()
            && let Some(start) = self.history.uncommitted.take()
        {
            self.history.terms.retain(|earlier, earlier_start| *earlier < term && earlier_start.index < start.index);
            self.history.add_terms(std::iter::once((term, start)));
        }
    }

    fn start_of_own_term(&self) -> Option<TermStart> {
        let term = self.term();
        let mut indexes = (0..self.last_index().0).rev().map(LogIndex);
        let before = indexes.find(|index| self.term_of_entry(*index) != Some(term))?;
        let previous = self.term_of_entry(before)?;
        Some(TermStart { index: before + 1, nonce: mix(self.history.seed ^ mix(term.0)), previous })
    }

    /// Attaches the history to outgoing messages.
    ///
    /// A follower that keeps up gets the members' confirmed indexes and the start of the latest term once per tick, and
    /// otherwise only the history's name. Responses to appends and heartbeats also carry only the name. Votes, and
    /// messages to a follower that is being probed or needs a snapshot, carry the whole history.
    pub(super) fn add_history(&mut self, messages: &mut [raftpb::Message]) {
        self.record_own_term();
        let is_due = std::mem::take(&mut self.history.is_due);
        // Followers take all that a leader says as backed by its log.
        let hearsay_after = if self.role() == Role::Leader { LogIndex::MAX } else { self.commit_index() };

        for message in messages {
            let progress = self.raw.raft.prs().get(message.recipient().0);
            let keeps_up = progress.is_some_and(|progress| progress.state == ProgressState::Replicate);
            message.history = match message.r#type() {
                kind if is_passed_on(kind) => None,
                MessageType::MsgAppResp | MessageType::MsgHeartbeatResp => Some(self.history.name_only()),
                MessageType::MsgHeartbeat if keeps_up && is_due => {
                    Some(self.with_own_state(self.history.to_message(1, hearsay_after)))
                }
                kind if keeps_up && is_from_leader(kind) => Some(self.history.name_only()),
                _ => Some(self.with_own_state(self.history.to_message(TERM_STARTS_MAX, hearsay_after))),
            };
            let asks_for_vote = matches!(message.r#type(), MessageType::MsgPreVote | MessageType::MsgVote);
            if let Some(history) = &mut message.history {
                history.uncommitted_term = self.history.uncommitted.map(|start| start.to_row(self.term()));
                history.last_term_index =
                    asks_for_vote.then(|| self.start_of_last_term(LogIndex(message.index.unwrap_or(0))).0);
            }
        }
    }

    /// The first entry in memory that has the term of the entry at `last`.
    pub(super) fn start_of_last_term(&self, last: LogIndex) -> LogIndex {
        let Some(term) = self.term_of_entry(last) else { return last };
        let (mut before, mut first) = (0, last.0);
        while before + 1 < first {
            let middle = before.midpoint(first);
            if self.term_of_entry(LogIndex(middle)) == Some(term) { first = middle } else { before = middle }
        }
        LogIndex(first)
    }

    /// Adds what a restarted recipient needs for its [comparison of logs](super::log_comparison).
    fn with_own_state(&self, history: raftpb::History) -> raftpb::History {
        let committed = self.commit_index();
        raftpb::History {
            commit_index: Some(committed.0),
            skipped_to: self.skipped_to.map(|term| term.0),
            commit_term: self.term_of_entry(committed).map(|term| term.0),
            voters: if self.has_pending_change() { Vec::new() } else { self.conf_state().voters },
            ..self.with_last_write(history)
        }
    }

    /// Refuses a message whose history conflicts with this member's.
    ///
    /// The refusal is `DataLoss` if the message proves the conflict and this member follows no other leader. A member
    /// that follows another leader is part of a majority, so it only drops the message. The exception is the only
    /// voter: if a member that it knows as a learner leads, the voter's disk is a copy from before that learner's
    /// promotion.
    pub(super) fn check_history(&self, message: &raftpb::Message) -> Result<(), MessageError> {
        let Some(sender_history) = message.history.as_ref().filter(|sender_history| !sender_history.not_kept()) else {
            return Ok(());
        };
        let contradiction = self.contradiction(sender_history);
        let loss = match contradiction {
            // A blank member has no data that could belong to another history: it has lost its disk.
            Some(DataLoss::Here { .. }) if self.is_blank() => contradiction,
            _ => self.other_name(message, sender_history).or(contradiction),
        };
        let Some(loss) = loss else { return Ok(()) };

        // A sender without a history name may still have the data from before a restore, so the confirmed indexes that
        // it reports prove nothing to a restored member.
        let shares_history =
            sender_history.name.is_some() || self.history.name.is_none_or(|name| name == HistoryName::ORIGINAL);
        let is_proof = is_from_leader(message.r#type()) || (shares_history && matches!(loss, DataLoss::Here { .. }));
        let is_outgrown = is_from_leader(message.r#type()) && self.is_single_voter();

        if is_proof && (is_outgrown || self.leader().is_none_or(|leader| leader == message.sender())) {
            return Err(MessageError::DataLoss(loss));
        }
        Err(InvalidMessage::OtherHistory.into())
    }

    /// Reports missing entries as the result of a restore, not as data loss, if this member has committed nothing since
    /// it was restored.
    pub(super) fn blame_restore(&self, refusal: MessageError) -> MessageError {
        let is_as_restored = !self.is_blank()
            && self.history.name.is_some_and(|name| name != HistoryName::ORIGINAL)
            && self.term_of_entry(self.commit_index()) == Some(BOOTSTRAP_TERM);
        match refusal {
            MessageError::DataLoss(DataLoss::Here { confirmed, .. }) if is_as_restored => {
                MessageError::DataLoss(DataLoss::RestoredAlone { confirmed })
            }
            other => other,
        }
    }

    /// Returns the conflict if the sender's history has a different name than this member's. A side without a name
    /// counts as `ORIGINAL` if it has entries although the restored cluster never gave it any.
    fn other_name(&self, message: &raftpb::Message, sender_history: &raftpb::History) -> Option<DataLoss> {
        let kind = message.r#type();
        let sender_has_entries = is_from_leader(kind) || matches!(kind, MessageType::MsgPreVote | MessageType::MsgVote);
        let (own, other) = match (self.history.name, sender_history.name.map(HistoryName)) {
            (Some(own), Some(other)) if own == other || self.is_invited(message, sender_history) => return None,
            (Some(own), Some(other)) => (own, other),
            (Some(own), None) if sender_has_entries && self.has_never_taken_part(message.sender()) => {
                (own, HistoryName::ORIGINAL)
            }
            (None, Some(other)) if self.is_missed_in(sender_history) && self.has_entries() => {
                (HistoryName::ORIGINAL, other)
            }
            _ => return None,
        };
        (own != other).then_some(DataLoss::OtherHistory { own, other })
    }

    /// Whether this restored cluster is known to have replicated no entry to `member_id`.
    ///
    /// An unknown id counts too while any initial member of the restored cluster has stored no entry: that member's
    /// machine may come back on its old data, with an id that only the old cluster knew.
    fn has_never_taken_part(&self, member_id: MemberId) -> bool {
        let confirmed = &self.history.confirmed;
        let is_unknown = self.raw.raft.prs().get(member_id.0).is_none();
        confirmed.get(&member_id) == Some(&NO_ENTRY_STORED)
            || (is_unknown && confirmed.values().any(|index| *index == NO_ENTRY_STORED))
    }

    /// Whether `sender_history` marks this member as an initial member of a restored cluster, and as having stored none
    /// of that cluster's entries.
    fn is_missed_in(&self, sender_history: &raftpb::History) -> bool {
        confirmations_in(sender_history).any(|row| row == (self.id(), NO_ENTRY_STORED))
    }

    /// Whether this member started with an empty store and has only the bootstrap entries, and the message is from the
    /// leader of a restored cluster that counts this member among its initial members.
    fn is_invited(&self, message: &raftpb::Message, sender_history: &raftpb::History) -> bool {
        self.is_blank() && is_from_leader(message.r#type()) && self.is_missed_in(sender_history)
    }

    /// Whether the log has an entry beyond the bootstrap entries.
    fn has_entries(&self) -> bool {
        self.term_of_entry(self.last_index()) > Some(BOOTSTRAP_TERM)
    }

    /// Whether this member founded its cluster with an empty store and still has only the bootstrap entries.
    fn is_blank(&self) -> bool {
        self.history.began_blank && !self.has_entries()
    }

    /// Whether this member started empty, has adopted the name of a restored history, and still waits for the leader's
    /// database. Such a member must not become the leader.
    pub(super) fn lacks_restored_data(&self) -> bool {
        self.is_blank() && self.history.name != Some(HistoryName::ORIGINAL)
    }

    /// Makes the leader send its database if this member [lacks the restored data](Self::lacks_restored_data). Returns
    /// the message that raft should handle, or `None` to drop it.
    ///
    /// Raft would acknowledge the bootstrap entries, which match the leader's. So each append is altered to make raft
    /// reject it. The leader then backs up to the beginning of its log, and sends a snapshot.
    pub(super) fn force_snapshot(&self, mut message: raftpb::Message) -> Option<raftpb::Message> {
        if !self.lacks_restored_data() {
            return Some(message);
        }

        match message.r#type() {
            // Raft would acknowledge an append that begins before its commit index, without comparing terms.
            MessageType::MsgApp if LogIndex(message.index()) < self.commit_index() => None,
            MessageType::MsgApp => {
                // No entry of this log has the leader's term, so raft rejects the append.
                message.log_term = message.term;
                Some(message)
            }
            MessageType::MsgSnap if !self.needs_database(&message) => None,
            _ => Some(message),
        }
    }

    /// Returns the data loss that the sender's history reveals: the sender's record of where a term began conflicts
    /// with what is committed here, or this member once confirmed entries that its log lacks.
    fn contradiction(&self, sender_history: &raftpb::History) -> Option<DataLoss> {
        let committed = self.commit_index();
        let position = Position { index: committed, term: self.term_of_entry(committed).unwrap_or_default() };
        let differs = |start| contradicts(start, &self.history.terms, position);

        // An uncommitted term start counts only if no later term is known: only the latest leader is sure to have all
        // committed entries.
        let latest = self.history.terms.keys().next_back().map_or(self.term(), |term| self.term().max(*term));
        let uncommitted =
            sender_history.uncommitted_term.iter().map(TermStart::from_row).filter(|(term, _)| *term >= latest);
        if terms_in(sender_history).chain(uncommitted).any(differs) {
            return Some(DataLoss::AtTheLeader { index: committed });
        }

        let confirmed = Some(confirmed_in(sender_history, self.id())).filter(|index| !self.is_given_up(*index))?;
        lacks_confirmed_entries(self.last_position(), committed, confirmed, sender_history)
            .then_some(DataLoss::Here { confirmed, last: self.last_index() })
    }

    /// The confirmations in `history`, without those from before a rollback whose loss was accepted.
    fn valid_confirmations(&self, history: &raftpb::History) -> BTreeMap<MemberId, LogIndex> {
        confirmations_in(history).filter(|(_, index)| !self.is_given_up(*index)).collect()
    }

    /// Adopts the history's name, the members' confirmed indexes and the term starts from a message that has passed all
    /// checks, as far as its sender can be trusted with them.
    pub(super) fn learn_history(&mut self, message: &raftpb::Message) {
        let Some(sender_history) = &message.history else { return };

        // An `unverified` message was posted to the peer port, so anybody could have sent it. If it carries entries or
        // a database, it is believed about their history: a sender that can supply the data can also name them.
        let carries_data = matches!(message.r#type(), MessageType::MsgApp | MessageType::MsgSnap);
        let is_believed = !sender_history.unverified() || carries_data;
        if is_believed && is_from_leader(message.r#type()) && Term(message.term()) >= self.term() {
            self.follow(Term(message.term()));
            self.demote_unbacked_confirmations(sender_history);
        }
        if sender_history.not_kept() {
            if is_believed {
                self.history.confirmed.retain(|_, index| *index != NO_ENTRY_STORED);
            }
            return;
        }

        if is_believed {
            self.take_name(message, sender_history);
            let is_same = sender_history.name.map(HistoryName) == self.history.name;
            self.history.fork = self.history.fork.or(sender_history.fork.filter(|_| is_same));
        }
        if sender_history.unverified() {
            return;
        }

        let name = sender_history.name.map(HistoryName);
        // A sender without this member's history name may belong to another history, so the confirmed indexes that it
        // reports count only if it leads.
        if self.history.name.is_none() || self.history.name == name || is_from_leader(message.r#type()) {
            // A member that does not lead may only have heard of entries, so it backs only those that it has stored.
            let stored = confirmed_in(sender_history, message.sender());
            let limit = if is_from_leader(message.r#type()) { LogIndex::MAX } else { stored };
            for (member_id, index) in self.valid_confirmations(sender_history) {
                if self.raw.raft.prs().get(member_id.0).is_none() {
                    continue;
                }
                if index > limit {
                    self.history.hear(member_id, index);
                }
                if !self.is_given_up(index.min(limit)) {
                    self.history.confirm(member_id, index.min(limit));
                }
            }
        }

        if Term(message.term()) < self.term() {
            return;
        }
        if is_from_leader(message.r#type()) {
            self.history.add_terms(terms_in(sender_history));
            self.learn_last_write(sender_history);
        } else if self.history.name.is_none()
            && message.r#type() == MessageType::MsgHeartbeatResp
            && name.is_none_or(|name| name == HistoryName::ORIGINAL)
            && self.raw.raft.prs().get(message.sender().0).is_some()
        {
            self.history.original.insert(message.sender());
        }
    }

    /// At the first message of a new leader, forgets the term starts whose entries are not committed here. A lagging
    /// member has only heard of them, and the new leader lacks them if the other disks were rolled back.
    fn follow(&mut self, term: Term) {
        if std::mem::replace(&mut self.history.followed, term) != term {
            let committed = self.commit_index();
            self.history.terms.retain(|_, start| start.index <= committed);
        }
    }

    /// Turns the confirmations that neither this member's committed log nor the leader's history backs into
    /// [hearsay](KnownHistory::hearsay).
    fn demote_unbacked_confirmations(&mut self, leaders_history: &raftpb::History) {
        if leaders_history.confirmations.is_empty() {
            return;
        }

        let committed = self.commit_index().max(NO_ENTRY_STORED + 1);
        for (member_id, index) in self.history.confirmed.clone() {
            let backed = committed.max(confirmed_in(leaders_history, member_id));
            if index > backed {
                self.history.confirmed.insert(member_id, backed);
                self.history.hear(member_id, index);
            }
        }
    }

    /// Adopts the leader's history name, if this member has no name yet or is an initial member of the leader's
    /// restored cluster that started with an empty store.
    fn take_name(&mut self, message: &raftpb::Message, sender_history: &raftpb::History) {
        let name = sender_history.name.map(HistoryName);
        let is_open = self.history.name.is_none() || self.is_invited(message, sender_history);
        let is_from_own_leader = is_from_leader(message.r#type()) && Term(message.term()) >= self.term();
        if name.is_none() || name == self.history.name || !is_open || !is_from_own_leader {
            return;
        }

        // Anybody could have sent an `unverified` message, so it may set the history name only for the data that it
        // brings, not for data that this member already has.
        if sender_history.unverified() && self.has_entries() && !self.needs_database(message) {
            return;
        }

        self.history.name = name;
        for (founder, _) in confirmations_in(sender_history).filter(|(_, index)| *index == NO_ENTRY_STORED) {
            self.history.confirmed.entry(founder).or_insert(NO_ENTRY_STORED);
        }
    }
}

/// Whether the log whose terms began as `other` records lacks an entry of another log, which is committed up to
/// `committed` and whose terms began as `own` records.
pub fn lacks_committed_entry(other: &raftpb::History, own: &raftpb::History, committed: Position) -> bool {
    let own_terms = terms_in(own).collect();
    terms_in(other).any(|start| contradicts(start, &own_terms, committed))
}

/// Whether the log that ends at `last`, and is committed up to `committed`, lacks entries that its member has confirmed
/// up to `confirmed`. `other` is the history of the member that remembers the confirmation.
pub fn lacks_confirmed_entries(
    last: Position,
    committed: LogIndex,
    confirmed: LogIndex,
    other: &raftpb::History,
) -> bool {
    // A log that is long enough may end in entries that a later leader has overwritten.
    let is_overwritten = || terms_in(other).any(|(term, start)| start.index <= confirmed && term > last.term);
    confirmed > committed && (confirmed > last.index || is_overwritten())
}

/// Whether another log's start of a term cannot be part of the log that has `own_terms` and is committed up to
/// `committed`.
fn contradicts((term, start): (Term, TermStart), own_terms: &BTreeMap<Term, TermStart>, committed: Position) -> bool {
    let next_own = own_terms.range(start.previous.next()..).next();
    let overlapping = next_own.filter(|(_, own)| own.previous < term && own.index <= committed.index);
    (committed.index >= start.index) != (committed.term >= term)
        || (start.previous < committed.term && committed.term < term)
        || overlapping.is_some_and(|own| own != (&term, &start))
}

/// Whether a member may forward a message of this type with the original sender's id. Such a message carries no
/// history, which would be attributed to the wrong member.
fn is_passed_on(kind: MessageType) -> bool {
    matches!(kind, MessageType::MsgProp | MessageType::MsgReadIndex)
}

pub(super) fn is_from_leader(kind: MessageType) -> bool {
    use MessageType::{MsgApp, MsgHeartbeat, MsgReadIndexResp, MsgSnap, MsgTimeoutNow};
    matches!(kind, MsgApp | MsgHeartbeat | MsgReadIndexResp | MsgSnap | MsgTimeoutNow)
}

fn confirmations_in(history: &raftpb::History) -> impl Iterator<Item = (MemberId, LogIndex)> {
    history.confirmations.iter().map(|row| (MemberId(row.member_id()), LogIndex(row.index())))
}

/// How far `history` knows this member to have stored the log.
fn confirmed_in(history: &raftpb::History, member_id: MemberId) -> LogIndex {
    confirmations_in(history).find(|(id, _)| *id == member_id).map_or(NO_ENTRY_STORED, |(_, index)| index)
}

fn terms_in(history: &raftpb::History) -> impl Iterator<Item = (Term, TermStart)> {
    history.terms.iter().map(TermStart::from_row)
}

/// Whether no client has changed the store.
fn is_empty(store: &Reader) -> bool {
    store.revision() == 1 && store.lease_ids().is_empty() && store.auth().revision() <= 1 && store.alarms().is_empty()
}

/// Computes the history name of a new or restored cluster from its store.
///
/// The name depends only on what clients can see. It does not depend on which member saved the snapshot, nor on how far
/// that member had carried out a compaction.
fn name_of_data(store: &Reader) -> Result<HistoryName, ReadError> {
    if is_empty(store) {
        return Ok(HistoryName::ORIGINAL);
    }

    let leases = store.lease_ids();
    let auth_revision = store.auth().revision().max(1);
    let mut alarms: Vec<_> =
        store.alarms().iter().map(|alarm| [alarm.member_id, alarm.alarm.cast_unsigned().into()]).collect();
    alarms.sort_unstable();
    let keys = store.hash_kv(0)?;
    let hash = if keys.is_comparable { keys.hash } else { 0 };

    let revisions = [keys.revision, keys.compact_revision.max(0)];
    let numbers = revisions.into_iter().chain(leases.iter().map(|id| id.0)).map(i64::cast_unsigned);
    let has_authentication = store.auth_generation() != 0;
    let numbers =
        numbers.chain([hash.into(), auth_revision, has_authentication.into()]).chain(alarms.into_iter().flatten());
    Ok(HistoryName(numbers.fold(0, |name, number| mix(name ^ mix(number)))))
}

#[cfg(test)]
mod tests;
