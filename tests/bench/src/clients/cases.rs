//! The load for each client, and what happens to the servers at the same time.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvorum_testkit::process::Signal;

use super::program::{Client, Counted, Running};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::load::{Load, Source};
use crate::requests::{self, PUT, VALUE_BYTES};
use crate::server::{Program, Server};
use crate::trial::{self, Trial};

/// The settings that all clients share.
pub struct Settings {
    /// The measured time.
    pub seconds: f64,
    pub folder: PathBuf,
}

/// How long a program of a failover case runs: a request to a silent member takes 5 s.
const FAILOVER_SECONDS: f64 = 8.0;

/// How long requests succeed before a member is stopped.
const BEFORE_DISRUPTION: Duration = Duration::from_millis(500);

/// The key that the programs watch.
const WATCHED_KEY: &str = "load/watched";

pub struct Case {
    pub name: &'static str,
    pub about: &'static str,
    /// The programs' name for the case.
    call: &'static str,
    /// Requests in flight, watches, or threads that read a cache.
    concurrency: usize,
    /// How many keys there are to cache, and the size of their values.
    cached: Option<(u64, usize)>,
    disruption: Option<Disruption>,
}

#[derive(Clone, Copy)]
enum Disruption {
    KillFollower,
    KillLeader,
    /// The process is suspended: its sockets stay open, but nothing answers.
    StopFollower,
}

const fn load(name: &'static str, about: &'static str, call: &'static str, concurrency: usize) -> Case {
    Case { name, about, call, concurrency, cached: None, disruption: None }
}

const fn failover(name: &'static str, about: &'static str, call: &'static str, disruption: Disruption) -> Case {
    Case { name, about, call, concurrency: 1, cached: None, disruption: Some(disruption) }
}

const fn cache(name: &'static str, about: &'static str, keys: u64, value_bytes: usize, threads: usize) -> Case {
    Case { cached: Some((keys, value_bytes)), ..load(name, about, "cache", threads) }
}

pub const ALL: &[Case] = &[
    load("put-1", "put 256 B, one at a time", "put", 1),
    load("get-1", "get one key, one at a time", "get", 1),
    load("put-256", "put 256 B, 256 under way", "put", 256),
    load("get-256", "get one key, 256 under way", "get", 256),
    load("watch", "events of one key to 200 watches", "watch", 200),
    failover("kill-get", "gets, a follower is killed", "failover-get", Disruption::KillFollower),
    failover("kill-put", "puts, a follower is killed", "failover-put", Disruption::KillFollower),
    failover("leader-put", "puts, the leader is killed", "failover-put", Disruption::KillLeader),
    failover("silent-get", "gets, a follower falls silent", "failover-get", Disruption::StopFollower),
    failover("silent-put", "puts, a follower falls silent", "failover-put", Disruption::StopFollower),
    cache("cache-100k", "local gets, 100,000 keys of 256 B", 100_000, VALUE_BYTES, 1),
    cache("cache-1m", "local gets, 1,000,000 keys of 256 B", 1_000_000, VALUE_BYTES, 1),
    cache("cache-100k-small", "local gets, 100,000 keys of 32 B", 100_000, 32, 1),
    cache("cache-1m-small", "local gets, 1,000,000 keys of 32 B", 1_000_000, 32, 1),
    cache("cache-100k-2", "local gets on 2 threads, 100,000 keys of 256 B", 100_000, VALUE_BYTES, 2),
];

/// The servers of one run.
pub enum Servers {
    One(Server),
    Three(Cluster),
}

impl Case {
    pub fn is_failover(&self) -> bool {
        self.disruption.is_some()
    }

    pub fn is_cache(&self) -> bool {
        self.cached.is_some()
    }

    /// Starts the servers that the case needs.
    pub fn prepare(&self, server: &Program, settings: &Settings) -> Result<Servers, String> {
        if self.disruption.is_none() {
            let server = Server::start(server, &settings.folder)?;
            if let Some((keys, value_bytes)) = self.cached {
                fill_for_cache(&server, keys, value_bytes)?;
            }
            return Ok(Servers::One(server));
        }
        let trial = Trial {
            start_line: None,
            program: server.clone(),
            folder: settings.folder.clone(),
            time: Duration::ZERO,
            keys: 0,
        };
        Cluster::start(&trial).map(Servers::Three)
    }
}

impl Servers {
    /// Runs one program against these servers.
    pub fn run(&mut self, case: &Case, client: &Client, settings: &Settings) -> Result<Counted, String> {
        match (self, case.disruption) {
            (Servers::One(server), _) if case.call == "watch" => run_watch(server, case, client, settings),
            (Servers::One(server), _) => {
                let endpoints = [server.address()];
                let mut running = Running::start(client, &endpoints, case.call, settings.seconds, case.concurrency)?;
                running.begin()?;
                running.end()
            }
            (Servers::Three(cluster), Some(disruption)) => run_disrupted(cluster, disruption, case, client),
            (Servers::Three(_), None) => Err("a cluster without disruption".to_owned()),
        }
    }
}

fn fill_for_cache(server: &Server, keys: u64, value_bytes: usize) -> Result<(), String> {
    let control = Arc::new(Control::default());
    let txns = requests::fill_in_transactions("cache/", keys, value_bytes);
    trial::finish(txns.spawn(server.address(), &control), &control)
}

/// Puts in flight in the watch case: more than one, so that the server is never idle, but few, so that etcd's watchers
/// do not overflow and wait for its catch-up loop.
const PUTS_IN_FLIGHT: usize = 2;

/// Runs a program with watches while this process puts the watched key.
fn run_watch(server: &Server, case: &Case, client: &Client, settings: &Settings) -> Result<Counted, String> {
    struct Puts;
    impl Source for Puts {
        fn request(&mut self, _stream: usize) -> Option<bytes::Bytes> {
            Some(requests::put_body(bytes::Bytes::from_static(WATCHED_KEY.as_bytes()), requests::value(VALUE_BYTES, 0)))
        }
    }
    let endpoints = [server.address()];
    let mut running = Running::start(client, &endpoints, case.call, settings.seconds, case.concurrency)?;
    let control = Arc::new(Control::default());
    let puts = Load {
        path: PUT,
        connections: 1,
        streams: PUTS_IN_FLIGHT,
        source: Box::new(|_| Box::new(Puts)),
        tls: None,
        token: None,
    };
    let putting = puts.spawn(server.address(), &control);
    let counted = running.begin().and_then(|()| running.end());
    control.stop();
    putting.join().map_err(|_| "a load thread panicked".to_owned())??;
    counted
}

fn run_disrupted(
    cluster: &mut Cluster,
    disruption: Disruption,
    case: &Case,
    client: &Client,
) -> Result<Counted, String> {
    let leader = cluster.settle()?;
    let victim = match disruption {
        Disruption::KillLeader => leader,
        Disruption::KillFollower | Disruption::StopFollower => (leader + 1) % cluster.members.len(),
    };
    let endpoints: Vec<_> = cluster.members.iter().map(Server::address).collect();
    let mut running = Running::start(client, &endpoints, case.call, FAILOVER_SECONDS, case.concurrency)?;
    running.begin()?;
    std::thread::sleep(BEFORE_DISRUPTION);
    let silent = matches!(disruption, Disruption::StopFollower);
    let member = &mut cluster.members[victim];
    if silent {
        member.member.signal(Signal::STOP);
    } else {
        member.kill();
    }
    let counted = running.end();
    let member = &mut cluster.members[victim];
    if silent {
        member.member.signal(Signal::CONT);
    } else {
        member.resume()?;
    }
    counted
}
