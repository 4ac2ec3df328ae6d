//! Runs one test as a process, with a time limit, and reads its output.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::list::Test;
use crate::cargo::clean_command;

/// A test that runs for longer hangs, and is killed.
const TIME_MAX: Duration = Duration::from_secs(20 * 60);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How testkit's `or_skip` begins its line.
const SKIPPED: &str = "SKIPPED: ";

/// Variables with these beginnings configure the programs under test.
const SETTINGS: [&str; 2] = ["ETCD_", "ETCDCTL_"];

pub struct Outcome {
    pub name: String,
    pub time: Duration,
    pub verdict: Verdict,
}

#[derive(Debug, PartialEq)]
pub enum Verdict {
    Passed,
    /// The test, or a part of it, did not run.
    Skipped {
        reasons: Vec<String>,
    },
    Failed {
        reason: String,
        log: PathBuf,
        output: String,
    },
}

impl Outcome {
    pub fn has_failed(&self) -> bool {
        matches!(self.verdict, Verdict::Failed { .. })
    }

    /// Whether a run can succeed with this outcome.
    pub fn is_accepted(&self, may_skip: bool) -> bool {
        if may_skip { !self.has_failed() } else { self.verdict == Verdict::Passed }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = format!("{:6.1} s  {}", self.time.as_secs_f64(), self.name);
        match &self.verdict {
            Verdict::Passed => write!(formatter, "ok      {line}"),
            Verdict::Skipped { .. } => write!(formatter, "SKIPPED {line}"),
            Verdict::Failed { output, .. } => write!(formatter, "FAILED  {line}\n{output}"),
        }
    }
}

/// Writes the test's output to `log`, which is kept only if the test fails.
pub fn run(test: &Test, log: &Path) -> Outcome {
    let began = Instant::now();
    let status = execute(test, log, TIME_MAX);
    let output = String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned();
    let outcome = Outcome { name: test.name.clone(), time: began.elapsed(), verdict: judge(status, output, log) };
    if !outcome.has_failed() {
        fs::remove_file(log).ok();
    }
    outcome
}

fn execute(test: &Test, log: &Path, time_max: Duration) -> io::Result<ExitStatus> {
    let mut command = clean_command(&test.program);
    command.args(&test.arguments).current_dir(&test.folder).envs(test.variables.iter().cloned());
    for (name, _) in std::env::vars_os() {
        if SETTINGS.iter().any(|beginning| name.to_string_lossy().starts_with(beginning)) {
            command.env_remove(name);
        }
    }
    // A pipe would stay open as long as any process that the test has left behind.
    let output = File::create(log)?;
    let mut child = command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).spawn()?;
    let began = Instant::now();
    while began.elapsed() < time_max {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    child.kill()?;
    child.wait()?;
    Err(io::Error::other(format!("killed after {} s; processes that it started may still run", time_max.as_secs())))
}

fn judge(status: io::Result<ExitStatus>, output: String, log: &Path) -> Verdict {
    let reason = match status {
        Ok(status) if status.success() => {
            let skips = output.lines().filter_map(|line| line.split_once(SKIPPED));
            let reasons: Vec<String> = skips.map(|(_, reason)| reason.to_owned()).collect();
            return if reasons.is_empty() { Verdict::Passed } else { Verdict::Skipped { reasons } };
        }
        Ok(status) => failed_doc_tests(&output).unwrap_or_else(|| status.to_string()),
        Err(error) => error.to_string(),
    };
    Verdict::Failed { reason, log: log.to_owned(), output }
}

/// Their lines look like `test src/lib.rs - Client (line 7) ... FAILED`.
fn failed_doc_tests(output: &str) -> Option<String> {
    let failed = output.lines().filter_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
    let names: Vec<&str> = failed.filter(|name| name.contains("(line ")).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

#[cfg(test)]
mod tests {
    use kvorum_testkit::Folder;

    use super::super::list::Set;
    use super::*;

    fn script(text: &str, folder: &Path) -> Test {
        Test {
            name: "a script".to_owned(),
            set: Set::Basic,
            program: "sh".into(),
            arguments: vec!["-c".to_owned(), text.to_owned()],
            folder: folder.to_owned(),
            variables: Vec::new(),
        }
    }

    #[test]
    fn exit_status_and_output_give_the_verdict() {
        let folder = Folder::new();
        let log = folder.join("log");
        let verdict = |text| run(&script(text, &folder), &log).verdict;
        let failed = |reason: &str, output: &str| Verdict::Failed {
            reason: reason.to_owned(),
            log: log.clone(),
            output: output.to_owned(),
        };
        assert_eq!(verdict("echo fine"), Verdict::Passed);
        assert_eq!(verdict("echo SKIPPED: no go >&2"), Verdict::Skipped { reasons: vec!["no go".to_owned()] });
        assert!(!log.exists());
        assert_eq!(verdict("echo one; echo two >&2; exit 3"), failed("exit status: 3", "one\ntwo\n"));
        assert!(log.exists());
        assert_eq!(
            verdict("echo 'test a.rs - A (line 7) ... FAILED'; exit 1"),
            failed("a.rs - A (line 7)", "test a.rs - A (line 7) ... FAILED\n")
        );
    }

    #[test]
    fn a_test_that_hangs_is_killed() {
        let folder = Folder::new();
        let ended = execute(&script("exec sleep 1000", &folder), &folder.join("log"), Duration::ZERO);
        assert!(ended.expect_err("it does not end by itself").to_string().starts_with("killed after"));
    }
}
