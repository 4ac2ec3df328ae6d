//! The table of the flags that guard access or data. If such a flag was given but is not in effect, the member reports
//! a [`Misconfiguration`](super::Misconfiguration).

use kvorum_base::golang;

use crate::flags::{self, Flag, Group, Kind, TypedFlag};
use crate::gates::GateSettings;

/// What the check for misconfigurations knows about a flag.
#[derive(Clone, Copy)]
pub(crate) struct Guard {
    flag: Flag,
    protects: Protects,
    pub content: Content,
    /// The flag without which this one has no effect.
    pub needs: Option<Flag>,
    /// What our systemd unit, our chart and `kvorumctl member start` set. Operators are meant to override this value.
    pub preset: Option<&'static str>,
}

/// Which values of a flag ask for a protection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Protects {
    Never,
    /// Any value that is not empty. A boolean flag must be true.
    WhenSet,
    WhenOff,
    BothWays,
}

/// What a flag's value is, as far as that decides which values are doubtful.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    /// A path that the member creates, so that a wrong path causes no error.
    CreatedPath,
    /// The host names or common names of which a client's or peer's certificate must have one.
    AllowedNames,
    /// The web pages that may call the member.
    AllowedPages,
    /// A file against which certificates are checked.
    CertificateCheck,
    Other,
}

/// A flag without a row counts as `WhenSet` in the groups `Security`, `Auth` and `Own`, and as `Never` in all others.
const GUARDS: &[Guard] = {
    use Content::{AllowedNames, AllowedPages, CertificateCheck, CreatedPath};
    use Protects::{BothWays, Never, WhenOff, WhenSet};
    &[
        // The data.
        row(&flags::CONFIG_FILE, WhenSet),
        row(&flags::DATA_DIR, WhenSet).holding(CreatedPath).with_preset("/var/lib/kvorum"),
        row(&flags::WAL_DIR, WhenSet).holding(CreatedPath),
        row(&flags::UNSAFE_NO_FSYNC, WhenOff),
        row(&flags::CORRUPT_CHECK_TIME, WhenSet),
        row(&flags::FEATURE_GATES, WhenSet),
        row(&flags::STRICT_RECONFIG_CHECK, WhenSet),
        row(&flags::AUTO_REPAIR, BothWays).with_preset("true"),
        row(&flags::WAIT_FOR_FOUNDERS, WhenSet).with_preset("true"),
        // Backups and the audit log.
        row(&flags::ARCHIVE, WhenSet).holding(CreatedPath),
        row(&flags::ARCHIVE_RETENTION, WhenSet).needing(&flags::ARCHIVE),
        row(&flags::ARCHIVE_RECIPIENT, WhenSet).needing(&flags::ARCHIVE),
        row(&flags::ARCHIVE_INSTANCE_CREDENTIALS, BothWays).needing(&flags::ARCHIVE),
        row(&flags::AUDIT_LOG, WhenSet).holding(CreatedPath),
        row(&flags::AUDIT_LOG_FAILURE, WhenSet).needing(&flags::AUDIT_LOG),
        row(&flags::AUDIT_LOG_ROTATION_CONFIG_JSON, WhenSet).needing(&flags::AUDIT_LOG),
        // The ports.
        row(&flags::LISTEN_PEER_URLS, WhenSet),
        row(&flags::LISTEN_CLIENT_URLS, WhenSet),
        row(&flags::LISTEN_CLIENT_HTTP_URLS, WhenSet),
        row(&flags::ENABLE_GRPC_GATEWAY, WhenOff),
        row(&flags::ENABLE_PPROF, WhenOff),
        row(&flags::CONSOLE, WhenOff),
        row(&flags::HOST_WHITELIST, WhenSet).holding(AllowedPages),
        // Certificates.
        row(&flags::TRUSTED_CA_FILE, WhenSet).holding(CertificateCheck),
        row(&flags::CLIENT_CRL_FILE, WhenSet).holding(CertificateCheck),
        row(&flags::CLIENT_CERT_ALLOWED_HOSTNAME, WhenSet).holding(AllowedNames),
        row(&flags::PEER_TRUSTED_CA_FILE, WhenSet).holding(CertificateCheck),
        row(&flags::PEER_CRL_FILE, WhenSet).holding(CertificateCheck),
        row(&flags::PEER_CERT_ALLOWED_CN, WhenSet).holding(AllowedNames),
        row(&flags::PEER_CERT_ALLOWED_HOSTNAME, WhenSet).holding(AllowedNames),
        row(&flags::PEER_SKIP_CLIENT_SAN_VERIFICATION, WhenOff),
        row(&flags::DISCOVERY_CACERT, WhenSet),
        row(&flags::DISCOVERY_INSECURE_TRANSPORT, WhenOff),
        row(&flags::DISCOVERY_INSECURE_SKIP_TLS_VERIFY, WhenOff),
        // Tuning.
        row(&flags::SELF_SIGNED_CERT_VALIDITY, Never),
        row(&flags::MEMORY_LIMIT_BYTES, Never),
        row(&flags::VALUE_BUDGET_BYTES, Never),
        row(&flags::WAL_SEGMENT_BYTES, Never),
        row(&flags::CONNECTION_THREADS, Never),
        row(&flags::AVOID_LEADERSHIP, Never),
    ]
};

/// The flags for authentication, TLS and encryption. A member does not start if one of them was given and is missing.
const PROTECTIONS: &[Flag] = &[
    flags::REQUIRE_AUTH.flag,
    flags::ROOT_PASSWORD_FILE.flag,
    flags::CERTS_DIR.flag,
    flags::ARCHIVE_RECIPIENT.flag,
    flags::AUTO_TLS.flag,
    flags::CERT_FILE.flag,
    flags::CLIENT_CERT_AUTH.flag,
    flags::TRUSTED_CA_FILE.flag,
    flags::CLIENT_CRL_FILE.flag,
    flags::CLIENT_CERT_ALLOWED_HOSTNAME.flag,
    flags::PEER_AUTO_TLS.flag,
    flags::PEER_CERT_FILE.flag,
    flags::PEER_CLIENT_CERT_AUTH.flag,
    flags::PEER_TRUSTED_CA_FILE.flag,
    flags::PEER_CRL_FILE.flag,
    flags::PEER_CERT_ALLOWED_CN.flag,
    flags::PEER_CERT_ALLOWED_HOSTNAME.flag,
    flags::CIPHER_SUITES.flag,
    flags::TLS_MIN_VERSION.flag,
    flags::DISCOVERY_INSECURE_TRANSPORT.flag,
];

const fn row<T>(flag: &TypedFlag<T>, protects: Protects) -> Guard {
    Guard::new(flag.flag, protects)
}

impl Guard {
    const fn new(flag: Flag, protects: Protects) -> Self {
        Self { flag, protects, content: Content::Other, needs: None, preset: None }
    }

    const fn holding(self, content: Content) -> Self {
        Self { content, ..self }
    }

    const fn needing<T>(self, other: &TypedFlag<T>) -> Self {
        Self { needs: Some(other.flag), ..self }
    }

    const fn with_preset(self, value: &'static str) -> Self {
        Self { preset: Some(value), ..self }
    }
}

impl Flag {
    pub(crate) fn guard(&self) -> Guard {
        if let Some(row) = GUARDS.iter().find(|row| row.flag.is(self)) {
            return *row;
        }
        let is_sensitive = matches!(self.group, Group::Security | Group::Auth | Group::Own);
        Guard::new(*self, if is_sensitive { Protects::WhenSet } else { Protects::Never })
    }

    pub(crate) fn is_guard(&self) -> bool {
        self.guard().protects != Protects::Never
    }

    pub(crate) fn is_protection(&self) -> bool {
        self.is_in(PROTECTIONS)
    }

    /// Whether the member must not start if this flag of Kvorum's own is lost, because its variable has etcd's prefix.
    /// `ETCD_ROOT_PASSWORD_FILE` is no such mistake: scripts for Bitnami's image have it.
    pub(crate) fn rejects_etcd_prefix(&self) -> bool {
        let feature = self.guard().needs.unwrap_or(*self);
        let protects = self.is_protection() || feature.is_in(&[flags::ARCHIVE.flag, flags::AUDIT_LOG.flag]);
        self.group == Group::Own && protects && !self.is(&flags::ROOT_PASSWORD_FILE)
    }

    pub(crate) fn is_created_path(&self) -> bool {
        self.guard().content == Content::CreatedPath
    }

    /// Whether somebody who gives the flag this value relies on a protection. `--require-auth=false` asks for none.
    pub(crate) fn asks_for_protection(&self, text: &str) -> bool {
        if !self.is_guard() || text.is_empty() {
            return false;
        }
        match (self.kind, meant_bool(text)) {
            (Kind::Bool, Some(is_on)) => match self.guard().protects {
                Protects::WhenSet => is_on,
                Protects::WhenOff => !is_on,
                Protects::BothWays => true,
                Protects::Never => false,
            },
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_has_one_row_and_only_a_switch_protects_when_it_is_off() {
        for (place, row) in GUARDS.iter().enumerate() {
            assert!(GUARDS[..place].iter().all(|earlier| !earlier.flag.is(&row.flag)), "{}", row.flag.name);
            let is_for_switches = matches!(row.protects, Protects::WhenOff | Protects::BothWays);
            assert!(!is_for_switches || row.flag.kind == Kind::Bool, "{}", row.flag.name);
        }
    }
}
