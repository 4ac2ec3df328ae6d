//! An operator runs `kvorumutl recover` at one member, rightly or not. Each other member is dead, cut off, reachable,
//! or runs but rejects the survivor's requests, as with an expired certificate. Clients keep writing where they can.
//!
//! The run ends with the decisions: that of the survivor, and that of each running member which then hears of its
//! removal. The invariants know only one history, so the recovered cluster only applies its log.

use kvorum_api::etcdserverpb::InternalRaftRequest;
use kvorum_api::raftpb::EntryType;
use kvorum_api::{Fork, HistoryName, Position};
use kvorum_cluster::forced;
use kvorum_cluster::lost_majority::seats;
use kvorum_history::Violation;
use kvorum_node::LogEntry;
use kvorum_replica::RemovalNotice;
use kvorum_start::reading::Contents;
use kvorum_start::recover_request::{RecoverOrder, RecoverRequest};
use prost::Message as _;

use super::machine::consistent_index;
use super::repairs::RETURN_MILLISECONDS_MAX;
use super::restores::REST_MILLISECONDS;
use super::revisions::calendar;
use super::{PROGRESS_CHECK_MILLISECONDS, World};
use crate::bug::Bug;
use crate::options::one_of;

/// Longer than any run.
pub(super) const FOR_GOOD: u64 = u64::MAX / 4;

/// The longest time between the loss of contact and the command.
const OUTAGE_MILLISECONDS_MAX: u64 = 6_000;

/// The name of the recovered cluster's history.
const RECOVERED: HistoryName = HistoryName(0xf02c);

/// The operator's command, and what has become of it.
pub struct Recovery {
    pub survivor: usize,
    /// `None` once the survivor has decided.
    pub request: Option<RecoverRequest>,
    has_obeyed: bool,
    /// Set if the survivor has obeyed, and has left members behind.
    fork: Option<Fork>,
}

/// How a member looks to the survivor.
#[derive(Clone, Copy)]
enum Peer {
    Dead,
    CutOff,
    Rejecting,
    Reachable,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Restart {
    None,
    Clean,
    AfterCrash,
}

impl World {
    pub(super) fn run_with_lost_majority(&mut self) -> Result<(), Violation> {
        self.begin()?;
        self.finish()?;
        self.run_for(REST_MILLISECONDS)?;

        let members = self.members();
        let survivor = one_of(&mut self.random, &members);
        if self.random.chance(600) {
            self.wake_clients();
            let lead = self.random.below(REST_MILLISECONDS);
            self.run_for(lead)?;
        }
        self.lose_contact(survivor);
        let outage = self.random.below(OUTAGE_MILLISECONDS_MAX);
        self.run_for(outage)?;

        let Some(fork) = self.order_recovery(survivor)? else { return Ok(()) };
        let running: Vec<usize> = (0..self.machines.len()).filter(|machine| self.is_awake(*machine)).collect();
        running.into_iter().try_for_each(|machine| self.tell_of_removal(machine, fork))
    }

    fn lose_contact(&mut self, survivor: usize) {
        use Peer::*;
        self.disturb(FOR_GOOD);
        self.impair_all(FOR_GOOD);

        let kinds: &[Peer] =
            one_of(&mut self.random, &[&[CutOff], &[CutOff, Dead, Dead, Reachable], &[CutOff, Dead, Rejecting]]);
        for other in self.members().into_iter().filter(|other| *other != survivor) {
            match one_of(&mut self.random, kinds) {
                Dead => self.take_out(other),
                Reachable => {}
                kind @ (CutOff | Rejecting) => {
                    for (from, to) in [(survivor, other), (other, survivor)] {
                        let link = self.network.link(from, to);
                        (link.cut_until, link.rejects) = (FOR_GOOD, matches!(kind, Rejecting));
                        link.break_streams(FOR_GOOD);
                    }
                }
            }
        }
    }

    /// Restarts the survivor with the order, as a running member does. Returns the fork if it obeys.
    fn order_recovery(&mut self, survivor: usize) -> Result<Option<Fork>, Violation> {
        self.kill(survivor);
        let Some(Contents::Sound(data)) = self.read_disk(survivor, true).contents else { return Ok(None) };
        let order = Some(RecoverOrder { last: data.last, copy_unix_seconds: None });
        let request = Some(RecoverRequest { nonce: 0, order, is_abandoned: false });
        self.recovery = Some(Recovery { survivor, request, has_obeyed: false, fork: None });
        self.boot(survivor)?;

        let deadline = self.now + RETURN_MILLISECONDS_MAX;
        while self.recovery.as_ref().is_some_and(|recovery| recovery.request.is_some()) {
            if self.now > deadline {
                return Err(Violation::new("recover answers", self.machines[survivor].describe()));
            }
            self.run_for(PROGRESS_CHECK_MILLISECONDS)?;
        }
        Ok(self.recovery.as_ref().and_then(|recovery| recovery.fork))
    }

    /// The survivor has replied with a veto.
    pub(super) fn end_refused_recovery(&mut self) {
        self.count("recovery refused");
        self.recovery.as_mut().expect("only an order gets a reply").request = None;
    }

    /// The survivor's start has decided to continue alone.
    pub(super) fn recover(&mut self, survivor: usize) -> Result<(), Violation> {
        let judged = self.judged_log(survivor);
        let running: Vec<usize> = (0..self.machines.len()).filter(|other| self.is_awake(*other)).collect();
        for other in running {
            // A reachable member may receive entries after it has answered, but not from a quorum.
            let is_newer = judged.data.last.is_older_than(self.committed_at(other));
            let is_cut_off = self.network.is_blocked(self.now, survivor, other);
            let is_listed = judged.data.members.contains_key(&self.machines[other].id);
            if is_listed && (self.network.link(survivor, other).rejects || (is_newer && !is_cut_off)) {
                let text = format!("the survivor goes on alone, but {}", self.machines[other].describe());
                return Err(Violation::new("only silent members are given up", text));
            }
        }

        let host = &self.machines[survivor];
        let learners = seats(judged.data.members.values(), host.id);
        let forced = forced::force(judged.log, consistent_index(&host.backend), host.id, &learners, calendar(self.now));
        let forced = forced.map_err(|error| Violation::new("members restart", error.to_string()))?;
        self.check_forced_revisions(survivor, &forced)?;
        let fork =
            forced.shared.map(|shared| Fork { history: RECOVERED, parent: None, shared, shared_with_all: shared });
        self.recovery = Some(Recovery { survivor, request: None, has_obeyed: true, fork });
        self.count("recovered");
        self.kill(survivor);
        Ok(())
    }

    /// Whether the machine has left the simulated history, and so must not start again.
    pub(super) fn has_recovered(&self, machine: usize) -> bool {
        self.recovery.as_ref().is_some_and(|recovery| recovery.survivor == machine && recovery.has_obeyed)
    }

    /// The network has healed, and the recovered member rejects a connection of this one, which may have restarted.
    fn tell_of_removal(&mut self, machine: usize, fork: Fork) -> Result<(), Violation> {
        let known_commit = self.committed_at(machine).index;
        let restart = one_of(&mut self.random, &[Restart::None, Restart::Clean, Restart::AfterCrash]);
        if restart == Restart::Clean {
            self.machines[machine].save_history();
        }
        if restart != Restart::None {
            self.kill(machine);
            self.boot(machine)?;
        }

        let Some(running) = self.machines[machine].running.as_ref() else { return Ok(()) };
        let is_lacking = |entry: &&LogEntry| fork.lacks(None, entry.position()) && is_client_write(entry);
        let first_write = running.log.values().find(is_lacking).map(|entry| entry.index);
        let has_committed_write = first_write.is_some_and(|index| index <= known_commit);
        // The entries before a snapshot are unknown, and so are the applied ones just before a crash.
        let may_have_write = first_write.is_some()
            || fork.lacks(None, running.log_begins)
            || running.raft.has_writes()
            || restart == Restart::AfterCrash;

        let id = self.machines[machine].id;
        let fork = (!self.has(Bug::SplitBrainGivesWay)).then_some(fork);
        let gives_way = self.running(machine).raft.handle_removal_notice(id, fork) == RemovalNotice::Removed;
        self.count(if gives_way { "gives way to a recovery" } else { "split brain" });
        match gives_way {
            true if has_committed_write => Err(Violation::new("later writes stay", self.machines[machine].describe())),
            false if !may_have_write => Err(Violation::new("others rejoin", self.machines[machine].describe())),
            _ => Ok(()),
        }
    }

    fn committed_at(&self, machine: usize) -> Position {
        let consensus = self.machines[machine].running.as_ref().expect("it runs").raft.consensus();
        let index = consensus.commit_index();
        Position { index, term: consensus.term_of_entry(index).unwrap_or_default() }
    }
}

/// Whether the entry has one of the changes that only the simulated clients make.
fn is_client_write(entry: &LogEntry) -> bool {
    let request = InternalRaftRequest::decode(entry.data.clone()).ok().filter(|_| entry.kind == EntryType::EntryNormal);
    request.is_some_and(|request| {
        let InternalRaftRequest { put, delete_range, txn, lease_grant, .. } = request;
        put.is_some() || delete_range.is_some() || txn.is_some() || lease_grant.is_some()
    })
}
