//! What backups cost, and how long a restore takes. A server with `--with archive` uses its archive, any other
//! snapshots. `etcdutl` and `kvorumutl` must be in the folder of their server's program.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use kvorum_testkit::usage;
use prost::Message;

use super::{Case, beside, large, ordinary_day};
use crate::extras::{self, Extras};
use crate::figures::{Figure, Row};
use crate::json::JsonClient;
use crate::requests::{self, SNAPSHOT};
use crate::server::{Program, Server};
use crate::streams::Channel;
use crate::trial::{self, PREPARATION_TIME_MAX, Trial};
use crate::{metrics, paced, wire};

const SNAPSHOTS_PER_DAY: f64 = 24.0;
const SECONDS_PER_DAY: f64 = 86_400.0;
const NAME: &str = "backup/";
const ARCHIVE_CHECK: Duration = Duration::from_millis(50);
const ARCHIVING_TIME_MAX: Duration = Duration::from_secs(120);
const MEMORY_CHECK: Duration = Duration::from_millis(5);

pub const DAY: Case = Case {
    name: "backup-day",
    about: "a day's backups of 5,000 keys of 1 KiB, at 10 puts a second",
    floor: false,
    run: day,
};

/// An eighth of `--keys` values: 5 GB with `--keys 10000000`.
pub const RESTORE: Case = Case { name: "restore", about: "restore 0.5 GB from a backup", floor: false, run: restore };

/// Extrapolates from the time of the trial, which is too short for the archive's merges and full copies.
fn day(trial: &Trial) -> Result<Vec<Row>, String> {
    use ordinary_day::{KEYS, NAME, PUTS_PER_SECOND, VALUE_BYTES};
    let server = trial.start()?;
    trial.fill(&server, requests::fill(NAME, KEYS, VALUE_BYTES))?;
    let (bytes, requests) = if trial.program.extras.archive {
        wait_for_archive(trial, &server)?;
        let counters = || -> Result<(f64, f64), String> {
            Ok((
                metric(&server, "kvorum_archive_written_bytes_total")?,
                metric(&server, "kvorum_archive_requests_total")?,
            ))
        };
        let control = Arc::default();
        let puts = paced::spawn_at(&server, &control, PUTS_PER_SECOND, NAME, KEYS, VALUE_BYTES);
        let (measured, (before, after)) = trial.record_while(&server, &control, vec![puts], || {
            let before = counters()?;
            control.wait(trial.time)?;
            Ok((before, counters()?))
        })?;
        let periods = SECONDS_PER_DAY / measured.elapsed().as_secs_f64();
        ((after.0 - before.0) * periods, (after.1 - before.1) * periods)
    } else {
        let snapshot = save_snapshot(&server)?.metadata().map_err(|error| error.to_string())?;
        (snapshot.len() as f64 * SNAPSHOTS_PER_DAY, SNAPSHOTS_PER_DAY)
    };
    Ok(vec![Row::new(DAY.about).with(Figure::Written, bytes).with(Figure::Requests, requests)])
}

fn restore(trial: &Trial) -> Result<Vec<Row>, String> {
    let keys = trial.keys.div_ceil(8);
    let mut server = trial.start()?;
    trial.fill(&server, requests::fill_in_transactions(NAME, keys, large::VALUE_BYTES))?;
    let tool = if trial.program.name == "etcd" { "etcdutl" } else { "kvorumutl" };
    let mut command = Command::new(trial.program.path.with_file_name(tool));
    command.args(["snapshot", "restore"]);
    if trial.program.extras.archive {
        wait_for_archive(trial, &server)?;
        command.args([&extras::archive_flag(server.member.folder()), "--at=latest"]);
    } else {
        command.arg(save_snapshot(&server)?);
    }
    server.kill();
    // The restore's syncs must not wait for the backup's pages.
    rustix::fs::syncfs(File::open(&trial.folder).map_err(|error| error.to_string())?)
        .map_err(|error| error.to_string())?;

    let mut restored = Server::prepare(&Program { extras: Extras::default(), ..trial.program.clone() }, &trial.folder)?;
    let member = &restored.member;
    let url = restored.member.peer_url();
    command.args(["--data-dir", &member.folder().file("data"), "--name", &member.name]);
    command.args(["--initial-advertise-peer-urls", url, "--initial-cluster", &format!("{}={url}", member.name)]);
    let label =
        format!("restore {keys} values of 3,900 B ({:.2} GB)", (keys as usize * large::VALUE_BYTES) as f64 / 1e9);
    let began = Instant::now();
    let row = run_tool(Row::new(label), &mut command, member.folder().join("restore.log"))?;
    restored.resume_within(PREPARATION_TIME_MAX)?;
    match trial.count(&restored, NAME)? {
        (found, _) if found == keys => Ok(vec![row.with(Figure::UntilAnswer, began.elapsed().as_secs_f64())]),
        (found, _) => Err(format!("{found} of {keys} keys after the restore")),
    }
}

/// Adds the time and the memory that a program takes. The peak that `wait4` reports would include this process's.
fn run_tool(mut row: Row, command: &mut Command, log: PathBuf) -> Result<Row, String> {
    let errors = File::create(&log).map_err(|error| error.to_string())?;
    let began = Instant::now();
    let mut anonymous_bytes = 0;
    let mut child =
        command.stdout(Stdio::null()).stderr(errors).spawn().map_err(|error| format!("{command:?}: {error}"))?;
    loop {
        if let Ok(memory) = usage::memory(child.id()) {
            anonymous_bytes = memory.anonymous_bytes.max(anonymous_bytes);
            row = row
                .with(Figure::PeakMemory, memory.peak_bytes as f64)
                .with(Figure::AnonymousMemory, anonymous_bytes as f64);
        }
        match child.try_wait().map_err(|error| error.to_string())? {
            None => std::thread::sleep(MEMORY_CHECK),
            Some(status) if status.success() => {
                return Ok(row.with(Figure::UntilFinished, began.elapsed().as_secs_f64()));
            }
            Some(status) => {
                return Err(format!("{command:?}: {status}: {}", std::fs::read_to_string(log).unwrap_or_default()));
            }
        }
    }
}

fn save_snapshot(server: &Server) -> Result<PathBuf, String> {
    let address = server.address();
    let path = server.member.folder().join("snapshot.db");
    trial::run_task(move || async move {
        let mut file = File::create(&path).map_err(|error| error.to_string())?;
        let mut stream = Channel::open(address).await?.duplex(SNAPSHOT).await?;
        stream.send_last(wire::frame(&SnapshotRequest {}))?;
        while let Some(reply) = stream.next().await? {
            let reply = SnapshotResponse::decode(reply).map_err(|error| format!("SnapshotResponse: {error}"))?;
            file.write_all(&reply.blob).map_err(|error| error.to_string())?;
        }
        Ok(path)
    })
}

fn wait_for_archive(trial: &Trial, server: &Server) -> Result<(), String> {
    let revision = beside::revision(trial, server)?;
    let began = Instant::now();
    while metric(server, "kvorum_archive_revision")? < revision as f64 {
        if began.elapsed() > ARCHIVING_TIME_MAX {
            return Err(format!("the archive lacks revision {revision} after {ARCHIVING_TIME_MAX:?}"));
        }
        std::thread::sleep(ARCHIVE_CHECK);
    }
    Ok(())
}

fn metric(server: &Server, name: &str) -> Result<f64, String> {
    let address = server.address();
    let text = trial::run_task(move || async move { JsonClient::open(address).await?.get("/metrics").await })?;
    metrics::sum(&String::from_utf8_lossy(&text), name)
}
