//! `kvorum-bench compare --memory-search N`: looks for mixes of loads that get a member killed in a small control
//! group, that are refused, or that make the calls of a quiet client fail.
//!
//! A seed gives a cluster, its keys, its [`Conditions`], and [`MIXES_PER_SEED`] mixes. The last mix deletes everything,
//! and the members are then killed and restarted in the same memory. At last, many users of one role log in.

mod calls;
mod conditions;
mod control_group;
mod fan_out;
pub mod floods;
mod loads;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::join_all;
use kvorum_api::etcdserverpb as pb;
use kvorum_base::random::Random;
use kvorum_testkit::client::{key_range, put};
use kvorum_testkit::process::{Cluster, Program};
use kvorum_testkit::{Client, usage};
use rustix::process::Signal;
use tokio::sync::oneshot;
use tonic::Status;

use self::calls::{pick, unless_full, watch_many_times};
use self::conditions::Conditions;
use self::control_group::ControlGroup;
use self::loads::{Keys, Load};
use crate::histogram::Histogram;
use crate::load::runtime;

const MIXES_PER_SEED: usize = 5;

const FLAGS: [&str; 2] = ["--max-txn-ops=1000", "--bcrypt-cost=4"];

/// How often the quiet client calls, and the memory is measured.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// How many watches the quiet client keeps open. They take more memory than one client of a flood does.
const QUIET_WATCHES: usize = 300;

/// Runs at least `mixes` random combinations of loads against `server`. Fails if the member mishandles one.
pub fn run(server: &Path, first_seed: u64, mixes: usize) -> Result<(), String> {
    let seeds = mixes.div_ceil(MIXES_PER_SEED);
    let mut found = 0;
    for seed in (first_seed..).take(seeds) {
        found += runtime()?.block_on(try_seed(server, seed))?;
    }

    let summary = format!("{found} findings in {seeds} seeds");
    if found > 0 {
        return Err(summary);
    }
    println!("{summary}");
    Ok(())
}

/// Returns the number of findings.
async fn try_seed(server: &Path, seed: u64) -> Result<usize, String> {
    let random = &mut Random::new(seed);
    let mut limits = vec![pick(random, &[256, 256, 256, 512])];
    if random.chance(400) {
        limits.extend([(); 2].map(|()| pick(random, &[256, 512, 1024])));
    }
    let keys = Keys::draw(random);
    let conditions = Conditions::draw(seed);
    println!("seed {seed}: members with {limits:?} MiB, {keys:?}, {conditions:?}");

    let groups = limits.iter().enumerate().map(|(number, limit)| ControlGroup::new(number, *limit));
    let groups = groups.collect::<Result<Vec<_>, _>>()?;
    let program = Program::new("m", server);
    let mut cluster = Cluster::prepare_all(&vec![&program; limits.len()], Vec::new());
    let routes = conditions.apply(&mut cluster.members, &FLAGS.map(str::to_owned))?;
    groups.iter().zip(&mut cluster.members).for_each(|(group, member)| group.confine(member, server));
    cluster.start_together()?;

    // The first filling leaves some room, so that the following writes are not all refused.
    let mut mixes = vec![vec![Load::Fill { percent: pick(random, &[10, 50, 85, 95]) }]];
    mixes.extend((2..MIXES_PER_SEED).map(|_| Vec::from_iter((0..random.between(1, 3)).map(|_| Load::draw(random)))));
    mixes[MIXES_PER_SEED - 2].push(Load::Fill { percent: 200 });
    mixes.push(vec![Load::DeleteAll { watchers: pick(random, &[0, 1, 50]) }, Load::draw(random)]);

    let mut found = 0;
    for mix in mixes {
        let placed = Vec::from_iter(mix.into_iter().map(|load| (load, random.below(limits.len() as u64) as usize)));
        let paused = if random.chance(300) { idle_follower(&cluster, &placed).await } else { None };
        if let Some(paused) = paused {
            println!("  member {paused} is paused");
            cluster.members[paused].signal(Signal::STOP);
        }
        found += try_mix(&cluster, &routes.urls, keys, &placed).await.findings;
        if let Some(paused) = paused {
            cluster.members[paused].signal(Signal::CONT);
            if cluster.members[paused].is_running() {
                let catch_up = [(Load::CatchUp { member: paused }, placed[0].1)];
                found += try_mix(&cluster, &routes.urls, keys, &catch_up).await.findings;
            }
        }

        if has_lost_member(&mut cluster) {
            return Ok(found + 1);
        }
    }

    cluster.members.iter_mut().for_each(|member| member.kill());
    if let Err(error) = cluster.start_together() {
        println!("  FINDING: no restart: {}", error.lines().next().unwrap_or_default());
        return Ok(found + 1);
    }
    found += try_mix(&cluster, &routes.urls, keys, &[(Load::Recover, 0)]).await.findings;

    // Authentication would shut out the other loads and the quiet client.
    let users = if random.chance(50) { 50_000 } else { 1_000 };
    let began = Instant::now();
    if let Err(status) = fan_out::serve_users_of_one_role(cluster.members[0].url(), users).await {
        println!("  FINDING: {users} users of one role got {:?}", status.message());
        found += 1;
    }
    println!("  {users} users of one role: {:.0?}", began.elapsed());
    Ok(found + usize::from(has_lost_member(&mut cluster)))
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
    findings: usize,
    /// The p99 latencies of the quiet client's reads and writes, unless one has failed.
    quiet_latencies: Option<[Duration; 2]>,
}

/// Runs loads, each at its member, beside a quiet client. `routes` has the URL at which clients reach each member.
async fn try_mix(cluster: &Cluster, routes: &[String], keys: Keys, mix: &[(Load, usize)]) -> Outcome {
    let began = Instant::now();
    let urls = cluster.urls();
    let is_over = Arc::new(AtomicBool::new(false));
    let (is_connected, connected) = oneshot::channel();
    let loads = async {
        connected.await.ok();
        // A filling is no flood, and would only take longer from far away.
        let urls_of = |load: &Load| if matches!(load, Load::Fill { .. }) { &urls[..] } else { routes };
        let results = join_all(mix.iter().map(|(load, member)| load.run(urls_of(load), *member, keys))).await;
        is_over.store(true, Ordering::Relaxed);
        results
    };

    // The quiet client has its own thread, so that the load generators do not add to its latency.
    let quiet = call_quietly(routes[mix[0].1].clone(), is_connected, Arc::clone(&is_over));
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
    println!("  {mix:?}: {:.0?}, up to {peaks:?} MiB", began.elapsed());
    let quiet = quiet.expect("no panic");
    let quiet_latencies = quiet.as_ref().ok().copied();
    if let Some([read, write]) = quiet_latencies {
        println!("    p99 of the quiet client: {read:.0?} to read, {write:.0?} to write");
    }

    let names = mix.iter().map(|(load, _)| format!("{load:?}")).chain(["the quiet client".to_owned()]);
    let failures = names
        .zip(results.into_iter().chain([quiet.map(drop)]))
        .filter_map(|(name, result)| Some((name, result.err()?)));
    let found = failures.inspect(|(name, status)| println!("  FINDING: {name} got {:?}", status.message())).count();
    if found > 0 {
        print_last_warnings(cluster);
    }
    Outcome { findings: found, quiet_latencies }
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
