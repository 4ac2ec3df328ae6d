//! The table of all flags of etcd 3.7 and of Kvorum: type, default, and whether a value has an effect. Parsing,
//! environment variables, checks and the help text are all based on this table.

use kvorum_base::golang::{NumberError, NumberErrorReason, quote};
use kvorum_base::urls::UrlError;

/// The type of a flag's value. Comments name the Go type where it affects error texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Bool,
    /// `uint` and `uint64`
    Unsigned,
    /// `int` and `int64`
    Signed,
    /// etcd's own 32-bit value, whose errors are those of the number parser
    Unsigned32,
    Duration,
    Urls,
    /// A comma-separated list, sorted and without duplicates
    TextSet,
    OneOf(&'static [&'static str]),
    SomeOf(&'static [&'static str]),
    Gates,
    /// Accepts any value and ignores it.
    Ignored,
}

/// How this version supports a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Support {
    /// The value has an effect.
    Real,
    /// Accepted but without effect, as in etcd itself.
    NoEffect,
    /// Accepted with a warning: it concerns something that Kvorum does not have. The text says what.
    Meaningless(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Group {
    Member,
    Clustering,
    Security,
    Auth,
    Monitoring,
    Logging,
    Tracing,
    Features,
    Unsafe,
    Own,
    /// Not shown in the help.
    Hidden,
}

/// Why a text is no value of a flag, in etcd's words.
#[derive(Debug, thiserror::Error)]
pub(super) enum ValueError {
    #[error("{}", .0.flag_text())]
    Unparsable(NumberErrorReason),
    #[error(transparent)]
    Number(#[from] NumberError),
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error("invalid value")]
    NotAllowed,
    #[error("invalid value {}", quote(.0))]
    PartNotAllowed(String),
    #[error("missing bool value for {0}")]
    GateWithoutValue(String),
    #[error("invalid value of {name}={value}, err: {error}")]
    GateValue { name: String, value: String, error: Box<NumberError> },
    #[error("unrecognized feature gate: {0}")]
    UnknownGate(String),
    /// Why a value of an older etcd is no longer accepted.
    #[error("{0}")]
    Obsolete(&'static str),
}

pub(super) struct Flag {
    pub name: &'static str,
    pub kind: Kind,
    pub default: &'static str,
    pub support: Support,
    pub group: Group,
    pub help: &'static str,
}

const fn flag(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    support: Support,
    group: Group,
    help: &'static str,
) -> Flag {
    Flag { name, kind, default, support, group, help }
}

const fn ignored(name: &'static str) -> Flag {
    flag(name, Kind::Ignored, "", Support::NoEffect, Group::Hidden, "")
}

/// Finds a flag by name.
pub(super) fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

use Group as G;
use Kind as K;
use Support::{Meaningless, NoEffect, Real};

#[rustfmt::skip]
pub(super) static FLAGS: &[Flag] = &[
    flag("name", K::Text, "default", Real, G::Member, "Human-readable name of this member. In a cluster, each member needs its own."),
    flag("data-dir", K::Text, "", Real, G::Member, "Directory for the data of this member. If empty, '${name}.etcd' in the working directory."),
    flag("wal-dir", K::Text, "", Real, G::Member, "Directory for the write-ahead log, for example on a faster disk. If empty, it is in the data directory."),
    flag("snapshot-count", K::Unsigned, "10000", Real, G::Member, "Number of writes after which a snapshot is recorded, so that older log files can be deleted."),
    flag("heartbeat-interval", K::Unsigned, "100", Real, G::Member, "Time between two heartbeats of the leader, in milliseconds. Use about the round-trip time between members."),
    flag("election-timeout", K::Unsigned, "1000", Real, G::Member, "Time without a heartbeat after which a member starts an election, in milliseconds; at least 5 times --heartbeat-interval. Use the same value on all members."),
    flag("initial-election-tick-advance", K::Bool, "true", Real, G::Member, "Shorten the wait for the first election after a start."),
    flag("listen-peer-urls", K::Urls, "http://localhost:2380", Real, G::Member, "Comma-separated URLs on which this member accepts connections of other members."),
    flag("listen-client-urls", K::Urls, "http://localhost:2379", Real, G::Member, "Comma-separated URLs on which this member accepts clients; unix:///PATH is a socket in the file system. For clients on other machines, use for example http://0.0.0.0:2379, and set --advertise-client-urls."),
    flag("listen-client-http-urls", K::Urls, "", Real, G::Member, "Comma-separated URLs for plain HTTP requests only. If set, --listen-client-urls accepts only gRPC."),
    flag("max-snapshots", K::Unsigned, "5", Real, G::Member, "Number of snapshot files to keep (0: all). Deprecated, as in etcd."),
    flag("max-wals", K::Unsigned, "5", Real, G::Member, "Number of write-ahead log files to keep (0: all)."),
    flag("memory-mlock", K::Bool, "false", Real, G::Member, "Lock all memory that the server uses, so that it is never swapped out. Needs the capability CAP_IPC_LOCK or an unlimited 'ulimit -l'."),
    flag("quota-backend-bytes", K::Signed, "0", Real, G::Member, "Limit for the size of the database, in bytes. When it is reached, the cluster refuses puts and raises the NOSPACE alarm (0: 2 GiB, negative: no limit)."),
    flag("backend-bbolt-freelist-type", K::Text, "map", Meaningless("the database is LMDB, not bbolt"), G::Member, "Format of the free list in etcd's database."),
    flag("backend-batch-interval", K::Duration, "0", Real, G::Member, "Longest time until a change is committed to the database (0: 5s, or sooner after 1 MiB of changes). The write-ahead log is always written at once."),
    flag("backend-batch-limit", K::Signed, "0", Real, G::Member, "Number of changes after which the database is committed (0: 10000)."),
    flag("max-txn-ops", K::Unsigned, "128", Real, G::Member, "Largest number of operations in one transaction."),
    flag("max-request-bytes", K::Unsigned, "1572864", Real, G::Member, "Largest size of one client request, in bytes."),
    flag("max-concurrent-streams", K::Unsigned32, "4294967295", Real, G::Member, "Largest number of concurrent requests and watches on one client connection (0: the default)."),
    flag("grpc-keepalive-min-time", K::Duration, "5s", Real, G::Member, "Shortest interval at which a client may send keepalive pings; one that sends more is disconnected (0: 5m). Does not apply to a TLS port that also serves pages."),
    flag("grpc-keepalive-interval", K::Duration, "2h", Real, G::Member, "Time without a message after which the server sends a keepalive ping to a client (0: 2h)."),
    flag("grpc-keepalive-timeout", K::Duration, "20s", Real, G::Member, "Time to wait for the answer to a keepalive ping before the connection is closed (0: 20s)."),
    flag("socket-reuse-port", K::Bool, "false", Real, G::Member, "Set SO_REUSEPORT on listening sockets, so that several processes can share a port."),
    flag("socket-reuse-address", K::Bool, "false", Real, G::Member, "Set SO_REUSEADDR on listening sockets, so that a port can be used again right after a stop."),
    flag("enable-grpc-gateway", K::Bool, "true", Real, G::Member, "Serve the JSON gateway, which translates HTTP requests to gRPC."),
    flag("raft-read-timeout", K::Duration, "5s", Real, G::Member, "Time without data after which a connection between members is closed; at least 5s. Use the same value on all members."),
    flag("raft-write-timeout", K::Duration, "5s", Real, G::Member, "Time after which a connection is closed if the other member accepts no data; at least 5s."),
    flag("feature-gates", K::Gates, "", Real, G::Member, "Comma-separated name=true|false pairs for optional features. CompactHashCheck and FastLeaseKeepAlive are on by default; InitialCorruptCheck, LeaseCheckpoint, LeaseCheckpointPersist, PriorityRequest, SetMemberLocalAddr and StopGRPCServiceOnDefrag are off."),

    flag("initial-advertise-peer-urls", K::Urls, "http://localhost:2380", Real, G::Clustering, "Comma-separated URLs at which other members reach this one."),
    flag("initial-cluster", K::Text, "default=http://localhost:2380", Real, G::Clustering, "All members of a new cluster, as comma-separated name=URL pairs with their peer URLs. Read only at the first start."),
    flag("initial-cluster-state", K::OneOf(&["new", "existing"]), "new", Real, G::Clustering, "'new' to start a new cluster, 'existing' to join one after 'kvorumctl member add'. Read only at the first start."),
    flag("initial-cluster-token", K::Text, "etcd-cluster", Real, G::Clustering, "Name of the new cluster. Use a different one for each cluster, so that their members are never mixed up."),
    flag("advertise-client-urls", K::Urls, "http://localhost:2379", Real, G::Clustering, "Comma-separated URLs at which clients reach this member; required with --listen-client-urls."),
    flag("discovery-token", K::Text, "", Real, G::Clustering, "Name of the new cluster at the discovery service in --discovery-endpoints. All its members use the same one, no other cluster ever does. Read only at the first start."),
    flag("discovery-endpoints", K::TextSet, "", Real, G::Clustering, "Comma-separated endpoints of an etcd or Kvorum cluster at which the members of a new cluster find each other, instead of --initial-cluster. First put the number of members there, at '/_etcd/registry/TOKEN/_config/size'."),
    flag("discovery-dial-timeout", K::Duration, "2s", Real, G::Clustering, "Discovery service: timeout for connecting."),
    flag("discovery-request-timeout", K::Duration, "5s", Real, G::Clustering, "Discovery service: timeout for a request. Failed requests are repeated."),
    flag("discovery-keepalive-time", K::Duration, "2s", Real, G::Clustering, "Discovery service: interval of keepalive pings. Values below 5s, such as the default, count as 5s; 0 turns pings off."),
    flag("discovery-keepalive-timeout", K::Duration, "6s", Real, G::Clustering, "Discovery service: timeout for the answer to a keepalive ping."),
    flag("discovery-insecure-transport", K::Bool, "true", Real, G::Clustering, "Discovery service: connect without TLS to endpoints that do not begin with https://."),
    flag("discovery-insecure-skip-tls-verify", K::Bool, "false", Real, G::Clustering, "Discovery service: do not verify the server's certificate."),
    flag("discovery-cert", K::Text, "", Real, G::Clustering, "Discovery service: client certificate file."),
    flag("discovery-key", K::Text, "", Real, G::Clustering, "Discovery service: client key file."),
    flag("discovery-cacert", K::Text, "", Real, G::Clustering, "Discovery service: file with trusted certificate authorities."),
    flag("discovery-user", K::Text, "", Real, G::Clustering, "Discovery service: user name."),
    flag("discovery-password", K::Text, "", Real, G::Clustering, "Discovery service: password."),
    flag("discovery-fallback", K::OneOf(&["exit", "proxy"]), "exit", Real, G::Clustering, "What to do when discovery fails; 'exit' is the only possibility, as in etcd."),
    flag("discovery-srv", K::Text, "", Real, G::Clustering, "DNS domain whose SRV records (_etcd-server-ssl._tcp, _etcd-server._tcp) list the members of a new cluster, instead of --initial-cluster. Read only at the first start."),
    flag("discovery-srv-name", K::Text, "", Real, G::Clustering, "Suffix of the service names in the SRV records, for several clusters in one domain."),
    flag("strict-reconfig-check", K::Bool, "true", Real, G::Clustering, "Refuse to add or remove a member if the cluster could lose its quorum by it."),
    flag("pre-vote", K::Bool, "true", Real, G::Clustering, "Before an election, ask the other members whether they would vote, so that a member that was disconnected does not depose the leader when it returns."),
    flag("auto-compaction-retention", K::Text, "0", Real, G::Clustering, "How much history of keys to keep when compacting automatically (0: no automatic compaction). In periodic mode a duration such as 30m, or a number of hours; in revision mode a number of revisions."),
    flag("auto-compaction-mode", K::Text, "periodic", Real, G::Clustering, "Meaning of --auto-compaction-retention: 'periodic' (time) or 'revision' (number of revisions)."),
    flag("v2-deprecation", K::SomeOf(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone"]), "", NoEffect, G::Clustering, "Deprecated and without effect, as in etcd."),

    flag("cert-file", K::Text, "", Real, G::Security, "Certificate file of the server, shown to clients. Enables https in --listen-client-urls, with --key-file."),
    flag("key-file", K::Text, "", Real, G::Security, "Key file that belongs to --cert-file."),
    flag("client-cert-auth", K::Bool, "false", Real, G::Security, "Require clients to show a certificate that is signed by an authority in --trusted-ca-file."),
    flag("client-cert-file", K::Text, "", Real, G::Security, "Certificate file that this server shows when it connects to itself as a client. If empty, --cert-file."),
    flag("client-key-file", K::Text, "", Real, G::Security, "Key file that belongs to --client-cert-file."),
    flag("client-crl-file", K::Text, "", Real, G::Security, "File with revoked client certificates (CRL)."),
    flag("client-cert-allowed-hostname", K::TextSet, "", Real, G::Security, "Comma-separated host names; a client certificate must be valid for one of them."),
    flag("trusted-ca-file", K::Text, "", Real, G::Security, "File with the certificate authorities that sign client certificates."),
    flag("auto-tls", K::Bool, "false", Real, G::Security, "Use TLS for clients with a certificate that this server generates."),
    flag("peer-cert-file", K::Text, "", Real, G::Security, "Certificate file of this member, for connections with other members. Enables https in --listen-peer-urls, with --peer-key-file."),
    flag("peer-key-file", K::Text, "", Real, G::Security, "Key file that belongs to --peer-cert-file."),
    flag("peer-client-cert-auth", K::Bool, "false", Real, G::Security, "Require other members to show a certificate that is signed by an authority in --peer-trusted-ca-file."),
    flag("peer-client-cert-file", K::Text, "", Real, G::Security, "Certificate file that this member shows when it connects to others. If empty, --peer-cert-file."),
    flag("peer-client-key-file", K::Text, "", Real, G::Security, "Key file that belongs to --peer-client-cert-file."),
    flag("peer-trusted-ca-file", K::Text, "", Real, G::Security, "File with the certificate authorities that sign certificates of members."),
    flag("peer-cert-allowed-cn", K::TextSet, "", Real, G::Security, "Comma-separated common names; a member's certificate must have one of them."),
    flag("peer-cert-allowed-hostname", K::TextSet, "", Real, G::Security, "Comma-separated host names; a member's certificate must be valid for one of them."),
    flag("peer-auto-tls", K::Bool, "false", Real, G::Security, "Use TLS between members with certificates that they generate. Encrypts, but does not verify who connects."),
    flag("self-signed-cert-validity", K::Unsigned, "1", Real, G::Security, "Validity of generated certificates, in years."),
    flag("peer-crl-file", K::Text, "", Real, G::Security, "File with revoked certificates of members (CRL)."),
    flag("peer-skip-client-san-verification", K::Bool, "false", Real, G::Security, "Do not check that a member's certificate is valid for the address from which it connects."),
    flag("cipher-suites", K::TextSet, "", Real, G::Security, "Comma-separated TLS cipher suites to allow. If empty, all that are supported."),
    flag("cors", K::TextSet, "*", Real, G::Security, "Comma-separated origins whose web pages may call this server from a browser (CORS); '*' for all."),
    flag("host-whitelist", K::TextSet, "*", Real, G::Security, "Comma-separated host names that HTTP requests without TLS may use for this server; '*' for all. Protects against DNS rebinding."),
    flag("tls-min-version", K::Text, "TLS1.2", Real, G::Security, "Oldest TLS version to accept: TLS1.2 or TLS1.3."),
    flag("tls-max-version", K::Text, "", Real, G::Security, "Newest TLS version to accept: TLS1.2 or TLS1.3. If empty, the newest that is supported."),

    flag("auth-token", K::Text, "simple", Real, G::Auth, "Type of the tokens that users get when they log in: 'simple', or 'jwt' with options, such as jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=10m."),
    flag("bcrypt-cost", K::Unsigned, "10", Real, G::Auth, "Cost of hashing a password, from 4 to 31. Each step doubles the time that a login takes."),
    flag("auth-token-ttl", K::Unsigned, "300", Real, G::Auth, "Time after which an unused simple token expires, in seconds."),

    flag("enable-pprof", K::Bool, "false", Real, G::Monitoring, "Serve CPU profiles for 'go tool pprof' at /debug/pprof/ on the client URLs, to any client."),
    flag("metrics", K::Text, "basic", Real, G::Monitoring, "Level of detail of metrics: 'extensive' adds the durations of gRPC calls to 'basic'."),
    flag("listen-metrics-urls", K::Urls, "", Real, G::Monitoring, "Comma-separated URLs that serve only /metrics and health checks, in addition to the client URLs."),

    flag("logger", K::Text, "zap", Real, G::Logging, "Format of log lines; 'zap' is the only one, as in etcd."),
    flag("log-outputs", K::TextSet, "default", Real, G::Logging, "Comma-separated outputs of the log: 'stderr' (also 'default'), 'stdout', file paths, or 'systemd/journal' alone."),
    flag("log-level", K::Text, "info", Real, G::Logging, "Lowest level of log lines to write: debug, info, warn, error, panic or fatal."),
    flag("log-format", K::Text, "json", Real, G::Logging, "'json' for programs, or 'console'. Without this flag, the log on a terminal is human-readable, unless the program is started under the name 'etcd'."),
    flag("enable-log-rotation", K::Bool, "false", Real, G::Logging, "Start a new log file when the current one is full, and rename the old one. Needs exactly one file in --log-outputs."),
    flag("log-rotation-config-json", K::Text, r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#, Real, G::Logging, "Settings of --enable-log-rotation, as JSON: maxsize is the size of a full file in megabytes (0: 100), maxage how many days and maxbackups how many old files to keep (0: all); localtime names old files by local time instead of UTC, and compress compresses them with gzip."),
    flag("warning-unary-request-duration", K::Duration, "300ms", Real, G::Logging, "Log a warning about a request that takes longer than this."),

    flag("enable-distributed-tracing", K::Bool, "false", Real, G::Tracing, "Send traces of calls to an OpenTelemetry collector."),
    flag("distributed-tracing-address", K::Text, "localhost:4317", Real, G::Tracing, "Host and port at which the collector accepts OTLP over gRPC, without TLS."),
    flag("distributed-tracing-service-name", K::Text, "etcd", Real, G::Tracing, "Service name in traces. Use the same one for all members."),
    flag("distributed-tracing-instance-id", K::Text, "", Real, G::Tracing, "Identifier of this member in traces."),
    flag("distributed-tracing-sampling-rate", K::Signed, "0", Real, G::Tracing, "How many calls of a million to trace, of those whose clients send no trace of their own. Clients decide about theirs."),

    flag("corrupt-check-time", K::Duration, "0s", Real, G::Features, "Interval at which the leader compares all data of the members (0: never). Each member then reads its whole database."),
    flag("compact-hash-check-time", K::Duration, "1m", Real, G::Features, "Interval at which the leader compares the members' data at the last compaction."),
    flag("compaction-batch-limit", K::Signed, "0", Real, G::Features, "Number of revisions that one step of a compaction deletes (0: 1000)."),
    flag("compaction-sleep-interval", K::Duration, "0", Real, G::Features, "Pause between two steps of a compaction (0: 10ms)."),
    flag("watch-progress-notify-interval", K::Duration, "0", Real, G::Features, "Interval of progress notifications on watches without events, for clients that ask for them (0: 10m)."),
    flag("warning-apply-duration", K::Duration, "100ms", Real, G::Features, "Log a warning about a write that takes longer than this to apply."),
    flag("bootstrap-defrag-threshold-megabytes", K::Unsigned, "0", Real, G::Features, "Defragment the database at start if that frees at least this many megabytes (0: never)."),
    flag("max-learners", K::Signed, "1", Real, G::Features, "Largest number of learners (members without a vote) in the cluster."),
    flag("downgrade-check-time", K::Duration, "5s", Real, G::Features, "Interval at which the leader checks whether a downgrade of the cluster is complete."),
    flag("snapshot-catchup-entries", K::Unsigned, "5000", Real, G::Features, "Number of recent writes kept in memory for followers that lag behind; older ones are read from the log."),

    flag("force-new-cluster", K::Bool, "false", Real, G::Unsafe, "Start a new cluster with this member alone, from its data. For disaster recovery when the majority of the members is lost."),
    flag("unsafe-no-fsync", K::Bool, "false", Real, G::Unsafe, "Do not wait until data is on disk. Loses acknowledged writes when the machine crashes."),

    flag("console", K::Bool, "true", Real, G::Own, "Serve the web console at /console on the client URLs. It needs --enable-grpc-gateway."),
    flag("certs-dir", K::Text, "", Real, G::Own, "Folder from 'kvorumutl certs', with ca.crt, member-${name}.crt and member-${name}.key. Gives both ports mutual TLS; their URLs must be https."),
    flag("value-budget-bytes", K::Unsigned, "2147483648", Real, G::Own, "Memory for current values, in bytes. Other values are read from the database. Unless given, it is at most a quarter of what the memory limit of the process has above 256 MiB."),
    flag("wal-segment-bytes", K::Unsigned, "64000000", Real, G::Own, "Size of one file of the write-ahead log, in bytes."),
    flag("archive", K::Text, "", Real, G::Own, "Back up every change, about once a second, to this folder or bucket: a path, s3://bucket/prefix, gs://bucket/prefix or az://container/prefix. Give all members the same one; a folder must be shared between them. If empty, there is no archive."),
    flag("archive-retention", K::Duration, "168h", Real, G::Own, "How far back a restore from the archive can go, such as 12h or 30d. What only earlier points need is removed (0: nothing is removed)."),
    flag("archive-recipient", K::TextSet, "", Real, G::Own, "Encrypt the archive for these public keys of age (age1...), or those in these files, separated by commas. A restore needs one of the private keys."),
    flag("archive-instance-credentials", K::Bool, "false", Real, G::Own, "Let the archive use the credentials of the cloud instance, container or pod. Otherwise they must be in the provider's usual variables or files."),
    flag("abandon-timeline", K::Unsigned, "0", Real, G::Own, "Found an empty cluster although the archive has data in this timeline, or in earlier ones. They stay in the archive. The flag may stay too: it does not cover the timeline of the new cluster."),
    flag("wait-for-founders", K::Bool, "false", Real, G::Own, "With an empty data directory, found a cluster only when every member of --initial-cluster has answered that it has no data either. If the cluster exists, wait until it has added this member, and join it."),
    flag("audit-log", K::Text, "", Real, G::Own, "File in which this member records who changed what: one line of JSON for each entry of the log, without values and secrets. If empty, there is none."),
    flag("audit-log-failure", K::OneOf(&["continue", "refuse-writes"]), "continue", Real, G::Own, "What to do while the audit file cannot be written, for example on a full disk: 'continue', and lose lines if it lasts, or 'refuse-writes' of this member's clients."),
    flag("audit-log-rotation-config-json", K::Text, r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#, Real, G::Own, "When the audit file is full, and which old ones to keep, as in --log-rotation-config-json."),
    flag("connection-threads", K::Unsigned, "0", Real, G::Own, "Number of threads that serve client connections (0: one per core)."),

    flag("config-file", K::Text, "", Real, G::Hidden, "Read all settings from this YAML file. Other flags and environment variables are then ignored."),
    flag("version", K::Bool, "false", Real, G::Hidden, "Print the version and exit."),
    ignored("cluster-active-size"),
    ignored("cluster-remove-delay"),
    ignored("cluster-sync-interval"),
    ignored("config"),
    ignored("force"),
    ignored("max-result-buffer"),
    ignored("max-retry-attempts"),
    ignored("peer-heartbeat-interval"),
    ignored("peer-election-timeout"),
    ignored("retry-interval"),
    ignored("snapshot"),
    ignored("v"),
    ignored("vv"),
    ignored("test.coverprofile"),
    ignored("test.outputdir"),
];
