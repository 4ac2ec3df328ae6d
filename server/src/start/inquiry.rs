//! Gathers evidence from other members and the archive, until [`verdict::decide`] says what a starting member does.
//! The only file that this may write is the note of [`known_cluster`].
//!
//! The evidence comes from two directions. The member asks the peers in its flags for their member lists. It also
//! listens on its peer port for *callers*: members that connect because they expect a peer at this address. Callers
//! reveal a cluster that the flags do not name, such as one that has grown since it was founded.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_archive::location::Location;
use kvorum_base::repeats::RepeatLimit;
use kvorum_cluster::PeerMembers;
use kvorum_cluster::addresses::SystemResolver;
use kvorum_cluster::bootstrap::{self, BootstrapError, BootstrapPlan, InitialCluster};
use kvorum_cluster::start_mark::StartMark;
use kvorum_cluster::verdict::{
    self, Answer, Archived, Disk, Evidence, Founding, Intent, Pending, Publication, Verdict,
};
use kvorum_config::{ClusterState, Config};
use kvorum_net::listener::Listener;
use kvorum_net::tls::IncomingTls;
use kvorum_peer::questions::{self, HttpPeers};
use kvorum_peer::{Dialer, StartupDisk, StartupPort, survey};
use kvorum_store::Member;
use tokio::time::Instant;

use crate::member::archived_data::ArchiveLookup;
use crate::member::misplaced_data::Inquiry;
use crate::start::blocking::wait_for;
use crate::start::srv_records::find_members;
use crate::start::startup_listener::WaitReason;
use crate::start::{DataFault, StartError, archive, discovery_service, known_cluster};

/// How long a peer may take to return its member list.
pub const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

/// After this time, a peer whose port is open but does not answer counts as silent. etcd waits as long.
const STARTING_PEER_TIME_MAX: Duration = Duration::from_secs(10);

/// How long a founder waits for the archive to say whether it holds data. After that, it decides without the archive.
const ARCHIVE_TIME_MAX: Duration = Duration::from_secs(5);

/// The pause between two checks of the evidence during the short waits that are part of an ordinary start.
const SHORT_INTERVAL: Duration = Duration::from_millis(10);
/// The pause between two checks of the evidence while a starting member waits for other members to answer or to act.
const WAITING_INTERVAL: Duration = Duration::from_millis(250);

/// The most peer URLs that are asked in one round. The limit is needed because everybody who connects to the peer port
/// can announce more URLs.
pub const URLS_MAX: usize = 64;

/// Stands for the URL of the peer whose member list a plan was made from. The plan does not say which peer that was.
const SOURCE_OF_PLAN: &str = "";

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

/// Decides whether a member whose disk is not empty may start. The error explains a refusal to the operator.
///
/// The files alone decide, with one exception: before etcd's data are converted, the member may have to listen on its
/// peer port to learn whether the other voters can reach it at this address.
pub fn before_restart(config: &Config, network: &Network<'_>, disk: Disk) -> Result<Inquiry, StartError> {
    let mut evidence = Evidence::of_files(config.verdict_flags(), disk);
    let mut verdict = verdict::decide(&evidence);
    if let (Verdict::Wait(_), Disk::Data(data)) = (&verdict, &evidence.disk) {
        let members = data.members.values().cloned().collect();
        let cluster = PeerMembers { cluster_id: data.cluster_id, members, ..PeerMembers::default() };
        let port = StartupPort::new(StartupDisk::Data { member_id: data.member_id, cluster });
        verdict = while_serving(&port, network, async || ask(config, &mut evidence, &[], &port, network).await)??;
    }

    match verdict {
        Verdict::Serve => Ok(inquiry(evidence, network, None)),
        verdict => Err(StartError::of(verdict.explain(&evidence))),
    }
}

/// Decides whether a member with an empty disk founds a cluster or joins one. The error explains a refusal to the
/// operator. Blocks for as long as the verdict is to wait.
pub fn before_first_start(config: &Config, network: &Network<'_>) -> Result<(BootstrapPlan, Inquiry), StartError> {
    let cluster = find_cluster(config)?;
    let peers = HttpPeers(network.dialer.clone());
    let mut archive = match cluster.state {
        ClusterState::New => archive::ask_for_data(config)?,
        ClusterState::Existing => None,
    };

    // Make a plan from the flags, and test it against the evidence. Meanwhile the peer port records which members
    // connect, and tells other founders that this disk is empty.
    let port = StartupPort::new(StartupDisk::Empty);
    if known_cluster::is_noted(config) {
        port.announce_cluster();
    }
    let decide = async || {
        let plan = bootstrap::plan(&cluster, &peers, &SystemResolver).await.map_err(|error| {
            // The flags of a member that has lost its disk may be older than its cluster. A repair does not need them.
            let may_be_loss = matches!(error, BootstrapError::UnconfirmedMembers { .. }) && config.cluster.auto_repair;
            StartError::bootstrap(error).caused_by(may_be_loss.then_some(DataFault::Other))
        })?;
        let (mut evidence, others) = evidence_of_plan(config, &plan);

        // Ask the archive before the peers. If the other founders have started and written to the archive, their later
        // answers then show a running cluster, and their data are not mistaken for those of a lost cluster.
        if let Some(question) = &mut archive {
            let is_answered = question.wait_for_first_attempt(ARCHIVE_TIME_MAX).await;
            evidence.archived = question.data_after(FIRST_REVISION);
            archive.take_if(|_| is_answered);
        }

        // The other members' answers may turn a founder into a joining member, for example if the other founders were
        // restored from a backup.
        let plan = match (ask(config, &mut evidence, &others, &port, network).await?, plan) {
            (Verdict::Found, plan) | (Verdict::Join { .. }, plan @ BootstrapPlan::Join { .. }) => plan,
            (
                Verdict::Join { member_id, cluster: PeerMembers { cluster_id, members, .. } },
                BootstrapPlan::New { member_id: founder_id, .. },
            ) => {
                // Leave `remotes` empty for an initial member, also for one of a restored cluster. That skips the
                // version check of `check_admission`: the others may not have decided their cluster version yet.
                let was_added = member_id != founder_id && evidence.shows_running_cluster();
                let remotes = if was_added { members.clone() } else { Vec::new() };
                BootstrapPlan::Join { cluster_id, member_id, members, remotes }
            }
            (verdict, _) => {
                let fault = matches!(verdict, Verdict::Replace(_)).then_some(DataFault::Other);
                return Err(StartError::new("discovery failed", verdict.explain(&evidence)).caused_by(fault));
            }
        };
        Ok((plan, evidence))
    };
    let (plan, evidence) = while_serving(&port, network, decide)??;

    // Check the version and the learners of a cluster that is joined. `port` would refuse raft messages, so it does not
    // run during this check: new connections queue until the transport starts.
    wait_for(async || bootstrap::check_admission(&plan, &cluster, &peers).await)
        .map_err(|error| StartError::new("discovery failed", error))?
        .map_err(StartError::bootstrap)?;

    // If a new cluster is founded before the archive has answered, the running member keeps waiting for the answer.
    let archive = archive.filter(|_| matches!(plan, BootstrapPlan::New { .. }) && !evidence.shows_running_cluster());
    if archive.is_some() {
        tracing::warn!(
            "the archive has not answered, so it is unknown whether this cluster had data before; founding a new \
             cluster, which stops if the archive turns out to have data"
        );
    }
    Ok((plan, inquiry(evidence, network, archive)))
}

/// Waits until a member may join as its repair has planned. The rules for any empty disk apply, because the plan's id
/// may have run before.
pub fn after_repair(config: &Config, network: &Network<'_>, plan: &BootstrapPlan) -> Result<Inquiry, StartError> {
    let (mut evidence, others) = evidence_of_plan(config, plan);
    let port = StartupPort::new(StartupDisk::Unusable);
    match while_serving(&port, network, async || ask(config, &mut evidence, &others, &port, network).await)?? {
        Verdict::Join { .. } => Ok(inquiry(evidence, network, None)),
        verdict => Err(StartError::of(verdict.explain(&evidence))),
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

/// Turns the plan of a member with an empty disk into the first evidence for the decision whether it may found or join
/// a cluster. Also returns the plan's other members, which are to be asked.
pub fn evidence_of_plan(config: &Config, plan: &BootstrapPlan) -> (Evidence, Vec<Member>) {
    let (BootstrapPlan::New { cluster_id, member_id, members }
    | BootstrapPlan::Join { cluster_id, member_id, members, .. }) = plan;
    let others: Vec<Member> = members.iter().filter(|member| member.id != *member_id).cloned().collect();

    let mut evidence = Evidence::of_files(config.verdict_flags(), Disk::Empty);
    evidence.has_met_cluster = known_cluster::is_noted(config);
    match plan {
        BootstrapPlan::New { .. } => {
            evidence.flags.intent = Intent::Found(Founding {
                cluster_id: *cluster_id,
                member_id: *member_id,
                others: others.clone(),
                waits_for_all: config.cluster.wait_for_founders,
            });
        }
        BootstrapPlan::Join { remotes, .. } => {
            evidence.flags.intent = Intent::JoinAs(*member_id);
            // The plan was made from a peer's member list. That list counts as an answer.
            let answer = Answer::Cluster(PeerMembers {
                cluster_id: *cluster_id,
                members: remotes.clone(),
                ..PeerMembers::default()
            });
            evidence.record(SOURCE_OF_PLAN.to_owned(), answer);
        }
    }
    (evidence, others)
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

/// Asks `others`, and unknown members that connect to the peer port, for their member lists. Repeats that until the
/// evidence decides what this member does, and returns the decision.
async fn ask(
    config: &Config,
    evidence: &mut Evidence,
    others: &[Member],
    port: &StartupPort,
    network: &Network<'_>,
) -> Result<Verdict, StartError> {
    let began = Instant::now();
    let mut urls: BTreeSet<String> = others.iter().flat_map(|member| member.peer_urls.clone()).collect();
    let lines = RepeatLimit::per_minute(2);
    let mut proposed_at: Option<Instant> = None;
    evidence.mark = StartMark(RandomState::new().hash_one(began));

    loop {
        // Record who has connected to the peer port, and add the peer URLs that unknown members among them announce.
        call_own_address(evidence, network.dialer).await;
        evidence.peer_port = port.evidence(began.elapsed());
        let room = URLS_MAX.saturating_sub(urls.len());
        urls.extend(evidence.urls_to_ask().take(room).map(str::to_owned));

        let answers = questions::ask_for_evidence(network.dialer, urls.iter().map(String::as_str), ANSWER_TIME_MAX);
        for (url, answer) in answers.await {
            let is_overdue = answer == Answer::Starting && began.elapsed() > STARTING_PEER_TIME_MAX;
            evidence.record(url, if is_overdue { Answer::Silent } else { answer });
        }
        if evidence.own_answer() == Answer::Joining {
            port.announce_cluster();
            if evidence.flags.repairs_itself {
                known_cluster::save(config)?;
            }
        }

        // A survey takes seconds in a cluster without a quorum, so it is taken only if the verdict asks for one.
        let mut verdict = verdict::decide(evidence);
        if matches!(verdict, Verdict::Wait(Pending::Witnesses(_))) {
            let room = URLS_MAX.saturating_sub(urls.len());
            let unknown: BTreeSet<String> =
                evidence.urls_of_other_voters().filter(|url| !urls.contains(*url)).cloned().collect();
            urls.extend(unknown.into_iter().take(room));
            evidence.record_survey(survey::ask(network.dialer, &urls).await);
            verdict = verdict::decide(evidence);
        }

        let waits_for_place = matches!(&evidence.flags.intent, Intent::Found(founding) if founding.waits_for_all);
        let reason = match verdict {
            Verdict::Wait(Pending::Callers) => None,
            Verdict::Wait(Pending::Publication(_)) if proposed_at.is_some_and(|at| at.elapsed() < WAITING_INTERVAL) => {
                None
            }
            Verdict::Wait(Pending::Publication(ref publication)) => {
                let is_repeated = proposed_at.replace(Instant::now()).is_some();
                publish(publication, network).await;
                is_repeated.then(|| verdict.explain(evidence))
            }
            Verdict::Wait(_) => Some(verdict.explain(evidence)),
            // With `--wait-for-founders`, wait until `kvorumctl member start` has replaced or added this member.
            Verdict::Replace(_) if waits_for_place && !evidence.flags.repairs_itself => Some(verdict.explain(evidence)),
            Verdict::Add if waits_for_place => Some(verdict.explain(evidence)),
            verdict => {
                network.wait_reason.set(None);
                return Ok(verdict);
            }
        };

        // Two short waits are normal, and are not logged: for other members to connect, and for the first proposal of
        // this member's client URLs.
        if let Some(reason) = &reason {
            lines.report(|_| tracing::warn!(for_why = false, reason, "this member waits, and serves nothing"));
        }
        let pause = if reason.is_none() { SHORT_INTERVAL } else { WAITING_INTERVAL };
        network.wait_reason.set(reason);
        tokio::time::sleep(pause).await;

        // No answer updates the plan's list, so it would keep this member waiting for a voter that was removed since.
        evidence.answers.remove(SOURCE_OF_PLAN);
    }
}

/// Proposes this member's client URLs. The next survey shows whether they have reached the member list.
async fn publish(publication: &Publication, network: &Network<'_>) {
    let message = publication.to_message(&network.client_urls);
    if let Err(error) = survey::post(network.dialer, publication.cluster_id, &publication.recipient, &message).await {
        tracing::debug!(%error, "failed to send this new member's client URLs to the cluster; retrying");
    }
}

/// Connects to the peer URLs that the stored member list has for this member. If a URL leads to this process, the peer
/// port records the connection, which proves that the member runs at its address.
async fn call_own_address(evidence: &Evidence, dialer: &Dialer) {
    let Disk::Data(data) = &evidence.disk else { return };
    let urls = data.members.get(&data.member_id).into_iter().flat_map(|own| &own.peer_urls);
    join_all(urls.map(|url| questions::call_as_member(dialer, url, data.cluster_id, data.member_id, ANSWER_TIME_MAX)))
        .await;
}

/// Collects what the checks of the running member take over from the start.
fn inquiry(evidence: Evidence, network: &Network<'_>, archive: Option<ArchiveLookup>) -> Inquiry {
    // Without TLS, the transport can read queued connections at once, so the time since the ports were bound counts as
    // listening. A queued TLS connection identifies its sender only after a handshake.
    let is_plain = network.peer_ports.iter().all(|(tls, _)| tls.is_none());
    Inquiry {
        flags: evidence.flags,
        calls_queued_since: is_plain.then_some(network.opened),
        listened: evidence.peer_port.listened,
        archive,
    }
}
