//! A proxy as a process: `gateway start` or `grpc-proxy start` of any program that takes etcd's flags.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, PoisonError};

use crate::ports::free_address;
use crate::wait::LONG;
use crate::{Client, Folder};

/// The log lines by which etcd's and our proxies say that they serve clients.
const READY_LINES: [&str; 2] = ["started gRPC proxy", "ready to proxy client requests"];

/// A running proxy. Dropping it kills its process.
#[derive(Debug)]
pub struct Proxy {
    child: Child,
    /// Host and port that clients connect to.
    address: String,
    log: Arc<Mutex<String>>,
    _folder: Folder,
}

impl Proxy {
    /// Starts `subcommand` of `program` in front of these endpoints, on a free port, and waits until it is ready.
    ///
    /// # Errors
    /// The output of a proxy that does not start.
    pub fn start(program: &Path, subcommand: &str, endpoints: &[&str], flags: &[&str]) -> Result<Proxy, String> {
        Self::start_command(&mut Command::new(program), subcommand, endpoints, flags)
    }

    /// Like [`Self::start`], for a program with an environment of its own.
    ///
    /// # Errors
    /// The output of a proxy that does not start.
    pub fn start_command(
        command: &mut Command,
        subcommand: &str,
        endpoints: &[&str],
        flags: &[&str],
    ) -> Result<Proxy, String> {
        let folder = Folder::new();
        let address = free_address().to_string();
        command.args([subcommand, "start"]);
        command.args([format!("--listen-addr={address}"), format!("--endpoints={}", endpoints.join(","))]);
        if subcommand == "grpc-proxy" {
            command.args([format!("--advertise-client-url={address}"), format!("--data-dir={}", folder.file("data"))]);
        }
        command.args(flags).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child =
            command.spawn().map_err(|error| format!("{}: {error}", command.get_program().to_string_lossy()))?;
        let output = BufReader::new(child.stderr.take().expect("stderr was piped"));
        let log = Arc::new(Mutex::new(String::new()));
        let (ready, is_ready) = channel();
        let lines = Arc::clone(&log);
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                let is_ready = READY_LINES.iter().any(|ready| line.contains(ready));
                let mut log = lines.lock().unwrap_or_else(PoisonError::into_inner);
                log.push_str(&line);
                log.push('\n');
                if is_ready {
                    // The receiver may be gone.
                    ready.send(()).ok();
                }
            }
        });
        let proxy = Proxy { child, address, log, _folder: folder };
        match is_ready.recv_timeout(LONG) {
            Ok(()) => Ok(proxy),
            Err(_) => Err(format!("the proxy was not ready:\n{}", proxy.log())),
        }
    }

    /// Host and port that clients connect to.
    pub fn address(&self) -> &str {
        &self.address
    }

    pub fn process_id(&self) -> u32 {
        self.child.id()
    }

    /// A client with a connection of its own, in plain text.
    pub fn client(&self) -> Client {
        Client::new(&format!("http://{}", self.address))
    }

    /// Everything that the proxy has logged.
    pub fn log(&self) -> String {
        self.log.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        if std::thread::panicking() {
            eprintln!("the proxy at {} logged:\n{}", self.address, self.log());
        }
    }
}
