//! The memory of a request that is still arriving.
//!
//! A client may send one stream window of a request unasked. The rest is read only when memory for the whole request is
//! granted, so most of a burst stays in its clients.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use kvorum_admission::parameters::LARGE_MESSAGE_BYTES_MIN;
use kvorum_admission::{Account, Charge, Grant, Pool, Purpose};
use kvorum_api::status::Status;
use kvorum_api::{Code, EtcdError};
use tokio::time::Sleep;

use crate::limits::LARGE_MESSAGE_TIME_MAX;

pub struct IncompleteMessage {
    held: Charge,
    received_bytes: usize,
    state: State,
    /// Runs while a large message is being read.
    time_left: Option<Pin<Box<Sleep>>>,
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
        Self { held: account.charge(Purpose::Call, 0), received_bytes: 0, state: State::Ungranted, time_left: None }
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
            self.time_left = None;
        }

        if let State::Paused(pause) = &mut self.state {
            self.held = ready!(Pin::new(&mut pause.grant).poll(context));
            self.state = State::Granted;
        }
        Poll::Ready(Ok(()))
    }

    /// Call this before waiting for more of a message of which `bytes` have arrived. An error means that the client
    /// holds too much, or sends a large message too slowly. Otherwise, the task is woken when the time is over.
    pub fn check(&mut self, bytes: usize, context: &mut Context<'_>) -> Result<(), Status> {
        let before = std::mem::replace(&mut self.received_bytes, bytes);
        self.held.account().record_moved(bytes.saturating_sub(before));
        self.held.set(bytes.max(self.held.bytes()));
        if bytes > 0 && self.is_full() {
            return Err(EtcdError::RequestTooManyRequests.into());
        }
        if self.held.bytes() < LARGE_MESSAGE_BYTES_MIN || self.is_paused() {
            return Ok(());
        }

        let time_left = self.time_left.get_or_insert_with(|| Box::pin(tokio::time::sleep(LARGE_MESSAGE_TIME_MAX)));
        if time_left.as_mut().poll(context).is_pending() {
            return Ok(());
        }
        let text = format!("the request did not arrive within {} s", LARGE_MESSAGE_TIME_MAX.as_secs());
        Err(Status::new(Code::DeadlineExceeded, text))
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
    use std::future::poll_fn;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_message_must_arrive_in_time() {
        let mut message = IncompleteMessage::new(&crate::test_account::open());
        let mut check = async |bytes| poll_fn(|context| Poll::Ready(message.check(bytes, context))).await;
        assert_eq!(check(LARGE_MESSAGE_BYTES_MIN - 1).await, Ok(()));
        tokio::time::advance(2 * LARGE_MESSAGE_TIME_MAX).await;
        assert_eq!(check(LARGE_MESSAGE_BYTES_MIN).await, Ok(()), "the time begins when the message is large");
        tokio::time::advance(LARGE_MESSAGE_TIME_MAX / 2).await;
        assert_eq!(check(LARGE_MESSAGE_BYTES_MIN + 1).await, Ok(()));
        tokio::time::advance(LARGE_MESSAGE_TIME_MAX / 2).await;
        assert_eq!(check(LARGE_MESSAGE_BYTES_MIN + 2).await.map_err(|status| status.code), Err(Code::DeadlineExceeded));
    }
}
