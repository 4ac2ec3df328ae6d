//! The names of the causes that a diagnosis finds. Programs match them, so a name never changes.

use crate::kvorumpb::Finding;

macro_rules! causes {
    ($($variant:ident = $name:literal,)*) => {
        /// What a finding is about. `docs/reference/causes.md` explains each.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Cause {
            $($variant,)*
        }

        impl Cause {
            /// In the order of the manual.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// As in [`Finding::cause`].
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

causes! {
    NoLeader = "no-leader",
    LostMajority = "lost-majority",
    MemberWithoutLeader = "member-without-leader",
    UnreachableMember = "unreachable-member",
    FailedMember = "failed-member",
    LateFollower = "late-follower",
    MemberNotServing = "member-not-serving",
    BrokenLink = "broken-link",
    WrongPeerUrl = "wrong-peer-url",
    FlappingMember = "flapping-member",
    DuplicateMember = "duplicate-member",
    UnreachableEndpoint = "unreachable-endpoint",
    WrongClientUrl = "wrong-client-url",
    NoReport = "no-report",
    NoDiagnosis = "no-diagnosis",
    ForcedNewCluster = "forced-new-cluster",
    OtherCluster = "other-cluster",
    RemovedMember = "removed-member",
    SplitCluster = "split-cluster",
    Corrupt = "corrupt",
    DifferentData = "different-data",

    LostFiles = "lost-files",
    DamagedDatabase = "damaged-database",
    NoChecksums = "no-checksums",
    StalledDisk = "stalled-disk",
    StalledMember = "stalled-member",
    StalledWrites = "stalled-writes",
    SlowDisk = "slow-disk",
    SlowNetwork = "slow-network",
    PausedMember = "paused-member",
    BusyProcessor = "busy-processor",
    LaggingMember = "lagging-member",
    LeaderChanges = "leader-changes",

    HotPrefix = "hot-prefix",
    HugeRanges = "huge-ranges",
    HugeDelete = "huge-delete",
    SlowWatcher = "slow-watcher",
    ManyWatchers = "many-watchers",
    FutureWatcher = "future-watcher",
    TooManyLeases = "too-many-leases",
    SlowCompaction = "slow-compaction",
    ExpensiveLogins = "expensive-logins",
    LongLockQueue = "long-lock-queue",
    FailingRequests = "failing-requests",

    NoSpace = "no-space",
    DatabaseNearlyFull = "database-nearly-full",
    DatabaseFillsUp = "database-fills-up",
    FreeSpace = "free-space",
    HistoryNotCompacted = "history-not-compacted",
    DatabaseFileLimit = "database-file-limit",
    DiskNearlyFull = "disk-nearly-full",
    InodesNearlyUsedUp = "inodes-nearly-used-up",
    DiskTooSmall = "disk-too-small",
    MemoryNearlyFull = "memory-nearly-full",
    BuffersNearlyFull = "buffers-nearly-full",
    DescriptorsNearlyUsedUp = "descriptors-nearly-used-up",
    ThreadsNearlyUsedUp = "threads-nearly-used-up",
    TooManyConnections = "too-many-connections",
    TooManyWatchers = "too-many-watchers",
    TooManyTokens = "too-many-tokens",

    CertificateExpires = "certificate-expires",
    CertificateExpired = "certificate-expired",
    CertificateNotYetValid = "certificate-not-yet-valid",
    ClientCertificateExpires = "client-certificate-expires",
    RevocationListOutdated = "revocation-list-outdated",
    TlsFilesUnusable = "tls-files-unusable",

    AuditFailing = "audit-failing",
    ArchiveLags = "archive-lags",
    ArchiveNotWritten = "archive-not-written",
    ArchiveGap = "archive-gap",

    LongTask = "long-task",
    PromotableLearner = "promotable-learner",
    DifferentVersions = "different-versions",
    RoleAtRisk = "role-at-risk",
    DifferentSettings = "different-settings",
    Misconfiguration = "misconfiguration",
    IncompatibleTimeouts = "incompatible-timeouts",
    LocalClientUrls = "local-client-urls",
    ClockDifference = "clock-difference",

    LoggedWarning = "logged-warning",
    RepairedMember = "repaired-member",
    RecentCrash = "recent-crash",
    RecentFailure = "recent-failure",
    RecentRestarts = "recent-restarts",
    RecentLeaderChanges = "recent-leader-changes",
    RecentNoLeader = "recent-no-leader",
    RecentDiskStall = "recent-disk-stall",
    RecentSlowDisk = "recent-slow-disk",
    RecentSlowNetwork = "recent-slow-network",
    RecentBusyProcessor = "recent-busy-processor",
    RecentPause = "recent-pause",
    RecentAlarm = "recent-alarm",
    RecentShortage = "recent-shortage",
    RecentOverload = "recent-overload",
    RecentLargeRequests = "recent-large-requests",
    RecentTlsFailures = "recent-tls-failures",
    RecentStrangers = "recent-strangers",
    RecentArchiveFailures = "recent-archive-failures",
}

impl Cause {
    /// `None` for a cause of a newer release.
    #[must_use]
    pub fn of(finding: &Finding) -> Option<Self> {
        Self::ALL.iter().copied().find(|cause| cause.name() == finding.cause)
    }
}
