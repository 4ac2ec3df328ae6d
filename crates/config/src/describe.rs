//! The effective settings as the log lines and fields that etcd writes when it starts. Tools and people search for
//! them.

use std::path::{Path, PathBuf};

use super::{AutoCompaction, Config, DEFAULT_QUOTA_BYTES, Notice, help};
use kvorum_base::golang::duration_text;
use kvorum_base::units;
use kvorum_base::urls::without_credentials;
use kvorum_telemetry::log::{Level, Value};

/// The largest request for which etcd does not warn.
const REQUEST_BYTES_RECOMMENDED: u64 = 10 << 20;

type Fields = Vec<(&'static str, Value)>;

impl Config {
    /// The lines that a member logs before it opens its ports and data. `is_initialized` says whether the member has a
    /// write-ahead log from an earlier start.
    pub fn start_lines(&self, is_initialized: bool) -> Vec<Notice> {
        let mut lines = Vec::new();
        let mut info = |message, fields| lines.push(Notice::new(Level::Info, message, fields));
        let (message, kind) = match is_initialized {
            true => ("server has already been initialized", "member"),
            false => ("Initialize and start etcd server", "empty"),
        };
        info(message, vec![("data-dir", path(&self.files.data_dir)), ("dir-type", Value::text(kind))]);
        let listen = &self.listen;
        if listen.socket_reuse_address || listen.socket_reuse_port {
            let address = Value::Bool(listen.socket_reuse_address);
            let port = Value::Bool(listen.socket_reuse_port);
            info("configuring socket options", vec![("reuse-address", address), ("reuse-port", port)]);
        }
        info("configuring peer listeners", vec![("listen-peer-urls", Value::list(&listen.listen_peer_urls))]);
        info("configuring client listeners", vec![("listen-client-urls", Value::list(&listen.listen_client_urls))]);
        let mut fields = self.log_fields();
        fields.push(("member-initialized", Value::Bool(is_initialized)));
        for (name, value) in &mut fields {
            // Only a first start reads these two flags, so a restart logs them as empty.
            if is_initialized && matches!(*name, "initial-cluster" | "initial-cluster-token") {
                *value = Value::text("");
            }
        }
        info("starting an etcd server", fields);
        if !self.cluster.corrupt_check_time.is_zero() {
            info("enabled corruption checking", vec![("interval", Value::Duration(self.cluster.corrupt_check_time))]);
        }
        lines.extend(self.limit_lines());
        lines
    }

    /// The fields of "starting an etcd server".
    pub fn log_fields(&self) -> Fields {
        [self.program_fields(), self.cluster_fields(), self.store_fields(), self.discovery_fields()].concat()
    }

    /// The settings for a support bundle, as `name=value` with values in JSON. They lack tokens, passwords and the
    /// credentials in URLs.
    pub fn shown_settings(&self) -> Vec<String> {
        let fields = [self.log_fields(), self.further_fields()].concat().into_iter();
        let shown = fields.filter(|(name, _)| !matches!(*name, "initial-cluster-token" | "discovery-token"));
        let hide = |value| match value {
            Value::Text(text) => Value::Text(without_credentials(&text)),
            Value::List(texts) => Value::List(texts.iter().map(|text| without_credentials(text)).collect()),
            other => other,
        };
        shown.map(|(name, value)| format!("{name}={}", hide(value).to_json())).collect()
    }

    /// Settings that should be equal on all members, as `--flag=value`, besides those that every release reports.
    pub fn compared_settings(&self) -> Vec<String> {
        let Self { listen, cluster, requests, auth, .. } = self;
        let is_set = |is_set: bool| if is_set { "(set)" } else { "(none)" }.to_owned();
        let mut settings = vec![
            ("archive", self.archive_location().map_or_else(|| is_set(false), without_credentials)),
            ("audit-log", is_set(self.audit.is_some())),
            ("auth-token-ttl", auth.auth_token_ttl_seconds.to_string()),
            ("auto-repair", cluster.auto_repair.to_string()),
            ("bcrypt-cost", auth.bcrypt_cost.to_string()),
            ("client-cert-auth", listen.client_tls.client_cert_auth.to_string()),
            ("enable-grpc-gateway", requests.enable_grpc_gateway.to_string()),
            ("grpc-keepalive-min-time", duration_text(requests.grpc_keepalive_min_time)),
            ("max-concurrent-streams", requests.max_concurrent_streams.to_string()),
            ("max-learners", cluster.max_learners.to_string()),
            ("peer-client-cert-auth", listen.peer_tls.client_cert_auth.to_string()),
            ("pre-vote", cluster.pre_vote.to_string()),
            ("strict-reconfig-check", cluster.strict_reconfig_check.to_string()),
            ("unsafe-no-fsync", self.files.unsafe_no_fsync.to_string()),
            ("watch-progress-notify-interval", duration_text(requests.watch_progress_notify_interval)),
        ];
        settings.extend(match self.store.auto_compaction {
            AutoCompaction::Off => None,
            AutoCompaction::Periodic(time) => Some(("auto-compaction-retention", duration_text(time))),
            AutoCompaction::Revision(count) => Some(("auto-compaction-retention", count.to_string())),
        });
        settings.into_iter().map(|(flag, value)| format!("--{flag}={value}")).collect()
    }

    /// Without the query of a URL, which may hold a secret.
    fn archive_location(&self) -> Option<&str> {
        self.archive.as_ref()?.location.split('?').next()
    }

    /// The settings that a support bundle shows in addition to the fields of "starting an etcd server".
    fn further_fields(&self) -> Fields {
        let Self { listen, requests, store, auth, .. } = self;
        let retention = self.archive.as_ref().and_then(|archive| archive.retention);
        vec![
            ("listen-client-http-urls", Value::list(&listen.listen_client_http_urls)),
            ("cert-file", optional_path(listen.client_tls.cert_file.as_ref())),
            ("trusted-ca-file", optional_path(listen.client_tls.trusted_ca_file.as_ref())),
            ("client-cert-auth", Value::Bool(listen.client_tls.client_cert_auth)),
            ("auto-tls", Value::Bool(listen.client_auto_tls)),
            ("peer-cert-file", optional_path(listen.peer_tls.cert_file.as_ref())),
            ("peer-trusted-ca-file", optional_path(listen.peer_tls.trusted_ca_file.as_ref())),
            ("peer-client-cert-auth", Value::Bool(listen.peer_tls.client_cert_auth)),
            ("peer-auto-tls", Value::Bool(listen.peer_auto_tls)),
            ("strict-reconfig-check", Value::Bool(self.cluster.strict_reconfig_check)),
            ("auth-token-ttl", Value::Unsigned(auth.auth_token_ttl_seconds)),
            ("bcrypt-cost", Value::Unsigned(auth.bcrypt_cost)),
            ("max-txn-ops", Value::Unsigned(requests.max_txn_ops)),
            ("grpc-keepalive-min-time", Value::Duration(requests.grpc_keepalive_min_time)),
            ("grpc-keepalive-interval", Value::Duration(requests.grpc_keepalive_interval)),
            ("grpc-keepalive-timeout", Value::Duration(requests.grpc_keepalive_timeout)),
            ("watch-progress-notify-interval", Value::Duration(requests.watch_progress_notify_interval)),
            ("backend-batch-interval", Value::Duration(store.backend_batch_interval)),
            ("backend-batch-limit", Value::Unsigned(store.backend_batch_limit)),
            ("compaction-batch-limit", Value::Unsigned(store.compaction_batch_limit)),
            ("compaction-sleep-interval", Value::Duration(store.compaction_sleep_interval)),
            ("audit-log", optional_path(self.audit.as_ref().map(|audit| &audit.path))),
            ("archive", Value::text(self.archive_location().unwrap_or_default())),
            ("archive-retention", Value::Duration(retention.unwrap_or_default())),
        ]
    }

    /// The member's URLs, as the fields of the log line "now serving peer/client/metrics".
    pub fn url_fields(&self) -> Fields {
        vec![
            ("initial-advertise-peer-urls", Value::list(&self.listen.initial_advertise_peer_urls)),
            ("listen-peer-urls", Value::list(&self.listen.listen_peer_urls)),
            ("advertise-client-urls", Value::list(&self.listen.advertise_client_urls)),
            ("listen-client-urls", Value::list(&self.listen.listen_client_urls)),
            ("listen-metrics-urls", Value::list(&self.listen.listen_metrics_urls)),
        ]
    }

    fn limit_lines(&self) -> Vec<Notice> {
        let sizes = |bytes_name, name, bytes| {
            vec![(bytes_name, Value::Unsigned(bytes)), (name, Value::Text(units::size(bytes)))]
        };
        let name = vec![("quota-name", Value::text("v3-applier"))];
        let mut lines = Vec::new();
        if self.requests.max_request_bytes > REQUEST_BYTES_RECOMMENDED {
            let given = sizes("max-request-bytes", "max-request-size", self.requests.max_request_bytes);
            let most = sizes("recommended-request-bytes", "recommended-request-size", REQUEST_BYTES_RECOMMENDED);
            lines.push(Notice::new(Level::Warn, "exceeded recommended request limit", [given, most].concat()));
        }
        let Some(quota) = self.store.quota_backend_bytes else {
            let fields = [name, vec![("quota-size-bytes", Value::Signed(self.store.reported_quota()))]].concat();
            lines.push(Notice::new(Level::Info, "disabled backend quota", fields));
            return lines;
        };
        let fields = [name, sizes("quota-size-bytes", "quota-size", quota)].concat();
        let message = match quota {
            DEFAULT_QUOTA_BYTES => "enabled backend quota with default value",
            _ => "enabled backend quota",
        };
        lines.push(Notice::new(Level::Info, message, fields));
        lines
    }

    fn program_fields(&self) -> Fields {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = self.effective_connection_threads(cores);
        vec![
            ("etcd-version", Value::text(kvorum_api::ETCD_VERSION)),
            ("kvorum-version", Value::text(kvorum_base::KVORUM_VERSION)),
            ("git-sha", Value::text(help::git_revision())),
            ("go-os", Value::text(std::env::consts::OS)),
            ("go-arch", Value::text(help::go_architecture(std::env::consts::ARCH))),
            ("max-cpu-set", Value::Unsigned(threads as u64)),
            ("max-cpu-available", Value::Unsigned(cores as u64)),
            ("name", Value::text(&self.name)),
            ("data-dir", path(&self.files.data_dir)),
            ("wal-dir", optional_path(self.files.wal_dir.as_ref())),
            ("wal-dir-dedicated", optional_path(self.files.wal_dir.as_ref())),
            ("member-dir", path(&self.member_dir())),
        ]
    }

    fn cluster_fields(&self) -> Fields {
        let cluster = &self.cluster;
        let initial = self.initial_cluster();
        let mut members: Vec<&str> = initial.members.split(',').filter(|member| !member.is_empty()).collect();
        members.sort_unstable();
        let allowed = |names: &[String]| if names.is_empty() { Value::list(&["*"]) } else { Value::list(names) };
        let ticks = u32::try_from(self.election_ticks()).unwrap_or(u32::MAX);
        let timing = vec![
            ("force-new-cluster", Value::Bool(cluster.force_new_cluster)),
            ("heartbeat-interval", Value::Duration(cluster.heartbeat_interval)),
            ("election-timeout", Value::Duration(cluster.heartbeat_interval.saturating_mul(ticks))),
            ("initial-election-tick-advance", Value::Bool(cluster.initial_election_tick_advance)),
            ("pre-vote", Value::Bool(cluster.pre_vote)),
        ];
        let rest = vec![
            ("local-address", Value::Text(self.local_peer_address().map(|ip| ip.to_string()).unwrap_or_default())),
            ("cors", Value::list(&self.requests.cors)),
            ("host-whitelist", allowed(&self.requests.host_whitelist)),
            ("initial-cluster", Value::Text(members.join(","))),
            ("initial-cluster-state", Value::text(cluster.initial_cluster_state.as_str())),
            ("initial-cluster-token", Value::text(&initial.token)),
            ("downgrade-check-interval", Value::Duration(cluster.downgrade_check_time)),
            ("max-learners", Value::Signed(cluster.max_learners)),
        ];
        [timing, self.url_fields(), rest].concat()
    }

    fn store_fields(&self) -> Fields {
        // etcd stores the retention as a duration even in revision mode, so it logs a number of revisions as that many
        // nanoseconds.
        let (mode, retention) = match self.store.auto_compaction {
            AutoCompaction::Off => ("periodic", std::time::Duration::ZERO),
            AutoCompaction::Periodic(duration) => ("periodic", duration),
            AutoCompaction::Revision(count) => ("revision", std::time::Duration::from_nanos(count.unsigned_abs())),
        };
        vec![
            ("snapshot-count", Value::Unsigned(self.files.snapshot_count)),
            ("max-wals", Value::Unsigned(self.files.max_wals)),
            ("max-snapshots", Value::Unsigned(self.files.max_snapshots)),
            ("snapshot-catchup-entries", Value::Unsigned(self.files.snapshot_catchup_entries)),
            ("quota-backend-bytes", Value::Signed(self.store.reported_quota())),
            ("max-request-bytes", Value::Unsigned(self.requests.max_request_bytes)),
            ("max-concurrent-streams", Value::Unsigned(self.requests.max_concurrent_streams.into())),
            ("feature-gates", Value::Text(self.feature_gates.changes())),
            ("initial-corrupt-check", Value::Bool(self.feature_gates.initial_corrupt_check)),
            ("corrupt-check-time-interval", Value::Duration(self.cluster.corrupt_check_time)),
            ("compact-check-time-interval", Value::Duration(self.cluster.compact_hash_check_time)),
            ("auto-compaction-mode", Value::text(mode)),
            ("auto-compaction-retention", Value::Duration(retention)),
            ("auto-compaction-interval", Value::Duration(retention)),
            ("unsafe-no-fsync", Value::Bool(self.files.unsafe_no_fsync)),
            ("value-budget-bytes", Value::Unsigned(self.store.value_budget_bytes)),
            ("wal-segment-bytes", Value::Unsigned(self.files.wal_segment_bytes)),
            ("v2-deprecation", Value::text("write-only")),
        ]
    }

    fn discovery_fields(&self) -> Fields {
        let service = &self.discovery.service;
        vec![
            ("discovery-srv", Value::text(&self.discovery.srv_domain)),
            ("discovery-token", Value::text(&service.token)),
            ("discovery-endpoints", Value::Text(service.endpoints.join(","))),
            ("discovery-dial-timeout", Value::Duration(service.dial_timeout)),
            ("discovery-request-timeout", Value::Duration(service.request_timeout)),
            ("discovery-keepalive-time", Value::Duration(service.keepalive_time)),
            ("discovery-keepalive-timeout", Value::Duration(service.keepalive_timeout)),
            ("discovery-insecure-transport", Value::Bool(service.tls.insecure_transport)),
            ("discovery-insecure-skip-tls-verify", Value::Bool(service.tls.insecure_skip_verify)),
            ("discovery-cert", optional_path(service.tls.cert.as_ref())),
            ("discovery-key", optional_path(service.tls.key.as_ref())),
            ("discovery-cacert", optional_path(service.tls.cacert.as_ref())),
            // The flag may have the form `name:password`, and only the name is logged.
            ("discovery-user", Value::text(service.user.split(':').next().unwrap_or_default())),
        ]
    }
}

fn path(path: &Path) -> Value {
    Value::Text(path.display().to_string())
}

fn optional_path(given: Option<&PathBuf>) -> Value {
    given.map_or_else(|| Value::text(""), |given| path(given))
}
