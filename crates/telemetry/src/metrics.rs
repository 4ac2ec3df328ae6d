//! The metrics of a member, under etcd's names, and their rendering as Prometheus text. Each metric is a field of
//! [`Metrics`] that code updates directly: one relaxed atomic, no lookup, no lock, no allocation.
//!
//! Each member has its own `Metrics`, so several members in one process are counted separately. Nothing here reads a
//! clock.

mod client_requests;
mod durations;
mod grpc;
mod outlook;
pub mod process;

use std::net::IpAddr;

use client_requests::ClientRequests;
use durations::Durations;
pub use durations::{RequestDurations, RequestType, is_proposal_failure};
pub use grpc::{GrpcCode, GrpcMetrics};
use kvorum_api::status::Status;
use kvorum_api::{Code, EtcdError};
pub use kvorum_base::instruments::{Counter, Gauge, Histogram};
use kvorum_peer::metrics::PeerMetrics;

use kvorum_base::instruments::{Page, labels};

/// `1ms * 2^n`, 14 buckets: etcd's buckets for disk operations.
const DISK_BUCKETS: &[f64] =
    &[0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192];
/// `0.1ms * 2^n`, 20 buckets: etcd's buckets for applying and reading.
const APPLY_BUCKETS: &[f64] = &[
    0.0001, 0.0002, 0.0004, 0.0008, 0.0016, 0.0032, 0.0064, 0.0128, 0.0256, 0.0512, 0.1024, 0.2048, 0.4096, 0.8192,
    1.6384, 3.2768, 6.5536, 13.1072, 26.2144, 52.4288,
];
/// `10ms * 2^n`, 17 buckets: etcd's buckets for copies of the database.
const COPY_BUCKETS: &[f64] =
    &[0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.64, 1.28, 2.56, 5.12, 10.24, 20.48, 40.96, 81.92, 163.84, 327.68, 655.36];
/// `0.1s * 2^n`, 13 buckets: etcd's buckets for defragmentations.
const SHRINK_BUCKETS: &[f64] = &[0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 51.2, 102.4, 204.8, 409.6];
/// `1ms * 2^n` in milliseconds, 13 buckets: etcd's buckets for pauses of a compaction.
const PAUSE_BUCKETS: &[f64] = &[1., 2., 4., 8., 16., 32., 64., 128., 256., 512., 1024., 2048., 4096.];
/// `100ms * 2^n` in milliseconds, 14 buckets: etcd's buckets for whole compactions.
const COMPACTION_BUCKETS: &[f64] =
    &[100., 200., 400., 800., 1600., 3200., 6400., 12800., 25600., 51200., 102400., 204800., 409600., 819200.];
/// `2^n` seconds, 24 buckets: etcd's buckets for the time to live of leases.
const LEASE_TTL_BUCKETS: &[f64] = &[
    1., 2., 4., 8., 16., 32., 64., 128., 256., 512., 1024., 2048., 4096., 8192., 16384., 32768., 65536., 131072.,
    262144., 524288., 1048576., 2097152., 4194304., 8388608.,
];
/// `10ms * 2^n`, 15 buckets: etcd's buckets for hashes.
const HASH_BUCKETS: &[f64] =
    &[0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.64, 1.28, 2.56, 5.12, 10.24, 20.48, 40.96, 81.92, 163.84];

/// The checks of `/livez` and `/readyz`, in the order in which the pages list them.
pub const HEALTH_CHECKS: &[(&str, &str)] = &[
    ("livez", "serializable_read"),
    ("readyz", "data_corruption"),
    ("readyz", "linearizable_read"),
    ("readyz", "non_learner"),
    ("readyz", "serializable_read"),
];

/// Values that appear in metric labels and rarely change.
#[derive(Clone, Default)]
pub struct Labels {
    /// Hexadecimal, as in etcd.
    pub server_id: String,
    /// `major.minor`, once the cluster has decided it.
    pub cluster_version: Option<String>,
    /// Name, stage and state of each feature gate.
    pub feature_gates: Vec<(&'static str, &'static str, bool)>,
    /// Raised alarms, as member id in hexadecimal and alarm type.
    pub alarms: Vec<(String, &'static str)>,
    /// Members in hexadecimal, and whether they still belong to the cluster.
    pub known_peers: Vec<(String, bool)>,
    /// Metrics of the connections to other members.
    pub peers: Vec<std::sync::Arc<PeerMetrics>>,
    /// Reserves, and the incidents of the last hour.
    pub outlook: kvorum_api::kvorumpb::Outlook,
    /// While calls wait for memory, the client address that holds most, and its bytes.
    pub holding_address: Option<(IpAddr, usize)>,
    /// The client address with most waiting calls, and their number.
    pub waiting_address: Option<(IpAddr, usize)>,
}

macro_rules! metrics {
    ($(
        $(#[doc = $help:literal])+
        $field:ident : $kind:ident $(($buckets:expr))? = $name:literal as $type:ident ;
    )+) => {
        /// All metrics of one member. Each field is documented by its help text.
        pub struct Metrics {
            $( $(#[doc = $help])+ pub $field: $kind, )+
            /// Calls by method and code.
            pub grpc: GrpcMetrics,
            pub client_requests: ClientRequests,
            pub durations: Durations,
            /// Shared with the database, which keeps the count.
            pub open_read_transactions: std::sync::Arc<Gauge>,
            /// Results of [`HEALTH_CHECKS`]: the last result, and the numbers of successes and failures.
            pub(crate) health_checks: [HealthCheckMetrics; HEALTH_CHECKS.len()],
        }

        impl Metrics {
            pub fn new() -> Metrics {
                Metrics::with_detail(false)
            }

            /// With `is_extensive`, the page has more, as with `--metrics=extensive`.
            pub fn with_detail(is_extensive: bool) -> Metrics {
                Metrics {
                    $( $field: $kind::new($($buckets)?), )+
                    grpc: GrpcMetrics::new(),
                    client_requests: ClientRequests::default(),
                    durations: Durations::new(is_extensive),
                    open_read_transactions: Default::default(),
                    health_checks: Default::default(),
                }
            }

            fn render_fields(&self, page: &mut Page) {
                $( self.$field.render(page, $name, stringify!($type), concat!($($help),+).trim()); )+
            }
        }
    };
}

metrics! {
    /// Current auth revision: increases with every change of users, roles or permissions.
    auth_revision: Gauge = "etcd_debugging_auth_revision" as gauge;
    /// Revision up to which history is compacted.
    compact_revision: Gauge = "etcd_debugging_mvcc_compact_revision" as gauge;
    /// Current revision of the store.
    current_revision: Gauge = "etcd_debugging_mvcc_current_revision" as gauge;
    /// Leases granted.
    lease_granted_total: Counter = "etcd_debugging_lease_granted_total" as counter;
    /// Leases renewed, as seen by the leader.
    lease_renewed_total: Counter = "etcd_debugging_lease_renewed_total" as counter;
    /// Leases revoked.
    lease_revoked_total: Counter = "etcd_debugging_lease_revoked_total" as counter;
    /// Time to live of granted leases, in seconds.
    lease_ttl_total: Histogram(LEASE_TTL_BUCKETS) = "etcd_debugging_lease_ttl_total" as histogram;
    /// Leases that expired.
    lease_expired_total: Counter = "etcd_debugging_server_lease_expired_total" as counter;
    /// Revisions removed by compactions.
    compaction_keys_total: Gauge = "etcd_debugging_mvcc_db_compaction_keys_total" as counter;
    /// Unix time at which the last compaction ended.
    compaction_last: Gauge = "etcd_debugging_mvcc_db_compaction_last" as gauge;
    /// Duration of compaction steps, in milliseconds.
    compaction_pause_milliseconds: Histogram(PAUSE_BUCKETS) =
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds" as histogram;
    /// Duration of whole compactions, in milliseconds.
    compaction_total_milliseconds: Histogram(COMPACTION_BUCKETS) =
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds" as histogram;
    /// Events sent to watchers.
    events_total: Gauge = "etcd_debugging_mvcc_events_total" as counter;
    /// Keys in the store.
    keys_total: Gauge = "etcd_debugging_mvcc_keys_total" as gauge;
    /// Events waiting to be sent to watchers.
    pending_events_total: Gauge = "etcd_debugging_mvcc_pending_events_total" as gauge;
    /// Watchers that have fallen behind.
    slow_watcher_total: Gauge = "etcd_debugging_mvcc_slow_watcher_total" as gauge;
    /// Bytes of keys and values put.
    total_put_size_bytes: Gauge = "etcd_debugging_mvcc_total_put_size_in_bytes" as gauge;
    /// Open watch streams.
    watch_stream_total: Gauge = "etcd_debugging_mvcc_watch_stream_total" as gauge;
    /// Watchers.
    watcher_total: Gauge = "etcd_debugging_mvcc_watcher_total" as gauge;
    /// Duration of backend commits, in seconds.
    backend_commit_seconds: Histogram(DISK_BUCKETS) = "etcd_disk_backend_commit_duration_seconds" as histogram;
    /// Duration of defragmentations, in seconds.
    backend_defrag_seconds: Histogram(SHRINK_BUCKETS) = "etcd_disk_backend_defrag_duration_seconds" as histogram;
    /// Whether a defragmentation is running.
    defrag_inflight: Gauge = "etcd_disk_defrag_inflight" as gauge;
    /// Whether the member has found damage in its database, and refuses clients.
    database_damaged: Gauge = "kvorum_database_damaged" as gauge;
    /// When the member's last repair began, in seconds since 1970; 0 if its data directory records none.
    last_repair_time_seconds: Gauge = "kvorum_last_repair_time_seconds" as gauge;
    /// Scrubs that have read the whole database and found no damage.
    scrubs_total: Counter = "kvorum_database_scrubs_total" as counter;
    /// Duration of database copies, from the first byte written to the last byte sent, in seconds.
    backend_snapshot_seconds: Histogram(COPY_BUCKETS) = "etcd_disk_backend_snapshot_duration_seconds" as histogram;
    /// Duration of write-ahead log fsyncs, in seconds.
    wal_fsync_seconds: Histogram(DISK_BUCKETS) = "etcd_disk_wal_fsync_duration_seconds" as histogram;
    /// Bytes written to the write-ahead log.
    wal_write_bytes_total: Gauge = "etcd_disk_wal_write_bytes_total" as gauge;
    /// Duration of writes to the write-ahead log without the fsync, in seconds.
    wal_write_seconds: Histogram(DISK_BUCKETS) = "etcd_disk_wal_write_duration_seconds" as histogram;
    /// Size of the data in the backend, and of what a defragmentation frees, in bytes.
    db_total_size_bytes: Gauge = "etcd_mvcc_db_total_size_in_bytes" as gauge;
    /// Size of the data in the backend, in bytes.
    db_total_size_in_use_bytes: Gauge = "etcd_mvcc_db_total_size_in_use_in_bytes" as gauge;
    /// Deletes seen by this member.
    delete_total: Gauge = "etcd_mvcc_delete_total" as counter;
    /// Duration of hashing the whole store, in seconds.
    hash_seconds: Histogram(HASH_BUCKETS) = "etcd_mvcc_hash_duration_seconds" as histogram;
    /// Duration of hashing up to a revision, in seconds.
    hash_revision_seconds: Histogram(HASH_BUCKETS) = "etcd_mvcc_hash_rev_duration_seconds" as histogram;
    /// Puts seen by this member.
    put_total: Gauge = "etcd_mvcc_put_total" as counter;
    /// Ranges seen by this member.
    range_total: Gauge = "etcd_mvcc_range_total" as counter;
    /// Transactions seen by this member.
    txn_total: Gauge = "etcd_mvcc_txn_total" as counter;
    /// Bytes received from gRPC clients.
    client_received_bytes_total: Counter = "etcd_network_client_grpc_received_bytes_total" as counter;
    /// Bytes sent to gRPC clients.
    client_sent_bytes_total: Counter = "etcd_network_client_grpc_sent_bytes_total" as counter;
    /// Whether this member knows a leader.
    has_leader: Gauge = "etcd_server_has_leader" as gauge;
    /// Failed checks of /health.
    health_failures: Counter = "etcd_server_health_failures" as counter;
    /// Successful checks of /health.
    health_success: Counter = "etcd_server_health_success" as counter;
    /// Heartbeats that could not be sent in time.
    heartbeat_send_failures_total: Counter = "etcd_server_heartbeat_send_failures_total" as counter;
    /// Whether this member is the leader.
    is_leader: Gauge = "etcd_server_is_leader" as gauge;
    /// Whether this member is a learner.
    is_learner: Gauge = "etcd_server_is_learner" as gauge;
    /// Learners that became voters at the request of this member's clients.
    learner_promote_successes: Counter = "etcd_server_learner_promote_successes" as counter;
    /// Leader changes seen by this member.
    leader_changes_seen_total: Counter = "etcd_server_leader_changes_seen_total" as counter;
    /// Index of the last applied entry.
    proposals_applied_total: Gauge = "etcd_server_proposals_applied_total" as gauge;
    /// Index of the last committed entry.
    proposals_committed_total: Gauge = "etcd_server_proposals_committed_total" as gauge;
    /// Proposals that failed.
    proposals_failed_total: Counter = "etcd_server_proposals_failed_total" as counter;
    /// Proposals without a result yet.
    proposals_pending: Gauge = "etcd_server_proposals_pending" as gauge;
    /// Quota of the backend in bytes.
    quota_backend_bytes: Gauge = "etcd_server_quota_backend_bytes" as gauge;
    /// Reads that failed to learn the commit index.
    read_indexes_failed_total: Counter = "etcd_server_read_indexes_failed_total" as counter;
    /// Entries that took longer to apply than the warning threshold.
    slow_apply_total: Counter = "etcd_server_slow_apply_total" as counter;
    /// Reads that took long to learn the commit index.
    slow_read_indexes_total: Counter = "etcd_server_slow_read_indexes_total" as counter;
    /// Snapshots being applied.
    snapshot_apply_in_progress_total: Gauge = "etcd_server_snapshot_apply_in_progress_total" as gauge;
    /// Duration of writing a snapshot file and its fsync, in seconds.
    snapshot_fsync_seconds: Histogram(DISK_BUCKETS) = "etcd_snap_fsync_duration_seconds" as histogram;
    /// Time to receive and save a database from the leader, in seconds.
    received_database_seconds: Histogram(SHRINK_BUCKETS.split_at(10).0) =
        "etcd_snap_db_save_total_duration_seconds" as histogram;
    /// Time to make a received database durable, in seconds.
    received_database_fsync_seconds: Histogram(DISK_BUCKETS) = "etcd_snap_db_fsync_duration_seconds" as histogram;
    /// Traces of calls that did not reach the OpenTelemetry collector.
    traces_dropped_total: Counter = "kvorum_traces_dropped_total" as counter;
    /// Calls refused with "too many requests".
    overload_refusals_total: Counter = "kvorum_overload_refusals_total" as counter;
    /// Calls refused because the request or its reply was too large.
    size_refusals_total: Counter = "kvorum_size_refusals_total" as counter;
    /// Memory that the member may use, in bytes.
    memory_limit_bytes: Gauge = "kvorum_memory_limit_bytes" as gauge;
    /// Estimated memory of keys, their revisions and leases, in bytes.
    memory_index_bytes: Gauge = "kvorum_memory_index_bytes" as gauge;
    /// Memory of the index at which writes are refused, in bytes.
    memory_index_limit_bytes: Gauge = "kvorum_memory_index_limit_bytes" as gauge;
    /// Memory of cached values, in bytes.
    memory_values_bytes: Gauge = "kvorum_memory_values_bytes" as gauge;
    /// Estimated memory of open streams and their watchers, in bytes.
    memory_streams_bytes: Gauge = "kvorum_memory_streams_bytes" as gauge;
    /// Memory of unanswered requests and unread replies, in bytes.
    memory_calls_bytes: Gauge = "kvorum_memory_calls_bytes" as gauge;
    /// Calls that wait for memory, or for room in the log.
    memory_waiting_calls: Gauge = "kvorum_memory_waiting_calls" as gauge;
    /// Size of the database file, in bytes.
    db_file_size_bytes: Gauge = "kvorum_db_file_size_bytes" as gauge;
    /// Whether the audit file cannot be written.
    audit_failing: Gauge = "kvorum_audit_failing" as gauge;
    /// Log entries without a line in the audit file, because it could not be written.
    audit_lines_lost_total: Counter = "kvorum_audit_lines_lost_total" as counter;
    /// Writes refused because the audit file could not be written.
    audit_refused_writes_total: Counter = "kvorum_audit_refused_writes_total" as counter;
    /// Age of the oldest change that the archive lacks, in seconds. A follower has a lag once it has looked in vain.
    archive_lag_seconds: Gauge = "kvorum_archive_lag_seconds" as gauge;
    /// The last revision that this member has written to the archive, or found there.
    archive_revision: Gauge = "kvorum_archive_revision" as gauge;
    /// Requests of this member to the store of the archive that failed.
    archive_failures_total: Gauge = "kvorum_archive_failures_total" as counter;
    /// Times that this member continued the archive after a gap, to which no restore is possible.
    archive_gaps_total: Counter = "kvorum_archive_gaps_total" as counter;
    /// Requests of this member to the store of the archive.
    archive_requests_total: Gauge = "kvorum_archive_requests_total" as counter;
    /// Bytes that this member has written to the archive.
    archive_written_bytes_total: Gauge = "kvorum_archive_written_bytes_total" as counter;
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics::new()
    }
}

#[derive(Default)]
pub(crate) struct HealthCheckMetrics {
    last: Gauge,
    success: Counter,
    error: Counter,
}

impl Metrics {
    /// Counts a failed call if a limit refused it.
    pub fn record_failure(&self, status: &Status) {
        let is = |error: EtcdError| status.message == error.text();
        if is(EtcdError::RequestTooManyRequests) {
            self.overload_refusals_total.increment();
        } else if is(EtcdError::RequestTooLarge)
            || is(EtcdError::TooManyOps)
            || (status.code == Code::ResourceExhausted && status.message.contains("larger than max"))
        {
            self.size_refusals_total.increment();
        }
    }

    /// Records the result of one of [`HEALTH_CHECKS`].
    pub fn record_health_check(&self, kind: &str, name: &str, healthy: bool) {
        let Some(index) = HEALTH_CHECKS.iter().position(|check| *check == (kind, name)) else { return };
        let check = &self.health_checks[index];
        check.last.set(i64::from(healthy));
        if healthy { check.success.increment() } else { check.error.increment() }
    }

    /// Renders the whole page in Prometheus' text format 0.0.4, including process metrics from the operating system.
    pub fn render(&self, facts: &Labels) -> String {
        let mut page = Page::new();
        self.render_labelled(&mut page, facts);
        Self::render_alarms(&mut page, &facts.alarms);
        Self::render_memory_clients(&mut page, facts);
        self.render_fields(&mut page);
        let help = "Read transactions that are open on the backend. Reads of values in memory need none.";
        self.open_read_transactions.render(&mut page, "etcd_mvcc_db_open_read_transactions", "gauge", help);
        self.render_health_checks(&mut page);
        self.grpc.render(&mut page);
        self.client_requests.render(&mut page);
        self.durations.render(&mut page);
        kvorum_peer::metrics::render(&mut page, &facts.server_id, &facts.peers);
        outlook::render(&mut page, &facts.outlook);
        process::render(&mut page);
        page.into_text()
    }

    fn render_labelled(&self, page: &mut Page, facts: &Labels) {
        if let Some(version) = &facts.cluster_version {
            page.family("etcd_cluster_version", "gauge", "The version the cluster agreed on.");
            page.sample("etcd_cluster_version", &labels(&[("cluster_version", version)]), 1.0);
        }
        page.family("etcd_server_version", "gauge", "The version of etcd that this server is compatible with.");
        page.sample("etcd_server_version", &labels(&[("server_version", kvorum_api::ETCD_VERSION)]), 1.0);
        page.family("kvorum_server_version", "gauge", "The version of Kvorum.");
        page.sample("kvorum_server_version", &labels(&[("server_version", kvorum_base::KVORUM_VERSION)]), 1.0);
        if !facts.server_id.is_empty() {
            page.family("etcd_server_id", "gauge", "This member's identifier.");
            page.sample("etcd_server_id", &labels(&[("server_id", &facts.server_id)]), 1.0);
        }
        page.family("etcd_network_known_peers", "gauge", "1 for each member, 0 for each one that was removed.");
        for (member, is_known) in &facts.known_peers {
            let labels = labels(&[("Local", &facts.server_id), ("Remote", member)]);
            page.sample("etcd_network_known_peers", &labels, f64::from(u8::from(*is_known)));
        }
        if !facts.feature_gates.is_empty() {
            page.family("etcd_server_feature_enabled", "gauge", "Feature gates and whether they are on.");
            for (name, stage, enabled) in &facts.feature_gates {
                let value = f64::from(u8::from(*enabled));
                page.sample("etcd_server_feature_enabled", &labels(&[("name", name), ("stage", stage)]), value);
            }
        }
    }

    fn render_alarms(page: &mut Page, alarms: &[(String, &'static str)]) {
        if alarms.is_empty() {
            return;
        }
        page.family("etcd_debugging_server_alarms", "gauge", "Alarms that are raised, by member and kind.");
        for (member, kind) in alarms {
            let labels = labels(&[("alarm_type", kind), ("server_id", member)]);
            page.sample("etcd_debugging_server_alarms", &labels, 1.0);
        }
    }

    fn render_memory_clients(page: &mut Page, facts: &Labels) {
        let mut render = |name, help, client: Option<(IpAddr, usize)>| {
            page.family(name, "gauge", help);
            if let Some((address, amount)) = client {
                page.sample(name, &labels(&[("client", &address.to_string())]), amount as f64);
            }
        };
        let help = "While calls wait, the memory of the client address whose calls hold most, in bytes.";
        render("kvorum_memory_top_holder_bytes", help, facts.holding_address);
        let help = "Waiting calls of the client address that has most of them.";
        render("kvorum_memory_top_waiter_calls", help, facts.waiting_address);
    }

    fn render_health_checks(&self, page: &mut Page) {
        let checks = || HEALTH_CHECKS.iter().zip(&self.health_checks);
        let was_run = |check: &HealthCheckMetrics| check.success.value() + check.error.value() > 0;
        if !checks().any(|(_, check)| was_run(check)) {
            return;
        }
        page.family("etcd_server_healthcheck", "gauge", "Last result of each health check.");
        for ((kind, name), check) in checks().filter(|(_, check)| was_run(check)) {
            page.sample(
                "etcd_server_healthcheck",
                &labels(&[("name", name), ("type", kind)]),
                check.last.value() as f64,
            );
        }
        page.family("etcd_server_healthchecks_total", "counter", "Health checks by result.");
        for ((kind, name), check) in checks() {
            for (status, counter) in [("error", &check.error), ("success", &check.success)] {
                if counter.value() > 0 {
                    let labels = labels(&[("name", name), ("status", status), ("type", kind)]);
                    page.sample("etcd_server_healthchecks_total", &labels, counter.value() as f64);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
