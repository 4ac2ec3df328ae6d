//! The memory of a request that is still arriving.
//!
//! A client may send one stream window of a request unasked. The rest is read only when memory for the whole request is
//! granted, so most of a burst stays in its clients. A request may take any time, as in etcd: the budget closes the
//! connection of a client that stalls while others wait for its memory.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use kvorum_admission::{Account, Charge, Grant, Pool, Purpose};
use kvorum_api::EtcdError;
use kvorum_api::status::Status;

pub struct IncompleteMessage {
    held: Charge,
    received_bytes: usize,
    state: State,
}

enum State {
    Ungranted,
    Paused(Box<Pause>),
    Granted,
}

/// A message that is not read until it has its grant.
struct Pause {
    grant: Grant,
    window: Charge,
}

impl Pause {
    fn begin(account: &Rc<Account>, grant: Grant) -> Self {
        account.record_pause(true);
        Self { grant, window: account.charge(Purpose::Call, account.stream_window as usize) }
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.window.account().record_pause(false);
    }
}

impl IncompleteMessage {
    #[inline]
    pub fn new(account: &Rc<Account>) -> Self {
        Self { held: account.charge(Purpose::Call, 0), received_bytes: 0, state: State::Ungranted }
    }

    #[inline]
    pub fn account(&self) -> &Account {
        self.held.account()
    }

    /// Whether the connection holds so much that [`Self::check`] fails.
    pub fn is_full(&self) -> bool {
        match self.state {
            State::Ungranted => self.held.account().is_full(),
            State::Paused(_) => false,
            State::Granted => self.held.account().is_at_cap(),
        }
    }

    /// Whether the message waits for its grant.
    pub fn is_paused(&self) -> bool {
        matches!(self.state, State::Paused(_))
    }

    pub fn is_granted(&self) -> bool {
        matches!(self.state, State::Granted)
    }

    /// Waits until more may be read of a message whose length is in the range from `bytes_min` to `bytes_max`.
    pub fn poll_grant(
        &mut self,
        bytes_min: usize,
        bytes_max: usize,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Status>> {
        let account = self.held.account();
        if matches!(self.state, State::Ungranted) && bytes_min > account.stream_window as usize {
            let pause = Pause::begin(account, account.grant(Pool::Memory, bytes_max));
            if matches!(pause.grant, Grant::Awaited { .. }) && account.is_full() {
                return Poll::Ready(Err(EtcdError::RequestTooManyRequests.into()));
            }
            self.state = State::Paused(Box::new(pause));
        }

        if let State::Paused(pause) = &mut self.state {
            self.held = ready!(Pin::new(&mut pause.grant).poll(context));
            self.state = State::Granted;
        }
        Poll::Ready(Ok(()))
    }

    /// Call this before waiting for more of a message of which `bytes` have arrived. An error means that the client
    /// holds too much.
    pub fn check(&mut self, bytes: usize) -> Result<(), Status> {
        let before = std::mem::replace(&mut self.received_bytes, bytes);
        self.held.account().record_moved(bytes.saturating_sub(before));
        self.held.set(bytes.max(self.held.bytes()));
        if bytes > 0 && self.is_full() {
            return Err(EtcdError::RequestTooManyRequests.into());
        }
        Ok(())
    }

    /// Call this when the message is complete or no longer wanted.
    #[inline]
    pub fn clear(&mut self) {
        // Most messages arrive in one piece.
        if self.held.bytes() > 0 || !matches!(self.state, State::Ungranted) {
            *self = Self::new(self.held.account());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_message_may_take_any_time() {
        let mut message = IncompleteMessage::new(&crate::test_account::open());
        for bytes in [100_000, 200_000] {
            assert_eq!((message.check(bytes), message.held.bytes()), (Ok(()), bytes));
            tokio::time::advance(std::time::Duration::from_secs(3_600)).await;
        }
    }
}
