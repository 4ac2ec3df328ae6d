//! What a process keeps between the steps of its inquiry.

use std::collections::BTreeMap;

use kvorum_api::MemberId;
use kvorum_cluster::verdict::{Answer, Evidence};

/// What one process has learned about the others.
pub struct Inquiry {
    /// Tells this process from the others of its machine.
    pub process: u64,
    pub began: u64,
    pub evidence: Evidence,
    /// The unknown members that have called, each with the time of its last call.
    pub callers: BTreeMap<MemberId, u64>,
    pub round: Option<Round>,
    pub is_polling: bool,
    /// The machines with data that this process could reach, and since when. Only the checks know this.
    pub reachable_since: BTreeMap<usize, u64>,
}

/// Questions that were asked together.
pub struct Round {
    pub began: u64,
    /// By machine; `None` while the answer is awaited.
    pub answers: BTreeMap<usize, Option<Answer>>,
}

impl Inquiry {
    /// Raft runs from here on. What the peers have answered before is not used again.
    pub fn forget_answers(&mut self) {
        self.evidence.answers.clear();
    }
}
