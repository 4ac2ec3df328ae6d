//! Which environment variables set which flags.
//!
//! Only etcd's flags have an `ETCD_*` name: scripts that install etcd keep their own values in other such names, as in
//! `ETCD_CERTS_DIR`. Every flag that etcd lacks has a `KVORUM_*` name.

use kvorum_telemetry::log::{Level, Value as LogValue};

use super::Notice;
use super::flags::FLAGS;
use super::spelling::flag_of_variable;

/// The variable that sets a flag as the command line does: `ETCD_DATA_DIR` for etcd's `--data-dir`, `KVORUM_CERTS_DIR`
/// for Kvorum's `--certs-dir`.
pub(super) fn variable_of(flag_name: &str) -> String {
    if is_flag_of_etcd(flag_name) { etcd_name(flag_name) } else { kvorum_name(flag_name) }
}

/// Whether an environment variable sets a flag, and stops the start if its value is invalid.
pub fn is_variable(name: &str) -> bool {
    FLAGS.iter().any(|flag| variable_of(flag.name) == name)
}

/// Whether a variable begins with `KVORUM_`, sets no flag, and has no other known purpose.
pub(super) fn is_unknown(name: &str, value: &str) -> bool {
    // Kubernetes describes each service, such as `kvorum-peers`, in variables that begin with the service's name.
    let is_of_service = name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.ends_with("_PORT") && value.contains("://"))
        || name.split("_PORT_").skip(1).any(|rest| rest.starts_with(|first: char| first.is_ascii_digit()));
    name.strip_prefix("KVORUM_").is_some_and(|rest| {
        !is_variable(name) && !is_of_service && !OF_DEVELOPMENT.iter().any(|start| rest.starts_with(start))
    })
}

/// How the variables that our builds and tests set continue after `KVORUM_`.
const OF_DEVELOPMENT: &[&str] =
    &["TEST_", "SHIM_", "MIXED_", "FULL_SPEED_", "REQUIRE_TOOLS", "WRITE_REFERENCE", "GIT_SHA", "RUSTC_", "VERSION"];

pub(super) fn is_flag_of_etcd(flag_name: &str) -> bool {
    FLAGS_OF_ETCD.contains(&flag_name)
}

pub(super) fn etcd_name(flag_name: &str) -> String {
    format!("ETCD_{}", flag_name.replace('-', "_").to_ascii_uppercase())
}

pub(super) fn kvorum_name(flag_name: &str) -> String {
    format!("KVORUM_{}", flag_name.replace('-', "_").to_ascii_uppercase())
}

/// The flags of etcd 3.7. Add a name only when etcd has that flag.
#[rustfmt::skip]
const FLAGS_OF_ETCD: &[&str] = &[
    "advertise-client-urls", "auth-token", "auth-token-ttl", "auto-compaction-mode", "auto-compaction-retention",
    "auto-tls", "backend-batch-interval", "backend-batch-limit", "backend-bbolt-freelist-type", "bcrypt-cost",
    "bootstrap-defrag-threshold-megabytes", "cert-file", "cipher-suites", "client-cert-allowed-hostname",
    "client-cert-auth", "client-cert-file", "client-crl-file", "client-key-file", "cluster-active-size",
    "cluster-remove-delay", "cluster-sync-interval", "compact-hash-check-time", "compaction-batch-limit",
    "compaction-sleep-interval", "config", "config-file", "corrupt-check-time", "cors", "data-dir", "discovery-cacert",
    "discovery-cert", "discovery-dial-timeout", "discovery-endpoints", "discovery-fallback",
    "discovery-insecure-skip-tls-verify", "discovery-insecure-transport", "discovery-keepalive-time",
    "discovery-keepalive-timeout", "discovery-key", "discovery-password", "discovery-request-timeout", "discovery-srv",
    "discovery-srv-name", "discovery-token", "discovery-user", "distributed-tracing-address",
    "distributed-tracing-instance-id", "distributed-tracing-sampling-rate", "distributed-tracing-service-name",
    "downgrade-check-time", "election-timeout", "enable-distributed-tracing", "enable-grpc-gateway",
    "enable-log-rotation", "enable-pprof", "feature-gates", "force", "force-new-cluster", "grpc-keepalive-interval",
    "grpc-keepalive-min-time", "grpc-keepalive-timeout", "heartbeat-interval", "host-whitelist",
    "initial-advertise-peer-urls", "initial-cluster", "initial-cluster-state", "initial-cluster-token",
    "initial-election-tick-advance", "key-file", "listen-client-http-urls", "listen-client-urls", "listen-metrics-urls",
    "listen-peer-urls", "log-format", "log-level", "log-outputs", "log-rotation-config-json", "logger",
    "max-concurrent-streams", "max-learners", "max-request-bytes", "max-result-buffer", "max-retry-attempts",
    "max-snapshots", "max-txn-ops", "max-wals", "memory-mlock", "metrics", "name", "peer-auto-tls",
    "peer-cert-allowed-cn", "peer-cert-allowed-hostname", "peer-cert-file", "peer-client-cert-auth",
    "peer-client-cert-file", "peer-client-key-file", "peer-crl-file", "peer-election-timeout",
    "peer-heartbeat-interval", "peer-key-file", "peer-skip-client-san-verification", "peer-trusted-ca-file", "pre-vote",
    "quota-backend-bytes", "raft-read-timeout", "raft-write-timeout", "retry-interval", "self-signed-cert-validity",
    "snapshot", "snapshot-catchup-entries", "snapshot-count", "socket-reuse-address", "socket-reuse-port",
    "strict-reconfig-check", "test.coverprofile", "test.outputdir", "tls-max-version", "tls-min-version",
    "trusted-ca-file", "unsafe-no-fsync", "v", "v2-deprecation", "version", "vv", "wal-dir", "warning-apply-duration",
    "warning-unary-request-duration", "watch-progress-notify-interval",
];

pub(super) const VARIABLE_IS_UNKNOWN: &str =
    "ignored an unknown environment variable; `kvorum --help` lists the settings";

/// The warning about an unknown `KVORUM_*` variable.
pub(super) fn unknown_variable(name: &str, value: &str) -> Option<Notice> {
    is_unknown(name, value).then(|| warning_with_nearest_name(VARIABLE_IS_UNKNOWN, name))
}

/// etcd's warning about an `ETCD_*` variable that has set no flag.
pub(super) fn unrecognized_variable(name: &str) -> Option<Notice> {
    name.starts_with("ETCD_").then(|| warning_with_nearest_name("unrecognized environment variable", name))
}

/// The warning omits the variable's value, which may be a secret of another program.
fn warning_with_nearest_name(message: &str, name: &str) -> Notice {
    let nearest = flag_of_variable(name).map(|flag| variable_of(flag.name)).filter(|nearest| nearest != name);
    let mut fields = vec![("environment-variable", LogValue::text(name))];
    fields.extend(nearest.map(|nearest| ("hint", LogValue::Text(format!("did you mean {nearest}?")))));
    Notice::new(Level::Warn, message, fields)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::{self, Group};

    #[test]
    fn only_the_flags_of_etcd_have_its_prefix() {
        assert_eq!(variable_of("listen-client-urls"), "ETCD_LISTEN_CLIENT_URLS");
        assert_eq!(variable_of("test.outputdir"), "ETCD_TEST.OUTPUTDIR");
        assert_eq!(variable_of("a-later-flag"), "KVORUM_A_LATER_FLAG");
        for flag in FLAGS.iter().filter(|flag| flag.group == Group::Own) {
            assert!(!is_flag_of_etcd(flag.name), "{}", flag.name);
        }
        for name in FLAGS_OF_ETCD {
            assert!(flags::find(name).is_some(), "{name}");
        }
    }
}
