//! Keeps checking whether a running member has the right disk: before it serves clients, every second afterwards, and at
//! once when an unknown member calls. It gathers the evidence, and carries out what [`verdict::decide`] says.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_base::ids::to_hex;
use kvorum_cluster::verdict::{self, Answer, Archived, Evidence, Flags, Pending, Running, Verdict};
use kvorum_peer::{PeerTransport, ProbeResult, questions};
use tokio::time::Instant;

use crate::member::archived_data::ArchiveQuestion;
use crate::member::core::Core;
use crate::member::data_loss;
use crate::member::peer_bridge::PeerBridge;

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);

/// Time between two checks while the member listens for callers before it serves.
const LISTENING_INTERVAL: Duration = Duration::from_millis(20);

/// How long an unknown caller may take to return its member list.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

/// What a start passes on to the checks of the running member.
pub struct Inquiry {
    pub flags: Flags,
    /// Since when calls have waited in the system's queue, if the transport can read them at once.
    pub calls_queued_since: Option<Instant>,
    /// How long the peer port listened for other members' connections before the transport started.
    pub listened: Duration,
    /// Set if the cluster was founded before the archive answered.
    pub archive: Option<ArchiveQuestion>,
}

pub struct MisplacedDataCheck {
    core: Arc<Core>,
    bridge: Arc<PeerBridge>,
    flags: Flags,
    is_first_run: bool,
    listening_since: Instant,
    listened: Duration,
    archive_question: RefCell<Option<ArchiveQuestion>>,
    archived: RefCell<Option<Archived>>,
}

impl MisplacedDataCheck {
    /// For `is_first_run`, see [`Running::is_first_run`].
    pub fn new(core: &Arc<Core>, bridge: &Arc<PeerBridge>, inquiry: Inquiry, is_first_run: bool) -> Self {
        let Inquiry { flags, calls_queued_since, listened, archive } = inquiry;
        Self {
            core: Arc::clone(core),
            bridge: Arc::clone(bridge),
            flags,
            is_first_run,
            listening_since: calls_queued_since.unwrap_or_else(Instant::now),
            listened,
            archive_question: RefCell::new(archive),
            archived: RefCell::default(),
        }
    }

    /// Whether the member may serve without listening for other members any longer.
    pub fn may_serve_at_once(&self) -> bool {
        verdict::decide(&as_if_led(self.local_evidence(self.listened))) == Verdict::Serve
    }

    /// Listens for other members for as long as the verdict needs. Returns whether the member may serve; otherwise it stops.
    pub async fn wait_until_expected_here(&self) -> bool {
        if self.may_serve_at_once() {
            return true;
        }
        loop {
            // The first pause lets the transport read the calls that have waited during the start.
            tokio::time::sleep(LISTENING_INTERVAL).await;
            let evidence = as_if_led(self.gather().await);
            match verdict::decide(&evidence) {
                Verdict::Serve => return true,
                Verdict::Wait(_) => {}
                verdict => {
                    data_loss::stop(&self.core, &verdict, &evidence);
                    return false;
                }
            }
        }
    }

    /// Checks until the member stops.
    pub async fn watch(&self) {
        tokio::join!(self.check_periodically(), self.check_new_callers());
    }

    /// A problem must be found twice in a row, because it may be temporary, for example while other members start.
    async fn check_periodically(&self) {
        let mut warned = BTreeMap::new();
        let mut is_suspected = false;
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.learn_from_archive().await;
            let evidence = self.gather().await;
            let Running { has_leader, taken_addresses, .. } = evidence.running.clone().unwrap_or_default();
            if taken_addresses != warned {
                self.warn_of(&taken_addresses);
                warned = taken_addresses;
            }

            let lifecycle = &self.core.lifecycle;
            let verdict = verdict::decide(&evidence);
            match &verdict {
                // That members of the other cluster fall silent does not make this one's data current.
                Verdict::Serve if has_leader && lifecycle.refuses_clients() => {
                    tracing::info!("this member's cluster has a leader; clients are no longer refused");
                    lifecycle.refuse_clients(false);
                }
                Verdict::Serve | Verdict::Wait(Pending::Callers) => {}
                Verdict::Wait(_) if is_suspected && !lifecycle.refuses_clients() => {
                    let error = verdict.explain(&evidence);
                    tracing::error!(error, "refusing clients until this member's cluster has a leader");
                    lifecycle.refuse_clients(true);
                }
                Verdict::Wait(_) => {}
                _ if is_suspected => return data_loss::stop(&self.core, &verdict, &evidence),
                _ => {}
            }
            is_suspected = verdict != Verdict::Serve;
        }
    }

    /// Stops a member that serves as a cluster of its own as soon as its real cluster calls.
    async fn check_new_callers(&self) {
        while let Some(transport) = self.bridge.transport() {
            transport.new_stranger().await;
            let evidence = self.gather().await;
            let verdict = verdict::decide(&evidence);
            if verdict.must_outlast_restart() {
                return data_loss::stop(&self.core, &verdict, &evidence);
            }
        }
    }

    /// Takes the archive's late answer. This cluster's own timeline never reaches beyond a linearizable read.
    async fn learn_from_archive(&self) {
        let is_answered = self.archive_question.borrow().as_ref().is_some_and(ArchiveQuestion::is_answered);
        if is_answered && self.core.linearize().await.is_ok() {
            let question = self.archive_question.take();
            self.archived.replace(question.and_then(|question| question.data_after(self.core.reader.revision())));
        }
    }

    /// The evidence with the member lists of those who could contradict this member.
    async fn gather(&self) -> Evidence {
        let evidence = self.local_evidence(self.listening_since.elapsed().max(self.listened));
        let Some(transport) = self.bridge.transport() else { return evidence };
        let answers = questions::ask_for_evidence(transport.dialer(), evidence.urls_to_ask(), ANSWER_TIME_MAX).await;

        // This member's own list must be at least as recent as the answers and calls, or a new member would look unknown.
        let has_list = answers.values().any(|answer| matches!(answer, Answer::Cluster(_)));
        let is_contradicted = has_list || evidence.unknown_members().next().is_some();
        if !is_contradicted || self.core.linearize().await.is_err() {
            return evidence;
        }
        let current = self.local_evidence(evidence.peer_port.listened);
        let running = current.running.map(|running| Running { knows_all_members: true, ..running });
        Evidence { answers, running, peer_port: evidence.peer_port, ..current }
    }

    fn local_evidence(&self, listened: Duration) -> Evidence {
        let mut evidence = data_loss::evidence_of(&self.core, self.flags.clone());
        evidence.archived = *self.archived.borrow();
        if let Some((transport, running)) = self.bridge.transport().zip(evidence.running.as_mut()) {
            evidence.peer_port = transport.peer_port(listened);
            running.is_first_run = self.is_first_run;
            running.taken_addresses = self.taken_addresses(&transport);
        }
        evidence
    }

    fn taken_addresses(&self, transport: &PeerTransport) -> BTreeMap<MemberId, u64> {
        let membership = self.core.reader.members();
        let voters = membership.members.values().filter(|member| !member.is_learner);
        let taken = voters.filter_map(|voter| match transport.contact(voter.id) {
            ProbeResult::OtherCluster(cluster_id) => Some((voter.id, cluster_id)),
            ProbeResult::Silent | ProbeResult::Connected => None,
        });
        taken.collect()
    }

    fn warn_of(&self, taken_addresses: &BTreeMap<MemberId, u64>) {
        for (member_id, cluster_id) in taken_addresses {
            tracing::warn!(
                member_id = %to_hex(*member_id),
                member = %self.core.reader.members().describe(*member_id),
                cluster_id = %to_hex(*cluster_id),
                "another cluster answers at a member's address: start that member with its own data directory, or remove it"
            );
        }
    }
}

/// A member begins to serve just after it has had a leader. It would go on serving if that leader was lost meanwhile, so it is
/// judged as a member with a leader.
fn as_if_led(evidence: Evidence) -> Evidence {
    Evidence { running: evidence.running.map(|running| Running { has_leader: true, ..running }), ..evidence }
}
