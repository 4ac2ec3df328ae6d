//! `kvorum demo-cluster` starts three members on this machine, to try out what happens when one is killed. Each is a
//! separate process of this program with ordinary flags; members do not use this module.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use kvorum_base::shell;
use rustix::process::{Pid, Signal, kill_process};

const NAMES: [&str; 3] = ["infra1", "infra2", "infra3"];

/// The ports for clients in etcd's own Procfile. The port for other members is always the next one.
const CLIENT_PORTS: [u16; 3] = [2379, 22379, 32379];

const USAGE: &str = "usage: kvorum demo-cluster [PORT PORT PORT]\n\
    The ports are those for clients; each member also uses the next one. Default: 2379 22379 32379";

const FOLDER: &str = "demo-cluster.etcd";

/// Interval between checks of the member processes.
const CHECK: Duration = Duration::from_millis(100);

/// Number of checks after which members that are still not ready count as failed.
const READY_CHECKS_MAX: usize = 300;

struct Member {
    name: &'static str,
    client_port: u16,
    arguments: Vec<String>,
    log: PathBuf,
    child: Option<Child>,
}

impl Member {
    fn start(&mut self, program: &Path) -> anyhow::Result<()> {
        let log_name = || self.log.display().to_string();
        let log = File::options().create(true).append(true).open(&self.log).with_context(log_name)?;
        let child = Command::new(program)
            .args(&self.arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone().with_context(log_name)?)
            .stderr(log)
            .spawn()
            .with_context(|| program.display().to_string())?;
        let process = self.child.insert(child).id();
        let file = self.pid_file();
        fs::write(&file, format!("{process}\n")).with_context(|| file.display().to_string())
    }

    /// Has the id of the process while it runs, for `kill`.
    fn pid_file(&self) -> PathBuf {
        self.log.with_extension("pid")
    }

    /// Forgets the process after it has ended, because another one may get its id.
    fn forget_process(&mut self) {
        self.child = None;
        fs::remove_file(self.pid_file()).ok();
    }

    /// Whether `/readyz` reports that the member is ready.
    fn is_ready(&self) -> bool {
        self.ask_readiness().is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
    }

    fn ask_readiness(&self) -> std::io::Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.client_port))?;
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
        std::io::read_to_string(stream)
    }

    /// Returns the exit status of the process, once, after it has ended.
    fn take_exit_status(&mut self) -> Option<String> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.forget_process();
        Some(status.to_string())
    }
}

pub fn run(arguments: &[String]) -> ExitCode {
    let Some(ports) = ports(arguments) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    match serve(ports) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The ports for clients: none or all three may be given.
fn ports(arguments: &[String]) -> Option<[u16; 3]> {
    if arguments.is_empty() {
        return Some(CLIENT_PORTS);
    }
    let ports: Option<Vec<u16>> =
        arguments.iter().map(|port| port.parse().ok().filter(|port| *port < u16::MAX)).collect();
    ports?.try_into().ok()
}

fn serve(ports: [u16; 3]) -> anyhow::Result<()> {
    check_ports(ports)?;
    let program = std::env::current_exe()?;
    let folder = Path::new(FOLDER);
    fs::create_dir_all(folder).context(FOLDER)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let cluster: Vec<String> =
        NAMES.iter().zip(ports).map(|(name, port)| format!("{name}=http://127.0.0.1:{}", port + 1)).collect();
    let cluster = cluster.join(",");
    let mut members: Vec<Member> =
        NAMES.iter().zip(ports).map(|(name, port)| new_member(folder, name, port, &cluster)).collect();
    let started = members.iter_mut().try_for_each(|member| member.start(&program));
    let ended = started.and_then(|()| runtime.block_on(watch(&mut members, &program)));
    stop(&mut members);
    ended
}

/// Before anything is started: another member at one of these ports would answer in the place of ours.
fn check_ports(client_ports: [u16; 3]) -> anyhow::Result<()> {
    // All stay open until the end, so that ports which overlap are found too.
    let mut listeners = Vec::new();
    for port in client_ports.into_iter().flat_map(|port| [port, port + 1]) {
        match TcpListener::bind(("127.0.0.1", port)) {
            Ok(listener) => listeners.push(listener),
            Err(error) if error.kind() == ErrorKind::AddrInUse => bail!(
                "port {port} is in use. Stop the member that you started earlier, or choose other ports.\n{USAGE}"
            ),
            Err(error) => bail!("cannot listen on port {port}: {error}\n{USAGE}"),
        }
    }
    Ok(())
}

fn new_member(folder: &Path, name: &'static str, client_port: u16, cluster: &str) -> Member {
    let client = format!("http://127.0.0.1:{client_port}");
    let peer = format!("http://127.0.0.1:{}", client_port + 1);
    let flags = [
        ("name", name.to_owned()),
        ("data-dir", folder.join(name).display().to_string()),
        ("listen-client-urls", client.clone()),
        ("advertise-client-urls", client),
        ("listen-peer-urls", peer.clone()),
        ("initial-advertise-peer-urls", peer),
        ("initial-cluster-token", "demo-cluster".to_owned()),
        ("initial-cluster", cluster.to_owned()),
        ("initial-cluster-state", "new".to_owned()),
    ];
    let flags = flags.into_iter().flat_map(|(flag, value)| [format!("--{flag}"), value]);
    let arguments = flags.chain(["--auto-repair".to_owned()]).collect();
    Member { name, client_port, arguments, log: folder.join(format!("{name}.log")), child: None }
}

/// Prints the cluster's state and every process exit, until a signal arrives.
async fn watch(members: &mut [Member], program: &Path) -> anyhow::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut announced = false;
    let mut checks = 0;
    loop {
        tokio::select! {
            _ = interrupt.recv() => return Ok(()),
            _ = terminate.recv() => return Ok(()),
            () = tokio::time::sleep(CHECK) => {}
        }
        for member in members.iter_mut() {
            let Some(status) = member.take_exit_status() else { continue };
            if !announced {
                bail!(
                    "{} ended ({status}) before the cluster was ready; see its log {}",
                    member.name,
                    member.log.display()
                );
            }
            println!("{} ended ({status}); to start it again:\n  {}", member.name, command(program, &member.arguments));
        }
        if !announced && members.iter().all(Member::is_ready) {
            announce(members);
            announced = true;
        }
        checks += 1;
        if !announced && checks > READY_CHECKS_MAX {
            bail!("the members did not become ready in time; see their logs in {FOLDER}");
        }
    }
}

fn announce(members: &[Member]) {
    let endpoints: Vec<String> =
        members.iter().map(|member| format!("http://127.0.0.1:{}", member.client_port)).collect();
    println!("three members are running; data and logs are in {FOLDER}:");
    for member in members {
        let process = member.child.as_ref().map_or(0, Child::id);
        println!("  {}  http://127.0.0.1:{}  process {process}", member.name, member.client_port);
    }
    println!("try:\n  kvorumctl --endpoints {} endpoint status -w table", endpoints.join(","));
    if let Some(child) = &members[0].child {
        println!("  kill -9 {}   # then put and get through the other two", child.id());
    }
    println!("Ctrl-C stops all members.");
}

fn command(program: &Path, arguments: &[String]) -> String {
    format!("{} {}", shell::word(&program.to_string_lossy()), shell::command_line(arguments))
}

fn stop(members: &mut [Member]) {
    for member in members.iter() {
        let id = member.child.as_ref().and_then(|child| i32::try_from(child.id()).ok()).and_then(Pid::from_raw);
        // A process that has already ended needs no signal.
        id.map(|id| kill_process(id, Signal::TERM)).transpose().ok();
    }
    for member in members {
        if let Some(child) = &mut member.child {
            drop(child.wait());
            member.forget_process();
        }
    }
}
