//! The paths whose costs are counted.
//!
//! Under a free-running load, the machine's speed decides how many requests share a batch. So these loads go in
//! *rounds*: the requests of a round leave in one write, and the next round begins only when the servers are idle.
//! Unless a path says otherwise, it has one member with 1,000 keys, writes 256 bytes, and reads linearizably.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::process::Command;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::etcdserverpb::compare::CompareResult;
use kvorum_api::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use kvorum_api::framing;
use kvorum_api::tickets::{FLOOR_HEADER, Floor, PROBE_PATH, Ticket, WriteId};
use kvorum_testkit::process::Proxy;
use kvorum_testkit::wait::LONG;
use tokio::task::LocalSet;

use super::callgrind::{Callgrind, Counts, wait_until_idle};
use super::table::Costs;
use crate::cases::{auth, txn};
use crate::cluster::Cluster;
use crate::http2::{Connection, Received};
use crate::json::{JsonClient, base64};
use crate::requests::{self, LEASE_GRANT, LEASE_KEEP_ALIVE, PUT, RANGE, RANGE_VALUE_BYTES, TXN, VALUE_BYTES};
use crate::server::{Processes, Program, Server};
use crate::streams::Channel;
use crate::trial::Trial;
use crate::{load, watching, wire};

pub const ALL: &[(&str, fn(&Callgrind) -> Result<Costs, String>)] = &[
    ("put", |callgrind| plain_calls(callgrind, BATCHES, PUT, put)),
    // At this rate, a member records the details of each call for `kvorumctl why`.
    ("put-alone", |callgrind| plain_calls(callgrind, SINGLES, PUT, put)),
    ("put-with-ticket", put_with_ticket),
    ("txn", |callgrind| plain_calls(callgrind, BATCHES, TXN, compare_and_put)),
    ("get", |callgrind| plain_calls(callgrind, BATCHES, RANGE, get)),
    ("get-tls-token", get_with_tls_and_token),
    ("get-json", get_as_json),
    ("get-proxy", get_through_proxy),
    ("range-1000", range_of_all_keys),
    ("watch-1000", put_to_watchers),
    ("keep-alive", keep_alive),
    ("cluster-put-tls", put_in_cluster),
];

/// How a path's requests are sent, once to warm up and once to count.
#[derive(Clone, Copy)]
struct Rounds {
    count: u64,
    requests_each: u64,
}

const BATCHES: Rounds = Rounds { count: 20, requests_each: 50 };
const SINGLES: Rounds = Rounds { count: 200, requests_each: 1 };
const LARGE_SINGLES: Rounds = Rounds { count: 20, requests_each: 1 };

/// The number of keys. The backend commits after as many writes, and so once in [`BATCHES`].
const KEYS: u64 = BATCHES.count * BATCHES.requests_each;

/// These flags keep the machine's size out of a member's decisions, and its speed until the clocks are stopped.
const MEMBER_FLAGS: [&str; 6] = [
    "--connection-threads=1",
    "--memory-limit-bytes=2147483648",
    "--backend-batch-interval=1h",
    "--heartbeat-interval=1000",
    "--election-timeout=20000",
    "--bcrypt-cost=4",
];

fn key(number: u64) -> Bytes {
    requests::key(&requests::range_name(KEYS), number % KEYS)
}

fn put(number: u64) -> Bytes {
    requests::put_body(key(number), requests::value(VALUE_BYTES, number))
}

fn compare_and_put(number: u64) -> Bytes {
    txn::compare_and_put(key(number), CompareResult::Greater, 0, requests::value(VALUE_BYTES, number))
}

fn get(number: u64) -> Bytes {
    requests::read_body(key(number))
}

/// Unary calls to a single member.
fn plain_calls(callgrind: &Callgrind, rounds: Rounds, path: &str, body: fn(u64) -> Bytes) -> Result<Costs, String> {
    let server = start(callgrind)?;
    block_on(async {
        let connection = Connection::open(server.address(), path, None, None).await?;
        Meter::of(callgrind, &server).count_calls(rounds, connection, body).await
    })
}

/// The number of system calls is left out. It depends on how far the kernel has enlarged the socket's buffers.
fn range_of_all_keys(callgrind: &Callgrind) -> Result<Costs, String> {
    let [instructions, allocations, _] = plain_calls(callgrind, LARGE_SINGLES, RANGE, |_| requests::range_body(KEYS))?;
    Ok([instructions, allocations, f64::NAN])
}

fn put_with_ticket(callgrind: &Callgrind) -> Result<Costs, String> {
    let server = start(callgrind)?;
    block_on(async {
        let floor = fetch_floor(server.address()).await?;
        let body = |number| {
            let ticket = Ticket { id: WriteId([1, number]), floor, is_repetition: false };
            let message = ticket.before(&put(number)[wire::HEAD_BYTES..]);
            [&framing::head(message.len()), &message[..]].concat().into()
        };
        let connection = Connection::open(server.address(), PROBE_PATH, None, None).await?;
        Meter::of(callgrind, &server).count_calls(BATCHES, connection, body).await
    })
}

fn get_with_tls_and_token(callgrind: &Callgrind) -> Result<Costs, String> {
    const USER: &str = "reader";
    let trial = trial(callgrind);
    let (server, address, tls) = Server::start_with_tls_beside(&trial.program, &trial.folder)?;
    fill(&trial, &server)?;
    auth::prepare(&server, USER, &[&requests::range_name(KEYS)])?;
    auth::enable(&server)?;
    let token = auth::log_in(&server, USER)?;
    block_on(async {
        let connection = Connection::open(address, RANGE, Some(&tls), Some(&token)).await?;
        Meter::of(callgrind, &server).count_calls(BATCHES, connection, get).await
    })
}

fn get_as_json(callgrind: &Callgrind) -> Result<Costs, String> {
    let server = start(callgrind)?;
    block_on(async {
        let mut client = JsonClient::open(server.address()).await?;
        let round = async |number| client.call("/v3/kv/range", format!(r#"{{"key":"{}"}}"#, base64(key(number)))).await;
        Meter::of(callgrind, &server).count(SINGLES, round).await
    })
}

/// Counts only the gRPC proxy. It would divide a batch differently in each run.
fn get_through_proxy(callgrind: &Callgrind) -> Result<Costs, String> {
    let trial = trial(callgrind);
    let server = Server::start(&Program::new("kvorum", &callgrind.kvorum), &trial.folder)?;
    fill(&trial, &server)?;
    let program = callgrind.program();
    let mut command = Command::new(program.path);
    command.args(program.arguments);
    let proxy = Proxy::start_command(&mut command, "grpc-proxy", &[&server.address().to_string()], &[])?;
    let address = proxy.address().parse().map_err(|error| format!("the proxy's address: {error}"))?;
    block_on(async {
        let connection = Connection::open(address, RANGE, None, None).await?;
        Meter { callgrind, pids: vec![proxy.process_id()] }.count_calls(SINGLES, connection, get).await
    })
}

/// A request is one put, with its events for 1,000 watchers on 10 connections.
fn put_to_watchers(callgrind: &Callgrind) -> Result<Costs, String> {
    const STREAMS: usize = 10;
    const WATCHERS_PER_STREAM: usize = 100;
    let server = start(callgrind)?;
    block_on(async {
        let mut streams = Vec::new();
        for _ in 0..STREAMS {
            streams.push(watching::watch(server.address(), std::iter::repeat_n(key(0), WATCHERS_PER_STREAM)).await?);
        }
        let channel = Channel::open(server.address()).await?;
        let round = async |_| {
            channel.call(PUT, put(0)).await?;
            for stream in &mut streams {
                for _ in 0..WATCHERS_PER_STREAM {
                    watching::next_events(stream).await?;
                }
            }
            Ok(())
        };
        Meter::of(callgrind, &server).count(LARGE_SINGLES, round).await
    })
}

fn keep_alive(callgrind: &Callgrind) -> Result<Costs, String> {
    const TTL_SECONDS: i64 = 3600;
    let server = start(callgrind)?;
    block_on(async {
        let channel = Channel::open(server.address()).await?;
        let mut renewals = Vec::new();
        for id in 1..=BATCHES.requests_each.cast_signed() {
            channel.call(LEASE_GRANT, wire::frame(&LeaseGrantRequest { ttl: TTL_SECONDS, id })).await?;
            renewals.extend(wire::frame(&LeaseKeepAliveRequest { id }));
        }
        let mut stream = channel.duplex(LEASE_KEEP_ALIVE).await?;
        let round = async |_| {
            stream.send(renewals.clone().into())?;
            for _ in 0..BATCHES.requests_each {
                stream.next().await?.ok_or("the keep-alive stream ended")?;
            }
            Ok(())
        };
        Meter::of(callgrind, &server).count(BATCHES, round).await
    })
}

/// Puts of 1 KiB through the leader of three members with TLS everywhere. The costs are the sum of all three.
fn put_in_cluster(callgrind: &Callgrind) -> Result<Costs, String> {
    let cluster = Cluster::start_secured(&trial(callgrind))?;
    let leader = cluster.members[cluster.leader()?].address();
    block_on(async {
        let connection = Connection::open(leader, PUT, cluster.tls.as_ref(), None).await?;
        let body = |number| requests::put_body(key(number), requests::value(1024, number));
        Meter::of(callgrind, &cluster).count_calls(BATCHES, connection, body).await
    })
}

/// The processes whose costs are counted.
struct Meter<'a> {
    callgrind: &'a Callgrind,
    pids: Vec<u32>,
}

impl<'a> Meter<'a> {
    fn of(callgrind: &'a Callgrind, members: &impl Processes) -> Self {
        Meter { callgrind, pids: members.pids() }
    }

    /// Counts unary calls, whose requests `body` makes from their number.
    async fn count_calls(
        &self,
        rounds: Rounds,
        mut connection: Connection,
        body: impl Fn(u64) -> Bytes,
    ) -> Result<Costs, String> {
        let round = async |round| {
            let numbers = round * rounds.requests_each..(round + 1) * rounds.requests_each;
            call_together(&mut connection, numbers.map(&body).collect()).await
        };
        self.count(rounds, round).await
    }

    /// Runs `round` with rising numbers, and returns the costs of one request.
    async fn count(
        &self,
        rounds: Rounds,
        mut round: impl AsyncFnMut(u64) -> Result<(), String>,
    ) -> Result<Costs, String> {
        let mut run_from = async |first| {
            for number in first..first + rounds.count {
                let answered = tokio::time::timeout(LONG, round(number)).await;
                answered
                    .map_err(|_| "a request got no response; it may wait for a timer, and the clock is stopped")??;
                wait_until_idle(&self.pids)?;
            }
            Ok::<(), String>(())
        };
        self.callgrind.stop_clocks()?;
        run_from(0).await?;

        self.pids.iter().try_for_each(|pid| self.callgrind.begin(*pid))?;
        run_from(rounds.count).await?;
        let mut counts = Counts::default();
        self.pids.iter().try_for_each(|pid| self.callgrind.end(*pid, &mut counts))?;

        let totals = [counts.instructions, counts.allocations, counts.system_calls];
        Ok(totals.map(|total| total as f64 / (rounds.count * rounds.requests_each) as f64))
    }
}

/// Sends all calls in one write, and waits until they have succeeded.
async fn call_together(connection: &mut Connection, bodies: Vec<Bytes>) -> Result<(), String> {
    bodies.iter().try_for_each(|body| connection.call(0, body))?;
    let mut open = bodies.len();
    poll_fn(|context| {
        while open > 0 {
            connection.poll_write(context)?;
            ready!(connection.poll_read(context, |_, received| match received {
                Received::Data(_) => Ok(()),
                Received::End(status) => status.map(|()| open -= 1),
            }))?;
        }
        Poll::Ready(Ok(()))
    })
    .await
}

async fn fetch_floor(address: SocketAddr) -> Result<Floor, String> {
    let (mut sender, connection) = wire::connect(address, None, wire::WINDOW_BYTES).await?;
    tokio::task::spawn_local(connection);
    let mut head = wire::call_head(address, RANGE, None);
    head.headers_mut().insert(FLOOR_HEADER, 1.into());
    let (response, mut request) = sender.send_request(head, false).map_err(|error| error.to_string())?;
    request.send_data(get(0), true).map_err(|error| error.to_string())?;
    let response = response.await.map_err(|error| error.to_string())?;
    let floor = response.headers().get(FLOOR_HEADER).and_then(|floor| Floor::parse(floor.to_str().ok()?));
    floor.ok_or_else(|| "the member gave no floor".to_owned())
}

/// Starts a single member that has all keys.
fn start(callgrind: &Callgrind) -> Result<Server, String> {
    let trial = trial(callgrind);
    let server = trial.start()?;
    fill(&trial, &server)?;
    Ok(server)
}

fn fill(trial: &Trial, server: &Server) -> Result<(), String> {
    let load = requests::put_in_transactions(key, KEYS, RANGE_VALUE_BYTES);
    trial.fill(server, load::Load { connections: 1, streams: 1, ..load })
}

fn trial(callgrind: &Callgrind) -> Trial {
    let mut program = callgrind.program();
    program.arguments.extend(MEMBER_FLAGS.map(str::to_owned));
    program.arguments.push(format!("--backend-batch-limit={KEYS}"));
    Trial { program, folder: callgrind.folder.clone(), time: Duration::ZERO, keys: KEYS, start_line: None }
}

fn block_on(work: impl Future<Output = Result<Costs, String>>) -> Result<Costs, String> {
    LocalSet::new().block_on(&load::runtime()?, work)
}
