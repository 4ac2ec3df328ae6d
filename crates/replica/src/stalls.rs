//! Notices stages of a write that make no progress. Heartbeats never wait for the disk or the store, so raft itself would
//! keep a leader that can use neither.

use bytes::Bytes;
use kvorum_node::{Consensus, PeerProgress, Role};

use crate::ReplicaConfig;

/// Why a member cannot take writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stuck {
    Log,
    Commit,
    Apply,
    Proposals,
    /// Only a reason to hand over: writes do not wait for commits of the database.
    Database,
}

impl std::fmt::Display for Stuck {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Log => "the disk does not complete a write to the write-ahead log",
            Self::Commit => "no majority of the members stores new entries; check their disks and connections",
            Self::Apply => "committed entries are not applied; check the disk of the database",
            Self::Proposals => "writes wait for a leadership transfer, or for the removal of this member",
            Self::Database => "a member that lags behind needs the database, and its disk does not complete a commit",
        })
    }
}

/// How long a stage has had work and stayed at the same position.
#[derive(Default)]
struct Stall {
    position: Option<u64>,
    milliseconds: u64,
}

impl Stall {
    /// `position` is `None` while there is no work.
    fn observe(&mut self, position: Option<u64>, passed: u64) {
        let is_stalled = position.is_some() && position == self.position;
        *self = Self { position, milliseconds: if is_stalled { self.milliseconds + passed } else { 0 } };
    }
}

#[derive(Default)]
pub(crate) struct Stalls {
    last_tick: u64,
    log: Stall,
    /// The last round of heartbeats that began while the log made progress.
    round_before_stall: u64,
    commit: Stall,
    apply: Stall,
    proposals: Stall,
    /// This member leads, and a majority without it could store entries that its own disk has not.
    overtaken: Stall,
    /// Like `apply`, while this member leads.
    leader_apply: Stall,
    /// Renewals wait for entries that the others have committed quickly, and that this leader's disk has not stored.
    renewals: Stall,
    /// Until this time the disks of the others count as slow, because a commit was.
    others_slow_until: u64,
    /// The number of the database's commit that is running.
    pub(crate) database_commit: Option<u64>,
    /// This member leads, and a peer needs its database, which is exported only after that commit.
    database: Stall,
}

impl Stalls {
    /// Called at every tick. `awaited` is the lowest index that renewals wait for.
    pub(crate) fn observe(
        &mut self,
        now: u64,
        consensus: &Consensus,
        can_propose: bool,
        awaited: Option<u64>,
        config: &ReplicaConfig,
    ) {
        let timeout = config.election_timeout_milliseconds;
        // No heartbeat interval is longer. Time in which the whole process did not run says nothing about its disk.
        let passed = now.saturating_sub(self.last_tick).min(timeout / 5);
        self.last_tick = now;
        let (commit, applied) = (consensus.commit_index(), consensus.applied_index());
        let (writing, applying) = (consensus.oldest_unpersisted(), (applied < commit).then_some(applied));
        self.log.observe(writing, passed);
        if self.log.milliseconds == 0 {
            self.round_before_stall = consensus.current_round();
        }
        self.commit.observe((commit < consensus.last_index()).then_some(commit), passed);
        self.apply.observe(applying, passed);
        self.proposals.observe(Some(consensus.leader()).filter(|leader| *leader != 0 && !can_propose), passed);
        let leads = consensus.role() == Role::Leader && can_propose;
        self.overtaken.observe(writing.filter(|_| leads && is_overtaken(consensus, self.round_before_stall)), passed);
        self.leader_apply.observe(applying.filter(|_| leads), passed);
        if self.commit.milliseconds >= timeout / 4 {
            self.others_slow_until = now + 2 * timeout;
        }
        let unstored = awaited.filter(|index| (consensus.persisted_index() + 1..=commit).contains(index));
        self.renewals.observe(unstored.filter(|_| leads && now >= self.others_slow_until), passed);
        let is_wanted = |_: &u64| leads && consensus.progress().iter().any(|peer| peer.in_snapshot);
        self.database.observe(self.database_commit.filter(is_wanted), passed);
    }

    pub(crate) fn stuck(&self, config: &ReplicaConfig) -> Option<Stuck> {
        let timeout = config.request_timeout_milliseconds;
        let stages = [
            (&self.log, timeout / 2, Stuck::Log),
            (&self.commit, timeout / 2, Stuck::Commit),
            // A single large entry takes seconds.
            (&self.apply, timeout, Stuck::Apply),
            (&self.proposals, timeout / 2, Stuck::Proposals),
        ];
        stages.into_iter().find(|(stall, limit, _)| stall.milliseconds >= *limit).map(|(.., stuck)| stuck)
    }

    /// On a leader: begins a transfer of leadership if others can do what this member cannot. Returns the successor and
    /// the reason.
    pub(crate) fn hand_over(&self, consensus: &mut Consensus, config: &ReplicaConfig) -> Option<(u64, Stuck)> {
        let timeout = config.election_timeout_milliseconds;
        if self.log.milliseconds >= timeout / 2 && consensus.persisted_index() == consensus.last_index() {
            // The stalled write has no entries. An empty one shows whether the disks of the others work.
            consensus.propose(std::iter::once(Bytes::new()));
        }
        // Renewals that wait hold up the later ones of their streams, and the shortest lease has less than an election
        // timeout to spare.
        let reason = if self.overtaken.milliseconds >= timeout || self.renewals.milliseconds >= timeout / 2 {
            Stuck::Log
        } else if self.leader_apply.milliseconds >= 2 * config.request_timeout_milliseconds {
            Stuck::Apply
        } else if self.database.milliseconds >= config.request_timeout_milliseconds {
            Stuck::Database
        } else {
            return None;
        };
        let successor = successor(consensus)?;
        consensus.transfer_leader(successor);
        Some((successor, reason))
    }
}

/// Whether a majority has stored entries that this leader has not, or would have if the leader's disk worked: a voter
/// that lags gets old entries or a database from that disk, and another leader could send them instead. Such a
/// voter counts if it has answered a heartbeat after `round`.
fn is_overtaken(consensus: &Consensus, round: u64) -> bool {
    let persisted = consensus.persisted_index();
    if persisted < consensus.commit_index() {
        return true;
    }
    let mut voters = consensus.progress();
    voters.retain(|peer| !peer.is_learner);
    let is_ahead = |peer: &PeerProgress| peer.member_id != consensus.id() && peer.matched > persisted;
    let able = voters.iter().filter(|peer| is_ahead(peer) || (peer.needs_leaders_disk && peer.answered_round > round));
    voters.iter().any(is_ahead) && able.count() > voters.len() / 2
}

/// The other voter with the longest log; of several, the one that answered last.
pub(crate) fn successor(consensus: &Consensus) -> Option<u64> {
    let others = consensus.progress().into_iter().filter(|peer| !peer.is_learner && peer.member_id != consensus.id());
    others.max_by_key(|peer| (peer.matched, peer.answered_round)).map(|peer| peer.member_id)
}
