//! Clients that change keys, leases and users and compact the history, whatever happens to the members.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kvorum_api::etcdserverpb as pb;
use kvorum_interop::random::Random;
use kvorum_testkit::Client;
use kvorum_testkit::client::put;
use kvorum_testkit::wait::POLL_INTERVAL;
use pb::request_op::Request;
use tokio::task::JoinSet;
use tonic::{Code, Status};

const KEYS: usize = 300;
const WRITERS_PER_MEMBER: usize = 2;

/// Leases and users have no revisions. One client changes them step by step, and puts the number of each step here.
const STEP_KEY: &str = "step";

pub struct Load {
    clients: JoinSet<()>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// The revision of each acknowledged write, and when it was acknowledged.
    acknowledged: Mutex<Vec<(i64, Instant)>>,
    newest_lease: AtomicI64,
    compactable: AtomicI64,
}

impl Load {
    pub fn start(urls: &[String], random: &mut Random) -> Load {
        let mut clients = JoinSet::new();
        let shared = Arc::<Shared>::default();
        for url in urls.iter().cycle().take(urls.len() * WRITERS_PER_MEMBER) {
            clients.spawn(write(Client::new(url), Arc::clone(&shared), Random::new(random.bits())));
        }
        clients.spawn(administer(Client::new(&random.pick(urls)), Arc::clone(&shared)));
        Load { clients, shared }
    }

    pub fn allow_compaction(&self, revision: i64) {
        self.shared.compactable.store(revision, Ordering::Relaxed);
    }

    /// Returns the acknowledged revisions with their times.
    pub async fn stop(mut self) -> Vec<(i64, Instant)> {
        self.clients.shutdown().await;
        std::mem::take(&mut self.shared.acknowledged.lock().expect("no client panics"))
    }
}

/// Expects the leases, users and roles of the step that the store names, or of the one after it.
pub async fn check_leases_and_users(client: &Client) {
    let mut found = BTreeSet::new();
    let leases = client.lease().lease_leases(pb::LeaseLeasesRequest {}).await.expect("leases").into_inner().leases;
    for pb::LeaseStatus { id } in leases {
        found.insert(format!("lease {id} of {} s", client.time_to_live(id).await.granted_ttl));
    }
    let roles = client.auth().role_list(pb::AuthRoleListRequest {}).await.expect("roles").into_inner().roles;
    found.extend(roles.iter().map(|role| format!("role {role}")));
    for name in client.auth().user_list(pb::AuthUserListRequest {}).await.expect("users").into_inner().users {
        let user = client.auth().user_get(pb::AuthUserGetRequest { name: name.clone() }).await.expect("a user");
        found.insert(format!("user {name}"));
        found.extend(user.into_inner().roles.iter().map(|role| format!("user {name} has role {role}")));
    }
    let done = client.get(STEP_KEY).await.map_or(0, |steps| steps.parse().expect("a number"));
    let expected = [done, done + 1].map(facts_after);
    assert!(expected.contains(&found), "after {done} steps: {found:#?}, expected one of {expected:#?}");
}

async fn write(client: Client, shared: Arc<Shared>, mut random: Random) {
    loop {
        let sent = tokio::time::timeout(Duration::from_secs(1), send(&client, &shared, &mut random)).await;
        match sent {
            Ok(Ok(Some(header))) => {
                shared.acknowledged.lock().expect("no client panics").push((header.revision, Instant::now()));
            }
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

async fn send(client: &Client, shared: &Shared, random: &mut Random) -> Result<Option<pb::ResponseHeader>, Status> {
    let name = |number: usize| format!("key/{number:04}");
    let first = random.below(KEYS);
    let length = if random.chance(1) { 20_000 } else { random.below(200) };
    let lease = if random.chance(20) { shared.newest_lease.load(Ordering::Relaxed) } else { 0 };
    let value: Vec<u8> = (0..length).map(|_| random.bits() as u8).collect();
    let put = pb::PutRequest { lease, ..put(&name(first), value) };
    let range_end = name(first + 2 + random.below(20)).into();
    let delete = pb::DeleteRangeRequest { key: name(first + 1).into(), range_end, prev_kv: false };
    Ok(match random.below(100) {
        0 => {
            client.compact(shared.compactable.load(Ordering::Relaxed), false).await?;
            None
        }
        1..10 => client.kv().delete_range(delete).await?.into_inner().header,
        10..25 => {
            let op = |request| pb::RequestOp { request: Some(request) };
            let is_absent = pb::Compare {
                key: put.key.clone(),
                target_union: Some(pb::compare::TargetUnion::Version(0)),
                ..Default::default()
            };
            let success = vec![op(Request::RequestPut(put)), op(Request::RequestDeleteRange(delete))];
            let txn = pb::TxnRequest { compare: vec![is_absent], failure: success[..1].to_vec(), success };
            client.kv().txn(txn).await?.into_inner().header
        }
        _ => client.kv().put(put).await?.into_inner().header,
    })
}

/// What a step does, and to which number of lease, user or role.
enum Step {
    GrantLease(i64),
    AddUser(i64),
    AddRole(i64),
    GrantRole(i64),
    RevokeLease(i64),
    DeleteUser(i64),
}

impl Step {
    fn of(step: i64) -> Step {
        let old = step / 6 + 1;
        let new = step / 6 + 4;
        match step % 6 {
            0 => Step::GrantLease(new),
            1 => Step::AddUser(new),
            2 => Step::AddRole(new),
            3 => Step::GrantRole(new),
            4 => Step::RevokeLease(old),
            _ => Step::DeleteUser(old),
        }
    }

    async fn send(&self, client: &Client) -> Result<(), Status> {
        let mut lease = client.lease();
        let mut auth = client.auth();
        let sent = match *self {
            Step::GrantLease(id) => lease.lease_grant(pb::LeaseGrantRequest { id, ttl: ttl(id) }).await.map(drop),
            Step::AddUser(id) => {
                let user = pb::AuthUserAddRequest { name: id.to_string(), password: "x".into(), ..Default::default() };
                auth.user_add(user).await.map(drop)
            }
            Step::AddRole(id) => auth.role_add(pb::AuthRoleAddRequest { name: id.to_string() }).await.map(drop),
            Step::GrantRole(id) => {
                let grant = pb::AuthUserGrantRoleRequest { user: id.to_string(), role: id.to_string() };
                auth.user_grant_role(grant).await.map(drop)
            }
            Step::RevokeLease(id) => lease.lease_revoke(pb::LeaseRevokeRequest { id }).await.map(drop),
            Step::DeleteUser(id) => {
                auth.user_delete(pb::AuthUserDeleteRequest { name: id.to_string() }).await.map(drop)
            }
        };
        match sent {
            // There is nothing to remove yet, or an attempt without an answer has done it.
            Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::NotFound) => Ok(()),
            sent => sent,
        }
    }
}

fn ttl(lease: i64) -> i64 {
    10_000 + lease
}

async fn administer(client: Client, shared: Arc<Shared>) {
    for number in 0..=i64::MAX {
        let step = Step::of(number);
        while step.send(&client).await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let done = put(STEP_KEY, (number + 1).to_string());
        while client.try_put(done.clone()).await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if let Step::GrantLease(id) = step {
            shared.newest_lease.store(id, Ordering::Relaxed);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn facts_after(steps: i64) -> BTreeSet<String> {
    let mut facts = BTreeSet::new();
    let lease = |id| format!("lease {id} of {} s", ttl(id));
    let grant = |id| format!("user {id} has role {id}");
    for step in (0..steps).map(Step::of) {
        match step {
            Step::GrantLease(id) => facts.insert(lease(id)),
            Step::AddUser(id) => facts.insert(format!("user {id}")),
            Step::AddRole(id) => facts.insert(format!("role {id}")),
            Step::GrantRole(id) => facts.insert(grant(id)),
            Step::RevokeLease(id) => facts.remove(&lease(id)),
            Step::DeleteUser(id) => facts.remove(&format!("user {id}")) && facts.remove(&grant(id)),
        };
    }
    facts
}
