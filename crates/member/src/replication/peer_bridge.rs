//! Connects the member to its peers: passes raft's messages to the transport and received messages to raft, and answers
//! the requests of other members. This module makes no decisions of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::GrpcMethod;
use kvorum_api::etcdserverpb::{HashKvResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use kvorum_api::{ETCD_VERSION, STORAGE_VERSION};
use kvorum_api::{EtcdError, Fork, HistoryName, LeaseId, MemberId, RenewalOutcome, Term, WhileUndecided, raftpb};
use kvorum_auth::matrix;
use kvorum_auth::{Credentials, Identity};
use kvorum_base::repeats::RepeatLimit;
use kvorum_cluster::lone_member::{self, PostedMessages};
use kvorum_cluster::rollback;
use kvorum_cluster::survey::{Report, Resumption, Standing};
use kvorum_cluster::verdict::{self, Flags};
use kvorum_cluster::versions::Versions;
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::wal::EntryReader;
use kvorum_disk::{FileSystem, Wal};
use kvorum_node::limits::APPEND_BYTES_INFLIGHT_MAX;
use kvorum_node::limits::LOG_FETCH_BYTES_MAX;
use kvorum_node::{DataLoss, WantedEntries};
use kvorum_peer::contract::HashRefusal;
use kvorum_peer::metrics::PeerMetrics;
use kvorum_peer::{
    Answer, Arrival, HashKvQuestion, IncomingSnapshot, LeaseRefusal, PeerAnswers, PeerEvents, PeerRelease,
    PeerTransport,
};
use kvorum_replica::RemovalNotice;
use kvorum_replica::durable::{Append, Install};
use kvorum_store::{Member, ReadError, check_untrusted};
use kvorum_telemetry::activity::failures;
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;

use crate::core::Core;
use crate::core::Peers;
use crate::core::fatal::Fatal;
use crate::core::outages::{ClientTreatment, Outage};
use crate::diagnosis::reports;
use crate::forwarding::{self, membership_changes};
use crate::integrity::data_loss;
use crate::integrity::repair;
use crate::integrity::replay_check;
use crate::integrity::split_brain;
use crate::replication::snapshot_transfer::Snapshots;
use crate::storage::HashLimiter;

/// How long a removed member keeps running, so that the other members learn that its removal is committed; as in etcd.
const REMOVED_GRACE: Duration = Duration::from_secs(1);

/// The connection between a member and its peers.
pub struct PeerBridge {
    weak_self: Weak<PeerBridge>,
    core: Weak<Core>,
    /// `None` before `connect` and after `close`. The transport holds a reference to this bridge, and `close` breaks
    /// that cycle.
    transport: RwLock<Option<PeerTransport>>,
    file_system: Arc<dyn FileSystem>,
    wal_directory: PathBuf,
    flags: Flags,
    /// Peers that the transport has been given, with their URLs.
    known_peers: Mutex<BTreeMap<MemberId, Vec<String>>>,
    posted: Mutex<PostedMessages>,
    fetching: AtomicBool,
    log_reader: Mutex<EntryReader>,
    removed: AtomicBool,
    /// Set while a thread checks a report of data loss that arrived by POST.
    is_checking_report: AtomicBool,
    snapshots: Snapshots,
    hashes: HashLimiter,
    /// The conditions on which this member has last returned from an older copy of its disk. Others may still need
    /// them.
    resumption: Option<Resumption>,
}

impl PeerBridge {
    pub fn new(
        core: &Arc<Core>,
        file_system: Arc<dyn FileSystem>,
        wal_directory: PathBuf,
        flags: Flags,
        snapshots: Snapshots,
        resumption: Option<Resumption>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|weak_self| Self {
            weak_self: Weak::clone(weak_self),
            core: Arc::downgrade(core),
            transport: RwLock::new(None),
            file_system,
            wal_directory,
            flags,
            known_peers: Mutex::default(),
            posted: Mutex::default(),
            fetching: AtomicBool::new(false),
            log_reader: Mutex::default(),
            removed: AtomicBool::new(false),
            is_checking_report: AtomicBool::new(false),
            snapshots,
            hashes: HashLimiter::default(),
            resumption,
        })
    }

    /// Starts the transport, and gives it the peers. The transport delivers messages at once, but the replies wait for
    /// the lock that this function holds until the peers are known.
    ///
    /// `initial_peers` are the members that a joining member knows before its log contains the member list.
    pub fn connect<E>(
        &self,
        start: impl FnOnce() -> Result<PeerTransport, E>,
        initial_peers: &[Member],
    ) -> Result<(), E> {
        let mut slot = self.transport.write();
        let transport = slot.insert(start()?);

        let own = self.core.upgrade().map(|core| core.config.member_id);
        for member in initial_peers.iter().filter(|member| Some(member.id) != own) {
            if let Err(reason) = transport.add_peer(member.id, &member.peer_urls) {
                tracing::warn!(
                    member = %member,
                    error = %reason,
                    "cannot connect to a member: its peer URLs are invalid"
                );
            }
            self.known_peers.lock().insert(member.id, member.peer_urls.clone());
        }
        self.reconcile_with(transport);
        Ok(())
    }

    pub fn transport(&self) -> Option<PeerTransport> {
        self.transport.read().clone()
    }

    /// Closes all connections with other members, permanently.
    pub fn close(&self) {
        let transport = self.transport.write().take();
        if let Some(transport) = transport {
            transport.stop();
        }
    }

    /// Adds, updates and removes the transport's peers to match the membership.
    fn reconcile(&self) {
        if let Some(transport) = self.transport() {
            self.reconcile_with(&transport);
        }
    }

    fn reconcile_with(&self, transport: &PeerTransport) {
        let Some(core) = self.core.upgrade() else { return };
        let own = core.config.member_id;
        let membership = core.reader.members();
        let mut known_peers = self.known_peers.lock();

        // Drop only the members that were explicitly removed: an initial peer may be missing from the member list
        // because the log has not added it yet.
        let gone: Vec<MemberId> = known_peers.keys().filter(|id| membership.removed.contains(id)).copied().collect();
        for id in gone {
            known_peers.remove(&id);
            transport.remove_peer(id);
        }

        for (id, member) in membership.members.iter().filter(|(id, _)| **id != own) {
            let done = match known_peers.get(id) {
                Some(urls) if *urls == member.peer_urls => continue,
                Some(_) => transport.update_peer(*id, &member.peer_urls),
                None => transport.add_peer(*id, &member.peer_urls),
            };
            if let Err(reason) = done {
                tracing::warn!(
                    member = %member,
                    error = %reason,
                    "cannot connect to a member: its peer URLs are invalid"
                );
            }
            known_peers.insert(*id, member.peer_urls.clone());
        }
        drop(known_peers);

        if membership.removed.contains(&own) {
            self.stop_removed(&core, REMOVED_GRACE, None);
        }
    }

    /// Stops this member after `grace`, because it was removed from the cluster. `fork` is that of the peer which has
    /// said so.
    fn stop_removed(&self, core: &Arc<Core>, grace: Duration, fork: Option<Fork>) {
        if self.removed.swap(true, Ordering::AcqRel) {
            return;
        }
        core.lifecycle.outages.begin(Outage::Removed, ClientTreatment::LookDead);

        // A removal that is not in the member's own log may be that of a repair or of `kvorumutl recover`.
        let is_left_behind = fork.is_some_and(|fork| Some(fork.history) != core.history_name());
        let has_missed_removal = (core.leader().is_none() || core.status.is_learner() || is_left_behind)
            && !core.reader.members().removed.contains(&core.config.member_id);
        let may_return = self.flags.repairs_itself && (has_missed_removal || !core.lifecycle.is_ready());
        if may_return {
            // Removed members could otherwise elect one of them, whose entries would look like lost writes.
            core.isolate(true);
        }

        let core = Arc::clone(core);
        let flags = self.flags.clone();
        let directory = MemberPaths::new(&flags.data_dir, None).member;
        let bridge = Weak::clone(&self.weak_self);
        let body = move || {
            let transport = bridge.upgrade().filter(|_| may_return).and_then(|bridge| bridge.transport());
            let successor = transport.and_then(|transport| repair::find_successor(&core, &transport, &flags));
            if let Some(successor) = successor {
                let found =
                    format!("data loss: {} is from before the repair that added {successor}", directory.display());
                // No stop waits for this thread, so the notes must be on the disk before the member stops.
                data_loss::record_older_copy(&core.lifecycle, &directory, &found);
                return core.fail(found);
            }

            core.lifecycle.is_removed_for_good.store(!is_left_behind, Ordering::Release);
            std::thread::sleep(grace);
            tracing::warn!(error = "the member has been permanently removed from the cluster", "server error");
            let hint = "if nobody removed this member, another was started with --force-new-cluster: then keep the \
                directory, which may have the only copy of later writes";
            tracing::warn!(directory = %directory.display(), hint, "data-dir used by this member must be removed");
            core.stop();
        };
        if std::thread::Builder::new().name("removed".to_owned()).spawn(body).is_err() {
            tracing::warn!("data-dir used by this member must be removed");
        }
    }

    /// Stops the member after a raft message has shown that data were lost.
    ///
    /// A message that arrived in a single POST request proves nothing, because anybody could have sent it. If the
    /// message is genuine, its sender soon repeats it over its stream, or confirms it when it is asked.
    fn stop_after_loss(&self, core: &Core, sender: MemberId, loss: DataLoss, arrival: Arrival) {
        let evidence = data_loss::evidence_of_loss(core, self.flags.clone(), sender, loss);
        let verdict = verdict::decide(&evidence);
        if arrival == Arrival::Post {
            let hint = matches!(loss, DataLoss::Here { .. }).then_some(
                "if this member has had no leader since its start, it helps no candidate or leader while such reports \
                 arrive: start the other voters, or stop the sender to give up its newer data",
            );
            tracing::warn!(
                explanation = verdict.explain(&evidence),
                hint,
                "ignored an unconfirmed report of data loss; if the leader confirms it, this member stops and says \
                 what to do"
            );
            if let DataLoss::Here { confirmed, .. } = loss {
                self.check_report(Report { sender, confirmed });
            }
            return;
        }
        data_loss::stop(core, &verdict, &evidence);
    }

    /// Asks the other members whether this member has really lost entries, and stops the member if so. A member that
    /// joined or moved after this member's disk was copied has no stream to it, and so can only post its report.
    fn check_report(&self, report: Report) {
        let (Some(core), Some(bridge)) = (self.core.upgrade(), self.weak_self.upgrade()) else { return };
        if self.is_checking_report.swap(true, Ordering::AcqRel) {
            return;
        }

        let body = move || {
            let answers = bridge.transport().and_then(|transport| repair::ask_all(&core, &transport));
            let own = bridge.standing();
            let confirmed =
                answers.and_then(|(cluster, survey)| rollback::confirmed_loss(&own, &cluster, report, &survey));
            if let Some(confirmed) = confirmed {
                let loss = DataLoss::Here { confirmed, last: own.last.index };
                let evidence = data_loss::evidence_of_loss(&core, bridge.flags.clone(), report.sender, loss);
                let found = verdict::decide(&evidence).explain(&evidence);
                let directory = MemberPaths::new(&bridge.flags.data_dir, None).member;
                // No stop waits for this thread, so the notes must be on the disk before the member stops.
                data_loss::record_older_copy(&core.lifecycle, &directory, &found);
                return core.fail(found);
            }
            core.lifecycle.sleep(repair::ROUND_INTERVAL);
            bridge.is_checking_report.store(false, Ordering::Release);
        };
        if std::thread::Builder::new().name("loss-report".to_owned()).spawn(body).is_err() {
            self.is_checking_report.store(false, Ordering::Release);
        }
    }

    /// Whether every member could apply the proposals in a message that arrived by POST. Logs a refusal.
    fn is_applicable(&self, message: &raftpb::Message) -> bool {
        let Some(core) = self.core.upgrade().filter(|_| message.r#type() == raftpb::MessageType::MsgProp) else {
            return true;
        };

        let members = core.reader.members();
        let normal = message.entries.iter().filter(|entry| entry.r#type() == raftpb::EntryType::EntryNormal);
        let checked =
            normal.filter_map(|entry| entry.data.as_ref()).try_for_each(|data| check_untrusted(data, &members));
        if let Err(reason) = &checked {
            static REFUSED: RepeatLimit = RepeatLimit::per_minute(10);
            REFUSED.report(|repeated| {
                let member = members.describe(message.sender());
                tracing::warn!(member, %reason, repeated, "refused a proposal that no member could apply");
            });
        }
        checked.is_ok()
    }

    /// Reads entries from the log files for a follower that lags behind, and hands them to raft. Only one read runs at
    /// a time; raft asks again for entries that are still missing.
    fn fetch(&self, core: &Core, wanted: &WantedEntries) {
        let WantedEntries { low, high, .. } = *wanted;
        let term_of = |index| wanted.term_of(index);
        let read = self.log_reader.lock().read(
            &*self.file_system,
            &self.wal_directory,
            low..high,
            LOG_FETCH_BYTES_MAX.min(core.budget.plan().write_stage()),
            term_of,
        );
        let entries = read.unwrap_or_else(|error| {
            tracing::warn!(
                error = %error,
                low = low.0,
                high = high.0,
                "cannot read older entries of the write-ahead log for a member that lags behind"
            );
            Vec::new()
        });

        core.with_raft(|raft, _, _| {
            raft.consensus_mut().provide_entries(low, &entries);
            // Clear the flag inside the step, because this same step may ask for the next entries.
            self.fetching.store(false, Ordering::Release);
        });
    }
}

impl Peers for PeerBridge {
    fn send(&self, messages: Vec<raftpb::Message>) {
        if let Some(transport) = self.transport() {
            transport.send(messages);
        }
    }

    fn send_snapshot(&self, mut message: raftpb::Message) {
        let (Some(core), Some(bridge)) = (self.core.upgrade(), self.weak_self.upgrade()) else { return };
        let to = message.recipient();
        let report = Arc::clone(&core);
        let body = move || {
            let Some(transport) = bridge.transport() else { return };
            match bridge.snapshots.export(&core, &mut message, transport.database_format(to)) {
                Ok(source) => transport.send_snapshot(message, source),
                Err(reason) => {
                    let member = core.reader.members().describe(to);
                    tracing::warn!(error = reason, member, "failed to send database snapshot");
                    core.with_raft(|raft, _, _| raft.consensus_mut().report_snapshot(to, false));
                }
            }
        };

        if std::thread::Builder::new().name("snapshot-sender".to_owned()).spawn(body).is_err() {
            report.with_raft(|raft, _, _| raft.consensus_mut().report_snapshot(to, false));
        }
    }

    fn fetch_entries(&self, wanted: WantedEntries) {
        let (Some(core), Some(bridge)) = (self.core.upgrade(), self.weak_self.upgrade()) else { return };
        if self.fetching.swap(true, Ordering::AcqRel) {
            return;
        }
        let body = move || bridge.fetch(&core, &wanted);
        if std::thread::Builder::new().name("log-reader".to_owned()).spawn(body).is_err() {
            self.fetching.store(false, Ordering::Release);
        }
    }

    fn install_snapshot(&self, log: &mut Wal, install: Install) -> Result<Append, Fatal> {
        let core = self.core.upgrade().ok_or(Fatal::Stopping)?;
        self.snapshots.install(&core, log, install)
    }

    fn snapshot_installed(&self) -> Result<(), Fatal> {
        self.snapshots.forget_mark()?;
        self.reconcile();
        Ok(())
    }

    fn membership_changed(&self) {
        self.reconcile();
    }

    fn up_milliseconds(&self, member_id: MemberId) -> Option<u64> {
        let since = self.transport()?.active_since(member_id)?;
        Some(u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    fn has_etcd_peer(&self) -> bool {
        self.transport().is_some_and(|transport| transport.has_etcd_peer())
    }

    fn oldest_peer(&self) -> Option<(PeerRelease, MemberId)> {
        self.transport()?.oldest_peer()
    }

    fn write_bytes_max(&self, member_id: MemberId) -> Option<usize> {
        self.transport()?.write_bytes_max(member_id)
    }

    fn index_bytes_max(&self, member_id: MemberId) -> Option<u64> {
        self.transport()?.index_bytes_max(member_id)
    }

    fn metrics(&self) -> Vec<Arc<PeerMetrics>> {
        self.transport().map(|transport| transport.metrics()).unwrap_or_default()
    }
}

impl PeerEvents for PeerBridge {
    fn receive(&self, mut messages: Vec<raftpb::Message>, arrival: Arrival) {
        if arrival == Arrival::Post {
            messages.retain(|message| self.is_applicable(message));
        }
        if let Some(core) = self.core.upgrade()
            && let Some((sender, loss)) = core.receive(messages)
        {
            self.stop_after_loss(&core, sender, loss, arrival);
        }
    }

    fn waiting_entry_bytes(&self) -> usize {
        let Some(core) = self.core.upgrade() else { return 0 };
        let unsynced_bytes = core.raft().consensus().unpersisted_bytes();
        unsynced_bytes + core.shared.unapplied_bytes() + core.backend.backlog_bytes()
    }

    fn is_log_full(&self) -> bool {
        let Some(core) = self.core.upgrade() else { return false };
        // A member with much memory is limited by what a leader sends ahead, and need not take raft's lock.
        let bytes_max = 2 * core.budget.plan().write_stage();
        bytes_max < APPEND_BYTES_INFLIGHT_MAX && core.raft().consensus().unpersisted_bytes() >= bytes_max
    }

    fn own_index_bytes_max(&self) -> Option<u64> {
        let core = self.core.upgrade()?;
        let archive_bytes = core.archive.as_ref().map_or(0, |archive| archive.buffer_bytes());
        Some(core.budget.planned_index_max().saturating_sub(archive_bytes))
    }

    fn is_making_room(&self) -> bool {
        let Some(core) = self.core.upgrade() else { return false };

        // The entries that wait may be all keys, which then are in memory twice. They may also hold the compaction.
        let unsynced_bytes = core.raft().consensus().unpersisted_bytes();
        let waiting_bytes = (unsynced_bytes + core.shared.unapplied_bytes()) as u64;
        let is_short = core.budget.index_bytes() + 2 * waiting_bytes >= core.budget.own_index_max();
        (waiting_bytes > 0 || core.backend.is_compacting()) && (is_short || core.budget.is_exhausted())
    }

    fn receive_snapshot(&self, message: raftpb::Message, database: IncomingSnapshot) -> Answer<Result<(), String>> {
        let (sender, receiver) = oneshot::channel();
        if let (Some(core), Some(bridge)) = (self.core.upgrade(), self.weak_self.upgrade()) {
            let body = move || {
                let imported = bridge.snapshots.receive(&core, message, database).map_err(|error| error.to_string());
                // The send fails if the leader's request was given up. The leader sends the snapshot again if
                // necessary.
                sender.send(imported).ok();
            };
            // If the thread does not start, `sender` is dropped, and the future below returns an error.
            drop(std::thread::Builder::new().name("snapshot-receiver".to_owned()).spawn(body));
        }
        Box::pin(async { receiver.await.unwrap_or_else(|_| Err("this member is stopping".to_owned())) })
    }

    fn is_importing(&self) -> bool {
        self.snapshots.receiving.load(Ordering::Acquire)
    }

    fn is_removed(&self, member_id: MemberId) -> bool {
        let core = self.core.upgrade().filter(|core| core.reader.members().removed.contains(&member_id));
        // The transport asks this only about a member that has contacted it, so record that a removed member still
        // runs.
        core.inspect(|core| core.records.outlook.others.lock().record_removed_caller(core.now(), member_id)).is_some()
    }

    fn has_no_peers(&self) -> bool {
        self.core.upgrade().is_some_and(|core| lone_member::has_no_peers(&core.reader.members(), core.config.member_id))
    }

    fn admits_posted(&self, message: &raftpb::Message) -> bool {
        let Some(core) = self.core.upgrade() else { return true };
        self.posted.lock().admit(&core.reader.members(), core.config.member_id, message)
    }

    fn unknown_caller(&self, member_id: MemberId) {
        if let Some(core) = self.core.upgrade() {
            core.raft().consensus_mut().report_unknown_caller(member_id);
        }
    }

    fn misdirected_client(&self, address: Option<std::net::IpAddr>) {
        if let Some(core) = self.core.upgrade() {
            let caller = failures::Caller::of_address(address);
            core.count_failures(failures::AT_PEER_PORT, caller, 1);
        }
    }

    fn unreachable(&self, member_id: MemberId) {
        if let Some(core) = self.core.upgrade() {
            core.with_raft(|raft, _, _| raft.consensus_mut().report_unreachable(member_id));
        }
    }

    fn gone(&self, member_id: MemberId) {
        if let Some(core) = self.core.upgrade() {
            core.with_raft(|raft, _, _| raft.consensus_mut().report_gone(member_id));
        }
    }

    fn term(&self) -> Term {
        self.core.upgrade().map(|core| core.status.term()).unwrap_or_default()
    }

    fn snapshot_sent(&self, member_id: MemberId, ok: bool) {
        if let Some(core) = self.core.upgrade() {
            core.with_raft(|raft, _, _| raft.consensus_mut().report_snapshot(member_id, ok));
        }
    }

    fn removed_by_peer(&self, sender: MemberId, fork: Option<Fork>) {
        let Some(core) = self.core.upgrade() else { return };
        let notice = core.raft().handle_removal_notice(sender, fork);
        match notice {
            RemovalNotice::OtherMember => {}
            RemovalNotice::SplitBrain(fork) => split_brain::report(&core, fork),
            RemovalNotice::Removed => {
                let grace = if core.lifecycle.is_ready() { REMOVED_GRACE } else { Duration::ZERO };
                self.stop_removed(&core, grace, fork);
            }
        }
    }
}

impl PeerAnswers for PeerBridge {
    fn members(&self) -> Vec<Member> {
        self.core.upgrade().map(|core| core.reader.members().members.values().cloned().collect()).unwrap_or_default()
    }

    fn history_name(&self) -> Option<HistoryName> {
        self.core.upgrade()?.history_name()
    }

    fn fork(&self) -> Option<Fork> {
        self.core.upgrade()?.raft().consensus().fork()
    }

    fn first_election(&self) -> Option<u64> {
        self.core.upgrade()?.raft().consensus().first_election()
    }

    fn log_holders(&self) -> BTreeSet<MemberId> {
        self.core.upgrade().map(|core| core.raft().consensus().log_holders()).unwrap_or_default()
    }

    fn standing(&self) -> Standing {
        let Some(core) = self.core.upgrade() else { return Standing::default() };
        let of_raft = Standing::of_consensus(core.raft().consensus());
        let membership = core.reader.members();
        Standing {
            is_damaged: core.lifecycle.damage().is_some() || core.files.are_lost(),
            database_bytes: core.backend.in_use_bytes(),
            connected: membership.members.keys().copied().filter(|id| self.up_milliseconds(*id).is_some()).collect(),
            removed: membership.removed.clone(),
            resumption: self.resumption.clone(),
            ..of_raft
        }
    }

    fn versions(&self) -> Versions {
        let cluster = self.core.upgrade().and_then(|core| core.reader.cluster_version());
        Versions {
            server: ETCD_VERSION.to_owned(),
            cluster: cluster.unwrap_or_else(|| "not_decided".to_owned()),
            storage: STORAGE_VERSION.to_owned(),
        }
    }

    fn renew_leases(
        &self,
        ids: Vec<LeaseId>,
        sender: WhileUndecided,
    ) -> Answer<Result<Vec<RenewalOutcome>, LeaseRefusal>> {
        let core = self.core.upgrade();
        Box::pin(async move {
            let core = core.ok_or(LeaseRefusal::Timeout)?;
            forwarding::renew_as_leader(&core, &ids, sender).await.map_err(lease_refusal)
        })
    }

    fn lease_times(&self, request: LeaseTimeToLiveRequest) -> Answer<Result<LeaseTimeToLiveResponse, LeaseRefusal>> {
        let core = self.core.upgrade();
        Box::pin(async move {
            let core = core.ok_or(LeaseRefusal::Timeout)?;
            if request.keys && replay_check::is_unconfirmed(&core) {
                return Err(LeaseRefusal::NotPrimary);
            }
            // Only followers that run etcd or Kvorum 0.4.0 ask the leader for a lease's keys. The leader needs memory
            // for the keys twice: in a list, and in the encoded response.
            if request.keys && !core.budget.has_spare(2 * core.reader.lease_key_list_bytes(LeaseId(request.id))) {
                return Err(LeaseRefusal::Other("the leader has too little memory to list the keys".to_owned()));
            }
            forwarding::times_as_leader(&core, &request).await.map_err(lease_refusal)?.ok_or(LeaseRefusal::NotFound)
        })
    }

    /// Promotes a learner for another member, and checks permissions as for a client. As in etcd, the other member
    /// forwards its client's token, and has no permissions of its own.
    fn promote(&self, member_id: MemberId, token: Option<String>) -> Answer<Result<Vec<Member>, EtcdError>> {
        let core = self.core.upgrade();
        Box::pin(async move {
            let core = core.ok_or(EtcdError::Stopped)?;
            if core.reader.auth_generation() != 0 {
                let credentials = Credentials::of_token(token.as_deref());
                let identity =
                    core.authenticator.identify(&core.reader, core.now(), &credentials, core.linearize()).await?;
                let caller = identity.as_ref().map(Identity::caller);
                matrix::authorize_method(&core.reader.auth(), GrpcMethod::MemberPromote, caller, &[])?;
            }
            membership_changes::promote_here(&core, member_id).await
        })
    }

    fn hash_kv(
        &self,
        HashKvQuestion { revision, of_compaction, is_suspected }: HashKvQuestion,
    ) -> Answer<Result<HashKvResponse, HashRefusal>> {
        let core = self.core.upgrade();
        let bridge = self.weak_self.upgrade();
        Box::pin(async move {
            let refused = |error: EtcdError| HashRefusal::Other(error.text().to_owned());
            let (core, bridge) = core.zip(bridge).ok_or_else(|| refused(EtcdError::Stopped))?;
            if is_suspected {
                core.lifecycle.suspicion.notify_one();
                return Err(HashRefusal::ChecksItself);
            }
            let unconfirmed = replay_check::is_unconfirmed(&core).then_some(replay_check::UNCONFIRMED_TEXT);
            if let Some(text) = core.lifecycle.damage_text().or(unconfirmed) {
                return Err(HashRefusal::Other(text.to_owned()));
            }

            let hashing = Arc::clone(&core);
            let hash = move |is_wanted: &dyn Fn() -> bool| {
                if of_compaction {
                    hashing.locks.machine.lock().writer().check_compaction_hash(revision)?;
                }
                hashing.reader.hash_kv_while(revision, is_wanted)
            };

            let hashed = bridge.hashes.run(hash).await;
            let hashed = hashed.map_err(refused)?.map_err(|error| hash_refusal(&error))?;
            Ok(HashKvResponse {
                header: core.response_header(hashed.revision),
                hash: hashed.hash,
                compact_revision: hashed.compact_revision,
                hash_revision: hashed.hash_revision,
            })
        })
    }

    fn downgrade_enabled(&self) -> Answer<Result<bool, EtcdError>> {
        let core = self.core.upgrade();
        Box::pin(async move {
            let core = core.ok_or(EtcdError::Stopped)?;
            core.linearize().await?;
            Ok(core.reader.members().downgrade.enabled)
        })
    }

    fn diagnostics(&self, method: &str, request: Bytes) -> Answer<Option<Vec<u8>>> {
        let core = self.core.upgrade();
        let method = method.to_owned();
        let dialer = self.transport().map(|transport| transport.dialer().clone());
        Box::pin(async move { reports::answer(&*core?, dialer.as_ref(), &method, request).await })
    }
}

fn lease_refusal(error: EtcdError) -> LeaseRefusal {
    match error {
        EtcdError::NoLeader | EtcdError::LeaderChanged => LeaseRefusal::NotPrimary,
        EtcdError::Timeout => LeaseRefusal::Timeout,
        other => LeaseRefusal::Other(other.text().to_owned()),
    }
}

fn hash_refusal(error: &ReadError) -> HashRefusal {
    match error.etcd() {
        Some(EtcdError::Compacted) => HashRefusal::Compacted,
        Some(EtcdError::FutureRev) => HashRefusal::FutureRevision,
        _ => HashRefusal::Other(error.to_string()),
    }
}
