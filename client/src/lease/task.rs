//! The keep-alive protocol in the background task of a [`super::Lease`]. A lease is renewed when a third of its time
//! has passed, and considered lost if no answer arrives within all of it (clientv3's `lease.go`). The time counts from
//! the request, so that it never ends later than the server's. The task must never wait for a reader.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvorum_api::etcdserverpb::LeaseKeepAliveRequest;
use tokio::time::Instant;

use super::{BUFFERED_ANSWERS_MAX, LeaseEnd};
use crate::buffer::Buffer;
use crate::connection::Connection;
use crate::error::Error;
use crate::method::{self, Method};
use crate::response::LeaseKeepAliveResponse;
use crate::streaming::Owner;

type Answers = Buffer<Result<LeaseKeepAliveResponse, LeaseEnd>>;

/// Commands from leases to the task.
pub enum Command {
    /// Keep a lease alive that certainly lasts for the given time.
    Keep { number: u64, id: i64, buffer: Answers, lasts: Duration },
    /// Stop the keep-alive with this number.
    Drop(u64),
}

/// A number for a keep-alive, unique within this process.
pub fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// One lease and the readers of its keep-alives.
struct Entry {
    readers: BTreeMap<u64, Answers>,
    /// When the next request is due.
    due: Instant,
    /// When the lease must be considered lost.
    end: Instant,
    /// When the last request was queued.
    sent: Instant,
    /// A request is in flight on this stream.
    is_in_flight: bool,
}

/// The owner of the stream of all keep-alives.
pub struct Task {
    entries: HashMap<i64, Entry>,
    /// The lease that each keep-alive belongs to, by its number.
    numbers: HashMap<u64, i64>,
    /// When to check a lease again; outdated entries are skipped.
    times: BinaryHeap<Reverse<(Instant, i64)>>,
    outgoing: VecDeque<i64>,
    has_stream: bool,
}

impl Owner for Task {
    type Command = Command;
    type Request = LeaseKeepAliveRequest;
    type Answer = LeaseKeepAliveResponse;

    const METHOD: Method = method::LEASE_KEEP_ALIVE;

    fn is_idle(&self) -> bool {
        self.entries.is_empty()
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Keep { number, id, buffer, lasts } => {
                if self.entries.is_empty() {
                    self.times.clear();
                }
                let now = Instant::now();
                self.numbers.insert(number, id);
                let entry = self.entries.entry(id).or_insert_with(|| Entry {
                    readers: BTreeMap::new(),
                    due: now,
                    end: now + lasts,
                    sent: now,
                    is_in_flight: false,
                });
                entry.readers.insert(number, buffer);
                self.times.push(Reverse((entry.due.max(now), id)));
            }
            Command::Drop(number) => {
                let Some(id) = self.numbers.remove(&number) else { return };
                let Some(entry) = self.entries.get_mut(&id) else { return };
                entry.readers.remove(&number);
                if entry.readers.is_empty() {
                    self.entries.remove(&id);
                }
            }
        }
    }

    fn on_open(&mut self) {
        self.has_stream = true;
        let now = Instant::now();
        let due = self.entries.iter().filter(|(_, entry)| entry.is_in_flight || entry.due <= now);
        let due: Vec<i64> = due.map(|(&id, _)| id).collect();
        due.into_iter().for_each(|id| self.queue_request(id));
    }

    fn on_close(&mut self) {
        self.has_stream = false;
        self.outgoing.clear();
    }

    fn has_request(&self) -> bool {
        !self.outgoing.is_empty()
    }

    fn next_request(&mut self) -> Option<LeaseKeepAliveRequest> {
        self.outgoing.pop_front().map(|id| LeaseKeepAliveRequest { id })
    }

    fn handle_answer(&mut self, message: LeaseKeepAliveResponse, _connection: &Connection) -> Result<(), Error> {
        let Some(entry) = self.entries.get_mut(&message.id) else { return Ok(()) };
        let id = message.id;
        let Some(ttl) = u64::try_from(message.ttl).ok().filter(|&seconds| seconds > 0) else {
            self.finish(id, &LeaseEnd::NotFound);
            return Ok(());
        };
        let ttl = Duration::from_secs(ttl);
        entry.is_in_flight = false;
        entry.due = entry.sent + ttl / 3;
        // A slow answer does not shorten the wait for the next one, whose request is due at once.
        let end = entry.sent + ttl;
        entry.end = if entry.due <= Instant::now() { entry.end.max(end) } else { end };
        for buffer in entry.readers.values() {
            buffer.push_newest(Ok(message), BUFFERED_ANSWERS_MAX, |_| false);
        }
        self.times.push(Reverse((entry.due, id)));
        Ok(())
    }

    fn fail_all(&mut self, error: &Error) {
        for (_, entry) in self.entries.drain() {
            for buffer in entry.readers.values() {
                buffer.finish(Err(LeaseEnd::Failed(error.clone())));
            }
        }
        self.numbers.clear();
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
            } else if !entry.is_in_flight && entry.due <= now {
                if self.has_stream {
                    self.queue_request(id);
                } else {
                    let end = entry.end;
                    self.times.push(Reverse((end, id)));
                }
            }
        }
    }
}

impl Task {
    pub fn new() -> Self {
        Self {
            entries: HashMap::new(),
            numbers: HashMap::new(),
            times: BinaryHeap::new(),
            outgoing: VecDeque::new(),
            has_stream: false,
        }
    }

    fn queue_request(&mut self, id: i64) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.is_in_flight = true;
        entry.sent = Instant::now();
        self.outgoing.push_back(id);
        self.times.push(Reverse((entry.end, id)));
    }

    fn finish(&mut self, id: i64, end: &LeaseEnd) {
        let Some(entry) = self.entries.remove(&id) else { return };
        for (number, buffer) in entry.readers {
            self.numbers.remove(&number);
            buffer.finish(Err(end.clone()));
        }
    }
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
        let mut task = Task::new();
        let ttl = Duration::from_secs(600);
        task.handle_command(Command::Keep { number: 0, id: 1, buffer: Buffer::new(), lasts: ttl });
        task.on_open();
        let sent = Instant::now();
        tokio::time::sleep(Duration::from_millis(1)).await;
        task.handle_answer(LeaseKeepAliveResponse { header: None, id: 1, ttl: 600 }, &connection).unwrap();
        assert!(task.entries[&1].end <= sent + ttl);
    }
}
