//! Types the commands of one page into a shell, in a folder of its own. Commands named `kvorum` or `etcd` are servers:
//! they run on as in another terminal, with the free ports of this run.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use kvorum_testkit::Folder;
use kvorum_testkit::ports::free_port;
use kvorum_testkit::wait::POLL_INTERVAL;
use rustix::process::{Pid, Signal, kill_process_group};

use super::compare::{Names, is_shown, translate};
use super::page::Tolerance;

/// Only a hang takes this long.
const LONGEST: Duration = Duration::from_secs(180);

/// Pause before a command is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(100);

/// The first words of commands that are servers.
const SERVERS: [&str; 2] = ["kvorum", "etcd"];

/// What a member and `kvorum demo-cluster` say when they serve clients.
const READY: [&str; 2] = ["ready to serve client requests", "three members are running"];

/// Servers use these if the page gives no others. The second follows the first, as in `kvorum demo-cluster`.
const DEFAULT_PORTS: [&str; 2] = ["2379", "2380"];

/// Waits for the server as long as it takes, unless the page sets another limit.
const TIMEOUTS: [(&str, &str); 2] = [("KVORUMCTL_COMMAND_TIMEOUT", "150s"), ("KVORUMCTL_DIAL_TIMEOUT", "150s")];

/// The programs that a page can use by name, besides those of the system.
pub struct Programs(pub Vec<(&'static str, PathBuf)>);

pub struct Shell {
    bash: Child,
    input: ChildStdin,
    /// The exit status of each command.
    statuses: Receiver<String>,
    servers: Vec<Server>,
    names: Names,
    steps: usize,
    folder: Folder,
}

struct Server {
    command: String,
    /// The shell that runs it, and leads its process group.
    process: Child,
    output: PathBuf,
    /// Whether later commands must wait until it is ready.
    is_awaited: bool,
}

impl Shell {
    /// `text` is what the page types and shows: every port in it becomes a free one.
    pub fn start(programs: &Programs, text: &str) -> Shell {
        let folder = Folder::new();
        let names = free_ports(text);
        let tools = folder.join(".tools");
        fs::create_dir(&tools).expect("a new folder is writable");
        for (name, program) in &programs.0 {
            write_tool(&tools.join(name), &wrapper(name, program, &names));
        }
        let path = std::env::var("PATH").unwrap_or_default();
        let mut bash = Command::new("bash")
            .args(["--noprofile", "--norc"])
            .current_dir(&folder)
            .env("PATH", format!("{}:{path}", tools.display()))
            .env("HOME", folder.path())
            .env("LC_ALL", "C.UTF-8")
            .envs(TIMEOUTS)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .expect("bash is installed");
        let (status, statuses) = channel();
        let lines = BufReader::new(bash.stdout.take().expect("it was piped")).lines();
        std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| status.send(line)));
        let mut input = bash.stdin.take().expect("it was piped");
        writeln!(input, "shopt -s expand_aliases").expect("bash reads its input");
        Shell { bash, input, statuses, servers: Vec::new(), names, steps: 0, folder }
    }

    /// Runs a command and compares its output with what the page shows.
    pub fn run(&mut self, command: &str, shown: &str, tolerance: Tolerance) -> Result<(), String> {
        let command = translate(command, &self.names);
        self.steps += 1;
        let script = self.folder.join(format!(".step{}", self.steps));
        let output = self.folder.join(format!(".output{}", self.steps));
        fs::write(&script, format!("{command}\n")).map_err(|error| error.to_string())?;
        if is_server(&command) {
            return self.serve(command, &script, output, shown, tolerance.numbers_vary);
        }
        self.await_servers()?;
        let script = script.display();
        let path = output.display();
        let began = Instant::now();
        loop {
            let status = self.ask(&format!("source {script} </dev/null >{path} 2>&1; echo $?"))?;
            let found = fs::read_to_string(&output).unwrap_or_default();
            let is_as_shown = is_shown(shown, &found, tolerance.numbers_vary, &mut self.names);
            // An error that the page shows is intended.
            if is_as_shown && (status == "0" || !shown.is_empty()) {
                return Ok(());
            }
            if !tolerance.is_repeated || began.elapsed() > LONGEST {
                return Err(format!("the page shows\n{shown}but the output is\n{found}with status {status}"));
            }
            std::thread::sleep(REPEAT_INTERVAL);
        }
    }

    /// Starts a server. Waits for the lines that the page shows, if any.
    fn serve(
        &mut self,
        command: String,
        script: &Path,
        output: PathBuf,
        shown: &str,
        numbers_vary: bool,
    ) -> Result<(), String> {
        if !shown.is_empty() {
            // Such as an error, because the other servers are running.
            self.await_servers()?;
        }
        // It gets the folder, variables and aliases that the shell has now.
        let state = self.folder.join(format!(".state{}", self.steps));
        self.ask(&format!("{{ export -p; alias; echo cd \"'$PWD'\"; }} >{}; echo $?", state.display()))?;
        let log = fs::File::create(&output).map_err(|error| error.to_string())?;
        let process = Command::new("bash")
            .args(["--noprofile", "--norc", "-O", "expand_aliases", "-c"])
            .arg(format!("source {}; source {}", state.display(), script.display()))
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(|error| error.to_string())?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .map_err(|error| error.to_string())?;
        self.servers.push(Server { command, process, output, is_awaited: shown.is_empty() });
        let server = self.servers.last_mut().expect("it was added");
        let began = Instant::now();
        while !shown.is_empty() {
            let has_ended = server.has_ended();
            let found = server.log();
            if shows_lines(shown, &found, numbers_vary, &mut self.names) {
                break;
            }
            if has_ended || began.elapsed() > LONGEST {
                return Err(format!("the page shows\n{shown}but the server's output is\n{found}"));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Waits until all servers are ready.
    fn await_servers(&mut self) -> Result<(), String> {
        let began = Instant::now();
        for server in self.servers.iter_mut().filter(|server| server.is_awaited) {
            while !server.is_ready() {
                if server.has_ended() || began.elapsed() > LONGEST {
                    return Err(format!("`{}` is not ready:\n{}", server.command, server.log()));
                }
                std::thread::sleep(POLL_INTERVAL);
            }
            server.is_awaited = false;
        }
        Ok(())
    }

    /// Writes a file of the page.
    pub fn write(&mut self, file: &str, text: &str) -> Result<(), String> {
        let path = self.folder.join(file);
        fs::write(&path, translate(text, &self.names)).map_err(|error| format!("{file}: {error}"))
    }

    /// Stops the last server with this word in its command, as Ctrl-C does.
    pub fn stop(&mut self, word: &str) -> Result<(), String> {
        self.await_servers()?;
        let is_meant = |server: &mut Server| server.command.contains(word) && !server.has_ended();
        let server = self
            .servers
            .iter_mut()
            .rev()
            .find_map(|server| is_meant(server).then_some(server))
            .ok_or("no such server is running")?;
        server.signal(Signal::INT);
        let began = Instant::now();
        while !server.has_ended() {
            if began.elapsed() > LONGEST {
                return Err(format!("`{}` does not stop:\n{}", server.command, server.log()));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn ask(&mut self, line: &str) -> Result<String, String> {
        writeln!(self.input, "{line}").map_err(|error| error.to_string())?;
        self.statuses.recv_timeout(LONGEST).map_err(|_| "the command does not end".to_owned())
    }
}

impl Server {
    fn has_ended(&mut self) -> bool {
        !matches!(self.process.try_wait(), Ok(None))
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output).unwrap_or_default()).into_owned()
    }

    fn is_ready(&self) -> bool {
        let log = self.log();
        READY.iter().any(|line| log.contains(line))
    }

    fn signal(&self, signal: Signal) {
        // The group may have ended.
        kill_process_group(Pid::from_child(&self.process), signal).ok();
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        for server in &mut self.servers {
            server.signal(Signal::KILL);
            server.process.wait().ok();
        }
        // The group includes the services that `ssh.sh` has started.
        kill_process_group(Pid::from_child(&self.bash), Signal::KILL).ok();
        self.bash.wait().ok();
    }
}

/// Of a server's log, pages show some lines, in order.
fn shows_lines(shown: &str, found: &str, numbers_vary: bool, names: &mut Names) -> bool {
    let mut learned = names.clone();
    let mut shown: VecDeque<&str> = shown.lines().filter(|line| *line != "…").collect();
    for line in found.lines() {
        if shown.front().is_some_and(|first| is_shown(first, line, numbers_vary, &mut learned)) {
            shown.pop_front();
        }
    }
    if shown.is_empty() {
        *names = learned;
    }
    shown.is_empty()
}

pub fn is_server(command: &str) -> bool {
    command.split(' ').find(|word| !word.contains('=')).is_some_and(|word| SERVERS.contains(&word))
}

/// A free port for each one in the text, and for the one after it, which `kvorum demo-cluster` uses. Ports that follow
/// each other continue to do so.
fn free_ports(text: &str) -> Names {
    let after_colon = text.split(':').skip(1).map(|rest| {
        let end = rest.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(rest.len());
        &rest[..end]
    });
    let shown =
        after_colon.chain(DEFAULT_PORTS).filter(|port| port.len() > 3).filter_map(|port| port.parse::<u16>().ok());
    let ports: BTreeSet<u16> = shown.flat_map(|port| [port, port.saturating_add(1)]).collect();
    let mut names = Names::new();
    let mut last: Option<(u16, u16)> = None;
    for port in ports {
        let mut free = free_port();
        // A port in between may be in use. Then nothing has used the previous one yet, but it has to follow, too.
        while last.is_some_and(|(shown, real)| shown + 1 == port && real + 1 != free) {
            let (shown, _) = last.expect("it was just compared");
            names.insert(shown.to_string(), free.to_string());
            last = Some((shown, free));
            free = free_port();
        }
        names.insert(port.to_string(), free.to_string());
        last = Some((port, free));
    }
    names
}

fn write_tool(path: &Path, text: &str) {
    fs::write(path, text).expect("a new folder is writable");
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("its owner may change it");
}

/// A script that runs a program with the ports of this run in place of its defaults.
fn wrapper(name: &str, program: &Path, names: &Names) -> String {
    let [client, peer] = DEFAULT_PORTS.map(|port| &names[port]);
    let program = program.display();
    match name {
        // Passwords are hashed quickly. Pages do not show it.
        "kvorum" | "etcd" => format!(
            r#"#!/usr/bin/env bash
case "$*" in
demo-cluster) exec {program} demo-cluster {client} {} {} ;;
grpc-proxy* | gateway* | *--config-file* | *--version* | *--help*) exec {program} "$@" ;;
esac
[[ "$*" == *-client-urls* ]] ||
    set -- --listen-client-urls=http://localhost:{client} --advertise-client-urls=http://localhost:{client} "$@"
name=default
[[ " $* " =~ " --name"[=\ ]([^ ]+) ]] && name=${{BASH_REMATCH[1]}}
[[ "$*" == *-peer-urls* ]] ||
    set -- --listen-peer-urls=http://localhost:{peer} --initial-advertise-peer-urls=http://localhost:{peer} \
        --initial-cluster="$name=http://localhost:{peer}" "$@"
exec {program} --bcrypt-cost=4 "$@"
"#,
            names.get("22379").map_or("22379", String::as_str),
            names.get("32379").map_or("32379", String::as_str),
        ),
        "kvorumctl" => format!(
            r#"#!/usr/bin/env bash
export KVORUMCTL_ENDPOINTS=${{KVORUMCTL_ENDPOINTS-${{ETCDCTL_ENDPOINTS-127.0.0.1:{client}}}}}
exec {program} "$@"
"#
        ),
        "ssh" => format!("#!/usr/bin/env bash\nCLIENT_PORT={client} exec {program} \"$@\"\n"),
        // `go run -C MODULE PACKAGE ARGUMENTS`, `cargo run -q -p PACKAGE --example NAME ARGUMENTS`
        "go" => format!("#!/usr/bin/env bash\nexec {program} \"${{@:5}}\"\n"),
        "cargo" => format!("#!/usr/bin/env bash\nexec {program} \"${{@:7}}\"\n"),
        _ => format!("#!/usr/bin/env bash\nexec {program} \"$@\"\n"),
    }
}
