//! Who gets the bytes of a [`Pool`] at once, and who must wait.
//!
//! Connections whose holdings are of a similar size form a *class*. One rule keeps them from starving others: **the
//! less is free, the less one class may hold**. Take 300 connections that each read 1 MB, and a pool of 100 MB. Their
//! class gets 80 MB, and the rest of them take turns. A client that reads 30 KB is in another class, and gets its grant
//! at once. So does the first megabyte of any client if a single connection holds those 80 MB.
//!
//! The rule does not ask how large the wanted item is, so no item is too large for ever. A class can therefore exceed
//! its limit by one item.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};
use std::task::{Context, Poll, Waker};

use kvorum_base::fair_queue::Choice;
use parking_lot::Mutex;

use super::{Apart, Budget};
use crate::holdings::{Pool, SizeClass, Tally};
use crate::parameters::{CONNECTION_BYTES_MAX, FLOOR_PARTS, HOLDING_PER_FREE_BYTE};
use crate::rules::Rule;
use crate::waiting_line::{Caller, WaitingLine};

/// What one connection is granted at a time. It is well below the connection's cap, so a large member lets calls wait,
/// as a small one does, before it would reject them.
const CONNECTION_GRANTS_BYTES_MAX: usize = CONNECTION_BYTES_MAX / HOLDING_PER_FREE_BYTE;

/// What all threads know about one [`Pool`].
#[derive(Default)]
pub(crate) struct PoolState {
    pub(crate) line: Apart<Mutex<WaitingLine<Arc<Ticket>>>>,
    /// Whether `line` may have calls.
    is_awaited: AtomicBool,
    /// The set of classes for which calls wait.
    awaited_classes: AtomicU32,
    /// Whether a connection that holds little waits for what others hold.
    pub(super) is_starved: AtomicBool,
}

impl PoolState {
    #[inline]
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited.load(SeqCst)
    }
}

/// What one connection holds of one pool, for the thread that judges its waiting calls.
#[derive(Default)]
pub(crate) struct Holding {
    /// Written only by the connection's thread.
    pub(crate) charged_bytes: AtomicUsize,
    /// Grants that their calls have not taken yet.
    promised_bytes: AtomicUsize,
}

impl Holding {
    #[inline]
    fn bytes(&self) -> usize {
        self.charged_bytes.load(Relaxed) + self.promised_bytes.load(Relaxed)
    }
}

/// A call's place in the waiting line.
pub(crate) struct Ticket {
    pub(crate) pool: Pool,
    pub(crate) bytes: usize,
    pub(crate) caller: Caller,
    holding: Arc<Holding>,
    state: Mutex<TicketState>,
}

enum TicketState {
    Waiting(Waker),
    /// The bytes count towards this class until the call takes them.
    Promised(SizeClass),
    Ended,
}

impl Ticket {
    pub(crate) fn new(pool: Pool, bytes: usize, caller: Caller, holding: Arc<Holding>) -> Arc<Self> {
        let state = Mutex::new(TicketState::Waiting(Waker::noop().clone()));
        Arc::new(Self { pool, bytes, caller, holding, state })
    }

    pub(crate) fn poll_promised(&self, context: &Context<'_>) -> Poll<()> {
        let TicketState::Waiting(waker) = &mut *self.state.lock() else { return Poll::Ready(()) };
        waker.clone_from(context.waker());
        Poll::Pending
    }

    pub(crate) fn is_waiting(&self) -> bool {
        matches!(*self.state.lock(), TicketState::Waiting(_))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// The connection's holding stays small.
    Small,
    Fits(SizeClass),
    /// The connection alone holds as much as its class may, or as much as any connection gets.
    HoldsEnough,
    ClassIsFull(SizeClass),
}

/// Who waits for others, as found by judging the calls in a line.
#[derive(Default)]
struct Blocked {
    classes: u32,
    is_starved: bool,
}

impl Blocked {
    fn add(&mut self, class: SizeClass, ticket: &Ticket) {
        self.classes |= class.bit();
        self.is_starved |= ticket.holding.bytes() <= ticket.pool.small_holding_bytes();
    }
}

impl Budget {
    /// How much of a pool is not granted. The pool exceeds its room by so much that one class can fill the room.
    #[inline]
    pub(crate) fn free(&self, pool: Pool) -> usize {
        let room = self.room(pool);
        (room + room / HOLDING_PER_FREE_BYTE).saturating_sub(self.granted(pool))
    }

    #[inline]
    fn judge(&self, pool: Pool, held_bytes: usize, wanted_bytes: usize) -> Verdict {
        let small_bytes = pool.small_holding_bytes();
        if held_bytes + wanted_bytes <= small_bytes && Rule::SizesAreSeparate.is_on() {
            return Verdict::Small;
        }

        let class = SizeClass::of(held_bytes + wanted_bytes);
        let class_bytes = match Rule::SizesAreSeparate.is_on() {
            true => self.by_class(Tally::Granted(pool))[class.0].load(SeqCst),
            false => self.granted(pool),
        };
        let class_bytes_max = (HOLDING_PER_FREE_BYTE * self.free(pool)).max(self.room(pool) / FLOOR_PARTS as usize);
        let held_bytes_max = if Rule::CallsWaitBelowCap.is_on() { CONNECTION_GRANTS_BYTES_MAX } else { usize::MAX };
        if !Rule::LargeCallsWait.is_on() {
            Verdict::Fits(class)
        } else if held_bytes > class_bytes_max.clamp(small_bytes, held_bytes_max) {
            Verdict::HoldsEnough
        } else if class_bytes > class_bytes_max {
            Verdict::ClassIsFull(class)
        } else {
            Verdict::Fits(class)
        }
    }

    /// The verdict for a call that is not in the line yet, and must not pass those that are.
    #[inline]
    fn judge_arrival(&self, pool: Pool, holding: &Holding, bytes: usize) -> Verdict {
        let is_awaited = |class: SizeClass| self.pool(pool).awaited_classes.load(Relaxed) & class.bit() != 0;
        match self.judge(pool, holding.bytes(), bytes) {
            Verdict::Fits(class) if is_awaited(class) && Rule::CallsTakeTurns.is_on() => Verdict::ClassIsFull(class),
            verdict => verdict,
        }
    }

    #[inline]
    pub(crate) fn has_room(&self, pool: Pool, holding: &Holding, bytes: usize) -> bool {
        matches!(self.judge_arrival(pool, holding, bytes), Verdict::Small | Verdict::Fits(_))
    }

    /// Puts a call into the line. The call is judged once more, because a thread that frees memory looks at the line
    /// only if it knows that calls wait.
    pub(crate) fn enqueue(&self, ticket: &Arc<Ticket>) {
        let state = self.pool(ticket.pool);
        let mut line = state.line.lock();
        state.is_awaited.store(true, SeqCst);

        let mut blocked = Blocked::default();
        match self.judge_arrival(ticket.pool, &ticket.holding, ticket.bytes) {
            Verdict::Small | Verdict::Fits(_) => return self.promise(ticket),
            Verdict::HoldsEnough => {}
            Verdict::ClassIsFull(class) => blocked.add(class, ticket),
        }
        state.awaited_classes.fetch_or(blocked.classes, Relaxed);
        state.is_starved.fetch_or(blocked.is_starved, Relaxed);
        line.push(ticket.caller, ticket.bytes, Arc::clone(ticket));
    }

    /// Gives grants to all waiting calls that fit now, on whichever thread they are.
    pub(crate) fn grant_in_turns(&self, pool: Pool) {
        let state = self.pool(pool);
        if !state.is_awaited() || (pool == Pool::Memory && self.is_evicting()) {
            return;
        }

        let mut line = state.line.lock();
        let mut blocked = Blocked::default();
        let choose = |ticket: &Arc<Ticket>| match self.judge(pool, ticket.holding.bytes(), ticket.bytes) {
            Verdict::Small | Verdict::Fits(_) => Choice::Take,
            _ if !ticket.is_waiting() => Choice::Take,
            Verdict::HoldsEnough => Choice::Skip,
            Verdict::ClassIsFull(class) => {
                blocked.add(class, ticket);
                // If the connection's other calls put it into a larger class, the next connection may still fit.
                if class == SizeClass::of(ticket.bytes) { Choice::Wait } else { Choice::Skip }
            }
        };
        line.serve(choose, |ticket| self.promise(&ticket));

        state.awaited_classes.store(blocked.classes, Relaxed);
        state.is_starved.store(blocked.is_starved, Relaxed);
        state.is_awaited.store(line.len() > 0, SeqCst);
    }

    /// Counts a grant for a call that may be on another thread, and wakes the call. Does nothing if it has given up.
    fn promise(&self, ticket: &Ticket) {
        let mut state = ticket.state.lock();
        let TicketState::Waiting(waker) = &mut *state else { return };
        let waker = std::mem::replace(waker, Waker::noop().clone());

        let class = SizeClass::of(ticket.holding.bytes() + ticket.bytes);
        for count in self.counts_of_promise(ticket, class) {
            count.fetch_add(ticket.bytes, SeqCst);
        }
        *state = TicketState::Promised(class);
        drop(state);
        waker.wake();
    }

    /// Ends the wait of a call that has taken its grant, or has given up.
    pub(crate) fn end_wait(&self, ticket: &Ticket) {
        let mut state = ticket.state.lock();
        assert!(!matches!(*state, TicketState::Ended), "a wait ends once");
        if let TicketState::Promised(class) = std::mem::replace(&mut *state, TicketState::Ended) {
            for count in self.counts_of_promise(ticket, class) {
                let counted = count.fetch_sub(ticket.bytes, SeqCst);
                assert!(counted >= ticket.bytes, "a promise stays counted until its wait ends");
            }
        }
    }

    fn counts_of_promise<'a>(&'a self, ticket: &'a Ticket, class: SizeClass) -> impl Iterator<Item = &'a AtomicUsize> {
        let of_pool = &self.held[ticket.pool.purpose() as usize];
        [of_pool, &self.by_class(Tally::Granted(ticket.pool))[class.0], &ticket.holding.promised_bytes].into_iter()
    }
}
