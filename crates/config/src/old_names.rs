//! Flags of etcd 3.4 to 3.6 that have another name in 3.7, or no longer exist. They are accepted with a warning, on the
//! command line, as variables and in files, so that a member starts with what was written for an older etcd.

use super::flags::{self, Flag, Kind};
use super::value_error::ValueError;

#[derive(Clone, Copy, Debug)]
pub(super) struct OldName {
    pub name: &'static str,
    pub now: Now,
}

/// What a flag of an older etcd has become in etcd 3.7.
#[derive(Clone, Copy, Debug)]
pub(super) enum Now {
    /// A flag with the same meaning and another name.
    Flag(&'static Flag),
    /// A feature gate with the same meaning.
    Gate(&'static str),
    /// `--debug`: a log level.
    LogLevel,
    /// A boolean flag without a successor. Only `false` is accepted; the text says why.
    NoSwitch(&'static str),
    /// Any other flag without a successor. The first text is the only value that is accepted, the second says why.
    Nothing(&'static str, &'static str),
}

const NO_V2: &str = "the v2 API no longer exists";
const NO_PROXY: &str = "the v2 proxy no longer exists; `grpc-proxy` replaces it";

#[rustfmt::skip]
const OLD_NAMES: &[OldName] = &[
    flag("experimental-backend-bbolt-freelist-type", &flags::BACKEND_BBOLT_FREELIST_TYPE.flag),
    flag("experimental-bootstrap-defrag-threshold-megabytes", &flags::BOOTSTRAP_DEFRAG_THRESHOLD_MEGABYTES.flag),
    flag("experimental-compact-hash-check-time", &flags::COMPACT_HASH_CHECK_TIME.flag),
    flag("experimental-compaction-batch-limit", &flags::COMPACTION_BATCH_LIMIT.flag),
    flag("experimental-compaction-sleep-interval", &flags::COMPACTION_SLEEP_INTERVAL.flag),
    flag("experimental-corrupt-check-time", &flags::CORRUPT_CHECK_TIME.flag),
    flag("experimental-distributed-tracing-address", &flags::DISTRIBUTED_TRACING_ADDRESS.flag),
    flag("experimental-distributed-tracing-instance-id", &flags::DISTRIBUTED_TRACING_INSTANCE_ID.flag),
    flag("experimental-distributed-tracing-sampling-rate", &flags::DISTRIBUTED_TRACING_SAMPLING_RATE.flag),
    flag("experimental-distributed-tracing-service-name", &flags::DISTRIBUTED_TRACING_SERVICE_NAME.flag),
    flag("experimental-downgrade-check-time", &flags::DOWNGRADE_CHECK_TIME.flag),
    flag("experimental-enable-distributed-tracing", &flags::ENABLE_DISTRIBUTED_TRACING.flag),
    flag("experimental-max-learners", &flags::MAX_LEARNERS.flag),
    flag("experimental-memory-mlock", &flags::MEMORY_MLOCK.flag),
    flag("experimental-peer-skip-client-san-verification", &flags::PEER_SKIP_CLIENT_SAN_VERIFICATION.flag),
    // Older etcd versions spell this name with `catch-up` in configuration files only.
    flag("experimental-snapshot-catch-up-entries", &flags::SNAPSHOT_CATCHUP_ENTRIES.flag),
    flag("experimental-snapshot-catchup-entries", &flags::SNAPSHOT_CATCHUP_ENTRIES.flag),
    flag("experimental-warning-apply-duration", &flags::WARNING_APPLY_DURATION.flag),
    flag("experimental-warning-unary-request-duration", &flags::WARNING_UNARY_REQUEST_DURATION.flag),
    flag("experimental-watch-progress-notify-interval", &flags::WATCH_PROGRESS_NOTIFY_INTERVAL.flag),
    flag("log-output", &flags::LOG_OUTPUTS.flag),
    gate("experimental-compact-hash-check-enabled", "CompactHashCheck"),
    gate("experimental-enable-lease-checkpoint", "LeaseCheckpoint"),
    gate("experimental-enable-lease-checkpoint-persist", "LeaseCheckpointPersist"),
    gate("experimental-initial-corrupt-check", "InitialCorruptCheck"),
    gate("experimental-stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"),
    gate("experimental-txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"),
    OldName { name: "debug", now: Now::LogLevel },
    OldName { name: "enable-v2", now: Now::NoSwitch(NO_V2) },
    OldName { name: "experimental-enable-v2v3", now: Now::Nothing("", NO_V2) },
    OldName { name: "next-cluster-version-compatible", now: Now::NoSwitch("it only concerned upgrades to etcd 3.5") },
    OldName { name: "log-package-levels", now: Now::Nothing("", "--log-level sets one level for everything") },
    OldName { name: "discovery", now: Now::Nothing("", "the v2 discovery service no longer exists; see \
        --discovery-endpoints") },
    OldName { name: "discovery-proxy", now: Now::Nothing("", "the v2 discovery service no longer exists") },
    OldName { name: "proxy", now: Now::Nothing("off", NO_PROXY) },
    OldName { name: "proxy-dial-timeout", now: Now::Nothing("1000", NO_PROXY) },
    OldName { name: "proxy-failure-wait", now: Now::Nothing("5000", NO_PROXY) },
    OldName { name: "proxy-read-timeout", now: Now::Nothing("0", NO_PROXY) },
    OldName { name: "proxy-refresh-interval", now: Now::Nothing("30000", NO_PROXY) },
    OldName { name: "proxy-write-timeout", now: Now::Nothing("5000", NO_PROXY) },
];

const fn flag(name: &'static str, new: &'static Flag) -> OldName {
    OldName { name, now: Now::Flag(new) }
}

const fn gate(name: &'static str, gate: &'static str) -> OldName {
    OldName { name, now: Now::Gate(gate) }
}

pub(super) fn find(name: &str) -> Option<OldName> {
    OLD_NAMES.iter().find(|old| old.name == name).copied()
}

pub(super) fn all() -> impl Iterator<Item = OldName> {
    OLD_NAMES.iter().copied()
}

impl OldName {
    /// Whether the flag may be given without a value.
    pub fn is_switch(self) -> bool {
        match self.now {
            Now::Flag(_) => self.successor().is_some_and(|(flag, _)| flag.kind == Kind::Bool),
            Now::Gate(_) | Now::LogLevel | Now::NoSwitch(_) => true,
            Now::Nothing(..) => false,
        }
    }

    pub fn is_duration(self) -> bool {
        self.successor().is_some_and(|(flag, _)| flag.kind == Kind::Duration)
    }

    /// The flag that replaces this old name, and the prefix that its value needs, such as `LeaseCheckpoint=` for a
    /// feature gate.
    fn successor(self) -> Option<(Flag, String)> {
        match self.now {
            Now::Flag(flag) => Some((*flag, String::new())),
            Now::Gate(gate) => Some((flags::FEATURE_GATES.flag, format!("{gate}="))),
            Now::LogLevel => Some((flags::LOG_LEVEL.flag, String::new())),
            Now::NoSwitch(_) | Now::Nothing(..) => None,
        }
    }

    /// Translates a value of the old flag to the current flag and its value. Returns `None` if the value is accepted
    /// but sets nothing, as with `--enable-v2=false`.
    pub fn translate(self, value: &str) -> Result<Option<(Flag, String)>, ValueError> {
        let switch = kvorum_base::golang::parse_bool(value);
        let is_off = matches!(switch, Ok(false));
        match self.now {
            Now::LogLevel if switch.is_err() => {
                Err(ValueError::Unparsable(kvorum_base::golang::NumberErrorReason::Syntax))
            }
            Now::LogLevel if is_off => Ok(None),
            Now::LogLevel => Ok(self.successor().map(|(flag, _)| (flag, "debug".to_owned()))),
            Now::NoSwitch(_) if is_off => Ok(None),
            Now::Nothing(accepted, _) if value == accepted => Ok(None),
            Now::NoSwitch(reason) | Now::Nothing(_, reason) => Err(ValueError::Obsolete(reason)),
            Now::Flag(_) | Now::Gate(_) => Ok(self.successor().map(|(flag, start)| (flag, start + value))),
        }
    }

    /// What to write instead, for the warning.
    pub fn advice(self) -> String {
        match self.now {
            Now::Flag(flag) => format!("use --{}", flag.name),
            Now::Gate(gate) => format!("use --feature-gates={gate}=true or false"),
            Now::LogLevel => "use --log-level=debug".to_owned(),
            Now::NoSwitch(reason) | Now::Nothing(_, reason) => format!("remove it: {reason}"),
        }
    }
}
