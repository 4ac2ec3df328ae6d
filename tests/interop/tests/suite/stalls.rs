//! Members on disks and connections that are slow, or that stall and resume: one staged fault in each test.

mod client;
mod disks;
mod failover;
mod leases;
mod long_work;
mod messages;
mod recovery;
mod second_copies;
mod sending_on;
mod stops;
mod tokens;
mod watches;

use std::path::Path;
use std::time::Duration;

use kvorum_api::{EtcdError, etcdserverpb as pb};
use kvorum_testkit::client::{key_range, put};
use kvorum_testkit::network::Network;
use kvorum_testkit::process::{Cluster, Program, QUICK_ELECTIONS};
use kvorum_testkit::slow_disk::SlowDisk;
use kvorum_testkit::wait::{eventually, in_time, until};
use kvorum_testkit::{Client, tools};

/// The roles at the start of a test.
const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const OTHER_FOLLOWER: usize = 2;

/// Members can be removed before connections are five seconds old.
const ANY_REMOVAL: &str = "--strict-reconfig-check=false";

/// The folders in which a member builds a database.
const NEW_DATABASES: &str = ".kvorum.tmp";

/// A cluster whose disks and network a test controls.
struct Stage {
    cluster: Cluster,
    disks: Vec<SlowDisk>,
    network: Network,
}

impl Stage {
    async fn start(size: usize, flags: &[&str]) -> Option<Stage> {
        Self::start_with(&tools::server_under_test(), size, flags).await
    }

    async fn start_with(server: &Path, size: usize, flags: &[&str]) -> Option<Stage> {
        let program = Program::new("member", server);
        let disks: Vec<SlowDisk> = tools::or_skip((0..size).map(|_| SlowDisk::new()).collect())?;
        let (cluster, network) = Cluster::bootstrap_with(&vec![&program; size], flags, |members| {
            members.iter_mut().zip(&disks).for_each(|(member, disk)| member.set_disk(disk));
            Network::between(members).expect("the relays start")
        })
        .await;
        cluster.move_leader(LEADER).await;
        Some(Stage { cluster, disks, network })
    }
}

async fn wait_for_write(client: &Client) {
    // A put that was lost with a connection or a leader is answered only after the member's own timeout.
    let attempt = || tokio::time::timeout(Duration::from_secs(5), client.try_put(put("written", "")));
    until("the member takes a write", async || attempt().await.unwrap_or(Err(tonic::Status::unknown("no answer"))))
        .await;
}

async fn wait_for_new_leader(cluster: &Cluster, asked: usize) {
    let not_new = [0, cluster.members[LEADER].id];
    until("another member leads", async || match cluster.client(asked).status().await.leader {
        leader if not_new.contains(&leader) => Err(format!("leader {leader:x}")),
        _ => Ok(()),
    })
    .await;
}

async fn wait_for_no_leader(client: &Client) {
    until("the member has no leader", async || match client.status().await.leader {
        0 => Ok(()),
        leader => Err(format!("leader {leader:x}")),
    })
    .await;
}

async fn wait_until_compacted(client: &Client, revision: i64) {
    let range = pb::RangeRequest { revision, serializable: true, ..key_range("key") };
    until("the revision is compacted", async || match client.kv().range(range.clone()).await {
        Err(status) if status.message() == EtcdError::Compacted.text() => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

fn requiring_leader<T>(messages: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(messages);
    request.metadata_mut().insert("hasleader", "true".parse().expect("a header value"));
    request
}

/// Puts 20 times a second until the test ends, without waiting for replies.
fn keep_writing(client: Client) {
    tokio::spawn(async move {
        loop {
            let client = client.clone();
            tokio::spawn(async move { client.try_put(put("steady", "")).await });
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
}
