//! Looks up host names so that a name without an answer delays only those who need it.
//!
//! The system's resolver blocks and cannot be canceled. On a runtime's blocking pool, abandoned lookups would take all
//! threads and delay the runtime's end. Here each name has at most one lookup at a time, on a thread of its own that is
//! never joined.

mod dial;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::str::SplitWhitespace;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::failure::{FailureKind, classified};

pub use dial::{connect, connect_from};

/// Different names that one [`Lookups`] asks for at a time, and slow answers that it keeps. Further names wait.
const NAMES_MAX: usize = 128;

/// How often such a name checks whether it has its turn.
const TURN_INTERVAL: Duration = Duration::from_millis(50);

/// An answer that took this long may come too late for its callers. For [`SLOW_ANSWER_LIFE`], the next ones get it at
/// once, while the name is looked up again. Faster answers are never reused.
const SLOW_LOOKUP_MIN: Duration = Duration::from_millis(250);
const SLOW_ANSWER_LIFE: Duration = Duration::from_secs(120);

/// The addresses of a host, which may be an IP address itself, also with a zone (`fe80::1%eth0`). Callers must set a
/// timeout.
pub async fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    static HOSTS: Lookups<String, Vec<SocketAddr>> = Lookups::new(resolve);
    match without_zone(host).parse() {
        // The system's resolver knows the interfaces. It refuses a zone where that has no meaning, which Go ignores.
        Ok(IpAddr::V6(address)) if address.is_unicast_link_local() && host.contains('%') => {}
        Ok(address) => return Ok(vec![SocketAddr::new(address.to_canonical(), port)]),
        Err(_) => {}
    }
    let mut found = HOSTS.find(host.to_owned()).await.map_err(|error| classified(FailureKind::Lookup, &error))?;
    found.iter_mut().for_each(|address| address.set_port(port));
    Ok(found)
}

/// A host without the zone of an IPv6 address. Only this machine knows its zones, so certificates and headers have
/// none.
#[must_use]
pub fn without_zone(host: &str) -> &str {
    host.split_once('%').filter(|(address, _)| address.contains(':')).map_or(host, |(address, _)| address)
}

/// A port, given as a number or as the name of a TCP service in `/etc/services`.
#[must_use]
pub fn port(text: &str) -> Option<u16> {
    text.parse().ok().or_else(|| listed_port(&fs::read_to_string("/etc/services").ok()?, text))
}

fn listed_port(services: &str, name: &str) -> Option<u16> {
    rows(services).find_map(|mut words| {
        let service = words.next()?;
        let port = words.next()?.strip_suffix("/tcp")?;
        words.chain([service]).any(|listed| listed.eq_ignore_ascii_case(name)).then(|| port.parse().ok())?
    })
}

/// Asks the system's resolver, and blocks.
pub(crate) fn resolve(host: String) -> io::Result<Vec<SocketAddr>> {
    // Go finds an absolute name in the hosts file, and the C library does not.
    if let Some(name) = host.strip_suffix('.') {
        let listed = listed_addresses(&fs::read_to_string("/etc/hosts").unwrap_or_default(), name);
        if !listed.is_empty() {
            return Ok(listed);
        }
    }
    (host, 0).to_socket_addrs().map(Iterator::collect)
}

fn listed_addresses(hosts: &str, name: &str) -> Vec<SocketAddr> {
    let listed = rows(hosts).filter_map(|mut words| {
        let address = SocketAddr::new(words.next()?.parse().ok()?, 0);
        words.any(|listed| listed.eq_ignore_ascii_case(name)).then_some(address)
    });
    listed.collect()
}

/// The words of each line of a table in `/etc`, without comments.
fn rows(table: &str) -> impl Iterator<Item = SplitWhitespace<'_>> {
    table.lines().map(|line| line.split('#').next().unwrap_or_default().split_whitespace())
}

/// Lookups of one kind, from names `N` to answers `A`.
pub(crate) struct Lookups<N, A> {
    resolve: fn(N) -> io::Result<A>,
    names: Mutex<Names<N, A>>,
}

struct Names<N, A> {
    running: BTreeMap<N, watch::Receiver<Option<Outcome<A>>>>,
    slow_answers: BTreeMap<N, (A, Instant)>,
}

type Outcome<A> = Result<A, Arc<io::Error>>;

impl<N: Clone + Ord + Send, A: Clone + Send + Sync> Lookups<N, A> {
    pub const fn new(resolve: fn(N) -> io::Result<A>) -> Self {
        Self { resolve, names: Mutex::new(Names { running: BTreeMap::new(), slow_answers: BTreeMap::new() }) }
    }

    /// Starts a lookup or joins the one that runs. It continues if this future is dropped.
    pub async fn find(&'static self, name: N) -> io::Result<A> {
        let mut running = loop {
            {
                let mut names = self.names();
                if !names.running.contains_key(&name) && names.running.len() < NAMES_MAX {
                    names.running.insert(name.clone(), self.start(name.clone())?);
                }
                names.slow_answers.retain(|_, (_, arrived)| arrived.elapsed() < SLOW_ANSWER_LIFE);
                if let Some((answer, _)) = names.slow_answers.get(&name) {
                    return Ok(answer.clone());
                }
                if let Some(running) = names.running.get(&name) {
                    break running.clone();
                }
            }
            tokio::time::sleep(TURN_INTERVAL).await;
        };
        let outcome = running.wait_for(Option::is_some).await.map_err(io::Error::other)?.clone();
        outcome.expect("it was awaited").map_err(|error| io::Error::new(error.kind(), error))
    }

    fn start(&'static self, name: N) -> io::Result<watch::Receiver<Option<Outcome<A>>>> {
        let (sender, receiver) = watch::channel(None);
        let began = Instant::now();
        std::thread::Builder::new().name("name-lookup".to_owned()).spawn(move || {
            let outcome = (self.resolve)(name.clone()).map_err(Arc::new);
            let mut names = self.names();
            names.running.remove(&name);
            names.slow_answers.remove(&name);
            if let Ok(answer) = &outcome
                && began.elapsed() >= SLOW_LOOKUP_MIN
                && names.slow_answers.len() < NAMES_MAX
            {
                names.slow_answers.insert(name, (answer.clone(), Instant::now()));
            }
            sender.send_replace(Some(outcome));
        })?;
        Ok(receiver)
    }

    fn names(&self) -> MutexGuard<'_, Names<N, A>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use kvorum_testkit::wait::{soon, until_value};
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn names_are_found_in_the_tables_of_the_system() {
        let services = "# etcd-client 1/tcp\netcd-client 2/udp\netcd-client\t2379/tcp etcd # alias\n";
        let ports = ["etcd-client", "ETCD", "alias", ""].map(|name| listed_port(services, name));
        assert_eq!(ports, [Some(2379), Some(2379), None, None]);
        let hosts = "192.0.2.1 other db.test\n192.0.2.2 other # db.test\n::1 DB.test\n";
        let found: Vec<_> = listed_addresses(hosts, "db.test").iter().map(|found| found.ip().to_string()).collect();
        assert_eq!(found, ["192.0.2.1", "::1"]);
    }

    /// The test's runtime also ends while the lookup is still blocked.
    #[tokio::test]
    async fn a_name_without_an_answer_takes_one_thread_and_delays_no_other() {
        static BLOCKED: AtomicUsize = AtomicUsize::new(0);
        static LOOKUPS: Lookups<&str, u8> = Lookups::new(|name| {
            if name == "dead" {
                BLOCKED.fetch_add(1, Ordering::SeqCst);
                Barrier::new(2).wait();
            }
            Ok(1)
        });
        for _ in 0..2 * NAMES_MAX {
            timeout(Duration::ZERO, LOOKUPS.find("dead")).await.expect_err("no answer");
        }
        assert_eq!(soon(LOOKUPS.find("alive")).await.expect("an answer"), 1);
        until_value("one lookup is blocked", || BLOCKED.load(Ordering::SeqCst), |count| *count == 1).await;
    }

    #[tokio::test]
    async fn a_late_answer_serves_the_next_attempt_until_there_is_a_newer_one() {
        static ANSWER: Barrier = Barrier::new(2);
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        static LOOKUPS: Lookups<&str, u8> = Lookups::new(|_| {
            let number = COUNT.fetch_add(1, Ordering::SeqCst);
            if number < 2 {
                ANSWER.wait();
            }
            if number == 0 { Ok(1) } else { Err(io::Error::other("no such host")) }
        });
        let answer = async || {
            ANSWER.wait();
            until_value("no lookup runs", || LOOKUPS.names().running.len(), |count| *count == 0).await;
        };
        timeout(Duration::ZERO, LOOKUPS.find("slow")).await.expect_err("no answer yet");
        timeout(SLOW_LOOKUP_MIN, LOOKUPS.find("slow")).await.expect_err("no answer yet");
        answer().await;
        assert_eq!(soon(LOOKUPS.find("slow")).await.expect("the late answer"), 1);
        answer().await;
        assert_eq!(LOOKUPS.find("slow").await.expect_err("the name is gone").to_string(), "no such host");
    }

    #[tokio::test]
    async fn further_names_wait_while_128_have_no_answer() {
        static LOOKUPS: Lookups<usize, ()> = Lookups::new(|_| {
            Barrier::new(2).wait();
            Ok(())
        });
        for name in 1..=129 {
            timeout(Duration::ZERO, LOOKUPS.find(name)).await.expect_err("no answer");
            assert_eq!(LOOKUPS.names().running.len(), name.min(128));
        }
    }
}
