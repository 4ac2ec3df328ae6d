//! The accounts of one connection thread.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use slab::Slab;

use super::closing::Progress;
use super::reading::Reading;
use super::{Account, BufferLimits};
use crate::budget::Budget;
use crate::budget::reports::{ThreadReport, largest_sum};
use crate::holdings::{Holdings, Pool, SizeClass, Tally, call_bytes};
use crate::ledger::Ledger;
use crate::parameters::LARGE_MESSAGE_BYTES_MIN;
use crate::waiting_line::Caller;

pub struct Accounts {
    pub(super) ledger: Ledger,
    pub(super) thread: usize,
    pub(super) caps: BufferLimits,
    pub(super) open: RefCell<Slab<Weak<Account>>>,
    opened_count: Cell<usize>,
    /// The task of [`Self::serve`], unless it is woken already.
    server: Cell<Option<Waker>>,
    pub(super) reading: Reading,
    /// Counts the calls of [`Self::sweep`].
    pub(super) sweeps: Cell<u64>,
}

impl Accounts {
    pub fn new(budget: &Arc<Budget>, thread: usize, caps: BufferLimits) -> Rc<Self> {
        assert!(thread < budget.threads(), "the budget knows all threads");
        Rc::new(Self {
            ledger: Ledger::new(Arc::clone(budget)),
            thread,
            caps,
            open: RefCell::default(),
            opened_count: Cell::default(),
            server: Cell::default(),
            reading: Reading::default(),
            sweeps: Cell::default(),
        })
    }

    /// Opens the account of a new connection. Without a `client`, the account is never closed.
    pub fn open(self: &Rc<Self>, client: Option<SocketAddr>) -> Rc<Account> {
        let budget = &self.ledger.budget;
        let connection = self.opened_count.replace(self.opened_count.get() + 1) * budget.threads() + self.thread;
        Rc::new_cyclic(|account| Account {
            all: Rc::clone(self),
            place: self.open.borrow_mut().insert(Weak::clone(account)),
            caller: Caller { address: client.map(|client| client.ip()), connection },
            client,
            stream_window: budget.plan().stream_window(),
            held: Default::default(),
            holdings: Default::default(),
            granted_bytes: Default::default(),
            counted: Default::default(),
            awaited_bytes: Cell::default(),
            unread_event_bytes: Cell::default(),
            paused_streams: Cell::default(),
            backlog_bytes: Cell::default(),
            progress: Progress::new(self.sweeps.get()),
            connection: RefCell::new(Waker::noop().clone()),
        })
    }

    /// Passes the memory that this thread frees on to waiting calls, for as long as the thread runs. As a task of its
    /// own, it takes the line's lock once for all that a round of the thread's tasks has freed.
    pub async fn serve(self: Rc<Self>) {
        poll_fn(|context| {
            self.server.set(Some(context.waker().clone()));
            self.ledger.publish();
            Pool::ALL.into_iter().for_each(|pool| self.ledger.budget.grant_in_turns(pool));
            Poll::Pending
        })
        .await
    }

    /// Records that more of a pool may fit now.
    #[inline]
    pub(super) fn record_freed(&self, pool: Pool) {
        if self.ledger.budget.pool(pool).is_awaited()
            && let Some(server) = self.server.take()
        {
            server.wake();
        }
    }

    /// Closes stalled connections, and reports who holds memory and who waits. Call it once in each `interval`, and
    /// never to make up for lost time: while this thread does not run, its clients cannot send or read.
    pub fn sweep(&self, interval: Duration) {
        self.sweeps.update(|sweeps| sweeps + 1);
        self.ledger.publish();
        if cfg!(debug_assertions) {
            self.assert_accounts_add_up();
        }

        if self.thread == 0 {
            self.ledger.budget.report_waiting();
        }
        self.report();
        self.close_stalled(interval);
    }

    fn report(&self) {
        // Search the connections for the largest user of memory only if this thread's calls use much of it.
        let clients = if self.bytes() >= LARGE_MESSAGE_BYTES_MIN { self.clients() } else { Vec::new() };
        let largest = clients.iter().max_by_key(|account| account.transient_bytes());
        let holdings = clients.iter().filter_map(|account| Some((account.caller.address?, account.transient_bytes())));

        *self.ledger.budget.reports.threads[self.thread].lock() = ThreadReport {
            bytes: self.bytes(),
            holder: largest.map_or((0, None), |largest| (largest.transient_bytes(), largest.client)),
            holding_address: largest_sum(holdings),
        };
    }

    pub(crate) fn assert_accounts_add_up(&self) {
        let mut held = Holdings::default();
        let mut by_class = [[0; SizeClass::COUNT]; Tally::COUNT];
        for account in self.open.borrow().iter().filter_map(|(_, account)| account.upgrade()) {
            held.iter_mut().zip(account.held()).for_each(|(sum, bytes)| *sum += bytes);
            for (totals, (class, bytes)) in by_class.iter_mut().zip(account.counted.iter().map(Cell::get)) {
                totals[class.0] += bytes;
            }
            for pool in Pool::ALL {
                let held_bytes = Some(pool.granted(account.held())).filter(|bytes| *bytes > pool.small_holding_bytes());
                assert_eq!(account.counted[Tally::Granted(pool).index()].get().1, held_bytes.unwrap_or(0));
            }
        }
        assert_eq!(held, self.ledger.held());
        assert_eq!(by_class, self.ledger.class_bytes());
    }

    pub(super) fn clients(&self) -> Vec<Rc<Account>> {
        let open = self.open.borrow();
        open.iter().filter_map(|(_, account)| account.upgrade()).filter(|account| account.client.is_some()).collect()
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        call_bytes(self.ledger.held())
    }
}
