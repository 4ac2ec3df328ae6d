//! Decides when a stalled leader resigns, which is called a *handover*.
//!
//! Heartbeats never wait for the disk or the store, so raft alone would keep a leader whose disk hangs, and all writes
//! would hang with it. Therefore a stalled leader transfers leadership, but only to a member that can be elected and
//! will do better. After a handover, the next one needs a longer stall.
//!
//! A *trial* tests both conditions. The leader appends an empty entry, and a majority must store that entry quickly
//! while the leader is still stalled. An election needs the same: a sync on a majority within an election timeout.

use std::time::Duration;

use bytes::Bytes;
use kvorum_api::raftpb::{Message, MessageType};
use kvorum_api::{LogIndex, MemberId};
use kvorum_base::clock::MemberTime;
use kvorum_node::{Consensus, PeerProgress};

use crate::ReplicaConfig;
use crate::limits::HANDOVER_CAUTION_ELECTION_TIMEOUTS;
use crate::stalls::{Stalls, Stuck};

#[derive(Default)]
pub(crate) struct Handover {
    trial: Option<Trial>,
    /// When this member last resigned because of a stall, or was chosen as the successor of a stalled leader.
    last: Option<MemberTime>,
    /// The trial in which a majority proved that it can store entries, kept while the resulting leadership transfer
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
    /// Called at every tick. If this member is a stalled leader and a majority can still store entries, begins a
    /// leadership transfer, and returns the successor and the stalled stage.
    pub(crate) fn handle_tick(
        &mut self,
        now: MemberTime,
        stalls: &Stalls,
        consensus: &mut Consensus,
        config: &ReplicaConfig,
    ) -> Option<(MemberId, Stuck)> {
        let timeout = config.election_timeout;
        self.passed = self.passed.filter(|_| consensus.transferee().is_some());
        let trial = self.trial.take().filter(|trial| now <= trial.began + timeout * 3 / 4);

        let since_last = self.last.map_or(Duration::MAX, |last| now - last);
        let is_cautious = since_last < HANDOVER_CAUTION_ELECTION_TIMEOUTS * timeout;
        let stall_duration_min = if is_cautious { config.request_timeout } else { timeout };
        let reason = stalls.of_leader(stall_duration_min, config).filter(|_| since_last >= stall_duration_min)?;

        // The leader is stalled. Unless a trial is running, start one: append an empty entry to see who can store it.
        let Some(trial) = trial else {
            if !consensus.is_single_voter() && consensus.propose(std::iter::once(Bytes::new())) {
                let proof = Proof { index: consensus.last_index(), round: consensus.current_round() };
                self.trial = Some(Trial { began: now, proof });
            }
            return None;
        };

        let Some(successor) = successor(consensus, None, trial.proof).filter(|_| has_majority(consensus, trial.proof))
        else {
            self.trial = Some(trial);
            return None;
        };

        consensus.transfer_leader(successor);
        self.last = Some(now);
        self.passed = Some(trial);
        Some((successor, reason))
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

/// Whether a majority of the voters has passed the trial, by storing the stalled leader's test entry `proof.index`.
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

/// Chooses the voter that takes over, among the other voters that have stored the entry and answered the heartbeats
/// that `proof` names: `wanted` if one is named, and otherwise the voter with the longest log. `None` if no such voter
/// qualifies.
pub(crate) fn successor(consensus: &Consensus, wanted: Option<MemberId>, proof: Proof) -> Option<MemberId> {
    let mut able = consensus.progress();
    able.retain(|peer| !peer.is_learner && peer.member_id != consensus.id());
    able.retain(|peer| wanted.is_none_or(|wanted| wanted == peer.member_id));
    able.retain(|peer| peer.matched >= proof.index && peer.answered_round >= proof.round);
    able.iter().max_by_key(|peer| (peer.matched, peer.answered_round)).map(|peer| peer.member_id)
}
