//! testkit's cluster with disks that can fail, and the requests of an administrator during faults. Each request runs
//! once, or is retried at one member after another until it succeeds or [`RECOVERY`] is over. Nothing is judged here.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_api::{EtcdError, etcdserverpb as pb};
use kvorum_testkit::network::source_address;
use kvorum_testkit::process::{self, Signal, newest_leader, prepare_to_join};
use kvorum_testkit::profile::Profile;
use kvorum_testkit::wait::try_until;
use tokio::time::Instant;
use tonic::Status;

use super::clients::channel;
use super::process::{Condition, MemberProcess};
use crate::workload::login::{Connection, Login};

/// Time limit for any operation after all faults have ended. Verdicts must not depend on the machine's speed.
pub const RECOVERY: Duration = Duration::from_secs(180);

/// How long one member may take to respond before another one is asked.
pub const QUESTION: Duration = Duration::from_secs(10);

/// How long a member may take to respond to a status request.
const STATUS: Duration = Duration::from_millis(500);

const PAUSE: Duration = Duration::from_millis(100);

/// What all members are started with.
#[derive(Clone, Debug)]
pub struct Setup {
    pub binary: PathBuf,
    /// The library of the forgetful disk.
    pub library: PathBuf,
    pub flags: Vec<String>,
    /// Syncs of paths that contain this do nothing.
    pub deaf: Option<&'static str>,
    pub profile: Profile,
}

pub struct Cluster {
    processes: process::Cluster<MemberProcess>,
    setup: Setup,
    login: Login,
    channels: Vec<Connection>,
}

impl Deref for Cluster {
    type Target = process::Cluster<MemberProcess>;

    fn deref(&self) -> &Self::Target {
        &self.processes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.processes
    }
}

impl Cluster {
    /// Starts a new cluster without waiting until it serves.
    pub fn bootstrap(size: usize, setup: Setup, folder: &Path) -> Result<Cluster, String> {
        let members: Result<Vec<MemberProcess>, String> = (0..size)
            .map(|index| MemberProcess::new(&format!("m{index}"), &setup.binary, folder, &setup.library))
            .collect();
        let mut processes = process::Cluster::of(members?);
        processes.add_network(setup.profile.round_trip)?;
        processes.form();
        for member in &processes.members {
            member.syncs.set_sync_time(setup.profile.sync_time);
        }
        let mut cluster = Cluster { processes, setup, login: Login::default(), channels: Vec::new() };
        cluster.channels = cluster.connect_to_all();
        for member in 0..size {
            cluster.start(member)?;
        }
        Ok(cluster)
    }

    /// A new connection to a member.
    pub fn connect(&self, member: usize) -> Connection {
        self.login.connect(channel(&self.members[member].client_url()))
    }

    pub fn connect_to_all(&self) -> Vec<Connection> {
        (0..self.size()).map(|member| self.connect(member)).collect()
    }

    /// From now on all connections present a token, which a task replaces whenever a member refuses it.
    pub async fn enable_authentication(&mut self) -> Result<(), String> {
        let channels: Vec<_> = self.urls().iter().map(|url| channel(url)).collect();
        try_until("authentication is enabled", RECOVERY, async || self.login.enable(&channels[0]).await).await?;
        tokio::spawn(self.login.clone().keep_valid(channels));
        self.wait_until_all_serve().await
    }

    /// Ends the token of all clients, if the member takes the request. Without authentication there is no such user.
    pub async fn change_password(&self, member: usize) {
        drop(tokio::time::timeout(QUESTION, self.login.change_password(self.channels[member].clone())).await);
    }

    /// Fails if a member that has caught up accepts a token that has ended.
    pub async fn check_ended_tokens(&self, member: usize) -> Result<(), String> {
        let member = &self.members[member];
        let checked = self.login.check_ended_tokens(&channel(&member.client_url())).await;
        checked.map_err(|error| format!("{}: {error}", member.name()))
    }

    pub fn start(&mut self, member: usize) -> Result<(), String> {
        let Setup { flags, deaf, .. } = &self.setup;
        self.processes.members[member].start(flags, source_address(member), *deaf)
    }

    /// Returns an error if a member exited without a known reason. A member that could not join yet is restarted.
    pub fn check_alive(&mut self) -> Result<(), String> {
        for index in 0..self.size() {
            let member = &mut self.members[index];
            let Some(status) = member.ended() else { continue };
            if member.is_joining {
                self.start(index)?;
            } else if !member.may_have_exited {
                return Err(format!("{} exited unexpectedly: {status}", member.name()));
            }
        }
        Ok(())
    }

    /// Ends all faults of a member: it runs, on a disk that works.
    pub fn repair(&mut self, member: usize) -> Result<(), String> {
        self.check_alive()?;
        let process = &mut self.processes.members[member];
        process.syncs.set_sync_time(self.setup.profile.sync_time);
        process.slow_sync = None;
        process.syncs.resume();
        process.full_disk(false)?;
        match process.condition {
            Condition::Running | Condition::Stopped if process.may_have_exited => {
                // After a full disk the member may be about to exit, or may not have noticed, so restart it.
                process.kill();
            }
            Condition::Stopped => process.signal(Signal::CONT),
            Condition::Running | Condition::Down => {}
        }
        process.may_have_exited = false;
        if process.condition == Condition::Down { self.start(member) } else { Ok(()) }
    }

    /// Sends SIGTERM and waits until the process has exited.
    pub async fn terminate(&mut self, member: usize) -> Result<(), String> {
        self.members[member].signal(Signal::TERM);
        // A clean stop needs the disk.
        self.members[member].syncs.resume();
        self.wait_for_exit(member).await
    }

    pub async fn wait_for_exit(&mut self, member: usize) -> Result<(), String> {
        let member = &mut self.members[member];
        let what = format!("{} stops", member.name());
        let has_ended =
            async || (member.condition == Condition::Down || member.ended().is_some()).then_some(()).ok_or("it runs");
        try_until(&what, RECOVERY, has_ended).await
    }

    pub async fn status(&self, member: usize) -> Option<pb::StatusResponse> {
        if self.members[member].condition != Condition::Running {
            return None;
        }
        let mut client = pb::maintenance_client::MaintenanceClient::new(self.channels[member].clone());
        let answered = tokio::time::timeout(STATUS, client.status(pb::StatusRequest {})).await;
        Some(answered.ok()?.ok()?.into_inner())
    }

    /// The index of the leader, according to the member with the highest term.
    pub async fn leader(&self) -> Option<usize> {
        let mut statuses = Vec::new();
        for member in 0..self.size() {
            statuses.push(self.status(member).await.unwrap_or_default());
        }
        newest_leader(&statuses)
    }

    /// Waits until another member knows a leader other than `before`, and returns how long that took.
    pub async fn wait_for_other_leader(&self, before: usize, before_id: u64) -> Option<Duration> {
        let began = Instant::now();
        while began.elapsed() < RECOVERY {
            for member in (0..self.size()).filter(|member| *member != before) {
                let leader = self.status(member).await.map_or(0, |status| status.leader);
                if leader != 0 && leader != before_id {
                    return Some(began.elapsed());
                }
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        None
    }

    pub async fn member_id(&self, member: usize) -> Option<u64> {
        Some(self.status(member).await?.header?.member_id)
    }

    /// Whether some member gets an entry committed quickly. The entry changes nothing: it revokes a lease that does not
    /// exist.
    pub async fn is_writable(&self) -> bool {
        let commits = async |channel: &Connection| {
            let mut client = pb::lease_client::LeaseClient::new(channel.clone());
            let revoked =
                tokio::time::timeout(4 * STATUS, client.lease_revoke(pb::LeaseRevokeRequest { id: -1 })).await;
            matches!(revoked, Ok(Err(status)) if status.code() == tonic::Code::NotFound)
        };
        join_all(self.channels.iter().map(commits)).await.contains(&true)
    }

    /// Waits until every member answers a linearizable read.
    pub async fn wait_until_all_serve(&mut self) -> Result<(), String> {
        let until = Instant::now() + RECOVERY;
        for member in 0..self.size() {
            self.wait_until_serves(member, until).await?;
        }
        Ok(())
    }

    pub async fn wait_until_serves(&mut self, member: usize, until: Instant) -> Result<(), String> {
        let mut last = String::new();
        while Instant::now() < until {
            self.check_alive()?;
            let mut client = pb::kv_client::KvClient::new(self.channels[member].clone());
            let range = pb::RangeRequest { key: "k".into(), ..pb::RangeRequest::default() };
            match tokio::time::timeout(QUESTION, client.range(range)).await {
                Ok(Ok(_)) => {
                    self.members[member].is_joining = false;
                    return Ok(());
                }
                Ok(Err(status)) => last = status.to_string(),
                Err(_) => last = "no answer".to_owned(),
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(format!("{} does not serve after all faults have ended: {last}", self.members[member].name()))
    }

    /// Waits until no proposal of a member waits for its result.
    pub async fn wait_until_idle(&self, member: usize) -> Result<(), String> {
        let member = &self.members[member];
        try_until(&format!("{} has no pending proposals", member.name()), RECOVERY, async || {
            let url = member.client_url();
            let pending =
                tokio::task::spawn_blocking(move || crate::http::metric(&url, "etcd_server_proposals_pending"));
            match tokio::time::timeout(QUESTION, pending).await {
                Ok(Ok(Some(0.0))) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await
    }

    pub async fn hash_kv(&self, member: usize, revision: i64) -> Result<pb::HashKvResponse, String> {
        let mut client = pb::maintenance_client::MaintenanceClient::new(self.channels[member].clone());
        let answered = tokio::time::timeout(RECOVERY, client.hash_kv(pb::HashKvRequest { revision })).await;
        let answered = answered.map_err(|_| "no answer".to_owned())?.map_err(|status| status.to_string());
        Ok(answered.map_err(|error| format!("HashKV of {}: {error}", self.members[member].name()))?.into_inner())
    }

    /// Ignores errors, because reads of compacted revisions are not part of the test.
    pub async fn compact(&self, member: usize, revision: i64) {
        let mut client = pb::kv_client::KvClient::new(self.channels[member].clone());
        let compaction = pb::CompactionRequest { revision, physical: false };
        drop(tokio::time::timeout(QUESTION, client.compact(compaction)).await);
    }

    /// Asks the leader to transfer leadership; it may refuse.
    pub async fn move_leader(&self, leader: usize, target: usize) -> bool {
        let Some(target_id) = self.member_id(target).await else { return false };
        let mut client = pb::maintenance_client::MaintenanceClient::new(self.channels[leader].clone());
        let moved = client.move_leader(pb::MoveLeaderRequest { target_id });
        tokio::time::timeout(QUESTION, moved).await.is_ok_and(|moved| moved.is_ok())
    }

    /// Asks all members at once to transfer leadership, since any may lead when the request arrives. The requests do
    /// not borrow the cluster, so that others can overlap them. Any may be refused.
    pub fn request_leader(&self, target_id: u64) -> impl Future<Output = ()> + use<> {
        let ask = move |connection| async move {
            let mut client = pb::maintenance_client::MaintenanceClient::new(connection);
            drop(tokio::time::timeout(QUESTION, client.move_leader(pb::MoveLeaderRequest { target_id })).await);
        };
        let requests = join_all(self.channels.clone().into_iter().map(ask));
        async { drop(requests.await) }
    }

    /// Asks a member once to remove a member; it may refuse.
    pub async fn request_removal(&self, asked: usize, id: u64) {
        let mut client = pb::cluster_client::ClusterClient::new(self.channels[asked].clone());
        drop(tokio::time::timeout(QUESTION, client.member_remove(pb::MemberRemoveRequest { id })).await);
    }

    /// For each member, its id if it belongs to the cluster.
    pub async fn ids(&mut self) -> Result<Vec<Option<u64>>, String> {
        let listed = self.list(self.size()).await?;
        Ok(self.members.iter().map(|process| Some(process.member.entry_in(&listed)?.id)).collect())
    }

    /// A member's entry in the member list of the others.
    async fn entry(&mut self, member: usize) -> Result<Option<pb::Member>, String> {
        let listed = self.list(member).await?;
        Ok(self.members[member].member.entry_in(&listed).cloned())
    }

    /// The member list, by a linearizable read. The member `except` is not asked.
    pub async fn list(&mut self, except: usize) -> Result<Vec<pb::Member>, String> {
        self.retry(except, |mut client| async move {
            Ok(client.member_list(pb::MemberListRequest { linearizable: true }).await?.into_inner().members)
        })
        .await
    }

    /// Asks one member after another until a request succeeds.
    async fn retry<T, F: Future<Output = Result<T, Status>>>(
        &mut self,
        except: usize,
        ask: impl Fn(pb::cluster_client::ClusterClient<Connection>) -> F,
    ) -> Result<T, String> {
        let until = Instant::now() + RECOVERY;
        let mut last = String::new();
        while Instant::now() < until {
            self.check_alive()?;
            for member in (0..self.size()).filter(|member| *member != except) {
                if self.members[member].condition != Condition::Running {
                    continue;
                }
                let client = pb::cluster_client::ClusterClient::new(self.channels[member].clone());
                match tokio::time::timeout(QUESTION, ask(client)).await {
                    Ok(Ok(answer)) => return Ok(answer),
                    Ok(Err(status)) => last = status.to_string(),
                    Err(_) => last = "no answer".to_owned(),
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(format!("a membership request does not succeed after all faults have ended: {last}"))
    }

    /// Removes a member permanently; its process must exit by itself.
    pub async fn remove(&mut self, member: usize) -> Result<(), String> {
        self.members[member].may_have_exited = true;
        while let Some(pb::Member { id, .. }) = self.entry(member).await? {
            let removal = self.retry(member, |mut client| async move {
                match client.member_remove(pb::MemberRemoveRequest { id }).await {
                    Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
                    other => other.map(drop),
                }
            });
            removal.await?;
        }
        self.wait_for_exit(member).await
    }

    /// Adds a member with an empty disk in place of a removed one, optionally as a learner.
    pub async fn add(&mut self, member: usize, learner: bool) -> Result<(), String> {
        let url = self.members[member].advertised_url();
        let members = loop {
            let members = self.list(member).await?;
            if self.members[member].member.entry_in(&members).is_some() {
                break members;
            }
            let addition = self.retry(member, |mut client| {
                let request = pb::MemberAddRequest { peer_urls: vec![url.clone()], is_learner: learner };
                async move {
                    match client.member_add(request).await {
                        // An earlier attempt was executed after all.
                        Err(status) if status.message().contains("exist") => Ok(()),
                        other => other.map(drop),
                    }
                }
            });
            addition.await?;
        };
        self.processes.members[member].replace_disk(&self.setup.library)?;
        prepare_to_join(&mut self.members[member].member, &members);
        self.members[member].may_have_exited = false;
        self.members[member].is_joining = true;
        self.start(member)
    }

    /// Promotes a learner to a voter as soon as it has caught up. With `then_leads`, a request to make it the leader
    /// follows at once.
    pub async fn promote(&mut self, member: usize, then_leads: bool) -> Result<(), String> {
        while let Some(pb::Member { id, is_learner: true, .. }) = self.entry(member).await? {
            let promotion = self.retry(member, |mut client| async move {
                match client.member_promote(pb::MemberPromoteRequest { id }).await {
                    // An earlier attempt was executed after all.
                    Err(status) if status.message() == EtcdError::MemberNotLearner.text() => Ok(()),
                    other => other.map(drop),
                }
            });
            promotion.await?;
            if then_leads {
                self.request_leader(id).await;
            }
        }
        Ok(())
    }
}
