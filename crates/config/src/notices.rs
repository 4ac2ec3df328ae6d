//! What a member logs about its settings when it starts.

use super::WATCH_PROGRESS_INTERVAL_MIN;
use super::arguments::Values;
use super::flags::{self, FLAGS, Support};
use super::old_names::OldName;
use super::variable_names::VARIABLE_IS_UNKNOWN;
use super::{
    Config, DEFAULT_CATCHUP_ENTRIES, DEFAULT_NAME, DEFAULT_SNAPSHOT_COUNT, FeatureGates, Misconfiguration, Notice,
};
use kvorum_base::golang;
use kvorum_peer::{READ_TIMEOUT_MIN, WRITE_TIMEOUT_MIN};
use kvorum_telemetry::log::{Level, Value as LogValue};

const NAME_IS_DEFAULT: &str =
    "the default name is in use; set --name in a cluster, whose members must have different names";
const DATA_DIR_IS_DEFAULT: &str = "'data-dir' was empty; using default";

impl Notice {
    /// Whether the line only says that a default is in use, or that an unknown variable changes nothing. `kvorumctl
    /// why` does not repeat such a warning.
    pub fn is_about_default(&self) -> bool {
        [NAME_IS_DEFAULT, DATA_DIR_IS_DEFAULT, VARIABLE_IS_UNKNOWN].contains(&&*self.message)
    }
}

/// Warnings about flags that are deprecated or from an older etcd.
pub(super) fn deprecations(values: &Values) -> Vec<Notice> {
    [
        (flags::MAX_SNAPSHOTS.flag, "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
        (
            flags::V2_DEPRECATION.flag,
            "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring \
             user input.",
        ),
    ]
    .into_iter()
    .filter(|(flag, _)| values.is_given(flag))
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
    /// The settings that guard access or data, and are not in effect as they were meant.
    pub fn misconfigurations(&self) -> Vec<Misconfiguration> {
        self.misconfigured_input.iter().cloned().chain(self.tls_misconfigurations()).collect()
    }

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
            notices.push(Notice::new(Level::Warn, NAME_IS_DEFAULT, vec![("name", LogValue::text(&self.name))]));
        }
        if values.get(&flags::DATA_DIR).is_empty() {
            let folder = self.files.data_dir.display().to_string();
            notices.push(Notice::new(Level::Warn, DATA_DIR_IS_DEFAULT, vec![("data-dir", LogValue::Text(folder))]));
        }
        for (flag, timeout) in
            [(flags::RAFT_READ_TIMEOUT, READ_TIMEOUT_MIN), (flags::RAFT_WRITE_TIMEOUT, WRITE_TIMEOUT_MIN)]
        {
            if values.get(&flag).or_zero() < timeout {
                let message = format!("{} increased to minimum value: {}", flag.name, golang::duration_text(timeout));
                notices.push(Notice::new(Level::Info, &message, Vec::new()));
            }
        }
        notices.extend(unknown_metrics(values));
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

/// The warning about a level of detail that etcd accepts, but does not know.
fn unknown_metrics(values: &Values) -> Option<Notice> {
    let metrics = values.get(&flags::METRICS);
    let message = format!("--metrics {} counts as basic: write basic or extensive", golang::quote(&metrics));
    (!["", "basic", "extensive"].contains(&&*metrics)).then(|| Notice::new(Level::Warn, &message, Vec::new()))
}

/// The lines that etcd logs when it replaces a flag's value, or when a flag overrides a default of its backend.
fn adjustments(values: &Values) -> Vec<Notice> {
    let mut notices = Vec::new();
    let mut add = |level, message, fields| notices.push(Notice::new(level, message, fields));
    let counts = |given, updated, default| vec![(given, LogValue::Unsigned(0)), (updated, LogValue::Unsigned(default))];
    if values.get(&flags::SNAPSHOT_COUNT) == 0 {
        let fields = counts("given-snapshot-count", "updated-snapshot-count", DEFAULT_SNAPSHOT_COUNT);
        add(Level::Info, "updating snapshot-count to default", fields);
    }
    if values.get(&flags::SNAPSHOT_CATCHUP_ENTRIES) == 0 {
        let fields =
            counts("given-snapshot-catchup-entries", "updated-snapshot-catchup-entries", DEFAULT_CATCHUP_ENTRIES);
        add(Level::Info, "updating snapshot catch-up entries to default", fields);
    }
    if let limit @ 1.. = values.get(&flags::BACKEND_BATCH_LIMIT) {
        add(Level::Info, "setting backend batch limit", vec![("batch limit", LogValue::Signed(limit))]);
    }
    if let Some(interval) = values.get(&flags::BACKEND_BATCH_INTERVAL).positive() {
        add(Level::Info, "setting backend batch interval", vec![("batch interval", LogValue::Duration(interval))]);
    }
    if values
        .get(&flags::WATCH_PROGRESS_NOTIFY_INTERVAL)
        .positive()
        .is_some_and(|interval| interval < WATCH_PROGRESS_INTERVAL_MIN)
    {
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
