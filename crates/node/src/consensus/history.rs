//! Raft takes two logs for the same up to an entry whose index and term agree. After a restore, or a disk that was rolled back,
//! they need not be. So members tell each other three things, and keep them in a file:
//!
//! | what | reveals |
//! |---|---|
//! | the name of their history | a member that was restored, or was not, or from another point |
//! | how far each member has stored the committed log | a member whose disk was rolled back, to whoever leads or asks for its vote |
//! | where each term began, with a number that its leader drew | a majority that was rolled back, and went on from there |
//!
//! All of it stays true, so late and repeated messages do no harm. etcd sends none of it; [`fences`](super::fences) is what
//! remains. The transport marks such messages as `not_kept`. A message that merely lacks the history says nothing about its sender.
//!
//! A *blank* member has founded a cluster on an empty disk, and has no other entries than those of the bootstrap. If the other
//! founders were restored, their logs begin with the same entries, so raft would append to its empty store. It joins their history
//! instead, and refuses entries until it has their database.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_api::raftpb::{self, MessageType};
use kvorum_api::{HistoryName, LogIndex, MemberId, Term};
use kvorum_base::random::mix;
use kvorum_store::{ReadError, Reader};
use raft::ProgressState;

use super::fences::{DataLoss, InvalidMessage, Refusal};
use super::{Consensus, Role};
use crate::bootstrap::BOOTSTRAP_TERM;
use crate::limits::TERM_STARTS_MAX;

/// What a founder of a restored cluster has confirmed before it takes part. Such a member has the name from its own restore. If it
/// has entries and no name, it was not restored with the others.
///
/// This is known only until a program that keeps no history takes part, which would not tell whom it gave entries. A member learns
/// it only together with the name, so that no late message brings it back.
const NOTHING: LogIndex = LogIndex(0);

pub(super) struct History {
    /// `None` in a new member, and in data of etcd or an earlier release, until a leader names it.
    name: Option<HistoryName>,
    /// [`NOTHING`] for a founder of a restored cluster that is known to have stored no entry of it.
    confirmed: BTreeMap<MemberId, LogIndex>,
    terms: BTreeMap<Term, TermStart>,
    /// Differs from start to start.
    seed: u64,
    /// The last term whose start this member has noted as its leader.
    led: Term,
    /// That start, until it is committed.
    uncommitted: Option<TermStart>,
    /// The members that have told this leader that they know of no other history than the original one.
    original: BTreeSet<MemberId>,
    /// The next heartbeats are those of a tick.
    is_due: bool,
    /// The member was blank at its start.
    began_blank: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct TermStart {
    index: LogIndex,
    nonce: u64,
    /// The term of the entry before. The log has no entry of a term in between.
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

impl History {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            name: None,
            confirmed: BTreeMap::new(),
            terms: BTreeMap::new(),
            seed,
            led: Term::default(),
            uncommitted: None,
            original: BTreeSet::new(),
            is_due: false,
            began_blank: false,
        }
    }

    pub(super) fn forget_answers(&mut self) {
        self.original.clear();
    }

    fn confirm(&mut self, member_id: MemberId, index: LogIndex) {
        if index > self.confirmed.get(&member_id).copied().unwrap_or(NOTHING) {
            self.confirmed.insert(member_id, index);
        }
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

    /// With the starts of the last `terms` terms.
    fn to_message(&self, terms: usize) -> raftpb::History {
        let confirmations = self
            .confirmed
            .iter()
            .map(|(member_id, index)| raftpb::Confirmation { member_id: Some(member_id.0), index: Some(index.0) });
        let terms = self.terms.iter().rev().take(terms).map(|(term, start)| start.to_row(*term));
        raftpb::History { confirmations: confirmations.collect(), terms: terms.collect(), ..self.name_only() }
    }
}

impl Consensus {
    /// At a start, before any message. `stored` is the last result of [`Self::history`] that the disk has for this log.
    ///
    /// A log that has seen no election is that of a new cluster, whichever tool made it. Its name follows from its data, so
    /// all members that were restored from one point get the same.
    pub fn resume_history(&mut self, stored: &raftpb::History, store: &Reader) -> Result<(), ReadError> {
        let ends_in_bootstrap = self.last_index() > LogIndex(0) && !self.has_entries();
        // A blank member may have stored the name of a database that it has not received.
        self.history.began_blank = ends_in_bootstrap && is_empty(store);
        let is_name_premature = self.history.began_blank && stored.name != Some(HistoryName::ORIGINAL.0);
        if ends_in_bootstrap && (self.term() <= BOOTSTRAP_TERM || is_name_premature) {
            let name = name_of_data(store)?;
            self.history.name = Some(name);
            let founders = self.voters().into_iter().filter(|_| name != HistoryName::ORIGINAL);
            self.history.confirmed = founders.map(|founder| (founder, NOTHING)).collect();
            return Ok(());
        }
        self.history.name = stored.name.map(HistoryName);
        self.history.confirmed = confirmations_in(stored).collect();
        self.history.add_terms(terms_in(stored));
        self.name_original_history();
        Ok(())
    }

    /// In place of [`Self::resume_history`], for a forced new cluster.
    pub fn begin_history(&mut self) {
        self.history.name = Some(HistoryName(mix(self.history.seed)));
    }

    pub fn history_name(&self) -> Option<HistoryName> {
        self.history.name
    }

    /// The number that the leader of the first term after the bootstrap drew, while this member has the record of that term.
    pub fn first_election(&self) -> Option<u64> {
        let oldest = self.history.terms.values().next()?;
        (oldest.previous == BOOTSTRAP_TERM).then_some(oldest.nonce)
    }

    /// What the next start should know. It may be stored late, or lost.
    pub fn history(&self) -> raftpb::History {
        let mut history = self.history.to_message(TERM_STARTS_MAX);
        // Another program may force a new cluster on this log, and write other entries after its end.
        history.terms.retain(|start| LogIndex(start.index()) <= self.commit_index());
        history
    }

    pub(super) fn tick_history(&mut self) {
        self.history.is_due = true;
        self.history.began_blank = self.is_blank();
        let members = self.raw.raft.prs();
        // A member that joins learns the members only after the name.
        if members.get(self.raw.raft.id).is_some() {
            self.history.confirmed.retain(|member_id, _| members.get(member_id.0).is_some());
        }
        if self.role() == Role::Leader {
            let committed = self.commit_index();
            for (id, progress) in members.iter() {
                self.history.confirm(MemberId(*id), LogIndex(progress.matched).min(committed));
            }
            self.name_original_history();
        }
    }

    /// Needs the word of all members: the only one that knows of a restore may be down.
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

    /// Before its first entry is committed, a term may still be replaced by entries of an earlier one.
    fn note_own_term(&mut self) {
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
            self.history.terms.retain(|earlier, _| *earlier < term);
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

    /// A member that keeps up gets the news once in a tick. Before that, and in elections, each message says everything.
    pub(super) fn add_history(&mut self, messages: &mut [raftpb::Message]) {
        self.note_own_term();
        let is_due = std::mem::take(&mut self.history.is_due);
        for message in messages {
            let progress = self.raw.raft.prs().get(message.recipient().0);
            let keeps_up = progress.is_some_and(|progress| progress.state == ProgressState::Replicate);
            message.history = match message.r#type() {
                kind if is_passed_on(kind) => None,
                MessageType::MsgAppResp | MessageType::MsgHeartbeatResp => Some(self.history.name_only()),
                MessageType::MsgHeartbeat if keeps_up && is_due => Some(self.history.to_message(1)),
                kind if keeps_up && is_from_leader(kind) => Some(self.history.name_only()),
                _ => Some(self.history.to_message(TERM_STARTS_MAX)),
            };
            if let Some(history) = &mut message.history {
                history.uncommitted_term = self.history.uncommitted.map(|start| start.to_row(self.term()));
            }
        }
    }

    /// A member that has another leader than the sender is part of a majority, and only ignores the sender. The only voter is
    /// not: if a member that it takes for a learner leads, its disk is a copy from before that member's promotion.
    pub(super) fn check_history(&self, message: &raftpb::Message) -> Result<(), Refusal> {
        let Some(told) = message.history.as_ref().filter(|told| !told.not_kept()) else { return Ok(()) };
        let Some(loss) = self.other_name(message, told).or_else(|| self.contradiction(told)) else { return Ok(()) };
        // A sender without a name may be of the history before a restore.
        let shares_history = told.name.is_some() || self.history.name.is_none_or(|name| name == HistoryName::ORIGINAL);
        let is_proof = is_from_leader(message.r#type()) || (shares_history && matches!(loss, DataLoss::Here { .. }));
        let is_outgrown = is_from_leader(message.r#type()) && self.is_single_voter();
        if is_proof && (is_outgrown || self.leader().is_none_or(|leader| leader == message.sender())) {
            return Err(Refusal::DataLoss(loss));
        }
        Err(InvalidMessage::OtherHistory.into())
    }

    /// Reports missing entries as the result of a restore, not as data loss, if this member has committed nothing since it
    /// was restored.
    pub(super) fn blame_restore(&self, refusal: Refusal) -> Refusal {
        let is_as_restored = !self.is_blank()
            && self.history.name.is_some_and(|name| name != HistoryName::ORIGINAL)
            && self.term_of_entry(self.commit_index()) == Some(BOOTSTRAP_TERM);
        match refusal {
            Refusal::DataLoss(DataLoss::Here { confirmed, .. }) if is_as_restored => {
                Refusal::DataLoss(DataLoss::RestoredAlone { confirmed })
            }
            other => other,
        }
    }

    fn other_name(&self, message: &raftpb::Message, told: &raftpb::History) -> Option<DataLoss> {
        let kind = message.r#type();
        let sender_has_entries = is_from_leader(kind) || matches!(kind, MessageType::MsgPreVote | MessageType::MsgVote);
        let (own, other) = match (self.history.name, told.name.map(HistoryName)) {
            (Some(own), Some(other)) if own == other || self.is_invited(message, told) => return None,
            (Some(own), Some(other)) => (own, other),
            (Some(own), None) if sender_has_entries && self.has_never_taken_part(message.sender()) => {
                (own, HistoryName::ORIGINAL)
            }
            (None, Some(other)) if self.is_missed_in(told) && self.has_entries() => (HistoryName::ORIGINAL, other),
            _ => return None,
        };
        (own != other).then_some(DataLoss::OtherHistory { own, other })
    }

    /// Whether this restored cluster is known to have given the member no entry. While a founder is missing, its machine may
    /// also return with an id that only the old cluster knew.
    fn has_never_taken_part(&self, member_id: MemberId) -> bool {
        let confirmed = &self.history.confirmed;
        let is_unknown = self.raw.raft.prs().get(member_id.0).is_none();
        confirmed.get(&member_id) == Some(&NOTHING) || (is_unknown && confirmed.values().any(|index| *index == NOTHING))
    }

    /// Whether the sender knows this member as a founder of a restored cluster that has not taken part.
    fn is_missed_in(&self, told: &raftpb::History) -> bool {
        confirmations_in(told).any(|row| row == (self.id(), NOTHING))
    }

    /// Whether this member is blank, and the message is from the leader of the restored cluster that it belongs to.
    fn is_invited(&self, message: &raftpb::Message, told: &raftpb::History) -> bool {
        self.is_blank() && is_from_leader(message.r#type()) && self.is_missed_in(told)
    }

    /// Whether the log reaches beyond the bootstrap.
    fn has_entries(&self) -> bool {
        self.term_of_entry(self.last_index()) > Some(BOOTSTRAP_TERM)
    }

    fn is_blank(&self) -> bool {
        self.history.began_blank && !self.has_entries()
    }

    /// Whether this member has joined a restored history while it was blank, and waits for the database. It must not lead.
    pub(super) fn lacks_restored_data(&self) -> bool {
        self.is_blank() && self.history.name != Some(HistoryName::ORIGINAL)
    }

    /// Keeps raft from confirming the bootstrap entries of a member that [lacks the restored data](Self::lacks_restored_data).
    /// It rejects every append, so the leader goes back to the beginning of its log, and then sends its database.
    pub(super) fn insist_on_database(&self, mut message: raftpb::Message) -> Option<raftpb::Message> {
        if !self.lacks_restored_data() {
            return Some(message);
        }
        match message.r#type() {
            // Raft answers an append before its commit index with a confirmation.
            MessageType::MsgApp if LogIndex(message.index()) < self.commit_index() => None,
            MessageType::MsgApp => {
                // No entry of this log has the leader's term.
                message.log_term = message.term;
                Some(message)
            }
            MessageType::MsgSnap if !self.needs_database(&message) => None,
            _ => Some(message),
        }
    }

    fn contradiction(&self, told: &raftpb::History) -> Option<DataLoss> {
        let committed = self.commit_index();
        let committed_term = self.term_of_entry(committed).unwrap_or_default();
        let differs = |(term, start): (Term, TermStart)| {
            let overlapping =
                self.history.terms.range(start.previous.next()..).next().filter(|(_, own)| own.previous < term);
            (committed >= start.index) != (committed_term >= term)
                || (start.previous < committed_term && committed_term < term)
                || overlapping.is_some_and(|own| own != (&term, &start))
        };
        // Only the latest leader is sure to have all that is committed.
        let latest = self.history.terms.keys().next_back().map_or(self.term(), |term| self.term().max(*term));
        let uncommitted = told.uncommitted_term.iter().map(TermStart::from_row).filter(|(term, _)| *term >= latest);
        if terms_in(told).chain(uncommitted).any(differs) {
            return Some(DataLoss::AtTheLeader { index: committed });
        }
        let last = self.last_index();
        let own = confirmations_in(told).find(|(member_id, index)| *member_id == self.id() && *index > last);
        own.map(|(_, confirmed)| DataLoss::Here { confirmed, last })
    }

    /// For a message that has passed all checks.
    pub(super) fn learn_history(&mut self, message: &raftpb::Message) {
        let Some(told) = &message.history else { return };
        // Whoever can post data that this member takes can also say whose they are.
        let carries_data = matches!(message.r#type(), MessageType::MsgApp | MessageType::MsgSnap);
        let is_believed = !told.unverified() || carries_data;
        if told.not_kept() {
            if is_believed {
                self.history.confirmed.retain(|_, index| *index != NOTHING);
            }
            return;
        }

        if is_believed {
            self.take_name(message, told);
        }
        if told.unverified() {
            return;
        }

        let name = told.name.map(HistoryName);
        // A sender without this member's name may be of another history.
        if self.history.name.is_none() || self.history.name == name || is_from_leader(message.r#type()) {
            for (member_id, index) in confirmations_in(told).filter(|(id, _)| self.raw.raft.prs().get(id.0).is_some()) {
                self.history.confirm(member_id, index);
            }
        }
        if Term(message.term()) < self.term() {
            return;
        }
        if is_from_leader(message.r#type()) {
            self.history.add_terms(terms_in(told));
        } else if self.history.name.is_none()
            && message.r#type() == MessageType::MsgHeartbeatResp
            && name.is_none_or(|name| name == HistoryName::ORIGINAL)
            && self.raw.raft.prs().get(message.sender().0).is_some()
        {
            self.history.original.insert(message.sender());
        }
    }

    /// A member without a name, or a blank one, takes that of its leader.
    fn take_name(&mut self, message: &raftpb::Message, told: &raftpb::History) {
        let name = told.name.map(HistoryName);
        let is_open = self.history.name.is_none() || self.is_invited(message, told);
        let is_from_own_leader = is_from_leader(message.r#type()) && Term(message.term()) >= self.term();
        if name.is_none() || name == self.history.name || !is_open || !is_from_own_leader {
            return;
        }
        // A post names only the data that it brings, not those that the member has already.
        if told.unverified() && self.has_entries() && !self.needs_database(message) {
            return;
        }

        self.history.name = name;
        for (founder, _) in confirmations_in(told).filter(|(_, index)| *index == NOTHING) {
            self.history.confirmed.entry(founder).or_insert(NOTHING);
        }
    }
}

/// Another member may pass these on, in the name of the first.
fn is_passed_on(kind: MessageType) -> bool {
    matches!(kind, MessageType::MsgProp | MessageType::MsgReadIndex)
}

fn is_from_leader(kind: MessageType) -> bool {
    use MessageType::{MsgApp, MsgHeartbeat, MsgReadIndexResp, MsgSnap, MsgTimeoutNow};
    matches!(kind, MsgApp | MsgHeartbeat | MsgReadIndexResp | MsgSnap | MsgTimeoutNow)
}

fn confirmations_in(history: &raftpb::History) -> impl Iterator<Item = (MemberId, LogIndex)> {
    history.confirmations.iter().map(|row| (MemberId(row.member_id()), LogIndex(row.index())))
}

fn terms_in(history: &raftpb::History) -> impl Iterator<Item = (Term, TermStart)> {
    history.terms.iter().map(TermStart::from_row)
}

/// Whether no client has changed the store.
fn is_empty(store: &Reader) -> bool {
    store.revision() == 1 && store.lease_ids().is_empty() && store.auth().revision() <= 1 && store.alarms().is_empty()
}

/// Depends only on what clients can see, so neither on the member that saved the data nor on how far it had compacted them.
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
    let numbers = revisions.into_iter().chain(leases).map(i64::cast_unsigned);
    let has_authentication = store.auth_generation() != 0;
    let numbers =
        numbers.chain([hash.into(), auth_revision, has_authentication.into()]).chain(alarms.into_iter().flatten());
    Ok(HistoryName(numbers.fold(0, |name, number| mix(name ^ mix(number)))))
}

#[cfg(test)]
mod tests;
