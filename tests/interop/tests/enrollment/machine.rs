//! A machine: a home directory, a pair of ports, and at most one `kvorum` process.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Instant;

use kvorum_net::tls::{OutgoingTls, TlsOptions};
use kvorum_testkit::command::{self, Outcome};
use kvorum_testkit::ports::free_port;
use kvorum_testkit::process::{READY_LINE, Signal};
use kvorum_testkit::wait::{LONG, POLL_INTERVAL};
use kvorum_testkit::{Folder, tools};
use rustix::process::{Pid, kill_process};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

pub struct Machine {
    pub name: String,
    pub port: u16,
    pub variables: Vec<(&'static str, &'static str)>,
    pub home: Folder,
    process: Option<Child>,
}

/// A cluster with the members `m1`, `m2` and so on, which run with these variables.
pub fn cluster<const SIZE: usize>(variables: &[(&'static str, &'static str)]) -> [Machine; SIZE] {
    let mut machines: [Machine; SIZE] = std::array::from_fn(|index| Machine::new(&format!("m{}", index + 1)));
    machines.iter_mut().for_each(|machine| machine.variables = variables.to_vec());
    machines[0].set_up(&["init"]).wait_until_ready();

    // All join at once.
    let token = machines[0].token();
    machines[1..].iter_mut().for_each(|machine| _ = machine.set_up(&["join", &token]));
    machines[1..].iter_mut().for_each(Machine::wait_until_ready);
    machines
}

/// Asks until the answer is `Ok`.
#[track_caller]
pub fn until<T>(what: &str, mut ask: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match ask() {
            Ok(answer) => return answer,
            Err(seen) => assert!(began.elapsed() < LONG, "waited until {what}; last saw: {seen}"),
        }
        std::thread::sleep(5 * POLL_INTERVAL);
    }
}

/// Sends `text` to a port over TLS, and returns what comes back until the connection ends. `certificate` is the
/// path of a certificate and its key, without their extensions.
pub fn response(port: u16, certificate: Option<&Path>, protocol: &str, text: &str) -> String {
    let file = |extension| certificate.map(|path| path.with_extension(extension));
    let options = TlsOptions { cert_file: file("crt"), key_file: file("key"), self_signed: true, ..Default::default() };
    let mut config = ClientConfig::clone(&OutgoingTls::new(options).expect("the files are usable").config());
    config.alpn_protocols = protocol.split(',').map(|name| name.as_bytes().to_vec()).collect();
    let session = ClientConnection::new(Arc::new(config), "localhost".try_into().expect("a name")).expect("a session");
    let mut stream = StreamOwned::new(session, TcpStream::connect(("127.0.0.1", port)).expect("the port is open"));

    // A rejection ends either step.
    let mut response = Vec::new();
    drop(stream.write_all(text.as_bytes()).and_then(|()| stream.read_to_end(&mut response)));
    String::from_utf8_lossy(&response).into_owned()
}

impl Machine {
    pub fn new(name: &str) -> Self {
        let mut port = free_port();
        while let next = free_port()
            && next != port + 1
        {
            port = next;
        }
        Self { name: name.to_owned(), port, variables: Vec::new(), home: Folder::new(), process: None }
    }

    pub fn endpoint(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }

    /// The data directory, which is where plain `kvorum` looks.
    pub fn data(&self) -> PathBuf {
        self.home.join("default.etcd")
    }

    pub fn certs(&self) -> PathBuf {
        self.data().join("certs")
    }

    /// `kvorum init` or `kvorum join` with these arguments.
    pub fn setup_command(&self, arguments: &[&str]) -> Command {
        let mut command = self.kvorum();
        let address = format!("--address=127.0.0.1:{}", self.port);
        command.args([arguments[0], "--name", &self.name, &address, "--data-dir=default.etcd"]).args(&arguments[1..]);
        command
    }

    pub fn set_up(&mut self, arguments: &[&str]) -> &mut Self {
        self.spawn(self.setup_command(arguments))
    }

    /// Runs `kvorum init` or `kvorum join`, which must fail with this text.
    #[track_caller]
    pub fn is_refused(&self, arguments: &[&str], text: &str) {
        command::finish(self.setup_command(arguments), "").check(1, &[text]);
    }

    /// Runs plain `kvorum`.
    pub fn start(&mut self) -> &mut Self {
        self.spawn(self.kvorum())
    }

    pub fn spawn(&mut self, mut command: Command) -> &mut Self {
        self.kill();
        let log = File::create(self.home.join("log")).expect("the folder is writable");
        command.stdout(log.try_clone().expect("a second descriptor")).stderr(log);
        self.process = Some(command.spawn().expect("the program starts"));
        self
    }

    #[track_caller]
    pub fn wait_until_ready(&mut self) {
        until("the member serves", || {
            assert!(self.is_running(), "{} has ended: {}", self.name, self.log());
            if self.is_ready() { Ok(()) } else { Err(self.log()) }
        });
    }

    pub fn is_ready(&self) -> bool {
        self.log().contains(READY_LINE)
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.try_wait().expect("a child can be asked").is_none())
    }

    /// What the last process has printed.
    pub fn log(&self) -> String {
        fs::read_to_string(self.home.join("log")).unwrap_or_default()
    }

    pub fn signal(&mut self, signal: Signal) {
        if self.is_running() {
            kill_process(Pid::from_child(self.process.as_ref().expect("it runs")), signal).expect("it is our child");
        }
    }

    pub fn stop_with(&mut self, signal: Signal) {
        self.signal(signal);
        self.process.take().into_iter().for_each(|mut process| drop(process.wait()));
    }

    pub fn kill(&mut self) {
        self.stop_with(Signal::KILL);
    }

    pub fn lose_disk(&mut self) {
        self.kill();
        fs::remove_dir_all(self.data()).expect("the machine has data");
    }

    /// Runs `kvorumctl` in the home directory, where it finds its credentials by itself.
    pub fn ctl(&self, line: &str) -> Outcome {
        command::finish(self.tool(command::kvorumctl(), line), "")
    }

    /// A tool with the words of `line` as its arguments.
    pub fn tool(&self, mut command: Command, line: &str) -> Command {
        command
            .args(line.split(' '))
            .current_dir(&self.home)
            .env("HOME", self.home.path())
            .env_remove("XDG_CONFIG_HOME");
        command
    }

    #[track_caller]
    pub fn token(&self) -> String {
        self.ctl("token create").check(0, &[]).output.trim().to_owned()
    }

    /// The names of the members in order, with a `?` after each learner.
    #[track_caller]
    pub fn members(&self) -> String {
        let name = |line: &str| {
            let fields: Vec<&str> = line.split(", ").collect();
            format!("{}{}", fields[2], if fields[5] == "true" { "?" } else { "" })
        };
        let mut names: Vec<String> = self.ctl("member list").check(0, &[]).output.lines().map(name).collect();
        names.sort();
        names.join(" ")
    }

    fn kvorum(&self) -> Command {
        let mut command = command::of(&tools::kvorum());
        command.env_clear().env("HOME", self.home.path()).envs(self.variables.iter().copied());
        command.current_dir(&self.home).stdin(Stdio::null());
        command
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("== the log of {} ends with\n{}", self.name, lines[lines.len().saturating_sub(12)..].join("\n"));
        }
    }
}
