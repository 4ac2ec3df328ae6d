//! A machine that can crash at any moment: a member on a disk that loses unsynced writes, and the state that the member
//! must have afterwards. The tests decide when it crashes.

use std::path::PathBuf;

use crate::crash::ExpectedState;
use crate::disk::{Fault, ForgetfulDisk, Forgetting, forgetful_disk};
use crate::random::Random;
use kvorum_testkit::process::Member;
use kvorum_testkit::tools;

/// How often the member is stopped cleanly before the crash, in percent.
const STOPPED_PERCENT: usize = 10;

/// The programs that these tests need.
#[derive(Debug)]
pub struct Programs {
    pub server: PathBuf,
    pub library: PathBuf,
}

impl Programs {
    /// Returns `None` and prints a line if a program is missing.
    pub fn find() -> Option<Programs> {
        let server = tools::server_under_test();
        Some(Programs { server, library: tools::or_skip(forgetful_disk())? })
    }
}

#[derive(Debug)]
pub struct Machine {
    pub member: Member,
    pub disk: ForgetfulDisk,
    pub expected: ExpectedState,
    pub random: Random,
    /// Syncs of paths that contain this do nothing.
    pub deaf: Option<&'static str>,
}

impl Machine {
    /// Prepares a machine whose member has these etcd flags, without starting it.
    pub fn prepare(programs: &Programs, arguments: &[&str], random: Random) -> Machine {
        let member = Member::prepare(&programs.server, arguments);
        let disk = ForgetfulDisk::new(&programs.library, member.folder()).expect("a folder for undo records");
        Machine { member, disk, expected: ExpectedState::default(), random, deaf: None }
    }

    /// Starts the member; the fault may occur before it is ready.
    pub fn start(&mut self, fault: Option<&Fault>) -> Result<(), String> {
        self.disk.arm(true).expect("a file can be created");
        self.member.set_environment(self.disk.environment(self.deaf, fault));
        self.member.restart().map(drop)
    }

    /// Starts the member; calls count for the fault only once the disk is armed.
    pub fn start_unarmed(&mut self, fault: Option<&Fault>) -> Result<(), String> {
        self.disk.arm(false).expect("a file can be removed");
        self.member.set_environment(self.disk.environment(self.deaf, fault));
        self.member.restart().map(drop)
    }

    /// Writes until enough writes are acknowledged, then kills the process, sometimes after a clean stop. Returns their
    /// number.
    pub async fn work(&mut self, acknowledgements: usize) -> usize {
        let work = self.expected.work(self.member.url(), &mut self.random, acknowledgements);
        work.wait_for_acknowledgements().await;
        if self.random.chance(STOPPED_PERCENT) {
            self.member.stop();
        }
        self.member.kill();
        work.end().await
    }

    /// Crashes the machine: unsynced writes are lost.
    pub fn crash(&mut self) {
        let forgetting = if self.random.chance(50) { Forgetting::Everything } else { Forgetting::AnyPart };
        self.disk.crash(forgetting, &mut self.random).expect("unsynced changes can be undone");
    }

    /// Checks the restarted member against the expected state.
    pub async fn check(&mut self) -> Result<(), String> {
        self.expected.check(self.member.url()).await
    }
}
