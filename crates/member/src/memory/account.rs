//! What one connection holds, and when it may take more.
//!
//! One rule keeps connections from starving each other: **the less is free, the less a connection may hold**. A lone
//! flood gets two thirds of a pool, and ten floods leave a twentieth free, so a quiet client finds room at once. Only
//! when very many connections want one large item each does the pool run out, and they take turns. Even then,
//! **a call waits only for calls of about its own size**: others get their grants out of turn.
//!
//! A call is refused only if even waiting would take too much memory. Small requests need no grant, so
//! [`reading`] checks whether they fill the process, and [`closing`] frees memory by closing connections.

mod closing;
mod reading;

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use closing::Stall;
use kvorum_base::fair_queue::Choice;
use kvorum_config::limits::BufferLimits;
use slab::Slab;
use tokio::sync::{Notify, oneshot};

use super::budget::{Budget, HOLDING_PER_FREE_BYTE, Pool, Purpose, call_bytes};
use super::ledger::{Counts, Ledger};
use super::reports::{ThreadReport, largest_sum};
use super::waiting_line::{SizeClass, WaitingLine};
use super::wide_window::WideWindow;
use crate::limits::{LARGE_MESSAGE_BYTES_MIN, SMALL_HOLDING_BYTES, SMALL_SORT_BYTES_MAX, WAITING_CALL_BYTES};
pub use closing::{Closing, ClosingReason};

/// A connection may hold one byte out of turn for this many bytes of a pool's headroom.
const HEADROOM_PER_HELD_BYTE: usize = 32;

/// The accounts of one connection thread, and their calls that wait for a grant.
pub struct Accounts {
    ledger: Ledger,
    thread: usize,
    limits: BufferLimits,
    queues: RefCell<[WaitingLine<Waiter>; 2]>,
    /// Whether calls wait for memory, and whether writes wait for room in the log. Indexed by [`Pool`].
    is_awaited: [Cell<bool>; 2],
    /// For each pool, whether the call whose turn it is waits for what other connections hold.
    is_starved: [Cell<bool>; 2],
    changed: Notify,
    /// An upper estimate of the memory that this thread's socket reads have taken since it last measured the process.
    unmeasured_bytes: Cell<usize>,
    /// The value of [`Budget::overruns`] up to which this thread has evicted connections.
    handled_overruns: Cell<u64>,
    /// The connections that wait for the end of an eviction.
    paused_readers: RefCell<Vec<Waker>>,
    /// Counts the calls of [`Self::close_stalled`].
    sweeps: Cell<u64>,
    open: RefCell<Slab<Weak<Account>>>,
    opened_count: Cell<usize>,
}

struct Waiter {
    account: Weak<Account>,
    grant: oneshot::Sender<Charge>,
}

impl Waiter {
    /// `None` if the call has given up.
    fn live_account(&self) -> Option<Rc<Account>> {
        self.account.upgrade().filter(|_| !self.grant.is_closed())
    }
}

impl Accounts {
    pub fn new(budget: &Arc<Budget>, thread: usize, limits: BufferLimits) -> Rc<Self> {
        let ledger = Ledger::new(Arc::clone(budget));
        Rc::new(Self {
            ledger,
            thread,
            limits,
            queues: RefCell::default(),
            is_awaited: Default::default(),
            is_starved: Default::default(),
            changed: Notify::new(),
            unmeasured_bytes: Cell::default(),
            handled_overruns: Cell::default(),
            paused_readers: RefCell::default(),
            sweeps: Cell::default(),
            open: RefCell::default(),
            opened_count: Cell::default(),
        })
    }

    /// Opens the account of a new connection.
    pub fn open(self: &Rc<Self>, client: Option<SocketAddr>) -> Rc<Account> {
        let stream_window = self.ledger.budget.plan().stream_window();
        Rc::new_cyclic(|account| Account {
            all: Rc::clone(self),
            place: self.open.borrow_mut().insert(Weak::clone(account)),
            number: self.opened_count.replace(self.opened_count.get() + 1),
            client,
            stream_window,
            held: Counts::default(),
            unread_event_bytes: Cell::default(),
            calls_peak: Cell::default(),
            moved_bytes: Cell::default(),
            active_at_sweep: self.sweeps.clone(),
            paused_streams: Cell::default(),
            arriving_requests: Cell::default(),
            stall: Cell::default(),
            closing: Cell::default(),
            has_ended: Cell::default(),
            connection: RefCell::new(Waker::noop().clone()),
        })
    }

    /// Gives the waiting calls their grants, for as long as the thread runs.
    pub async fn serve(self: Rc<Self>) {
        loop {
            let changed_elsewhere = pin!(self.ledger.budget.changed.notified());
            Pool::ALL.into_iter().for_each(|pool| self.grant_in_turns(pool));
            tokio::select! {
                () = self.changed.notified() => {}
                () = changed_elsewhere, if self.is_awaited.iter().any(Cell::get) => {}
            }
        }
    }

    /// Forgets calls that have given up, and tells the member who holds memory and how many wait. Call it regularly.
    pub fn report(&self) {
        let mut queues = self.queues.borrow_mut();
        let mut waiting = Vec::new();
        for queue in queues.iter_mut() {
            queue.retain(|waiter| {
                let account = waiter.live_account();
                waiting.extend(account.as_ref().and_then(|account| account.address()));
                account.is_some()
            });
        }

        // Search the connections for the largest user of memory only if this thread's calls use much of it.
        let clients = if self.bytes() >= LARGE_MESSAGE_BYTES_MIN { self.clients() } else { Vec::new() };
        let largest = clients.iter().max_by_key(|account| account.transient_bytes());
        let holdings = clients.iter().filter_map(|account| Some((account.address()?, account.transient_bytes())));

        *self.ledger.budget.reports[self.thread].lock() = ThreadReport {
            bytes: self.bytes(),
            waiting_calls: queues.iter().map(WaitingLine::len).sum(),
            is_starved: self.is_starved[Pool::Memory as usize].get(),
            holder: largest.map_or((0, None), |largest| (largest.transient_bytes(), largest.client)),
            holding_address: largest_sum(holdings),
            waiting_address: largest_sum(waiting.into_iter().map(|address| (address, 1))),
        };
    }

    fn clients(&self) -> Vec<Rc<Account>> {
        let open = self.open.borrow();
        open.iter().filter_map(|(_, account)| account.upgrade()).filter(|account| account.client.is_some()).collect()
    }

    #[inline]
    fn bytes(&self) -> usize {
        call_bytes(self.ledger.held.get())
    }

    fn grant_in_turns(&self, pool: Pool) {
        let is_starved = &self.is_starved[pool as usize];
        let choose = |bytes, waiter: &Waiter| {
            let choice = waiter.live_account().map_or(Choice::Take, |account| account.judge(pool, bytes));
            is_starved.update(|is_starved| is_starved || choice == Choice::Wait);
            choice
        };

        let queue = &mut self.queues.borrow_mut()[pool as usize];
        loop {
            is_starved.set(false);
            let Some((bytes, Waiter { account, grant })) = queue.take(choose) else { break };
            // If the call has given up, its grant is freed again.
            drop(account.upgrade().map(|account| grant.send(account.charge(pool.purpose(), bytes))));
        }
        self.is_awaited[pool as usize].set(queue.len() > 0);
    }
}

pub struct Account {
    all: Rc<Accounts>,
    /// The key of this account in [`Accounts::open`].
    place: usize,
    /// Newer connections of the thread have higher numbers.
    pub(super) number: usize,
    client: Option<SocketAddr>,
    /// How much of a request the client may send without a grant.
    pub stream_window: u32,
    held: Counts,
    /// The size of the unread watch events. It is not part of `held`, because connections share large values.
    unread_event_bytes: Cell<usize>,
    /// An estimate of the highest number of concurrent calls that this connection has had.
    calls_peak: Cell<usize>,
    /// How much the client has sent of large requests, and read of replies.
    moved_bytes: Cell<usize>,
    /// The value of [`Accounts::sweeps`] when the client last sent or read anything, or when its silence was last
    /// [excused](Self::excuse_silence).
    active_at_sweep: Cell<u64>,
    /// The requests that are not read because they wait for a grant.
    paused_streams: Cell<u32>,
    /// The large requests that have their grant, and are being read.
    arriving_requests: Cell<u32>,
    stall: Cell<Stall>,
    closing: Cell<Option<Closing>>,
    has_ended: Cell<bool>,
    /// Wakes the connection's task, which waits in [`Self::until_closed`].
    connection: RefCell<Waker>,
}

impl Drop for Account {
    fn drop(&mut self) {
        self.all.open.borrow_mut().remove(self.place);
    }
}

impl Account {
    /// Counts memory that is taken already.
    #[inline]
    pub fn charge(self: &Rc<Self>, purpose: Purpose, bytes: usize) -> Charge {
        let mut charge = Charge { account: Rc::clone(self), purpose, bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// Whether the connection may take `bytes` of a pool without waiting.
    #[inline]
    pub fn has_room(&self, pool: Pool, bytes: usize) -> bool {
        let holds_little = pool.granted(self.held.get()) + bytes <= pool.small_holding_bytes();
        let is_cheaper_than_waiting = pool == Pool::Memory && bytes <= WAITING_CALL_BYTES;
        holds_little || is_cheaper_than_waiting || self.judge(pool, bytes) == Choice::Take
    }

    /// Takes `bytes` of a pool, at once or in the connection's turn.
    pub fn grant(self: &Rc<Self>, pool: Pool, bytes: usize) -> Grant {
        if self.has_room(pool, bytes) {
            return Grant::Ready(Some(self.charge(pool.purpose(), bytes)));
        }

        let (grant, granted) = oneshot::channel();
        let waiter = Waiter { account: Rc::downgrade(self), grant };
        self.all.queues.borrow_mut()[pool as usize].push(self.address(), self.number, bytes, waiter);
        self.all.changed.notify_one();
        Grant::Awaited { granted, _call: self.charge(Purpose::Call, WAITING_CALL_BYTES) }
    }

    /// Decides about a call that has just arrived, or that is next in its class of the [`WaitingLine`].
    fn judge(&self, pool: Pool, bytes: usize) -> Choice {
        let Accounts { ledger, is_starved, .. } = &*self.all;
        let budget = self.budget();
        let held = pool.granted(self.held.get());

        // A flood uses the headroom only until its own size no longer passes, so smaller calls still do.
        let headroom = budget.headroom(pool);
        if held + bytes <= headroom / HEADROOM_PER_HELD_BYTE {
            return Choice::Take;
        }

        let free = budget.room(pool).saturating_sub(budget.granted(pool));
        if held > (2 * free).max(SMALL_HOLDING_BYTES) {
            return Choice::Skip;
        }

        // A part of the room is certain for each thread. So no thread starves, and no item is too large for ever.
        // Connections that hold little do not count towards that part: they never wait, and may stall for ever.
        let certain = budget.room_per_thread(pool) / 4;
        let beyond_small = ledger.granted_from(pool, SizeClass::of(pool.small_holding_bytes() + 1));
        let fits = bytes <= free || beyond_small <= certain;
        let has_turn = !is_starved[pool as usize].get();

        // A flood of smaller calls can keep the pool full for ever, so those do not count towards that part either.
        let passes_smaller = headroom > 0 && ledger.granted_from(pool, SizeClass::of(bytes)) <= certain;
        if (has_turn && fits) || passes_smaller { Choice::Take } else { Choice::Wait }
    }

    /// Whether the connection holds so much memory that its further calls get "too many requests".
    #[inline]
    pub fn is_full(&self) -> bool {
        let (bytes, budget) = (self.bytes(), self.budget());
        self.is_at_cap() || (is_too_much(bytes, || budget.free_for_calls()) && bytes >= budget.modest_holding_bytes())
    }

    /// Whether a request that has arrived without a grant must be dropped, although the connection may not be full.
    #[inline]
    pub fn must_drop_request(&self) -> bool {
        self.bytes() > SMALL_HOLDING_BYTES && self.budget().have_evictions_failed()
    }

    /// Whether the connection may open another stream, or create another watcher.
    pub fn has_room_for_streams(&self) -> bool {
        !is_too_much(self.held.get()[Purpose::Stream as usize], || self.budget().free_for_streams())
    }

    /// Whether the connection has reached one of the fixed [`BufferLimits`].
    #[inline]
    pub fn is_at_cap(&self) -> bool {
        let BufferLimits { connection_bytes, thread_bytes, connection_bytes_floor } = self.all.limits;
        let cap = match self.all.bytes() {
            total if total < thread_bytes => connection_bytes,
            total if total / 2 < thread_bytes => connection_bytes_floor,
            _ => connection_bytes_floor.min(LARGE_MESSAGE_BYTES_MIN),
        };
        self.bytes() >= cap
    }

    pub(super) fn address(&self) -> Option<IpAddr> {
        self.client.map(|client| client.ip())
    }

    pub fn budget(&self) -> &Budget {
        &self.all.ledger.budget
    }

    /// Records that the client has sent or read bytes.
    #[inline]
    pub fn record_moved(&self, bytes: usize) {
        if bytes > 0 {
            self.moved_bytes.update(|moved| moved.wrapping_add(bytes));
            self.active_at_sweep.set(self.all.sweeps.get());
        }
    }

    /// Records that the unread events of one Watch stream have changed from `before` to `now` bytes.
    pub fn record_unread_events(&self, before: usize, now: usize) {
        self.excuse_silence();
        self.unread_event_bytes.update(|bytes| bytes + now - before);
    }

    /// Records that a request has begun or ceased to wait with a full stream window.
    pub fn record_pause(&self, is_paused: bool) {
        self.paused_streams.update(|count| if is_paused { count + 1 } else { count - 1 });
        self.connection.borrow().wake_by_ref();
    }

    /// Records that a request with a grant has begun or ceased to arrive, and wakes the connection's task.
    pub fn record_arrival(&self, is_arriving: bool) {
        self.arriving_requests.update(|count| if is_arriving { count + 1 } else { count - 1 });
        self.connection.borrow().wake_by_ref();
    }

    pub fn has_arriving_request(&self) -> bool {
        self.arriving_requests.get() > 0
    }

    /// Lets the client send `bytes` of requests without a grant, unless memory is short.
    pub fn widen(&self, bytes: usize) -> Option<WideWindow> {
        WideWindow::try_new(&self.all.ledger.budget, bytes)
    }

    /// How much of HTTP/2's window for the whole connection the waiting requests may occupy. The connection's task is
    /// woken when that changes.
    pub fn paused_window(&self) -> u32 {
        self.paused_streams.get().saturating_mul(self.stream_window)
    }

    #[inline]
    fn bytes(&self) -> usize {
        call_bytes(self.held.get())
    }

    /// The memory of the connection's calls and of its unread watch events.
    fn transient_bytes(&self) -> usize {
        self.bytes() + self.unread_event_bytes.get()
    }
}

/// Whether a connection is refused more. One that holds little is never refused for what others hold.
#[inline]
fn is_too_much(held_bytes: usize, free_bytes: impl FnOnce() -> usize) -> bool {
    held_bytes >= LARGE_MESSAGE_BYTES_MIN && held_bytes / HOLDING_PER_FREE_BYTE > free_bytes()
}

/// A [`Charge`] that may have to wait for its turn.
pub enum Grant {
    Ready(Option<Charge>),
    Awaited { granted: oneshot::Receiver<Charge>, _call: Charge },
}

impl Future for Grant {
    type Output = Charge;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Charge> {
        let charge = match self.get_mut() {
            Self::Ready(charge) => Poll::Ready(charge.take()),
            Self::Awaited { granted, .. } => Pin::new(granted).poll(context).map(Result::ok),
        };
        charge.map(|charge| charge.expect("a queue keeps each waiting call until it is granted"))
    }
}

/// Counts bytes for a connection, until it is dropped.
pub struct Charge {
    account: Rc<Account>,
    purpose: Purpose,
    bytes: usize,
}

impl Charge {
    pub fn account(&self) -> &Rc<Account> {
        &self.account
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the number of bytes, without waiting.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.resize(bytes);
        }
    }

    #[inline]
    fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.account.excuse_silence();
        }

        let Account { all, held, .. } = &*self.account;
        held.resize(self.purpose, before, bytes);
        all.ledger.resize(self.purpose, before, bytes);
        if let Some(pool) = self.purpose.pool() {
            let holding = pool.granted(held.get());
            all.ledger.resize_holding(pool, holding + before - bytes, holding);
        }

        if bytes < before && all.is_awaited.iter().any(Cell::get) {
            all.changed.notify_one();
        }
    }

    /// Lets other tasks run, and then makes this transfer the grant for the next slice of its reply.
    ///
    /// A reply normally keeps its grant. Otherwise a client that reads its replies one after the other could find that
    /// those which it does not read yet have taken all grants.
    pub async fn renew(&mut self, bytes: usize) {
        super::end_slice().await;
        if bytes > self.bytes || self.account.budget().headroom(Pool::Memory) == 0 {
            self.set(0);
            *self = self.account.grant(Pool::Memory, bytes).await;
        }
    }

    /// Keeps this transfer's grant during the member's own `work`, so that a slow disk is not taken for a stalled
    /// client.
    pub async fn hold_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        *self = self.account.charge(Purpose::Served, self.bytes);
        let result = work.await;
        *self = self.account.charge(Purpose::Transfer, self.bytes);
        result
    }

    /// Whether its connection holds little else.
    pub fn is_alone(&self) -> bool {
        self.account.bytes() - self.bytes <= SMALL_SORT_BYTES_MAX
    }

    /// Whether the other calls of the thread together have reached the cap of one connection.
    pub fn are_others_at_cap(&self) -> bool {
        self.account.all.bytes() - self.bytes >= self.account.all.limits.connection_bytes
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        self.set(0);
    }
}
