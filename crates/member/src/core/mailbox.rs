//! Delivers replies from other threads to the calls of a connection thread, with one wake-up per batch instead of one
//! per reply.

use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use kvorum_api::{EtcdError, LogIndex};
use kvorum_replica::Outcome;
use parking_lot::Mutex;

/// The outcome of a waiting call.
pub struct Reply {
    /// The call's position among the waiting calls of its connection thread. The slot is not reused before this reply
    /// arrives.
    pub slot: usize,
    pub outcome: Outcome,
    /// The index of the log entry that was applied for the call, if there is one.
    pub entry_index: Option<LogIndex>,
}

/// What other threads deliver to a connection thread.
#[derive(Default)]
pub struct Mail {
    pub replies: Vec<Reply>,
    /// Results of batches of linearizable reads, by batch number.
    pub reads: Vec<(usize, Result<(), EtcdError>)>,
}

impl Mail {
    pub fn is_empty(&self) -> bool {
        self.replies.is_empty() && self.reads.is_empty()
    }
}

#[derive(Default)]
pub struct Mailbox {
    mail: Mutex<Mail>,
    waker: AtomicWaker,
}

impl Mailbox {
    pub fn put(&self, mail: Mail) {
        let mut waiting = self.mail.lock();
        let first = waiting.is_empty();
        if first {
            *waiting = mail;
        } else {
            waiting.replies.extend(mail.replies);
            waiting.reads.extend(mail.reads);
        }
        drop(waiting);
        if first {
            self.waker.wake();
        }
    }

    /// Takes everything in the mailbox; pending while it is empty.
    pub fn poll_take(&self, context: &mut Context<'_>) -> Poll<Mail> {
        self.waker.register(context.waker());
        let mail = std::mem::take(&mut *self.mail.lock());
        if mail.is_empty() { Poll::Pending } else { Poll::Ready(mail) }
    }
}
