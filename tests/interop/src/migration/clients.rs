//! Clients that work during a migration: writers that also read, watchers, and lease holders, each with its own client,
//! as users have. They record what they saw; the caller judges it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_client::{Client, EventType, Watch};
use tokio::task::JoinHandle;

/// Prefix of all keys; the clients' user has no permissions elsewhere.
pub const PREFIX: &str = "moved/";

/// Written last, so that watchers know when they have seen everything.
pub const END: &str = "moved/end";

/// Keys of each writer.
const KEYS: usize = 50;

/// Every so many writes, a key is deleted.
const DELETE_EVERY: usize = 11;

/// TTL of a lease that nobody renews, which must still exist at the end.
pub const PARKED_SECONDS: i64 = 3_600;

/// How long a watcher may take to catch up at the end.
const CATCH_UP: Duration = Duration::from_secs(60);

/// An event that a watcher saw or must have seen: revision, whether it was a put, key, value.
pub type SeenEvent = (i64, bool, Bytes, Bytes);

/// Statistics of one step, for all clients together.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    pub writes: u64,
    pub reads: u64,
    /// Number of failures by error text. Only the client library itself repeats requests.
    pub failed: BTreeMap<String, u64>,
    /// Failed writes that may have been executed.
    pub in_doubt: u64,
    /// The longest time in which no writer succeeded.
    pub longest_pause: Duration,
    /// Duration of the slowest successful request.
    pub slowest: Duration,
    /// Durations of all successful writes.
    pub write_times: Vec<Duration>,
    /// Durations of all successful reads.
    pub read_times: Vec<Duration>,
}

impl Counts {
    pub fn failures(&self) -> u64 {
        self.failed.values().sum()
    }
}

/// State that all clients share.
pub struct Shared {
    tally: Mutex<Tally>,
    /// Descriptions of wrong responses and of losses.
    wrong: Mutex<Vec<String>>,
    is_over: AtomicBool,
}

/// One count per step. A request is counted in the step in which it began, even if it fails seconds later.
struct Tally {
    counts: Vec<Counts>,
    /// Time of the last successful write.
    last: Instant,
}

impl Tally {
    fn current(&mut self) -> &mut Counts {
        self.counts.last_mut().expect("there is always a current count")
    }
}

impl Shared {
    pub fn new() -> Arc<Shared> {
        let tally = Mutex::new(Tally { counts: vec![Counts::default()], last: Instant::now() });
        Arc::new(Shared { tally, wrong: Mutex::default(), is_over: AtomicBool::new(false) })
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the next count and returns its number.
    pub fn next_step(&self) -> usize {
        let mut tally = self.tally();
        let pause = tally.last.elapsed();
        let counts = tally.current();
        counts.longest_pause = counts.longest_pause.max(pause);
        tally.counts.push(Counts::default());
        tally.counts.len() - 1
    }

    /// A count, complete once all clients have finished.
    pub fn counts(&self, number: usize) -> Counts {
        self.tally().counts[number].clone()
    }

    /// Marks the beginning of a request.
    pub fn begin(&self) -> InProgress {
        InProgress { count: self.tally().counts.len() - 1, at: Instant::now() }
    }

    pub fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    pub fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    pub fn report_violation(&self, what: String) {
        self.wrong.lock().unwrap_or_else(PoisonError::into_inner).push(what);
    }

    pub fn take_violations(&self) -> Vec<String> {
        std::mem::take(&mut self.wrong.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Counts a request that ended, with its error if it failed.
    pub fn count(&self, is_write: bool, begun: InProgress, failure: Option<&kvorum_client::Error>) {
        let mut tally = self.tally();
        let counts = &mut tally.counts[begun.count];
        if is_write {
            counts.writes += 1
        } else {
            counts.reads += 1
        }
        match failure {
            Some(error) => {
                *counts.failed.entry(format!("{:?}: {}", error.kind(), error.text())).or_default() += 1;
                counts.in_doubt += u64::from(is_write && error.maybe_applied());
            }
            None => {
                let took = begun.at.elapsed();
                counts.slowest = counts.slowest.max(took);
                if is_write { &mut counts.write_times } else { &mut counts.read_times }.push(took);
                if is_write {
                    let pause = tally.last.elapsed();
                    let counts = tally.current();
                    counts.longest_pause = counts.longest_pause.max(pause);
                    tally.last = Instant::now();
                }
            }
        }
    }
}

/// A request in progress.
#[derive(Clone, Copy)]
pub struct InProgress {
    count: usize,
    at: Instant,
}

/// What a writer knows about one of its keys.
#[derive(Clone, Default)]
struct Known {
    /// Revision of the last acknowledged write.
    revision: i64,
    value: Option<Bytes>,
    is_in_doubt: bool,
}

/// Writes its keys in turn, reads each one back, and returns the acknowledged writes.
pub async fn write(number: usize, client: Client, shared: Arc<Shared>, pause: Duration) -> Vec<SeenEvent> {
    let mut keys = vec![Known::default(); KEYS];
    let mut acknowledged = Vec::new();
    for count in 0.. {
        if shared.is_over() {
            break;
        }
        let known = &mut keys[count % KEYS];
        let key = Bytes::from(format!("{PREFIX}{number}/{}", count % KEYS));
        let value = Bytes::from(format!("{number}-{count}"));
        let is_put = count % DELETE_EVERY != DELETE_EVERY - 1;
        let begun = shared.begin();
        let written = if is_put {
            client.put(key.clone(), value.clone()).await.map(|answer| answer.header)
        } else {
            client.delete(key.clone()).await.map(|answer| answer.header)
        };
        shared.count(true, begun, written.as_ref().err());
        match written {
            Ok(header) => {
                let revision = header.unwrap_or_default().revision;
                let is_event = is_put || known.value.is_some() && !known.is_in_doubt;
                if is_event {
                    acknowledged.push((
                        revision,
                        is_put,
                        key.clone(),
                        if is_put { value.clone() } else { Bytes::new() },
                    ));
                }
                *known = Known { revision, value: is_put.then_some(value), is_in_doubt: false };
            }
            Err(error) => known.is_in_doubt |= error.maybe_applied(),
        }
        read(&client, &shared, &key, known).await;
        tokio::time::sleep(pause).await;
    }
    acknowledged
}

/// Checks that a linearizable read returns the last acknowledged write, or a later one whose outcome is unknown.
async fn read(client: &Client, shared: &Shared, key: &Bytes, known: &Known) {
    let begun = shared.begin();
    let answer = client.get(key.clone()).await;
    shared.count(false, begun, answer.as_ref().err());
    let Ok(answer) = answer else { return };
    let found = answer.kvs.first();
    let is_right = match (found, &known.value) {
        _ if known.is_in_doubt => found.is_none_or(|kv| kv.mod_revision >= known.revision),
        (Some(kv), Some(value)) => kv.value == *value && kv.mod_revision == known.revision,
        (found, value) => found.is_none() && value.is_none(),
    };
    if !is_right {
        shared.report_violation(format!("{key:?} was {:?} at {}, and read as {found:?}", known.value, known.revision));
    }
}

/// Watches everything from revision `first` on until the write of [`END`].
pub async fn watch(client: Client, shared: Arc<Shared>, first: i64) -> Vec<SeenEvent> {
    let mut told = Vec::new();
    let mut watch = begin(&client, &shared, first).await;
    let mut over = None;
    loop {
        let next = tokio::time::timeout(Duration::from_millis(200), watch.next()).await;
        if shared.is_over() && over.get_or_insert_with(Instant::now).elapsed() > CATCH_UP {
            shared.report_violation(format!("a watch did not catch up; it has {} events", told.len()));
            return told;
        }
        match next {
            Err(_) => {}
            Ok(Some(Ok(response))) => {
                for event in response.events {
                    let kv = event.kv.clone().unwrap_or_default();
                    if kv.key == END {
                        return told;
                    }
                    told.push((kv.mod_revision, event.r#type() == EventType::Put, kv.key, kv.value));
                }
            }
            Ok(ended) => {
                // The library resumes watches itself, so an end means that events were or could have been lost.
                shared.report_violation(format!("a watch ended: {ended:?}"));
                let next = told.last().map_or(first, |(revision, ..)| revision + 1);
                watch = begin(&client, &shared, next).await;
            }
        }
    }
}

async fn begin(client: &Client, shared: &Shared, first: i64) -> Watch {
    loop {
        match client.watch(PREFIX).prefix().from_revision(first).await {
            Ok(watch) => return watch,
            Err(error) => {
                shared.report_violation(format!("a watch could not be created: {error}"));
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Keeps a lease with this TTL and a key alive, and reports a violation if it is lost.
pub fn hold(number: usize, seconds: i64, client: Client, shared: Arc<Shared>) -> JoinHandle<()> {
    tokio::spawn(async move {
        let guard = client.lease().hold(seconds).await.expect("a lease is granted before the migration");
        let key = format!("{PREFIX}held/{number}");
        client.put(key, "here").with_lease(guard.id()).await.expect("a key is put before the migration");
        let end = tokio::select! {
            end = guard.lost() => end,
            () = async { while !shared.is_over() { tokio::time::sleep(Duration::from_millis(100)).await } } => return,
        };
        shared.report_violation(format!("lease {number} was lost: {end}"));
    })
}

/// The number of keys whose leases are being kept alive, by a linearizable read.
pub async fn held(client: &Client) -> Result<usize, kvorum_client::Error> {
    let answer = client.get(format!("{PREFIX}held/")).prefix().await?;
    Ok(answer.kvs.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_counted_in_the_step_in_which_it_began() {
        let shared = Shared::new();
        let begun = shared.begin();
        assert_eq!(shared.next_step(), 1);
        shared.count(true, begun, None);
        shared.count(false, shared.begin(), None);
        let counts = [0, 1].map(|number| shared.counts(number));
        assert_eq!(counts.map(|counts| (counts.writes, counts.reads)), [(1, 0), (0, 1)]);
    }
}
