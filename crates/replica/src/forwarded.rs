//! A queue for the proposals that other members forward while this member cannot propose them, for example while
//! leadership changes. etcd drops such proposals, and their clients wait until they time out.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_api::{MemberId, raftpb};
use kvorum_base::clock::MemberTime;

use crate::limits::{FORWARDED_BYTES_MAX, FORWARDED_MESSAGES_MAX};

/// Forwarded proposals in order of arrival. When a limit is reached, new messages are dropped.
#[derive(Default)]
pub struct ForwardedMessages {
    /// Each message with its deadline, which is `None` until the next tick sets it.
    messages: VecDeque<(Option<MemberTime>, raftpb::Message)>,
    bytes: usize,
}

impl ForwardedMessages {
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub fn push(&mut self, message: raftpb::Message) {
        let bytes = self.bytes + entry_bytes(&message);
        if self.messages.len() < FORWARDED_MESSAGES_MAX && bytes <= FORWARDED_BYTES_MAX {
            self.bytes = bytes;
            self.messages.push_back((None, message));
        }
    }

    pub fn take(&mut self) -> impl Iterator<Item = raftpb::Message> + use<> {
        std::mem::take(self).messages.into_iter().map(|(_, message)| message)
    }

    /// Drops the messages that `member_id` has forwarded.
    pub fn drop_from(&mut self, member_id: MemberId) {
        self.messages.retain(|(_, message)| message.sender() != member_id);
        self.bytes = self.messages.iter().map(|(_, message)| entry_bytes(message)).sum();
    }

    /// Drops the messages that have been queued for `timeout`, because their clients have timed out by then. A
    /// message's time starts at the first call after its arrival.
    pub fn drop_expired(&mut self, now: MemberTime, timeout: Duration) {
        while self.messages.front().is_some_and(|(deadline, _)| deadline.is_some_and(|deadline| deadline <= now)) {
            let (_, message) = self.messages.pop_front().expect("front() returned it");
            self.bytes -= entry_bytes(&message);
        }
        debug_assert_eq!(
            self.bytes,
            self.messages.iter().map(|(_, message)| entry_bytes(message)).sum::<usize>(),
            "only queued messages count towards the limit"
        );

        // Only the newest messages have no deadline yet.
        for (deadline, _) in self.messages.iter_mut().rev().take_while(|(deadline, _)| deadline.is_none()) {
            *deadline = Some(now + timeout);
        }
    }
}

fn entry_bytes(message: &raftpb::Message) -> usize {
    message.entries.iter().map(|entry| entry.data.as_ref().map_or(0, |data| data.len())).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(milliseconds: u64) -> MemberTime {
        MemberTime::from_millis(milliseconds)
    }

    fn proposal(bytes: usize) -> raftpb::Message {
        let entry = raftpb::Entry { data: Some(vec![0; bytes].into()), ..raftpb::Entry::default() };
        raftpb::Message { entries: vec![entry], ..raftpb::Message::default() }
    }

    #[test]
    fn number_bytes_and_age_are_bounded() {
        let mut forwarded = ForwardedMessages::default();
        (0..=FORWARDED_MESSAGES_MAX).for_each(|_| forwarded.push(proposal(1)));
        assert_eq!(forwarded.take().count(), FORWARDED_MESSAGES_MAX);
        assert!(forwarded.is_empty());
        forwarded.push(proposal(FORWARDED_BYTES_MAX));
        forwarded.push(proposal(1));
        assert_eq!(forwarded.messages.len(), 1);
        forwarded.drop_expired(at(100), Duration::from_millis(50));
        forwarded.drop_expired(at(149), Duration::from_millis(50));
        assert_eq!(forwarded.messages.len(), 1);
        forwarded.drop_expired(at(150), Duration::from_millis(50));
        assert!(forwarded.is_empty());
        forwarded.push(proposal(FORWARDED_BYTES_MAX));
        assert_eq!(forwarded.take().count(), 1, "expired messages no longer count");
    }
}
