//! One member of a cluster under faults: a process whose ports never change, and a disk that can lose unsynced writes,
//! be slow, stall or be full. This module decides nothing and waits for nothing.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use kvorum_testkit::Folder;
use kvorum_testkit::process::{HasMember, Member, Signal};
use kvorum_testkit::slow_disk::SlowDisk;

use crate::disk::{ForgetfulDisk, Forgetting};
use crate::random::Random;

/// The state of a member's process, as set by the harness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Running,
    /// SIGSTOP.
    Stopped,
    Down,
}

/// A member's process, disk and ports.
#[derive(Debug)]
pub struct MemberProcess {
    pub condition: Condition,
    /// The disk is or was full, so the process may have exited by itself.
    pub may_have_exited: bool,
    /// The member was added but has not served yet. As in etcd, its process exits if the member it asks does not know
    /// of the addition yet; then it is restarted.
    pub is_joining: bool,
    pub syncs: SlowDisk,
    /// How long each sync takes because of a fault.
    pub slow_sync: Option<Duration>,
    pub(super) member: Member,
    incarnation: usize,
    disk: Option<ForgetfulDisk>,
}

impl HasMember for MemberProcess {
    fn member(&self) -> &Member {
        &self.member
    }

    fn member_mut(&mut self) -> &mut Member {
        &mut self.member
    }
}

impl MemberProcess {
    /// Prepares a member without starting it. `library` is the forgetful disk's.
    pub fn new(name: &str, binary: &Path, round_folder: &Path, library: &Path) -> Result<Self, String> {
        let folder = Folder::part_of(round_folder, name).map_err(|error| error.to_string())?;
        let mut process = MemberProcess {
            condition: Condition::Down,
            may_have_exited: false,
            is_joining: false,
            member: Member::prepare_in(folder, binary, &[]),
            syncs: SlowDisk::new()?,
            slow_sync: None,
            incarnation: 0,
            disk: None,
        };
        name.clone_into(&mut process.member.name);
        process.member.set_disk(&process.syncs);
        process.replace_disk(library)?;
        Ok(process)
    }

    pub fn name(&self) -> &str {
        &self.member.name
    }

    pub fn client_url(&self) -> String {
        self.member.url().to_owned()
    }

    /// The URL that other members connect to.
    pub fn advertised_url(&self) -> String {
        self.member.peer_url().to_owned()
    }

    /// Gives the member a new, empty disk.
    pub fn replace_disk(&mut self, library: &Path) -> Result<(), String> {
        self.incarnation += 1;
        let folder = self.disk_folder();
        std::fs::create_dir(&folder).map_err(|error| error.to_string())?;
        let disk = ForgetfulDisk::new(library, &folder).map_err(|error| error.to_string())?;
        self.disk = Some(disk);
        Ok(())
    }

    fn disk_folder(&self) -> PathBuf {
        self.member.folder().join(format!("disk-{}", self.incarnation))
    }

    pub fn log_path(&self) -> PathBuf {
        self.member.folder().join("log")
    }

    /// Starts the process without waiting until it is ready. Its connections come from `source`. Syncs of paths that
    /// contain `deaf` do nothing.
    pub fn start(&mut self, flags: &[String], source: Ipv4Addr, deaf: Option<&str>) -> Result<(), String> {
        let mut all = vec![format!("--data-dir={}", self.disk_folder().join("data").display())];
        all.extend_from_slice(flags);
        self.member.set_flags(all);
        let mut environment = self.disk.as_ref().map(|disk| disk.environment(deaf, None)).unwrap_or_default();
        environment.push(("KVORUM_SHIM_SOURCE".to_owned(), source.to_string().into()));
        self.member.set_environment(environment);
        self.member.launch()?;
        self.condition = Condition::Running;
        Ok(())
    }

    /// Sends SIGKILL and waits until the process is gone.
    pub fn kill(&mut self) {
        if self.condition != Condition::Down {
            self.member.kill();
        }
        self.condition = Condition::Down;
    }

    /// Simulates a power failure: the process is killed and unsynced writes are lost.
    pub fn lose_power(&mut self, random: &mut Random) -> Result<(), String> {
        self.kill();
        let forgetting = if random.chance(50) { Forgetting::Everything } else { Forgetting::AnyPart };
        match &self.disk {
            Some(disk) => disk.crash(forgetting, random).map_err(|error| format!("{}: {error}", self.name())),
            None => Ok(()),
        }
    }

    /// Sends a signal if the process is running.
    pub fn signal(&mut self, signal: Signal) {
        if self.member.is_running() {
            self.member.signal(signal);
            match signal {
                Signal::STOP => self.condition = Condition::Stopped,
                Signal::CONT => self.condition = Condition::Running,
                _ => {}
            }
        }
    }

    /// The exit status, once, if the process has exited by itself.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.member.exit_status().filter(|_| self.condition != Condition::Down)?;
        self.condition = Condition::Down;
        Some(status)
    }

    /// Makes writes fail for lack of space from now on.
    pub fn full_disk(&self, full: bool) -> Result<(), String> {
        self.disk.as_ref().map_or(Ok(()), |disk| disk.full(full)).map_err(|error| format!("{}: {error}", self.name()))
    }
}
