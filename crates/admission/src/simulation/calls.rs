//! One simulated connection, and the steps of its calls. They follow those of `kvorum-front`.

use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::member::{Entry, Member};
use super::mix::{Call, MIB};
use super::process::Block;
use crate::parameters::{CONNECTION_BYTES, SMALL_HOLDING_BYTES, SMALL_WRITE_BYTES, STALL_TIME_MAX, WAITING_CALL_BYTES};
use crate::{Account, Charge, Grant, Pool, Purpose};

/// The sizes of the server.
const CONNECTION_WINDOW_BYTES: usize = 4 * MIB as usize;
const PREFACE_BYTES: usize = 24;
const SLICE_BYTES: usize = 64 * 1024;
const PIECE_BYTES: usize = 32 * 1024;
const GATHERED_BYTES_MAX: usize = 256 * 1024;

/// A reply asks for its length, but its connection then holds about this part more, as measured with TLS.
const OVERHEAD_PARTS: usize = 11;

/// A short key takes more bytes in the index than in its request. Applying its put takes this many times the
/// difference.
const APPLYING_BYTES_PER_GROWN_BYTE: u64 = 10;

/// How often a waiting connection tries again.
const ACCEPT_INTERVAL: Duration = Duration::from_millis(500);

/// The part of [`CONNECTION_BYTES`] that an idle connection has.
const IDLE_CONNECTION_BYTES: usize = 30_000;

/// Why a call has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    TooManyRequests,
    TooLarge,
    NoSpace,
}

pub(super) struct Connection {
    member: Rc<Member>,
    thread: usize,
    pub(super) account: Rc<Account>,
    round_trip: Duration,
    is_stalled: bool,
    buffers: RefCell<Block>,
    watchers: RefCell<(Charge, Block)>,
    /// How long its last write was in the log.
    pub(super) time_in_log: Cell<Duration>,
    /// How many of its calls have waited for a grant.
    pub(super) waits: Cell<usize>,
    pub(super) further_round_trips: Cell<usize>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.member.connections.update(|count| count - 1);
        self.account.record_end();
    }
}

impl Connection {
    pub(super) async fn open(member: &Rc<Member>, address: u8, round_trip: Duration, is_stalled: bool) -> Self {
        member.transfer(IDLE_CONNECTION_BYTES).await;
        while member.connections.get() >= member.budget.connections_max() {
            member.has_refused.set(true);
            sleep(ACCEPT_INTERVAL).await;
        }

        member.connections.update(|count| count + 1);
        let thread = member.accepted_count.replace(member.accepted_count.get() + 1) % member.threads.len();
        let account = member.threads[thread].open(Some(SocketAddr::from(([10, 0, 0, address], 1))));
        let connection = Self {
            member: Rc::clone(member),
            thread,
            round_trip,
            is_stalled,
            buffers: member.process.allocate(thread, IDLE_CONNECTION_BYTES).into(),
            watchers: (account.charge(Purpose::Stream, 0), member.process.allocate(thread, 0)).into(),
            account,
            time_in_log: Cell::default(),
            waits: Cell::default(),
            further_round_trips: Cell::default(),
        };
        if connection.account.record_read(PREFACE_BYTES) {
            member.measure_on(thread);
        }
        connection
    }

    pub(super) async fn call(&self, call: Call) -> Result<(), Failure> {
        self.travel().await;
        let request_bytes = match call {
            Call::Put { bytes, .. } | Call::Forwarded { bytes } | Call::Miscounted { bytes } => bytes,
            _ => 100,
        };
        let (request, block) = self.receive(request_bytes).await?;
        self.account.until_may_take().await;

        match call {
            Call::Put { bytes, growth } => self.put(bytes, growth, request, block).await,
            Call::Forwarded { .. } => self.forward(request, block).await,
            Call::Get { bytes } => self.reply(bytes, bytes).await,
            Call::List { bytes } => self.reply(bytes, SLICE_BYTES).await,
            Call::Events { bytes } => self.send_events(bytes).await,
            Call::Sort { bytes } => self.sort(bytes).await,
            Call::Miscounted { .. } => {
                drop(request);
                let _held = (self.account.charge(Purpose::Call, SMALL_HOLDING_BYTES), block);
                sleep(STALL_TIME_MAX).await;
                Ok(())
            }
            Call::Watch { bytes } => self.watch(bytes).await,
        }
    }

    async fn travel(&self) {
        if !self.round_trip.is_zero() {
            sleep(self.round_trip).await;
        }
    }

    /// Reads `bytes` from the socket into `block`.
    async fn read(&self, bytes: usize, block: &mut Block) {
        // A short request does not queue behind long replies, so it can come in the same round in which memory is
        // freed.
        if bytes > SMALL_WRITE_BYTES {
            self.member.transfer(bytes).await;
        }
        poll_fn(|context| self.account.poll_may_read(context)).await;
        block.grow(bytes);
        let buffer_bytes = if bytes > WAITING_CALL_BYTES { CONNECTION_BYTES as usize } else { IDLE_CONNECTION_BYTES };
        let missing_bytes = buffer_bytes.saturating_sub(self.buffers.borrow().bytes());
        self.buffers.borrow_mut().grow(missing_bytes);

        self.account.record_moved(bytes);
        if self.account.record_read(bytes) {
            self.member.measure_on(self.thread);
        }
    }

    async fn granted(&self, grant: Grant) -> Charge {
        self.waits.update(|waits| waits + usize::from(matches!(grant, Grant::Awaited(_))));
        grant.await
    }

    /// Receives a request: one window of it unasked, and the rest once it has a grant.
    async fn receive(&self, bytes: usize) -> Result<(Charge, Block), Failure> {
        let account = &self.account;
        let window = account.stream_window as usize;
        let mut block = self.member.process.allocate(self.thread, 0);
        self.read(bytes.min(window), &mut block).await;
        block.grow(WAITING_CALL_BYTES);
        account.record_accepted(1);
        if account.is_full() {
            return Err(Failure::TooManyRequests);
        }

        if bytes <= window {
            let request = account.charge(Purpose::Call, bytes);
            return if account.must_drop_request() { Err(Failure::TooManyRequests) } else { Ok((request, block)) };
        }

        Ok((self.receive_rest(bytes, &mut block).await?, block))
    }

    async fn receive_rest(&self, bytes: usize, block: &mut Block) -> Result<Charge, Failure> {
        let account = &self.account;
        let window = account.stream_window as usize;
        let grant = account.grant(Pool::Memory, bytes);
        let paused = account.charge(Purpose::Call, window);
        if matches!(grant, Grant::Awaited(_)) && account.is_full() {
            return Err(Failure::TooManyRequests);
        }
        let _arriving = self.granted(grant).await;
        drop(paused);

        for flight in (window..bytes).step_by(CONNECTION_WINDOW_BYTES) {
            self.further_round_trips.update(|count| count + 1);
            self.travel().await;
            self.read((bytes - flight).min(CONNECTION_WINDOW_BYTES), block).await;
        }
        if self.is_stalled {
            pending::<()>().await;
        }
        Ok(account.charge(Purpose::Served, bytes))
    }

    async fn put(&self, bytes: usize, growth: u64, request: Charge, mut block: Block) -> Result<(), Failure> {
        // Only very many short keys make the index grow by more than their size.
        let applying_bytes = growth.saturating_sub(1) * bytes as u64 * APPLYING_BYTES_PER_GROWN_BYTE;
        if applying_bytes > self.member.budget.applying_bytes_max() {
            return Err(Failure::TooLarge);
        }
        if !self.member.has_room(bytes) {
            return Err(Failure::NoSpace);
        }
        let grant = self.granted(self.account.grant(Pool::Log, bytes.max(SMALL_WRITE_BYTES))).await;

        if !self.member.has_room(bytes) {
            return Err(Failure::NoSpace);
        }

        // Raft has a copy of the request.
        block.grow(bytes);
        let (applied, is_applied) = oneshot::channel();
        let _memory = ([request, self.account.charge(Purpose::Call, WAITING_CALL_BYTES)], block);
        let index_growth = growth * bytes as u64;
        let since = Instant::now();
        self.member.append(Entry { bytes, applying_bytes, index_growth, grant, _memory, since, applied });
        is_applied.await.ok();
        self.time_in_log.set(since.elapsed());
        Ok(())
    }

    async fn forward(&self, request: Charge, block: Block) -> Result<(), Failure> {
        let member = Rc::clone(&self.member);
        let call = self.account.charge(Purpose::Call, WAITING_CALL_BYTES);
        let answered = tokio::task::spawn_local(async move {
            let _held = (request, call, block);
            sleep(member.mix.machine.sync_time).await;
            member.until_disk_works().await;
        });
        answered.await.ok();
        Ok(())
    }

    /// Sends a reply at the client's pace, with one slice of it in memory. Only the first slices are simulated.
    async fn reply(&self, bytes: usize, slice_bytes: usize) -> Result<(), Failure> {
        let mut slice = self.granted(self.account.grant(Pool::Memory, slice_bytes)).await;
        for _ in 0..bytes.div_ceil(slice_bytes).min(3) {
            slice.renew(slice_bytes).await;
            let buffer_bytes = slice_bytes + slice_bytes / OVERHEAD_PARTS;
            slice.set(buffer_bytes);
            let _block = self.member.process.allocate(self.thread, buffer_bytes);
            if self.is_stalled {
                pending::<()>().await;
            }
            self.member.transfer(slice_bytes).await;
            self.travel().await;
            self.account.record_moved(slice_bytes);
        }
        Ok(())
    }

    /// Sends events through the connection's gathered writes, which wait for the client without a grant. Only the first
    /// pieces are simulated.
    async fn send_events(&self, bytes: usize) -> Result<(), Failure> {
        let gathered_bytes_max = GATHERED_BYTES_MAX.min(self.account.stream_window as usize);
        for _ in 0..bytes.div_ceil(gathered_bytes_max).min(3) {
            let mut unsent = self.account.charge(Purpose::Transfer, 0);
            let mut block = self.member.process.allocate(self.thread, 0);
            while block.bytes() < gathered_bytes_max {
                // The connection goes on sending while its stream waits.
                let grant = self.account.grant(Pool::Memory, PIECE_BYTES);
                if block.bytes() > 0 && matches!(grant, Grant::Awaited(_)) {
                    break;
                }
                let _piece = self.granted(grant).await;
                block.grow(PIECE_BYTES);
                unsent.set(block.bytes());
            }

            if self.is_stalled {
                pending::<()>().await;
            }
            self.member.transfer(block.bytes()).await;
            self.travel().await;
            self.account.record_moved(block.bytes());
        }
        Ok(())
    }

    /// A sort grows as fast as the network could deliver its keys.
    async fn sort(&self, bytes: usize) -> Result<(), Failure> {
        let _turn = self.member.sort_turns[self.thread].acquire().await;
        let mut held = self.account.charge(Purpose::Call, 0);
        let mut block = self.member.process.allocate(self.thread, 0);
        while held.bytes() < bytes {
            let step = (held.bytes() / 2).max(SLICE_BYTES);
            self.member.transfer(step).await;
            held.set(held.bytes() + step);
            held.check_sort(held.bytes()).map_err(|_| Failure::TooManyRequests)?;
            block.grow(step);
        }
        Ok(())
    }

    /// Creates watchers, each of which is a request.
    async fn watch(&self, bytes: usize) -> Result<(), Failure> {
        let mut left = bytes;
        while left > 0 {
            // The steps grow, which saves time.
            let held_bytes = self.watchers.borrow().0.bytes();
            let step = left.min(held_bytes.clamp(SMALL_HOLDING_BYTES, SLICE_BYTES).max(held_bytes / 16));
            let mut requests = self.member.process.allocate(self.thread, 0);
            self.read(step.min(SLICE_BYTES), &mut requests).await;
            if !self.account.has_room_for_streams() {
                return Err(Failure::TooManyRequests);
            }

            drop(requests);
            let (charge, block) = &mut *self.watchers.borrow_mut();
            charge.set(charge.bytes() + step);
            block.grow(step);
            left -= step;
        }
        Ok(())
    }
}
