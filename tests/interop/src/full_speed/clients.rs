//! Clients that write and read without pauses, over one connection to each member. Each response is checked at once: a
//! linearizable read must show at least what had been acknowledged to any client before it began. An unknown outcome
//! must count as neither success nor failure. The clients run on a separate thread, so that the caller can block on
//! processes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use kvorum_client::{Client, Config, Error};

/// Tasks per member: writers with their own keys, and readers and writers of the shared key.
const WRITERS: usize = 8;
const REGISTER_READERS: usize = 4;
const REGISTER_WRITERS: usize = 1;

/// The key that all register tasks share.
const REGISTER: &str = "register";

/// Prefix of the writers' keys, each of which is written once.
const PREFIX: &str = "written/";

/// Maximum duration of a request. Requests that a killed leader had accepted are never answered.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The final check reads large pages, possibly from a member that is still catching up.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause after a failure; while there is no leader, requests may fail at once.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);

/// Maximum number of violations that are described.
const VIOLATIONS_KEPT: usize = 10;

/// Keys per page when all are read at the end.
const PAGE_KEYS: i64 = 10_000;

/// The revision of each acknowledged write, by key.
pub type Acknowledged = BTreeMap<Bytes, i64>;

/// Numbers of requests.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Acknowledged writes.
    pub writes: u64,
    /// Successful reads.
    pub reads: u64,
    /// Failed writes that may have been executed.
    pub unknown: u64,
    /// Other requests that failed.
    pub failed: u64,
}

/// What every read that begins now must show at least.
#[derive(Clone, Debug, Default)]
struct Floor {
    /// Revision of the last write to any key.
    revision: i64,
    /// Revision of the last write to the register.
    register_revision: i64,
    /// Number of each writer's last acknowledged write to the register.
    numbers: Vec<u64>,
}

#[derive(Default)]
struct Shared {
    is_over: AtomicBool,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    floor: Floor,
    /// Register values whose writes failed but may still be executed at any time: a proposal may wait for a member that
    /// is down.
    unknown: BTreeSet<Bytes>,
    counts: Counts,
    violations: Vec<String>,
    violation_count: u64,
}

impl Shared {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Counts a failure and pauses briefly.
    async fn fail(&self, is_write: bool, error: &Error) {
        if is_write && error.maybe_applied() {
            self.known().counts.unknown += 1;
        } else {
            self.known().counts.failed += 1;
        }
        tokio::time::sleep(FAILURE_PAUSE).await;
    }
}

impl Floor {
    /// Checks the response to a read of the register that began when this was the lower bound.
    fn judge(&self, revision: i64, register: Option<(i64, &[u8])>, unknown: &BTreeSet<Bytes>) -> Result<(), String> {
        if revision < self.revision {
            return Err(format!("revision {revision}, but {} was acknowledged earlier", self.revision));
        }
        let Some((register_revision, value)) = register else {
            let is_written = self.register_revision > 0;
            return if is_written {
                Err("the register is missing, but it was written earlier".to_owned())
            } else {
                Ok(())
            };
        };
        if register_revision < self.register_revision {
            let before = self.register_revision;
            return Err(format!(
                "the register has revision {register_revision}, but {before} was acknowledged earlier"
            ));
        }
        let (writer, number) = parse(value).ok_or_else(|| format!("the register holds {value:?}"))?;
        match self.numbers.get(writer) {
            Some(before) if number >= *before || unknown.contains(value) => Ok(()),
            Some(before) => Err(format!(
                "the register holds write {number} of writer {writer}, whose write {before} was acknowledged earlier"
            )),
            None => Err(format!("the register holds a value of writer {writer}, which does not exist")),
        }
    }
}

/// Parses a value of the register: the writer, and the number of its write.
fn parse(value: &[u8]) -> Option<(usize, u64)> {
    let (writer, number) = std::str::from_utf8(value).ok()?.split_once(' ')?;
    Some((writer.parse().ok()?, number.parse().ok()?))
}

/// Running clients.
pub struct Workload {
    shared: Arc<Shared>,
    thread: JoinHandle<Acknowledged>,
}

/// What the clients saw.
pub struct Seen {
    pub acknowledged: Acknowledged,
    pub counts: Counts,
    /// Descriptions of the first violations.
    pub violations: Vec<String>,
    pub violation_count: u64,
}

impl Workload {
    /// Starts clients at all members.
    pub fn start(urls: Vec<String>) -> Workload {
        let shared = Arc::new(Shared::default());
        shared.known().floor.numbers = vec![0; urls.len() * REGISTER_WRITERS];
        let thread = std::thread::spawn({
            let shared = Arc::clone(&shared);
            move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                runtime.expect("a runtime can be made").block_on(work(&urls, &shared))
            }
        });
        Workload { shared, thread }
    }

    /// Whether a response violated the guarantees.
    pub fn has_violations(&self) -> bool {
        self.shared.known().violation_count > 0
    }

    /// Stops the clients and waits for their last requests.
    ///
    /// # Panics
    /// If a client panicked.
    pub fn finish(self) -> Seen {
        self.shared.is_over.store(true, Ordering::Relaxed);
        let acknowledged = self.thread.join().expect("no client panics");
        let known = std::mem::take(&mut *self.shared.known());
        let Known { counts, violations, violation_count, .. } = known;
        Seen { acknowledged, counts, violations, violation_count }
    }
}

fn client(url: &str) -> Client {
    let config = Config::new([url]).request_timeout(REQUEST_TIMEOUT).backoff(FAILURE_PAUSE, 10 * FAILURE_PAUSE);
    Client::lazy(config).expect("members have valid URLs")
}

async fn work(urls: &[String], shared: &Arc<Shared>) -> Acknowledged {
    let (mut writers, mut others) = (Vec::new(), Vec::new());
    for (member, url) in urls.iter().enumerate() {
        let client = client(url);
        for number in 0..WRITERS {
            let name = format!("{PREFIX}{member}-{number}/");
            writers.push(tokio::spawn(write(name, client.clone(), Arc::clone(shared))));
        }
        for number in 0..REGISTER_WRITERS {
            let writer = member * REGISTER_WRITERS + number;
            others.push(tokio::spawn(write_register(writer, client.clone(), Arc::clone(shared))));
        }
        for _ in 0..REGISTER_READERS {
            others.push(tokio::spawn(read_register(url.clone(), client.clone(), Arc::clone(shared))));
        }
    }
    let mut acknowledged = Acknowledged::new();
    for writer in writers {
        acknowledged.extend(writer.await.expect("a writer does not panic"));
    }
    for other in others {
        other.await.expect("a client does not panic");
    }
    acknowledged
}

/// Writes one key after another, each with its own name as the value.
async fn write(name: String, client: Client, shared: Arc<Shared>) -> Vec<(Bytes, i64)> {
    let mut acknowledged = Vec::new();
    for number in 0.. {
        if shared.is_over() {
            break;
        }
        let key = Bytes::from(format!("{name}{number:08}"));
        match client.put(key.clone(), key.clone()).await {
            Ok(answer) => {
                let revision = answer.header.unwrap_or_default().revision;
                acknowledged.push((key, revision));
                let mut known = shared.known();
                known.counts.writes += 1;
                known.floor.revision = known.floor.revision.max(revision);
            }
            Err(error) => shared.fail(true, &error).await,
        }
    }
    acknowledged
}

async fn write_register(writer: usize, client: Client, shared: Arc<Shared>) {
    for number in 1.. {
        if shared.is_over() {
            break;
        }
        let value = Bytes::from(format!("{writer} {number}"));
        match client.put(REGISTER, value.clone()).await {
            Ok(answer) => {
                let revision = answer.header.unwrap_or_default().revision;
                let mut known = shared.known();
                known.counts.writes += 1;
                known.floor.numbers[writer] = number;
                known.floor.register_revision = known.floor.register_revision.max(revision);
                known.floor.revision = known.floor.revision.max(revision);
            }
            Err(error) => {
                if error.maybe_applied() {
                    shared.known().unknown.insert(value);
                }
                shared.fail(true, &error).await;
            }
        }
    }
}

async fn read_register(url: String, client: Client, shared: Arc<Shared>) {
    while !shared.is_over() {
        let floor = shared.known().floor.clone();
        let answer = match client.get(REGISTER).await {
            Ok(answer) => answer,
            Err(error) => {
                shared.fail(false, &error).await;
                continue;
            }
        };
        let register = answer.kvs.first().map(|kv| (kv.mod_revision, &kv.value[..]));
        let mut known = shared.known();
        let judged = floor.judge(answer.header.unwrap_or_default().revision, register, &known.unknown);
        known.counts.reads += 1;
        if let Err(violation) = judged {
            known.violation_count += 1;
            if known.violations.len() < VIOLATIONS_KEPT {
                known.violations.push(format!("stale read at {url}: {violation}"));
            }
        }
    }
}

/// Describes the acknowledged writes that a member does not have, or has with a different revision.
pub async fn missing(url: &str, acknowledged: &Acknowledged) -> Result<Vec<String>, Error> {
    let mut held = Acknowledged::new();
    let mut pages = client(url).with_timeout(PAGE_TIMEOUT).get(PREFIX).prefix().pages(PAGE_KEYS);
    while let Some(page) = pages.next().await {
        let whole = page?.kvs.into_iter().filter(|kv| kv.key == kv.value);
        held.extend(whole.map(|kv| (kv.key, kv.mod_revision)));
    }
    let lacks = acknowledged.iter().filter(|(key, revision)| held.get(*key) != Some(revision));
    Ok(lacks.map(|(key, revision)| format!("{key:?} of revision {revision} (held: {:?})", held.get(key))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(revision: i64, register: Option<(i64, &str)>) -> Result<(), String> {
        let floor = Floor { revision: 9, register_revision: 7, numbers: vec![3, 5] };
        let unknown = BTreeSet::from([Bytes::from("1 2")]);
        floor.judge(revision, register.map(|(revision, value)| (revision, value.as_bytes())), &unknown)
    }

    #[test]
    fn reads_of_acknowledged_or_later_writes_are_valid() {
        assert_eq!(check(9, Some((7, "1 5"))), Ok(()));
        assert_eq!(check(12, Some((12, "0 4"))), Ok(()));
        assert_eq!(check(9, Some((8, "1 2"))), Ok(()), "its outcome was unknown");
        assert_eq!(Floor::default().judge(1, None, &BTreeSet::new()), Ok(()));
    }

    #[test]
    fn stale_reads_are_detected() {
        for (revision, register) in [
            (8, Some((7, "1 5"))),
            (9, None),
            (9, Some((6, "1 5"))),
            (9, Some((6, "1 2"))),
            (9, Some((7, "1 4"))),
            (9, Some((7, "2 1"))),
            (9, Some((7, "written"))),
        ] {
            assert!(check(revision, register).is_err(), "{revision} {register:?}");
        }
    }
}
