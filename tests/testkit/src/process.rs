//! Members as processes: each has its own folder and free ports on the loopback device. Starting waits until the member
//! logs that it is ready, never for a fixed time. Dropping a [`Member`] kills its process.

mod cluster;
mod proxy;

use std::ffi::OsString;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Mutex, Once, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kvorum_api::etcdserverpb as pb;
use rustix::process::{Pid, kill_process};
use tokio::signal::unix::{SignalKind, signal};

pub use self::cluster::{
    Cluster, HasMember, Program, QUICK_ELECTIONS, agreed_leader, cluster_version, form_cluster, initial_cluster,
    newest_leader, prepare_to_join, start_together,
};
pub use self::proxy::Proxy;
pub use rustix::process::Signal;

use crate::client::put;
use crate::network::PeerPort;
use crate::ports::{client_url, free_address, free_url, peer_url};
use crate::refused_call::RefusedCall;
use crate::slow_disk::SlowDisk;
use crate::wait::{LONG, until};
use crate::{Client, Folder};

/// The log line by which both etcd and Kvorum say that they serve clients.
pub const READY_LINE: &str = "ready to serve client requests";

/// How often a start is retried with other ports when another process has taken the chosen ones.
const START_ATTEMPTS: usize = 5;

/// Log lines shown when a test fails, and the length at which each is cut.
const LOG_LINES_SHOWN: usize = 10;
const LOG_CHARACTERS_SHOWN: usize = 400;

/// A member process of any program that takes etcd's flags, with its folder and addresses.
#[derive(Debug)]
pub struct Member {
    /// The value of `--name`.
    pub name: String,
    /// The member ID, once a [`Cluster`] has learned it.
    pub id: u64,
    /// The program, and arguments that precede etcd's flags.
    command: Vec<OsString>,
    flags: Vec<String>,
    environment: Vec<(String, OsString)>,
    client_url: String,
    peer_url: String,
    /// Where the member listens if a relay has its peer URL.
    listen_peer_url: Option<String>,
    disk: Option<SlowDisk>,
    refused_call: Option<RefusedCall>,
    client: OnceLock<Client>,
    /// The value of `--initial-cluster`, and whether that cluster exists already. None for a cluster of one member.
    initial_cluster: Option<(String, bool)>,
    process: Option<Process>,
    folder: Folder,
}

/// A process that was started and may have ended since.
#[derive(Debug)]
struct Process {
    child: Child,
    started: Instant,
    /// Receives the time of each ready line; disconnected once both output streams are closed.
    ready: Mutex<Receiver<Instant>>,
    /// Threads that copy standard output and standard error to the log.
    readers: Vec<JoinHandle<()>>,
}

impl Process {
    /// Waits for the next ready line. `Disconnected` means that the process has closed its output.
    fn next_ready_line(&mut self, longest: Duration) -> Result<Instant, RecvTimeoutError> {
        self.ready.get_mut().unwrap_or_else(PoisonError::into_inner).recv_timeout(longest)
    }
}

impl Member {
    /// Starts `program` in a new folder. `flags` come after those for name, folder and addresses: if a flag is given
    /// twice, the last one counts.
    pub fn start(program: &Path, flags: &[&str]) -> Result<Member, String> {
        let mut member = Member::prepare(program, flags);
        member.restart()?;
        Ok(member)
    }

    /// Creates the folder and chooses addresses; [`Self::restart`] starts the process.
    pub fn prepare(program: &Path, flags: &[&str]) -> Member {
        Member::prepare_in(Folder::new(), program, flags)
    }

    /// Like [`Self::prepare`], in a folder that may already hold files for the member, such as certificates.
    pub fn prepare_in(folder: Folder, program: &Path, flags: &[&str]) -> Member {
        Member {
            name: "default".to_owned(),
            id: 0,
            command: vec![program.into()],
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            environment: Vec::new(),
            client_url: client_url(&free_url(), flags.iter().copied()),
            peer_url: peer_url(&free_url(), flags.iter().copied()),
            listen_peer_url: None,
            disk: None,
            refused_call: None,
            client: OnceLock::new(),
            initial_cluster: None,
            process: None,
            folder,
        }
    }

    /// Uses another program from the next start on, with `arguments` before etcd's flags.
    pub fn set_program(&mut self, program: &Path, arguments: &[&str]) {
        self.command = vec![program.into()];
        self.command.extend(arguments.iter().map(OsString::from));
    }

    /// Uses other flags from the next start on.
    pub fn set_flags(&mut self, flags: Vec<String>) {
        self.flags = flags;
    }

    /// Sets environment variables for the next start; otherwise a member gets only `PATH` and `RUST_BACKTRACE`.
    pub fn set_environment(&mut self, environment: Vec<(String, OsString)>) {
        self.environment = environment;
    }

    /// Lets `disk` control the member's syncs from the next start on.
    pub fn set_disk(&mut self, disk: &SlowDisk) {
        self.disk = Some(disk.clone());
    }

    /// Lets a system call of the member fail from the next start on.
    pub fn refuse(&mut self, call: RefusedCall) {
        self.refused_call = Some(call);
    }

    /// Makes this member part of a cluster: `initial_cluster` is the value of that flag, `exists` tells whether the
    /// member joins a running cluster. From then on its peer URL does not change.
    pub fn set_initial_cluster(&mut self, initial_cluster: String, exists: bool) {
        self.initial_cluster = Some((initial_cluster, exists));
    }

    /// The client URL, such as `http://127.0.0.1:port`; https if the flags include a certificate for clients.
    pub fn url(&self) -> &str {
        &self.client_url
    }

    /// The peer URL; https if the flags include a certificate for peers.
    pub fn peer_url(&self) -> &str {
        &self.peer_url
    }

    /// This member's entry in a member list. The peer URL identifies it, because a new member has no name there yet.
    pub fn entry_in<'l>(&self, list: &'l [pb::Member]) -> Option<&'l pb::Member> {
        list.iter().find(|entry| entry.peer_urls.contains(&self.peer_url))
    }

    /// A client, for members that serve plain text. All clients share one connection until the next start; it belongs
    /// to the runtime of the first caller.
    pub fn client(&self) -> Client {
        self.client.get_or_init(|| Client::new(&self.client_url)).clone()
    }

    /// Puts a key as soon as the member takes writes, and returns the revision. A put that fails may still take effect.
    pub async fn put_eventually(&self, key: &str) -> i64 {
        until("a put succeeds", async || self.client().try_put(put(key, "value")).await).await
    }

    /// The folder that contains `data` and `log`.
    pub fn folder(&self) -> &Folder {
        &self.folder
    }

    /// Everything the member has printed since its first start.
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }

    /// Waits until the log contains this text.
    pub async fn until_logged(&self, text: &str) {
        let what = format!("{} logs {text:?}", self.name);
        until(&what, async || if self.log().contains(text) { Ok(()) } else { Err(self.log_tail()) }).await;
    }

    /// Starts the member and waits until it serves. Returns how long that took. A member that ran before must have been
    /// killed or stopped; it keeps its folder and addresses. An address that another process has taken in the meantime
    /// is replaced.
    pub fn restart(&mut self) -> Result<Duration, String> {
        for attempt in 1.. {
            let is_first = self.process.is_none();
            let error = match self.launch().and_then(|()| self.wait_until_ready(LONG)) {
                Ok(time) => return Ok(time),
                Err(error) => error,
            };
            let is_taken = error.to_lowercase().contains("address already in use");
            if !is_taken || attempt == START_ATTEMPTS || self.initial_cluster.is_some() {
                return Err(error);
            }
            self.client_url = client_url(&free_url(), self.flags.iter().map(String::as_str));
            if is_first {
                self.process = None;
                self.peer_url = peer_url(&free_url(), self.flags.iter().map(String::as_str));
                fs::remove_dir_all(self.folder.join("data")).ok();
            }
        }
        unreachable!("the last attempt returns")
    }

    /// Starts the process without waiting for it.
    pub fn launch(&mut self) -> Result<(), String> {
        if self.is_running() {
            return Err(format!("{} is already running", self.name));
        }
        // The old connection may not have noticed yet that the old process is gone.
        self.client = OnceLock::new();
        let started = Instant::now();
        let child = match &self.disk {
            Some(disk) => disk.spawn(&mut self.command()),
            None => self.command().spawn(),
        };
        let mut child = child.map_err(|error| format!("{}: {error}", self.program()))?;
        let log = fs::OpenOptions::new().create(true).append(true).open(self.folder.join("log"));
        let log = log.map_err(|error| error.to_string())?;
        let (ready, is_ready) = channel();
        let outputs: [Box<dyn Read + Send>; 2] = [
            Box::new(child.stdout.take().expect("stdout was piped")),
            Box::new(child.stderr.take().expect("stderr was piped")),
        ];
        let readers = outputs.map(|output| {
            let log = log.try_clone();
            let ready = ready.clone();
            std::thread::spawn(move || copy_output(output, log.ok(), &ready))
        });
        self.process = Some(Process { child, started, ready: Mutex::new(is_ready), readers: readers.into() });
        Ok(())
    }

    fn program(&self) -> String {
        self.command[0].to_string_lossy().into_owned()
    }

    fn command(&self) -> Command {
        let Member { name, client_url, peer_url, .. } = self;
        let (initial_cluster, exists) =
            self.initial_cluster.clone().unwrap_or_else(|| (format!("{name}={peer_url}"), false));
        let mut command = Command::new(&self.command[0]);
        self.refused_call.inspect(|call| call.apply_to(&mut command));
        command.args(&self.command[1..]).args([
            format!("--name={name}"),
            format!("--listen-client-urls={client_url}"),
            format!("--advertise-client-urls={client_url}"),
            format!("--listen-peer-urls={}", self.listen_peer_url.as_ref().unwrap_or(peer_url)),
            format!("--initial-advertise-peer-urls={peer_url}"),
            format!("--initial-cluster={initial_cluster}"),
            format!("--initial-cluster-state={}", if exists { "existing" } else { "new" }),
        ]);
        // `why` reports a member with two data directories as misconfigured.
        if !self.flags.iter().any(|flag| flag.starts_with("--data-dir=")) {
            command.arg(format!("--data-dir={}", self.folder.file("data")));
        }
        command.args(&self.flags).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("RUST_BACKTRACE", "1").envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the member was started")
    }

    /// Waits until the member serves, and returns the time since its start. Kills it after `longest`.
    pub fn wait_until_ready(&mut self, longest: Duration) -> Result<Duration, String> {
        let process = self.process();
        match process.next_ready_line(longest.saturating_sub(process.started.elapsed())) {
            Ok(at) => Ok(at - process.started),
            Err(_) => {
                // The process may have exited already.
                process.child.kill().ok();
                let status = process.child.wait().map_err(|error| error.to_string())?;
                self.finish_log();
                Err(format!("{} was not ready, {status}:\n{}", self.program(), self.log_tail()))
            }
        }
    }

    /// The exit status, or None while the process runs or if it was never started.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.child.try_wait().ok()?
    }

    /// Whether the process was started and has not exited.
    pub fn is_running(&mut self) -> bool {
        self.process.is_some() && self.exit_status().is_none()
    }

    /// # Panics
    /// When the member was never started.
    pub fn process_id(&self) -> u32 {
        self.process.as_ref().expect("the member was started").child.id()
    }

    /// Sends a signal if the process is running.
    pub fn signal(&mut self, signal: Signal) {
        if self.is_running() {
            // The process may exit at this moment, but it has not been reaped since the check, so its process ID is not
            // reused.
            kill_process(Pid::from_child(&self.process().child), signal).ok();
        }
    }

    /// Sends SIGKILL and waits until the process is gone.
    pub fn kill(&mut self) {
        let child = &mut self.process().child;
        child.kill().ok();
        child.wait().expect("a child can be waited for");
        self.finish_log();
    }

    /// Requests a clean shutdown (SIGTERM), waits for it and returns the exit code: `None` if the process ended by that
    /// signal, as etcd and Kvorum do.
    ///
    /// # Panics
    /// If the member does not stop.
    pub fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        self.wait().unwrap_or_else(|error| panic!("{error}"))
    }

    /// Waits for a member that is shutting down and returns its exit code, or an error if it keeps running.
    pub fn wait(&mut self) -> Result<Option<i32>, String> {
        loop {
            match self.process().next_ready_line(LONG) {
                // A late ready line.
                Ok(_) => {}
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => return Err(format!("{} is still running", self.program())),
            }
        }
        let status = self.process().child.wait().map_err(|error| error.to_string())?;
        self.finish_log();
        Ok(status.code())
    }

    /// Waits until everything that an exited process printed is in the log.
    fn finish_log(&mut self) {
        for reader in self.process().readers.drain(..) {
            reader.join().expect("log readers do not panic");
        }
    }

    fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<String> = log.lines().map(|line| line.chars().take(LOG_CHARACTERS_SHOWN).collect()).collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    }
}

impl PeerPort for Member {
    fn advertised_url(&self) -> &str {
        &self.peer_url
    }

    fn listen_behind_relay(&mut self) -> SocketAddr {
        let address = free_address();
        self.listen_peer_url = Some(peer_url(&format!("http://{address}"), self.flags.iter().map(String::as_str)));
        address
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(Process { child, .. }) = &mut self.process {
            child.kill().ok();
            child.wait().ok();
        }
        if std::thread::panicking() {
            eprintln!("{} ({}) ended its log with:\n{}", self.name, self.program(), self.log_tail());
        }
    }
}

/// Copies output lines to the log and reports ready lines.
fn copy_output(output: impl Read, mut log: Option<fs::File>, ready: &Sender<Instant>) {
    let mut output = BufReader::new(output);
    let mut line = Vec::new();
    while output.read_until(b'\n', &mut line).is_ok_and(|length| length > 0) {
        let now = Instant::now();
        if let Some(log) = &mut log {
            // If the log cannot be written, keep reading: otherwise the member would block on a full pipe.
            log.write_all(&line).ok();
        }
        if line.windows(READY_LINE.len()).any(|part| part == READY_LINE.as_bytes()) {
            // The receiver may be gone.
            ready.send(now).ok();
        }
        line.clear();
    }
}

/// Makes SIGINT end the child processes of this process. A shell lets its background jobs ignore SIGINT, and children
/// inherit that unless their parent catches the signal.
///
/// # Panics
/// If signals cannot be caught.
pub fn let_children_be_interrupted() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if is_interrupt_ignored() {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            let inside = runtime.enter();
            // tokio keeps the signal caught even when nothing listens for it.
            drop(signal(SignalKind::interrupt()).expect("SIGINT can be caught"));
            drop(inside);
            // Dropping a runtime panics in an asynchronous test.
            runtime.shutdown_background();
        }
    });
}

/// Reads Linux's mask of ignored signals; on other systems the answer is always false.
fn is_interrupt_ignored() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    let bit = SignalKind::interrupt().as_raw_value() - 1;
    mask >> bit & 1 == 1
}

/// Runs the calling test again in a process that has only these variables. Returns true there, and false here, once it
/// has passed there.
///
/// # Panics
/// If it fails there.
pub fn is_in_environment(variables: &[(&str, &str)]) -> bool {
    const MARK: &str = "KVORUM_TEST_OWN_ENVIRONMENT";
    if std::env::var_os(MARK).is_some() {
        return true;
    }
    let mut command = Command::new(std::env::current_exe().expect("a running test has a path"));
    command.args([
        "--include-ignored",
        "--exact",
        std::thread::current().name().expect("a test's thread has its name"),
    ]);
    let output = crate::tools::run(command.env_clear().env(MARK, "1").envs(variables.iter().copied()));
    let output = output.unwrap_or_else(|error| panic!("{error}"));
    assert!(output.contains(" 1 passed"), "{output}");
    false
}
