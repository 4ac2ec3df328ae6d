//! Sends messages to peers in the order in which raft created them, even if several threads drive raft.
//!
//! A peer refuses an append that overtakes the previous append, and the leader would have to send everything since then
//! again.

use kvorum_api::raftpb::Message;
use parking_lot::Mutex;

/// The queue of messages between raft and the transport.
#[derive(Default)]
pub struct Outgoing {
    /// The messages to send. They are added under raft's lock, so their order is raft's.
    queued: Mutex<Vec<Message>>,
    /// Held by the thread that passes messages to the transport.
    sending: Mutex<()>,
}

impl Outgoing {
    /// Adds messages from raft. The caller still holds raft's lock.
    pub fn push(&self, messages: &mut Vec<Message>) {
        if !messages.is_empty() {
            self.queued.lock().append(messages);
        }
    }

    /// Passes all queued messages to `send`, in order. Returns at once if another thread is flushing, because that
    /// thread then sends the new messages too.
    pub fn flush(&self, send: impl Fn(Vec<Message>)) {
        while !self.queued.lock().is_empty() {
            let Some(_sending) = self.sending.try_lock() else { return };
            let messages = std::mem::take(&mut *self.queued.lock());
            if !messages.is_empty() {
                send(messages);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered(index: u64) -> Vec<Message> {
        vec![Message { index: Some(index), ..Message::default() }]
    }

    #[test]
    fn messages_are_sent_in_order_by_concurrent_threads() {
        const MESSAGES: u64 = 20_000;
        let outgoing = Outgoing::default();
        let next = Mutex::new(0);
        let sent = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    loop {
                        let mut raft = next.lock();
                        if *raft == MESSAGES {
                            break;
                        }
                        outgoing.push(&mut numbered(*raft));
                        *raft += 1;
                        drop(raft);
                        outgoing.flush(|messages| sent.lock().extend(messages.iter().map(Message::index)));
                    }
                });
            }
        });
        let sent = sent.into_inner();
        assert!(sent.iter().copied().eq(0..MESSAGES), "{} of {MESSAGES} left, in another order", sent.len());
    }

    #[test]
    fn messages_added_during_a_send_are_sent_afterwards() {
        let outgoing = Outgoing::default();
        let sent = Mutex::new(Vec::new());
        outgoing.push(&mut numbered(1));
        outgoing.flush(|messages| {
            sent.lock().extend(messages.iter().map(Message::index));
            if sent.lock().len() == 1 {
                outgoing.push(&mut numbered(2));
                outgoing.flush(|_| panic!("another call is sending"));
            }
        });
        assert_eq!(*sent.lock(), [1, 2]);
    }
}
