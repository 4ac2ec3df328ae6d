//! The operator: types commands, starts and stops members, and distributes certificates. Everything here blocks, as an
//! operator does; clients work on other threads.

mod procedures;

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use kvorum_client::{Config, Tls};
use kvorum_testkit::Folder;
use kvorum_testkit::certificates::{Authority, CertificateSpec, Issued, write};
use kvorum_testkit::process::{Cluster, Member};
use kvorum_testkit::wait::LONG;

use crate::programs::{Programs, name};

/// Pause before a command is repeated.
const REPEAT: Duration = Duration::from_millis(100);

/// The folder with the certificates of clients and tools.
const CLIENT: &str = "client";

/// The user in the certificate of clients and tools.
pub const OPERATOR: &str = "operator";

/// A command that the operator typed.
#[derive(Clone, Debug)]
pub struct Typed {
    /// With names instead of ports, ids and folders.
    pub command: String,
    /// How often it was repeated until it succeeded.
    pub repeated: usize,
    /// Standard output and standard error of the last attempt.
    pub output: String,
    /// What the first attempt printed, if it failed.
    pub refused: Option<String>,
}

/// An operator with a cluster.
pub struct Operator {
    pub programs: Programs,
    pub cluster: Cluster,
    pub authority: Authority,
    /// Flags for all members, besides those for addresses and certificates.
    pub flags: Vec<String>,
    /// How long the operator repeats a command, or waits for a start. The default suffices on any busy machine.
    pub timeout: Duration,
    pub typed: Vec<Typed>,
    /// Texts in commands, and what the reader sees instead.
    aliases: Vec<(String, String)>,
    folder: Folder,
}

impl Operator {
    pub fn new(programs: Programs, flags: Vec<String>) -> Operator {
        let folder = Folder::new();
        let aliases = vec![(format!("{}/", folder.path().display()), String::new())];
        let authority = Authority::new("first authority");
        std::fs::create_dir(folder.join(CLIENT)).expect("the folder is new");
        trust(&folder.join(CLIENT), authority.pem());

        let cluster = Cluster::of(Vec::new());
        let operator =
            Operator { programs, cluster, authority, flags, timeout: LONG, typed: Vec::new(), aliases, folder };
        operator.renew_client_certificate();
        operator
    }

    /// The settings of a client with the operator's certificate.
    pub fn client_config(&self, urls: Vec<String>) -> Config {
        let file = |name: &str| self.client_file(name);
        let tls = Tls::new().ca_file(file("ca.crt")).identity_files(file("client.crt"), file("client.key"));
        Config::new(urls).tls(tls).expect("the certificates are valid")
    }

    /// The path of a file of the operator.
    pub fn file(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// The path of a file with the certificates of clients: `ca.crt`, `client.crt` or `client.key`.
    pub fn client_file(&self, name: &str) -> PathBuf {
        self.folder.join(CLIENT).join(name)
    }

    /// Writes that the operator did something else than calling a tool.
    pub fn note(&mut self, what: String) {
        self.typed.push(Typed { command: what, repeated: 0, output: String::new(), refused: None });
    }

    /// Shows `alias` instead of a text from now on.
    pub fn call(&mut self, text: &str, alias: &str) {
        self.aliases.push((text.to_owned(), alias.to_owned()));
    }

    fn readable(&self, text: &str) -> String {
        self.aliases.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
    }

    /// Types a command for a running cluster and returns its output.
    pub fn ctl(&mut self, arguments: &[&str]) -> Result<String, String> {
        let program = self.programs.ctl.clone();
        self.type_command(&program, arguments, |_| true)
    }

    /// Types a command for a running cluster until it succeeds.
    ///
    /// # Panics
    /// If it does not succeed in time.
    pub fn ctl_until_done(&mut self, arguments: &[&str]) -> String {
        self.try_ctl_until_done(arguments).unwrap_or_else(|output| panic!("{output}"))
    }

    /// Like [`Self::ctl_until_done`], but returns the last failure.
    pub fn try_ctl_until_done(&mut self, arguments: &[&str]) -> Result<String, String> {
        self.ctl_until(arguments, "no such text")
    }

    /// Types a command for a running cluster until it succeeds, or is refused for a reason that contains `done`: then
    /// an earlier attempt succeeded, and its answer was lost.
    pub fn ctl_until(&mut self, arguments: &[&str], done: &str) -> Result<String, String> {
        let program = self.programs.ctl.clone();
        let deadline = Instant::now() + self.timeout;
        self.type_command(&program, arguments, |output| output.contains(done) || Instant::now() > deadline)
    }

    /// Types a command for files.
    ///
    /// # Panics
    /// If it fails.
    pub fn utl(&mut self, arguments: &[&str]) -> String {
        let program = self.programs.utl.clone();
        self.type_command(&program, arguments, |_| true).unwrap_or_else(|output| panic!("{output}"))
    }

    /// Repeats a command until it succeeds, or until `is_final` accepts the text of its failure.
    fn type_command(
        &mut self,
        program: &Path,
        arguments: &[&str],
        is_final: impl Fn(&str) -> bool,
    ) -> Result<String, String> {
        let words: Vec<String> = arguments.iter().map(|word| quote(word)).collect();
        let command = self.readable(&format!("{} {}", name(program), words.join(" ")));
        let mut repeated = 0;
        let mut refused = None;
        let result = loop {
            match self.run(program, arguments, None) {
                Err(output) if !is_final(&output) => refused = refused.or(Some(output)),
                result => break result,
            }
            repeated += 1;
            std::thread::sleep(REPEAT);
        };
        let output = match &result {
            Ok((stdout, stderr)) => format!("{stdout}{stderr}"),
            Err(output) => output.clone(),
        };
        self.typed.push(Typed { command: command.clone(), repeated, output, refused });
        result.map(|(stdout, _)| stdout).map_err(|output| format!("{command}: {output}"))
    }

    /// Runs a program once, without recording it, and returns standard output and standard error, or both as an error.
    pub fn run(&self, program: &Path, arguments: &[&str], input: Option<&Path>) -> Result<(String, String), String> {
        let mut command = Command::new(program);
        command.args(arguments).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("XDG_STATE_HOME", self.file("state"));
        let file = |name: &str| self.client_file(name).display().to_string();
        let settings = [
            ("endpoints", self.cluster.urls().join(",")),
            ("cacert", file("ca.crt")),
            ("cert", file("client.crt")),
            ("key", file("client.key")),
        ];
        for (flag, value) in settings {
            // etcdctl refuses a setting that is given twice.
            if !arguments.iter().any(|argument| argument.starts_with(&format!("--{flag}="))) {
                command.env(format!("ETCDCTL_{}", flag.to_uppercase()), value);
            }
        }
        let input = input.map(|file| File::open(file).expect("the operator has written this file"));
        command.stdin(input.map_or_else(Stdio::null, Stdio::from));
        let output = command.output().map_err(|error| error.to_string())?;
        let [stdout, stderr] = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
        if output.status.success() { Ok((stdout, stderr)) } else { Err(format!("{stdout}{stderr}")) }
    }

    /// The flags of a member whose files are in `folder`, besides those for addresses.
    pub fn flags_in(&self, folder: &Folder) -> Vec<String> {
        [self.flags.clone(), tls_flags(folder)].concat()
    }

    /// Prepares a machine for a member: a folder with certificates, and free ports.
    pub fn prepare(&mut self, name: &str) -> Member {
        let folder = Folder::part_of(&self.folder, name).expect("members have different names");
        let flags = self.flags_in(&folder);
        trust(&folder, self.authority.pem());
        identify(&folder, "member", &member_certificate(&self.authority));
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let mut member = Member::prepare_in(folder, &self.programs.server, &flags);
        member.name = name.to_owned();
        let url = member.url().to_owned();
        let peer_url = member.peer_url().to_owned();
        self.call(&url, &format!("https://{name}:2379"));
        self.call(&peer_url, &format!("https://{name}:2380"));
        member
    }

    /// Starts a member, and waits until it serves.
    ///
    /// # Panics
    /// If it does not start.
    pub fn start(&mut self, index: usize) {
        self.try_start(index).unwrap_or_else(|error| panic!("{error}"));
    }

    fn try_start(&mut self, index: usize) -> Result<(), String> {
        let member = &mut self.cluster.members[index];
        let name = member.name.clone();
        let started = member.launch().and_then(|()| member.wait_until_ready(self.timeout));
        started.map_err(|error| format!("{name}: {error}"))?;
        self.note(format!("(start {name})"));
        Ok(())
    }

    pub fn stop(&mut self, index: usize) {
        self.cluster.members[index].stop();
        let name = self.cluster.members[index].name.clone();
        self.note(format!("(stop {name})"));
    }

    /// Stops and starts a member, and waits until all members are healthy.
    pub fn restart(&mut self, index: usize) {
        self.stop(index);
        self.start(index);
        self.ctl_until_done(&["endpoint", "health", "--cluster"]);
    }

    /// Ends a member without a shutdown, and deletes its data.
    pub fn lose(&mut self, index: usize) {
        let member = &mut self.cluster.members[index];
        member.kill();
        std::fs::remove_dir_all(member.folder().join("data")).expect("the member has data");
        let name = member.name.clone();
        self.note(format!("(the machine of {name} fails; its disk is lost)"));
    }

    /// Compares the hashes of all members' data while no client writes. Members that are behind get time to catch up.
    /// Returns a difference that remains.
    ///
    /// # Panics
    /// If a member does not answer.
    pub fn compare(&mut self) -> Option<String> {
        let began = Instant::now();
        loop {
            let output = self.ctl_until_done(&["endpoint", "hashkv", "--cluster", "-w", "fields"]);
            let values = |name: &str| output.lines().filter(|line| line.starts_with(name)).collect::<BTreeSet<_>>();
            if values("\"Revision\"").len() == 1 && values("\"Hash\"").len() == 1 {
                return None;
            }
            if began.elapsed() > self.timeout {
                return Some(format!("members hold different data: {output}"));
            }
        }
    }

    /// Types a command until it is refused.
    ///
    /// # Panics
    /// If it is not refused in time.
    pub fn ctl_until_refused(&mut self, arguments: &[&str]) {
        let began = Instant::now();
        while self.ctl(arguments).is_ok() {
            assert!(began.elapsed() < self.timeout, "{arguments:?} is refused");
        }
    }

    /// Issues certificates for all members and clients. Running programs read them when the next connection opens.
    pub fn renew_certificates(&mut self) {
        for member in &self.cluster.members {
            identify(member.folder(), "member", &member_certificate(&self.authority));
        }
        self.renew_client_certificate();
    }

    pub fn renew_client_certificate(&self) {
        let issued = self.authority.issue(CertificateSpec { common_name: OPERATOR, ..CertificateSpec::default() });
        identify(&self.folder.join(CLIENT), "client", &issued);
    }

    /// Distributes the certificates of trusted authorities to members and clients.
    pub fn trust(&mut self, authorities: &str) {
        for member in &self.cluster.members {
            trust(member.folder(), authorities);
        }
        trust(&self.folder.join(CLIENT), authorities);
    }
}

/// The flags for TLS on both ports, with `member.crt`, `member.key` and `ca.crt` in `folder`.
pub fn tls_flags(folder: &Folder) -> Vec<String> {
    let mut flags = Vec::new();
    for port in ["", "peer-"] {
        flags.push(format!("--{port}cert-file={}", folder.file("member.crt")));
        flags.push(format!("--{port}key-file={}", folder.file("member.key")));
        flags.push(format!("--{port}trusted-ca-file={}", folder.file("ca.crt")));
        flags.push(format!("--{port}client-cert-auth"));
    }
    flags
}

pub fn member_certificate(authority: &Authority) -> Issued {
    let names = &["127.0.0.1", "localhost"];
    authority.issue(CertificateSpec { common_name: "member", names, ..CertificateSpec::default() })
}

fn trust(folder: &Path, authorities: &str) {
    replace(folder, "ca.crt", authorities);
}

fn identify(folder: &Path, name: &str, issued: &Issued) {
    replace(folder, &format!("{name}.crt"), &issued.certificate);
    replace(folder, &format!("{name}.key"), &issued.key);
}

/// Replaces a file in one step, so that nobody reads half of it.
fn replace(folder: &Path, name: &str, content: &str) {
    let new = write(folder, &format!("{name}.new"), content);
    std::fs::rename(new, folder.join(name)).expect("a file can be renamed");
}

/// A word as it must be typed in a shell.
fn quote(word: &str) -> String {
    if word.is_empty() || word.contains([' ', '*', '$', '"']) { format!("'{word}'") } else { word.to_owned() }
}
