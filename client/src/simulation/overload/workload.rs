//! Many clients that read, watch and hold sessions, on a [cluster](super::server) that is overloaded now and then. The
//! seed alone decides what the clients' users ask for and when, so every version of the client gets the same demand.
//!
//! This file is also compiled against earlier releases, so it may use only their public API.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use kvorum_client::recipes::session::Session;
use kvorum_client::{Client, Config, Connection};
use parking_lot::Mutex;
use tokio::time::{Instant, interval, sleep};

use super::server::{Server, Shape};

const SECOND: Duration = Duration::from_secs(1);

const CLIENTS: usize = 50;
const READ_INTERVAL: Duration = Duration::from_millis(500);
const NEW_WATCH_INTERVAL: Duration = Duration::from_secs(5);
const SESSION_TTLS_SECONDS: [i64; 3] = [5, 10, 30];

const OVERLOADS: usize = 2;

/// The time that the cluster gets to recover after an overload, and the time for which it must then work well.
const RECOVERY_TIME: Duration = Duration::from_secs(25);
const OBSERVATION_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub enum Overload {
    /// All members stop for this time.
    Pause(Duration),
    /// The first member stops for this time.
    PauseOfOneMember(Duration),
    /// Each client reads this many times at once.
    Burst(u64),
    /// All work takes longer by this factor, for 10 s.
    Slowdown(u32),
    /// All tokens expire at once, as after a restart.
    ExpiredTokens,
}

/// What the cluster and the clients' users have seen in one run.
#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    pub scenario: String,
    pub requests: u64,
    /// The number of logins, without the first login of each client.
    pub logins: u64,
    pub token_expiries: u64,
    pub failed_reads: u64,
    pub lost_sessions: u64,
    /// After how many overloads a user still had a failure or a slow answer when [`RECOVERY_TIME`] had passed.
    pub lasting_outages: u64,
}

#[derive(Default)]
struct Observations {
    failed_reads: u64,
    lost_sessions: u64,
    /// Failures of any kind, and reads that took over a second.
    troubles: u64,
    /// The last revision that the lasting watch of each client has reported.
    watched_revisions: Vec<i64>,
}

type Shared = Arc<Mutex<Observations>>;

/// The scenario's own random numbers. They are separate from the client's, whose jitter must not change the scenario.
struct Dice(DefaultHasher);

impl Dice {
    fn new(seed: u64) -> Self {
        let mut hasher = DefaultHasher::new();
        seed.hash(&mut hasher);
        Self(hasher)
    }

    fn between(&mut self, low: u64, high: u64) -> u64 {
        self.0.write_u8(0);
        low + self.0.finish() % (high - low)
    }

    fn milliseconds(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.between(low, high))
    }

    fn overload(&mut self) -> Overload {
        match self.between(0, 5) {
            0 => Overload::Pause(self.milliseconds(1_000, 6_000)),
            1 => Overload::PauseOfOneMember(self.milliseconds(1_000, 6_000)),
            2 => Overload::Burst(self.between(40, 150)),
            3 => Overload::Slowdown(self.between(8, 20) as u32),
            _ => Overload::ExpiredTokens,
        }
    }
}

/// Runs the scenario of a seed, with paused time.
pub fn run(seed: u64) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(run_scenario(Dice::new(seed)))
}

async fn run_scenario(mut dice: Dice) -> Outcome {
    let shape = Shape {
        members: [1, 3][dice.between(0, 2) as usize],
        login_cost: dice.milliseconds(100, 250),
        has_login_thread: dice.between(0, 2) == 0,
    };
    let overloads = [(); OVERLOADS].map(|()| dice.overload());
    let server = Server::start(shape);
    let seen = Shared::default();

    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        clients.push(start_client(number, &server, &seen));
        sleep(shape.login_cost + dice.milliseconds(20, 100)).await;
    }
    sleep(OBSERVATION_TIME).await;
    assert_eq!(seen.lock().troubles, 0, "the cluster is overloaded from the start");

    let mut lasting_outages = 0;
    for overload in overloads {
        cause(overload, &server, &clients, &seen).await;
        sleep(RECOVERY_TIME).await;
        lasting_outages += u64::from(!works_well(&server, &seen).await);
    }

    let state = server.state.lock();
    let seen = seen.lock();
    Outcome {
        scenario: format!("{shape:?}, {overloads:?}"),
        requests: state.requests,
        logins: state.logins - CLIENTS as u64,
        token_expiries: CLIENTS as u64
            * overloads.iter().filter(|it| matches!(it, Overload::ExpiredTokens)).count() as u64,
        failed_reads: seen.failed_reads,
        lost_sessions: seen.lost_sessions,
        lasting_outages,
    }
}

async fn cause(overload: Overload, server: &Server, clients: &[Client], seen: &Shared) {
    match overload {
        Overload::Pause(duration) => {
            (0..server.shape.members).for_each(|member| server.state.lock().pause(member, duration));
            sleep(duration).await;
        }
        Overload::PauseOfOneMember(duration) => {
            server.state.lock().pause(0, duration);
            sleep(duration).await;
        }
        Overload::Burst(reads) => {
            for client in clients {
                (0..reads).for_each(|_| drop(tokio::spawn(read(client.clone(), Arc::clone(seen)))));
            }
        }
        Overload::Slowdown(factor) => {
            server.state.lock().slowdown = factor;
            sleep(10 * SECOND).await;
            server.state.lock().slowdown = 1;
        }
        Overload::ExpiredTokens => server.state.lock().expire_tokens(),
    }
}

/// Whether no user has any trouble for a while, and all watches get the events of that time.
async fn works_well(server: &Server, seen: &Shared) -> bool {
    let troubles_before = seen.lock().troubles;
    let revision_before = server.revision();
    sleep(OBSERVATION_TIME).await;

    let seen = seen.lock();
    seen.troubles == troubles_before && seen.watched_revisions.iter().all(|revision| *revision > revision_before)
}

fn start_client(number: usize, server: &Arc<Server>, seen: &Shared) -> Client {
    let client = Client::over(&Connection::over(server.connect(number), Config::default().user("root", "secret")));
    let ttl_seconds = SESSION_TTLS_SECONDS[number % SESSION_TTLS_SECONDS.len()];
    seen.lock().watched_revisions.push(0);

    tokio::spawn(keep_reading(client.clone(), Arc::clone(seen)));
    tokio::spawn(keep_watching(client.clone(), number, Arc::clone(seen)));
    tokio::spawn(keep_creating_watches(client.clone(), Arc::clone(seen)));
    tokio::spawn(keep_session(client.clone(), ttl_seconds, Arc::clone(seen)));
    client
}

/// Reads at a fixed rate, however long the answers take.
async fn keep_reading(client: Client, seen: Shared) {
    let mut ticks = interval(READ_INTERVAL);
    loop {
        ticks.tick().await;
        tokio::spawn(read(client.clone(), Arc::clone(&seen)));
    }
}

async fn read(client: Client, seen: Shared) {
    let began = Instant::now();
    let has_failed = client.get("key").await.is_err();
    let mut seen = seen.lock();
    seen.failed_reads += u64::from(has_failed);
    seen.troubles += u64::from(has_failed || began.elapsed() > SECOND);
}

async fn keep_watching(client: Client, number: usize, seen: Shared) {
    loop {
        if let Ok(mut watch) = client.watch("key").await {
            while let Some(Ok(response)) = watch.next().await {
                seen.lock().watched_revisions[number] = response.header.revision;
            }
        }
        seen.lock().troubles += 1;
        sleep(SECOND).await;
    }
}

async fn keep_creating_watches(client: Client, seen: Shared) {
    let mut ticks = interval(NEW_WATCH_INTERVAL);
    loop {
        ticks.tick().await;
        let has_failed = client.watch("key").await.is_err();
        seen.lock().troubles += u64::from(has_failed);
    }
}

async fn keep_session(client: Client, ttl_seconds: i64, seen: Shared) {
    loop {
        if let Ok(session) = Session::new(&client, ttl_seconds).await {
            session.lost().await;
            seen.lock().lost_sessions += 1;
        }
        seen.lock().troubles += 1;
        sleep(SECOND).await;
    }
}
