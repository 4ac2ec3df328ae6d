//! Two programs that use the cluster through all its endpoints: one with Go's `clientv3`, in
//! `tests/clients/go/cmd/availability`, and one with our client, in `library`. Both do the same, with their libraries'
//! defaults, and report [`Observation`]s. A busy and a quiet Go program can also work through gRPC
//! proxies.

mod library;

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::ops::Range;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kvorum_client::Client;
use kvorum_testkit::certificates::{CertificateSpec, write};
use kvorum_testkit::process::Proxy;
use tokio::runtime::Runtime;

use super::Setup;
use super::cost::{Cost, Losses, Observation};
use super::supervisor::{PASSWORD, Supervisor, USER};
use crate::operator::Operator;

/// Longer than an election with etcd's default timers.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);

const PUT_INTERVAL: Duration = Duration::from_millis(50);
const GET_INTERVAL: Duration = Duration::from_millis(200);
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The pause between a quiet program's calls of each kind. Its proxy's floors for tickets get old, and each passing
/// fault still meets a call.
const QUIET_INTERVAL: Duration = Duration::from_millis(2_500);

/// The pause before a watch, a lease or a lock is requested again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// On a machine that cannot serve the programs for this long, an event would be blamed for the overload.
const STEADY_TIME: Duration = Duration::from_secs(1);

/// Each program has one plain lease, and one for its lock.
const LEASES: usize = 2;
const LEASE_TTL_SECONDS: i64 = 10;

/// The running programs. Dropping this value ends them.
pub struct Clients {
    /// In the order of [`super::cost::CLIENTS`], and then those of the programs behind proxies.
    journals: Vec<Arc<Journal>>,
    go_programs: Vec<GoProgram>,
    _proxies: Vec<Proxy>,
    /// Runs only our client, so that health checks do not delay its calls.
    _runtime: Runtime,
}

impl Clients {
    /// With `follows_members`, the programs update their endpoints from the member list.
    pub fn start(
        supervisor: &Supervisor,
        setup: &Setup,
        follows_members: bool,
        logs: &Path,
    ) -> Result<Clients, String> {
        let operator = &supervisor.operator;
        let mut urls = operator.cluster.urls();
        urls.extend(supervisor.missing.iter().map(|member| member.url().to_owned()));
        let create = |name: &str| File::create(logs.join(name)).map_err(|error| format!("{name}: {error}"));
        let mut journals =
            Vec::from([create("go-client.log")?, create("rust-client.log")?].map(|log| Journal::new(log, false)));

        let mut config = operator.client_config(urls.clone()).user(USER, PASSWORD).request_timeout(CALL_TIMEOUT);
        let mut go = go_command(&setup.go_client, "go", &urls.join(","));
        go.arg("-certificates").arg(operator.client_file(""));
        if follows_members {
            config = config.auto_sync(SYNC_INTERVAL);
            go.arg(format!("-sync={SYNC_INTERVAL:?}"));
        }
        let runtime = runtime()?;
        let inside = runtime.enter();
        library::start(&Client::lazy(config).map_err(|error| error.to_string())?, &journals[1]);
        drop(inside);
        let mut go_programs = vec![GoProgram::start(go, create("go-library.log")?, &journals[0])?];

        let mut proxies = Vec::new();
        for (name, is_quiet) in [("proxied", false), ("quiet", true)].into_iter().filter(|_| setup.has_proxy) {
            let proxy = start_proxy(operator, &urls, name)?;
            let journal = Journal::new(create(&format!("{name}-client.log"))?, is_quiet);
            let mut go = go_command(&setup.go_client, name, proxy.address());
            if is_quiet {
                go.args(["put", "get", "login"].map(|flag| format!("-{flag}={QUIET_INTERVAL:?}")));
            }
            go_programs.push(GoProgram::start(go, create(&format!("{name}-library.log"))?, &journal)?);
            journals.push(journal);
            proxies.push(proxy);
        }
        Ok(Clients { journals, go_programs, _proxies: proxies, _runtime: runtime })
    }

    /// Whether all programs hold their leases and locks, and have lost nothing for [`STEADY_TIME`].
    pub fn have_started(&self) -> bool {
        let now = Instant::now();
        self.have_worked_since(now - STEADY_TIME)
            && self.journals.iter().all(|journal| {
                let losses = Losses::of(&journal.observations(), now - STEADY_TIME..now);
                let without_writes = if journal.is_quiet { losses.without_writes } else { Duration::ZERO };
                losses == Losses { longest_call: losses.longest_call, without_writes, ..Losses::default() }
                    && journal.count(&Observation::Holds, journal.opened) >= LEASES
            })
    }

    pub fn has_any_written_since(&self, time: Instant) -> bool {
        self.journals.iter().any(|journal| journal.count(&Observation::Wrote, time) > 0)
    }

    /// Whether all programs have written, and have seen a write in their watches.
    pub fn have_worked_since(&self, time: Instant) -> bool {
        self.journals.iter().all(|journal| journal.has_worked_since(time))
    }

    /// What the programs have lost in a period.
    pub fn cost(&self, period: Range<Instant>) -> Result<Cost, String> {
        if self.go_programs.iter().any(|program| program.reader.is_finished()) {
            return Err("the Go client has ended".to_owned());
        }
        let losses = |journal: &Arc<Journal>| Losses::of(&journal.observations(), period.clone());
        let clients = [losses(&self.journals[0]), losses(&self.journals[1])];
        let behind_proxy = self.journals[2..].iter().map(losses).collect();
        Ok(Cost { clients, behind_proxy, ..Cost::default() })
    }
}

struct GoProgram {
    process: Child,
    reader: JoinHandle<()>,
}

impl GoProgram {
    fn start(mut command: Command, log: File, journal: &Arc<Journal>) -> Result<GoProgram, String> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut process = command.spawn().map_err(|error| format!("{}: {error}", command.get_program().display()))?;
        let lines = BufReader::new(process.stdout.take().expect("stdout was piped")).lines().map_while(Result::ok);
        let journal = Arc::clone(journal);
        let reader = std::thread::spawn(move || lines.for_each(|line| journal.record(parse(&line))));
        Ok(GoProgram { process, reader })
    }
}

impl Drop for GoProgram {
    fn drop(&mut self) {
        // The process may have exited already.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

/// Starts a gRPC proxy. Its certificate names no user, so that its clients' calls run as their own.
fn start_proxy(operator: &Operator, urls: &[String], name: &str) -> Result<Proxy, String> {
    let issued = operator.authority.issue(CertificateSpec::default());
    let folder = operator.client_file("");
    let flags = [
        format!("--cacert={}", operator.client_file("ca.crt").display()),
        format!("--cert={}", write(&folder, &format!("{name}.crt"), &issued.certificate).display()),
        format!("--key={}", write(&folder, &format!("{name}.key"), &issued.key).display()),
    ];
    let urls: Vec<&str> = urls.iter().map(String::as_str).collect();
    Proxy::start(&operator.programs.server, "grpc-proxy", &urls, &flags.each_ref().map(String::as_str))
}

/// A runtime with one thread of its own.
pub fn runtime() -> Result<Runtime, String> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|error| error.to_string())
}

/// What one program has observed, and when.
struct Journal {
    opened: Instant,
    /// Whether the program pauses between its writes by itself.
    is_quiet: bool,
    observations: Mutex<Vec<(Instant, Observation)>>,
    log: File,
}

impl Journal {
    fn new(log: File, is_quiet: bool) -> Arc<Journal> {
        Arc::new(Journal { opened: Instant::now(), is_quiet, observations: Mutex::default(), log })
    }

    fn record(&self, observation: Observation) {
        let line = format!("{:.3} {observation:?}\n", self.opened.elapsed().as_secs_f64());
        self.observations().push((Instant::now(), observation));
        // No figure depends on the log.
        (&self.log).write_all(line.as_bytes()).ok();
    }

    fn has_worked_since(&self, time: Instant) -> bool {
        self.count(&Observation::Wrote, time) > 0 && self.count(&Observation::Watched, time) > 0
    }

    fn count(&self, wanted: &Observation, since: Instant) -> usize {
        self.observations().iter().filter(|(time, observation)| *time >= since && observation == wanted).count()
    }

    fn observations(&self) -> MutexGuard<'_, Vec<(Instant, Observation)>> {
        self.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn go_command(program: &Path, prefix: &str, endpoints: &str) -> Command {
    let mut command = Command::new(program);
    command.env_clear().args(["-endpoints", endpoints, "-prefix", prefix, "-user", USER, "-password", PASSWORD]);
    command.arg(format!("-ttl={LEASE_TTL_SECONDS}"));
    let times = [
        ("timeout", CALL_TIMEOUT),
        ("put", PUT_INTERVAL),
        ("get", GET_INTERVAL),
        ("login", LOGIN_INTERVAL),
        ("retry", RETRY_INTERVAL),
    ];
    command.args(times.map(|(flag, time)| format!("-{flag}={time:?}")));
    command
}

/// Reads a line of the Go program.
fn parse(line: &str) -> Observation {
    match line.split_once(' ').unwrap_or((line, "")) {
        ("wrote", _) => Observation::Wrote,
        ("watched", _) => Observation::Watched,
        ("executed-twice", _) => Observation::ExecutedTwice,
        ("holds", _) => Observation::Holds,
        ("failed", reason) => Observation::Failed(reason.to_owned()),
        ("watch-ended", reason) => Observation::WatchEnded(reason.to_owned()),
        ("lease-lost", _) => Observation::LeaseLost,
        _ => panic!("the Go client has printed {line:?}"),
    }
}
