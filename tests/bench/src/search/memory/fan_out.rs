//! Fan-out: one write, revoked lease or proclamation reaches thousands of watchers or observers.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvorum_api::v3electionpb::{self as election, election_client::ElectionClient};
use kvorum_api::{authpb, etcdserverpb as pb};
use kvorum_base::random::Random;
use kvorum_testkit::client::{key_range, put, put_all};
use kvorum_testkit::{Client, wait};
use tonic::{Request, Status, Streaming};

use super::calls::{STALL_TIME, connect, count_closed, is_refusal, pick, watch_many_times};

/// What all receivers get together. It is more than a small member's memory.
const DELIVERED_BYTES: usize = 400_000_000;

/// The keys that one write puts, or one lease holds.
const KEYS: usize = 10;

const LEADER_VALUE_BYTES: usize = 1_000_000;

const PERMISSIONS: usize = 1_000;
const ROLE_READS: usize = 10_000;

/// Two copies of this role for each of these grants are more than a small member's memory.
const HEAVY_ROLE_BYTES: usize = 1_000_000;
const HEAVY_GRANTS: usize = 150;

/// The number of concurrent `UserAdd` or `Authenticate` calls.
const USERS_AT_ONCE: usize = 64;

/// Numbers the key prefixes, so that concurrent loads use different keys.
static RUNS: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy, Debug)]
enum Cause {
    Write,
    EndedLease,
    /// A `Proclaim` call, whose value goes to all observers of the election.
    Proclamation,
}

/// More receivers may be asked for than fit. Those may be refused, or their connections closed.
#[derive(Clone, Copy, Debug)]
pub struct FanOut {
    cause: Cause,
    receivers: usize,
    connections: usize,
    /// How many watchers share a stream.
    per_stream: usize,
    is_stalled: bool,
}

impl FanOut {
    pub fn draw(random: &mut Random) -> Self {
        let cause = pick(random, &[Cause::Write, Cause::EndedLease, Cause::Proclamation]);
        Self {
            cause,
            receivers: pick(random, &[600, 8_000, 50_000]),
            connections: pick(random, &[1, 10, 300]),
            per_stream: if matches!(cause, Cause::Proclamation) { 1 } else { pick(random, &[1, 100]) },
            is_stalled: random.chance(300),
        }
    }

    pub async fn run(self, url: &str) -> Result<(), Status> {
        let client = Client::new(url);
        let name = format!("fan/{}", RUNS.fetch_add(1, Ordering::Relaxed));
        let lease = client.lease().lease_grant(pb::LeaseGrantRequest { ttl: 3_600, id: 0 }).await?.into_inner().id;
        let revoke = async || client.lease().lease_revoke(pb::LeaseRevokeRequest { id: lease }).await.map(drop);
        let bytes = DELIVERED_BYTES / self.receivers;
        let write = async || {
            let leased = |number| pb::PutRequest { lease, ..put(&format!("{name}/{number}"), vec![0; bytes / KEYS]) };
            client.kv().txn(put_all((0..KEYS).map(leased))).await.map(drop)
        };

        match self.cause {
            Cause::Write => self.deliver(self.watch(url, &name).await?, write()).await?,
            Cause::EndedLease => {
                write().await?;
                return self.deliver(self.watch(url, &name).await?, revoke()).await;
            }
            Cause::Proclamation => {
                let mut elections = ElectionClient::new(client.channel());
                let campaign = election::CampaignRequest { name: name.clone().into(), lease, value: "first".into() };
                let leader = elections.campaign(campaign).await?.into_inner().leader;
                let proclaim = election::ProclaimRequest { leader, value: vec![0; bytes].into() };
                let observers = self.observe(url, &name).await?;
                self.deliver(observers, async { elections.proclaim(proclaim).await.map(drop) }).await?;
            }
        }
        revoke().await
    }

    /// Opens Watch or Observe streams. Returns each accepted stream with its number of watchers or observers.
    async fn open<T>(
        self,
        url: &str,
        open_one: impl AsyncFn(tonic::transport::Channel) -> Result<(Streaming<T>, usize), Status>,
    ) -> Result<Vec<(Streaming<T>, usize)>, Status> {
        let (mut opened, mut failed) = (Vec::new(), Vec::new());
        let channels = connect(url, self.connections, false);
        let mut opening = stream::iter(channels.iter().cycle().take(self.receivers / self.per_stream))
            .map(|channel| tokio::time::timeout(STALL_TIME, open_one(channel.clone())))
            .buffer_unordered(self.connections.max(100));
        // A stream that is not answered waits for memory, and so would all further ones.
        while let Some(Ok(result)) = opening.next().await {
            match result {
                Ok(stream) => opened.push(stream),
                Err(status) if is_refusal(&status) => {}
                Err(status) => failed.push(Err::<(), _>(status)),
            }
        }
        count_closed(failed)?;
        Ok(opened)
    }

    async fn watch(self, url: &str, name: &str) -> Result<Vec<(Streaming<pb::WatchResponse>, usize)>, Status> {
        let (key, range_end) = (format!("{name}/").into(), format!("{name}0").into());
        let watch = pb::WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        self.open(url, async |channel| watch_many_times(channel, watch.clone(), self.per_stream).await).await
    }

    async fn observe(self, url: &str, name: &str) -> Result<Vec<(Streaming<election::LeaderResponse>, usize)>, Status> {
        self.open(url, async |channel| {
            let request = election::LeaderRequest { name: name.to_owned().into() };
            let mut leaders = ElectionClient::new(channel).observe(request).await?.into_inner();
            let first = leaders.message().await?;
            Ok((leaders, usize::from(first.is_some())))
        })
        .await
    }

    /// Runs `cause`, and takes one response for each receiver.
    async fn deliver<T>(
        self,
        mut streams: Vec<(Streaming<T>, usize)>,
        cause: impl Future<Output = Result<(), Status>>,
    ) -> Result<(), Status> {
        cause.await?;
        if self.is_stalled {
            tokio::time::sleep(STALL_TIME).await;
            return Ok(());
        }

        let accepted: usize = streams.iter().map(|(_, receivers)| receivers).sum();
        let reading = join_all(streams.iter_mut().map(async |(stream, receivers)| {
            for _ in 0..*receivers {
                stream.message().await?.ok_or_else(|| Status::aborted("the stream has ended"))?;
            }
            Ok(())
        }));
        let read =
            tokio::time::timeout(wait::LONG, reading).await.map_err(|_| Status::deadline_exceeded("no event"))?;
        let closed = count_closed(read)?;
        println!("    {accepted} of {} receivers were accepted, and {closed} streams closed", self.receivers);
        Ok(())
    }
}

/// Candidates of one lease wait for a leader with a large value. They may be refused, or their connections closed.
pub async fn campaign_behind_large_value(url: &str, connections: usize) -> Result<(), Status> {
    let client = Client::new(url);
    let name = format!("fan/{}", RUNS.fetch_add(1, Ordering::Relaxed));
    let grant = async || client.lease().lease_grant(pb::LeaseGrantRequest { ttl: 3_600, id: 0 }).await;
    let [leader, other] = [grant().await?, grant().await?].map(|granted| granted.into_inner().id);
    let campaign = async |channel, lease, bytes| {
        let request = election::CampaignRequest { name: name.clone().into(), lease, value: vec![0; bytes].into() };
        ElectionClient::new(channel).campaign(request).await
    };
    campaign(client.channel(), leader, LEADER_VALUE_BYTES).await?;

    let channels = connect(url, connections, false);
    let candidates = channels.into_iter().cycle().take(DELIVERED_BYTES / LEADER_VALUE_BYTES);
    let resign = async {
        tokio::time::sleep(STALL_TIME).await;
        client.lease().lease_revoke(pb::LeaseRevokeRequest { id: leader }).await
    };
    let (mut elected, resigned) = tokio::join!(join_all(candidates.map(|one| campaign(one, other, 1))), resign);
    elected.retain(|result| !result.as_ref().is_err_and(is_refusal));
    count_closed(elected).and(resigned.map(drop))
}

/// Sends 400 `Observe` calls with an election name of 1 MB. The member may reject them, or close their connections.
pub async fn observe_long_names(url: &str, connections: usize) -> Result<(), Status> {
    let request = election::LeaderRequest { name: vec![b'n'; LEADER_VALUE_BYTES].into() };
    let channels = connect(url, connections, false).into_iter().cycle().take(DELIVERED_BYTES / LEADER_VALUE_BYTES);
    let mut observers =
        join_all(channels.map(async |one| ElectionClient::new(one).observe(request.clone()).await)).await;
    tokio::time::sleep(STALL_TIME).await;

    observers.retain(|result| !result.as_ref().is_err_and(is_refusal));
    count_closed(observers).map(drop)
}

/// Enables authentication. Each user logs in, and reads a key with the permissions of one large role. Before that,
/// thousands of calls read the role at once. Not even their waiting calls fit, so those may be refused.
pub async fn serve_users_of_one_role(url: &str, users: usize) -> Result<(), Status> {
    let client = Client::new(url);
    let add_user = async |name: String, role: &str| {
        let user = pb::AuthUserAddRequest { name: name.clone(), password: "secret".into(), ..Default::default() };
        client.auth().user_add(user).await?;
        client.auth().user_grant_role(pb::AuthUserGrantRoleRequest { user: name, role: role.into() }).await.map(drop)
    };
    let names = || stream::iter((0..users).map(|number| Ok(format!("user{number}"))));
    let grant = async |role: &str, key: String| {
        let perm = Some(authpb::Permission { key: key.into(), ..Default::default() });
        client.auth().role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: role.into(), perm }).await
    };

    for role in ["root", "staff", "heavy"] {
        client.auth().role_add(pb::AuthRoleAddRequest { name: role.into() }).await?;
    }
    // Each of the small grants writes its whole role again.
    grant("heavy", "k".repeat(HEAVY_ROLE_BYTES)).await?;
    try_join_all((0..HEAVY_GRANTS).map(|number| grant("heavy", number.to_string()))).await?;
    try_join_all((0..PERMISSIONS).map(|number| grant("staff", format!("services/{number}")))).await?;
    let read_role = async |_| client.auth().role_get(pb::AuthRoleGetRequest { role: "staff".into() }).await.map(drop);
    let reads = join_all((0..ROLE_READS).map(read_role)).await;
    reads.into_iter().filter(|read| !read.as_ref().is_err_and(is_refusal)).collect::<Result<(), _>>()?;

    add_user("root".into(), "root").await?;
    names().try_for_each_concurrent(USERS_AT_ONCE, |name| add_user(name, "staff")).await?;
    client.auth().auth_enable(pb::AuthEnableRequest {}).await?;

    let log_in_and_read = async |name| {
        let login = client.auth().authenticate(pb::AuthenticateRequest { name, password: "secret".into() }).await?;
        let mut read = Request::new(key_range("services/0"));
        read.metadata_mut().insert("token", login.into_inner().token.parse().expect("a token is ASCII"));
        client.kv().range(read).await.map(drop)
    };
    names().try_for_each_concurrent(USERS_AT_ONCE, log_in_and_read).await
}
