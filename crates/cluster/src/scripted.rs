//! Fake peers and host names for tests, which answer from tables.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::addresses::{Resolve, ResolveError};
use super::versions::Versions;
use super::{PeerMembers, Peers};

/// Pairs of `host:port` and its address. Addresses resolve to themselves.
pub struct Names(pub &'static [(&'static str, &'static str)]);

impl Resolve for Names {
    fn resolve(&self, host_port: &str, _deadline: Instant) -> Result<SocketAddr, ResolveError> {
        let known = self.0.iter().find(|(name, _)| *name == host_port).map_or(host_port, |(_, address)| address);
        known
            .parse()
            .map_err(|_| ResolveError::Lookup { host_port: host_port.to_owned(), reason: "no such host".to_owned() })
    }
}

/// Answers by URL; a URL that is not in a table does not answer. `asked` records all queries.
#[derive(Default)]
pub struct Answers {
    pub members: BTreeMap<String, PeerMembers>,
    pub versions: BTreeMap<String, Versions>,
    pub downgrade_enabled: BTreeMap<String, bool>,
    pub asked: RefCell<Vec<String>>,
}

impl Answers {
    fn look_up<T: Clone>(&self, table: &BTreeMap<String, T>, url: &str, path: &str) -> Result<T, &'static str> {
        self.asked.borrow_mut().push(format!("{url}{path}"));
        table.get(url).cloned().ok_or("connection refused")
    }
}

impl Peers for Answers {
    type Error = &'static str;

    async fn members_of(&self, url: &str, _timeout: Duration) -> Result<PeerMembers, &'static str> {
        self.look_up(&self.members, url, super::MEMBERS_PATH)
    }

    async fn versions_of(&self, url: &str, _timeout: Duration) -> Result<Versions, &'static str> {
        self.look_up(&self.versions, url, super::VERSION_PATH)
    }

    async fn downgrade_enabled_of(&self, url: &str, _timeout: Duration) -> Result<bool, &'static str> {
        self.look_up(&self.downgrade_enabled, url, super::DOWNGRADE_ENABLED_PATH)
    }
}

/// Runs a future that never waits.
pub fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(future)
}

/// The URL of a port on 127.0.0.1.
pub fn local(port: u16) -> String {
    format!("http://{}:{port}", IpAddr::from([127, 0, 0, 1]))
}
