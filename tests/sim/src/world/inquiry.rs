//! How a process finds out what to do with its disk. As in the server, it gathers evidence and lets [`verdict::decide`]
//! judge: before every start, whenever raft reports lost data, and again and again while it is the only voter.
//!
//! Questions, answers and calls travel over the simulated links, so a peer may be silent although it has the data.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_cluster::PeerMembers;
use kvorum_cluster::verdict::{self, Answer, Caller, Disk, Evidence, Pending, Verdict};
use kvorum_history::Violation;
use kvorum_node::DataLoss;
use kvorum_store::Membership;

use super::inquiry_state::{Inquiry, Round};
use super::machine::{CLUSTER_ID, Machine, sound_disk};
use super::{Event, World, peer_url};
use crate::bug::Bug;

/// Time between two looks at the evidence, and between two calls of a member that is not connected.
const POLL_MILLISECONDS: u64 = 50;

/// As in the server: how long a peer may take to answer, how long it counts as starting, and how long a caller is
/// remembered.
const ANSWER_MILLISECONDS_MAX: u64 = 1_000;
const STARTING_MILLISECONDS_MAX: u64 = 10_000;
const CALLER_MILLISECONDS_MAX: u64 = 3_000;

/// What happens to an inquiry. `peer` is a position in `World::machines`, and `round` the time at which a round began.
pub enum InquiryStep {
    Poll,
    Called {
        by: MemberId,
    },
    /// The question has reached the peer.
    Asked {
        peer: usize,
        round: u64,
    },
    Answered {
        peer: usize,
        round: u64,
        answer: Answer,
    },
}

impl World {
    /// Begins the start of a process that has found this on its disk.
    pub(super) fn begin_inquiry(&mut self, machine: usize, disk: Disk) -> Result<(), Violation> {
        self.sequence += 1;
        let host = self.host(machine);
        let inquiry = Inquiry {
            process: self.sequence,
            began: self.now,
            evidence: Evidence::of_files(host.flags(&self.options), disk),
            callers: BTreeMap::new(),
            round: None,
            is_polling: false,
            reachable_since: BTreeMap::new(),
        };
        self.host_mut(machine).inquiry = Some(inquiry);
        self.poll_inquiry(machine)
    }

    /// Lets a running member check its disk again if it is the only voter. No other needs to ask anybody.
    pub(super) fn watch_disk(&mut self, machine: usize) -> Result<(), Violation> {
        let host = self.host(machine);
        let is_alone = host.running.as_ref().is_some_and(|running| running.raft.consensus().is_single_voter());
        let is_idle = host.inquiry.as_ref().is_some_and(|inquiry| !inquiry.is_polling);
        if is_alone && is_idle { self.poll_inquiry(machine) } else { Ok(()) }
    }

    /// The verdict after a raft message of `sender` has contradicted the member's log.
    pub(super) fn judge_loss(&self, machine: usize, sender: MemberId, loss: DataLoss) -> Verdict {
        let mut evidence = self.evidence(machine);
        evidence.running.get_or_insert_default().contradiction = Some((sender, loss));
        verdict::decide(&evidence)
    }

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
            InquiryStep::Poll => return self.poll_inquiry(machine),
            InquiryStep::Called { by } => drop(inquiry.callers.insert(by, now)),
            InquiryStep::Asked { peer, round } => {
                if let Some(answer) = self.answer_at(peer) {
                    let step = InquiryStep::Answered { peer, round, answer };
                    self.carry(peer, machine, Event::Inquiry { machine, process, step });
                }
            }
            InquiryStep::Answered { peer, round, answer } => {
                if let Some(open) = inquiry.round.as_mut().filter(|open| open.began == round) {
                    open.answers.insert(peer, Some(answer));
                }
            }
        }
        Ok(())
    }

    fn poll_inquiry(&mut self, machine: usize) -> Result<(), Violation> {
        self.inquiry(machine).is_polling = false;
        self.receive_calls(machine);
        self.record_reachable(machine);
        if self.inquiry(machine).round.is_none() {
            self.ask_peers(machine);
        }
        if self.end_round(machine) {
            let evidence = self.evidence(machine);
            self.carry_out(machine, &verdict::decide(&evidence), &evidence)?;
        }

        let host = self.host_mut(machine);
        let is_starting = host.running.is_none();
        let Some(inquiry) = host.inquiry.as_mut().filter(|inquiry| is_starting || inquiry.round.is_some()) else {
            return Ok(());
        };
        inquiry.is_polling = true;
        let process = inquiry.process;
        self.after(POLL_MILLISECONDS, Event::Inquiry { machine, process, step: InquiryStep::Poll });
        if is_starting {
            self.impair(machine, self.now + POLL_MILLISECONDS);
        }
        Ok(())
    }

    fn carry_out(&mut self, machine: usize, verdict: &Verdict, evidence: &Evidence) -> Result<(), Violation> {
        if self.strangers.contains_key(&machine) && evidence.running.is_some() {
            // A member opens its client port only once it has a leader.
            let has_leader = evidence.running.as_ref().is_some_and(|running| running.has_leader);
            return if has_leader || *verdict != Verdict::Serve {
                self.judge_stranger(machine, verdict)
            } else {
                Ok(())
            };
        }
        if self.machines[machine].has_lost_disk {
            return self.carry_out_on_lost_disk(machine, verdict);
        }

        let id = self.machines[machine].id;
        match verdict {
            Verdict::Serve | Verdict::Wait(Pending::Callers) if evidence.running.is_some() => Ok(()),
            Verdict::Serve | Verdict::Found => self.start_member(machine),
            Verdict::Join { cluster, .. } => {
                self.machines[machine].voters_at_join = cluster.voters().map(|voter| voter.id).collect();
                // Also a founder joins, if the other founders were restored.
                self.machines[machine].joins = true;
                self.machines[machine].initial_members.clear();
                self.start_member(machine)
            }
            // It was removed before its first start.
            Verdict::Wait(_) | Verdict::Add if evidence.running.is_none() && !self.members().contains(&machine) => {
                self.machines[machine].is_removed = true;
                self.kill(machine);
                Ok(())
            }
            // The peers that have answered may not have applied its addition yet.
            Verdict::Wait(_) | Verdict::Add if evidence.running.is_none() => Ok(()),
            _ => Err(Violation::new("sound members serve", format!("member {id:x}: {}", verdict.explain(evidence)))),
        }
    }

    /// Every member that has this one in its list calls, and is recorded unless this one knows it too.
    fn receive_calls(&mut self, machine: usize) {
        if self.has(Bug::CallersIgnored) {
            return;
        }
        let process = self.inquiry(machine).process;
        let known = self.host(machine).running.as_ref().map(|running| running.reader.members());
        for peer in 0..self.machines.len() {
            let by = self.machines[peer].id;
            if self.calls(peer, machine) && known.as_ref().is_none_or(|known| !known.members.contains_key(&by)) {
                self.carry(peer, machine, Event::Inquiry { machine, process, step: InquiryStep::Called { by } });
            }
        }
    }

    /// Whether the process at `peer` expects a member at `machine`, and could connect to it.
    fn calls(&self, peer: usize, machine: usize) -> bool {
        let id = self.machines[machine].id;
        peer != machine
            && !self.network.is_blocked(self.now, peer, machine)
            && self.served_members(peer).is_some_and(|membership| membership.members.contains_key(&id))
    }

    fn record_reachable(&mut self, machine: usize) {
        let has_data = |peer: &usize| !self.machines[*peer].has_lost_disk && !self.strangers.contains_key(peer);
        let peers: Vec<usize> =
            (0..self.machines.len()).filter(|peer| has_data(peer) && self.calls(*peer, machine)).collect();
        let now = self.now;
        let known = &mut self.inquiry(machine).reachable_since;
        *known = peers.into_iter().map(|peer| (peer, known.get(&peer).copied().unwrap_or(now))).collect();
    }

    /// Begins a round with the unknown callers and, on an empty disk, the members that the flags name.
    fn ask_peers(&mut self, machine: usize) {
        let evidence = self.evidence(machine);
        let host = self.host(machine);
        let is_named = |peer: &Machine| host.joins || host.initial_members.iter().any(|founder| founder.id == peer.id);
        let is_asked = |peer: &Machine| {
            (matches!(evidence.disk, Disk::Empty) && peer.id != host.id && is_named(peer))
                || evidence.urls_to_ask().any(|url| url == peer_url(peer.id))
        };
        let peers: Vec<usize> = (0..self.machines.len()).filter(|peer| is_asked(&self.machines[*peer])).collect();

        let (process, round) = (self.inquiry(machine).process, self.now);
        for &peer in &peers {
            self.carry(machine, peer, Event::Inquiry { machine, process, step: InquiryStep::Asked { peer, round } });
        }
        let answers = peers.into_iter().map(|peer| (peer, None)).collect();
        self.inquiry(machine).round = Some(Round { began: round, answers });
    }

    /// Adds the answers to the evidence, and returns true, once all have arrived or their time is up.
    fn end_round(&mut self, machine: usize) -> bool {
        let now = self.now;
        let inquiry = self.inquiry(machine);
        let is_over = |round: &mut Round| {
            round.answers.values().all(Option::is_some) || now >= round.began + ANSWER_MILLISECONDS_MAX
        };
        let Some(round) = inquiry.round.take_if(is_over) else { return false };
        let is_patient = now <= inquiry.began + STARTING_MILLISECONDS_MAX;

        if let Some(running) = &self.host(machine).running {
            // A running member uses only fresh answers, and only if its own member list is at least as recent.
            let is_current = running.raft.is_linearized(running.reader.applied_index());
            self.inquiry(machine).evidence.answers.clear();
            if !is_current {
                return true;
            }
        }
        for (peer, answer) in round.answers {
            let is_port_open = self.host(peer).inquiry.is_some() && !self.network.is_blocked(now, machine, peer);
            let answer =
                match answer.unwrap_or(if is_port_open && is_patient { Answer::Starting } else { Answer::Silent }) {
                    Answer::Silent if self.has(Bug::SilenceCountsAsEmpty) => Answer::Empty,
                    answer => answer,
                };
            let url = peer_url(self.machines[peer].id);
            self.inquiry(machine).evidence.record(url, answer);
        }
        true
    }

    /// What a question gets at a machine's peer port. `None` if nothing comes back.
    fn answer_at(&self, machine: usize) -> Option<Answer> {
        let host = self.host(machine);
        match (&host.inquiry, &host.running) {
            (None, _) => (host.refuses_from <= self.now).then_some(Answer::Silent),
            (Some(inquiry), None) => (host.faults.paused_until <= self.now).then(|| inquiry.evidence.own_answer()),
            (Some(_), Some(running)) => {
                let consensus = running.raft.consensus();
                Some(Answer::Cluster(PeerMembers {
                    cluster_id: CLUSTER_ID,
                    members: self.served_members(machine)?.members.values().cloned().collect(),
                    history: consensus.history_name(),
                    first_election: consensus.first_election(),
                    log_holders: consensus.log_holders(),
                }))
            }
        }
    }

    /// The members that a process knows, if it talks to others. The server does so once it has replayed its log.
    fn served_members(&self, machine: usize) -> Option<std::sync::Arc<Membership>> {
        let host = self.host(machine);
        let running = host.running.as_ref().filter(|_| host.faults.paused_until <= self.now)?;
        (running.reader.applied_index() >= running.replays_until).then(|| running.reader.members())
    }

    fn evidence(&self, machine: usize) -> Evidence {
        let host = self.host(machine);
        let inquiry = host.inquiry.as_ref().expect("every process has an inquiry");
        let mut evidence = inquiry.evidence.clone();
        let recent = inquiry.callers.iter().filter(|(_, at)| self.now < *at + CALLER_MILLISECONDS_MAX);
        let caller = |member_id| Caller { cluster_id: CLUSTER_ID, member_id, peer_urls: peer_url(member_id) };
        evidence.peer_port.strangers = recent.map(|(member_id, _)| caller(*member_id)).collect();
        evidence.peer_port.is_reached = !inquiry.callers.is_empty();
        evidence.peer_port.listened = Duration::from_millis(self.now - inquiry.began);

        if let Some(running) = &host.running {
            let consensus = running.raft.consensus();
            evidence.disk = sound_disk(host.id, &running.reader.members());
            evidence.running = Some(verdict::Running {
                has_leader: consensus.leader().is_some(),
                history: consensus.history_name(),
                first_election: consensus.first_election(),
                knows_all_members: running.raft.is_linearized(running.reader.applied_index()),
                ..verdict::Running::default()
            });
        }
        evidence
    }

    fn inquiry(&mut self, machine: usize) -> &mut Inquiry {
        self.host_mut(machine).inquiry.as_mut().expect("every process has an inquiry")
    }
}
