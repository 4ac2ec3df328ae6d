//! Detects stages of the write path that make no progress. The results feed health checks, make a stalled leader resign
//! (`handover`), and end the watches of a member that its cluster has left behind.

use std::time::Duration;

use kvorum_api::{LogIndex, MemberId};
use kvorum_base::clock::MemberTime;
use kvorum_node::{Consensus, Role};

use crate::ReplicaConfig;

/// Why a member cannot take writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stuck {
    Log,
    Commit,
    Apply,
    Proposals,
    Database,
}

impl std::fmt::Display for Stuck {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Log => "the disk does not complete a write to the write-ahead log",
            Self::Commit => "no majority of the members stores new entries; check their disks and connections",
            Self::Apply => "committed entries are not applied; check the disk of the database",
            Self::Proposals => "writes wait for a leadership transfer, or for the removal of this member",
            Self::Database => "writes or a member that lags behind wait for a commit of the database; check its disk",
        })
    }
}

/// How long a stage has had work and stayed at the same position.
#[derive(Default)]
struct Stall<Position> {
    position: Option<Position>,
    lasted: Duration,
}

impl<Position: PartialEq> Stall<Position> {
    /// Records the stage's position at a tick, `passed` after the previous tick. `position` is `None` while the stage
    /// has no work.
    fn observe(&mut self, position: Option<Position>, passed: Duration) {
        let is_stalled = position.is_some() && position == self.position;
        *self = Self { position, lasted: if is_stalled { self.lasted + passed } else { Duration::ZERO } };
    }
}

#[derive(Default)]
pub(crate) struct Stalls {
    last_tick: MemberTime,
    /// This member leads and takes proposals.
    pub(crate) leads: bool,
    log: Stall<u64>,
    commit: Stall<LogIndex>,
    apply: Stall<LogIndex>,
    proposals: Stall<MemberId>,
    /// How long applying has been stalled while this member leads.
    leader_apply: Stall<LogIndex>,
    /// The number of the database commit that is running, if any.
    pub(crate) database_commit: Option<u64>,
    /// Too many applied changes wait for the next database commit, so new writes are held back.
    pub(crate) is_database_full: bool,
    /// How long writes have been held back by the same database commit.
    backlog: Stall<u64>,
    /// How long a follower's snapshot has waited for the same database commit. The leader exports its database only
    /// after the running commit.
    export: Stall<u64>,
    /// The commit index in the leader's last append. It is recorded here because a follower whose disk or store is too
    /// far behind drops the append before raft sees it.
    pub(crate) leader_commit: LogIndex,
    /// How long this member has applied nothing while the cluster has committed entries that are not on its disk.
    lag: Stall<LogIndex>,
}

impl Stalls {
    /// Updates the stall time of every stage. Called at every tick.
    pub(crate) fn observe(
        &mut self,
        now: MemberTime,
        consensus: &Consensus,
        can_propose: bool,
        config: &ReplicaConfig,
    ) {
        // Cap the time at the longest possible heartbeat interval: a pause of the whole process says nothing about the
        // disk.
        let passed = (now - self.last_tick).min(config.election_timeout / 5);
        self.last_tick = now;

        self.leads = consensus.role() == Role::Leader && can_propose;
        let commit = consensus.commit_index();
        let applying = Some(consensus.applied_index()).filter(|applied| *applied < commit);

        self.log.observe(consensus.oldest_unpersisted(), passed);
        self.commit.observe((commit < consensus.last_index()).then_some(commit), passed);
        self.apply.observe(applying, passed);
        self.proposals.observe(consensus.leader().filter(|_| !can_propose), passed);
        self.leader_apply.observe(applying.filter(|_| self.leads), passed);
        self.backlog.observe(self.is_database_full.then(|| self.database_commit.unwrap_or(u64::MAX)), passed);
        let is_wanted = |_: &u64| self.leads && consensus.progress().iter().any(|peer| peer.in_snapshot);
        self.export.observe(self.database_commit.filter(is_wanted), passed);
        let lacks_entries = consensus.persisted_index() < commit.max(self.leader_commit);
        self.lag.observe(lacks_entries.then(|| consensus.applied_index()), passed);
    }

    /// Whether this member's disk is stuck, and it has applied nothing for a request timeout while the cluster went on.
    ///
    /// A majority has stored every committed entry, so this is never true for a majority: not for a lone member, and
    /// not when all disks stall. An entry that takes long to apply, or a database that takes long to arrive, does not
    /// count as a stuck disk.
    pub(crate) fn is_left_behind(&self, config: &ReplicaConfig) -> bool {
        self.lag.lasted >= config.request_timeout && matches!(self.stuck(config), Some(Stuck::Log | Stuck::Database))
    }

    pub(crate) fn stuck(&self, config: &ReplicaConfig) -> Option<Stuck> {
        let timeout = config.request_timeout;
        let stages = [
            (self.log.lasted, timeout / 2, Stuck::Log),
            (self.backlog.lasted, timeout / 2, Stuck::Database),
            (self.commit.lasted, timeout / 2, Stuck::Commit),
            // Applying gets more time, because a single large entry can take seconds.
            (self.apply.lasted, timeout, Stuck::Apply),
            (self.proposals.lasted, timeout / 2, Stuck::Proposals),
        ];
        first_stuck(&stages, Duration::ZERO)
    }

    /// The leader's own stage that has stalled long enough to justify resigning: for `stall_duration_min`, and for
    /// longer than that stage may normally take. `None` unless this member leads and takes proposals.
    pub(crate) fn of_leader(&self, stall_duration_min: Duration, config: &ReplicaConfig) -> Option<Stuck> {
        let timeout = config.request_timeout;
        let stages = [
            (self.log.lasted, Duration::ZERO, Stuck::Log),
            (self.backlog.lasted, timeout / 2, Stuck::Database),
            (self.export.lasted, timeout, Stuck::Database),
            (self.leader_apply.lasted, 2 * timeout, Stuck::Apply),
        ];
        first_stuck(&stages, stall_duration_min).filter(|_| self.leads)
    }
}

fn first_stuck(stages: &[(Duration, Duration, Stuck)], stall_duration_min: Duration) -> Option<Stuck> {
    stages.iter().find(|(lasted, limit, _)| *lasted >= stall_duration_min.max(*limit)).map(|(.., stuck)| *stuck)
}
