//! What must hold at every moment of a run, one file for each invariant. Progress is checked in `world`.

pub mod applied_once;
pub mod committed_kept;
pub mod durable_first;
pub mod fresh_reads;
pub mod logs_match;
pub mod one_leader;
pub mod revisions_rise;
pub mod same_state;

use kvorum_history::Violation;

/// All invariants that are checked while the simulation runs.
#[derive(Default)]
pub struct Invariants {
    pub one_leader: one_leader::OneLeader,
    pub logs_match: logs_match::LogsMatch,
    pub committed_kept: committed_kept::CommittedKept,
    pub same_state: same_state::SameState,
    pub revisions_rise: revisions_rise::RevisionsRise,
    pub applied_once: applied_once::AppliedOnce,
    pub durable_first: durable_first::DurableFirst,
    pub fresh_reads: fresh_reads::FreshReads,
}

type Checked = Result<(), Violation>;
