//! What a member that has no peers accepts at its peer port: no raft message, no database, and no lease renewal.
//!
//! That port is open by default, and raft trusts every sender. But in a cluster of one, no sender can be a member. A
//! proposal would bypass the login, and a heartbeat from a forgotten machine would depose the leader.
//!
//! There is one exception. A learner that [repairs itself](crate::repair) proposes its own removal, and then the
//! addition of its successor. If it was the only peer, the member has no peers in between.

use kvorum_api::MemberId;
use kvorum_api::raftpb::{ConfChange, ConfChangeType, EntryType, Message, MessageType};
use kvorum_store::Membership;
use prost::Message as _;

use crate::successor::successor_id;

/// Whether `own` is the only member of its cluster.
pub fn has_no_peers(membership: &Membership, own: MemberId) -> bool {
    membership.members.keys().eq([&own])
}

/// Decides which of the messages that are posted to the peer port reach raft.
#[derive(Debug, Default)]
pub struct PostedMessages {
    /// The id under which the learner that has last proposed its own removal will return. A restart forgets it, and an
    /// operator must then add the learner.
    successor: Option<MemberId>,
}

impl PostedMessages {
    pub fn admit(&mut self, membership: &Membership, own: MemberId, message: &Message) -> bool {
        let change = change_of_sender(message);
        if has_no_peers(membership, own) {
            return change == Some(ConfChangeType::ConfChangeAddLearnerNode)
                && self.successor == Some(message.sender());
        }

        let learner = membership.members.get(&message.sender()).filter(|sender| sender.is_learner);
        if let (Some(ConfChangeType::ConfChangeRemoveNode), Some(learner)) = (change, learner) {
            self.successor = Some(successor_id(learner));
        }
        true
    }
}

/// The kind of change, if the message proposes nothing but a change of its sender's membership.
fn change_of_sender(message: &Message) -> Option<ConfChangeType> {
    let (MessageType::MsgProp, [entry]) = (message.r#type(), &message.entries[..]) else { return None };
    let data = (entry.r#type() == EntryType::EntryConfChange).then(|| entry.data())?;
    let change = ConfChange::decode(data).ok().filter(|change| change.node_id == message.from)?;
    Some(change.r#type())
}

#[cfg(test)]
mod tests {
    use kvorum_store::Member;

    use super::*;
    use crate::reconfiguration::{add_change, remove_change};
    use crate::repair::Proposal;

    const OWN: MemberId = MemberId(1);

    fn membership(others: &[Member]) -> Membership {
        let all = others.iter().cloned().chain([Member { id: OWN, ..Member::default() }]);
        Membership { members: all.map(|member| (member.id, member)).collect(), ..Membership::default() }
    }

    fn proposal(change: ConfChange) -> Message {
        Proposal { cluster_id: 7, recipient: Member { id: OWN, ..Member::default() }, change }.to_message()
    }

    #[test]
    fn a_member_without_peers_admits_only_the_return_of_the_learner_that_has_removed_itself() {
        let learner = Member { id: MemberId(2), is_learner: true, ..Member::default() };
        let successor = Member { id: successor_id(&learner), ..learner.clone() };
        let posted = &mut PostedMessages::default();
        let mut admits = |others: &[Member], change| posted.admit(&membership(others), OWN, &proposal(change));

        assert!(!admits(&[], add_change(&successor, 1)));
        assert!(!admits(&[], remove_change(learner.id)));
        assert!(!admits(&[], add_change(&successor, 1)));

        assert!(admits(std::slice::from_ref(&learner), remove_change(learner.id)));
        assert!(!admits(&[], add_change(&Member { id: MemberId(3), ..successor.clone() }, 1)));
        assert!(!admits(&[], add_change(&Member { is_learner: false, ..successor.clone() }, 1)));
        assert!(admits(&[], add_change(&successor, 1)));
    }
}
