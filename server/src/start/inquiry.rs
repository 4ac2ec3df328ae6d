//! Puts the questions of a start to the other members and to the archive.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_archive::location::Location;
use kvorum_cluster::addresses::SystemResolver;
use kvorum_cluster::bootstrap::{self, BootstrapError, BootstrapPlan, InitialCluster};
use kvorum_cluster::verdict::Archived;
use kvorum_config::{ClusterState, Config};
use kvorum_member::archive::ArchiveLookup;
use kvorum_net::listener::Listener;
use kvorum_net::tls::IncomingTls;
use kvorum_peer::questions::{self, HttpPeers};
use kvorum_peer::survey::NotTaken;
use kvorum_peer::{Dialer, StartupPort, survey};
use kvorum_start::actions::{Delivery, Heard, Letter, Questions};
use tokio::time::Instant;

use crate::start::blocking::wait_for;
use crate::start::progress::WaitReason;
use crate::start::srv_records::find_members;
use crate::start::{StartError, archive, discovery_service};

/// How long a founder waits for the archive to say whether it holds data. After that, it decides without the archive.
const ARCHIVE_TIME_MAX: Duration = Duration::from_secs(5);

/// The revision of an empty store.
const FIRST_REVISION: i64 = 1;

/// How a starting member reaches other members, and how they reach it.
pub struct Network<'a> {
    pub dialer: &'a Dialer,
    pub peer_ports: &'a [(Option<Arc<IncomingTls>>, Listener)],
    /// When the peer ports were bound. Connections have queued in the kernel since then.
    pub opened: Instant,
    pub wait_reason: &'a WaitReason,
    /// The URLs at which clients will reach this member.
    pub client_urls: Vec<String>,
}

impl Network<'_> {
    /// Since when the connections of other members have queued for the transport. `None` with peer TLS, where a queued
    /// connection identifies its sender only after a handshake. `has_used_port` says that the start has taken some.
    pub fn calls_queued_since(&self, has_used_port: bool) -> Option<Instant> {
        let is_plain = self.peer_ports.iter().all(|(tls, _)| tls.is_none());
        is_plain.then(|| if has_used_port { Instant::now() } else { self.opened })
    }
}

/// Makes the plan for a first start.
#[derive(Default)]
pub struct Planner {
    /// The request to the archive, if it was not answered in time.
    unanswered: Option<ArchiveLookup>,
}

/// A plan, and the data in the archive if the member would found a cluster.
type Planned = Result<(BootstrapPlan, Option<Archived>), BootstrapError>;

impl Planner {
    pub async fn plan(&mut self, config: &Config, network: &Network<'_>) -> Result<Planned, StartError> {
        if !config.discovery.service.endpoints.is_empty() {
            network.wait_reason.set(Some("the discovery service does not list all members yet".to_owned()));
        }
        let cluster = find_cluster(config)?;
        network.wait_reason.set(None);

        let plan = match bootstrap::plan(&cluster, &HttpPeers(network.dialer.clone()), &SystemResolver).await {
            Ok(plan) => plan,
            Err(error) => return Ok(Err(error)),
        };

        // The archive is asked before the peers. If the other founders have started and written to the archive, their
        // later answers then show a running cluster, and their data are not mistaken for those of a lost cluster.
        let lookup = if cluster.state == ClusterState::New { archive::ask_for_data(config)? } else { None };
        let Some(mut lookup) = lookup else { return Ok(Ok((plan, None))) };
        let is_answered = lookup.wait_for_first_attempt(ARCHIVE_TIME_MAX).await;
        let archived = lookup.data_after(FIRST_REVISION);
        self.unanswered = (!is_answered).then_some(lookup);
        Ok(Ok((plan, archived)))
    }

    /// For a member that founds a new cluster: the request that it must keep waiting for while it runs.
    pub fn into_unanswered_lookup(self) -> Option<ArchiveLookup> {
        self.unanswered.inspect(|_| {
            tracing::warn!(
                "the archive has not answered, so it is unknown whether this cluster had data before; founding a new \
                 cluster, which stops if the archive turns out to have data"
            );
        })
    }
}

pub async fn ask(dialer: &Dialer, port: &StartupPort, questions: &Questions) -> Heard {
    let own = questions.own_addresses.iter();
    join_all(own.map(|own| questions::call_as_member(dialer, &own.url, own.cluster_id, own.member_id))).await;
    let urls = questions.lists.iter().map(String::as_str);
    let lists = questions::ask_for_evidence(dialer, urls, dialer.answer_time_max()).await;
    let survey = survey::ask(dialer, &questions.survey).await;

    port.forget_heartbeats();
    tokio::time::sleep(questions.listen).await;
    Heard { lists, survey, port: port.evidence(), reached_as: port.addressees() }
}

pub async fn send(dialer: &Dialer, letter: &Letter) -> Delivery {
    match survey::post(dialer, letter.cluster_id, &letter.recipient, &letter.message).await {
        Ok(()) => Delivery::Taken,
        Err(NotTaken::Removed) => Delivery::SenderRemoved,
        Err(NotTaken::Unanswered(error)) => Delivery::Failed(error.to_string()),
    }
}

/// The newest timeline with keys in the archive, for `kvorum --check`. `None` also if the archive is not a folder,
/// because `--check` contacts no bucket.
pub fn data_in_archive_folder(config: &Config) -> Option<Archived> {
    Location::parse(&config.archive.as_ref()?.location).ok()?.folder()?;
    let mut question = archive::ask_for_data(config).ok()??;
    wait_for(async || question.wait_for_first_attempt(ARCHIVE_TIME_MAX).await).ok()?;
    question.data_after(FIRST_REVISION)
}

/// Finds the members of a new member's cluster: in the flags, in SRV records, or at the discovery service. With a
/// discovery service, blocks until enough members have registered there.
pub fn find_cluster(config: &Config) -> Result<InitialCluster, StartError> {
    let failed = |error: &dyn std::fmt::Display| StartError::new("discovery failed", error);
    if config.discovery.service.endpoints.is_empty() {
        let with_members = if config.cluster.initial_cluster.is_empty() { find_members(config)? } else { None };
        return Ok(with_members.as_ref().unwrap_or(config).initial_cluster());
    }

    if config.cluster.initial_cluster_state == ClusterState::Existing {
        return Err(failed(&"discovery URL should not be set when joining existing initial cluster"));
    }

    tracing::info!("Bootstrapping cluster using v3 discovery.");
    let alone = config.initial_cluster();
    let configured = bootstrap::configured_members(&alone, &SystemResolver).map_err(|error| failed(&error))?;
    let own = configured.members.first().ok_or_else(|| failed(&"this member has no peer URL"))?;
    let members = discovery_service::join(config, own.id, &alone.members)?;
    Ok(InitialCluster { members, ..alone })
}

/// Runs `decide`, and meanwhile lets `port` answer the connections to the peer ports.
pub fn while_serving<T: Send>(
    port: &StartupPort,
    network: &Network<'_>,
    decide: impl AsyncFnOnce() -> T + Send,
) -> Result<T, StartError> {
    let decided = wait_for(async || {
        tokio::select! {
            biased;
            decided = decide() => Ok(decided),
            Err(error) = port.serve(network.peer_ports) => Err(error),
        }
    });
    decided.and_then(|decided| decided).map_err(|error| StartError::new("cannot start the peer port", error))
}
