//! What the start of a member changes on its disk, and proposes to its cluster, when it gets lost data back. The member
//! may crash after each change, and its proposals arrive late and twice.

use std::collections::BTreeSet;
use std::sync::Arc;

use kvorum_api::{LogIndex, MemberId, raftpb};
use kvorum_cluster::StartupDisk;
use kvorum_cluster::reconfiguration::remove_change;
use kvorum_cluster::repair::{self, Proposal, RepairNote, Replacement, Stage};
use kvorum_cluster::successor::promotes_itself;
use kvorum_cluster::survey::Survey;
use kvorum_history::Violation;
use kvorum_peer::Dialect;
use kvorum_start::actions::{Delivery, Letter};
use kvorum_start::changes::Change;
use kvorum_start::notes;
use kvorum_store::backend::Bucket;
use kvorum_store::memory::MemoryBackend;

use super::faults::Fault;
use super::machine::{CALENDAR_START, CLUSTER_ID, Machine};
use super::network::Envelope;
use super::{Event, World};
use crate::bug::Bug;
use crate::options::Ending;

/// For how long faults hit the other members during a scripted ending, and how long that ending may take after that.
pub const TROUBLED_MILLISECONDS: u64 = 8_000;
pub const RETURN_MILLISECONDS_MAX: u64 = 60_000;

/// The pause between two rounds of questions, as in the server.
pub const ROUND_MILLISECONDS: u64 = kvorum_start::machine::ROUND_INTERVAL.as_millis() as u64;

/// How often, in thousandths, a proposal arrives a second time, and how much later.
const REPEAT_CHANCE: u64 = 500;
const REPEAT_MILLISECONDS_MAX: u64 = 5_000;

/// How often, in thousandths, the power fails just after a change.
const CRASH_CHANCE: u64 = 100;

/// What the checks of repairs remember.
#[derive(Default)]
pub struct Repairs {
    /// The members whose removal an operator or their own repair has asked for.
    pub may_be_removed: BTreeSet<MemberId>,
    /// The calendar is this many days ahead, because a member repairs itself only once a day.
    pub days_ahead: u64,
    /// The last committed entry when several disks went back to older copies.
    pub committed_before_copies: LogIndex,
    /// The machine whose files may be the only copy of a committed entry.
    pub only_good_copy: Option<usize>,
}

impl World {
    pub(super) fn run_with_repairs(&mut self) -> Result<(), Violation> {
        match self.options.ending() {
            Ending::OlderCopies => self.run_with_older_copies(),
            Ending::BadDisks => self.run_with_bad_disks(),
            Ending::OnlyGoodCopy => self.run_with_only_good_copy(),
            Ending::LostMajority => self.run_with_lost_majority(),
            Ending::UnpublishedVoter => self.run_with_unpublished_voter(),
        }
    }

    pub(super) fn unix_seconds(&self) -> u64 {
        (CALENDAR_START + self.now) / 1_000 + self.repairs.days_ahead * 24 * 3_600
    }

    pub(super) fn count_wait(&mut self, machine: usize) {
        let host = &self.machines[machine];
        let start = host.inquiry.as_ref().and_then(|inquiry| inquiry.start.as_ref()).expect("it is starting");
        self.count(match start.startup_disk() {
            _ if host.has_lost_disk => "lost disk waits",
            StartupDisk::OlderCopy { .. } => "older copy waits",
            _ if start.loss().is_some() => "repair waits",
            _ => "first start waits",
        });
    }

    /// Checks a change, and makes it. The process may be gone afterwards.
    pub(super) fn make_change(&mut self, machine: usize, change: &Change) -> Result<(), Violation> {
        self.trace("start changes files", machine, 0);
        match change {
            Change::NoteCluster | Change::KeepCopy { .. } => {}
            Change::Reply(..) => self.end_refused_recovery(),
            _ if self.repairs.only_good_copy == Some(machine) => {
                let text = format!("member {:x} gives up its files: {change:?}", self.machines[machine].id);
                return Err(Violation::new("the only good copy stays", text));
            }
            Change::SaveRepair(RepairNote { pending: Some(replacement), .. })
                if replacement.stage == Stage::Removing =>
            {
                if self.has(Bug::OldIdReused) {
                    return self.join_under_old_id(machine);
                }
                self.begin_replacement(machine, replacement)?;
            }
            Change::SaveRepair(_) => {}
            Change::MoveDatabase(_) => {
                self.count("database rebuilt");
                self.machines[machine].lose_database();
            }
            Change::MoveMember(note) => self.move_files(machine, note.pending.as_ref().expect("the repair goes on"))?,
            Change::Resume(resumption) => self.check_resumption(machine, resumption)?,
        }

        if let Err(error) = change.make(&self.machines[machine].files()) {
            return self.handle_failed_start(machine, &error.to_string());
        }
        self.machines[machine].has_noted_cluster |= *change == Change::NoteCluster;
        if !self.is_calm && self.random.chance(CRASH_CHANCE) {
            self.lose_power(machine);
        } else if matches!(change, Change::MoveMember(_)) {
            self.mount_late_volume(machine);
        }
        Ok(())
    }

    fn begin_replacement(&mut self, machine: usize, replacement: &Replacement) -> Result<(), Violation> {
        self.repairs.may_be_removed.insert(self.machines[machine].id);
        // The leader needs a machine to send to as soon as it has added the new member.
        if self.machine_of(replacement.new_id).is_none() {
            let address = self.machines[machine].address;
            let new = Machine::new(replacement.new_id, &[], &mut self.random, &self.options);
            self.machines.push(Machine { address, is_removed: true, ..new });
        }
        if self.has(Bug::FilesMovedBeforeRemoval) { self.move_files(machine, replacement) } else { Ok(()) }
    }

    fn move_files(&mut self, machine: usize, replacement: &Replacement) -> Result<(), Violation> {
        if self.roster.ids().any(|id| id == replacement.old_id) {
            let text = format!("member {:x} moves its files aside, but is not removed", replacement.old_id);
            return Err(Violation::new("files stay until the removal", text));
        }
        self.machines[machine].lose_database();
        Ok(())
    }

    fn join_under_old_id(&mut self, machine: usize) -> Result<(), Violation> {
        let old = &mut self.machines[machine];
        let (id, start, inquiry) = (old.id, old.start, old.inquiry.take());
        self.machines[machine] = Machine { start, inquiry, ..Machine::new(id, &[], &mut self.random, &self.options) };
        self.start_member(machine)
    }

    /// Checks that the members which are not among `members` any more were meant to go.
    pub(super) fn check_removals(&self, members: &raftpb::ConfState) -> Result<(), Violation> {
        let remains = |id: &MemberId| members.voters.contains(&id.0) || members.learners.contains(&id.0);
        match self.roster.ids().find(|id| !remains(id) && !self.repairs.may_be_removed.contains(id)) {
            Some(id) => Err(Violation::new("a repair removes only its old id", format!("member {id:x} is removed"))),
            None => Ok(()),
        }
    }

    pub(super) fn send_letter(&mut self, from: usize, letter: &Letter) -> Delivery {
        let to = self.machine_of(letter.recipient.id).expect("it has answered");
        if !self.is_awake(to) || self.network.is_blocked(self.now, from, to) {
            return Delivery::Failed("no answer".to_owned());
        }
        if self.knows_as_removed(to, letter.message.sender()) {
            return Delivery::SenderRemoved;
        }

        self.trace("start proposes", to, letter.message.from());
        self.post_message(from, letter.message.clone(), ROUND_MILLISECONDS);
        if !self.is_calm && self.random.chance(REPEAT_CHANCE) {
            let repeated = self.plant_in_repetition(from, letter);
            self.post_message(from, repeated, REPEAT_MILLISECONDS_MAX);
            self.disturb(self.now + REPEAT_MILLISECONDS_MAX);
        }
        Delivery::Taken
    }

    fn plant_in_repetition(&self, from: usize, letter: &Letter) -> raftpb::Message {
        let pending = notes::repair(&self.machines[from].files()).ok().flatten().and_then(|note| note.pending);
        match pending.filter(|pending| pending.stage == Stage::Removing && self.has(Bug::RemovalNamesPeerUrl)) {
            Some(Replacement { cluster_id, new_id, .. }) => {
                Proposal { cluster_id, recipient: letter.recipient.clone(), change: remove_change(new_id) }.to_message()
            }
            None => letter.message.clone(),
        }
    }

    /// Posts a raft message that does not come from raft, to a member that has answered a survey.
    pub(super) fn post_message(&mut self, from: usize, message: raftpb::Message, delay_max: u64) {
        let to = self.machine_of(message.recipient()).expect("it has answered");
        let envelope = Envelope { message, sent: self.stamp(), dialect: Dialect::Kvorum };
        self.post(from, to, envelope, 1, delay_max);
    }

    /// Lets a learner that a repair has added ask for its promotion, once it has caught up.
    pub(super) fn ask_for_promotion(&mut self, machine: usize) {
        let id = self.machines[machine].id;
        if !promotes_itself(id) || !self.roster.learners.contains(&id) || self.machines[machine].running.is_none() {
            return;
        }
        let index = self.running(machine).raft.consensus().commit_index();
        if !self.has_read(machine, index) {
            return;
        }

        let peers = (0..self.machines.len()).filter(|peer| !self.network.is_blocked(self.now, machine, *peer));
        let answer =
            |peer: usize| Some((self.machines[peer].peer_url(), self.witness_at(peer, self.has_read(peer, index))?));
        if let Ok(proposal) = repair::promotion(CLUSTER_ID, id, &Survey(peers.filter_map(answer).collect())) {
            self.post_message(machine, proposal.to_message(), ROUND_MILLISECONDS);
        }
    }

    /// Verifies a database that a member is about to send. A member that finds damage withdraws, and hands over.
    pub(super) fn verify_database(&mut self, machine: usize, contents: &MemoryBackend) -> bool {
        let is_damaged_now = self.bad_disk.as_mut().is_some_and(|bad| std::mem::take(&mut bad.damages_donor));
        self.machines[machine].has_damage |= is_damaged_now;
        if !self.machines[machine].has_damage {
            return true;
        }
        if self.has(Bug::DonorDoesNotVerify) {
            if let Some((key, mut value)) = contents.records(Bucket::Key).pop() {
                *value.last_mut().expect("no revision is empty") ^= 1;
                contents.put(Bucket::Key, &key, &value);
            }
            return true;
        }

        self.count("donor finds damage");
        self.machines[machine].has_withdrawn = true;
        self.after(0, Event::Fault { fault: Fault::Transfer, machine });
        false
    }
}

impl Machine {
    /// Leaves the machine with an empty database. The simulated database is no file that a repair could move.
    pub(super) fn lose_database(&mut self) {
        (self.backend, self.has_bad_database, self.has_received_mark) = (Arc::default(), false, false);
    }
}
