//! Members inside the test's own process. A test can inspect their internals and change settings that have no flag.
//!
//! They are not in `kvorum_testkit`, so that other tests neither link the server nor are built again when it changes.
//!
//! ```
//! # kvorum_testkit::run(async {
//! let member = kvorum_embedded::Member::start();
//! let client = member.client();
//! client.put("greeting", "hello").await;
//! assert_eq!(client.get("greeting").await.as_deref(), Some("hello"));
//! # });
//! ```
//!
//! `Cluster::start(3)` starts three members.

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use kvorum_base::urls::Url;
use kvorum_config::{self as config, ClusterState, Command, Config};
use kvorum_server::start::{Running, StartError, launch};
use kvorum_testkit::Folder;
use kvorum_testkit::client::{Client, Fingerprint};
use kvorum_testkit::ports::{self, free_url};
use kvorum_testkit::wait::{LONG, POLL_INTERVAL, until};

/// A member with its folder. Dereferences to [`Running`]. Stops when dropped.
pub struct Member {
    /// Configuration of the next start.
    pub config: Config,
    /// None while the member is stopped.
    pub running: Option<Running>,
    client: OnceLock<Client>,
    folder: Folder,
}

impl Member {
    /// Starts a single-member cluster.
    pub fn start() -> Member {
        Member::start_with(|_| {})
    }

    /// Like [`Self::start`], after a change of the configuration.
    pub fn start_with(change: impl FnOnce(&mut Config)) -> Member {
        let mut member = Member::prepare(change);
        member.restart();
        member
    }

    /// Like [`Self::start`], with etcd's flags. They come after those for folder and addresses: if a flag is given
    /// twice, the last one counts.
    pub fn start_with_flags(flags: &[impl AsRef<str>]) -> Member {
        let mut member = Member::prepare_with_flags(flags).unwrap_or_else(|error| panic!("{error}"));
        member.restart();
        member
    }

    /// Creates a member with folder and addresses, without starting it.
    pub fn prepare(change: impl FnOnce(&mut Config)) -> Member {
        let folder = Folder::new();
        let mut config = *kvorum_server::embed::config(&folder.join("data")).rest;
        config.listen.listen_peer_urls = vec![url(&free_url())];
        change(&mut config);
        Member { config, running: None, client: OnceLock::new(), folder }
    }

    /// Like [`Self::prepare`], with etcd's flags. The error says why they are refused.
    pub fn prepare_with_flags(flags: &[impl AsRef<str>]) -> Result<Member, String> {
        let folder = Folder::new();
        let given = || flags.iter().map(AsRef::as_ref);
        let client = ports::client_url("http://127.0.0.1:0", given());
        let mut arguments = vec![
            format!("--data-dir={}", folder.file("data")),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={}", ports::peer_url(&free_url(), given())),
        ];
        arguments.extend(given().map(str::to_owned));
        match config::parse(&arguments, &[]) {
            Ok(Command::Serve { config, .. }) => {
                Ok(Member { config: *config, running: None, client: OnceLock::new(), folder })
            }
            Ok(_) => Err(format!("{arguments:?} start no member")),
            Err(config::Failure::Refused { message, .. }) => Err(message),
            Err(failure) => Err(format!("{failure:?}")),
        }
    }

    /// Starts a stopped member without waiting until it serves.
    pub fn begin(&mut self) -> Result<(), StartError> {
        assert!(self.running.is_none(), "the member is already running");
        self.client = OnceLock::new();
        self.running = Some(launch(&self.config)?);
        Ok(())
    }

    /// Starts the member on its existing data, after a clean stop if it is running. Its client port may change.
    pub fn restart(&mut self) {
        if self.running.is_some() {
            self.stop();
        }
        // Another test process may be looking for a free port, and hold this one for a moment.
        let began = Instant::now();
        while let Err(error) = self.begin() {
            assert!(error.address_in_use().is_some() && began.elapsed() < LONG, "the member does not start: {error}");
            std::thread::sleep(POLL_INTERVAL);
        }
        self.wait_until_ready().expect("the member serves");
    }

    /// Stops the member cleanly and asserts that it had not failed.
    pub fn stop(&mut self) {
        stop(self.running.take().expect("the member is running"));
    }

    /// A client. All clients share one connection until the next start; [`Client::new`] opens another.
    pub fn client(&self) -> Client {
        self.client.get_or_init(|| Client::new(&self.client_url())).clone()
    }

    /// The URL at which the member listens for peers.
    pub fn peer_url(&self) -> String {
        self.config.listen.listen_peer_urls[0].to_string()
    }

    /// The test's folder, which also contains the member's data.
    pub fn folder(&self) -> &Folder {
        &self.folder
    }

    pub fn data_dir(&self) -> &Path {
        &self.config.files.data_dir
    }

    pub fn id(&self) -> u64 {
        self.core().config.member_id.0
    }
}

impl Deref for Member {
    type Target = Running;

    fn deref(&self) -> &Running {
        self.running.as_ref().expect("the member is running")
    }
}

impl DerefMut for Member {
    fn deref_mut(&mut self) -> &mut Running {
        self.running.as_mut().expect("the member is running")
    }
}

/// Stops a member cleanly and asserts that it had not failed.
pub fn stop(mut member: Running) {
    member.stop();
    assert_eq!(member.core().lifecycle.failure(), None);
}

/// Several members with a stable leader, each in its own folder. Tests of elections use [`with_quick_elections`].
pub struct Cluster {
    pub members: Vec<Member>,
}

impl Cluster {
    /// Starts a cluster of `count` members.
    pub fn start(count: usize) -> Cluster {
        Cluster::start_with(count, |_| {})
    }

    /// Like [`Self::start`], after a change of each configuration.
    pub fn start_with(count: usize, change: impl Fn(&mut Config)) -> Cluster {
        let mut cluster = Cluster::prepare(count, change);
        cluster.start_all();
        cluster
    }

    /// Prepares members that know each other, without starting them.
    pub fn prepare(count: usize, change: impl Fn(&mut Config)) -> Cluster {
        Cluster::of((0..count).map(|index| prepare(index, &change)).collect())
    }

    /// Turns prepared members into the initial members of one cluster. Their names must differ.
    pub fn of(mut members: Vec<Member>) -> Cluster {
        let all: Vec<String> =
            members.iter().map(|member| format!("{}={}", member.config.name, member.peer_url())).collect();
        for Member { config, .. } in &mut members {
            config.listen.initial_advertise_peer_urls.clone_from(&config.listen.listen_peer_urls);
            config.cluster.initial_cluster = all.join(",");
            // One thread starts the members, one after the other.
            config.cluster.wait_for_founders = false;
        }
        Cluster { members }
    }

    /// Prepares another member that joins the cluster. Its [`Member::peer_url`] must be added to the cluster before it
    /// starts.
    pub fn prepare_joining_member(&mut self, change: impl Fn(&mut Config)) -> &mut Member {
        let mut member = prepare(self.members.len(), change);
        let others = &self.members[0].config.cluster.initial_cluster;
        let url = member.peer_url();
        member.config.cluster.initial_cluster = format!("{others},{}={url}", member.config.name);
        member.config.listen.initial_advertise_peer_urls.clone_from(&member.config.listen.listen_peer_urls);
        member.config.cluster.initial_cluster_state = ClusterState::Existing;
        self.members.push(member);
        self.members.last_mut().expect("it was pushed")
    }

    /// Starts all members, none of which may be running, and waits until they serve.
    pub fn start_all(&mut self) {
        for member in &mut self.members {
            member.begin().expect("a member starts");
        }
        // No member serves before a majority runs.
        for member in &self.members {
            member.wait_until_ready().expect("a quorum is running");
        }
    }

    pub fn client(&self, index: usize) -> Client {
        self.members[index].client()
    }

    /// Members that were not stopped; they may have failed.
    fn running(&self) -> impl Iterator<Item = (usize, &Member)> {
        self.members.iter().enumerate().filter(|(_, member)| member.running.is_some())
    }

    /// Waits until a member is the leader, and returns its index.
    pub async fn leader(&self) -> usize {
        until("a member leads", async || {
            let leader =
                self.running().find(|(_, member)| member.core().leader() == Some(member.core().config.member_id));
            leader.map(|(index, _)| index).ok_or("no leader")
        })
        .await
    }

    /// Waits until all running members have applied the same entries, and asserts that they hold the same data.
    pub async fn agree(&self) -> Fingerprint {
        until("all members have the same applied index", async || {
            let applied: Vec<_> = self.running().map(|(_, member)| member.core().reader.applied_index()).collect();
            if applied.windows(2).all(|pair| pair[0] == pair[1]) { Ok(()) } else { Err(format!("{applied:?}")) }
        })
        .await;
        let mut found = None;
        for (_, member) in self.running() {
            let fingerprint = member.client().fingerprint().await;
            assert_eq!(fingerprint, *found.get_or_insert(fingerprint), "{}", member.config.name);
        }
        found.expect("a member is running")
    }
}

/// Prepares the member `m<index>` of a cluster.
fn prepare(index: usize, change: impl Fn(&mut Config)) -> Member {
    Member::prepare(|config| {
        config.name = format!("m{index}");
        config.cluster.strict_reconfig_check = false;
        config.cluster.heartbeat_interval = Duration::from_millis(50);
        config.cluster.election_timeout = Duration::from_secs(5);
        change(config);
    })
}

/// etcd's default, for tests that need elections or requests that time out.
pub fn with_quick_elections(config: &mut Config) {
    config.cluster.election_timeout = Duration::from_secs(1);
}

/// Parses a URL for a configuration.
pub fn url(text: &str) -> Url {
    Url::parse(text).expect("tests give valid URLs")
}
