//! Questions at other members' peer ports, and their calls at one's own. All of them travel over the simulated links,
//! so a peer may be silent although it has the data, and the answers of one round need not fit together.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::LogIndex;
use kvorum_cluster::StartupDisk;
use kvorum_cluster::survey::{Report, Standing, Survey, Ticket, Witness};
use kvorum_cluster::verdict::{Answer, Caller, PeerPort};
use kvorum_history::Violation;
use kvorum_start::actions::{Heard, Questions};
use kvorum_store::Membership;

use super::inquiry_state::{Inquiry, PeerAnswer, Round};
use super::machine::CLUSTER_ID;
use super::{Event, World};
use crate::bug::Bug;

/// As in the server: how long a caller is remembered.
const CALLER_MILLISECONDS_MAX: u64 = 3_000;

/// How long a peer tries the linearizable read of a survey, and how often it looks whether that has succeeded.
const READ_MILLISECONDS_MAX: u64 = 2_000;
const READ_CHECK_MILLISECONDS: u64 = 10;

/// What happens to an inquiry. `peer` is a position in `World::machines`, and `round` the time at which a round began.
pub enum InquiryStep {
    Poll,
    Called {
        peer: usize,
    },
    /// The question has reached the peer. For a survey, the peer must apply the entry `read` before it is current.
    Asked {
        peer: usize,
        round: u64,
        read: Option<LogIndex>,
    },
    Answered {
        peer: usize,
        round: u64,
        answer: Box<PeerAnswer>,
    },
}

impl World {
    pub(super) fn take_inquiry_step(
        &mut self,
        machine: usize,
        process: u64,
        step: InquiryStep,
    ) -> Result<(), Violation> {
        let now = self.now;
        let inquiry = self.host_mut(machine).inquiry.as_mut();
        let Some(inquiry) = inquiry.filter(|inquiry| inquiry.process == process) else { return Ok(()) };
        match step {
            InquiryStep::Poll if inquiry.start.is_some() => return self.poll_start(machine),
            InquiryStep::Poll => return self.poll_running(machine),
            InquiryStep::Called { peer } => drop(inquiry.callers.insert(peer, now)),
            InquiryStep::Asked { peer, round, read } => {
                let is_current = read.is_some_and(|index| self.has_read(peer, index));
                let is_reading = read.is_some() && self.is_awake(peer) && now < round + READ_MILLISECONDS_MAX;
                if is_reading && !is_current {
                    self.after(READ_CHECK_MILLISECONDS, Event::Inquiry { machine, process, step });
                } else if let Some(answer) = self.answer_at(peer, is_current) {
                    let step = InquiryStep::Answered { peer, round, answer: Box::new(answer) };
                    self.carry(peer, machine, Event::Inquiry { machine, process, step });
                }
            }
            InquiryStep::Answered { peer, round, answer } => {
                if let Some(open) = inquiry.round.as_mut().filter(|open| open.began == round) {
                    open.answers.insert(peer, Some(*answer));
                }
            }
        }
        Ok(())
    }

    pub(super) fn begin_round(&mut self, machine: usize, questions: Questions, milliseconds_max: u64) {
        let (process, round) = (self.inquiry(machine).process, self.now);
        let mut answers = BTreeMap::new();
        for url in questions.lists.union(&questions.survey) {
            let Some(peer) = self.machine_at(url) else { continue };
            let read = questions.survey.contains(url).then(|| self.invariants.committed_kept.last());
            self.carry(
                machine,
                peer,
                Event::Inquiry { machine, process, step: InquiryStep::Asked { peer, round, read } },
            );
            answers.insert(peer, None);
        }

        let own_url = self.host(machine).peer_url();
        let reached = questions.own_addresses.iter().filter(|own| own.url == own_url);
        let inquiry = self.inquiry(machine);
        inquiry.reached_as.extend(reached.map(|own| (own.cluster_id, own.member_id)));
        inquiry.round = Some(Round { began: round, deadline: round + milliseconds_max, questions, answers });
    }

    /// Returns the answers once all have arrived, or their time is up.
    pub(super) fn end_round(&mut self, machine: usize) -> Option<Heard> {
        let now = self.now;
        let is_over = |round: &mut Round| {
            let has_listened = Duration::from_millis(now - round.began) >= round.questions.listen;
            (has_listened && round.answers.values().all(Option::is_some)) || now >= round.deadline
        };
        let Round { questions, answers, .. } = self.inquiry(machine).round.take_if(is_over)?;

        let (mut lists, mut survey) = (BTreeMap::new(), Survey::default());
        for (peer, answer) in answers {
            let url = self.host(peer).peer_url();
            let missing = PeerAnswer { list: self.sign_of_life(machine, peer), witness: None };
            let PeerAnswer { list, witness } = self.plant_in_answer(peer, answer.unwrap_or(missing));
            survey.0.extend(witness.filter(|_| questions.survey.contains(&url)).map(|witness| (url.clone(), witness)));
            lists.extend(questions.lists.contains(&url).then_some((url, list)));
        }
        let reached_as = self.inquiry(machine).reached_as.clone();
        Some(Heard { lists, survey, port: self.peer_port(machine), reached_as })
    }

    /// What a question of `machine` shows about `peer` if no answer comes back.
    fn sign_of_life(&mut self, machine: usize, peer: usize) -> Answer {
        if self.host(peer).inquiry.is_none() {
            Answer::Silent
        } else if self.network.link(machine, peer).rejects {
            let start = self.host(peer).inquiry.as_ref().and_then(|inquiry| inquiry.start.as_ref());
            let is_empty =
                start.is_some_and(|start| start.startup_disk() == StartupDisk::Empty { knows_cluster: false });
            let reason = "tls: bad certificate".to_owned();
            if is_empty { Answer::EmptyButRejected(reason) } else { Answer::Rejected(reason) }
        } else if self.network.is_blocked(self.now, machine, peer) {
            Answer::Silent
        } else {
            Answer::Starting
        }
    }

    fn plant_in_answer(&self, peer: usize, answer: PeerAnswer) -> PeerAnswer {
        match answer {
            PeerAnswer { list: Answer::Rejected(_), .. } if self.has(Bug::RejectionCountsAsSilence) => {
                PeerAnswer { list: Answer::Silent, witness: None }
            }
            PeerAnswer { list: Answer::Rejected(reason), .. } if self.has(Bug::RejectionCountsAsEmpty) => {
                PeerAnswer { list: Answer::EmptyButRejected(reason), witness: None }
            }
            PeerAnswer { list: Answer::Silent, .. } if self.has(Bug::SilenceCountsAsEmpty) => {
                PeerAnswer { list: Answer::Empty, witness: None }
            }
            PeerAnswer { list, witness: None } if self.has(Bug::SilentVoterIgnored) => {
                let standing =
                    Standing { member_id: self.host(peer).id, ticket: Some(Ticket(0)), ..Standing::default() };
                let mut witness = Witness { standing: Some(standing), ..Witness::default() };
                witness.cluster.cluster_id = CLUSTER_ID;
                PeerAnswer { list, witness: Some(witness) }
            }
            answer => answer,
        }
    }

    /// What a question gets at a machine's peer port. `None` if nothing comes back.
    fn answer_at(&self, machine: usize, is_current: bool) -> Option<PeerAnswer> {
        let host = self.host(machine);
        let Some(inquiry) = &host.inquiry else {
            return (host.refuses_from <= self.now).then_some(PeerAnswer { list: Answer::Silent, witness: None });
        };
        let Some(start) = &inquiry.start else {
            self.served_members(machine)?;
            let witness = self.witness_at(machine, is_current)?;
            return Some(PeerAnswer { list: Answer::Cluster(witness.cluster.clone()), witness: Some(witness) });
        };

        let (list, witness) = match start.startup_disk() {
            StartupDisk::Empty { knows_cluster: false } => (Answer::Empty, None),
            StartupDisk::Empty { knows_cluster: true } => (Answer::Joining, None),
            StartupDisk::Unusable => (Answer::Repairing, None),
            StartupDisk::Data { cluster, .. } => (Answer::Cluster(cluster), None),
            StartupDisk::OlderCopy { standing, cluster } => {
                let list = Answer::Cluster(cluster.clone());
                (list, Some(Witness { cluster, is_current: false, standing: Some(*standing) }))
            }
        };
        (host.faults.paused_until <= self.now).then_some(PeerAnswer { list, witness })
    }

    /// Every member that has this address in its list calls, and is recorded unless this process knows it too.
    pub(super) fn receive_calls(&mut self, machine: usize) {
        self.record_reachable(machine);
        if self.has(Bug::CallersIgnored) {
            return;
        }
        let process = self.inquiry(machine).process;
        let known = self.host(machine).running.as_ref().map(|running| running.reader.members());
        for peer in 0..self.machines.len() {
            let id = self.machines[peer].id;
            if self.calls(peer, machine) && known.as_ref().is_none_or(|known| !known.members.contains_key(&id)) {
                self.carry(peer, machine, Event::Inquiry { machine, process, step: InquiryStep::Called { peer } });
            }
        }
    }

    /// Whether the process at `peer` expects a member at the address of `machine`, and could connect to it.
    pub(super) fn calls(&self, peer: usize, machine: usize) -> bool {
        let url = self.machines[machine].peer_url();
        let lists_url = |list: Arc<Membership>| list.members.values().any(|member| member.peer_urls.contains(&url));
        peer != machine
            && !self.network.is_blocked(self.now, peer, machine)
            && self.served_members(peer).is_some_and(lists_url)
    }

    fn record_reachable(&mut self, machine: usize) {
        let has_data = |peer: &usize| !self.machines[*peer].has_lost_disk && !self.strangers.contains_key(peer);
        let peers: Vec<usize> =
            (0..self.machines.len()).filter(|peer| has_data(peer) && self.calls(*peer, machine)).collect();
        let now = self.now;
        let known = &mut self.inquiry(machine).reachable_since;
        *known = peers.into_iter().map(|peer| (peer, known.get(&peer).copied().unwrap_or(now))).collect();
    }

    /// What the peer port of a process has recorded.
    pub(super) fn peer_port(&self, machine: usize) -> PeerPort {
        let inquiry = self.host(machine).inquiry.as_ref().expect("every process has an inquiry");
        let recent = inquiry.callers.iter().filter(|(_, at)| self.now < *at + CALLER_MILLISECONDS_MAX);
        let caller = |peer: usize| {
            let host = &self.machines[peer];
            Caller { cluster_id: CLUSTER_ID, member_id: host.id, peer_urls: host.peer_url() }
        };
        PeerPort {
            listened: Duration::from_millis(self.now - inquiry.began),
            is_reached: !inquiry.callers.is_empty(),
            strangers: recent.map(|(peer, _)| caller(*peer)).collect(),
            rejection: None,
            report: self.heartbeat_for(machine),
        }
    }

    /// What a heartbeat of the leader would tell the member right now.
    fn heartbeat_for(&self, machine: usize) -> Option<Report> {
        let leader = self.leader().filter(|leader| self.calls(*leader, machine))?;
        let leading = self.machines[leader].running.as_ref()?.raft.consensus();
        let progress = leading.progress().into_iter().find(|peer| peer.member_id == self.machines[machine].id)?;
        Some(Report { sender: leading.id(), confirmed: progress.matched.min(leading.commit_index()) })
    }

    /// The members that a process knows, if it talks to others. The server does so once it has replayed its log.
    pub(super) fn served_members(&self, machine: usize) -> Option<Arc<Membership>> {
        let host = self.host(machine);
        let running = host.running.as_ref().filter(|_| host.faults.paused_until <= self.now)?;
        (running.reader.applied_index() >= running.replays_until).then(|| running.reader.members())
    }

    /// The machine at a peer URL. A member that replaces itself stays on its old machine until it runs.
    fn machine_at(&self, url: &str) -> Option<usize> {
        let mut at_url = (0..self.machines.len()).filter(|machine| self.machines[*machine].peer_url() == url);
        at_url.clone().find(|machine| !self.machines[*machine].is_removed).or_else(|| at_url.next_back())
    }

    pub(super) fn inquiry(&mut self, machine: usize) -> &mut Inquiry {
        self.host_mut(machine).inquiry.as_mut().expect("every process has an inquiry")
    }
}
