//! A forgotten machine with the same cluster id keeps connecting to members that have no peers. It is no member, and
//! answers no question.

use kvorum_api::MemberId;
use kvorum_api::raftpb::{Message, MessageType};
use kvorum_cluster::lone_member::has_no_peers;
use kvorum_cluster::verdict::{Answer, Caller, Disk, Evidence};
use kvorum_history::Violation;
use kvorum_peer::Dialect;
use kvorum_store::Member;

use super::World;
use super::machine::CLUSTER_ID;
use super::network::Envelope;
use crate::bug::Bug;

const STRAY_ID: MemberId = MemberId(0x57a7);

impl World {
    /// Posts a heartbeat of a later term to the member, if that has no peers.
    pub(super) fn post_stray_heartbeat(&mut self, machine: usize) -> Result<(), Violation> {
        let host = &self.machines[machine];
        let alone = host.running.as_ref().filter(|running| has_no_peers(&running.reader.members(), host.id));
        let Some(term) = alone.map(|running| running.raft.consensus().term()) else { return Ok(()) };

        let message = Message {
            r#type: Some(MessageType::MsgHeartbeat.into()),
            from: Some(STRAY_ID.0),
            to: Some(host.id.0),
            term: Some(term.next().0),
            ..Message::default()
        };
        self.posted(machine, host.start, machine, Envelope { message, sent: 0, dialect: Dialect::Etcd })?;

        let host = &self.machines[machine];
        if host.running.as_ref().is_some_and(|running| running.raft.consensus().term() != term) {
            return Err(Violation::new("strays change nothing", host.describe()));
        }
        Ok(())
    }

    /// Adds the forgotten machine to the callers in the evidence of a running member.
    pub(super) fn add_stray_caller(&self, evidence: &mut Evidence) {
        let url = super::peer_url(STRAY_ID);
        evidence.peer_port.strangers.push(Caller {
            cluster_id: CLUSTER_ID,
            member_id: STRAY_ID,
            peer_urls: url.clone(),
        });

        let answer = match &evidence.disk {
            Disk::Data(data) if self.has(Bug::StrayCallerBelieved) => {
                let mut list = data.to_list();
                list.members.push(Member { id: STRAY_ID, ..Member::default() });
                Answer::Cluster(list)
            }
            _ => Answer::Silent,
        };
        evidence.record(url, answer);
    }
}
