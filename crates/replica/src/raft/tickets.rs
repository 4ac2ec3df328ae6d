//! Executes a write with a [`Ticket`] at most once. **The leader drops a duplicate when it appends, never a member when
//! it applies**, so members that know no tickets apply the same log.
//!
//! A leader appends such a write only after its floor, and only if it knows that no other attempt is there. It
//! announces that in its heartbeats. Followers bind the write to that leader's term, so no other leader can append it.

use kvorum_api::tickets::{Floor, Ticket};
use kvorum_api::{LogIndex, Term, raftpb};
use kvorum_node::Role;

use super::{Raft, RaftOutput};
use crate::proposals::{NotExecuted, answer_again};
use crate::recent_writes::{Lookup, RecentWrites};
use crate::requests::Proposal;
use crate::shared::SharedReplica;

/// What raft's half knows about tickets.
pub(super) struct Tickets {
    /// The lowest floor for a first attempt that this member could repeat for a while, as of the last tick.
    own_floor_min: LogIndex,
    /// What the latest leader has announced; `None` before its first heartbeat.
    offer: Option<Offer>,
    /// On the leader: the writes in its log, whether they are applied or not.
    logged: Option<RecentWrites<()>>,
}

#[derive(Clone, Copy)]
struct Offer {
    term: Term,
    /// The highest `own_floor_min` among the members, any of which may be asked next. `None` if the leader knows no
    /// tickets.
    floor_min: Option<LogIndex>,
}

impl Tickets {
    pub(super) fn new(applied: LogIndex) -> Self {
        Self { own_floor_min: applied, offer: None, logged: None }
    }
}

impl<W> Raft<W> {
    /// The floor for a client's next writes; `None` if the cluster takes no tickets now.
    pub fn floor(&self) -> Option<Floor> {
        let index = self.tickets.offer?.floor_min?.max(self.consensus.commit_index());
        Some(Floor { history: self.consensus.history_name()?, index })
    }

    /// Builds the leader's table of the writes in its log, or drops it. Call this when leadership begins or ends.
    pub(super) fn track_logged_writes(&mut self, shared: &SharedReplica<W>) {
        self.tickets.logged = None;
        let Some(term) = self.leading_term else { return };

        let mut logged = shared.waiters().applied_writes.ids();
        match self.consensus.unapplied_entries(logged.last_index() + 1) {
            Some(entries) => {
                for (index, ticket) in entries.iter().filter_map(|entry| Some((entry.index, Ticket::of(&entry.data)?)))
                {
                    logged.push(index, ticket, (), 0, self.config.recent_writes_bytes_max);
                }
            }
            None => logged = RecentWrites::after(self.consensus.last_index()),
        }
        self.tickets.logged = Some(logged);
        self.tickets.offer = Some(Offer { term, floor_min: Some(self.tickets.own_floor_min) });

        // The followers hold back their writes until the first heartbeat.
        self.consensus.tick_timers();
    }

    pub(super) fn update_floor_min(&mut self, shared: &SharedReplica<W>) {
        self.tickets.own_floor_min = shared.waiters().applied_writes.floor_min(self.config.recent_writes_bytes_max);
        self.raise_floor_min(self.tickets.own_floor_min);
    }

    fn raise_floor_min(&mut self, index: LogIndex) {
        if let (Some(Offer { floor_min: Some(floor_min), .. }), Role::Leader) =
            (&mut self.tickets.offer, self.consensus.role())
        {
            *floor_min = index.min(self.consensus.commit_index()).max(*floor_min);
        }
    }

    /// Adds this member's lowest floor to an outgoing heartbeat, or to the response to one.
    pub(super) fn announce_floor_min(&self, message: &mut raftpb::Message) {
        let floor_min = match message.r#type() {
            raftpb::MessageType::MsgHeartbeat => self.tickets.offer.and_then(|offer| offer.floor_min),
            raftpb::MessageType::MsgHeartbeatResp => Some(self.tickets.own_floor_min),
            _ => None,
        };
        message.floor_min = floor_min.map(|index| index.0);
    }

    /// Passes a heartbeat or the response to one to consensus, and learns the floor that it announces.
    pub(super) fn handle_heartbeat(&mut self, message: raftpb::Message, output: &mut RaftOutput<W>) {
        let (kind, sender, term) = (message.r#type(), message.sender(), Term(message.term()));
        let floor_min = message.floor_min.map(LogIndex);
        self.pass_to_consensus(message, output);

        if term != self.consensus.term() {
            return;
        }
        if kind == raftpb::MessageType::MsgHeartbeatResp {
            self.raise_floor_min(floor_min.unwrap_or_default());
        } else if self.consensus.leader() == Some(sender) {
            self.tickets.offer = Some(Offer { term, floor_min });
        }
    }

    /// Removes from this member's own `proposals` those that must not go to consensus now, and returns those of them
    /// that must wait. The others are answered, or wait for the entry of another attempt.
    pub(super) fn screen_own(
        &mut self,
        proposals: &mut Vec<Proposal<W>>,
        shared: &SharedReplica<W>,
        output: &mut RaftOutput<W>,
    ) -> Vec<Proposal<W>> {
        let mut held = Vec::new();
        if proposals.iter().all(|proposal| Ticket::of(&proposal.data).is_none()) {
            return held;
        }

        let term = self.consensus.proposal_term();
        let offer = self.tickets.offer.filter(|offer| offer.term == self.consensus.term());
        let mut waiters = shared.waiters();
        let mut index = self.consensus.last_index() + 1;
        let mut kept = Vec::with_capacity(proposals.len());
        for proposal in proposals.drain(..) {
            if let Some(ticket) = Ticket::of(&proposal.data) {
                let is_of_this_history = Some(ticket.floor.history) == self.consensus.history_name();
                let lookup = if is_of_this_history { waiters.applied_writes.find(ticket) } else { Lookup::Forgotten };
                let verdict = match (lookup, offer.map(|offer| offer.floor_min)) {
                    (Lookup::Found(index, outcome), _) => {
                        output.replies.push(answer_again(proposal.waiter, index, outcome));
                        continue;
                    }
                    (Lookup::Forgotten, _) | (_, Some(None)) => Verdict::Refuse,
                    (Lookup::Absent, Some(Some(floor_min))) if term.is_some() => self.judge(ticket, floor_min, index),
                    (Lookup::Absent, _) => Verdict::Hold,
                };
                match verdict {
                    Verdict::Propose => assert!(term.is_some(), "a write with a ticket is bound to its leader's term"),
                    Verdict::Hold => {
                        held.push(proposal);
                        continue;
                    }
                    Verdict::AwaitOther => {
                        waiters.insert(crate::proposals::Proposed::new(proposal, term), output);
                        continue;
                    }
                    Verdict::Refuse => {
                        output.not_executed.push((proposal.waiter, NotExecuted::TicketRefused));
                        continue;
                    }
                }
            }
            kept.push(proposal);
            index += 1;
        }
        *proposals = kept;
        held
    }

    /// Decides about a write of this member that it has not applied. A leader would append it as entry `index`.
    fn judge(&mut self, ticket: Ticket, floor_min: LogIndex, index: LogIndex) -> Verdict {
        // A first attempt can still get a better floor. The leader cannot tell a follower that it drops a write.
        let good_floors = floor_min..=floor_min.max(self.consensus.commit_index());
        if !ticket.is_repetition && !good_floors.contains(&ticket.floor.index) {
            Verdict::Refuse
        } else if self.consensus.role() == Role::Leader {
            self.log_once(ticket, index)
        } else {
            Verdict::Propose
        }
    }

    /// Passes a proposal from another member to consensus, without the writes that this member must not append.
    pub(super) fn pass_forwarded(&mut self, mut message: raftpb::Message, output: &mut RaftOutput<W>) {
        let was_empty = message.entries.is_empty();
        let mut index = self.consensus.last_index() + 1;
        message.entries.retain(|entry| {
            let ticket = entry.data.as_deref().and_then(Ticket::of);
            let is_kept = ticket.is_none_or(|ticket| self.log_once(ticket, index) == Verdict::Propose);
            index += u64::from(is_kept);
            is_kept
        });

        if was_empty || !message.entries.is_empty() {
            self.pass_to_consensus(message, output);
            self.forget_unlogged();
        }
    }

    /// Decides whether this member appends a write as the entry `index`, and records it if so.
    fn log_once(&mut self, ticket: Ticket, index: LogIndex) -> Verdict {
        assert!(index > self.consensus.last_index(), "a write is recorded before it is appended");
        let leads = self.leading_term == Some(self.consensus.term()) && self.consensus.role() == Role::Leader;
        let Some(logged) = self.tickets.logged.as_mut().filter(|_| leads) else { return Verdict::Refuse };
        match logged.find(ticket) {
            Lookup::Found(..) => Verdict::AwaitOther,
            Lookup::Absent if ticket.floor.index < index => {
                logged.push(index, ticket, (), 0, self.config.recent_writes_bytes_max);
                Verdict::Propose
            }
            Lookup::Absent | Lookup::Forgotten => Verdict::Refuse,
        }
    }

    /// Removes from the leader's table the writes that raft has refused to append.
    pub(super) fn forget_unlogged(&mut self) {
        if let Some(logged) = &mut self.tickets.logged {
            logged.truncate(self.consensus.last_index());
        }
    }
}

/// What becomes of a write with a ticket.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Propose,
    /// The leader has not said yet whether it takes tickets.
    Hold,
    /// Another attempt is in the leader's log.
    AwaitOther,
    Refuse,
}
