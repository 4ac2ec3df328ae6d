//! The flags that have another name or place in a configuration file, or none.

use super::flags::{self, Flag};

/// Flags that etcd does not read from a file.
pub(super) const NOT_IN_FILES: &[Flag] = &[
    flags::DISCOVERY_TOKEN.flag,
    flags::DISCOVERY_ENDPOINTS.flag,
    flags::DISCOVERY_DIAL_TIMEOUT.flag,
    flags::DISCOVERY_REQUEST_TIMEOUT.flag,
    flags::DISCOVERY_KEEPALIVE_TIME.flag,
    flags::DISCOVERY_KEEPALIVE_TIMEOUT.flag,
    flags::DISCOVERY_INSECURE_TRANSPORT.flag,
    flags::DISCOVERY_INSECURE_SKIP_TLS_VERIFY.flag,
    flags::DISCOVERY_CERT.flag,
    flags::DISCOVERY_KEY.flag,
    flags::DISCOVERY_CACERT.flag,
    flags::DISCOVERY_USER.flag,
    flags::DISCOVERY_PASSWORD.flag,
    flags::DISCOVERY_FALLBACK.flag,
    flags::RAFT_READ_TIMEOUT.flag,
    flags::RAFT_WRITE_TIMEOUT.flag,
    flags::SOCKET_REUSE_PORT.flag,
    flags::SOCKET_REUSE_ADDRESS.flag,
    flags::CONFIG_FILE.flag,
    flags::VERSION.flag,
];

/// The settings of the TLS sections, with the corresponding flags for clients and for peers. The two client settings
/// without a flag are in `FileOnlySettings`.
pub(super) const SECURITY: &[(&str, Option<Flag>, Flag)] = &[
    ("cert-file", Some(flags::CERT_FILE.flag), flags::PEER_CERT_FILE.flag),
    ("key-file", Some(flags::KEY_FILE.flag), flags::PEER_KEY_FILE.flag),
    ("client-cert-file", Some(flags::CLIENT_CERT_FILE.flag), flags::PEER_CLIENT_CERT_FILE.flag),
    ("client-key-file", Some(flags::CLIENT_KEY_FILE.flag), flags::PEER_CLIENT_KEY_FILE.flag),
    ("client-cert-auth", Some(flags::CLIENT_CERT_AUTH.flag), flags::PEER_CLIENT_CERT_AUTH.flag),
    ("trusted-ca-file", Some(flags::TRUSTED_CA_FILE.flag), flags::PEER_TRUSTED_CA_FILE.flag),
    ("auto-tls", Some(flags::AUTO_TLS.flag), flags::PEER_AUTO_TLS.flag),
    ("allowed-cn", None, flags::PEER_CERT_ALLOWED_CN.flag),
    ("allowed-hostname", Some(flags::CLIENT_CERT_ALLOWED_HOSTNAME.flag), flags::PEER_CERT_ALLOWED_HOSTNAME.flag),
    ("skip-client-san-verification", None, flags::PEER_SKIP_CLIENT_SAN_VERIFICATION.flag),
];

/// The settings of the section `discovery-config` and the corresponding flags. Those without a flag are in
/// `FileOnlyDiscovery`.
pub(super) const DISCOVERY_CLIENT: &[(&str, Flag)] = &[
    ("endpoints", flags::DISCOVERY_ENDPOINTS.flag),
    ("dial-timeout", flags::DISCOVERY_DIAL_TIMEOUT.flag),
    ("request-timeout", flags::DISCOVERY_REQUEST_TIMEOUT.flag),
    ("keepalive-time", flags::DISCOVERY_KEEPALIVE_TIME.flag),
    ("keepalive-timeout", flags::DISCOVERY_KEEPALIVE_TIMEOUT.flag),
];
pub(super) const DISCOVERY_SECURE: &[(&str, Flag)] = &[
    ("cert", flags::DISCOVERY_CERT.flag),
    ("key", flags::DISCOVERY_KEY.flag),
    ("cacert", flags::DISCOVERY_CACERT.flag),
    ("insecure-transport", flags::DISCOVERY_INSECURE_TRANSPORT.flag),
    ("insecure-skip-tls-verify", flags::DISCOVERY_INSECURE_SKIP_TLS_VERIFY.flag),
];
pub(super) const DISCOVERY_AUTH: &[(&str, Flag)] =
    &[("username", flags::DISCOVERY_USER.flag), ("password", flags::DISCOVERY_PASSWORD.flag)];

/// Says how a file sets a flag, such as "auto-tls in the section peer-transport-security". `None` if no file can.
pub(super) fn place_of(flag_name: &str) -> Option<String> {
    let clients = SECURITY.iter().filter_map(|(name, clients, _)| Some((*name, (*clients)?)));
    let sections: [(&str, Vec<(&str, Flag)>); 7] = [
        ("client-transport-security", clients.collect()),
        ("peer-transport-security", SECURITY.iter().map(|(name, _, peers)| (*name, *peers)).collect()),
        ("ClientTLSInfo", vec![("CRLFile", flags::CLIENT_CRL_FILE.flag)]),
        ("PeerTLSInfo", vec![("CRLFile", flags::PEER_CRL_FILE.flag)]),
        ("discovery-config.client", DISCOVERY_CLIENT.to_vec()),
        ("discovery-config.client.secure", DISCOVERY_SECURE.to_vec()),
        ("discovery-config.client.auth", DISCOVERY_AUTH.to_vec()),
    ];
    for (section, settings) in sections {
        if let Some((name, _)) = settings.iter().find(|(_, flag)| flag.name == flag_name) {
            return Some(format!("{name} in the section {section}"));
        }
    }
    NOT_IN_FILES.iter().all(|flag| flag.name != flag_name).then(|| format!("{flag_name} at the top level"))
}
