//! The simulated member: the tasks that the server runs around the budget, its network, and its log.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, sleep_until};

use super::Fault;
use super::mix::{MIB, Mix};
use super::process::{Block, Process};
use crate::parameters::SMALL_HOLDING_BYTES;
use crate::{Accounts, Alert, Budget, BufferLimits, Charge, FilesInMemory, Measurement, PeerLimits, StoreMemory};

/// The limits and intervals of the server.
const SORTS_PER_THREAD: usize = 4;
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
const MEASURING_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How much the store applies before it tells the budget its size.
const UNCOMMITTED_BYTES_MAX: usize = MIB as usize;

/// How fast the index can grow.
const INDEXED_BYTES_PER_MILLISECOND: u64 = MIB / 2;

/// What a voter needs beside its index while it only follows: the program and the log.
const FOLLOWER_BYTES: u64 = 56 * MIB;

pub(super) struct Member {
    pub(super) mix: Mix,
    pub(super) budget: Arc<Budget>,
    pub(super) process: Rc<Process>,
    pub(super) threads: Vec<Rc<Accounts>>,
    /// For each thread, the turns of long ranges.
    pub(super) sort_turns: Vec<Semaphore>,
    pub(super) connections: Cell<u64>,
    pub(super) accepted_count: Cell<usize>,
    /// When the network will have delivered all that was sent so far.
    network_free_at: Cell<Option<Instant>>,
    log: RefCell<Vec<Entry>>,
    appended: Notify,
    pub(super) disk_stall_end: Cell<Option<Instant>>,
    /// Whether NOSPACE is raised, so that entries add nothing when they are applied.
    has_alarm: Cell<bool>,
    /// Whether a call of a flood has been rejected, or its connection was closed or not accepted.
    pub(super) has_refused: Cell<bool>,
    /// The places of the floods that have got "too many requests".
    pub(super) rejected_floods: RefCell<BTreeSet<u8>>,
    pub(super) have_floods_ended: Cell<bool>,
    fault: Cell<Option<Fault>>,
    failed: Notify,
}

/// A write in the log, which stays there even if its connection ends.
pub(super) struct Entry {
    pub(super) bytes: usize,
    /// The memory that a member needs to apply this entry: its decoded operations, and `index_growth`.
    pub(super) applying_bytes: u64,
    pub(super) index_growth: u64,
    pub(super) grant: Charge,
    pub(super) _memory: ([Charge; 2], Block),
    pub(super) since: Instant,
    pub(super) applied: oneshot::Sender<()>,
}

impl Member {
    pub(super) fn new(mix: Mix) -> Self {
        // The index has grown during this run, so the member has found none at its start.
        let budget = Arc::new(Budget::new(mix.plan, StoreMemory::default(), mix.threads));
        Self {
            process: Process::new(&mix),
            threads: (0..mix.threads).map(|thread| Accounts::new(&budget, thread, BufferLimits::default())).collect(),
            sort_turns: (0..mix.threads).map(|_| Semaphore::new(SORTS_PER_THREAD)).collect(),
            budget,
            mix,
            connections: Cell::default(),
            accepted_count: Cell::default(),
            network_free_at: Cell::default(),
            log: RefCell::default(),
            appended: Notify::new(),
            disk_stall_end: Cell::default(),
            has_alarm: Cell::default(),
            has_refused: Cell::default(),
            rejected_floods: RefCell::default(),
            have_floods_ended: Cell::default(),
            fault: Cell::default(),
            failed: Notify::new(),
        }
    }

    pub(super) fn start(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        // The cache is as full as its default budget allows.
        let plan = self.mix.plan;
        self.process.value_bytes.set((plan.limit - 256 * MIB) / 4);
        self.measure();
        self.process.record_peak();

        tasks.spawn_local(Rc::clone(self).keep_measuring());
        tasks.spawn_local(Rc::clone(self).sweep());
        tasks.spawn_local(Rc::clone(self).write_log());
        for (thread, accounts) in self.threads.iter().enumerate() {
            tasks.spawn_local(Rc::clone(accounts).serve());
            tasks.spawn_local(Rc::clone(self).evict_when_overrun(thread));
        }
    }

    pub(super) fn check(&self, holds: bool, fault: Fault) {
        if !holds && self.fault.get().is_none() {
            self.fault.set(Some(fault));
            self.failed.notify_one();
        }
    }

    pub(super) fn fault(&self) -> Option<Fault> {
        self.check(self.process.peak_bytes() <= self.mix.plan.limit, Fault::AboveLimit);
        self.fault.get()
    }

    pub(super) async fn until_fault(&self) {
        self.failed.notified().await;
    }

    /// Waits until the network has moved `bytes`, after all that others have sent before.
    pub(super) async fn transfer(&self, bytes: usize) {
        let now = Instant::now();
        let time = Duration::from_secs_f64(bytes as f64 / self.mix.machine.network_bytes_per_second as f64);
        let free_at = self.network_free_at.get().map_or(now, |at| at.max(now)) + time;
        self.network_free_at.set(Some(free_at));

        // The clock has steps of a millisecond.
        if free_at > now + Duration::from_millis(1) {
            sleep_until(free_at).await;
        }
    }

    pub(super) async fn until_disk_works(&self) {
        if let Some(end) = self.disk_stall_end.get().filter(|end| *end > Instant::now()) {
            sleep_until(end).await;
        }
    }

    pub(super) fn append(&self, entry: Entry) {
        self.log.borrow_mut().push(entry);
        self.appended.notify_one();
    }

    pub(super) fn drop_log(&self) {
        self.log.take();
    }

    /// Whether a write of this size fits into the store.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        let fits_file = |bytes_max| self.process.file_bytes.get() + (bytes as u64) < bytes_max;
        self.budget.index_bytes() < self.budget.index_max() && self.budget.database_file_max().is_none_or(fits_file)
    }

    fn store(&self) -> StoreMemory {
        let Process { index_bytes, value_bytes, file_bytes, .. } = &*self.process;
        StoreMemory {
            index_bytes: index_bytes.get(),
            lingering_bytes: 0,
            value_bytes: value_bytes.get(),
            file_bytes: file_bytes.get(),
        }
    }

    fn measurement(&self) -> Measurement {
        let file_bytes = self.process.file_bytes.get();
        let voters = self.mix.voter.map(|voter| voter.index_max(0));
        Measurement {
            store: self.store(),
            connections: self.connections.get(),
            stream_bytes: self.budget.stream_bytes() as u64,
            anonymous_bytes: self.process.anonymous_bytes(),
            files: FilesInMemory { bytes: file_bytes, has_database: self.mix.has_tmpfs },
            peers: PeerLimits {
                leader_log_window: None,
                voters_index_max: PeerLimits::smallest_index(voters, self.process.index_bytes.get()),
            },
            ..Measurement::default()
        }
    }

    /// Returns the memory that counts towards the limit.
    fn measure(&self) -> u64 {
        let plan = self.mix.plan;
        if self.measurement().used_bytes() > Some(plan.shared()) {
            self.process.return_freed_memory();
        }
        self.process.value_bytes.update(|bytes| bytes.min(self.measurement().value_bytes_max(plan)));

        let measured = self.measurement();
        self.budget.update(plan, &measured);
        measured.used_bytes().expect("the process has memory")
    }

    /// The measurement of a connection thread.
    pub(super) fn measure_on(&self, thread: usize) {
        if self.process.anonymous_bytes() > self.mix.plan.ceiling() {
            self.process.return_freed_memory_of(thread);
        }
        self.budget.record_process(self.process.anonymous_bytes());
    }

    async fn keep_measuring(self: Rc<Self>) {
        loop {
            let pause = self.mix.plan.measuring_pause(self.measure()).min(MEASURING_PAUSE_MAX);
            sleep(pause + self.mix.machine.measuring_delay).await;
            self.fault();
        }
    }

    async fn sweep(self: Rc<Self>) {
        loop {
            sleep(SWEEP_INTERVAL).await;
            for accounts in &self.threads {
                accounts.assert_accounts_add_up();
                accounts.sweep(SWEEP_INTERVAL);
            }
            self.process.return_freed_memory();
        }
    }

    async fn evict_when_overrun(self: Rc<Self>, thread: usize) {
        let accounts = &self.threads[thread];
        loop {
            if accounts.until_alert().await == Alert::Measure {
                self.measure_on(thread);
                continue;
            }
            let eviction = accounts.evict();
            yield_now().await;
            yield_now().await;
            self.process.return_freed_memory_of(thread);
            accounts.resume_reading(eviction);
        }
    }

    /// Writes all entries that have arrived during the last sync, and applies them.
    async fn write_log(self: Rc<Self>) {
        let machine = &self.mix.machine;
        loop {
            self.appended.notified().await;
            self.until_disk_works().await;

            let entries = self.log.take();
            let bytes: usize = entries.iter().map(|entry| entry.bytes).sum();
            sleep(machine.sync_time + Duration::from_secs_f64(bytes as f64 / machine.disk_bytes_per_second as f64))
                .await;

            let granted_bytes = entries.iter().map(|entry| entry.grant.bytes()).sum();
            let oldest = entries.iter().map(|entry| entry.since).min();
            self.apply(entries).await;
            if let Some(oldest) = oldest {
                self.budget.record_applied(granted_bytes, oldest.elapsed());
            }
        }
    }

    /// An alarm that one batch causes is an entry of the next, so it stops only the batches after that.
    async fn apply(&self, entries: Vec<Entry>) {
        let proposers = if self.mix.voter.is_some() { 3 } else { 1 };
        let was_full = !self.has_room(0);
        let mut unreported_bytes = 0;
        let mut indexed_bytes = 0;
        for entry in entries {
            if !self.has_alarm.get() {
                let _decoded =
                    self.process.allocate(0, entry.applying_bytes.saturating_sub(entry.index_growth) as usize);
                for _ in 0..proposers {
                    self.process.index_bytes.update(|bytes| bytes + entry.index_growth);
                    if entry.index_growth > SMALL_HOLDING_BYTES as u64 {
                        self.budget.record_store(self.store());
                    }
                    indexed_bytes += entry.index_growth;
                    if indexed_bytes >= INDEXED_BYTES_PER_MILLISECOND {
                        sleep(Duration::from_millis(
                            std::mem::take(&mut indexed_bytes) / INDEXED_BYTES_PER_MILLISECOND,
                        ))
                        .await;
                    }
                }
                self.process.file_bytes.update(|bytes| bytes + u64::from(self.mix.has_tmpfs) * entry.bytes as u64);
                self.process.record_peak();
            }
            unreported_bytes += entry.bytes;
            if unreported_bytes >= UNCOMMITTED_BYTES_MAX {
                self.budget.record_store(self.store());
                unreported_bytes = 0;
            }
            entry.applied.send(()).ok();
        }

        self.budget.record_store(self.store());
        self.has_alarm.set(was_full && !self.has_room(0));
        let of_voter = self.process.index_bytes.get() + FOLLOWER_BYTES;
        self.check(self.mix.voter.is_none_or(|voter| of_voter <= voter.limit), Fault::VoterAboveLimit);
    }
}
