//! Measures the reserves that the operating system limits: disks, memory, descriptors and threads. Any of this may wait
//! for a disk. What cannot be measured is reported as unchecked.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kvorum_api::kvorumpb::Reserve;
use kvorum_api::kvorumpb::reserve::Kind;
use rustix::process::{Resource, getrlimit};

use super::Measured;
use super::reserves::{left, reserve};

/// A tenth of these should be left, but large disks and machines are not short of anything with this much.
const DISK_MARGIN_BYTES: i64 = 2_000_000_000;
const INODE_MARGIN: i64 = 10_000;
const MACHINE_MEMORY_MARGIN_BYTES: i64 = 256_000_000;
const OWN_MEMORY_MARGIN_BYTES: i64 = 1_000_000_000;

/// A folder or file to which the member writes.
pub struct Place {
    /// The flag that sets it.
    pub name: &'static str,
    pub path: PathBuf,
    /// What the member may write there at any time, such as the next segment of the log.
    pub needed_bytes: u64,
}

/// What to measure.
pub struct System {
    /// A file system is named after the first place on it.
    pub places: Vec<Place>,
    /// `/proc`
    pub processes: PathBuf,
    /// The folders of the process's cgroups, and of those above them.
    pub control_groups: Vec<PathBuf>,
}

impl System {
    pub fn measure(&self) -> Measured {
        let mut measured = self.disks();
        let own = self.processes.join("self");
        let status = fs::read_to_string(own.join("status")).unwrap_or_default();
        let limited = |kind, name, used: Option<u64>, resource| {
            Some(reserve(kind, name, used?, getrlimit(resource).current.unwrap_or(u64::MAX)))
        };
        let heap = limited(Kind::Memory, "ulimit -d", kilobytes(&status, "RssAnon:"), Resource::Data);
        let sources = [
            (self.machine_memory(), "the machine's memory"),
            (heap.map(|heap| with_margin(heap, OWN_MEMORY_MARGIN_BYTES)), "the memory of the process"),
            (
                limited(Kind::Descriptors, "ulimit -n", open_files(&own), Resource::Nofile).map(beside_connections),
                "file descriptors",
            ),
            (limited(Kind::Threads, "ulimit -u", field(&status, "Threads:"), Resource::Nproc), "threads"),
        ];
        for (source, what) in sources {
            match source {
                Some(reserve) if reserve.limit == i64::MAX => {}
                Some(reserve) => measured.reserves.push(reserve),
                None => measured.unchecked.push(format!("{what}: {} does not tell", self.processes.display())),
            }
        }
        if self.control_groups.is_empty() {
            measured.unchecked.push("the limits of its control group: none is mounted".to_owned());
        }
        for measure in [group_memory, group_threads] {
            measured.reserves.extend(self.control_groups.iter().filter_map(|folder| measure(folder)).min_by_key(left));
        }
        measured
    }

    fn disks(&self) -> Measured {
        let mut measured = Measured::default();
        let mut disks: Vec<(u64, &Place, u64, rustix::fs::StatVfs)> = Vec::new();
        for place in &self.places {
            match file_system(&place.path) {
                Ok(None) => {}
                Ok(Some((device, volume))) => match disks.iter_mut().find(|(known, ..)| *known == device) {
                    Some((_, _, needed, _)) => *needed = place.needed_bytes.max(*needed),
                    None => disks.push((device, place, place.needed_bytes, volume)),
                },
                Err(error) => measured.unchecked.push(format!("the disk of {}: {error}", place.name)),
            }
        }
        for (_, place, needed, volume) in disks {
            // As `df` counts: what only root may use belongs to neither.
            let bytes = |blocks: u64| blocks.saturating_mul(volume.f_frsize);
            let used = bytes(volume.f_blocks.saturating_sub(volume.f_bfree));
            let space = disk_space(place.name, used, bytes(volume.f_bavail), needed);
            let inodes =
                reserve(Kind::Inodes, place.name, volume.f_files.saturating_sub(volume.f_ffree), volume.f_files);
            // A file system without a limit reports 0.
            let limited = [space, with_margin(inodes, INODE_MARGIN)].into_iter().filter(|reserve| reserve.limit > 0);
            measured
                .reserves
                .extend(limited.map(|reserve| Reserve { detail: place.path.display().to_string(), ..reserve }));
        }
        measured
    }

    fn machine_memory(&self) -> Option<Reserve> {
        let text = fs::read_to_string(self.processes.join("meminfo")).ok()?;
        let total = kilobytes(&text, "MemTotal:")?;
        let available = kilobytes(&text, "MemAvailable:")?;
        let memory = reserve(Kind::Memory, "machine", total.saturating_sub(available), total);
        Some(with_margin(memory, MACHINE_MEMORY_MARGIN_BYTES))
    }
}

/// A disk is also low with less than `needed`, and with less than a hundredth however large it is.
pub fn disk_space(name: &str, used: u64, free: u64, needed: u64) -> Reserve {
    let space = with_margin(reserve(Kind::DiskSpace, name, used, used.saturating_add(free)), DISK_MARGIN_BYTES);
    Reserve { margin: space.margin.max(space.limit / 100).max(i64::try_from(needed).unwrap_or(i64::MAX)), ..space }
}

fn with_margin(reserve: Reserve, margin_max: i64) -> Reserve {
    Reserve { margin: (reserve.limit / 10).min(margin_max), ..reserve }
}

/// Connections have limits of their own, which leave more descriptors than this. So only something else can make them
/// low.
fn beside_connections(descriptors: Reserve) -> Reserve {
    with_margin(descriptors, 64)
}

/// The device and the state of the file system of a path that need not exist. `None` for a pipe or a terminal.
fn file_system(path: &Path) -> io::Result<Option<(u64, rustix::fs::StatVfs)>> {
    let existing = path.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    let metadata = existing.metadata()?;
    if !metadata.is_dir() && !metadata.is_file() {
        return Ok(None);
    }
    Ok(Some((metadata.dev(), rustix::fs::statvfs(existing)?)))
}

fn open_files(process: &Path) -> Option<u64> {
    let folder = process.join("fd");
    // From Linux 6.2 on, the size is their number, which saves listing them.
    match folder.metadata().ok()?.len() {
        0 => Some(fs::read_dir(folder).ok()?.count() as u64),
        count => Some(count),
    }
}

/// Counts only what the system cannot drop: the cache of files, which includes the database, fills any limit.
fn group_memory(folder: &Path) -> Option<Reserve> {
    let limits = ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|name| number(&folder.join(name)));
    let statistics = fs::read_to_string(folder.join("memory.stat")).ok()?;
    let inherited = field(&statistics, "hierarchical_memory_limit");
    // Version 1 writes a huge number for no limit.
    let limit = limits.into_iter().chain([inherited]).flatten().min().filter(|limit| *limit < 1 << 60)?;
    let kept = ["anon", "shmem", "slab_unreclaimable", "sock", "total_rss", "total_shmem"];
    let kept = if field(&statistics, "total_rss").is_some() { &kept[4..] } else { &kept[..4] };
    let used = kept.iter().filter_map(|name| field(&statistics, name)).sum();
    Some(with_margin(reserve(Kind::Memory, "control group", used, limit), OWN_MEMORY_MARGIN_BYTES))
}

fn group_threads(folder: &Path) -> Option<Reserve> {
    let limit = number(&folder.join("pids.max"))?;
    Some(reserve(Kind::Threads, "control group", number(&folder.join("pids.current"))?, limit))
}

fn number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// The number after the word with which a line begins.
fn field(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| if words.next()? == name { words.next()?.parse().ok() } else { None })
}

fn kilobytes(text: &str, name: &str) -> Option<u64> {
    field(text, name)?.checked_mul(1024)
}
