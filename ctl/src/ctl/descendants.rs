//! The processes that a command has started, on Linux; other systems show none.
//!
//! A process group would be simpler, but the command would lose the terminal, and signals for the caller's group. So this
//! process adopts the command's orphans, and finds the others through their parents.

use std::collections::HashSet;

use rustix::process::{Pid, Signal, getpid, kill_process};

/// All processes below this one, except those that it had before the command.
pub struct Descendants {
    /// Children that the program before this one in the process has left, such as a shell's `>(tee log)`.
    foreign: Vec<Pid>,
    signaled: HashSet<Pid>,
}

impl Descendants {
    /// Call it before the command starts. From then on, the caller must wait for every child of this process.
    pub fn adopt() -> Self {
        // Without it, orphans are not found.
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(getpid())).ok();
        Self { foreign: children(&processes(), getpid()).collect(), signaled: HashSet::new() }
    }

    /// Sends SIGTERM to one process, unless it has got it before.
    pub fn terminate(&mut self, process: Pid) {
        if self.signaled.insert(process) {
            // Fails if it has just exited, or belongs to another user.
            kill_process(process, Signal::TERM).ok();
        }
    }

    /// Sends SIGTERM to each child that has not got it, and to all below that child. What a process starts after its signal
    /// is left to it, as long as it lives. Returns whether there are children.
    pub fn terminate_all(&mut self) -> bool {
        let all = processes();
        let mut pending: Vec<Pid> = children(&all, getpid()).filter(|child| !self.foreign.contains(child)).collect();
        let has_children = !pending.is_empty();
        // Parents first, so that no script continues with its next command.
        while let Some(process) = pending.pop() {
            if !self.signaled.contains(&process) {
                self.terminate(process);
                pending.extend(children(&all, process));
            }
        }
        has_children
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
