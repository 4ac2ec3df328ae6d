//! So many disks go back to older copies that the other voters are no majority. The members on these copies have
//! forgotten entries and votes, and return by the steps of [`rollback::next_step`].
//!
//! The leader keeps its disk, so every committed entry survives somewhere, and all invariants of the cluster must hold
//! as if nothing had been forgotten. Each member is taken to know already that its disk is old; [`strangers`] checks
//! that it finds out.
//!
//! [`strangers`]: super::strangers

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_cluster::PeerMembers;
use kvorum_cluster::rollback::{self, Step};
use kvorum_cluster::survey::{Standing, Survey, Ticket, Witness};
use kvorum_cluster::verdict::PeerPort;
use kvorum_disk::file::SimulatedFileSystem;
use kvorum_history::Violation;
use kvorum_node::bootstrap::BOOTSTRAP_TERM;
use kvorum_store::memory::MemoryBackend;

use super::faults::Fault;
use super::machine::CLUSTER_ID;
use super::repairs::{RETURN_MILLISECONDS_MAX, ROUND_MILLISECONDS, TROUBLED_MILLISECONDS};
use super::restores::REST_MILLISECONDS;
use super::{PROGRESS_CHECK_MILLISECONDS, World};
use crate::bug::Bug;
use crate::options::one_of;

/// A machine's disk as a snapshot of its volume holds it.
struct Copy {
    disk: SimulatedFileSystem,
    backend: Arc<MemoryBackend>,
    has_received_mark: bool,
    /// The voters at that time.
    voters: Vec<MemberId>,
}

impl World {
    pub(super) fn run_with_older_copies(&mut self) -> Result<(), Violation> {
        self.begin()?;
        let mut copies = self.copy_disks_during_faults()?;
        self.run_until_steady()?;
        self.dismiss_holders()?;

        let leader = self.leader().expect("a steady cluster has a leader");
        let voters = self.roster.voters.clone();
        copies.retain(|machine, copy| {
            *machine != leader && copy.voters == voters && voters.contains(&self.machines[*machine].id)
        });
        // Some of the copies are not needed to break the quorum.
        while copies.len() > voters.len().div_ceil(2) && self.random.chance(500) {
            copies.pop_last();
        }
        if 2 * copies.len() >= voters.len() {
            let waiting = self.put_back(copies, leader)?;
            if waiting.values().flat_map(|witness| &witness.standing).any(|own| own.last.term <= BOOTSTRAP_TERM) {
                return Ok(());
            }
            self.resume_all(waiting, leader)?;
        }
        self.finish()
    }

    fn copy_disks_during_faults(&mut self) -> Result<BTreeMap<usize, Copy>, Violation> {
        let mut copies = BTreeMap::new();
        while self.now < self.options.milliseconds - PROGRESS_CHECK_MILLISECONDS {
            self.check_progress()?;
            self.run_for(PROGRESS_CHECK_MILLISECONDS)?;
            for (place, machine) in self.machines.iter().enumerate().filter(|_| self.now > 2_500) {
                if !copies.contains_key(&place) || self.random.chance(50) {
                    let copy = Copy {
                        disk: machine.disk.crash(self.random.number()),
                        backend: Arc::new(machine.backend.snapshot()),
                        has_received_mark: machine.has_received_mark,
                        voters: self.roster.voters.clone(),
                    };
                    copies.insert(place, copy);
                }
            }
        }
        Ok(copies)
    }

    /// Stops the members, and gives them the copies. Returns what each of them answers while it waits.
    fn put_back(
        &mut self,
        copies: BTreeMap<usize, Copy>,
        leader: usize,
    ) -> Result<BTreeMap<usize, Witness>, Violation> {
        let members = self.running(leader).reader.members().members.values().cloned().collect();
        let cluster = PeerMembers { cluster_id: CLUSTER_ID, members, ..PeerMembers::default() };
        self.disturb(self.now);
        copies.keys().for_each(|machine| self.take_out(*machine));
        // The leader syncs what the others had helped it to commit, and messages of the stopped members arrive.
        self.run_for(REST_MILLISECONDS)?;

        let mut waiting = BTreeMap::new();
        for (place, Copy { disk, backend, has_received_mark, .. }) in copies {
            let machine = &mut self.machines[place];
            (machine.disk, machine.backend, machine.has_received_mark) = (disk, backend, has_received_mark);
            self.invariants.durable_first.forget(machine.id);

            let booted = machine.boot(self.now, self.random.number(), &self.options);
            booted.map_err(|reason| Violation::new("members restart", reason))?;
            let running = machine.running.take().expect("it has started");
            let standing =
                Standing { ticket: Some(Ticket(machine.id.0)), ..Standing::of_consensus(running.raft.consensus()) };
            waiting.insert(place, Witness { cluster: cluster.clone(), is_current: false, standing: Some(standing) });
        }
        Ok(waiting)
    }

    fn resume_all(&mut self, mut waiting: BTreeMap<usize, Witness>, keeper: usize) -> Result<(), Violation> {
        let committed = self.invariants.committed_kept.last();
        self.wake_clients();
        if self.random.chance(500) {
            self.inject(Fault::Isolation, keeper)?;
        }

        let began = self.now;
        let fault_chance = one_of(&mut self.random, &[0, 100, 300]);
        while !waiting.is_empty() {
            if self.now > began + TROUBLED_MILLISECONDS + RETURN_MILLISECONDS_MAX {
                return Err(Violation::new("older copies resume", format!("they still wait: {waiting:?}")));
            }
            self.trouble_a_member(if self.now < began + TROUBLED_MILLISECONDS { fault_chance } else { 0 })?;

            let machine = one_of(&mut self.random, &waiting.keys().copied().collect::<Vec<_>>());
            let mut survey = self.survey(machine, &waiting)?;
            let Witness { mut cluster, standing, .. } = waiting[&machine].clone();
            let own = standing.expect("it runs Kvorum");
            if self.has(Bug::SilentVoterIgnored) {
                forget_silent_members(own.member_id, &mut cluster, &mut survey);
            }

            let port = PeerPort { listened: Duration::from_millis(self.now - began), ..PeerPort::default() };
            match rollback::next_step(&own, &cluster, &survey, &port) {
                Step::Wait(_) => self.count("older copy waits"),
                Step::Replace | Step::StayOut => {
                    return Err(Violation::new("older copies resume", format!("not {own:?}")));
                }
                Step::Resume(resumption) if resumption.newest.index < committed => {
                    let text = format!("{own:?} resumes with {resumption:?}, but entry {committed} was committed");
                    return Err(Violation::new("the newest copy is chosen", text));
                }
                Step::Resume(resumption) => {
                    waiting.remove(&machine);
                    self.machines[machine].resumption = Some(resumption);
                    self.machines[machine].is_removed = false;
                    self.boot(machine)?;
                    // The newest log is out of reach just when the older ones could elect one of their own.
                    if waiting.is_empty() && self.random.chance(500) {
                        self.inject(Fault::Isolation, keeper)?;
                    }
                }
            }
            let pause = self.random.below(ROUND_MILLISECONDS);
            self.run_for(pause)?;
        }
        self.count("older copies resumed");
        self.disturb(self.now + ROUND_MILLISECONDS);
        Ok(())
    }
}

fn forget_silent_members(own: MemberId, cluster: &mut PeerMembers, survey: &mut Survey) {
    let standings = survey.0.values().flat_map(|witness| &witness.standing);
    let answering: Vec<MemberId> = standings.map(|standing| standing.member_id).chain([own]).collect();
    // A member that hears nobody would take itself for the only voter, which never resumes.
    if answering.len() > 1 {
        for list in survey.0.values_mut().map(|witness| &mut witness.cluster).chain([cluster]) {
            list.members.retain(|member| answering.contains(&member.id));
        }
    }
}
