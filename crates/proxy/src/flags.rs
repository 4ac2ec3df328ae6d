//! The flags of both subcommands, with etcd's names and defaults.

use kvorum_base::flags::{Flag, Parsed};
use kvorum_net::dns::NameServers;
use kvorum_net::dns::clients::NoServices;

use crate::discovery::{Discovery, Found};

const fn strings(name: &'static str, default: &'static str, about: &'static str) -> Flag {
    Flag { name, short: None, value: Some("strings"), default, about }
}

pub const LISTEN_ADDR: Flag = Flag::text("listen-addr", "address that clients connect to").or("127.0.0.1:23790");
pub const ENDPOINTS: Flag = strings("endpoints", "127.0.0.1:2379", "client addresses of the cluster's members");
pub const DISCOVERY_SRV: Flag = Flag::text("discovery-srv", "find the members in the SRV records of this DNS domain");
pub const DISCOVERY_SRV_NAME: Flag = Flag::text("discovery-srv-name", "suffix of the service name in those records");
pub const INSECURE_DISCOVERY: Flag = Flag::switch("insecure-discovery", "accept members without TLS from SRV records");

pub const RETRY_DELAY: Flag =
    Flag::duration("retry-delay", "time until a member that could not be reached is tried again").or("1m0s");
pub const GATEWAY_CA_FILE: Flag =
    Flag::text("trusted-ca-file", "CA file that must have signed the certificates of members found by --discovery-srv");

pub const GATEWAY_FLAGS: &[Flag] =
    &[LISTEN_ADDR, ENDPOINTS, DISCOVERY_SRV, DISCOVERY_SRV_NAME, INSECURE_DISCOVERY, GATEWAY_CA_FILE, RETRY_DELAY];

// Connections to the cluster.
pub const AUTO_SYNC: Flag =
    Flag::duration("endpoints-auto-sync-interval", "update the endpoints from the cluster at this interval (0: never)");
pub const DIAL_KEEPALIVE_TIME: Flag =
    Flag::duration("dial-keepalive-time", "ping a silent member after this time, at least 10s (0: never)").or("10s");
pub const DIAL_KEEPALIVE_TIMEOUT: Flag =
    Flag::duration("dial-keepalive-timeout", "close the connection if a member does not answer within this time")
        .or("20s");
pub const PERMIT_WITHOUT_STREAM: Flag =
    Flag::switch("permit-without-stream", "also ping members while there are no calls");
pub const MAX_SEND_BYTES: Flag = Flag::number("max-send-bytes", "largest request to the cluster").or("1572864");
pub const MAX_RECV_BYTES: Flag = Flag::number("max-recv-bytes", "largest answer from the cluster").or("2147483647");
pub const CERT: Flag = Flag::text("cert", "client certificate for the cluster; it must have no common name");
pub const KEY: Flag = Flag::text("key", "private key file for --cert");
pub const CA_CERT: Flag = Flag::text("cacert", "CA file that must have signed the members' certificates");
pub const INSECURE_SKIP_TLS_VERIFY: Flag =
    Flag::switch("insecure-skip-tls-verify", "accept any certificate of a member; only for tests");

// Connections of clients.
pub const CERT_FILE: Flag = Flag::text("cert-file", "certificate of the proxy; clients must then use TLS");
pub const KEY_FILE: Flag = Flag::text("key-file", "private key file for --cert-file");
pub const CA_FILE: Flag =
    Flag::text("trusted-ca-file", "CA file that must have signed the clients' certificates, which are then required");
pub const CIPHER_SUITES: Flag = strings("listen-cipher-suites", "", "TLS 1.2 cipher suites for clients (empty: all)");
pub const AUTO_TLS: Flag = Flag::switch("auto-tls", "use a generated certificate if --cert-file is not set");
pub const CRL_FILE: Flag = Flag::text("client-crl-file", "revocation list for the clients' certificates");
pub const SELF_SIGNED_VALIDITY: Flag =
    Flag::count("self-signed-cert-validity", "years for which a generated certificate is valid").or("1");
pub const TLS_MIN_VERSION: Flag = Flag::text("tls-min-version", "oldest TLS version: TLS1.2 or TLS1.3").or("TLS1.2");
pub const TLS_MAX_VERSION: Flag = Flag::text("tls-max-version", "newest TLS version: TLS1.2 or TLS1.3");
pub const KEEPALIVE_MIN_TIME: Flag =
    Flag::duration("grpc-keepalive-min-time", "disconnect clients that send pings more often than this").or("5s");
pub const KEEPALIVE_INTERVAL: Flag =
    Flag::duration("grpc-keepalive-interval", "ping a silent client after this time (0: 2h0m0s)").or("2h0m0s");
pub const KEEPALIVE_TIMEOUT: Flag =
    Flag::duration("grpc-keepalive-timeout", "disconnect a client that does not answer a ping in this time").or("20s");
pub const MAX_CONCURRENT_STREAMS: Flag =
    Flag::count("max-concurrent-streams", "calls that one client may have open, at most 65536").or("4294967295");

// What the proxy does.
pub const METRICS_ADDR: Flag = Flag::text("metrics-addr", "URL of an additional port for health and metrics");
pub const ADVERTISE_CLIENT_URL: Flag =
    Flag::text("advertise-client-url", "address of this proxy for clients, given instead of the members'")
        .or("127.0.0.1:23790");
pub const RESOLVER_PREFIX: Flag = Flag::text(
    "resolver-prefix",
    "register this proxy under a prefix; proxies that share it list each other as members",
);
pub const RESOLVER_TTL: Flag =
    Flag::number("resolver-ttl", "seconds after which the registration of a stopped proxy ends");
pub const NAMESPACE: Flag = Flag::text("namespace", "prefix that is added to the keys of all requests");
pub const DATA_DIR: Flag = Flag::text("data-dir", "directory for the certificate of --auto-tls").or("default.proxy");
pub const ENABLE_PPROF: Flag =
    Flag::switch("enable-pprof", "serve CPU profiles for 'go tool pprof' at /debug/pprof/ to any client");
pub const ORDERING: Flag = Flag::switch(
    "experimental-serializable-ordering",
    "a serializable read never returns older data than the last one",
);
pub const LEASING_PREFIX: Flag = Flag::text(
    "experimental-leasing-prefix",
    "prefix under which etcd's leasing clients record the keys that they cache; writes wait until they have given them \
     up",
);
pub const GRPC_LOGGING: Flag = Flag::switch("experimental-enable-grpc-logging", "log every call");
pub const DEBUG: Flag = Flag::switch("debug", "enable debug logging");

pub const GRPC_PROXY_FLAGS: &[Flag] = &[
    LISTEN_ADDR,
    ENDPOINTS,
    DISCOVERY_SRV,
    DISCOVERY_SRV_NAME,
    INSECURE_DISCOVERY,
    AUTO_SYNC,
    DIAL_KEEPALIVE_TIME,
    DIAL_KEEPALIVE_TIMEOUT,
    PERMIT_WITHOUT_STREAM,
    MAX_SEND_BYTES,
    MAX_RECV_BYTES,
    CERT,
    KEY,
    CA_CERT,
    INSECURE_SKIP_TLS_VERIFY,
    CERT_FILE,
    KEY_FILE,
    CA_FILE,
    CIPHER_SUITES,
    AUTO_TLS,
    CRL_FILE,
    SELF_SIGNED_VALIDITY,
    TLS_MIN_VERSION,
    TLS_MAX_VERSION,
    KEEPALIVE_MIN_TIME,
    KEEPALIVE_INTERVAL,
    KEEPALIVE_TIMEOUT,
    MAX_CONCURRENT_STREAMS,
    METRICS_ADDR,
    ADVERTISE_CLIENT_URL,
    RESOLVER_PREFIX,
    RESOLVER_TTL,
    NAMESPACE,
    DATA_DIR,
    ENABLE_PPROF,
    ORDERING,
    LEASING_PREFIX,
    GRPC_LOGGING,
    DEBUG,
];

/// The members of the domain in `--discovery-srv`; none without that flag. `ca_flag` names the CA for their
/// certificates.
pub async fn discovered(parsed: &Parsed, ca_flag: &Flag) -> Result<Vec<Found>, NoServices> {
    let discovery = Discovery {
        domain: parsed.value(&DISCOVERY_SRV).to_owned(),
        suffix: parsed.value(&DISCOVERY_SRV_NAME).to_owned(),
        is_insecure_allowed: parsed.is_set(&INSECURE_DISCOVERY),
        ca_file: optional(parsed, ca_flag),
    };
    match discovery.domain.as_str() {
        "" => Ok(Vec::new()),
        _ => discovery.find(&NameServers::system()).await,
    }
}

/// The values of a flag that takes a list.
pub fn list(parsed: &Parsed, flag: &Flag) -> Vec<String> {
    parsed.value(flag).split(',').filter(|value| !value.is_empty()).map(str::to_owned).collect()
}

/// The value of a flag; None if it is empty.
pub fn optional<T: for<'a> From<&'a str>>(parsed: &Parsed, flag: &Flag) -> Option<T> {
    Some(parsed.value(flag)).filter(|value| !value.is_empty()).map(T::from)
}
