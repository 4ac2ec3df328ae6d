//! Clusters of member processes, also of different programs: bootstrap, join, promote, remove, and compare the members'
//! data. Must not know which keys the tests write.
//!
//! Every driver of processes holds a [`Cluster`], and adds only its own faults or commands.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvorum_api::etcdserverpb as pb;
use tonic::Status;

use super::Member;
use crate::network::Network;
use crate::wait::{LONG, try_until, until};
use crate::{Client, http};

/// The default of every test cluster: with it, a busy machine causes no election.
const STABLE_LEADER: &str = "--election-timeout=5000";

/// etcd's default, only for tests that need elections, short leases or requests that time out.
pub const QUICK_ELECTIONS: &str = "--election-timeout=1000";

/// A program that can run as a member.
#[derive(Clone, Debug)]
pub struct Program {
    /// Prefix of its members' names.
    pub label: &'static str,
    pub binary: PathBuf,
}

impl Program {
    pub fn new(label: &'static str, binary: &Path) -> Program {
        Program { label, binary: binary.to_path_buf() }
    }

    /// Kvorum's server, or the one that `KVORUM_TEST_SERVER` names.
    pub fn under_test() -> Program {
        Program::new("kvorum", &crate::tools::server_under_test())
    }
}

/// A [`Member`], or a driver's type that contains one.
pub trait HasMember {
    fn member(&self) -> &Member;
    fn member_mut(&mut self) -> &mut Member;
}

impl HasMember for Member {
    fn member(&self) -> &Member {
        self
    }

    fn member_mut(&mut self) -> &mut Member {
        self
    }
}

/// A cluster without the members that were removed from it.
#[derive(Debug)]
pub struct Cluster<M = Member> {
    pub members: Vec<M>,
    network: Option<Network>,
    flags: Vec<String>,
    members_named: usize,
}

impl<M: HasMember> Cluster<M> {
    /// A cluster of members that have not started yet.
    pub fn of(members: Vec<M>) -> Self {
        Cluster { members, network: None, flags: Vec::new(), members_named: 0 }
    }

    /// Leads the peer traffic of the present members, which must not have started, through a [`Network`].
    pub fn add_network(&mut self, round_trip: Duration) -> Result<(), String> {
        let network = Network::between(self.processes_mut()).map_err(|error| format!("relays: {error}"))?;
        self.network.insert(network).set_round_trip(round_trip);
        Ok(())
    }

    /// # Panics
    /// Without [`Self::add_network`].
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("the cluster has a network")
    }

    /// Makes the members the first ones of a new cluster, without starting them.
    pub fn form(&mut self) {
        form_cluster(&mut self.processes_mut());
    }

    /// Starts the members as a new cluster, and waits until all serve.
    pub fn start_together(&mut self) -> Result<(), String> {
        start_together(&mut self.processes_mut())
    }

    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// The client URLs.
    pub fn urls(&self) -> Vec<String> {
        self.processes().map(|member| member.url().to_owned()).collect()
    }

    /// The value of `--initial-cluster` for the present members.
    pub fn initial_cluster(&self) -> String {
        initial_cluster(self.processes())
    }

    /// # Panics
    /// If no member has this name.
    pub fn index_of(&self, name: &str) -> usize {
        self.processes().position(|member| member.name == name).expect("a member has this name")
    }

    fn processes(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().map(M::member)
    }

    fn processes_mut(&mut self) -> Vec<&mut Member> {
        self.members.iter_mut().map(M::member_mut).collect()
    }
}

impl Cluster {
    /// A cluster with one member per program, none of which has started. These and later members get only `flags`.
    pub fn prepare_all(programs: &[&Program], flags: Vec<String>) -> Cluster {
        let mut cluster = Cluster { flags, ..Cluster::of(Vec::new()) };
        cluster.members = programs.iter().map(|program| cluster.prepare(program)).collect();
        cluster
    }

    /// Bootstraps a cluster with one member per program; all get `flags`. Its leader is stable unless they set an
    /// election timeout, such as [`QUICK_ELECTIONS`].
    ///
    /// # Panics
    /// If a member does not start.
    pub async fn bootstrap(programs: &[&Program], flags: &[&str]) -> Cluster {
        Cluster::bootstrap_with(programs, flags, |_| ()).await.0
    }

    /// Like [`Self::bootstrap`], but calls `equip` before the members start, and also returns its result.
    pub async fn bootstrap_with<T>(
        programs: &[&Program],
        flags: &[&str],
        equip: impl FnOnce(&mut [Member]) -> T,
    ) -> (Cluster, T) {
        let flags: Vec<String> = [STABLE_LEADER].iter().chain(flags).map(|&flag| flag.to_owned()).collect();
        let mut cluster = Cluster::prepare_all(programs, flags);
        let equipment = equip(&mut cluster.members);
        cluster.start_together().expect("the first members start");
        for member in &mut cluster.members {
            let status = member.client().status().await;
            member.id = status.header.expect("a header").member_id;
        }
        (cluster, equipment)
    }

    /// A member with the flags of this cluster, which is not started and not yet in `members`.
    pub fn prepare(&mut self, program: &Program) -> Member {
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        let mut member = Member::prepare(&program.binary, &flags);
        self.members_named += 1;
        member.name = format!("{}-{}", program.label, self.members_named);
        member
    }

    /// Adds a member by a request to the member at index `through`, starts it and returns its index.
    ///
    /// # Panics
    /// If the cluster refuses the member, or the member does not start.
    pub async fn join(&mut self, program: &Program, is_learner: bool, through: usize) -> usize {
        let index = self.add_member(program, is_learner, through).await;
        self.on_thread(index, Member::restart).await.expect("a joining member starts");
        index
    }

    /// Like [`Self::join`], but does not start the new member.
    pub async fn add_member(&mut self, program: &Program, is_learner: bool, through: usize) -> usize {
        // etcd answers a membership change that is lost with its leader only when the client's deadline is reached.
        self.leader().await;
        let mut joiner = self.prepare(program);
        let request = pb::MemberAddRequest { peer_urls: vec![joiner.peer_url().to_owned()], is_learner };
        let added = until("the cluster accepts a new member", async || {
            self.client(through).cluster().member_add(request.clone()).await
        });
        let added = added.await.into_inner();
        joiner.id = added.member.expect("the response contains the member").id;
        prepare_to_join(&mut joiner, &added.members);
        self.members.push(joiner);
        self.size() - 1
    }

    /// Does blocking work with a member, such as a start or a stop, while the other tasks of this thread keep running.
    pub async fn on_thread<T: Send + 'static>(
        &mut self,
        index: usize,
        work: impl FnOnce(&mut Member) -> T + Send + 'static,
    ) -> T {
        let mut member = self.members.remove(index);
        let (result, member) =
            tokio::task::spawn_blocking(move || (work(&mut member), member)).await.expect("no panic");
        self.members.insert(index, member);
        result
    }

    /// Promotes the learner at `index` to a voter, once it has caught up.
    ///
    /// # Panics
    /// If it is not promoted.
    pub async fn promote(&self, index: usize, through: usize) {
        self.leader().await;
        let id = self.members[index].id;
        let promoted = until("a learner that caught up is promoted", async || {
            self.client(through).cluster().member_promote(pb::MemberPromoteRequest { id }).await
        });
        let members = promoted.await.into_inner().members;
        assert!(members.iter().any(|member| member.id == id && !member.is_learner));
        // Until it has applied that, it ignores an order to take over, and etcd's MoveLeader then waits forever.
        let list = pb::MemberListRequest { linearizable: true };
        until("it serves as a voter", async || self.client(index).cluster().member_list(list).await).await;
    }

    /// Removes the member at `index`, waits until its process exits by itself, and returns it.
    ///
    /// # Panics
    /// If the cluster refuses, or the process keeps running.
    pub async fn remove(&mut self, index: usize, through: usize) -> Member {
        self.leader().await;
        let id = self.members[index].id;
        until("the member is removed", async || {
            self.client(through).cluster().member_remove(pb::MemberRemoveRequest { id }).await
        })
        .await;
        self.on_thread(index, Member::wait).await.expect("a removed member stops by itself");
        self.members.remove(index)
    }

    pub fn client(&self, index: usize) -> Client {
        self.members[index].client()
    }

    async fn statuses(&self) -> Result<Vec<pb::StatusResponse>, Status> {
        let clients: Vec<Client> = self.members.iter().map(Member::client).collect();
        join_all(clients.iter().map(Client::try_status)).await.into_iter().collect()
    }

    /// The index of the leader, once all members agree on it.
    ///
    /// # Panics
    /// If they do not agree in time.
    pub async fn leader(&self) -> usize {
        until("all agree on a leader", async || self.agreed_leader().await).await
    }

    /// The index of the leader, or an error while the members disagree.
    pub async fn agreed_leader(&self) -> Result<usize, Status> {
        agreed_leader(&self.statuses().await?).map_err(Status::unavailable)
    }

    /// Transfers leadership to the member at `index`.
    ///
    /// # Panics
    /// If the member does not become the leader.
    pub async fn move_leader(&self, index: usize) {
        let target_id = self.members[index].id;
        until("leadership moves", async || {
            let leader = self.leader().await;
            if leader == index {
                return Ok(());
            }
            self.client(leader).maintenance().move_leader(pb::MoveLeaderRequest { target_id }).await.map(drop)
        })
        .await;
        assert_eq!(self.leader().await, index, "{} leads", self.members[index].name);
    }

    /// The members that are not learners. A learner answers only questions about itself.
    ///
    /// # Panics
    /// If a member does not answer a status request.
    pub async fn voters(&self) -> Vec<&Member> {
        let statuses = self.statuses().await.expect("members have a status");
        self.members.iter().zip(statuses).filter(|(_, status)| !status.is_learner).map(|(member, _)| member).collect()
    }

    /// Waits until every member has applied the same entries, then asserts that all voters hold the same data:
    /// revision, `HashKV`, leases with their keys, members, alarms, cluster version. Returns revision and hash.
    ///
    /// # Panics
    /// If they differ, or one does not catch up.
    pub async fn agree(&self) -> (i64, u32) {
        self.compare().await.unwrap_or_else(|difference| panic!("{difference}"))
    }

    /// Like [`Self::agree`], but returns an error that names the member that differs or does not catch up.
    ///
    /// # Panics
    /// If a voter does not answer.
    pub async fn compare(&self) -> Result<(i64, u32), String> {
        let (deadline, mut before) = (Instant::now() + LONG, self.settled_index().await?);
        loop {
            let voters = self.voters().await;
            let holdings = join_all(voters.iter().map(|member| Holdings::of(member))).await;
            let Some(odd) = holdings.iter().position(|holding| *holding != holdings[0]) else {
                return Ok((holdings[0].revision, holdings[0].hash));
            };

            // Listing a voter's alarms adds one entry. A further entry, such as a new cluster version or the end of a
            // lease, means that the voters may have been read at different indexes.
            let after = self.settled_index().await?;
            if after <= before + voters.len() as u64 || Instant::now() > deadline {
                let (name, first) = (&voters[odd].name, &voters[0].name);
                let (held, expected) = (&holdings[odd], &holdings[0]);
                return Err(format!("the data of {name} differ from those of {first}:\n{held:?}\n{expected:?}"));
            }
            before = after;
        }
    }

    /// Waits until all members have committed and applied the same index, and returns it.
    async fn settled_index(&self) -> Result<u64, String> {
        try_until("all members have the same committed and applied index", LONG, async || {
            let statuses = self.statuses().await?;
            let indexes = Vec::from_iter(statuses.iter().map(|status| (status.raft_index, status.raft_applied_index)));
            let (index, _) = indexes[0];
            let agree = indexes.iter().all(|indexes| *indexes == (index, index));
            if agree { Ok(index) } else { Err(Status::unavailable(format!("{indexes:?}"))) }
        })
        .await
    }
}

/// The position of the leader's status, or an error unless all statuses name that leader.
pub fn agreed_leader(statuses: &[pb::StatusResponse]) -> Result<usize, String> {
    let leaders: Vec<u64> = statuses.iter().map(|status| status.leader).collect();
    let agree = leaders.iter().all(|leader| *leader == leaders[0]);
    newest_leader(statuses).filter(|_| agree).ok_or_else(|| format!("leaders are {leaders:x?}"))
}

/// The position of the leader's status, according to the member with the highest term.
pub fn newest_leader(statuses: &[pb::StatusResponse]) -> Option<usize> {
    let leader = statuses.iter().max_by_key(|status| status.raft_term)?.leader;
    statuses.iter().position(|status| status.header.is_some_and(|header| header.member_id == leader))
}

/// The value of `--initial-cluster` for these members, under the names they have.
pub fn initial_cluster<'m>(members: impl IntoIterator<Item = &'m Member>) -> String {
    let all: Vec<String> = members.into_iter().map(|member| format!("{}={}", member.name, member.peer_url())).collect();
    all.join(",")
}

/// Makes these members the first ones of a new cluster, without starting them.
pub fn form_cluster(members: &mut [&mut Member]) {
    let all = initial_cluster(members.iter().map(|member| &**member));
    for member in members {
        member.set_initial_cluster(all.clone(), false);
    }
}

/// Lets a member join a running cluster at its next start. `listed` is the member list after its addition.
pub fn prepare_to_join(joiner: &mut Member, listed: &[pb::Member]) {
    let mut all = Vec::new();
    for member in listed {
        let is_joiner = member.peer_urls.iter().any(|url| url == joiner.peer_url());
        let name = if is_joiner { &joiner.name } else { &member.name };
        all.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    joiner.set_initial_cluster(all.join(","), true);
}

/// Bootstraps a cluster of these members, and waits until all serve.
pub fn start_together(members: &mut [&mut Member]) -> Result<(), String> {
    form_cluster(members);
    members.iter_mut().try_for_each(|member| member.launch())?;
    // No member is ready before a majority runs.
    members.iter_mut().try_for_each(|member| member.wait_until_ready(LONG).map(drop))
}

/// What must be equal on all members.
#[derive(Debug, PartialEq)]
struct Holdings {
    revision: i64,
    hash: u32,
    compact_revision: i64,
    /// ID, granted TTL and keys of each lease.
    leases: Vec<(i64, i64, Vec<Vec<u8>>)>,
    members: Vec<pb::Member>,
    alarms: Vec<pb::AlarmMember>,
    version: String,
}

impl Holdings {
    async fn of(member: &Member) -> Holdings {
        let client = member.client();
        let hashed = client.maintenance().hash_kv(pb::HashKvRequest { revision: 0 }).await;
        let hashed = hashed.unwrap_or_else(|status| panic!("{} has no hash: {status}", member.name)).into_inner();
        let leases = client.lease().lease_leases(pb::LeaseLeasesRequest {}).await.expect("leases").into_inner().leases;
        let mut found = Vec::new();
        for lease in leases {
            let request = pb::LeaseTimeToLiveRequest { id: lease.id, keys: true };
            let times = client.lease().lease_time_to_live(request).await.expect("a lease's times").into_inner();
            let mut keys: Vec<Vec<u8>> = times.keys.iter().map(|key| key.to_vec()).collect();
            keys.sort();
            found.push((lease.id, times.granted_ttl, keys));
        }
        found.sort();
        let request = pb::MemberListRequest { linearizable: false };
        let mut members = client.cluster().member_list(request).await.expect("members").into_inner().members;
        members.sort_by_key(|member| member.id);
        // The request passes through the log. If its entry reaches the member within a database snapshot, it times out.
        let request = pb::AlarmRequest::default();
        let what = format!("{} lists its alarms", member.name);
        let mut alarms = until(&what, async || client.maintenance().alarm(request).await).await.into_inner().alarms;
        // etcd returns alarms in random order, from a map.
        alarms.sort_by_key(|alarm| (alarm.alarm, alarm.member_id));
        Holdings {
            revision: hashed.header.unwrap_or_default().revision,
            hash: hashed.hash,
            compact_revision: hashed.compact_revision,
            leases: found,
            members,
            alarms,
            version: cluster_version(member).await,
        }
    }
}

/// The cluster version, from the member's `/version` page. Returns an empty text if there is no such page.
pub async fn cluster_version(member: &Member) -> String {
    let url = member.url().to_owned();
    let response = tokio::task::spawn_blocking(move || http::try_begin(&url, "GET", "/version", ""));
    let page = response.await.expect("no panic").map(|(_, mut body)| http::read_body(&mut body)).unwrap_or_default();
    let parsed: serde_json::Value = serde_json::from_str(&page).unwrap_or_default();
    parsed["etcdcluster"].as_str().unwrap_or_default().to_owned()
}
