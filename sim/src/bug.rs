//! Bugs that tests plant to see that they are found. Each acts at a seam of the simulation (what is written, synced,
//! sent or answered), so the code under test has no switch that production could turn.

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A new term or vote is not written unless entries come with it.
    VoteNotPersisted,
    /// Raft is told that a write is durable before it is synced.
    AckBeforeSync,
    /// As [`Self::AckBeforeSync`], but only on leaders: they count themselves towards the quorum before they have
    /// written.
    LeaderCountsItself,
    /// The backend's consistent index is one entry ahead of the backend's contents.
    SkippedEntry,
    /// The backend's consistent index lags behind the backend's contents.
    DuplicateApply,
    /// Every member answers linearizable reads from its own state.
    ReadWithoutQuorum,
    /// A leader answers linearizable reads without confirming that it still leads.
    StaleLeaderReads,
    /// A snapshot carries the configuration of the bootstrap members instead of the current one.
    SnapshotWithoutConfState,
    /// A snapshot's contents are older than the index it claims.
    SnapshotTooOld,
    /// The last log entry is missing after a restart.
    ForgottenTail,
    /// Lease timers use a clock that is two seconds ahead.
    LeaseClockAhead,
    /// Followers answer lease renewals themselves.
    RenewalByFollower,
    /// Forwarded proposals are sent twice.
    ProposalSentTwice,
    /// A watch that resumes at another member starts one revision late.
    WatchResumesLate,
    /// A watch that resumes at another member repeats a revision.
    WatchRepeats,
    /// A member that is reported gone counts as a vote for every candidate.
    GoneMembersVote,
    /// Appends to the same member are merged without comparing their positions.
    AppendsJoinedBlindly,
    /// A follower applies entries that its own log may still lose.
    ApplyOutrunsLog,
    /// Reads are answered once their entry is committed, even if it is not applied yet.
    ReadBeforeApply,
    /// Raft learns late that the members changed.
    ConfChangeDelayed,
}

impl Bug {
    pub const ALL: [Self; 20] = [
        Self::VoteNotPersisted,
        Self::AckBeforeSync,
        Self::LeaderCountsItself,
        Self::SkippedEntry,
        Self::DuplicateApply,
        Self::ReadWithoutQuorum,
        Self::StaleLeaderReads,
        Self::SnapshotWithoutConfState,
        Self::SnapshotTooOld,
        Self::ForgottenTail,
        Self::LeaseClockAhead,
        Self::RenewalByFollower,
        Self::ProposalSentTwice,
        Self::WatchResumesLate,
        Self::WatchRepeats,
        Self::GoneMembersVote,
        Self::AppendsJoinedBlindly,
        Self::ApplyOutrunsLog,
        Self::ReadBeforeApply,
        Self::ConfChangeDelayed,
    ];
}
