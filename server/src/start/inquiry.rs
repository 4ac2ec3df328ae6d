//! Gathers evidence from other members and the archive until [`verdict::decide`] says what a starting member does. Nothing
//! here changes a file.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_archive::location::Location;
use kvorum_base::repeats::RepeatLimit;
use kvorum_cluster::PeerMembers;
use kvorum_cluster::addresses::SystemResolver;
use kvorum_cluster::bootstrap::{self, BootstrapPlan, InitialCluster};
use kvorum_cluster::verdict::{self, Answer, Archived, Disk, Evidence, Founding, Intent, Pending, Verdict};
use kvorum_config::{ClusterState, Config};
use kvorum_net::listener::Listener;
use kvorum_net::tls::IncomingTls;
use kvorum_peer::questions::{self, HttpPeers};
use kvorum_peer::{Dialer, StartupPort};
use kvorum_store::Member;
use tokio::time::Instant;

use crate::member::archived_data::ArchiveQuestion;
use crate::member::misplaced_data::Inquiry;
use crate::start::blocking::wait_for;
use crate::start::reception::WaitReason;
use crate::start::srv_records::find_members;
use crate::start::{StartError, archive, discovery_service};

/// How long a peer may take to return its member list.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

/// After this time, a peer whose port is open but does not answer counts as silent. etcd waits as long.
const STARTING_PEER_TIME_MAX: Duration = Duration::from_secs(10);

/// How long a first start waits for the archive.
const ARCHIVE_TIME_MAX: Duration = Duration::from_secs(5);

/// The pauses between two rounds of questions: while the member listens for callers, and otherwise.
const LISTENING_INTERVAL: Duration = Duration::from_millis(10);
const WAITING_INTERVAL: Duration = Duration::from_millis(250);

/// Peer URLs that are asked in one round. Callers can add to them.
const URLS_MAX: usize = 64;

/// The revision of an empty store.
const FIRST_REVISION: i64 = 1;

/// How a starting member reaches others, and is reached.
pub struct Network<'a> {
    pub dialer: &'a Dialer,
    pub peer_ports: &'a [(Option<Arc<IncomingTls>>, Listener)],
    pub opened: Instant,
    pub wait_reason: &'a WaitReason,
}

/// Returns if a member with these files may start.
pub fn before_restart(config: &Config, network: &Network<'_>, disk: Disk) -> Result<Inquiry, StartError> {
    let mut evidence = Evidence::of_files(config.verdict_flags(), disk);
    let mut verdict = verdict::decide(&evidence);
    if let (Verdict::Wait(_), Disk::Data(data)) = (&verdict, &evidence.disk) {
        let members = data.members.values().cloned().collect();
        let port = StartupPort::new(Some((
            data.member_id,
            PeerMembers { cluster_id: data.cluster_id, members, ..PeerMembers::default() },
        )));
        verdict = while_serving(&port, network, async || ask(&mut evidence, &[], &port, network).await)?;
    }

    match verdict {
        Verdict::Serve => Ok(inquiry(evidence, network, None)),
        verdict => Err(StartError::of(verdict.explain(&evidence))),
    }
}

/// Returns how a member with an empty disk begins. Blocks for as long as the verdict is to wait.
pub fn before_first_start(config: &Config, network: &Network<'_>) -> Result<(BootstrapPlan, Inquiry), StartError> {
    let cluster = find_cluster(config)?;
    let peers = HttpPeers(network.dialer.clone());
    let mut archive = match cluster.state {
        ClusterState::New => archive::ask_for_data(config)?,
        ClusterState::Existing => None,
    };

    let port = StartupPort::new(None);
    let decide = async || {
        let plan = bootstrap::plan(&cluster, &peers, &SystemResolver).await.map_err(StartError::bootstrap)?;
        let (mut evidence, others) = evidence_of_plan(config, &plan);
        // The archive comes first: if the other founders have filled it since, their answers show that they are running.
        if let Some(question) = &mut archive {
            let is_answered = question.wait_for_first_attempt(ARCHIVE_TIME_MAX).await;
            evidence.archived = question.data_after(FIRST_REVISION);
            archive.take_if(|_| is_answered);
        }

        let plan = match (ask(&mut evidence, &others, &port, network).await, plan) {
            (Verdict::Found, plan) | (Verdict::Join { .. }, plan @ BootstrapPlan::Join { .. }) => plan,
            (
                Verdict::Join { member_id, cluster: PeerMembers { cluster_id, members, .. } },
                BootstrapPlan::New { .. },
            ) => {
                // Restored founders may not have decided their cluster's version yet, so they are no running cluster.
                let remotes = if evidence.shows_running_cluster() { members.clone() } else { Vec::new() };
                BootstrapPlan::Join { cluster_id, member_id, members, remotes }
            }
            (verdict, _) => return Err(StartError::new("discovery failed", verdict.explain(&evidence))),
        };
        Ok((plan, evidence))
    };
    let (plan, evidence) = while_serving(&port, network, decide)??;
    // The port refuses raft messages, so it is silent during this check: what arrives meanwhile waits for the transport.
    wait_for(async || bootstrap::check_admission(&plan, &cluster, &peers).await)
        .map_err(|error| StartError::new("discovery failed", error))?
        .map_err(StartError::bootstrap)?;

    let archive = archive.filter(|_| matches!(plan, BootstrapPlan::New { .. }) && !evidence.shows_running_cluster());
    if archive.is_some() {
        tracing::warn!(
            "the archive has not answered, so it is unknown whether this cluster had data before; founding a new cluster, which \
             stops if the archive turns out to have data"
        );
    }
    Ok((plan, inquiry(evidence, network, archive)))
}

/// The data in the archive, if that is a folder. Contacts no bucket.
pub fn data_in_archive_folder(config: &Config) -> Option<Archived> {
    Location::parse(&config.archive.as_ref()?.location).ok()?.folder()?;
    let mut question = archive::ask_for_data(config).ok()??;
    wait_for(async || question.wait_for_first_attempt(ARCHIVE_TIME_MAX).await).ok()?;
    question.data_after(FIRST_REVISION)
}

/// The cluster that a new member belongs to: from the flags, from SRV records or from the discovery service. Blocks until
/// enough members have registered there.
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

/// The evidence that a plan gives, and the other members of the plan.
pub fn evidence_of_plan(config: &Config, plan: &BootstrapPlan) -> (Evidence, Vec<Member>) {
    let (BootstrapPlan::New { cluster_id, member_id, members }
    | BootstrapPlan::Join { cluster_id, member_id, members, .. }) = plan;
    let others: Vec<Member> = members.iter().filter(|member| member.id != *member_id).cloned().collect();
    let mut evidence = Evidence::of_files(config.verdict_flags(), Disk::Empty);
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
            // The list that the plan was made from counts as an answer, whichever URL gave it.
            let answer = Answer::Cluster(PeerMembers {
                cluster_id: *cluster_id,
                members: remotes.clone(),
                ..PeerMembers::default()
            });
            evidence.answers.insert(String::new(), answer);
        }
    }
    (evidence, others)
}

/// Runs `decide` while `port` answers at the peer URLs.
fn while_serving<T: Send>(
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

/// Asks `others` and unknown callers in rounds, until the verdict is one that the member can act on.
async fn ask(evidence: &mut Evidence, others: &[Member], port: &StartupPort, network: &Network<'_>) -> Verdict {
    let began = Instant::now();
    let mut urls: BTreeSet<String> = others.iter().flat_map(|member| member.peer_urls.clone()).collect();
    let lines = RepeatLimit::per_minute(2);
    loop {
        call_own_address(evidence, network.dialer).await;
        evidence.peer_port = port.evidence(began.elapsed());
        let room = URLS_MAX.saturating_sub(urls.len());
        urls.extend(evidence.urls_to_ask().take(room).map(str::to_owned));

        let answers = questions::ask_for_evidence(network.dialer, urls.iter().map(String::as_str), ANSWER_TIME_MAX);
        for (url, answer) in answers.await {
            let is_overdue = answer == Answer::Starting && began.elapsed() > STARTING_PEER_TIME_MAX;
            evidence.record(url, if is_overdue { Answer::Silent } else { answer });
        }

        let verdict = verdict::decide(evidence);
        let waits_for_place = matches!(&evidence.flags.intent, Intent::Found(founding) if founding.waits_for_all);
        let reason = match verdict {
            Verdict::Wait(Pending::Callers) => None,
            Verdict::Wait(_) => Some(verdict.explain(evidence)),
            // `kvorumctl member start` is making a place in the cluster.
            Verdict::Replace(_) | Verdict::Add if waits_for_place => Some(verdict.explain(evidence)),
            verdict => {
                network.wait_reason.set(None);
                return verdict;
            }
        };
        if let Some(reason) = &reason {
            lines.report(|_| tracing::warn!(reason, "this member waits, and serves nothing"));
        }
        let pause = if reason.is_some() { WAITING_INTERVAL } else { LISTENING_INTERVAL };
        network.wait_reason.set(reason);
        tokio::time::sleep(pause).await;
    }
}

/// Tries whether the address at which the data have this member leads to its own peer port.
async fn call_own_address(evidence: &Evidence, dialer: &Dialer) {
    let Disk::Data(data) = &evidence.disk else { return };
    let urls = data.members.get(&data.member_id).into_iter().flat_map(|own| &own.peer_urls);
    join_all(urls.map(|url| questions::call_as_member(dialer, url, data.cluster_id, data.member_id, ANSWER_TIME_MAX)))
        .await;
}

fn inquiry(evidence: Evidence, network: &Network<'_>, archive: Option<ArchiveQuestion>) -> Inquiry {
    // A call that waits for its TLS handshake has not said yet whose it is.
    let is_plain = network.peer_ports.iter().all(|(tls, _)| tls.is_none());
    Inquiry {
        flags: evidence.flags,
        calls_queued_since: is_plain.then_some(network.opened),
        listened: evidence.peer_port.listened,
        archive,
    }
}
