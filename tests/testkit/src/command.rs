//! Runs `kvorumctl` and `kvorumutl`, without the settings in the environment of whoever runs the tests.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::process::let_children_be_interrupted;
use crate::tools;

/// The findings of `kvorumctl why` that depend on the free disk and memory of the machine that runs the tests.
pub const MACHINE_CAUSES: [&str; 5] =
    ["disk-nearly-full", "disk-too-small", "inodes-nearly-used-up", "memory-nearly-full", "threads-nearly-used-up"];

/// Variables with these beginnings set flags of the tools.
const SETTINGS: [&str; 2] = ["ETCDCTL_", "KVORUMCTL_"];

/// `kvorumctl`, with time limits that a busy machine does not reach. Flags override them.
pub fn kvorumctl() -> Command {
    let mut command = of(&tools::kvorumctl());
    command.env("KVORUMCTL_COMMAND_TIMEOUT", "150s").env("KVORUMCTL_DIAL_TIMEOUT", "150s");
    command
}

/// `kvorumctl`, for tests of endpoints that do not answer.
pub fn kvorumctl_with_default_timeouts() -> Command {
    of(&tools::kvorumctl())
}

pub fn kvorumutl() -> Command {
    of(&tools::kvorumutl())
}

/// Any tool that takes etcd's variables.
pub fn of(program: &Path) -> Command {
    let_children_be_interrupted();
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if SETTINGS.iter().any(|beginning| name.to_string_lossy().starts_with(beginning)) {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a command with this input until it exits.
///
/// # Panics
/// If it cannot be started.
pub fn finish(mut command: Command, input: &str) -> Outcome {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    // The write may fail, because a command that reads no input may have exited.
    drop(child.stdin.take().expect("the stream is piped").write_all(input.as_bytes()));
    child.wait_with_output().expect("a child can be awaited").into()
}

/// Like [`finish`] without input, while the other tasks of the test continue.
pub async fn finish_in_background(command: Command) -> Outcome {
    tokio::task::spawn_blocking(move || finish(command, "")).await.expect("the command starts")
}

/// What a command printed, and its exit code: -1 after a signal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub code: i32,
    pub output: String,
    pub errors: String,
}

impl From<Output> for Outcome {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap_or(-1),
            output: String::from_utf8_lossy(&output.stdout).into_owned(),
            errors: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl Outcome {
    /// Asserts the exit code, and that these texts were printed.
    #[track_caller]
    pub fn check(self, code: i32, texts: &[&str]) -> Self {
        let has = |text: &&str| self.output.contains(text) || self.errors.contains(text);
        assert!(self.code == code && texts.iter().all(has), "expected {code} and {texts:?}: {self:#?}");
        self
    }

    /// # Panics
    /// If the output is not JSON.
    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.output).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}
