//! Keeps checking that a running member has the right data directory: before it serves clients, every second
//! afterwards, and at once when an unknown member connects. This module gathers the evidence, and carries out what
//! [`verdict::decide`] says.
//!
//! For example, a member of a cluster of three is started on a backup from the time when it was the only voter. Nothing
//! in these files is wrong, and the member elects itself. Only the other two members, which keep connecting to its peer
//! port, show that the cluster has gone on. The member then stops. Members that connect in this way are called
//! *callers*.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_base::ids::to_hex;
use kvorum_cluster::verdict::{self, Answer, Archived, Evidence, Flags, Pending, Running, Verdict};
use kvorum_peer::{PeerTransport, Reachability, questions};
use tokio::time::Instant;

use crate::archive::ArchiveLookup;
use crate::core::Core;
use crate::core::outages::{ClientTreatment, Outage};
use crate::integrity::data_loss;
use crate::replication::PeerBridge;

/// Time between two checks that a running member has the right data directory.
const INTERVAL: Duration = Duration::from_secs(1);

/// Time between two checks before the member serves, while it waits whether members that it does not know connect to
/// its peer port.
const LISTENING_INTERVAL: Duration = Duration::from_millis(20);

/// What the start has learned, and passes on to the checks of the running member.
pub struct Inquiry {
    pub flags: Flags,
    /// When the peer ports were bound. The time since then counts as listening for other members, because their
    /// connections have queued in the kernel. `None` with peer TLS, where a queued connection has not identified its
    /// sender.
    pub calls_queued_since: Option<Instant>,
    /// How long the peer port listened for other members' connections before the transport started.
    pub listened: Duration,
    /// The pending request to the archive, if the cluster was founded before the archive had said whether it holds
    /// data.
    pub archive: Option<ArchiveLookup>,
}

pub struct MisplacedDataCheck {
    core: Arc<Core>,
    bridge: Arc<PeerBridge>,
    flags: Flags,
    is_first_run: bool,
    listening_since: Instant,
    listened: Duration,
    archive_lookup: RefCell<Option<ArchiveLookup>>,
    archived: RefCell<Option<Archived>>,
}

impl MisplacedDataCheck {
    /// `is_first_run` says that this is the first run on these data: the member is new, or was just restored.
    pub fn new(core: &Arc<Core>, bridge: &Arc<PeerBridge>, inquiry: Inquiry, is_first_run: bool) -> Self {
        let Inquiry { flags, calls_queued_since, listened, archive } = inquiry;
        Self {
            core: Arc::clone(core),
            bridge: Arc::clone(bridge),
            flags,
            is_first_run,
            listening_since: calls_queued_since.unwrap_or_else(Instant::now),
            listened,
            archive_lookup: RefCell::new(archive),
            archived: RefCell::default(),
        }
    }

    /// Whether the member may serve clients right now, without waiting any longer whether members that it does not know
    /// connect to its peer port.
    pub fn may_serve_at_once(&self) -> bool {
        verdict::decide(&as_if_led(self.local_evidence(self.listened))) == Verdict::Serve
    }

    /// Watches which members connect to the peer port, until it is clear whether this member has the right data.
    /// Returns true if the member may serve clients. Otherwise stops the member, and returns false.
    pub async fn wait_until_expected_here(&self) -> bool {
        if self.may_serve_at_once() {
            return true;
        }

        loop {
            // Sleep before the first check too, so that the transport can read the connections that queued during the
            // start.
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

    /// Checks that the member has the right data directory, every second and whenever an unknown member connects, until
    /// the member stops.
    pub async fn watch(&self) {
        tokio::join!(self.check_periodically(), self.check_new_callers(), self.serve_again_when_led());
    }

    /// Ends each refusal of clients once the member has a leader. The verdict cannot decide that: it also becomes
    /// `Serve` if the other cluster merely falls silent, which does not make this member's data current.
    async fn serve_again_when_led(&self) {
        let outages = &self.core.lifecycle.outages;
        loop {
            outages.until_begun(|outage| outage == Outage::ReplacedCluster).await;
            // The sender lives as long as the member.
            drop(self.core.status.watch_leader().wait_for(Option::is_some).await);
            outages.end(Outage::ReplacedCluster);
            tracing::info!("this member's cluster has a leader; clients are no longer refused");
        }
    }

    /// Checks every second that the member has the right data directory. The member stops or refuses clients only if
    /// two checks in a row find a problem, because a problem may be temporary, for example while other members start.
    async fn check_periodically(&self) {
        let mut warned = BTreeMap::new();
        let mut is_suspected = false;
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.learn_from_archive().await;
            let evidence = self.gather().await;
            let Running { taken_addresses, .. } = evidence.running.clone().unwrap_or_default();
            if taken_addresses != warned {
                self.warn_of(&taken_addresses);
                warned = taken_addresses;
            }

            let outages = &self.core.lifecycle.outages;
            let verdict = verdict::decide(&evidence);
            match &verdict {
                Verdict::Serve | Verdict::Wait(Pending::Callers) => {}
                Verdict::Wait(_)
                    if is_suspected && self.core.leader().is_none() && !outages.has(Outage::ReplacedCluster) =>
                {
                    let explanation = verdict.explain(&evidence);
                    tracing::error!(explanation, "refusing clients until this member's cluster has a leader");
                    outages.begin(Outage::ReplacedCluster, ClientTreatment::LookDead);
                }
                Verdict::Wait(_) => {}
                _ if is_suspected => return data_loss::stop(&self.core, &verdict, &evidence),
                _ => {}
            }
            is_suspected = verdict != Verdict::Serve;
        }
    }

    /// Checks the member's data against the evidence whenever an unknown member connects. This stops a member that
    /// serves as a cluster of its own as soon as its real cluster reaches it.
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

    /// Reads the archive's answer if it has arrived after the cluster was founded.
    ///
    /// This cluster cannot have archived a higher revision than a linearizable read returns. So a timeline with a
    /// higher revision holds the data of an earlier cluster.
    async fn learn_from_archive(&self) {
        let is_answered = self.archive_lookup.borrow().as_ref().is_some_and(ArchiveLookup::is_answered);
        if is_answered && self.core.linearize().await.is_ok() {
            let lookup = self.archive_lookup.take();
            self.archived.replace(lookup.and_then(|lookup| lookup.data_after(self.core.reader.revision())));
        }
    }

    /// Gathers the evidence on whether this member has the right data, including the member lists of the peers that
    /// could contradict this member.
    async fn gather(&self) -> Evidence {
        let evidence = self.local_evidence(self.listening_since.elapsed().max(self.listened));
        let Some(transport) = self.bridge.transport() else { return evidence };
        let dialer = transport.dialer();
        let answers = questions::ask_for_evidence(dialer, evidence.urls_to_ask(), dialer.round_trip_max()).await;

        if !answers.values().any(|answer| matches!(answer, Answer::Cluster(_))) {
            return Evidence { answers, ..evidence };
        }

        // Catch up before the comparison: this member's own list must be at least as recent as the answers, or a member
        // that was just added would look unknown.
        if self.core.linearize().await.is_err() {
            return evidence;
        }
        let current = self.local_evidence(evidence.peer_port.listened);
        Evidence { answers, peer_port: evidence.peer_port, ..current }
    }

    /// The evidence that needs no request to another member. `listened` is how long the peer port has recorded which
    /// members connect.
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

    /// The voters at whose peer URLs another cluster answers, each with the id of that cluster.
    fn taken_addresses(&self, transport: &PeerTransport) -> BTreeMap<MemberId, u64> {
        let membership = self.core.reader.members();
        let voters = membership.members.values().filter(|member| !member.is_learner);
        let taken = voters.filter_map(|voter| match transport.contact(voter.id) {
            Reachability::OtherCluster(cluster_id) => Some((voter.id, cluster_id)),
            Reachability::Silent | Reachability::Connected => None,
        });
        taken.collect()
    }

    fn warn_of(&self, taken_addresses: &BTreeMap<MemberId, u64>) {
        for (member_id, cluster_id) in taken_addresses {
            tracing::warn!(
                member_id = %to_hex(*member_id),
                member = %self.core.reader.members().describe(*member_id),
                cluster_id = %to_hex(*cluster_id),
                hint = "start that member with its own data directory, or remove it. If the cluster is new, start all \
                        members on empty directories, with the same --initial-cluster and --initial-cluster-token",
                "another cluster answers at a member's address"
            );
        }
    }
}

/// Changes the evidence to say that the member has a leader, for the check before it begins to serve.
///
/// That check runs just after the member has had a leader. A member that serves keeps serving when it loses its leader,
/// so a loss during the check should not change the verdict either.
fn as_if_led(evidence: Evidence) -> Evidence {
    Evidence { running: evidence.running.map(|running| Running { has_leader: true, ..running }), ..evidence }
}
