//! What a process keeps between the steps of its start, and of its later checks.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_api::MemberId;
use kvorum_cluster::survey::Witness;
use kvorum_cluster::verdict::Answer;
use kvorum_start::Start;
use kvorum_start::actions::Questions;

/// What one process has learned about the others.
pub struct Inquiry {
    /// Tells this process from the others of its machine.
    pub process: u64,
    pub began: u64,
    /// `None` once raft runs.
    pub start: Option<Start>,
    /// When the start's pause ends.
    pub waits_until: u64,
    /// The unknown members that have called, by the position of their machine, each with the time of its last call.
    pub callers: BTreeMap<usize, u64>,
    /// The cluster ids and member ids under which the process has reached itself.
    pub reached_as: BTreeSet<(u64, MemberId)>,
    pub round: Option<Round>,
    pub is_polling: bool,
    /// The machines with data that this process could reach, and since when. Only the checks know this.
    pub reachable_since: BTreeMap<usize, u64>,
}

/// Questions that were asked together.
pub struct Round {
    pub began: u64,
    /// After this time, a missing answer counts as silence.
    pub deadline: u64,
    pub questions: Questions,
    /// By the position of the machine; `None` while the answer is awaited.
    pub answers: BTreeMap<usize, Option<PeerAnswer>>,
}

/// What comes back from a peer port.
pub struct PeerAnswer {
    pub list: Answer,
    /// `None` unless the peer takes part in surveys.
    pub witness: Option<Witness>,
}
