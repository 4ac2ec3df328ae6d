//! The processes that a command has started, on Linux; other systems show none.
//!
//! A process group would be simpler, but the command would lose the terminal, and signals for the caller's group. So
//! this process adopts the command's orphans, and finds the others through their parents.

use std::collections::HashSet;
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, kill_process};

/// A process shows no variables for a moment while it starts another program, so they are read again.
const EMPTY_READS_MAX: usize = 20;

/// The command and all processes below it, also those whose parent has ended.
pub struct Descendants {
    /// `NAME=value` of a variable that only the command got. This process also adopts orphans of others: of children
    /// that a shell had before its `exec`, and as process 1 those of the whole container.
    mark: Vec<u8>,
    signaled: HashSet<Pid>,
}

impl Descendants {
    /// Call it before the command starts. From then on, the caller must wait for every child of this process.
    pub fn adopt(mark: Vec<u8>) -> Self {
        // Without it, orphans are not found.
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(getpid())).ok();
        Self { mark, signaled: HashSet::new() }
    }

    /// Sends SIGTERM to one process, unless it has got it before.
    pub fn terminate(&mut self, process: Pid) {
        if self.signaled.insert(process) {
            // Fails if it has just exited, or belongs to another user.
            kill_process(process, Signal::TERM).ok();
            // A stopped process would not act on it.
            kill_process(process, Signal::CONT).ok();
        }
    }

    /// Sends SIGTERM to the command and each of its orphans that has not got it, and to all below them. What a process
    /// starts after its signal is left to it, as long as it lives. Returns the command, if it runs, and these orphans.
    pub fn terminate_all(&mut self, command: Pid) -> Vec<Pid> {
        let all = processes();
        let is_own = |child: &Pid| *child == command || self.signaled.contains(child) || self.has_mark(*child);
        let own: Vec<Pid> = children(&all, getpid()).filter(is_own).collect();
        let mut pending = own.clone();
        // Parents first, so that no script continues with its next command.
        while let Some(process) = pending.pop() {
            if !self.signaled.contains(&process) {
                self.terminate(process);
                pending.extend(children(&all, process));
            }
        }
        own
    }

    fn has_mark(&self, process: Pid) -> bool {
        for _ in 0..EMPTY_READS_MAX {
            let Ok(environment) = std::fs::read(format!("/proc/{}/environ", process.as_raw_nonzero())) else { break };
            if !environment.is_empty() {
                return environment.split(|byte| *byte == 0).any(|variable| variable == self.mark);
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        false
    }
}

fn children(all: &[(Pid, Pid)], of: Pid) -> impl Iterator<Item = Pid> {
    all.iter().filter(move |(_, parent)| *parent == of).map(|(process, _)| *process)
}

/// Each process with its parent.
fn processes() -> Vec<(Pid, Pid)> {
    let number = |text: &str| Pid::from_raw(text.parse().ok()?);
    // The `/proc` of another namespace has other numbers.
    if std::fs::read_link("/proc/self").ok().and_then(|own| number(own.to_str()?)) != Some(getpid()) {
        return Vec::new();
    }
    let with_parent = |entry: std::fs::DirEntry| {
        let process = number(entry.file_name().to_str()?)?;
        let status = std::fs::read(entry.path().join("stat")).ok()?;
        // The name, in parentheses, may contain anything. State and parent follow it.
        Some((process, number(String::from_utf8_lossy(&status).rsplit_once(") ")?.1.split(' ').nth(1)?)?))
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect()
}
