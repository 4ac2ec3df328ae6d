//! Shared by the cases with large stores: a new member, and a restart with an empty page cache.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvorum_api::etcdserverpb::{DeleteRangeRequest, MemberAddRequest, StatusRequest, StatusResponse};
use kvorum_testkit::process::initial_cluster;
use kvorum_testkit::{http, usage};
use prost::Message;

use crate::figures::{Figure, Row};
use crate::requests::{DELETE_RANGE, MEMBER_ADD, STATUS};
use crate::server::Server;
use crate::trial::Trial;
use crate::{metrics, wire};

/// How long a member may take to get all data, or to read them.
pub const RECOVERY_TIME_MAX: Duration = Duration::from_secs(900);

/// Interval between checks of the new member's progress.
const JOIN_CHECK: Duration = Duration::from_millis(100);

/// Adds a learner, and waits until it has applied what the leader had at the previous check. Returns the learner too:
/// its end should not be measured.
pub fn join(trial: &Trial, server: &Server, label: String) -> Result<(Row, Server), String> {
    let mut joining = Server::prepare(&trial.program, &trial.folder)?;
    joining.member.name = "joining".to_owned();
    joining.member.set_initial_cluster(initial_cluster([&server.member, &joining.member]), true);
    let add = MemberAddRequest { peer_urls: vec![joining.member.peer_url().to_owned()], is_learner: true };
    trial.call(server, MEMBER_ADD, wire::frame(&add))?;
    let started = Instant::now();
    let folder = joining.member.folder().path().to_owned();
    let peak_bytes = std::thread::scope(|scope| {
        let catching_up = scope.spawn(|| catch_up(trial, server, &mut joining));
        let mut peak_bytes = 0;
        while !catching_up.is_finished() {
            peak_bytes = files(&folder).iter().map(|(bytes, _)| bytes).sum::<u64>().max(peak_bytes);
            add_idle_entry(trial, server);
            std::thread::sleep(JOIN_CHECK);
        }
        catching_up.join().map_err(|_| "a thread panicked".to_owned())?.map(|()| peak_bytes)
    })?;
    let took = started.elapsed();
    let page = http::get(server.member.url(), "/metrics").1;
    let count = |outcome| metrics::sum(&page, &format!("etcd_network_snapshot_send_{outcome}")).unwrap_or(0.0);
    let row = Row::new(label)
        .with(Figure::UntilFinished, took.as_secs_f64())
        .with(Figure::Transfers, count("success") + count("failures"))
        .with(Figure::FileSize, file_bytes(trial, &joining)?)
        .with(Figure::PeakDisk, peak_bytes as f64);
    Ok((with_memory(row, &joining)?, joining))
}

/// Adds a raft entry that changes no key. A new member of etcd needs an entry after its snapshot to become ready.
/// Otherwise it keeps failing to publish its client URLs, with "too many requests".
fn add_idle_entry(trial: &Trial, server: &Server) {
    let delete = DeleteRangeRequest { key: "absent".into(), ..Default::default() };
    // An overloaded server may refuse the call, but then other writes add entries.
    drop(trial.call(server, DELETE_RANGE, wire::frame(&delete)));
}

fn catch_up(trial: &Trial, server: &Server, joining: &mut Server) -> Result<(), String> {
    let started = Instant::now();
    joining.resume_within(RECOVERY_TIME_MAX)?;
    while started.elapsed() < RECOVERY_TIME_MAX {
        let goal = status(trial, server)?.raft_index;
        std::thread::sleep(JOIN_CHECK);
        if status(trial, joining)?.raft_applied_index >= goal {
            return Ok(());
        }
    }
    Err(format!("the new member does not have all data after {} s", RECOVERY_TIME_MAX.as_secs()))
}

/// Kills the server, and compares its start with one read of its largest file, both from the disk.
pub fn restart_cold(server: &mut Server, label: String) -> Result<Row, String> {
    server.kill();
    let files = files(server.member.folder().path());
    let (_, database) = files.iter().max().ok_or("the member has no files")?;
    let evict_all = || files.iter().try_for_each(|(_, path)| evict(path)).map_err(|error| error.to_string());
    evict_all()?;
    let read = time_to_read(database).map_err(|error| error.to_string())?;
    evict_all()?;
    let until_ready = server.resume_within(RECOVERY_TIME_MAX)?;
    let row = Row::new(label)
        .with(Figure::UntilReady, until_ready.as_secs_f64())
        .with(Figure::OverOneRead, until_ready.div_duration_f64(read));
    with_memory(row, server)
}

pub fn with_memory(row: Row, server: &Server) -> Result<Row, String> {
    let memory = usage::memory(server.pid())?;
    Ok(row
        .with(Figure::PeakMemory, memory.peak_bytes as f64)
        .with(Figure::ResidentMemory, memory.resident_bytes as f64)
        .with(Figure::AnonymousMemory, memory.anonymous_bytes as f64))
}

pub fn status(trial: &Trial, server: &Server) -> Result<StatusResponse, String> {
    let reply = trial.call(server, STATUS, wire::frame(&StatusRequest::default()))?;
    StatusResponse::decode(reply).map_err(|error| format!("StatusResponse: {error}"))
}

/// The size of the database file. etcd reports it as `dbSize`.
pub fn file_bytes(trial: &Trial, server: &Server) -> Result<f64, String> {
    match http::metric(server.member.url(), "kvorum_db_file_size_bytes") {
        Some(bytes) => Ok(bytes),
        None => Ok(status(trial, server)?.db_size as f64),
    }
}

/// All files below a folder, with the space that each takes. A running member may remove some meanwhile.
fn files(folder: &Path) -> Vec<(u64, PathBuf)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => found.extend(files(&entry.path())),
            Ok(metadata) => found.push((metadata.blocks() * 512, entry.path())),
            Err(_) => {}
        }
    }
    found
}

/// Removes a file from the page cache.
#[cfg(target_os = "linux")]
fn evict(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    file.sync_all()?;
    Ok(rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?)
}

#[cfg(not(target_os = "linux"))]
fn evict(_: &Path) -> io::Result<()> {
    Err(io::Error::other("only Linux can empty the page cache of a file"))
}

fn time_to_read(path: &Path) -> io::Result<Duration> {
    let began = Instant::now();
    let mut file = File::open(path)?;
    let mut buffer = vec![0; 1 << 20];
    while file.read(&mut buffer)? > 0 {}
    Ok(began.elapsed())
}
