//! The damage trial: damages one place of one member's files, and checks that no client sees it.
//!
//! A trial fills a cluster of one or three members, records its [`contents`], and does one random [`harm`] to a running
//! or a stopped member. From then on, every answer and every backup of that member must be right, or fail. All members
//! have `--auto-repair`, and one that exits is started again, as by systemd. Of three members, all must vote again
//! without a command, and have every write that was acknowledged meanwhile.

mod contents;
pub(crate) mod harm;

use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::client::put;
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS};
use kvorum_testkit::wait::{LONG, try_until};
use kvorum_testkit::{Client, command, http, tools};
use tokio::time::{Instant, sleep, timeout};

use crate::random::Random;
use contents::Contents;
use harm::OlderFiles;

/// The pause between two looks at the damaged member.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long one look, or one write of the load, may take. A member that waits for its repair does not answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// How often a member may exit before it counts as refusing its data.
const EXITS_MAX: usize = 3;

/// How a trial ended in which no client saw the damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The damage hit nothing that is used, or the log made up for it.
    Harmless,
    Rebuilt,
    Replaced,
    /// The only member does not start.
    Refused,
}

/// What went wrong in a trial.
#[derive(Debug)]
pub struct Failure {
    seed: u64,
    size: usize,
    text: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, size, text } = self;
        write!(formatter, "{text}\nrepeat: cargo xtask faults --damages 1 --members {size} --seed {seed}")
    }
}

/// Runs the trial that `seed` chooses, with `size` members. The folders of a failed trial are kept.
pub async fn run(server: &Path, seed: u64, size: usize) -> Result<Outcome, Failure> {
    // Build `kvorumctl` and `kvorumutl` now, so that the build does not use up the member's time to recover.
    drop((tools::kvorumctl(), tools::kvorumutl()));

    let mut random = Random::new(seed);
    let flags = flags(&mut random);
    let mut cluster = Cluster::bootstrap(&vec![&Program::new("kvorum", server); size], &flags).await;

    // The last member is the one that is damaged.
    cluster.move_leader(random.below(size)).await;
    let mut story = String::new();
    let outcome = damage_and_watch(&mut cluster, server, &mut random, &mut story).await;
    outcome.map_err(|text| {
        let kept = std::env::temp_dir().join(format!("kvorum-damage-{size}-{seed}"));
        let victim = cluster.members.last().expect("a member");
        std::fs::remove_dir_all(&kept).ok();
        std::fs::rename(victim.folder().path(), &kept).ok();
        Failure { seed, size, text: format!("{story}: {text}; the member's folder is {}", kept.display()) }
    })
}

fn flags(random: &mut Random) -> Vec<&'static str> {
    let mut flags = vec![
        "--auto-repair",
        "--backend-batch-interval=20ms",
        "--scrub-interval=1ms",
        "--corrupt-check-time=300ms",
        "--bcrypt-cost=4",
        QUICK_ELECTIONS,
    ];
    if random.chance(50) {
        flags.push("--value-budget-bytes=0");
    }
    // Most logs have lost their beginning, and so cannot rebuild the database.
    if random.chance(70) {
        flags.extend(["--wal-segment-bytes=30000", "--snapshot-count=20", "--max-wals=2", "--max-snapshots=2"]);
        flags.push("--snapshot-catchup-entries=10");
    }
    flags
}

/// `story` gets a description of the damage.
async fn damage_and_watch(
    cluster: &mut Cluster,
    server: &Path,
    random: &mut Random,
    story: &mut String,
) -> Result<Outcome, String> {
    let (victim, others) = cluster.members.split_last_mut().expect("a member");
    let data = victim.folder().join("data");
    contents::fill(&victim.client(), random, "early").await;
    let older = OlderFiles::copy(victim)?;
    contents::fill(&victim.client(), random, "late").await;
    let truth = Contents::record(&victim.client()).await?;
    // Members hear with the leader's next ticks how far the others have stored the log.
    sleep(3 * POLL_INTERVAL).await;

    let is_running = random.chance(50);
    if !is_running && random.chance(50) {
        victim.stop();
    } else if !is_running {
        victim.kill();
    }
    let harm = older.harm(&data, random, !is_running && !others.is_empty());
    *story = format!("{harm}, while the member {}", if is_running { "ran" } else { "was stopped" });

    let is_over = AtomicBool::new(false);
    let watch = async {
        let mut watched = watch_victim(victim, server, &truth).await;
        // Only a start reads the whole log and the small files.
        if is_running && watched == Ok(true) {
            victim.kill();
            watched = watch_victim(victim, server, &truth).await;
        }
        is_over.store(true, Ordering::Relaxed);
        watched
    };
    let (serves, acknowledged) = tokio::join!(watch, write_until(others, &is_over));

    let log = victim.log();
    match (serves?, others.is_empty()) {
        (false, true) => return Ok(Outcome::Refused),
        (false, false) => return Err("the member does not return".to_owned()),
        (true, _) => check_cluster(cluster, &truth, &acknowledged).await?,
    }
    let outcomes = [("it replaces itself", Outcome::Replaced), ("rebuilding it from the log", Outcome::Rebuilt)];
    Ok(outcomes.into_iter().find(|(line, _)| log.contains(line)).map_or(Outcome::Harmless, |(_, outcome)| outcome))
}

/// Asks the member again and again, and starts it whenever it is down. Returns true once it has scrubbed its database,
/// and then given all answers and a backup; false if it keeps exiting.
async fn watch_victim(victim: &mut Member, server: &Path, truth: &Contents) -> Result<bool, String> {
    let began = Instant::now();
    let mut starts = 0;
    let mut first_scrubs = None;
    while began.elapsed() < LONG / 3 {
        if !victim.is_running() {
            if starts == EXITS_MAX {
                return Ok(false);
            }
            starts += 1;
            victim.launch()?;
        }

        // A new connection, because the member may have restarted by itself.
        let client = Client::new(victim.url());
        let is_complete = timeout(ANSWER_TIME_MAX, truth.compare(&client)).await.unwrap_or(Ok(false))?;
        let scrubs = if is_complete { scrubs(victim).await } else { None };
        let is_first = first_scrubs.is_none();
        first_scrubs = first_scrubs.or(scrubs).filter(|first| scrubs >= Some(*first));
        // The scrub that was under way at the first look may have passed the place before it was damaged.
        let is_scrubbed = first_scrubs.zip(scrubs).is_some_and(|(first, now)| now >= first + 2.0);

        let wants_backup = is_complete && (is_first || is_scrubbed);
        if wants_backup && check_backup(victim, server, truth).await? && is_scrubbed {
            return Ok(true);
        }
        sleep(POLL_INTERVAL).await;
    }
    Err("the member neither serves nor exits".to_owned())
}

/// How many scrubs of this run have found nothing; `None` if the member does not tell.
async fn scrubs(member: &Member) -> Option<f64> {
    let url = member.url().to_owned();
    let read = move || std::io::read_to_string(http::try_begin(&url, "GET", "/metrics", "").ok()?.1).ok();
    let page = tokio::task::spawn_blocking(read).await.expect("no panic")?;
    http::metric_in(&page, "kvorum_database_scrubs_total")
}

/// Saves a backup of the member, and compares what a member that is restored from it serves. Returns false if the
/// backup fails.
async fn check_backup(victim: &Member, server: &Path, truth: &Contents) -> Result<bool, String> {
    let mut restored = Member::prepare(server, &[]);
    let file = restored.folder().file("backup.db");
    let mut save = command::kvorumctl_with_default_timeouts();
    save.args(["--endpoints", victim.url(), "snapshot", "save", &file]);
    command::finish_in_background(save).await;
    if !Path::new(&file).exists() {
        return Ok(false);
    }

    let mut restore = command::kvorumutl();
    restore.args(["snapshot", "restore", &file, "--keep-revisions", "--data-dir", &restored.folder().file("data")]);
    command::finish_in_background(restore).await;
    let started = tokio::task::spawn_blocking(move || restored.restart().map(|_| restored));
    let restored = started.await.expect("no panic")?;
    match truth.compare(&restored.client()).await {
        Ok(true) => Ok(true),
        Ok(false) => Err("a member that was restored from its backup fails".to_owned()),
        Err(wrong) => Err(format!("wrong backup: {wrong}")),
    }
}

/// Writes through the healthy members until `is_over`. Returns the keys of the writes that were acknowledged.
async fn write_until(members: &[Member], is_over: &AtomicBool) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for (number, member) in members.iter().cycle().enumerate().take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let key = format!("load/{number}");
        if matches!(timeout(ANSWER_TIME_MAX, member.client().try_put(put(&key, ""))).await, Ok(Ok(_))) {
            acknowledged.push(key);
        }
        sleep(POLL_INTERVAL / 5).await;
    }
    acknowledged
}

/// Checks that all members vote, have all data, and have raised no alarm.
async fn check_cluster(cluster: &Cluster, truth: &Contents, acknowledged: &[String]) -> Result<(), String> {
    for member in &cluster.members {
        let client = Client::new(member.url());
        let load = pb::RangeRequest { key: "load/".into(), range_end: "load0".into(), ..pb::RangeRequest::default() };
        let (load, alarms, members) = try_until("the member answers", LONG, async || {
            let load = client.kv().range(load.clone()).await?.into_inner().kvs;
            let alarms = client.maintenance().alarm(pb::AlarmRequest::default()).await?.into_inner().alarms;
            let members = client.cluster().member_list(pb::MemberListRequest { linearizable: true }).await?;
            Ok::<_, tonic::Status>((load, alarms, members.into_inner().members))
        })
        .await?;

        truth.compare(&client).await?;
        if let Some(lost) = acknowledged.iter().find(|key| load.iter().all(|found| found.key != key.as_bytes())) {
            return Err(format!("{} lacks the acknowledged write {lost}", member.name));
        }
        if !alarms.is_empty() || members.len() != cluster.members.len() || members.iter().any(|one| one.is_learner) {
            return Err(format!("the alarms are {alarms:?}, and the members {members:?}"));
        }
    }
    Ok(())
}
