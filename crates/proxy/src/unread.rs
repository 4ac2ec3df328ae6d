//! Counts the memory that the proxy spends on a connection: replies from their first byte that arrives from the cluster
//! to the last one that is written to the client, events that wait, requests that are not answered, and open calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::limits::{
    CONNECTION_READS_MAX, CONNECTION_UNREAD_BYTES_FLOOR, CONNECTION_UNREAD_BYTES_MAX, READER_SILENCE_MAX, ROOM_PAUSE,
    UNREAD_BYTES_MAX,
};

/// The count of one connection.
pub struct Unread {
    connection: AtomicUsize,
    all: Arc<AtomicUsize>,
    /// What its open calls take. It is no part of `all`, where the idle streams of many clients would leave no room.
    calls: AtomicUsize,
    /// When a part of a large reply last arrived from the cluster, or was read by the client.
    last_progress: Mutex<Instant>,
    /// Turns of the reads that wait for the cluster, whose connections all clients share.
    pub reading: Semaphore,
    /// A few bytes can inflate to megabytes, so compressed requests take turns, and let other tasks run.
    pub inflating: Semaphore,
}

impl Unread {
    /// For one connection; `all` is the sum of all connections.
    pub fn new(all: &Arc<AtomicUsize>) -> Arc<Self> {
        Arc::new(Self {
            connection: AtomicUsize::new(0),
            all: Arc::clone(all),
            calls: AtomicUsize::new(0),
            last_progress: Mutex::new(Instant::now()),
            reading: Semaphore::new(CONNECTION_READS_MAX),
            inflating: Semaphore::new(1),
        })
    }

    /// Whether the client gets no further replies until it has read some.
    pub fn is_full(&self) -> bool {
        !self.has_room(self.connection.load(Ordering::Relaxed), 0, CONNECTION_UNREAD_BYTES_MAX)
    }

    /// A client that has read nearly everything gets a reply of any size. Once all connections together are over their
    /// limit, it gets only small replies.
    fn has_room(&self, own: usize, bytes: usize, bytes_max: usize) -> bool {
        let calls = self.calls.load(Ordering::Relaxed);
        let all = self.all.load(Ordering::Relaxed);
        let is_exempt =
            own <= CONNECTION_UNREAD_BYTES_FLOOR && (bytes <= CONNECTION_UNREAD_BYTES_FLOOR || all <= UNREAD_BYTES_MAX);
        is_exempt || (own + calls + bytes <= bytes_max && all + bytes <= UNREAD_BYTES_MAX)
    }

    /// Counts a new call, if the connection has room for it.
    pub fn open_call(self: &Arc<Self>, bytes: usize) -> Option<CallGuard> {
        if self.is_full() { None } else { self.add_to_calls(bytes) }
    }

    /// Counts what a call keeps however much its client reads, if that fits beside the other calls.
    pub fn add_to_calls(self: &Arc<Self>, bytes: usize) -> Option<CallGuard> {
        let add = |calls| Some(calls + bytes).filter(|sum| *sum <= CONNECTION_UNREAD_BYTES_MAX);
        self.calls.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(CallGuard { unread: Arc::clone(self), bytes })
    }

    pub fn has_calls(&self) -> bool {
        self.calls.load(Ordering::Relaxed) > 0
    }

    pub fn hold(self: &Arc<Self>, bytes: usize) -> UnreadGuard {
        self.connection.fetch_add(bytes, Ordering::Relaxed);
        self.guard(bytes)
    }

    /// Like [`Self::hold`], unless the count would exceed `bytes_max`.
    pub fn try_hold(self: &Arc<Self>, bytes: usize, bytes_max: usize) -> Option<UnreadGuard> {
        let add = |own| self.has_room(own, bytes, bytes_max).then_some(own + bytes);
        self.connection.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        self.record_progress();
        Some(self.guard(bytes))
    }

    /// Like [`Self::try_hold`], but waits for room as long as the client reads.
    pub async fn wait_for_room(self: &Arc<Self>, bytes: usize, bytes_max: usize) -> Option<UnreadGuard> {
        loop {
            let held = self.try_hold(bytes, bytes_max);
            if held.is_some() || self.last_progress.lock().elapsed() > READER_SILENCE_MAX {
                return held;
            }
            tokio::time::sleep(ROOM_PAUSE).await;
        }
    }

    pub fn record_progress(&self) {
        *self.last_progress.lock() = Instant::now();
    }

    fn guard(self: &Arc<Self>, bytes: usize) -> UnreadGuard {
        self.all.fetch_add(bytes, Ordering::Relaxed);
        UnreadGuard { unread: Arc::clone(self), bytes }
    }
}

/// A call that counts until this is dropped.
pub struct CallGuard {
    unread: Arc<Unread>,
    bytes: usize,
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.unread.calls.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Bytes that count until this is dropped.
pub struct UnreadGuard {
    unread: Arc<Unread>,
    bytes: usize,
}

impl UnreadGuard {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts until the last slice of `data` is dropped, which may wait in h2 long after its call has ended.
    pub fn attach(self, data: Bytes) -> Bytes {
        struct Counted {
            data: Bytes,
            _guard: UnreadGuard,
        }
        impl AsRef<[u8]> for Counted {
            fn as_ref(&self) -> &[u8] {
                &self.data
            }
        }
        Bytes::from_owner(Counted { data, _guard: self })
    }
}

impl Drop for UnreadGuard {
    fn drop(&mut self) {
        self.unread.connection.fetch_sub(self.bytes, Ordering::Relaxed);
        self.unread.all.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_reads_nothing_is_full_and_a_modest_one_stays_open() {
        let all = Arc::default();
        let greedy = Unread::new(&all);
        let modest = Unread::new(&all);
        let held = greedy.hold(CONNECTION_UNREAD_BYTES_MAX + 1);
        assert!(greedy.is_full() && !modest.is_full());
        let _others = Unread::new(&all).hold(UNREAD_BYTES_MAX);
        let small = modest.hold(CONNECTION_UNREAD_BYTES_FLOOR);
        assert!(!modest.is_full());
        let _more = modest.hold(1);
        assert!(modest.is_full());
        drop((held, small));
        assert!(!greedy.is_full() && !modest.is_full());
    }

    #[test]
    fn further_connections_get_no_large_replies_once_all_are_over_the_limit() {
        let all = Arc::default();
        let hold = |bytes| Unread::new(&all).try_hold(bytes, CONNECTION_UNREAD_BYTES_MAX);
        let _large = [UNREAD_BYTES_MAX / 2, UNREAD_BYTES_MAX].map(|bytes| hold(bytes).expect("there is room"));
        assert!(hold(CONNECTION_UNREAD_BYTES_FLOOR + 1).is_none() && hold(CONNECTION_UNREAD_BYTES_FLOOR).is_some());
    }

    #[test]
    fn one_reply_may_exceed_the_limit_and_counts_until_its_last_slice_is_sent() {
        const LIMIT: usize = CONNECTION_UNREAD_BYTES_MAX;
        let unread = Unread::new(&Arc::default());
        let slice = unread.try_hold(2 * LIMIT, LIMIT).expect("the first reply").attach("reply".into()).slice(3..);
        assert!(unread.try_hold(1, LIMIT).is_none());
        drop(slice);
        let halves = [(); 3].map(|()| unread.try_hold(LIMIT / 2, LIMIT));
        assert_eq!(halves.each_ref().map(Option::is_some), [true, true, false]);
    }
}
