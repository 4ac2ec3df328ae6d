//! A *stranger* is a process that runs under a member's id on a disk that does not belong to the cluster: an empty one,
//! an older copy, or one of another history. It runs beside the simulated cluster, whose invariants do not apply to it.
//! Its own disk is infinitely fast. It must not follow the cluster's leader, vote or confirm anything, and it must
//! stop.

use kvorum_api::MemberId;
use kvorum_api::raftpb::{Message, MessageType};
use kvorum_cluster::verdict::{Loss, Verdict};
use kvorum_history::Violation;
use kvorum_node::DataLoss;
use kvorum_peer::Dialect;
use kvorum_replica::{ApplyBudget, MachineOutput, RaftOutput};

use super::machine::Machine;
use super::network::Envelope;
use super::timing::TICK_MILLISECONDS;
use super::{World, wire};

pub const GUARANTEE: &str = "strangers neither vote nor serve";

/// How long a stranger may run while the others have no new fault.
pub const STRANGER_MILLISECONDS_MAX: u64 = 30_000;

/// How long a stranger may serve as a cluster of its own while a member of its former cluster can reach it.
const REACHED_MILLISECONDS_MAX: u64 = 1_500;

/// Runs in place of a member, whose own process stays down.
pub struct Stranger {
    pub machine: Machine,
    inbox: Vec<Message>,
    /// It is the others whose disks were rolled back. One of them that has no leader may learn that, and must stop
    /// then.
    has_newer_data: bool,
    has_stopped_another: bool,
    is_serving: bool,
}

impl World {
    /// The machine that the network reaches at a member's address.
    pub(super) fn host(&self, place: usize) -> &Machine {
        self.strangers.get(&place).map_or(&self.machines[place], |stranger| &stranger.machine)
    }

    pub(super) fn host_mut(&mut self, place: usize) -> &mut Machine {
        self.strangers.get_mut(&place).map_or(&mut self.machines[place], |stranger| &mut stranger.machine)
    }

    /// Puts a machine whose process has started at the address of the member with its id.
    pub(super) fn add_stranger(&mut self, machine: Machine, has_newer_data: bool) -> usize {
        let place = self.machine_of(machine.id).expect("it is a member");
        self.kill(place);
        let stranger =
            Stranger { machine, inbox: Vec::new(), has_newer_data, has_stopped_another: false, is_serving: false };
        self.strangers.insert(place, stranger);
        place
    }

    /// Runs until all strangers have stopped, or can learn nothing more.
    pub(super) fn watch_strangers(&mut self) -> Result<(), Violation> {
        for _ in 0..STRANGER_MILLISECONDS_MAX / TICK_MILLISECONDS {
            if !self.tick_with_strangers()? || self.running_strangers().is_empty() {
                return Ok(());
            }
        }

        // A leader that a stranger does not know can only post its messages, and a post stops nobody.
        let leader = self.leader().map(|leader| self.machines[leader].id);
        for place in self.running_strangers() {
            if leader.is_some_and(|leader| self.strangers[&place].knows(leader)) {
                return Err(Violation::new(GUARANTEE, format!("{}, and has not stopped", self.host(place).describe())));
            }
        }
        Ok(())
    }

    /// Lets a tick pass. Returns false if the run ends here, because the strangers have prevailed in a way that the
    /// manual states.
    pub(super) fn tick_with_strangers(&mut self) -> Result<bool, Violation> {
        self.run_for(TICK_MILLISECONDS)?;
        for place in self.running_strangers() {
            let stranger = self.strangers.get_mut(&place).expect("it is listed");
            let output = stranger.step(self.now)?;
            if stranger.has_stopped_another {
                return Ok(false);
            }
            if let Some((sender, loss)) = output.data_loss {
                let verdict = self.judge_loss(place, sender, loss);
                self.judge_stranger(place, &verdict)?;
                continue;
            }

            let consensus = self.host(place).running.as_ref().expect("it runs").raft.consensus();
            if consensus.leader() == Some(consensus.id()) && !consensus.is_single_voter() {
                // Only other strangers may vote for it, which `send_from_stranger` has checked on their side.
                self.count("empty majority founded a cluster");
                return Ok(false);
            }
            self.send_from_stranger(place, output.messages)?;
            self.watch_disk(place)?;
            self.check_reached_stranger(place)?;
        }
        Ok(true)
    }

    /// Carries out the verdict on a running stranger.
    pub(super) fn judge_stranger(&mut self, place: usize, verdict: &Verdict) -> Result<(), Violation> {
        let stranger = self.strangers.get_mut(&place).expect("it is a stranger");
        match verdict {
            Verdict::Serve => stranger.is_serving = true,
            Verdict::Wait(_) => {}
            _ if stranger.is_serving && !verdict.must_outlast_restart() => {
                return Err(Violation::new(GUARANTEE, format!("it would serve again after a restart: {verdict:?}")));
            }
            _ => {
                let had_served = stranger.is_serving;
                stranger.machine.running = None;
                stranger.machine.inquiry = None;
                self.count(if had_served { "stranger stopped serving" } else { "stranger stopped" });
            }
        }
        Ok(())
    }

    /// Raft of a member of the cluster has reported lost data. That is right only beside a stranger with newer data.
    pub(super) fn handle_data_loss(
        &mut self,
        machine: usize,
        sender: MemberId,
        loss: DataLoss,
    ) -> Result<(), Violation> {
        let verdict = self.judge_loss(machine, sender, loss);
        match self.strangers.values_mut().find(|stranger| stranger.has_newer_data) {
            Some(stranger) if matches!(verdict, Verdict::Replace(Loss::EndOfLog { .. })) => {
                stranger.has_stopped_another = true;
                Ok(())
            }
            _ => {
                let id = self.machines[machine].id;
                Err(Violation::new("members keep their data", format!("member {id:x} stops: {verdict:?}")))
            }
        }
    }

    pub(super) fn send_to_stranger(&mut self, from: usize, place: usize, mut envelope: Envelope) {
        if self.network.is_blocked(self.now, from, place) || self.host(place).running.is_none() {
            return;
        }
        // The receiver dials a stream, so it gets none from a member that it does not know.
        if self.strangers[&place].knows(envelope.message.sender()) {
            self.pass_through_stream(from, place, &mut envelope);
        } else {
            wire::pass_through_post(&mut envelope);
        }
        self.strangers.get_mut(&place).expect("it is a stranger").inbox.push(envelope.message);
    }

    fn send_from_stranger(&mut self, place: usize, messages: Vec<Message>) -> Result<(), Violation> {
        let is_of_cluster = |id| self.machine_of(id).is_some_and(|machine| !self.strangers.contains_key(&machine));
        let host = self.host(place);
        let leader = host.running.as_ref().expect("it runs").raft.consensus().leader();
        let is_harmful = |message: &Message| is_of_cluster(message.recipient()) && !is_harmless(message);
        if leader.is_some_and(is_of_cluster) || messages.iter().any(is_harmful) {
            return Err(Violation::new(GUARANTEE, format!("{}; it sent {messages:?}", host.describe())));
        }

        for message in messages {
            let Some(to) = self.machine_of(message.recipient()) else { continue };
            let mut envelope = Envelope { message, sent: self.stamp(), dialect: Dialect::Kvorum };
            if self.strangers.contains_key(&to) {
                self.send_to_stranger(place, to, envelope);
            } else if self.is_awake(to) && !self.network.is_blocked(self.now, place, to) {
                self.pass_through_stream(place, to, &mut envelope);
                self.deliver(to, vec![envelope])?;
            }
        }
        Ok(())
    }

    fn check_reached_stranger(&self, place: usize) -> Result<(), Violation> {
        let stranger = &self.strangers[&place];
        let Some(inquiry) = stranger.machine.inquiry.as_ref().filter(|_| stranger.is_serving) else { return Ok(()) };
        match inquiry.reachable_since.values().min() {
            Some(since) if self.now > since + REACHED_MILLISECONDS_MAX => {
                let text =
                    format!("{}; it serves, although its cluster calls since {since}", stranger.machine.describe());
                Err(Violation::new(GUARANTEE, text))
            }
            _ => Ok(()),
        }
    }

    fn running_strangers(&self) -> Vec<usize> {
        self.strangers.iter().filter(|(_, one)| one.machine.running.is_some()).map(|(place, _)| *place).collect()
    }
}

impl Stranger {
    fn knows(&self, id: MemberId) -> bool {
        self.machine.running.as_ref().is_some_and(|running| running.reader.members().members.contains_key(&id))
    }

    /// One tick, and the messages since the last. What raft writes is durable at once, and what it commits is applied.
    fn step(&mut self, now: u64) -> Result<RaftOutput<super::Waiter>, Violation> {
        let failed = |failure: &dyn std::fmt::Display| Violation::new(GUARANTEE, failure.to_string());
        let time = self.machine.local_time(now);
        let running = self.machine.running.as_mut().expect("it has started");
        let mut output = RaftOutput::default();
        let mut stepped = running.raft.step(time, &running.shared, &mut output, |raft, output| {
            raft.campaign_if_alone();
            raft.handle_tick(time, &running.shared, None, output);
            for message in self.inbox.drain(..) {
                let is_posted = message.history.as_ref().is_some_and(|history| history.unverified());
                if output.data_loss.is_none() {
                    raft.handle_message(message, output);
                    output.data_loss.take_if(|_| is_posted);
                }
            }
        });

        while stepped.is_ok() && (running.raft.has_writes() || running.shared.has_work()) {
            let applied = running.store.apply(time, &running.shared, ApplyBudget::All, &mut MachineOutput::default());
            // The loop runs raft and the store until neither has work left.
            let _progress = applied.map_err(|failure| failed(&failure))?;
            let written = running.raft.take_writes().last().map(|write| write.persist().number);
            stepped = running.raft.step(time, &running.shared, &mut output, |raft, _| {
                written.into_iter().for_each(|number| raft.consensus_mut().handle_persisted(number));
            });
        }
        stepped.map_err(|failure| failed(&failure))?;
        Ok(output)
    }
}

/// A stranger may only ask for votes, which its short log cannot win, refuse, and tell its term.
fn is_harmless(message: &Message) -> bool {
    // This is how raft answers a leader of an earlier term.
    let confirms_nothing = message.r#type() == MessageType::MsgAppResp && message.index() == 0;
    let is_blank_candidate = message.r#type() == MessageType::MsgVote && message.log_term() == 1;
    message.reject() || message.r#type() == MessageType::MsgPreVote || is_blank_candidate || confirms_nothing
}
