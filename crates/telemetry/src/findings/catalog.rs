//! What each cause means, what to do about it, and what may follow from it. `docs/reference/causes.md` is generated
//! from this.

use kvorum_api::Cause::{self, *};

pub struct Entry {
    /// For the manual, in Markdown.
    pub meaning: &'static str,
    /// The advice of a finding, unless its rule has a more exact one.
    pub remedy: &'static str,
    /// Causes that may be mere consequences of this one. Only the diagnosis's `suppression.rs` decides that.
    pub consequences: &'static [Cause],
    /// It affects all members, also if its finding names one.
    pub is_cluster_wide: bool,
}

/// What follows from members that cannot work together.
const OF_ABSENCE: &[Cause] = &[
    LeaderChanges,
    FailingRequests,
    SlowNetwork,
    UnreachableEndpoint,
    FlappingMember,
    LaggingMember,
    PromotableLearner,
    MemberNotServing,
    ArchiveNotWritten,
];
const OF_LINKS: &[Cause] = &[LeaderChanges, FailingRequests, SlowNetwork, LaggingMember, FlappingMember];
const OF_DELAYS: &[Cause] = &[LeaderChanges, FailingRequests, LaggingMember];
const OF_LOAD: &[Cause] = &[BusyProcessor, HotPrefix];
const OF_LONG_WRITES: &[Cause] = &[BusyProcessor, HotPrefix, LaggingMember];

const RENEW: &str = "Renew the certificate (`kvorumutl certs renew`, if that made it) and replace the file. No \
    restart is needed. A member of `kvorum init` or `kvorum join` renews its own, and logs why it cannot.";
const COMPARE_DATA: &str = "Save a snapshot of each member (`kvorumctl snapshot save --own-copy`), and \
    compare them with `kvorumctl endpoint hashkv --cluster`.";

fn row(meaning: &'static str, remedy: &'static str) -> Entry {
    Entry { meaning, remedy, consequences: &[], is_cluster_wide: false }
}

impl Entry {
    fn explains(self, consequences: &'static [Cause]) -> Self {
        Self { consequences, ..self }
    }

    fn cluster_wide(self) -> Self {
        Self { is_cluster_wide: true, ..self }
    }
}

#[rustfmt::skip]
pub fn entry(cause: Cause) -> Entry {
    match cause {
        NoLeader => row("None of the members that answer [has a leader](../problems/no-leader.md).",
            "Start the members that are down, and repair the connections that the finding names.").explains(OF_ABSENCE),
        LostMajority => row("Too few voters are left for a quorum. Critical if the others have lost their data, a \
            notice if they are only silent. The finding names the member from which to \
            [recover](../problems/majority-lost.md).",
            "Bring the missing members back with their data if you can: then no write is lost. Otherwise run \
             `kvorumutl recover` at the member with the newest data."),
        MemberWithoutLeader => row("The cluster works, but this member is cut off from the leader.",
            "Repair the connections that the finding names. Until then, use the other members.").explains(OF_ABSENCE),
        UnreachableMember => row("Nobody gets an answer from a member, or it was added and never started.",
            "Start the member, or repair the network to its peer port.").explains(OF_ABSENCE),
        FailedMember => row("The error with which a member stopped or did not start.",
            "Remove that cause before you start the member again. The last line of its log has the whole error, and \
             `kvorum --check` with its flags tests its machine. To make room, delete nothing inside the data \
             directory or --wal-dir."),
        LateFollower => row("A member is connected to the leader, but does not get or store its entries.",
            "If this lasts, the network to that member may drop large packets (MTU: `ping -M do -s 1472` from the \
             leader), lose packets, or lack bandwidth. Otherwise check its disk and its log.")
            .explains(&[LaggingMember, PromotableLearner, MemberNotServing]),
        MemberNotServing => row("A member has a leader, but has served no clients since its start.",
            "Use the other members meanwhile. The line \"failed to publish local member\" in its log has the reason."),
        BrokenLink => row("One member cannot connect to another, although both have a leader.",
            "Check the network, the firewalls and the certificates between their peer ports.").explains(OF_LINKS),
        WrongPeerUrl => row("Nobody reaches a member, and its flags name another peer URL than the member list.",
            "Start it at the URL in the list, or change the list with `kvorumctl member update`.").explains(OF_LINKS),
        FlappingMember => row("The connections with a member end again and again.",
            "Look in the logs for restarts, and for the reasons in \"lost TCP streaming connection\": a process that \
             is killed or paused, packet loss, or a proxy or firewall that ends long connections.")
            .explains(&[LeaderChanges]),
        DuplicateMember => row("Two processes run with the data of one member, as after a machine or volume was \
            cloned.",
            "Stop the copy: the process that is not at the member's peer URL in `kvorumctl member list`. Keep it from \
             starting again on that data directory. The original needs no repair.")
            .explains(OF_ABSENCE),
        UnreachableEndpoint => row("The members work, but `kvorumctl` cannot connect to one of its endpoints.",
            "Compare the endpoints with the client URLs in `kvorumctl member list`: a member that was removed stops. \
             Otherwise check --listen-client-urls, the firewall and the certificate of that member's client port."),
        WrongClientUrl => row("A member's advertised client URL does not work, or is that of another member.",
            "Clients that take their endpoints from the member list miss a member: correct --advertise-client-urls."),
        NoReport => row("No endpoint gave a report. The finding says what `kvorumctl` saw at each.",
            "Check --endpoints and the flags for TLS, and that the members run."),
        NoDiagnosis => row("Members gave their own reports, but the call for the diagnosis failed.",
            "Give `why` the endpoints of the other members, or a longer --command-timeout."),
        ForcedNewCluster => row("A member runs with `--force-new-cluster`. Critical if its former members still ran.",
            "Take the flag out of its configuration. It counts for one start, and again only after a start without \
             it."),
        OtherCluster => row("An endpoint leads to [another cluster](../problems/wrong-data-directory.md).",
            "Keep clients away from the other cluster. Unless the endpoint is wrong, that member was restored alone, \
             or started with another data directory or --initial-cluster; `kvorumctl endpoint status` shows all of \
             them."),
        RemovedMember => row("A member that was removed still runs, or is started again and again.",
            "Its data are no longer updated: take it out of the clients' endpoints."),
        SplitCluster => row("Two sides have their own leaders and member lists.",
            "One side was started as a new cluster while the other still had a majority. Send all clients to one side, \
             and save a snapshot of each before you change anything else.")
            .explains(&[RemovedMember, UnreachableMember, MemberWithoutLeader, BrokenLink, LaggingMember,
                        DifferentData]),
        Corrupt => row("The alarm [CORRUPT](../problems/corrupt-cluster.md) is raised.", COMPARE_DATA)
            .explains(&[FailingRequests, DifferentData]).cluster_wide(),
        DifferentData => row("Members have different histories, or [different \
            revisions](../problems/corrupt-cluster.md) after the same log.", COMPARE_DATA),

        LostFiles => row("The [data directory of a running member](../problems/deleted-data-directory.md) was deleted, \
            moved, replaced or unmounted.",
            "Do not stop or restart the member: its open files may be the last copy of the data. Save them with \
             `kvorumctl --endpoints=THIS_MEMBER snapshot save --own-copy FILE`. If the files were moved or unmounted, \
             put them back, and the member continues. Otherwise replace the member if the others have a leader. If \
             they have none, save each of them in the same way, and restore the snapshot with the highest revision.")
            .explains(&[NoLeader, MemberWithoutLeader, MemberNotServing, StalledDisk, StalledWrites, FailingRequests,
                        LeaderChanges, LaggingMember, LateFollower, RecentNoLeader, RecentDiskStall]),
        DamagedDatabase => row("A member has found [damage in its database](../problems/damaged-database.md). It \
            refuses clients, but still votes.",
            "Check that disk. With --auto-repair the member repairs itself, and its log says what it waits for. \
             Otherwise restart it with that flag, but only while the other members have a quorum without it. If it is \
             the only member, restore a backup, or see `kvorumutl verify --help`.")
            .explains(&[FailingRequests, LeaderChanges]),
        NoChecksums => row("A member's database was created by a release before 0.2, and has [no \
            checksums](../upgrade.md#add-checksums).",
            "A member of release 0.5 or later adds them by itself, once another member has confirmed its keys. It \
             needs disk space for a copy of the database. If this lasts, its log says why."),
        StalledDisk => row("A write to the log, or a commit of the database, does not end.",
            "Look at that disk: `dmesg`, `iostat -x 1`, a frozen file system, or a volume that has lost its \
             connection. The member continues by itself when the disk answers.").explains(OF_DELAYS),
        StalledMember => row("A member applies no committed entries.",
            "Look for a huge delete or transaction in its log, and check the disk of its database.")
            .explains(&[LaggingMember, FailingRequests]),
        StalledWrites => row("No majority stores the leader's entries.",
            "Writes wait. Check the disks of the other members, and whether large packets reach them (MTU).")
            .explains(&[LaggingMember, FailingRequests]),
        SlowDisk => row("[The disk](../problems/slow-disk.md) takes long to sync the log, or to commit the database.",
            "Look for what else uses this disk (`iostat -x 1`): backups, log files, other programs, or a limit of the \
             cloud provider. A disk of its own for the log helps: --wal-dir.")
            .explains(&[LeaderChanges, FailingRequests, LaggingMember, RecentSlowDisk]),
        SlowNetwork => row("Round trips take long, or packets get lost. Only a notice if the timeouts suit the round \
            trip.",
            "Check the route with `ping` and `mtr`. Between regions, keep --heartbeat-interval above the round trip \
             and --election-timeout at ten times the round trip.").explains(OF_DELAYS),
        PausedMember => row("The process of a member is stopped again and again.",
            "Look for what stops it: a CPU limit (nr_throttled in cpu.stat), a paused virtual machine or swapping (st, \
             si and so in `vmstat 1`), an overloaded machine, or SIGSTOP. Its clients wait meanwhile, and all writes \
             do if it leads.")
            .explains(&[LeaderChanges, FailingRequests, LaggingMember, RecentPause]),
        BusyProcessor => row("The member, or other programs on its machine, need more processors; or the member is \
            throttled.",
            "Give the member more processors, or reduce the load: `kvorumctl top` shows which prefixes, users and \
             clients cause it. Reads can be spread over all members.").explains(&[LeaderChanges, LaggingMember]),
        LaggingMember => row("A member has not applied many entries that are committed.",
            "Its reads are delayed or stale until it has caught up. If the number does not shrink, its disk, processor \
             or network is too slow for this load."),
        LeaderChanges => row("The leader changed often in the last minute, and no other finding says why.",
            "Usually a disk, a processor or the network is too slow for the election timeout: raise \
             --heartbeat-interval and --election-timeout on all members, and look for `no leader` in their \
             logs.").explains(&[RecentLeaderChanges]),

        HotPrefix => row("The processor is busy, mostly with requests for one key or prefix.",
            "Let clients watch these keys instead of reading them again and again, keep a copy, or spread the writes \
             over several keys. `kvorumctl top` shows who does it.").explains(&[BusyProcessor]),
        HugeRanges => row("A client reads a lot of data at once.",
            "Let this client read in pages (`limit`, then from the last key on), only the keys (`keys_only`) or only \
             their number (`count_only`), or watch the prefix instead of reading it again.").explains(OF_LOAD),
        HugeDelete => row("A request deleted so many keys that others waited for it.",
            "Delete in batches of a few thousand keys.").explains(OF_LONG_WRITES),
        SlowWatcher => row("A watcher lags behind.",
            "This client reads its events more slowly than they occur: let it handle them on another thread, or watch \
             a smaller prefix. If the history is compacted meanwhile, its watch is cancelled."),
        ManyWatchers => row("A member has so many watchers that a client may leak them.",
            "If etcd_debugging_mvcc_watcher_total keeps growing, a client does not cancel the watches that it has \
             finished with. One watch of a prefix can replace many of single keys."),
        FutureWatcher => row("A watcher begins at a revision that the cluster has not reached.",
            "Unless that is intended, the client has its revision from before a restore, or from another cluster: \
             restart such clients, so that they read their keys again. Only a restore that keeps the revisions, \
             as etcd's does, causes this."),
        TooManyLeases => row("Clients create leases at a high rate. Many that merely exist are a notice.",
            "Let each client create one lease when it starts, renew it, and attach all its keys to it, instead of one \
             lease for each key or request. `kvorumctl lease list` shows them.").explains(&[BusyProcessor]),
        SlowCompaction => row("A compaction holds up other requests.",
            "Compact more often, so that each compaction removes less (--auto-compaction-mode=periodic \
             --auto-compaction-retention=5m), or set a smaller --compaction-batch-limit.").explains(OF_LONG_WRITES),
        ExpensiveLogins => row("Clients log in so often that checking passwords takes much processor time.",
            "Let clients log in once and use their token until it expires, instead of logging in for each request: \
             check scripts with --user that run in a loop. Client certificates need no password. --bcrypt-cost sets \
             how expensive a new password is.").explains(OF_LOAD),
        LongLockQueue => row("Many clients have waited for one lock or election for a minute or more. That is normal \
            if they are standbys.",
            "If the holder hangs, end that program, or revoke its lease with `kvorumctl lease revoke`."),
        FailingRequests => row("[Requests fail](diagnosis.md#failing-requests). The finding names the error, the \
            client and its user.",
            "The clients' logs have the errors; `kvorumctl top` shows which clients and methods are affected."),

        NoSpace => row("The alarm [NOSPACE](../problems/database-space-exceeded.md) is raised.",
            "Delete what is not needed, then run `kvorumctl compaction` with the current revision: the alarm ends by \
             itself.")
            .explains(&[DatabaseNearlyFull, DatabaseFillsUp, FailingRequests, FreeSpace]).cluster_wide(),
        DatabaseNearlyFull => row("The database uses most of its quota.",
            "Compact the history (--auto-compaction-retention does it regularly) and delete what is not needed, or \
             raise --quota-backend-bytes on all members."),
        DatabaseFillsUp => row("The data grow steadily, and will reach their quota.",
            "`kvorumctl top` shows who writes. Compact the history (--auto-compaction-retention does it regularly), or \
             raise --quota-backend-bytes on all members.").explains(&[DatabaseNearlyFull]).cluster_wide(),
        FreeSpace => row("Much of the database file is free.",
            "The space is used again for new data. To return it to the file system: `kvorumctl defrag --cluster`."),
        HistoryNotCompacted => row("Nothing compacts the history, so it grows until the quota is reached.",
            "Decide how much history the clients need, and set that on all members, such as \
             --auto-compaction-retention=1h."),
        DatabaseFileLimit => row("The database file is close to a limit of the process.",
            "Raise the limit (`ulimit -v` or LimitAS= for the address space, `ulimit -f` or LimitFSIZE= for files), \
             and restart the member."),
        DiskNearlyFull => row("A disk of the member is [running out](../problems/running-out.md) of space.",
            "Enlarge the disk, or move other files off it (`du -x` finds them). Delete nothing inside the data \
             directory or --wal-dir.").explains(&[DiskTooSmall]),
        InodesNearlyUsedUp => row("A disk of the member is running out of inodes.",
            "Find the folder with many small files (`du -x --inodes`), and move them off this disk. Delete nothing \
             inside the data directory or --wal-dir."),
        DiskTooSmall => row("The disk is smaller than the quota, or has no room for the copy that a defragmentation \
            makes.",
            "Enlarge the disk, or lower --quota-backend-bytes. A quota below the size of the data stops all writes."),
        MemoryNearlyFull => row("The member is running out of memory.",
            "Allow more memory, or move other programs away. The member needs less after a compaction, and with a \
             lower --value-budget-bytes."),
        BuffersNearlyFull => row("Unread replies and incomplete requests fill the member's buffers.",
            "`kvorumctl top` shows which clients get the most bytes. They should read their replies, and ask for less \
             at a time."),
        DescriptorsNearlyUsedUp => row("The member is running out of file descriptors.",
            "Raise the limit of open files (`ulimit -n`, LimitNOFILE=). `ls -l /proc/PID/fd` shows what is open."),
        ThreadsNearlyUsedUp => row("The member can soon start no more threads.",
            "Raise the limit (TasksMax=, the pod's limit of PIDs, `ulimit -u`), or end other processes that share it."),
        TooManyConnections => row("A port is close to its limit of connections.",
            "Find the client that opens so many (`ss -tn`), or raise the limit of open files (`ulimit -n`, \
             LimitNOFILE=) and restart the member. If the memory is the limit, the finding says so."),
        TooManyWatchers => row("A thread is close to its limit of watchers.",
            "Find the client that does not cancel its watches (`kvorumctl top`). One watch of a prefix can replace \
             many."),
        TooManyTokens => row("The member is close to its limit of simple tokens.",
            "Clients should keep their token instead of logging in for each request. Or lower --auth-token-ttl."),

        CertificateExpires => row("A [certificate or authority](../problems/running-out.md#certificates) of the member \
            ends soon.", RENEW),
        CertificateExpired => row("A certificate or authority of the member has ended.", RENEW),
        CertificateNotYetValid => row("A certificate or authority of the member is not valid yet.",
            "Check the clock of this machine, and of the one that issued it."),
        ClientCertificateExpires => row("The certificate of a client ends soon.",
            "Give the client a new certificate. This finding ends when it connects with that, or after an hour."),
        RevocationListOutdated => row("A revocation list is due for its next update.",
            "Replace the file with the authority's current list. The member reads it again without a restart."),
        TlsFilesUnusable => row("A TLS file is missing or damaged, or a key does not match its certificate.",
            "Repair the file. The member reads it again without a restart."),

        AuditFailing => row("[The audit file](../audit.md#when-the-disk-is-full) cannot be written.",
            "Free space on the disk of --audit-log. The log line \"cannot write the audit file\" has the error.")
            .explains(&[FailingRequests]),
        ArchiveLags => row("The leader [has not archived](../problems/archive-lags.md) recent changes.",
            "Repair the store of --archive, or the access to it. A folder's volume must be mounted, and under systemd \
             the folder needs ReadWritePaths=. The archive then catches up by itself.")
            .explains(&[ArchiveNotWritten, RecentArchiveFailures]).cluster_wide(),
        ArchiveNotWritten => row("A follower finds that its archive lacks recent changes.",
            "Only the leader writes the archive. Run Kvorum with the same --archive on all members. A folder must be \
             one that they share, such as a network file system; otherwise use a bucket."),
        ArchiveGap => row("The archive continued after [a gap](../problems/archive-lags.md#a-gap).",
            "Points before and after it can be restored; `kvorumutl archive list` shows them. To survive longer \
             outages of the store, compact less history."),

        LongTask => row("A member transfers or compacts [a large database](../size.md). A warning if that has stopped.",
            "Wait: a restart would begin it again. Without progress, check the disks and the network."),
        PromotableLearner => row("A learner has caught up.", "Promote it with `kvorumctl member promote`."),
        DifferentVersions => row("The members run different versions.",
            "This is expected during an upgrade. Finish it: new features stay off until all members have the new \
             version."),
        RoleAtRisk => row("Members of etcd can [disagree about a \
            role](../differences.md#roles-with-more-than-12-permissions) with members of Kvorum.",
            "Until all members run Kvorum, run `role revoke-permission` before each grant that reduces the role's \
             rights. Or move permissions with the same start key to separate roles."),
        DifferentSettings => row("Flags that should be equal differ. Different keys for tokens are a warning.",
            "Give all members the same values: otherwise elections, and which requests succeed, depend on the member."),
        Misconfiguration => row("A setting that guards access or data is [not in \
            effect](flags.md#settings-that-are-not-in-effect): it is misspelled, overridden, or plainly not what was \
            meant.",
            "Write the setting as the finding says, and restart the member."),
        IncompatibleTimeouts => row("One member's election timeout is too short for another member's heartbeat \
            interval.",
            "Give all members the same --heartbeat-interval and --election-timeout.")
            .explains(&[LeaderChanges, RecentLeaderChanges, RecentNoLeader, FailingRequests, MemberWithoutLeader])
            .cluster_wide(),
        LocalClientUrls => row("Several members advertise the same loopback URL.",
            "Clients that take their endpoints from the member list cannot connect: set --advertise-client-urls."),
        ClockDifference => row("The clock of a member differs from those of the others.",
            "Check the time service on its machine, such as chrony. Certificates, tokens and logs depend on it."),

        LoggedWarning => row("A member has [logged a warning or an error](diagnosis.md#logged-warnings) about itself, \
            for which `why` has no rule of its own.",
            "Search the member's log for this message, and read the lines around it."),
        RepairedMember => row("In the last day, the member has [repaired itself](../repair.md).",
            "The member needs no further step. Find out what happened to its disk. Afterwards, `kvorumutl discard \
             before-repair --data-dir DIR` frees the space of its old files."),
        RecentCrash => row("In [the last hour](diagnosis.md#the-last-hour), the member was killed, or its machine \
            restarted.",
            "Find out what ended it: `journalctl -k` names processes that were killed for lack of memory, and `kubectl \
             describe pod` failed probes.").explains(&[FlappingMember]),
        RecentFailure => row("The member stopped after a fatal error.",
            "Remove the cause, or it will stop again. Its log has the line \"stopping this member after a fatal \
             error\".").explains(&[FlappingMember]),
        RecentRestarts => row("The member was stopped and started often.",
            "If that was not intended, look at what supervises it. A liveness probe should use /livez, not /health or \
             /readyz."),
        RecentLeaderChanges => row("There were elections that no leader asked for.",
            "Unless members were killed, a disk, a processor or the network is too slow at times for \
             --election-timeout.")
            .cluster_wide(),
        RecentNoLeader => row("The member had no leader.",
            "Its clients could not write then. The line \"no leader\" in its log names the members that it did not \
             reach."),
        RecentDiskStall => row("The disk of the member stalled.",
            "Look for what else used the disk then, such as a backup, and for errors in `journalctl -k`.")
            .explains(&[RecentSlowDisk]),
        RecentSlowDisk => row("The disk of the member was slow.",
            "Look for what else used the disk then, such as a backup, and for a limit of the cloud provider."),
        RecentSlowNetwork => row("Round trips from the member took too long for its timeouts.",
            "Look for what else used the network then, such as a backup, and for maintenance of the route between the \
             members."),
        RecentBusyProcessor => row("The member lacked processor time.",
            "Look for a burst of requests then, for other programs on its machine, and for a CPU limit (nr_throttled \
             in cpu.stat)."),
        RecentPause => row("The process of the member did not run.",
            "The process did not run: look for a frozen or migrated virtual machine, swapping, a limit of processor \
             time, or SIGSTOP."),
        RecentAlarm => row("The alarm NOSPACE or CORRUPT was raised.",
            "Writes were refused then. The line \"alarm raised\" in the log names the member; make sure that the cause \
             is gone."),
        RecentShortage => row("A reserve of space, memory or connections was used up.",
            "The line \"something runs out or expires\" in its log says what to do so that it does not happen again."),
        RecentOverload => row("Calls were refused with [too many requests](../problems/too-many-requests.md).",
            "A queue was full. `kvorumctl top` shows who sends the requests; clients should pause before they retry."),
        RecentLargeRequests => row("Calls were refused as [too large](../problems/request-too-large.md).",
            "The client should split its request or transaction. Or raise --max-request-bytes or --max-txn-ops on all \
             members."),
        RecentTlsFailures => row("[TLS handshakes](../problems/certificates.md) failed.",
            "Correct the certificate or the settings that the reason names. The lines \"rejected connection\" in the \
             log have all addresses."),
        RecentStrangers => row("A member of [another cluster](../problems/wrong-data-directory.md) called.",
            "Another cluster takes this member for one of its own. If this one was restored alone or got a new data \
             directory, keep clients away from it, and run `kvorumctl why` with the endpoints of the others."),
        RecentArchiveFailures => row("The store of the [archive](../problems/archive-lags.md) failed.",
            "Check the store of --archive, and that the member may list, read, create and delete objects there."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTRODUCTION: &str = "\
# All causes that `why` names

[`kvorumctl why`](../problems/slow.md) gives each finding one of these causes. Their names do not change \
between versions. The finding itself has the
figures, and says what to do. [Another page](diagnosis.md) has the rules and thresholds.

| cause | meaning |
|---|---|
";

    #[test]
    fn causes_reference_page() {
        let mut page = INTRODUCTION.to_owned();
        for cause in Cause::ALL {
            page += &format!("| `{}` | {} |\n", cause.name(), entry(*cause).meaning);
        }
        kvorum_testkit::reference::compare("causes.md", &page);
    }

    /// Otherwise all findings of a circle would hide each other.
    #[test]
    fn no_cause_follows_from_itself() {
        for cause in Cause::ALL {
            let mut following = entry(*cause).consequences.to_vec();
            while let Some(next) = following.pop() {
                assert_ne!(next, *cause);
                following.extend(entry(next).consequences);
            }
        }
    }
}
