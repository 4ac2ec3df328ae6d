//! `kvorum-bench compare --memory-search N`: looks for mixes of loads that get a member killed in a small control
//! group, that are refused, or that make the calls of a quiet client fail.
//!
//! Each seed gives a [`Scenario`].

mod calls;
mod conditions;
mod control_group;
mod fan_out;
pub mod floods;
mod loads;
mod scenario;
mod web_sockets;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::join_all;
use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::client::{key_range, put};
use kvorum_testkit::process::{Cluster, Program};
use kvorum_testkit::{Client, usage};
use rustix::process::Signal;
use tokio::sync::oneshot;
use tonic::Status;

use self::calls::{unless_full, watch_many_times};
use self::control_group::ControlGroup;
use self::loads::{Keys, Load};
use self::scenario::{MIXES_PER_SEED, Mix, Scenario};
use crate::histogram::Histogram;
use crate::load::runtime;

const FLAGS: [&str; 2] = ["--max-txn-ops=1000", "--bcrypt-cost=4"];

/// How often the quiet client calls, and the memory is measured.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// How many watches the quiet client keeps open. They take more memory than one client of a flood does.
const QUIET_WATCHES: usize = 300;

/// Runs at least `mixes` random mixes of loads against `kvorum`. Fails if a member ends, or a client gets an error.
///
/// With `etcd`, the error of a load is excused if etcd does not serve that load either, with the same keys in the same
/// memory. The summary tells whether etcd has failed that very load, or had been killed before.
pub fn run(kvorum: &Path, etcd: Option<&Path>, first_seed: u64, mixes: usize) -> Result<(), String> {
    let seeds = mixes.div_ceil(MIXES_PER_SEED);
    let (mut found, mut shared, mut out_of_reach) = (0, 0, 0);
    for seed in (first_seed..).take(seeds) {
        let mut scenario = Scenario::draw(seed);
        println!("seed {seed}: {scenario}");
        let own = runtime()?.block_on(try_scenario(Server::Kvorum(kvorum), &mut scenario))?;

        let mut of_etcd = Failures::default();
        let is_of_load = |(_, victim): &&(usize, Victim)| *victim != Victim::Other;
        if let (Some(etcd), Some((last_mix, _))) = (etcd, own.errors.iter().rfind(is_of_load)) {
            println!("seed {seed} on etcd:");
            scenario.mixes.truncate(last_mix + 1);
            of_etcd = runtime()?.block_on(try_scenario(Server::Etcd(etcd), &mut scenario))?;
        }

        found += usize::from(own.lost_member_in.is_some());
        for error in &own.errors {
            match is_of_load(&error) {
                true if of_etcd.errors.contains(error) => shared += 1,
                true if of_etcd.lost_member_in.is_some_and(|mix| mix <= error.0) => out_of_reach += 1,
                _ => found += 1,
            }
        }
    }

    let mut summary = format!("{found} findings in {seeds} seeds");
    if etcd.is_some() {
        summary += &format!("; {shared} errors that etcd has too, and {out_of_reach} by which etcd had been killed");
    }
    if found > 0 {
        return Err(summary);
    }
    println!("{summary}");
    Ok(())
}

#[derive(Clone, Copy)]
pub enum Server<'a> {
    Kvorum(&'a Path),
    Etcd(&'a Path),
}

/// What went wrong, with the places of the mixes in their scenario.
#[derive(Default)]
struct Failures {
    errors: Vec<(usize, Victim)>,
    /// A member ended, so that no further mix ran.
    lost_member_in: Option<usize>,
}

/// Who has got an error.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Victim {
    /// The load at this place in its mix.
    Load(usize),
    /// The quiet client, or a step that runs alone, such as a restart. Nothing excuses their errors.
    Other,
}

/// Runs a scenario on a new cluster. Afterwards, each filling of the scenario is limited to what it has added.
async fn try_scenario(server: Server<'_>, scenario: &mut Scenario) -> Result<Failures, String> {
    let (Server::Kvorum(path) | Server::Etcd(path)) = server;
    let Scenario { limits_mib, keys, conditions, mixes } = scenario;
    let groups = limits_mib.iter().enumerate().map(|(number, limit)| ControlGroup::new(number, *limit));
    let groups = groups.collect::<Result<Vec<_>, _>>()?;
    let program = Program::new("m", path);
    let mut cluster = Cluster::prepare_all(&vec![&program; groups.len()], Vec::new());
    let routes = conditions.apply(server, &mut cluster.members, &FLAGS.map(str::to_owned))?;
    groups.iter().zip(&mut cluster.members).for_each(|(group, member)| group.confine(member, server));
    cluster.start_together()?;

    let mut failures = Failures::default();
    for (place, mix) in mixes.iter_mut().enumerate() {
        let victims = match mix {
            Mix::Loads { loads, pauses_follower } => {
                try_loads(&mut cluster, &routes.urls, *keys, loads, *pauses_follower).await
            }
            Mix::Restart => try_restart(&mut cluster, &routes.urls, *keys).await,
            Mix::Users(users) => try_users(&cluster, *users).await,
        };
        failures.errors.extend(victims.into_iter().map(|victim| (place, victim)));
        if has_lost_member(&mut cluster) {
            failures.lost_member_in = Some(place);
            break;
        }
    }
    Ok(failures)
}

async fn try_loads(
    cluster: &mut Cluster,
    routes: &[String],
    keys: Keys,
    loads: &mut [(Load, usize)],
    pauses_follower: bool,
) -> Vec<Victim> {
    let paused = if pauses_follower { idle_follower(cluster, loads).await } else { None };
    let Some(paused) = paused else { return try_mix(cluster, routes, keys, loads).await.victims };

    println!("  member {paused} is paused");
    cluster.members[paused].signal(Signal::STOP);
    let mut victims = try_mix(cluster, routes, keys, loads).await.victims;
    cluster.members[paused].signal(Signal::CONT);
    if cluster.members[paused].is_running() {
        victims.extend(try_alone(cluster, routes, keys, (Load::CatchUp { member: paused }, loads[0].1)).await);
    }
    victims
}

async fn try_alone(cluster: &Cluster, routes: &[String], keys: Keys, step: (Load, usize)) -> Vec<Victim> {
    vec![Victim::Other; try_mix(cluster, routes, keys, &mut [step]).await.victims.len()]
}

async fn try_restart(cluster: &mut Cluster, routes: &[String], keys: Keys) -> Vec<Victim> {
    cluster.members.iter_mut().for_each(|member| member.kill());
    if let Err(error) = cluster.start_together() {
        println!("  FINDING: no restart: {}", error.lines().next().unwrap_or_default());
        return vec![Victim::Other];
    }
    try_alone(cluster, routes, keys, (Load::Recover, 0)).await
}

async fn try_users(cluster: &Cluster, users: usize) -> Vec<Victim> {
    let began = Instant::now();
    let served = fan_out::serve_users_of_one_role(cluster.members[0].url(), users).await;
    println!("  {users} users of one role: {:.0?}", began.elapsed());
    let Err(status) = served else { return Vec::new() };
    println!("  FINDING: {users} users of one role got {:?}", status.message());
    print_last_warnings(cluster);
    vec![Victim::Other]
}

fn has_lost_member(cluster: &mut Cluster) -> bool {
    let mut members = cluster.members.iter_mut().enumerate();
    let ended = members.find_map(|(number, member)| Some((number, member.exit_status()?)));
    ended.inspect(|(number, status)| println!("  FINDING: member {number} has ended with {status}")).is_some()
}

/// A follower that none of these loads needs. A filling needs all members, because the smallest must stop it.
async fn idle_follower(cluster: &Cluster, mix: &[(Load, usize)]) -> Option<usize> {
    let leader = cluster.agreed_leader().await.ok()?;
    let is_needed = |member| mix.iter().any(|(load, at)| *at == member || matches!(load, Load::Fill { .. }));
    (0..cluster.size()).find(|member| *member != leader && !is_needed(*member))
}

struct Outcome {
    victims: Vec<Victim>,
    /// The p99 latencies of the quiet client's reads and writes, unless one has failed.
    quiet_latencies: Option<[Duration; 2]>,
}

/// Runs loads, each at its member, beside a quiet client. `routes` has the URL at which clients reach each member.
async fn try_mix(cluster: &Cluster, routes: &[String], keys: Keys, mix: &mut [(Load, usize)]) -> Outcome {
    let began = Instant::now();
    let urls = cluster.urls();
    let is_over = Arc::new(AtomicBool::new(false));
    let (is_connected, connected) = oneshot::channel();
    let (quiet_url, title) = (routes[mix[0].1].clone(), format!("{mix:?}"));
    let loads = async {
        connected.await.ok();
        // Two loads bypass the relay that adds latency and TLS. Filling the store would only take longer through it.
        // WebSockets need HTTP/1.1, but the relay negotiates HTTP/2.
        let is_direct = |load: &Load| matches!(load, Load::Fill { .. } | Load::WebSockets { .. });
        let urls_of = |load: &Load| if is_direct(load) { &urls[..] } else { routes };
        let run = async |(load, member): &mut (Load, usize)| load.run(urls_of(load), *member, keys).await;
        let results = join_all(mix.iter_mut().map(run)).await;
        is_over.store(true, Ordering::Relaxed);
        results
    };

    // The quiet client has its own thread, so that the load generators do not add to its latency.
    let quiet = call_quietly(quiet_url, is_connected, Arc::clone(&is_over));
    let quiet = tokio::task::spawn_blocking(|| runtime().map_err(Status::internal)?.block_on(quiet));

    let mut peaks = vec![0; urls.len()];
    let measuring = async {
        while !is_over.load(Ordering::Relaxed) {
            for (peak, member) in peaks.iter_mut().zip(&cluster.members) {
                *peak = usage::memory(member.process_id()).map_or(0, |memory| memory.anonymous_bytes >> 20).max(*peak);
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    };

    let (results, quiet, ()) = tokio::join!(loads, quiet, measuring);
    println!("  {title}: {:.0?}, up to {peaks:?} MiB", began.elapsed());
    let quiet = quiet.expect("no panic");
    let quiet_latencies = quiet.as_ref().ok().copied();
    if let Some([read, write]) = quiet_latencies {
        println!("    p99 of the quiet client: {read:.0?} to read, {write:.0?} to write");
    }

    let clients = mix.iter().enumerate().map(|(place, (load, _))| (Victim::Load(place), format!("{load:?}")));
    let clients = clients.chain([(Victim::Other, "the quiet client".to_owned())]);
    let mut victims = Vec::new();
    for ((victim, name), result) in clients.zip(results.into_iter().chain([quiet.map(drop)])) {
        if let Err(status) = result {
            println!("  FINDING: {name} got {:?}", status.message());
            victims.push(victim);
        }
    }
    if !victims.is_empty() {
        print_last_warnings(cluster);
    }
    Outcome { victims, quiet_latencies }
}

fn print_last_warnings(cluster: &Cluster) {
    for (number, member) in cluster.members.iter().enumerate() {
        let log = member.log();
        for warning in log.lines().rev().filter(|line| line.contains(r#""level":"warn""#)).take(3) {
            println!("    member {number}: {warning}");
        }
    }
}

/// Connects and watches, and then reads and writes a key every [`SAMPLE_INTERVAL`] until `is_over` is set. Returns the
/// p99 latencies of the reads and the writes.
async fn call_quietly(
    url: String,
    is_connected: oneshot::Sender<()>,
    is_over: Arc<AtomicBool>,
) -> Result<[Duration; 2], Status> {
    let client = Client::new(&url);
    let unchanged = pb::WatchCreateRequest { key: "unchanged".into(), ..Default::default() };
    let (mut watches, accepted) = watch_many_times(client.channel(), unchanged, QUIET_WATCHES).await?;
    if accepted < QUIET_WATCHES {
        return Err(Status::aborted(format!("only {accepted} of {QUIET_WATCHES} watches were accepted")));
    }
    is_connected.send(()).ok();

    let [mut reads, mut writes] = [Histogram::default(), Histogram::default()];
    loop {
        let began = Instant::now();
        client.kv().range(key_range("quiet")).await?;
        reads.record(began.elapsed());

        let began = Instant::now();
        client.try_put(put("quiet/written", "1")).await.map(drop).or_else(unless_full)?;
        writes.record(began.elapsed());

        // The client reconnects by itself, so only its watch stream shows that the member closed the connection.
        if let Some(ended) = watches.message().now_or_never() {
            return Err(Status::aborted(format!("the watches have ended: {ended:?}")));
        }
        if is_over.load(Ordering::Relaxed) {
            return Ok([reads, writes].map(|latencies| latencies.percentile(0.99).expect("a call was recorded")));
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}
