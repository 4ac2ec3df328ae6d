//! A disk whose syncs are slow or stall, for member processes of any program: the kernel holds each `fsync` and
//! `fdatasync` until a thread of the test lets it continue. Other system calls are not delayed, not even writes with
//! `O_DSYNC`. It needs Linux 5.19, but no privileges.

mod seccomp;

use std::fmt;
use std::io;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvorum_base::random::Random;

/// Parts of paths for [`SlowDisk::stall`]: every file, the log's, and those of Kvorum's backend.
pub const ALL_FILES: &str = "";
pub const LOG_FILES: &str = "/member/wal/";
pub const BACKEND_FILES: &str = "/member/backend/";

/// The time that is added to each sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncTime {
    Fixed(Duration),
    /// One sync in 100 takes 5 times as long, and one in 1,000 takes 40 times as long.
    LongTail(Duration),
}

impl SyncTime {
    pub const NONE: SyncTime = SyncTime::Fixed(Duration::ZERO);

    fn draw(self, random: &mut Random) -> Duration {
        match (self, random.below(1_000)) {
            (SyncTime::LongTail(usual), 0) => 40 * usual,
            (SyncTime::LongTail(usual), 1..=10) => 5 * usual,
            (SyncTime::LongTail(usual) | SyncTime::Fixed(usual), _) => usual,
        }
    }
}

impl fmt::Display for SyncTime {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SyncTime::Fixed(time) => write!(formatter, "{time:?}"),
            SyncTime::LongTail(time) => write!(formatter, "{time:?} with a long tail"),
        }
    }
}

/// Controls the syncs of one member, across its restarts. Clones control the same disk.
#[derive(Clone, Debug)]
pub struct SlowDisk(Arc<Mutex<Behaviour>>);

#[derive(Debug)]
struct Behaviour {
    sync_time: SyncTime,
    stalled_files: Option<&'static str>,
    has_stalled_sync: bool,
}

impl SlowDisk {
    /// A disk that adds no time yet, or an error if this system cannot delay syncs.
    pub fn new() -> Result<SlowDisk, String> {
        let behaviour = Behaviour { sync_time: SyncTime::NONE, stalled_files: None, has_stalled_sync: false };
        let disk = SlowDisk(Arc::new(Mutex::new(behaviour)));
        let trial = disk.spawn(Command::new("true").stdin(Stdio::null())).and_then(|mut child| child.wait());
        trial.map(|_| disk).map_err(|error| format!("slow disks need the seccomp notifications of Linux 5.19: {error}"))
    }

    /// Applies to syncs that begin from now on.
    pub fn set_sync_time(&self, sync_time: SyncTime) {
        self.behaviour().sync_time = sync_time;
    }

    /// Syncs of files with `files` in their path wait until [`Self::resume`].
    pub fn stall(&self, files: &'static str) {
        self.behaviour().stalled_files = Some(files);
    }

    pub fn resume(&self) {
        self.behaviour().stalled_files = None;
    }

    /// Whether a sync is waiting for [`Self::resume`].
    pub fn has_stalled_sync(&self) -> bool {
        self.behaviour().has_stalled_sync
    }

    /// Starts a process on this disk.
    pub(crate) fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        seccomp::spawn(command, self.clone())
    }

    fn behaviour(&self) -> MutexGuard<'_, Behaviour> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::wait::eventually;
    use crate::{Folder, run, tools};

    #[test]
    #[ignore = "needs Linux 5.19"]
    fn syncs_are_delayed_and_stalled_by_path() {
        let Some(disk) = tools::or_skip(SlowDisk::new()) else { return };
        let folder = Folder::new();
        let sync = |name: &str| {
            std::fs::write(folder.join(name), "data").expect("the folder is writable");
            disk.spawn(Command::new("sync").arg(folder.join(name))).expect("sync starts")
        };
        let delay = Duration::from_millis(300);
        disk.set_sync_time(SyncTime::Fixed(delay));
        disk.stall("/stalled");
        let mut stalled = sync("stalled");
        run(eventually(|| disk.has_stalled_sync()));
        let began = Instant::now();
        assert!(sync("other").wait().expect("it ends").success());
        assert!(began.elapsed() >= delay);
        assert_eq!(stalled.try_wait().expect("a child"), None);
        disk.resume();
        assert!(stalled.wait().expect("it ends").success());
    }
}
