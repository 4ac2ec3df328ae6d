//! Decides when a leader resigns by itself, which is called a *handover*.
//!
//! Heartbeats never wait for the disk or the store, so raft alone would keep a leader whose disk hangs, and all writes
//! would hang with it. Therefore a stalled leader transfers leadership, but only to a member that can be elected and
//! will do better. After a handover, the next one needs a longer stall.
//!
//! A *trial* tests both conditions. The leader appends an empty entry, and a majority must store that entry quickly
//! while the leader is still stalled. An election needs the same: a sync on a majority within an election timeout.
//! The trial cannot test how fast the successor applies entries and commits its database.
//!
//! A leader with `--avoid-leadership` resigns after the same trial, but only for a member that does not avoid
//! leadership too. So the leadership never goes back and forth between such members.

use std::time::Duration;

use bytes::Bytes;
use kvorum_api::raftpb::{Message, MessageType};
use kvorum_api::{LogIndex, MemberId};
use kvorum_base::clock::MemberTime;
use kvorum_node::{Consensus, PeerProgress};

use crate::ReplicaConfig;
use crate::limits::HANDOVER_CAUTION_ELECTION_TIMEOUTS;
use crate::stalls::{Stalls, Stuck};

/// Why a leader resigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resignation {
    Stalled(Stuck),
    /// See [`ReplicaConfig::avoids_leadership`].
    AvoidsLeadership,
}

/// Which voter may take over.
#[derive(Clone, Copy)]
pub(crate) enum Wanted {
    Member(MemberId),
    /// Any voter that does not avoid leadership.
    Willing,
    Any,
}

#[derive(Default)]
pub(crate) struct Handover {
    trial: Option<Trial>,
    /// When this member last resigned because of a stall, or was chosen as the successor of a stalled leader.
    last: Option<MemberTime>,
    /// When this member last resigned because it avoids leadership.
    last_avoided: Option<MemberTime>,
    /// The trial in which a majority proved that it can store entries, kept while the transfer of a stalled leader
    /// runs.
    passed: Option<Trial>,
}

/// A test whether the other members could elect a working leader: a majority must store an empty entry within three
/// quarters of an election timeout.
#[derive(Clone, Copy)]
struct Trial {
    began: MemberTime,
    proof: Proof,
}

/// What a member must have done to qualify as the successor: stored the entry `index`, and answered the round of
/// heartbeats `round`.
#[derive(Clone, Copy)]
pub(crate) struct Proof {
    pub index: LogIndex,
    pub round: u64,
}

impl Handover {
    /// Called at every tick. If this member is a leader with a reason to resign, and a majority can still store
    /// entries, begins a leadership transfer, and returns the successor and the reason.
    pub(crate) fn handle_tick(
        &mut self,
        now: MemberTime,
        stalls: &Stalls,
        consensus: &mut Consensus,
        config: &ReplicaConfig,
    ) -> Option<(MemberId, Resignation)> {
        self.passed = self.passed.filter(|_| consensus.transferee().is_some());
        let trial = self.trial.take().filter(|trial| now <= trial.began + config.election_timeout * 3 / 4);
        let reason = self.reason(now, stalls, config)?;
        assert_eq!(consensus.leader(), Some(consensus.id()), "only a leader resigns");

        // Unless a trial is running, start one: append an empty entry to see who can store it.
        let Some(trial) = trial else {
            let may_succeed = match reason {
                Resignation::Stalled(_) => !consensus.is_single_voter(),
                Resignation::AvoidsLeadership => hears_willing_voter(consensus),
            };
            if may_succeed && consensus.propose(std::iter::once(Bytes::new())) {
                let proof = Proof { index: consensus.last_index(), round: consensus.current_round() };
                self.trial = Some(Trial { began: now, proof });
            }
            return None;
        };

        let wanted = if reason == Resignation::AvoidsLeadership { Wanted::Willing } else { Wanted::Any };
        let Some(successor) =
            successor(consensus, wanted, trial.proof).filter(|_| has_majority(consensus, trial.proof))
        else {
            self.trial = Some(trial);
            return None;
        };

        consensus.transfer_leader(successor);
        if reason == Resignation::AvoidsLeadership {
            self.last_avoided = Some(now);
        } else {
            (self.last, self.passed) = (Some(now), Some(trial));
        }
        Some((successor, reason))
    }

    /// Why this member should resign now, if it leads.
    fn reason(&self, now: MemberTime, stalls: &Stalls, config: &ReplicaConfig) -> Option<Resignation> {
        let since = |last: Option<MemberTime>| last.map_or(Duration::MAX, |last| now - last);
        let is_cautious = since(self.last) < HANDOVER_CAUTION_ELECTION_TIMEOUTS * config.election_timeout;
        let stall_duration_min = if is_cautious { config.request_timeout } else { config.election_timeout };
        let stall = stalls.of_leader(stall_duration_min, config).filter(|_| since(self.last) >= stall_duration_min);

        // A failed attempt blocks writes, and a successor may return the leadership. So attempts are spaced out.
        let avoids = config.avoids_leadership
            && stalls.leads
            && since(self.last.max(self.last_avoided)) >= config.request_timeout;
        stall.map(Resignation::Stalled).or(avoids.then_some(Resignation::AvoidsLeadership))
    }

    /// Marks the `MsgTimeoutNow` with which a stalled leader resigns, by setting its `index` to that of the empty entry
    /// which tested the followers. The successor can then tell this transfer from a requested one. etcd ignores that
    /// field.
    pub(crate) fn mark_order(&self, message: &mut Message) {
        if let Some(trial) = self.passed.filter(|_| message.r#type() == MessageType::MsgTimeoutNow) {
            message.index = Some(trial.proof.index.0);
        }
    }

    /// Records the time if the received `MsgTimeoutNow` is marked as coming from a stalled leader. This member is then
    /// slower to resign because of a stall of its own.
    pub(crate) fn record_order(&mut self, now: MemberTime, order: &Message) {
        if order.index() != 0 {
            self.last = Some(now);
        }
    }
}

/// Whether another voter answers this leader, and does not avoid leadership.
fn hears_willing_voter(consensus: &Consensus) -> bool {
    let anything = Proof { index: LogIndex(0), round: 1 };
    let is_heard = |peer: &PeerProgress| peer.is_recently_active && qualifies(peer, Wanted::Willing, anything);
    consensus.progress().iter().any(|peer| peer.member_id != consensus.id() && is_heard(peer))
}

/// Whether a majority of the voters has passed the trial, by storing the leader's test entry `proof.index`.
///
/// A voter that waits for old entries or a database from this leader's disk cannot store the trial's entry, although
/// another leader could serve it. Such a voter passes if it answers the heartbeats.
fn has_majority(consensus: &Consensus, proof: Proof) -> bool {
    let mut voters = consensus.progress();
    voters.retain(|peer| !peer.is_learner);
    let has_passed = |peer: &&PeerProgress| {
        peer.matched >= proof.index || (peer.waits_for_leaders_disk && peer.answered_round >= proof.round)
    };
    voters.iter().filter(has_passed).count() > voters.len() / 2
}

/// Chooses the voter that takes over, among the `wanted` other voters that have stored the entry and answered the
/// heartbeats that `proof` names: the one with the longest log, and a voter that avoids leadership last. `None` if no
/// such voter qualifies.
pub(crate) fn successor(consensus: &Consensus, wanted: Wanted, proof: Proof) -> Option<MemberId> {
    let mut able = consensus.progress();
    able.retain(|peer| peer.member_id != consensus.id() && qualifies(peer, wanted, proof));
    let best = able.iter().max_by_key(|peer| (!peer.avoids_leadership, peer.matched, peer.answered_round));
    best.map(|peer| peer.member_id)
}

fn qualifies(peer: &PeerProgress, wanted: Wanted, proof: Proof) -> bool {
    let is_wanted = match wanted {
        Wanted::Member(id) => peer.member_id == id,
        Wanted::Willing => !peer.avoids_leadership,
        // The last choice must answer one more round, or it could win just because its answer arrives first.
        Wanted::Any => !peer.avoids_leadership || peer.answered_round > proof.round,
    };
    is_wanted && !peer.is_learner && peer.matched >= proof.index && peer.answered_round >= proof.round
}
