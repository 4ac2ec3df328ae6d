//! Counts the bytes that clients make the member buffer: replies that they do not read, and messages that they start
//! but do not finish. Each connection has a count, and each connection thread and the member have a total. Above the
//! limits, further calls of a connection are refused. A connection that buffers little is never refused, however much
//! others buffer.
//!
//! This module only counts. It neither buffers anything nor refuses calls.

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Context;

use kvorum_api::status::Status;
use kvorum_api::{Code, EtcdError};
use kvorum_config::limits::BufferLimits;
use tokio::time::Sleep;

use super::buffer_totals::ThreadTotal;
use crate::limits::{LARGE_MESSAGE_BYTES_MIN, LARGE_MESSAGE_TIME_MAX, SLICE_PAUSE};

/// The bytes buffered for one connection.
pub struct Account {
    own: Cell<usize>,
    thread: Rc<ThreadTotal>,
    limits: BufferLimits,
    /// Shared with the one [`Slice`] that was begun although the connection was full.
    excess: Rc<()>,
}

impl Account {
    /// For a new connection; `thread` is the total of its thread.
    pub fn new(thread: &Rc<ThreadTotal>, limits: BufferLimits) -> Rc<Self> {
        Rc::new(Self { own: Cell::new(0), thread: Rc::clone(thread), limits, excess: Rc::default() })
    }

    /// Whether the connection has reached its limit.
    pub fn is_full(&self) -> bool {
        self.own.get() >= self.bytes_max()
    }

    /// The limit of this connection, which falls as its thread or the member fills up.
    fn bytes_max(&self) -> usize {
        let Self { thread, limits, .. } = self;
        let (member_bytes, member_max) = (thread.member.bytes(), thread.member.bytes_max());
        if thread.bytes() < limits.thread_bytes && member_bytes < member_max {
            // One client that reads nothing leaves room for the others.
            limits.connection_bytes.min(member_max - member_max / 4)
        } else if thread.bytes() / 2 < limits.thread_bytes && member_bytes.saturating_sub(member_max) < member_max / 4 {
            limits.connection_bytes_floor
        } else {
            // Thousands of connections, each with a part of a message.
            limits.connection_bytes_floor.min(LARGE_MESSAGE_BYTES_MIN)
        }
    }

    /// The limit for all connections of the member together.
    pub fn member_bytes_max(&self) -> usize {
        self.thread.member.bytes_max()
    }

    /// Whether all connections of the member together have reached their limit.
    pub fn is_member_full(&self) -> bool {
        self.thread.member.bytes() >= self.member_bytes_max()
    }
}

/// Counts a number of bytes until it is dropped.
pub struct Charge {
    account: Rc<Account>,
    bytes: usize,
    /// How often the bytes count towards the limit of the member.
    copies: usize,
}

impl Charge {
    pub fn new(account: &Rc<Account>, bytes: usize) -> Self {
        Self::with_copies(account, bytes, 1)
    }

    /// Counts a request. Towards the member's limit it counts three times, because the raft log and the store copy it.
    pub fn of_request(account: &Rc<Account>, bytes: usize) -> Self {
        Self::with_copies(account, bytes, 3)
    }

    fn with_copies(account: &Rc<Account>, bytes: usize, copies: usize) -> Self {
        let mut guard = Self { account: Rc::clone(account), bytes: 0, copies };
        guard.set(bytes);
        guard
    }

    /// Whether other calls hold much memory. That is so if those of this thread together reach one connection's limit,
    /// or if the member's buffers are full and this call takes at most half of them.
    pub fn has_rivals(&self) -> bool {
        let Self { account, bytes, .. } = self;
        account.thread.bytes() - bytes >= account.limits.connection_bytes
            || (account.is_member_full() && *bytes <= account.member_bytes_max() / 2)
    }

    /// Changes the number of bytes.
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            let Account { own, thread, .. } = &*self.account;
            own.set(own.get() + bytes - self.bytes);
            thread.resize(self.bytes, bytes, self.copies);
            self.bytes = bytes;
        }
    }

    pub fn counter(&self) -> &Rc<Account> {
        &self.account
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Counts a slice of a long reply, from before it is made until its client takes it.
pub struct Slice {
    pub bytes: Charge,
    _excess: Option<Rc<()>>,
}

impl Slice {
    /// Lets other tasks run, and waits for room. A full connection has one further slice at a time: what its waiting
    /// replies hold may be all that fills it.
    pub async fn reserve(account: &Rc<Account>, expected_bytes: usize) -> Self {
        tokio::task::yield_now().await;
        while account.is_full() && Rc::strong_count(&account.excess) > 1 {
            tokio::time::sleep(SLICE_PAUSE).await;
        }
        let _excess = account.is_full().then(|| Rc::clone(&account.excess));
        Self { bytes: Charge::new(account, expected_bytes), _excess }
    }
}

/// Counts the bytes of a message that has not arrived completely, and says when the rest is no longer awaited.
pub struct IncompleteMessage {
    bytes: Charge,
    /// Runs while the message is large.
    time_left: Option<Pin<Box<Sleep>>>,
}

impl IncompleteMessage {
    pub fn new(account: &Rc<Account>) -> Self {
        Self { bytes: Charge::of_request(account, 0), time_left: None }
    }

    /// Whether the connection has reached its limit, so that [`Self::check`] fails.
    pub fn is_full(&self) -> bool {
        self.bytes.account.is_full()
    }

    /// Call this before waiting for more of a message of which `bytes` have arrived. An error means that the client
    /// buffers too much, or sends a large message too slowly. Otherwise, the task is woken when the time is over.
    pub fn check(&mut self, bytes: usize, context: &mut Context<'_>) -> Result<(), Status> {
        self.bytes.set(bytes);
        if bytes > 0 && self.bytes.account.is_full() {
            return Err(EtcdError::RequestTooManyRequests.into());
        }
        if bytes < LARGE_MESSAGE_BYTES_MIN {
            self.time_left = None;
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
    pub fn clear(&mut self) {
        self.bytes.set(0);
        self.time_left = None;
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;
    use crate::front::transport::MemberTotal;

    const LIMITS: BufferLimits = BufferLimits { connection_bytes: 100, thread_bytes: 150, connection_bytes_floor: 10 };

    #[test]
    fn a_connection_is_full_by_itself_or_with_its_thread() {
        let thread = ThreadTotal::alone();
        let first = Account::new(&thread, LIMITS);
        let second = Account::new(&thread, LIMITS);
        let mut large = Charge::new(&first, 99);
        assert!(!first.is_full());
        large.set(100);
        assert!(first.is_full() && !second.is_full());
        let small = Charge::new(&second, 49);
        assert!(!second.is_full(), "149 bytes");
        let one_more = Charge::new(&second, 1);
        assert!(second.is_full(), "the thread is full, and the connection has reached the floor");
        drop(small);
        drop(one_more);
        let fair = Charge::new(&second, 9);
        let third = Charge::new(&Account::new(&thread, LIMITS), 60);
        assert!(!second.is_full(), "below the floor a connection is never full");
        drop((large, fair, third));
        assert!(!first.is_full());
        assert_eq!((first.own.get(), second.own.get(), thread.bytes()), (0, 0, 0));
    }

    #[test]
    fn thousands_of_connections_with_a_part_of_a_message_share_a_limit() {
        let thread = ThreadTotal::alone();
        let limits = BufferLimits { connection_bytes_floor: 2 * LARGE_MESSAGE_BYTES_MIN, ..LIMITS };
        let fill = |bytes| {
            let connection = Account::new(&thread, limits);
            (Charge::new(&connection, bytes), connection)
        };
        let (_below, first) = fill(LARGE_MESSAGE_BYTES_MIN);
        assert!(first.is_full(), "the thread's total is above twice its limit");
        let (_small, second) = fill(LARGE_MESSAGE_BYTES_MIN - 1);
        assert!(!second.is_full());
    }

    #[test]
    fn connections_of_different_threads_share_the_limit_of_the_member() {
        const MIB: usize = 1 << 20;
        let member = MemberTotal::new(100 * MIB);
        let connections = [(); 4].map(|()| Account::new(&ThreadTotal::new(&member), BufferLimits::default()));
        let [greedy, medium, modest, small] = &connections;
        let _held = [(medium, 4 * MIB), (modest, MIB), (small, 1_000)].map(|(of, bytes)| Charge::new(of, bytes));

        for (greedy_mib, full_connections) in [(74, 0), (75, 1), (94, 1), (95, 2), (119, 2), (120, 3), (0, 0)] {
            let _held = Charge::new(greedy, greedy_mib * MIB);
            assert_eq!(connections.iter().filter(|connection| connection.is_full()).count(), full_connections);
        }

        let _request = Charge::of_request(greedy, 32 * MIB);
        assert!(greedy.is_full(), "a request counts three times");
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_message_must_arrive_in_time() {
        let connection = Account::new(&ThreadTotal::alone(), BufferLimits::default());
        let mut message = IncompleteMessage::new(&connection);
        let mut check = async |bytes| poll_fn(|context| Poll::Ready(message.check(bytes, context))).await;
        assert_eq!(check(LARGE_MESSAGE_BYTES_MIN - 1).await, Ok(()));
        tokio::time::advance(2 * LARGE_MESSAGE_TIME_MAX).await;
        assert_eq!(check(LARGE_MESSAGE_BYTES_MIN).await, Ok(()), "the time begins when the message is large");
        tokio::time::advance(LARGE_MESSAGE_TIME_MAX / 2).await;
        assert_eq!(check(LARGE_MESSAGE_BYTES_MIN + 1).await, Ok(()));
        tokio::time::advance(LARGE_MESSAGE_TIME_MAX / 2).await;
        assert_eq!(check(LARGE_MESSAGE_BYTES_MIN + 2).await.map_err(|status| status.code), Err(Code::DeadlineExceeded));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_connection_gets_one_slice_at_a_time() {
        let connection = Account::new(&ThreadTotal::alone(), LIMITS);
        let reserve =
            async |bytes| tokio::time::timeout(100 * SLICE_PAUSE, Slice::reserve(&connection, bytes)).await.ok();
        let slices = [reserve(99).await, reserve(1).await, reserve(1).await, reserve(1).await];
        assert_eq!(slices.each_ref().map(Option::is_some), [true, true, true, false]);
        let [_first, _second, third, _] = slices;
        drop(third);
        assert!(reserve(1).await.is_some() && connection.is_full());
    }
}
