//! Runs servers under valgrind's callgrind, and counts what they do between two moments.
//!
//! Valgrind emulates the same processor on every x86-64 machine with AVX2, so libraries choose the same code on all.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use kvorum_testkit::wait::LONG;
use kvorum_testkit::{Folder, tools};

use crate::server::Program;

const CLOCK_STOP_FILE: &str = "clock-stop";

/// The functions through which the server's allocator asks mimalloc for a block.
const ALLOCATING: [&str; 6] =
    ["mi_malloc", "mi_malloc_aligned", "mi_zalloc", "mi_zalloc_aligned", "mi_realloc", "mi_realloc_aligned"];

/// The C library's functions that move data through sockets and files. Calls that wait or wake, as `write` does for
/// tokio, are left out, because their number depends on which thread is first.
const SYSTEM_CALLS: [&str; 9] = ["recv", "readv", "send", "sendmsg", "writev", "pread", "pwrite", "fdatasync", "fsync"];

/// The pause between two looks at the threads of a busy process.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_micros(200);

pub struct Callgrind {
    valgrind: PathBuf,
    clock_library: PathBuf,
    /// Holds the pipes between valgrind and vgdb, which a killed server leaves behind.
    pipes: Folder,
    pub kvorum: PathBuf,
    /// Holds the profiles and the servers' data.
    pub folder: PathBuf,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub instructions: u64,
    pub allocations: u64,
    pub system_calls: u64,
}

impl Callgrind {
    /// Replaces `folder` with an empty one.
    pub fn new(kvorum: &Path, folder: &Path) -> Result<Callgrind, String> {
        let context = |error: std::io::Error| format!("{}: {error}", folder.display());
        if folder.exists() {
            fs::remove_dir_all(folder).map_err(context)?;
        }
        fs::create_dir_all(folder).map_err(context)?;

        let clock_library = tools::profile_folder().join("examples/libstopped_clock.so");
        if !clock_library.is_file() {
            return Err(format!("{} is missing; `cargo xtask costs` builds it", clock_library.display()));
        }
        Ok(Callgrind {
            valgrind: tools::program("valgrind")?,
            clock_library,
            pipes: Folder::new(),
            kvorum: kvorum.to_owned(),
            folder: folder.to_owned(),
        })
    }

    /// The server under callgrind.
    pub fn program(&self) -> Program {
        let folder = self.folder.display();
        let arguments = [
            &format!("LD_PRELOAD={}", self.clock_library.display()),
            &format!("CLOCK_STOP_FILE={folder}/{CLOCK_STOP_FILE}"),
            // Valgrind counts an instruction for each byte of `rep movsb`, which would overrate large copies.
            "GLIBC_TUNABLES=glibc.cpu.x86_rep_movsb_threshold=0x7fffffff:glibc.cpu.x86_rep_stosb_threshold=0x7fffffff",
            // The proxy's threads, which would be one for each core.
            "TOKIO_WORKER_THREADS=1",
            &self.valgrind.display().to_string(),
            "--tool=callgrind",
            "--instr-atstart=no",
            "--compress-strings=no",
            &format!("--callgrind-out-file={folder}/callgrind.%p"),
            &self.pipes_option(),
            &self.kvorum.display().to_string(),
        ];
        Program { arguments: arguments.map(str::to_owned).into(), ..Program::new("kvorum", "env") }
    }

    /// Stops the clocks of all servers for good; see `stopped_clock.rs`.
    pub fn stop_clocks(&self) -> Result<(), String> {
        let file = self.folder.join(CLOCK_STOP_FILE);
        fs::write(&file, "").map_err(|error| format!("{}: {error}", file.display()))
    }

    /// Begins to count.
    pub fn begin(&self, pid: u32) -> Result<(), String> {
        self.tell(pid, "instrumentation on")
    }

    /// Adds what the process has done since [`Self::begin`] to `counts`.
    pub fn end(&self, pid: u32, counts: &mut Counts) -> Result<(), String> {
        self.tell(pid, "dump")?;
        let file = self.folder.join(format!("callgrind.{pid}.1"));
        let profile = fs::read_to_string(&file).map_err(|error| format!("{}: {error}", file.display()))?;
        add_profile(&profile, counts).ok_or(format!("{} is no profile", file.display()))
    }

    /// Sends a monitor command to the valgrind of a process.
    fn tell(&self, pid: u32, command: &str) -> Result<(), String> {
        let mut vgdb = Command::new(tools::program("vgdb")?);
        // The names of the pipes depend on variables, of which the servers have none.
        vgdb.env_clear().args([self.pipes_option(), format!("--pid={pid}")]);
        tools::run(vgdb.arg(format!("--cmd-time-out={}", LONG.as_secs())).args(command.split(' '))).map(drop)
    }

    fn pipes_option(&self) -> String {
        format!("--vgdb-prefix={}", self.pipes.file("pipe"))
    }
}

/// Waits until all threads of these processes sleep at the same moment: two looks find them asleep, and none has run
/// in between.
pub fn wait_until_idle(pids: &[u32]) -> Result<(), String> {
    let deadline = Instant::now() + LONG;
    while Instant::now() < deadline {
        let first = switches_if_asleep(pids);
        if first.is_some() && first == switches_if_asleep(pids) {
            return Ok(());
        }
        std::thread::sleep(IDLE_CHECK_INTERVAL);
    }
    Err(format!("the processes {pids:?} have ended, or were never idle for {} s", LONG.as_secs()))
}

/// How often each thread has gone to sleep. `None` if one is running, waits for the disk, or has just ended.
fn switches_if_asleep(pids: &[u32]) -> Option<BTreeMap<PathBuf, String>> {
    let mut switches = BTreeMap::new();
    for pid in pids {
        for thread in fs::read_dir(format!("/proc/{pid}/task")).ok()? {
            let file = thread.ok()?.path().join("status");
            let status = fs::read_to_string(&file).ok().filter(|status| status.contains("\nState:\tS"))?;
            switches.insert(file, status.rsplit_once("\nvoluntary_ctxt_switches:")?.1.to_owned());
        }
    }
    Some(switches)
}

/// Adds a profile in callgrind's format. It has a line `fn=NAME` for each function, followed by the lines `cfn=NAME`
/// and `calls=COUNT POSITION` for each place from which that function calls another.
fn add_profile(profile: &str, counts: &mut Counts) -> Option<()> {
    let mut caller = "";
    let mut callee = "";
    for (key, value) in profile.lines().filter_map(|line| line.split_once('=')) {
        // A function that is entered again before it has returned gets a suffix such as `'2`.
        let first_word = value.split([' ', '\'', '@']).next()?;
        match key {
            "fn" => caller = first_word,
            "cfn" => callee = first_word,
            "calls" if ALLOCATING.contains(&callee) && !caller.trim_start_matches('_').starts_with("mi_") => {
                counts.allocations += first_word.parse::<u64>().ok()?;
            }
            "calls" if SYSTEM_CALLS.contains(&callee) => counts.system_calls += first_word.parse::<u64>().ok()?,
            _ => {}
        }
    }
    counts.instructions += profile.lines().find_map(|line| line.strip_prefix("totals: "))?.parse::<u64>().ok()?;
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_gives_its_total_and_the_calls_from_outside_the_allocator() {
        let profile = "events: Ir\nfn=put\n0 40\ncfn=mi_malloc\ncalls=3 0\n0 60\ncfn=fdatasync\ncalls=2 0\n0 8\n\
                       cfn=mi_free\ncalls=3 0\n0 9\nfn=mi_realloc_aligned\ncfn=mi_malloc\ncalls=5 0\n0 70\n\
                       totals: 187\n";
        let mut counts = Counts { instructions: 1000, ..Counts::default() };
        assert_eq!(add_profile(profile, &mut counts), Some(()));
        assert_eq!(counts, Counts { instructions: 1187, allocations: 3, system_calls: 2 });
        assert_eq!(add_profile("events: Ir\nfn=put\n", &mut counts), None);
    }
}
