//! A member in the test's process, and `kvorumctl` processes that connect to it.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use kvorum_embedded::Member;
use kvorum_testkit::Folder;
use kvorum_testkit::command::{Outcome, finish, kvorumctl};
use rustix::process::{Pid, Signal, kill_process};

/// Much longer than any output takes. A command that reaches it hangs.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);

pub struct TestServer {
    member: Member,
}

impl TestServer {
    pub fn start() -> Self {
        Self { member: Member::start() }
    }

    pub fn start_with_flags(flags: &[&str]) -> Self {
        Self { member: Member::start_with_flags(flags) }
    }

    pub fn folder(&self) -> &Folder {
        self.member.folder()
    }

    /// The member's client address, without a scheme.
    pub fn address(&self) -> String {
        let url = self.member.client_url();
        url.split_once("://").map_or(&*url, |(_, address)| address).to_owned()
    }

    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = kvorumctl();
        command.env("KVORUMCTL_ENDPOINTS", self.member.client_url()).args(arguments);
        command
    }

    /// Runs a command without input and waits for it.
    pub fn run(&self, line: &str) -> Outcome {
        self.run_words(&words(line), "")
    }

    /// The output of a command, which must succeed without errors.
    pub fn output(&self, line: &str) -> String {
        let outcome = self.run(line);
        assert_eq!((outcome.code, outcome.errors.as_str()), (0, ""), "{line}");
        outcome.output
    }

    pub fn run_with_input(&self, line: &str, input: &str) -> Outcome {
        self.run_words(&words(line), input)
    }

    pub fn run_words(&self, arguments: &[&str], input: &str) -> Outcome {
        finish(self.command(arguments), input)
    }

    /// Starts a long-running command.
    pub fn spawn(&self, line: &str) -> RunningCommand {
        RunningCommand::start(self.command(&words(line)))
    }
}

/// For a command that ends only by its timeout, and reports what has happened until then. `run` gets the flags of
/// longer and longer timeouts, until that is as far as the test needs.
pub fn with_enough_time(run: impl Fn(&str) -> Outcome, is_far_enough: impl Fn(&Outcome) -> bool) -> Outcome {
    let mut seconds = 1;
    loop {
        let outcome = run(&format!("--command-timeout {seconds}s --dial-timeout {seconds}s"));
        if is_far_enough(&outcome) || seconds >= OUTPUT_TIMEOUT.as_secs() {
            return outcome;
        }
        seconds *= 4;
    }
}

/// Splits a command line at spaces; `''` is an empty word.
pub fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().map(|word| if word == "''" { "" } else { word }).collect()
}

/// A running command, whose output and errors are read line by line. Dropping this kills the command.
pub struct RunningCommand {
    child: Child,
    input: Option<ChildStdin>,
    output: Receiver<String>,
    errors: Receiver<String>,
}

impl RunningCommand {
    pub fn start(mut command: Command) -> Self {
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = child.expect("the command must start");
        let input = child.stdin.take();
        let output = read_lines(child.stdout.take().expect("the stream is piped"));
        let errors = read_lines(child.stderr.take().expect("the stream is piped"));
        Self { child, input, output, errors }
    }

    pub fn write_line(&mut self, line: &str) {
        let input = self.input.as_mut().expect("only `finish` closes the input");
        writeln!(input, "{line}").and_then(|()| input.flush()).expect("the command must read its input");
    }

    pub fn next_line(&self) -> String {
        self.output.recv_timeout(OUTPUT_TIMEOUT).expect("the command must print a line")
    }

    pub fn next_lines(&self, count: usize) -> Vec<String> {
        (0..count).map(|_| self.next_line()).collect()
    }

    pub fn next_error_line(&self) -> String {
        self.errors.recv_timeout(OUTPUT_TIMEOUT).expect("the command must print an error")
    }

    pub fn skip_errors_until(&self, text: &str) {
        let deadline = std::time::Instant::now() + 2 * OUTPUT_TIMEOUT;
        let mut seen = String::new();
        while !seen.contains(text) {
            let line = self.errors.recv_timeout(deadline.saturating_duration_since(std::time::Instant::now()));
            seen += &line.unwrap_or_else(|error| panic!("awaited {text:?}, but {error} after:\n{seen}"));
            seen.push('\n');
        }
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the command must still run");
    }

    /// Closes the command's input and waits until it exits.
    pub fn finish(mut self) -> Outcome {
        drop(self.input.take());
        let output: String = self.output.iter().collect::<Vec<_>>().join("\n");
        let errors: String = self.errors.iter().collect::<Vec<_>>().join("\n");
        let code = self.child.wait().expect("a child can be awaited").code().unwrap_or(-1);
        Outcome { code, output, errors }
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        // Errors are ignored, because the command may have exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn read_lines(source: impl std::io::Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        for line in BufReader::new(source).split(b'\n') {
            let Ok(line) = line else { return };
            if sender.send(String::from_utf8_lossy(&line).into_owned()).is_err() {
                return;
            }
        }
    });
    receiver
}
