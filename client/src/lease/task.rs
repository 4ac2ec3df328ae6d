//! The keep-alive protocol in the background task of a [`super::Lease`]. A lease is renewed when a third of its TTL has
//! passed, and counts as lost if no answer arrives within the whole TTL (as in clientv3's `lease.go`). The TTL counts
//! from when the renewal was requested, so it never ends later here than on the server. The task must never wait for a
//! reader.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvorum_api::etcdserverpb::LeaseKeepAliveRequest;
use tokio::time::Instant;

use super::{BUFFERED_ANSWERS_MAX, LeaseEnd};
use crate::budget::Priority;
use crate::buffer::Buffer;
use crate::connection::Connection;
use crate::error::Error;
use crate::method::{self, Method};
use crate::response::LeaseKeepAliveResponse;
use crate::streaming::{NeededFor, SourceStream, StreamId, StreamProtocol};

/// An unanswered renewal is also sent to another member after the TTL divided by this number, and again at the same
/// interval. With a TTL of 5 s, that leaves two attempts after an election of 2 s.
const OVERDUE_DIVISOR: u32 = 10;
const OVERDUE_MIN: Duration = Duration::from_millis(500);

pub type Answers = Buffer<Result<Renewal, LeaseEnd>>;

/// A confirmed renewal.
#[derive(Clone, Copy)]
pub struct Renewal {
    pub response: LeaseKeepAliveResponse,
    /// The server keeps the lease at least until this time.
    pub until: Instant,
    pub origin: SourceStream,
}

/// Commands from leases to the task.
pub enum Command {
    /// Keep a lease alive that counts as lost if no renewal is confirmed by `until`.
    Keep { number: u64, id: i64, buffer: Answers, until: Instant },
    /// Stop the keep-alive with this number.
    Drop(u64),
}

/// A number for a keep-alive, unique within this process.
pub fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// One lease and the readers of its keep-alives.
struct LeaseEntry {
    readers: BTreeMap<u64, Answers>,
    /// When the next request is due.
    due: Instant,
    /// When the lease must be considered lost.
    end: Instant,
    overdue_after: Duration,
}

/// The renewal requests of one gRPC keep-alive stream.
#[derive(Default)]
struct StreamState {
    /// When each unanswered request was queued, by lease id. A lease has at most one unanswered request on a stream, so
    /// an answer is never mistaken for the answer to a later request.
    sent: HashMap<i64, Instant>,
    outgoing: VecDeque<i64>,
}

impl StreamState {
    /// How many renewals were sent on the stream and are not answered yet.
    fn in_flight(&self) -> usize {
        self.sent.len().saturating_sub(self.outgoing.len())
    }
}

/// The keep-alive protocol, with the state of all leases that are kept alive and of their streams.
#[derive(Default)]
pub struct KeepAliveProtocol {
    entries: BTreeMap<i64, LeaseEntry>,
    /// The lease that each keep-alive belongs to, by its number.
    numbers: HashMap<u64, i64>,
    /// When to look at each lease again, to renew it or to end it. Outdated entries stay in the heap, and are skipped.
    times: BinaryHeap<Reverse<(Instant, i64)>>,
    /// The leases that wait for an answer, ordered by how long each may wait before the answer is overdue.
    awaited: BTreeSet<(Duration, i64)>,
    streams: BTreeMap<StreamId, StreamState>,
    /// The stream that was opened last; it may be closed.
    newest: StreamId,
    /// Whether renewals are sent one at a time, to find a lease whose renewal the server refuses. A server ends the
    /// stream on such a renewal without naming the lease. The search lasts until all leases have been renewed.
    seeks_refused_lease: bool,
}

impl StreamProtocol for KeepAliveProtocol {
    type Command = Command;
    type Request = LeaseKeepAliveRequest;
    type Answer = LeaseKeepAliveResponse;

    const METHOD: Method = method::LEASE_KEEP_ALIVE;
    const PRIORITY: Priority = Priority::Lease;

    fn is_idle(&self) -> bool {
        self.entries.is_empty()
    }

    fn overdue_after(&self) -> Option<Duration> {
        self.awaited.first().map(|(overdue_after, _)| *overdue_after)
    }

    fn needed_for(&self, stream: StreamId) -> NeededFor {
        if self.awaited.is_empty() || self.streams[&stream].sent.is_empty() {
            NeededFor::Nothing
        } else {
            NeededFor::Answers
        }
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Keep { number, id, buffer, until } => {
                if self.entries.is_empty() {
                    self.times.clear();
                }

                let now = Instant::now();
                self.numbers.insert(number, id);
                let entry = self.entries.entry(id).or_insert_with(|| LeaseEntry {
                    readers: BTreeMap::new(),
                    due: now,
                    end: until,
                    overdue_after: overdue_after(until.saturating_duration_since(now)),
                });
                entry.readers.insert(number, buffer);
                self.times.push(Reverse((entry.due.max(now), id)));
            }
            Command::Drop(number) => {
                let Some(id) = self.numbers.remove(&number) else { return };
                let Some(entry) = self.entries.get_mut(&id) else { return };
                entry.readers.remove(&number);
                if entry.readers.is_empty() {
                    self.remove(id);
                }
            }
        }
    }

    /// Renews all leases on the new stream, also those that are not due, because the answers show whether the cluster
    /// was restored meanwhile.
    fn on_open(&mut self, stream: StreamId) {
        self.streams.insert(stream, StreamState::default());
        self.newest = stream;
        let mut ids: Vec<i64> = self.entries.keys().copied().collect();
        ids.sort_by_key(|id| self.entries[id].end);
        ids.into_iter().for_each(|id| self.renew(id));
    }

    fn on_close(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
    }

    fn has_request(&self, stream: StreamId) -> bool {
        let stream_state = &self.streams[&stream];
        !stream_state.outgoing.is_empty() && (!self.seeks_refused_lease || stream_state.in_flight() == 0)
    }

    fn next_request(&mut self, stream: StreamId) -> Option<LeaseKeepAliveRequest> {
        self.streams.get_mut(&stream)?.outgoing.pop_front().map(|id| LeaseKeepAliveRequest { id })
    }

    fn handle_answer(
        &mut self,
        message: LeaseKeepAliveResponse,
        origin: SourceStream,
        _: &Connection,
    ) -> Result<(), Error> {
        let id = message.id;
        let sent = self.streams.get_mut(&origin.stream).and_then(|stream_state| stream_state.sent.remove(&id));
        if self.streams.get(&self.newest).is_some_and(|stream_state| stream_state.sent.is_empty()) {
            self.seeks_refused_lease = false;
        }

        let Some((sent, entry)) = sent.zip(self.entries.get_mut(&id)) else { return Ok(()) };
        let Some(ttl) = u64::try_from(message.ttl).ok().filter(|&seconds| seconds > 0) else {
            self.finish(id, &LeaseEnd::NotFound);
            return Ok(());
        };

        let ttl = Duration::from_secs(ttl);
        self.awaited.remove(&(entry.overdue_after, id));
        entry.overdue_after = overdue_after(ttl);
        entry.due = sent + ttl / 3;
        // If the answer was so slow that the next renewal is due already, do not move the lease's end closer: the next
        // answer needs that time.
        let until = sent + ttl;
        entry.end = if entry.due <= Instant::now() { entry.end.max(until) } else { until };

        for buffer in entry.readers.values() {
            buffer.push_newest(Ok(Renewal { response: message, until, origin }), BUFFERED_ANSWERS_MAX, |_| false);
        }
        self.times.push(Reverse((entry.due, id)));
        Ok(())
    }

    fn isolate_refusal(&mut self, stream: StreamId, error: &Error) -> bool {
        let stream_state = &self.streams[&stream];
        let in_flight = stream_state.in_flight();
        if in_flight == 1 {
            let unsent: HashSet<&i64> = stream_state.outgoing.iter().collect();
            if let Some(&id) = stream_state.sent.keys().find(|id| !unsent.contains(id)) {
                self.finish(id, &LeaseEnd::Failed(error.clone()));
            }
        }
        self.seeks_refused_lease |= in_flight > 1;
        in_flight > 0
    }

    fn fail_all(&mut self, error: &Error) {
        while let Some(&id) = self.entries.keys().next() {
            self.finish(id, &LeaseEnd::Failed(error.clone()));
        }
    }

    fn next_timer(&self) -> Option<Instant> {
        self.times.peek().map(|Reverse((time, _))| *time)
    }

    /// Ends expired leases, and renews those that are due.
    fn handle_timers(&mut self) {
        let now = Instant::now();
        while let Some(&Reverse((time, id))) = self.times.peek() {
            if time > now {
                break;
            }
            self.times.pop();
            let Some(entry) = self.entries.get(&id) else { continue };
            if entry.end <= now {
                self.finish(id, &LeaseEnd::Expired);
            } else if entry.due <= now {
                self.renew(id);
            }
        }
    }
}

impl KeepAliveProtocol {
    fn renew(&mut self, id: i64) {
        let Some(entry) = self.entries.get(&id) else { return };
        if self.awaited.insert((entry.overdue_after, id)) {
            self.times.push(Reverse((entry.end, id)));
        }
        if let Some(stream_state) =
            self.streams.get_mut(&self.newest).filter(|stream_state| !stream_state.sent.contains_key(&id))
        {
            stream_state.sent.insert(id, Instant::now());
            stream_state.outgoing.push_back(id);
        }
    }

    fn remove(&mut self, id: i64) -> Option<LeaseEntry> {
        let entry = self.entries.remove(&id)?;
        self.awaited.remove(&(entry.overdue_after, id));
        Some(entry)
    }

    fn finish(&mut self, id: i64, end: &LeaseEnd) {
        let Some(entry) = self.remove(id) else { return };
        let lease = crate::LeaseId(id);
        tracing::warn!(%lease, reason = %end, "a lease is lost, and with it its session and locks");
        for (number, buffer) in entry.readers {
            self.numbers.remove(&number);
            buffer.finish(Err(end.clone()));
        }
    }
}

fn overdue_after(ttl: Duration) -> Duration {
    (ttl / OVERDUE_DIVISOR).max(OVERDUE_MIN)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::config::Config;

    /// The server may have renewed the lease as soon as the request was sent, however late its answer arrives.
    #[tokio::test]
    async fn a_renewal_counts_from_its_request() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let connection = Connection::lazy(Config::new(silent.local_addr().unwrap().to_string())).unwrap();
        let mut task = KeepAliveProtocol::default();
        let ttl = Duration::from_secs(600);
        task.handle_command(Command::Keep { number: 0, id: 1, buffer: Buffer::new(), until: Instant::now() + ttl });
        task.on_open(StreamId::default());
        let sent = Instant::now();
        tokio::time::sleep(Duration::from_millis(1)).await;
        task.handle_answer(
            LeaseKeepAliveResponse { header: None, id: 1, ttl: 600 },
            SourceStream::default(),
            &connection,
        )
        .unwrap();
        assert!(task.entries[&1].end <= sent + ttl);
    }
}
