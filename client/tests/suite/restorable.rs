//! A member process that can be killed and restored from a snapshot with its own tools, behind a proxy that can break
//! connections.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use kvorum_client::{Client, Config, Header};
use kvorum_testkit::process::{self, Member};
use kvorum_testkit::tools;

use crate::world::{Kind, LONG, Mode, Proxy, address};

/// With these flags, a member elects itself sooner.
const QUICK_FLAGS: &[&str] = &["--heartbeat-interval=10", "--election-timeout=50", "--bcrypt-cost=4"];

/// A flag for [`Restorable::restore`] that changes the cluster's id.
pub const OTHER_ID: &str = "--initial-cluster-token=restored";

/// Defines three tests for every function listed: with Kvorum, etcd 3.7 and etcd 3.4.
macro_rules! tests_with_restores {
    ($($case:ident),* $(,)?) => {
        $(mod $case {
            crate::restorable::tests_with_restores!(@ $case:
                kvorum Kvorum,
                #[ignore = "needs etcd"] etcd_37 Etcd37,
                #[ignore = "needs etcd 3.4"] etcd_34 Installed
            );
        })*
    };
    (@ $case:ident: $($(#[$attribute:meta])? $name:ident $kind:ident),*) => {
        $(#[test]
        $(#[$attribute])?
        fn $name() {
            kvorum_testkit::wait::run(async {
                if let Some(server) = crate::restorable::Restorable::start(crate::world::Kind::$kind).await {
                    super::$case(server).await;
                }
            });
        })*
    };
}

pub(crate) use tests_with_restores;

pub struct Restorable {
    pub kind: Kind,
    pub proxy: Proxy,
    /// Connects through the proxy.
    pub client: Client,
    /// Connects to the member itself.
    pub direct: Client,
    member: Member,
    program: PathBuf,
    restore_tool: PathBuf,
}

impl Restorable {
    /// None if the server is not installed, which is printed.
    pub async fn start(kind: Kind) -> Option<Self> {
        let (program, restore_tool) = programs(kind)?;
        let member = Member::start(&program, QUICK_FLAGS).unwrap();
        let proxy = Proxy::start(address(member.url())).await;
        let client = connect(&proxy.url()).await;
        let direct = connect(member.url()).await;
        Some(Self { kind, proxy, client, direct, member, program, restore_tool })
    }

    /// Starts the gRPC proxy of this kind of server, in front of [`Self::proxy`], and connects to it.
    pub async fn grpc_proxy(&self) -> (process::Proxy, Client) {
        let proxy = process::Proxy::start(&self.program, "grpc-proxy", &[&self.proxy.url()], &[]).unwrap();
        let client = connect(proxy.address()).await;
        (proxy, client)
    }

    /// Writes a key without the proxy, and returns the revision.
    pub async fn put(&self, key: &str, value: &str) -> i64 {
        self.direct.put(key, value).await.unwrap().revision()
    }

    /// Saves the snapshot that [`Self::restore`] uses.
    pub async fn save(&self) {
        let mut snapshot = self.direct.maintenance().snapshot().await.unwrap();
        let mut bytes = Vec::new();
        while let Some(piece) = snapshot.next().await.unwrap() {
            bytes.extend_from_slice(&piece);
        }
        std::fs::write(self.member.folder().join("saved.db"), bytes).unwrap();
    }

    /// Replaces the member's data by the snapshot. The proxy lets nobody through until [`Self::reconnect`].
    /// Unless `flags` raise the revision, the restore uses revisions a second time, as etcd's does.
    pub async fn restore(&mut self, flags: &[&str]) {
        let keeps = self.kind == Kind::Kvorum && !flags.contains(&"--mark-compacted");
        self.restore_with(&[flags, if keeps { &["--keep-revisions"] } else { &[] }].concat()).await;
    }

    /// Gives the tool no other flags than `flags` and those of the member.
    pub async fn restore_with(&mut self, flags: &[&str]) {
        self.proxy.set(Mode::Cut);
        self.member.kill();
        let folder = self.member.folder();
        let peer_url = self.member.peer_url();
        std::fs::remove_dir_all(folder.join("data")).unwrap();
        let mut restore = Command::new(&self.restore_tool);
        restore.args(["snapshot", "restore", &folder.file("saved.db"), "--data-dir", &folder.file("data")]);
        restore.args([
            format!("--initial-cluster=default={peer_url}"),
            format!("--initial-advertise-peer-urls={peer_url}"),
        ]);
        tools::run(restore.args(flags)).unwrap();
        self.start_again().await;
    }

    /// Kills the member and starts it again. The proxy lets nobody through until [`Self::reconnect`].
    pub async fn crash(&mut self) {
        self.member.kill();
        self.proxy.set(Mode::Cut);
        self.start_again().await;
    }

    pub fn reconnect(&self) {
        self.proxy.set(Mode::Pass);
    }

    async fn start_again(&mut self) {
        self.member.restart().unwrap();
        self.proxy.set_target(address(self.member.url()));
        self.direct = connect(self.member.url()).await;
    }
}

/// The server, and the tool that restores its snapshots.
fn programs(kind: Kind) -> Option<(PathBuf, PathBuf)> {
    match kind {
        Kind::Kvorum => Some((tools::kvorum(), tools::kvorumutl())),
        Kind::Etcd37 => Some((tools::or_skip(tools::etcd())?, tools::or_skip(tools::released("etcdutl"))?)),
        Kind::Installed => {
            let etcd = tools::or_skip(tools::etcd_34())?;
            let etcdctl = Some(etcd.with_file_name("etcdctl")).filter(|etcdctl| etcdctl.is_file());
            Some((etcd, tools::or_skip(etcdctl.ok_or_else(|| "etcdctl 3.4 not installed".to_owned()))?))
        }
    }
}

/// With short pauses between retries, and time for calls on a busy machine.
pub fn config(endpoints: &str) -> Config {
    let config = Config::new(endpoints).backoff(Duration::from_millis(10), Duration::from_millis(100));
    config.dial_timeout(LONG).request_timeout(LONG)
}

async fn connect(endpoint: &str) -> Client {
    Client::connect_with(config(endpoint)).await.unwrap()
}
