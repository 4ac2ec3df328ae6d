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
    /// Forwarded proposals lose the term that they are bound to, but their proposers still repeat them.
    ProposalOutlivesTerm,
    /// A write is repeated as an ordinary call, or at a program that ignores its ticket.
    RepetitionWithoutTicket,
    /// A repetition claims to be a first attempt.
    RepetitionNotMarked,
    /// A repetition gets a newer floor than its first attempt.
    FloorRenewedInDoubt,
    /// A client concludes from the refusal of one attempt that no attempt is executed.
    RefusalEndsDoubt,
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
    /// Replies are delivered only when the log has nothing more to write.
    RepliesWaitForIdleLog,
    /// A renewal repeats linearizable reads until one takes less than half an election timeout.
    RenewalNeedsRecentRead,
    /// A leader whose disk stalls does not hand over.
    StalledLeaderStays,
    /// A posted message is posted again if its connection closed before the response.
    PostRepeated,
    /// A member stops proposing when a deposed leader's append holds its removal, although raft ignores that append.
    LeavesOnIgnoredRemoval,
    /// A read-index request is repeated with the same context.
    ReadContextRepeated,
    /// Rounds of heartbeats share a context, so a response to an earlier round counts for the current one.
    HeartbeatContextReused,
    /// The host answers "not executed" at the deadline, while the proposal still waits for a leader.
    HostAnswersDeferred,
    /// A proposal that times out is called "not executed" if there is no leader at that moment.
    InDoubtCalledNotExecuted,
    /// The waiter of a lost proposal is never answered.
    WaitersNeverExpire,
    /// Automatic compaction keeps waiting for a proposal that was lost.
    CompactorWaitsForEver,
    /// A member takes the refusal of a request that it forwarded for a removed member as news of its own removal.
    AnyRemovalNoticeBelieved,
    /// The commit index reaches the disk only with entries, even if it commits a membership change.
    CommitIndexWrittenLazily,
    /// A sole voter sends as the leader before its term is durable.
    LeadsBeforeTermIsDurable,
    /// A re-elected leader whose apply lags revokes leases by the timers of its earlier term.
    OldTimersRevoke,
    /// A renewal is repeated without a pause while a new leader has not started its timers.
    RenewalSpins,
    /// Revocations of expired leases are not proposed.
    RevocationsLost,
    /// A restarted member votes and follows at once, without comparing logs.
    LogsNotCompared,
    /// A start does not remember that the last run had `--force-new-cluster`.
    ForceFlagForgotten,
    /// A member without peers passes posted messages to raft.
    LoneMemberAcceptsPosts,
    /// The only voter takes a caller's word that the cluster has grown.
    StrayCallerBelieved,
    /// Raft messages do not carry the history's name. This bug and the next three show only with restores.
    HistoryNotTold,
    /// A start does not read what the member knew about its history.
    HistoryNotStored,
    /// An append in a compact frame arrives without the history, and is taken for one of etcd.
    CompactFramesLookLikeEtcd,
    /// The first leader of a restored cluster makes no revision jump.
    RestoreKeepsRevisions,
    /// A founder that does not answer counts as one with an empty disk. This bug and the next four need lost disks.
    SilenceCountsAsEmpty,
    /// A founder that rejects requests counts as one with an empty disk.
    RejectionCountsAsEmpty,
    /// A lone founder forgets in a restart that it has met its cluster.
    ClusterForgotten,
    /// A lone founder ignores the members of its real cluster that call it.
    CallersIgnored,
    /// A start cuts off what looks like a torn end of the log before it has judged the data.
    LogOpenedBeforeVerdict,
    /// A member that has lost its data joins again under its old id. This bug and all that follow need repairs.
    OldIdReused,
    /// A member moves its files aside before its removal is committed.
    FilesMovedBeforeRemoval,
    /// A leader sends its database without verifying it.
    DonorDoesNotVerify,
    /// A request for a removal names the peer URL instead of the id, so its repetition removes the new member.
    RemovalNamesPeerUrl,
    /// A damaged member does not compare its last commit with the others' logs before it replaces itself.
    NewerDataGivenUp,
    /// Members on older copies choose the newest among those that answer.
    SilentVoterIgnored,
    /// Members on older copies vote as if they had forgotten no entry.
    OlderCopiesVoteFreely,
    /// A member with an empty disk believes voters that lag behind when they say that it has never run.
    LaggingWitnessBelieved,
    /// `kvorumutl recover` takes a member that rejects its requests for a silent one.
    RejectionCountsAsSilence,
    /// A recovered cluster answers reads at the revisions of entries that the former cluster has not committed.
    UncommittedRevisionsTrusted,
    /// A member with later writes of clients obeys its removal by a recovered member.
    SplitBrainGivesWay,
}

impl Bug {
    pub const ALL: [Self; 66] = [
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
        Self::ProposalOutlivesTerm,
        Self::RepetitionWithoutTicket,
        Self::RepetitionNotMarked,
        Self::FloorRenewedInDoubt,
        Self::RefusalEndsDoubt,
        Self::WatchResumesLate,
        Self::WatchRepeats,
        Self::GoneMembersVote,
        Self::AppendsJoinedBlindly,
        Self::ApplyOutrunsLog,
        Self::ReadBeforeApply,
        Self::ConfChangeDelayed,
        Self::RepliesWaitForIdleLog,
        Self::RenewalNeedsRecentRead,
        Self::StalledLeaderStays,
        Self::PostRepeated,
        Self::LeavesOnIgnoredRemoval,
        Self::ReadContextRepeated,
        Self::HeartbeatContextReused,
        Self::HostAnswersDeferred,
        Self::InDoubtCalledNotExecuted,
        Self::WaitersNeverExpire,
        Self::CompactorWaitsForEver,
        Self::AnyRemovalNoticeBelieved,
        Self::CommitIndexWrittenLazily,
        Self::LeadsBeforeTermIsDurable,
        Self::OldTimersRevoke,
        Self::RenewalSpins,
        Self::RevocationsLost,
        Self::LogsNotCompared,
        Self::ForceFlagForgotten,
        Self::LoneMemberAcceptsPosts,
        Self::StrayCallerBelieved,
        Self::HistoryNotTold,
        Self::HistoryNotStored,
        Self::CompactFramesLookLikeEtcd,
        Self::RestoreKeepsRevisions,
        Self::SilenceCountsAsEmpty,
        Self::RejectionCountsAsEmpty,
        Self::ClusterForgotten,
        Self::CallersIgnored,
        Self::LogOpenedBeforeVerdict,
        Self::OldIdReused,
        Self::FilesMovedBeforeRemoval,
        Self::DonorDoesNotVerify,
        Self::RemovalNamesPeerUrl,
        Self::NewerDataGivenUp,
        Self::SilentVoterIgnored,
        Self::OlderCopiesVoteFreely,
        Self::LaggingWitnessBelieved,
        Self::RejectionCountsAsSilence,
        Self::UncommittedRevisionsTrusted,
        Self::SplitBrainGivesWay,
    ];

    /// Whether the bug shows only in runs with repairs.
    pub fn needs_repairs(self) -> bool {
        Self::ALL.into_iter().skip_while(|bug| *bug != Self::OldIdReused).any(|bug| bug == self)
    }
}
