//! Tests of a member inside the test's process, through real sockets. This module adds the helpers that `testkit`
//! lacks. With `KVORUM_TEST_VALUE_BUDGET=0` no values stay in memory, so that every read goes to the backend;
//! `cargo xtask test` runs them both ways.

mod advisories;
mod auth;
mod bad_input;
mod clusters;
mod commits;
mod compactions;
mod corruption;
mod diagnostics;
mod discovery;
mod files;
mod forced;
mod foreign;
mod gateway;
mod leases;
mod lost_data;
mod pages;
mod proposals;
pub mod raw;
mod shrinking;
mod snapshots;
mod sockets;
mod space;
mod starting;
mod traces;
mod transactions;

use std::path::Path;
use std::time::{Duration, Instant};

use kvorum_api::LeaseId;
use kvorum_api::etcdserverpb as pb;
use kvorum_api::etcdserverpb::watch_client::WatchClient;
use kvorum_api::mvccpb::Event;
use kvorum_config::Config;
use kvorum_embedded::{Cluster, Member, url, with_quick_elections};
use kvorum_server::member::core::Waiter;
use kvorum_server::start::Running;
use kvorum_testkit::client::{Fingerprint, Watch, key_range, put, watch_all, whole_range};
use kvorum_testkit::wait::{POLL_INTERVAL, eventually, until, until_value};
use kvorum_testkit::{Client, run};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;

/// Starts a member with the value budget of this run.
fn start() -> Member {
    start_with(|_| {})
}

fn start_with(change: impl FnOnce(&mut Config)) -> Member {
    let mut member = prepare(change);
    member.restart();
    member
}

fn prepare(change: impl FnOnce(&mut Config)) -> Member {
    Member::prepare(|config| {
        with_value_budget(config);
        change(config);
    })
}

fn start_cluster(count: usize, change: impl Fn(&mut Config)) -> Cluster {
    Cluster::start_with(count, |config| {
        with_value_budget(config);
        change(config);
    })
}

fn with_value_budget(config: &mut Config) {
    if let Some(value_budget_bytes) = kvorum_testkit::tools::number("KVORUM_TEST_VALUE_BUDGET") {
        config.store.value_budget_bytes = value_budget_bytes;
    }
}

/// Heartbeat and election times so short that leases of one second are granted.
fn with_short_timeouts(config: &mut Config) {
    config.cluster.heartbeat_interval = Duration::from_millis(10);
    config.cluster.election_timeout = Duration::from_millis(100);
}

/// The id of the lease that [`short_lease`] grants.
const SHORT_LEASE: i64 = 1;

/// Grants a lease, puts keys with it, and returns their revision. Both enter the log in one step, so the lease cannot
/// expire in between.
async fn short_lease(member: &Member, ttl: i64, keys: &[&str]) -> i64 {
    let puts = keys.iter().map(|key| pb::request_op::Request::RequestPut(leased(key, SHORT_LEASE)));
    let success = puts.map(|request| pb::RequestOp { request: Some(request) }).collect();
    let lease_grant = Some(pb::LeaseGrantRequest { id: SHORT_LEASE, ttl });
    let txn = Some(pb::TxnRequest { success, ..Default::default() });
    let core = member.core();
    let mut proposals = Vec::new();
    let mut outcomes = Vec::new();
    for request in [
        pb::InternalRaftRequest { lease_grant, ..Default::default() },
        pb::InternalRaftRequest { txn, ..Default::default() },
    ] {
        let (sender, outcome) = oneshot::channel();
        proposals.push(core.proposal(core.encode_with_id(request), Waiter::Channel(sender)));
        outcomes.push(outcome);
    }
    core.propose_all(&mut proposals);
    let mut revision = 0;
    for outcome in outcomes {
        revision = outcome.await.expect("an answer").0.expect("the request is applied").revision;
    }
    revision
}

fn watch_after(revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { start_revision: revision + 1, ..watch_all() }
}

fn leased(key: &str, lease: i64) -> pb::PutRequest {
    pb::PutRequest { lease, ..put(key, "leased") }
}
