//! A measured server: a member of `testkit` with the flags that all servers get, and those that a case needs.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kvorum_testkit::Folder;
use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::{HasMember, Member, Signal};
use kvorum_testkit::profile::Profile;
use kvorum_testkit::slow_disk::{SlowDisk, SyncTime};
use tokio_rustls::TlsConnector;

use crate::control::Control;
use crate::extras::Extras;
use crate::tls::{Authority, signing_key};

/// Larger than any case needs.
const QUOTA: &str = "--quota-backend-bytes=68719476736";

const READY_TIME_MAX: Duration = Duration::from_secs(120);

/// A program that speaks etcd's API.
#[derive(Clone, Debug)]
pub struct Program {
    pub name: String,
    pub path: PathBuf,
    /// They precede etcd's flags.
    pub arguments: Vec<String>,
    /// The program is this one, as an empty service.
    pub floor: bool,
    pub extras: Extras,
    pub profile: Profile,
}

impl Program {
    pub fn new(name: impl Into<String>, path: impl Into<PathBuf>) -> Self {
        Self {
            name: name.into(),
            path: path.into(),
            arguments: Vec::new(),
            floor: false,
            extras: Extras::default(),
            profile: Profile::LOCAL,
        }
    }
}

/// The measured processes: one server, or all members of a cluster.
pub trait Processes {
    fn pids(&self) -> Vec<u32>;
    fn first_address(&self) -> SocketAddr;
}

impl Processes for Server {
    fn pids(&self) -> Vec<u32> {
        vec![self.pid()]
    }

    fn first_address(&self) -> SocketAddr {
        self.address()
    }
}

/// A server with its data.
pub struct Server {
    pub member: Member,
    /// Stops what runs for the server's [`Extras`].
    extras: Arc<Control>,
}

impl HasMember for Server {
    fn member(&self) -> &Member {
        &self.member
    }

    fn member_mut(&mut self) -> &mut Member {
        &mut self.member
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.extras.stop();
    }
}

impl Server {
    /// Starts `program` on an empty folder below `parent` and waits until it is ready.
    pub fn start(program: &Program, parent: &Path) -> Result<Server, String> {
        let mut server = Server::prepare(program, parent)?;
        server.resume()?;
        Ok(server)
    }

    /// As [`Self::start`], with TLS for clients; also returns a connector for it.
    pub fn start_with_tls(program: &Program, parent: &Path) -> Result<(Server, TlsConnector), String> {
        let authority = Authority::new();
        let mut server = Server::prepare_with(program, parent, |folder| authority.server_flags(folder))?;
        server.resume()?;
        Ok((server, authority.connector()?))
    }

    /// As [`Self::start`], with a second client port that uses TLS; also returns its address and a connector for it.
    pub fn start_with_tls_beside(
        program: &Program,
        parent: &Path,
    ) -> Result<(Server, SocketAddr, TlsConnector), String> {
        let authority = Authority::new();
        let secured = free_address();
        let mut flags = Vec::new();
        let mut server = Server::prepare_with(program, parent, |folder| {
            flags = authority.server_flags(folder);
            Vec::new()
        })?;
        let urls = format!("http://{},https://{secured}", server.address());
        flags.extend([format!("--listen-client-urls={urls}"), format!("--advertise-client-urls={urls}")]);
        flags.push(QUOTA.to_owned());
        server.member.set_flags(flags);
        server.resume()?;
        Ok((server, secured, authority.connector()?))
    }

    /// As [`Self::start`], with JSON Web Tokens signed by a new key (P-256).
    pub fn start_with_signed_tokens(program: &Program, parent: &Path) -> Result<Server, String> {
        let flag = |key: PathBuf| format!("--auth-token=jwt,sign-method=ES256,priv-key={},ttl=1h", key.display());
        let mut server = Server::prepare_with(program, parent, |folder| vec![flag(signing_key(folder))])?;
        server.resume()?;
        Ok(server)
    }

    /// Prepares a server on an empty folder below `parent`, without starting it.
    pub fn prepare(program: &Program, parent: &Path) -> Result<Server, String> {
        Server::prepare_with(program, parent, |_| Vec::new())
    }

    /// As [`Self::prepare`], with further flags; `flags` may put files into the server's folder.
    pub fn prepare_with(
        program: &Program,
        parent: &Path,
        flags: impl FnOnce(&Folder) -> Vec<String>,
    ) -> Result<Server, String> {
        let folder = Folder::below(parent).map_err(|error| format!("{}: {error}", parent.display()))?;
        let extras = Arc::default();
        let mut flags = [program.extras.flags(folder.path(), &extras)?, flags(&folder)].concat();
        // A lower quota would stop the large cases while they fill the store. Both servers get the same one.
        flags.push(QUOTA.to_owned());
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let mut member = Member::prepare_in(folder, &program.path, &flags);
        member.set_program(&program.path, &program.arguments.iter().map(String::as_str).collect::<Vec<_>>());
        if program.profile.sync_time != SyncTime::NONE {
            let disk = SlowDisk::new()?;
            disk.set_sync_time(program.profile.sync_time);
            member.set_disk(&disk);
        }
        Ok(Server { member, extras })
    }

    /// The folder of the server's log segments.
    pub fn log_folder(&self) -> PathBuf {
        self.member.folder().join("data/member/wal")
    }

    /// Starts a stopped server on its existing data; returns the time until it was ready.
    pub fn resume(&mut self) -> Result<Duration, String> {
        self.resume_within(READY_TIME_MAX)
    }

    /// As [`Self::resume`], with a longer time limit.
    pub fn resume_within(&mut self, longest: Duration) -> Result<Duration, String> {
        self.member.launch()?;
        self.member.wait_until_ready(longest)
    }

    pub fn address(&self) -> SocketAddr {
        let address = self.member.url().split_once("://").and_then(|(_, address)| address.parse().ok());
        address.expect("a member's URL has an IP address")
    }

    pub fn pid(&self) -> u32 {
        self.member.process_id()
    }

    /// Kills the server and waits for its end.
    pub fn kill(&mut self) {
        self.member.kill();
    }

    /// Asks the server to stop and waits for its end.
    pub fn stop(&mut self) -> Result<(), String> {
        self.member.signal(Signal::TERM);
        self.member.wait().map(drop)
    }
}
