//! Which flags guard access or data. If such a flag was given but is not in effect, the member reports a
//! [`Misconfiguration`](super::Misconfiguration).

use kvorum_base::golang;

use crate::flags::{self, Flag, Group, Kind};
use crate::gates::GateSettings;

/// The flags of the groups `Security`, `Auth` and `Own` that guard nothing. A new flag of these groups is a guard
/// unless it is listed here.
const TUNING: &[Flag] = &[
    flags::SELF_SIGNED_CERT_VALIDITY.flag,
    flags::VALUE_BUDGET_BYTES.flag,
    flags::WAL_SEGMENT_BYTES.flag,
    flags::CONNECTION_THREADS.flag,
    flags::AVOID_LEADERSHIP.flag,
];

/// The guards in other groups.
const FURTHER_GUARDS: &[Flag] = &[
    flags::CONFIG_FILE.flag,
    flags::DATA_DIR.flag,
    flags::WAL_DIR.flag,
    flags::LISTEN_PEER_URLS.flag,
    flags::LISTEN_CLIENT_URLS.flag,
    flags::LISTEN_CLIENT_HTTP_URLS.flag,
    flags::ENABLE_GRPC_GATEWAY.flag,
    flags::ENABLE_PPROF.flag,
    flags::DISCOVERY_INSECURE_TRANSPORT.flag,
    flags::DISCOVERY_INSECURE_SKIP_TLS_VERIFY.flag,
    flags::DISCOVERY_CACERT.flag,
    flags::STRICT_RECONFIG_CHECK.flag,
    flags::CORRUPT_CHECK_TIME.flag,
    flags::FEATURE_GATES.flag,
    flags::UNSAFE_NO_FSYNC.flag,
];

/// The switches that protect when they are off.
const PROTECT_WHEN_OFF: &[Flag] = &[
    flags::ENABLE_GRPC_GATEWAY.flag,
    flags::ENABLE_PPROF.flag,
    flags::CONSOLE.flag,
    flags::PEER_SKIP_CLIENT_SAN_VERIFICATION.flag,
    flags::DISCOVERY_INSECURE_TRANSPORT.flag,
    flags::DISCOVERY_INSECURE_SKIP_TLS_VERIFY.flag,
    flags::UNSAFE_NO_FSYNC.flag,
];

/// The switches for which an operator may depend on either value.
const MATTER_BOTH_WAYS: &[Flag] = &[flags::AUTO_REPAIR.flag, flags::ARCHIVE_INSTANCE_CREDENTIALS.flag];

impl Flag {
    pub(crate) fn is_guard(&self) -> bool {
        match self.group {
            Group::Security | Group::Auth | Group::Own => !self.is_in(TUNING),
            _ => self.is_in(FURTHER_GUARDS),
        }
    }

    /// Whether somebody who gives the flag this value relies on a protection. `--require-auth=false` asks for none.
    pub(crate) fn asks_for_protection(&self, text: &str) -> bool {
        if !self.is_guard() || text.is_empty() {
            return false;
        }
        match (self.kind, meant_bool(text)) {
            (Kind::Bool, Some(is_on)) => self.is_in(MATTER_BOTH_WAYS) || is_on != self.is_in(PROTECT_WHEN_OFF),
            // A path, as in `ETCD_CONSOLE=/dev/ttyS0`, is no attempt to set a switch.
            (Kind::Bool, None) => !text.contains('/'),
            (Kind::Gates, _) => {
                let mut gates = GateSettings::default();
                gates.add(text).is_ok() && gates.resolve().initial_corrupt_check
            }
            _ => true,
        }
    }
}

/// The value that was meant for a switch, even if flags do not accept its spelling.
pub(crate) fn meant_bool(text: &str) -> Option<bool> {
    match text.trim_matches(|character: char| !character.is_alphanumeric()).to_ascii_lowercase().as_str() {
        "yes" | "y" | "on" => Some(true),
        "no" | "n" | "off" => Some(false),
        word => golang::parse_bool(word).ok(),
    }
}
