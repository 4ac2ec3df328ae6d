//! What a member logs about its settings when it starts.

use std::time::Duration;

use super::arguments::Values;
use super::flags::{FLAGS, Support};
use super::old_names::OldName;
use super::{Config, DEFAULT_CATCHUP_ENTRIES, DEFAULT_NAME, DEFAULT_SNAPSHOT_COUNT, FeatureGates, Notice};
use super::{WATCH_PROGRESS_INTERVAL_MIN, duration};
use kvorum_base::golang;
use kvorum_peer::{READ_TIMEOUT_MIN, WRITE_TIMEOUT_MIN};
use kvorum_telemetry::log::{Level, Value as LogValue};

/// Warnings about flags that are deprecated or from an older etcd.
pub(super) fn deprecations(values: &Values) -> Vec<Notice> {
    [
        ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
        (
            "v2-deprecation",
            "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring \
             user input.",
        ),
    ]
    .into_iter()
    .filter(|(name, _)| values.is_given(name))
    .map(|(_, message)| Notice::new(Level::Warn, message, Vec::new()))
    .chain(values.old_names.iter().map(|old| old_name(*old, None)))
    .collect()
}

/// The warning about a flag of an older etcd, with the reason if its value has no effect.
pub(super) fn old_name(old: OldName, ignored: Option<&str>) -> Notice {
    let mut fields = vec![("flag", LogValue::text(old.name)), ("advice", LogValue::text(&old.advice()))];
    fields.extend(ignored.map(|reason| ("ignored-because", LogValue::text(reason))));
    Notice::new(Level::Warn, "this flag is from an older etcd", fields)
}

impl Config {
    pub(super) fn notices(&self, values: &Values) -> Vec<Notice> {
        let mut notices = Vec::new();
        if self.feature_gates.lease_checkpoint && !self.feature_gates.lease_checkpoint_persist {
            notices.push(Notice::new(
                Level::Warn,
                "feature gate LeaseCheckpoint is on without LeaseCheckpointPersist: leases get their full time back \
                 after a restart",
                Vec::new(),
            ));
        }
        if self.name == DEFAULT_NAME {
            notices.push(Notice::new(
                Level::Warn,
                "the default name is in use; set --name in a cluster, whose members must have different names",
                vec![("name", LogValue::text(&self.name))],
            ));
        }
        for name in ["client-cert-allowed-hostname", "peer-cert-allowed-cn", "peer-cert-allowed-hostname"] {
            if values.is_given(name) && values.texts(name).is_empty() {
                let message =
                    format!("--{name} is empty, so every name is allowed: list the names, or remove the flag");
                notices.push(Notice::new(Level::Warn, &message, Vec::new()));
            }
        }
        if values.text("data-dir").is_empty() {
            let folder = self.files.data_dir.display().to_string();
            let message = "'data-dir' was empty; using default";
            notices.push(Notice::new(Level::Warn, message, vec![("data-dir", LogValue::Text(folder))]));
        }
        for (name, timeout) in [("raft-read-timeout", READ_TIMEOUT_MIN), ("raft-write-timeout", WRITE_TIMEOUT_MIN)] {
            if i128::from(values.signed(name)) < timeout.as_nanos() as i128 {
                let message = format!("{name} increased to minimum value: {}", golang::duration_text(timeout));
                notices.push(Notice::new(Level::Info, &message, Vec::new()));
            }
        }
        notices.extend(adjustments(values));
        if self.requests.enable_pprof {
            notices.push(Notice::new(Level::Info, "pprof is enabled", vec![("path", LogValue::text("/debug/pprof"))]));
        }
        if self.feature_gates.set_member_local_addr {
            let urls = ("advertise-peer-urls", LogValue::list(&self.listen.initial_advertise_peer_urls));
            notices.push(match self.local_peer_address() {
                Some(address) => {
                    let fields = vec![("LocalAddr", LogValue::Text(address.to_string()))];
                    Notice::new(Level::Info, "setting member local address", fields)
                }
                None => {
                    let message = "unable to set a member local address due to lack of suitable local addresses";
                    Notice::new(Level::Warn, message, vec![urls])
                }
            });
        }
        notices.extend(self.tls_notices());
        notices.extend(meaningless(values, &self.feature_gates));
        notices
    }
}

/// etcd's lines about values that it replaces, or that replace its defaults.
fn adjustments(values: &Values) -> Vec<Notice> {
    let mut notices = Vec::new();
    let mut add = |level, message, fields| notices.push(Notice::new(level, message, fields));
    let counts = |given, updated, default| vec![(given, LogValue::Unsigned(0)), (updated, LogValue::Unsigned(default))];
    if values.unsigned("snapshot-count") == 0 {
        let fields = counts("given-snapshot-count", "updated-snapshot-count", DEFAULT_SNAPSHOT_COUNT);
        add(Level::Info, "updating snapshot-count to default", fields);
    }
    if values.unsigned("snapshot-catchup-entries") == 0 {
        let fields =
            counts("given-snapshot-catchup-entries", "updated-snapshot-catchup-entries", DEFAULT_CATCHUP_ENTRIES);
        add(Level::Info, "updating snapshot catch-up entries to default", fields);
    }
    if let limit @ 1.. = values.signed("backend-batch-limit") {
        add(Level::Info, "setting backend batch limit", vec![("batch limit", LogValue::Signed(limit))]);
    }
    let positive = |name| Some(duration(values, name, Duration::ZERO)).filter(|duration| !duration.is_zero());
    if let Some(interval) = positive("backend-batch-interval") {
        add(Level::Info, "setting backend batch interval", vec![("batch interval", LogValue::Duration(interval))]);
    }
    if positive("watch-progress-notify-interval").is_some_and(|interval| interval < WATCH_PROGRESS_INTERVAL_MIN) {
        let fields = vec![("min-watch-progress-notify-interval", LogValue::Duration(WATCH_PROGRESS_INTERVAL_MIN))];
        add(Level::Warn, "adjusting watch progress notify interval to minimum period", fields);
    }
    notices
}

/// Warnings about settings that concern something that Kvorum does not have.
fn meaningless(values: &Values, gates: &FeatureGates) -> Vec<Notice> {
    let flags = FLAGS.iter().filter(|flag| !values.is_default(flag)).filter_map(|flag| match flag.support {
        Support::Meaningless(reason) => Some((format!("--{}", flag.name), reason)),
        _ => None,
    });
    let shared_buffer = "--feature-gates=TxnModeWriteWithSharedBuffer".to_owned();
    let gate = (!gates.txn_mode_write_with_shared_buffer)
        .then_some((shared_buffer, "transactions read the store without copying a buffer"));
    let warning = |(flag, reason): (String, &str)| {
        let fields = vec![("flag", LogValue::Text(flag)), ("reason", LogValue::text(reason))];
        Notice::new(Level::Warn, "this flag has no effect in Kvorum", fields)
    };
    flags.chain(gate).map(warning).collect()
}
