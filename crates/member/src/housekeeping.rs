//! The background tasks of a member that use the network. They share one thread, which ends when the member stops.
//!
//! Every member publishes its name and URLs to the cluster, checks that it runs on the right data, disarms its NOSPACE
//! alarm once there is space, compares its keys with the others', does its part in a repair, and samples counters for
//! `kvorumctl why`. The leader also maintains the cluster version, completes a downgrade, and checks the members for
//! corruption.

mod required_auth;

pub use required_auth::RequiredAuth;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::etcdserverpb::InternalRaftRequest;
use kvorum_api::{EtcdError, MemberId};
use kvorum_base::repeats::RepeatLimit;
use kvorum_cluster::bootstrap::ticks_to_skip;
use kvorum_cluster::monitor::{CLUSTER_VERSION_INTERVAL, Monitor, Observer};
use kvorum_cluster::start_mark::StartMark;
use kvorum_peer::Dialer;
use kvorum_peer::questions::HttpPeers;
use kvorum_store::{Downgrade, Member, Version};

use crate::core::Core;
use crate::core::outages::{ClientTreatment, Outage};
use crate::diagnosis::diagnostics;
use crate::integrity::corruption::{Checks, CoreView};
use crate::integrity::repair::{self, RepairFiles};
use crate::integrity::{replay_check, self_check};
use crate::recovery::MisplacedDataCheck;
use crate::recovery::lost_majority;
use crate::recovery::revision_gaps;
use crate::replication::PeerBridge;
use crate::space::{self, Defragmentation};

/// How often a newly started member checks whether other members have connected; as in etcd. Also the pause between two
/// attempts, or two checks, while the member publishes its name and URLs.
const CONNECTED_CHECK: Duration = Duration::from_millis(50);

/// How often a member checks that the member list still has its name.
const NAME_CHECK: Duration = Duration::from_secs(1);
/// How long a newly started member waits for other members to connect before it gives up on shortening its first
/// election timeout; as in etcd.
const CONNECTED_WAIT_MAX: Duration = Duration::from_secs(5);

pub struct Housekeeping {
    pub core: Arc<Core>,
    /// Connects to other members, to ask for their versions and hashes.
    pub dialer: Dialer,
    /// The request that publishes this member's name and client URLs to the cluster.
    pub attributes: InternalRaftRequest,
    /// `--initial-election-tick-advance`, and the number of ticks in an election timeout.
    pub initial_ticks: (bool, u64),
    pub bridge: Arc<PeerBridge>,
    pub misplaced_data: MisplacedDataCheck,
    pub repair_files: RepairFiles,
    pub required_auth: Option<RequiredAuth>,
    /// Whether this start has carried out `kvorumutl recover`.
    pub has_recovered: bool,
}

impl Housekeeping {
    /// Runs all tasks until the member stops.
    ///
    /// `serve` opens the client ports. It is called once the member has caught up with the cluster, the member list has
    /// its name and URLs, no other member contradicts its data, and its repair is complete. It is `None` if the member
    /// serves already.
    pub fn run(self, serve: Option<Box<dyn FnOnce() + Send>>, defragmentation: &Defragmentation) {
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return self.core.fail(format!("cannot start the housekeeping thread: {error}")),
        };

        // The defragmentation logs its failure, such as a full disk.
        let add_checksums = async || drop(defragmentation.add_checksums().await);
        let mut stop = self.core.lifecycle.watch_stop();
        runtime.block_on(async {
            tokio::select! {
                _ = stop.wait_for(|stopping| *stopping) => {}
                () = self.work(serve) => {}
                never = self_check::run(&self.core, &self.dialer, &add_checksums) => match never {},
            }
        });
        runtime.shutdown_background();
    }

    async fn work(&self, serve: Option<Box<dyn FnOnce() + Send>>) {
        let publish = async {
            let Some(serve) = serve else { return self.keep_name_published().await };
            let may_serve = tokio::select! {
                may_serve = self.prepare_to_serve() => may_serve,
                never = self.look_dead_when_late() => match never {},
            };
            if may_serve {
                serve();
                self.keep_name_published().await;
            }
        };

        let versions = async { tokio::join!(self.watch_versions(), self.watch_downgrades()) };
        let alarms = async {
            if self.has_recovered {
                lost_majority::disarm_alarms_of_lost_members(&self.core).await;
            }
            // An alarm about data that no client can read would stop the cluster's writes for nothing.
            replay_check::until_confirmed(&self.core).await;
            tokio::join!(self.compare_all_data(), self.compare_compactions(), space::recheck_quota(&self.core))
        };
        tokio::join!(
            revision_gaps::run(&self.core),
            self.advance_ticks(),
            publish,
            versions,
            alarms,
            self.misplaced_data.watch(),
            space::disarm_alarms(&self.core),
            repair::restart_when_damaged(&self.core, &self.dialer, &self.repair_files),
            lost_majority::serve_requests(&self.core, &self.dialer, &self.bridge),
            diagnostics::watch_condition(&self.core)
        );
    }

    /// Does all that must precede the first client. Returns false if the member's data are wrong, so that it stops.
    async fn prepare_to_serve(&self) -> bool {
        self.publish().await;
        if !self.misplaced_data.wait_until_expected_here().await {
            return false;
        }
        self_check::before_serving(&self.core, &self.dialer).await;

        // As a learner, a repaired member would fail most calls of the clients that knew it as a voter.
        tokio::select! {
            () = repair::become_voter(&self.core, &self.dialer) => {}
            () = self.keep_name_published() => {}
        }
        if let Some(required_auth) = &self.required_auth {
            required_auth.enable(&self.core).await;
        }
        true
    }

    /// Stops queueing the clients of a starting member if other members serve while this one needs long: it is being
    /// repaired, or has known a leader for as long as a call may take.
    async fn look_dead_when_late(&self) -> Infallible {
        if !repair::awaits_promotion(&self.core) {
            // The sender lives as long as the member.
            drop(self.core.status.watch_leader().wait_for(Option::is_some).await);
            tokio::time::sleep(self.core.config.request_timeout).await;
        }
        if !self.core.status.is_alone() {
            self.core.lifecycle.outages.begin(Outage::Starting, ClientTreatment::LookDead);
        }
        std::future::pending().await
    }

    /// Shortens the first election timeout, unless a leader appears first. With `--initial-election-tick-advance`, that
    /// happens once more than one peer is connected; in a cluster of one it happens at once.
    async fn advance_ticks(&self) {
        let (allowed, election_ticks) = self.initial_ticks;
        let members = self.core.reader.members().members.len();
        let until = tokio::time::Instant::now() + CONNECTED_WAIT_MAX;
        while tokio::time::Instant::now() < until && self.core.leader().is_none() {
            let active = self.bridge.transport().map_or(0, |transport| transport.active_peers());
            if let Some(ticks) = ticks_to_skip(members, active, election_ticks, allowed) {
                return self.core.with_raft(|raft, _, _| {
                    if raft.consensus().leader().is_none() {
                        raft.skip_ticks(ticks);
                    }
                });
            }
            tokio::time::sleep(CONNECTED_CHECK).await;
        }
    }

    /// Makes the leader send an append if only that can show whether this member's log ends in overwritten entries.
    /// Until then, the member would vote although it may have lost acknowledged writes.
    async fn propose_when_log_is_unverified(&self) -> Infallible {
        while !self.core.raft().consensus().has_unverified_entries() {
            tokio::time::sleep(CONNECTED_CHECK).await;
        }
        // Only the append matters, and not the proposal's result.
        drop(self.core.propose(self.attributes.clone()).await);
        std::future::pending().await
    }

    /// Publishes this member's name and client URLs through the log, with retries, and waits until that entry is
    /// applied. If the member list already has the same attributes, as after most restarts, this only waits until the
    /// member has caught up.
    async fn publish(&self) {
        let failures = RepeatLimit::per_minute(1);
        loop {
            match self.try_to_publish().await {
                Ok(()) => {
                    return tracing::info!(
                        local_member_id = %kvorum_base::ids::to_hex(self.core.config.member_id),
                        "published local member to cluster through raft"
                    );
                }
                Err(EtcdError::Stopped) => return,
                Err(error) => {
                    failures.report(|repeated| {
                        let has_leader = self.core.leader().is_some();
                        let error = if has_leader {
                            error.to_string()
                        } else {
                            self.core.peers.reason_for_no_leader(&self.core.reader.members())
                        };
                        tracing::warn!(
                            for_why = false,
                            error,
                            repeated,
                            "failed to publish local member to cluster through raft"
                        );
                    });
                    tokio::time::sleep(CONNECTED_CHECK).await;
                }
            }
        }
    }

    /// Publishes this member again if the member list loses its name, or gets its marked client URLs. A new member
    /// proposes such attributes first, and after a change of the leader that proposal can be applied last.
    async fn keep_name_published(&self) {
        let lacks_name = |own: &Member| own.name.is_empty() && own.has_started() && !self.core.config.name.is_empty();
        let is_erased = |own: &Member| lacks_name(own) || StartMark::of(own).is_some();
        loop {
            tokio::time::sleep(NAME_CHECK).await;
            if self.core.reader.members().members.get(&self.core.config.member_id).is_some_and(is_erased) {
                self.publish().await;
            }
        }
    }

    async fn try_to_publish(&self) -> Result<(), EtcdError> {
        if self.is_published() {
            return tokio::select! {
                caught_up = self.core.linearize() => caught_up,
                never = self.propose_when_log_is_unverified() => match never {},
            };
        }
        if replay_check::is_unconfirmed(&self.core) {
            self.core.linearize().await?;
            replay_check::publish_client_urls(&self.core, &self.attributes).await?;
            replay_check::compare_until_confirmed(&self.core, &self.dialer).await;
        }

        // The proposal gets no reply if its entry arrives inside a database snapshot, so also watch the member list.
        tokio::select! {
            proposed = self.core.propose(self.attributes.clone()) => proposed.map(drop),
            () = self.become_published() => Ok(()),
        }
    }

    fn is_published(&self) -> bool {
        let Some(set) = &self.attributes.cluster_member_attr_set else { return true };
        let members = self.core.reader.members();
        let (Some(member), Some(published)) = (members.members.get(&MemberId(set.member_id)), &set.member_attributes)
        else {
            return false;
        };
        // Also wait for the cached learner flag, which is updated a moment after the member list.
        member.is_learner == self.core.status.is_learner()
            && member.name == published.name
            && member.client_urls == published.client_urls
    }

    async fn become_published(&self) {
        while !self.is_published() {
            tokio::time::sleep(CONNECTED_CHECK).await;
        }
    }

    fn monitor(&self) -> Monitor<CoreObserver, HttpPeers> {
        let observer = CoreObserver(Arc::clone(&self.core));
        Monitor::new(observer, HttpPeers(self.dialer.clone()), self.core.config.request_timeout)
    }

    async fn watch_versions(&self) {
        let monitor = self.monitor();
        let mut leader = self.core.status.watch_leader();
        let mut version_check = tokio::time::interval(CLUSTER_VERSION_INTERVAL);
        loop {
            tokio::select! {
                _ = version_check.tick() => monitor.update_cluster_version().await,
                _ = leader.changed() => monitor.update_cluster_version().await,
            }
        }
    }

    async fn watch_downgrades(&self) {
        let Some(interval) = self.core.config.downgrade_check_interval else { return };
        let monitor = self.monitor();
        let mut downgrade_check = tokio::time::interval(interval);
        loop {
            downgrade_check.tick().await;
            monitor.finish_downgrade().await;
        }
    }

    /// Runs the corruption check over all data, if it is enabled. Hashing takes long in a large store, so peers get at
    /// least half of the check's interval to answer.
    async fn compare_all_data(&self) {
        let Some(interval) = self.core.config.corrupt_check_interval else { return };
        let deadline = self.core.config.request_timeout.max(interval / 2);
        Checks::new(CoreView::new(&self.core, &self.dialer, deadline)).compare_all_data(interval).await;
    }

    async fn compare_compactions(&self) {
        let Some(interval) = self.core.config.compact_hash_check_interval else { return };
        let view = CoreView::new(&self.core, &self.dialer, self.core.config.request_timeout);
        Checks::new(view).compare_compactions(interval).await;
    }
}

struct CoreObserver(Arc<Core>);

impl Observer for CoreObserver {
    type Error = String;

    fn member_id(&self) -> MemberId {
        self.0.config.member_id
    }

    fn is_leader(&self) -> bool {
        self.0.leader() == Some(self.0.config.member_id)
    }

    fn members(&self) -> Vec<Member> {
        self.0.reader.members().members.values().cloned().collect()
    }

    fn cluster_version(&self) -> Option<Version> {
        self.0.reader.cluster_version().and_then(|version| version.parse().ok())
    }

    fn downgrade(&self) -> Downgrade {
        self.0.reader.members().downgrade.clone()
    }

    async fn propose(&self, request: InternalRaftRequest) -> Result<(), String> {
        self.0.propose(request).await.map(drop).map_err(|error| error.text().to_owned())
    }
}
