//! How a running process keeps checking that it has the right disk. As in the server, it gathers evidence and lets
//! [`verdict::decide`] judge: whenever raft reports lost data, and again and again while it is the only voter.

use kvorum_api::MemberId;
use kvorum_cluster::verdict::{self, Data, Disk, Evidence, Pending, Verdict};
use kvorum_history::Violation;
use kvorum_node::DataLoss;
use kvorum_start::actions::Questions;

use super::World;
use super::machine::CLUSTER_ID;

/// As in the server: how long a peer may take to answer a running member.
const ANSWER_MILLISECONDS_MAX: u64 = 1_000;

impl World {
    /// Lets a running member check its disk again if it is the only voter. No other needs to ask anybody.
    pub(super) fn watch_disk(&mut self, machine: usize) -> Result<(), Violation> {
        let host = self.host(machine);
        let is_alone = host.running.as_ref().is_some_and(|running| running.raft.consensus().is_single_voter());
        let is_idle = host.inquiry.as_ref().is_some_and(|inquiry| !inquiry.is_polling);
        if is_alone && is_idle { self.poll_running(machine) } else { Ok(()) }
    }

    /// The verdict after a raft message of `sender` has contradicted the member's log.
    pub(super) fn judge_loss(&self, machine: usize, sender: MemberId, loss: DataLoss) -> Verdict {
        let mut evidence = self.evidence(machine);
        evidence.running.get_or_insert_default().contradiction = Some((sender, loss));
        verdict::decide(&evidence)
    }

    pub(super) fn poll_running(&mut self, machine: usize) -> Result<(), Violation> {
        self.inquiry(machine).is_polling = false;
        self.receive_calls(machine);
        if self.inquiry(machine).round.is_none() {
            let lists = self.evidence(machine).urls_to_ask().map(str::to_owned).collect();
            self.begin_round(machine, Questions { lists, ..Questions::default() }, ANSWER_MILLISECONDS_MAX);
        }
        let Some(heard) = self.end_round(machine) else {
            self.poll_later(machine);
            return Ok(());
        };

        // The answers count only if the member's own list is at least as recent.
        let mut evidence = self.evidence(machine);
        let running = self.host(machine).running.as_ref().expect("it has gathered evidence");
        if running.raft.is_linearized(running.reader.applied_index()) {
            evidence.answers = heard.lists;
        }
        self.add_stray_caller(&mut evidence);
        self.carry_out(machine, &verdict::decide(&evidence), &evidence)
    }

    fn carry_out(&mut self, machine: usize, verdict: &Verdict, evidence: &Evidence) -> Result<(), Violation> {
        // A member opens its client port only once it has a leader.
        let has_leader = evidence.running.as_ref().is_some_and(|running| running.has_leader);
        match verdict {
            Verdict::Serve if !has_leader => Ok(()),
            _ if self.strangers.contains_key(&machine) => self.judge_stranger(machine, verdict),
            Verdict::Serve | Verdict::Wait(Pending::Callers) => Ok(()),
            _ => {
                let id = self.machines[machine].id;
                Err(Violation::new("sound members serve", format!("member {id:x}: {}", verdict.explain(evidence))))
            }
        }
    }

    fn evidence(&self, machine: usize) -> Evidence {
        let host = self.host(machine);
        let running = host.running.as_ref().expect("only a running member gathers evidence by itself");
        let (consensus, membership) = (running.raft.consensus(), running.reader.members());
        let data = Data {
            cluster_id: CLUSTER_ID,
            member_id: host.id,
            members: membership.members.clone(),
            removed: membership.removed.clone(),
            ..Data::default()
        };
        let running = verdict::Running {
            has_leader: consensus.leader().is_some(),
            history: consensus.history_name(),
            last_write: consensus.last_write(),
            first_election: consensus.first_election(),
            ..verdict::Running::default()
        };
        let evidence = Evidence::of_files(host.flags(), Disk::Data(data));
        Evidence { peer_port: self.peer_port(machine), running: Some(running), ..evidence }
    }
}
