//! The table of all flags of etcd 3.7 and of Kvorum. Parsing, environment variables, checks and the help text are all
//! based on this table.
//!
//! Each entry declares a constant whose type says what `values.get(&MAX_TXN_OPS)` returns. The comment above an entry
//! is the flag's help text, which users see. A constant that no code uses is reported as dead code.

mod declaration;
mod value;

use declaration::Support::{Meaningless, NoEffect};
use declaration::flags;
pub(super) use declaration::{Flag, Group, Kind, Support, TypedFlag};
pub(super) use value::{FromValue, Nanoseconds, Value};

use super::{DEFAULT_INITIAL_CLUSTER, DEFAULT_NAME};

const DEFAULT_ROTATION: &str =
    r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;

/// Finds a flag by a name that a user wrote. Code that means a particular flag uses the flag's constant.
pub(super) fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

flags! {
    Member {
        /// Human-readable name of this member. In a cluster, each member needs its own.
        NAME: Text = "name", default DEFAULT_NAME;
        /// Directory for the data of this member. If empty, '${name}.etcd' in the working directory.
        DATA_DIR: Text = "data-dir", default "";
        /// Directory for the write-ahead log, for example on a faster disk. If empty, it is in the data directory.
        WAL_DIR: Text = "wal-dir", default "";
        /// Number of writes after which a snapshot is recorded, so that older log files can be deleted.
        SNAPSHOT_COUNT: Unsigned = "snapshot-count", default "10000";
        /// Time between two heartbeats of the leader, in milliseconds. Use about the round-trip time between members.
        HEARTBEAT_INTERVAL: Unsigned = "heartbeat-interval", default "100";
        /// Time without a heartbeat after which a member starts an election, in milliseconds; at least 5 times
        /// --heartbeat-interval. Use the same value on all members.
        ELECTION_TIMEOUT: Unsigned = "election-timeout", default "1000";
        /// Shorten the wait for the first election after a start.
        INITIAL_ELECTION_TICK_ADVANCE: Bool = "initial-election-tick-advance", default "true";
        /// Comma-separated URLs on which this member accepts connections of other members.
        LISTEN_PEER_URLS: Urls = "listen-peer-urls", default "http://localhost:2380";
        /// Comma-separated URLs on which this member accepts clients; unix:///PATH is a socket in the file system. For
        /// clients on other machines, use for example http://0.0.0.0:2379, and set --advertise-client-urls.
        LISTEN_CLIENT_URLS: Urls = "listen-client-urls", default "http://localhost:2379";
        /// Comma-separated URLs for plain HTTP requests only. If set, --listen-client-urls accepts only gRPC.
        LISTEN_CLIENT_HTTP_URLS: Urls = "listen-client-http-urls", default "";
        /// Number of snapshot files to keep (0: all). Deprecated, as in etcd.
        MAX_SNAPSHOTS: Unsigned = "max-snapshots", default "5";
        /// Number of write-ahead log files to keep (0: all).
        MAX_WALS: Unsigned = "max-wals", default "5";
        /// Lock all memory that the server uses, so that it is never swapped out. Needs the capability CAP_IPC_LOCK or
        /// an unlimited 'ulimit -l'.
        MEMORY_MLOCK: Bool = "memory-mlock", default "false";
        /// Limit for the size of the database, in bytes. When it is reached, the cluster refuses puts and raises the
        /// NOSPACE alarm (0: 2 GiB, negative: no limit).
        QUOTA_BACKEND_BYTES: Signed = "quota-backend-bytes", default "0";
        /// Format of the free list in etcd's database.
        BACKEND_BBOLT_FREELIST_TYPE: Text =
            "backend-bbolt-freelist-type", default "map", support Meaningless("the database is LMDB, not bbolt");
        /// Longest time until a change is committed to the database (0: 5s, or sooner after 1 MiB of changes). The
        /// write-ahead log is always written at once.
        BACKEND_BATCH_INTERVAL: Duration = "backend-batch-interval", default "0";
        /// Number of changes after which the database is committed (0: 10000).
        BACKEND_BATCH_LIMIT: Signed = "backend-batch-limit", default "0";
        /// Largest number of operations in one transaction.
        MAX_TXN_OPS: Unsigned = "max-txn-ops", default "128";
        /// Largest size of one client request, in bytes.
        MAX_REQUEST_BYTES: Unsigned = "max-request-bytes", default "1572864";
        /// Largest number of concurrent requests and watches on one client connection (0: the default).
        MAX_CONCURRENT_STREAMS: Unsigned32 = "max-concurrent-streams", default "4294967295";
        /// Shortest interval at which a client may send keepalive pings; one that sends more is disconnected (0: 5m).
        /// Does not apply to a TLS port that also serves pages.
        GRPC_KEEPALIVE_MIN_TIME: Duration = "grpc-keepalive-min-time", default "5s";
        /// Time without a message after which the server sends a keepalive ping to a client (0: 2h).
        GRPC_KEEPALIVE_INTERVAL: Duration = "grpc-keepalive-interval", default "2h";
        /// Time to wait for the answer to a keepalive ping before the connection is closed (0: 20s).
        GRPC_KEEPALIVE_TIMEOUT: Duration = "grpc-keepalive-timeout", default "20s";
        /// Set SO_REUSEPORT on listening sockets, so that several processes can share a port.
        SOCKET_REUSE_PORT: Bool = "socket-reuse-port", default "false";
        /// Set SO_REUSEADDR on listening sockets, so that a port can be used again right after a stop.
        SOCKET_REUSE_ADDRESS: Bool = "socket-reuse-address", default "false";
        /// Serve the JSON gateway, which translates HTTP requests to gRPC.
        ENABLE_GRPC_GATEWAY: Bool = "enable-grpc-gateway", default "true";
        /// Time without data after which a connection between members is closed; at least 5s. Use the same value on all
        /// members.
        RAFT_READ_TIMEOUT: Duration = "raft-read-timeout", default "5s";
        /// Time after which a connection is closed if the other member accepts no data; at least 5s.
        RAFT_WRITE_TIMEOUT: Duration = "raft-write-timeout", default "5s";
        /// Comma-separated name=true|false pairs for optional features. CompactHashCheck and FastLeaseKeepAlive are on
        /// by default; InitialCorruptCheck, LeaseCheckpoint, LeaseCheckpointPersist, PriorityRequest,
        /// SetMemberLocalAddr and StopGRPCServiceOnDefrag are off.
        FEATURE_GATES: Gates = "feature-gates", default "";
    }

    Clustering {
        /// Comma-separated URLs at which other members reach this one.
        INITIAL_ADVERTISE_PEER_URLS: Urls = "initial-advertise-peer-urls", default "http://localhost:2380";
        /// All members of a new cluster, as comma-separated name=URL pairs with their peer URLs. Read only at the first
        /// start.
        INITIAL_CLUSTER: Text = "initial-cluster", default DEFAULT_INITIAL_CLUSTER;
        /// 'new' to start a new cluster, 'existing' to join one after 'kvorumctl member add'. Read only at the first
        /// start.
        INITIAL_CLUSTER_STATE: OneOf(&["new", "existing"]) = "initial-cluster-state", default "new";
        /// Name of the new cluster. Use a different one for each cluster, so that their members are never mixed up.
        INITIAL_CLUSTER_TOKEN: Text = "initial-cluster-token", default "etcd-cluster";
        /// Comma-separated URLs at which clients reach this member; required with --listen-client-urls.
        ADVERTISE_CLIENT_URLS: Urls = "advertise-client-urls", default "http://localhost:2379";
        /// Name of the new cluster at the discovery service in --discovery-endpoints. All its members use the same one,
        /// no other cluster ever does. Read only at the first start.
        DISCOVERY_TOKEN: Text = "discovery-token", default "";
        /// Comma-separated endpoints of an etcd or Kvorum cluster at which the members of a new cluster find each
        /// other, instead of --initial-cluster. First put the number of members there, at
        /// '/_etcd/registry/TOKEN/_config/size'.
        DISCOVERY_ENDPOINTS: TextSet = "discovery-endpoints", default "";
        /// Discovery service: timeout for connecting.
        DISCOVERY_DIAL_TIMEOUT: Duration = "discovery-dial-timeout", default "2s";
        /// Discovery service: timeout for a request. Failed requests are repeated.
        DISCOVERY_REQUEST_TIMEOUT: Duration = "discovery-request-timeout", default "5s";
        /// Discovery service: interval of keepalive pings. Values below 5s, such as the default, count as 5s; 0 turns
        /// pings off.
        DISCOVERY_KEEPALIVE_TIME: Duration = "discovery-keepalive-time", default "2s";
        /// Discovery service: timeout for the answer to a keepalive ping.
        DISCOVERY_KEEPALIVE_TIMEOUT: Duration = "discovery-keepalive-timeout", default "6s";
        /// Discovery service: connect without TLS to endpoints that do not begin with https://.
        DISCOVERY_INSECURE_TRANSPORT: Bool = "discovery-insecure-transport", default "true";
        /// Discovery service: do not verify the server's certificate.
        DISCOVERY_INSECURE_SKIP_TLS_VERIFY: Bool = "discovery-insecure-skip-tls-verify", default "false";
        /// Discovery service: client certificate file.
        DISCOVERY_CERT: Text = "discovery-cert", default "";
        /// Discovery service: client key file.
        DISCOVERY_KEY: Text = "discovery-key", default "";
        /// Discovery service: file with trusted certificate authorities.
        DISCOVERY_CACERT: Text = "discovery-cacert", default "";
        /// Discovery service: user name.
        DISCOVERY_USER: Text = "discovery-user", default "";
        /// Discovery service: password.
        DISCOVERY_PASSWORD: Text = "discovery-password", default "";
        /// What to do when discovery fails; 'exit' is the only possibility, as in etcd.
        DISCOVERY_FALLBACK: OneOf(&["exit", "proxy"]) = "discovery-fallback", default "exit";
        /// DNS domain whose SRV records (_etcd-server-ssl._tcp, _etcd-server._tcp) list the members of a new cluster,
        /// instead of --initial-cluster. Read only at the first start.
        DISCOVERY_SRV: Text = "discovery-srv", default "";
        /// Suffix of the service names in the SRV records, for several clusters in one domain.
        DISCOVERY_SRV_NAME: Text = "discovery-srv-name", default "";
        /// Refuse to add or remove a member if the cluster could lose its quorum by it.
        STRICT_RECONFIG_CHECK: Bool = "strict-reconfig-check", default "true";
        /// Before an election, ask the other members whether they would vote, so that a member that was disconnected
        /// does not depose the leader when it returns.
        PRE_VOTE: Bool = "pre-vote", default "true";
        /// How much history of keys to keep when compacting automatically (0: no automatic compaction). In periodic
        /// mode a duration such as 30m, or a number of hours; in revision mode a number of revisions.
        AUTO_COMPACTION_RETENTION: Text = "auto-compaction-retention", default "0";
        /// Meaning of --auto-compaction-retention: 'periodic' (time) or 'revision' (number of revisions).
        AUTO_COMPACTION_MODE: Text = "auto-compaction-mode", default "periodic";
        /// Deprecated and without effect, as in etcd.
        V2_DEPRECATION: SomeOf(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone"]) =
            "v2-deprecation", default "", support NoEffect;
    }

    Security {
        /// Certificate file of the server, shown to clients. Enables https in --listen-client-urls, with --key-file.
        CERT_FILE: Text = "cert-file", default "";
        /// Key file that belongs to --cert-file.
        KEY_FILE: Text = "key-file", default "";
        /// Require clients to show a certificate that is signed by an authority in --trusted-ca-file.
        CLIENT_CERT_AUTH: Bool = "client-cert-auth", default "false";
        /// Certificate file that this server shows when it connects to itself as a client. If empty, --cert-file.
        CLIENT_CERT_FILE: Text = "client-cert-file", default "";
        /// Key file that belongs to --client-cert-file.
        CLIENT_KEY_FILE: Text = "client-key-file", default "";
        /// File with revoked client certificates (CRL).
        CLIENT_CRL_FILE: Text = "client-crl-file", default "";
        /// Comma-separated host names; a client certificate must be valid for one of them.
        CLIENT_CERT_ALLOWED_HOSTNAME: TextSet = "client-cert-allowed-hostname", default "";
        /// File with the certificate authorities that sign client certificates.
        TRUSTED_CA_FILE: Text = "trusted-ca-file", default "";
        /// Use TLS for clients with a certificate that this server generates.
        AUTO_TLS: Bool = "auto-tls", default "false";
        /// Certificate file of this member, for connections with other members. Enables https in --listen-peer-urls,
        /// with --peer-key-file.
        PEER_CERT_FILE: Text = "peer-cert-file", default "";
        /// Key file that belongs to --peer-cert-file.
        PEER_KEY_FILE: Text = "peer-key-file", default "";
        /// Require other members to show a certificate that is signed by an authority in --peer-trusted-ca-file.
        PEER_CLIENT_CERT_AUTH: Bool = "peer-client-cert-auth", default "false";
        /// Certificate file that this member shows when it connects to others. If empty, --peer-cert-file.
        PEER_CLIENT_CERT_FILE: Text = "peer-client-cert-file", default "";
        /// Key file that belongs to --peer-client-cert-file.
        PEER_CLIENT_KEY_FILE: Text = "peer-client-key-file", default "";
        /// File with the certificate authorities that sign certificates of members.
        PEER_TRUSTED_CA_FILE: Text = "peer-trusted-ca-file", default "";
        /// Comma-separated common names; a member's certificate must have one of them.
        PEER_CERT_ALLOWED_CN: TextSet = "peer-cert-allowed-cn", default "";
        /// Comma-separated host names; a member's certificate must be valid for one of them.
        PEER_CERT_ALLOWED_HOSTNAME: TextSet = "peer-cert-allowed-hostname", default "";
        /// Use TLS between members with certificates that they generate. Encrypts, but does not verify who connects.
        PEER_AUTO_TLS: Bool = "peer-auto-tls", default "false";
        /// Validity of generated certificates, in years.
        SELF_SIGNED_CERT_VALIDITY: Unsigned = "self-signed-cert-validity", default "1";
        /// File with revoked certificates of members (CRL).
        PEER_CRL_FILE: Text = "peer-crl-file", default "";
        /// Do not check that a member's certificate is valid for the address from which it connects.
        PEER_SKIP_CLIENT_SAN_VERIFICATION: Bool = "peer-skip-client-san-verification", default "false";
        /// Comma-separated TLS cipher suites to allow. If empty, all that are supported.
        CIPHER_SUITES: TextSet = "cipher-suites", default "";
        /// Comma-separated origins whose web pages may call this server from a browser (CORS); '*' for all. The
        /// server's own pages always may.
        CORS: TextSet = "cors", default "";
        /// Comma-separated host names that HTTP requests without TLS may use for this server; '*' for all.
        HOST_WHITELIST: TextSet = "host-whitelist", default "*";
        /// Oldest TLS version to accept: TLS1.2 or TLS1.3.
        TLS_MIN_VERSION: Text = "tls-min-version", default "TLS1.2";
        /// Newest TLS version to accept: TLS1.2 or TLS1.3. If empty, the newest that is supported.
        TLS_MAX_VERSION: Text = "tls-max-version", default "";
    }

    Auth {
        /// Type of the tokens that users get when they log in: 'simple', or 'jwt' with options, such as
        /// jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=10m.
        AUTH_TOKEN: Text = "auth-token", default "simple";
        /// Cost of hashing a password, from 4 to 31. Each step doubles the time that a login takes.
        BCRYPT_COST: Unsigned = "bcrypt-cost", default "10";
        /// Time after which an unused simple token expires, in seconds.
        AUTH_TOKEN_TTL: Unsigned = "auth-token-ttl", default "300";
    }

    Monitoring {
        /// Serve CPU profiles for 'go tool pprof' at /debug/pprof/ on the client URLs, to any client.
        ENABLE_PPROF: Bool = "enable-pprof", default "false";
        /// Level of detail of metrics: 'extensive' adds the durations of gRPC calls to 'basic'.
        METRICS: Text = "metrics", default "basic";
        /// Comma-separated URLs that serve only /metrics and health checks, in addition to the client URLs.
        LISTEN_METRICS_URLS: Urls = "listen-metrics-urls", default "";
    }

    Logging {
        /// Format of log lines; 'zap' is the only one, as in etcd.
        LOGGER: Text = "logger", default "zap";
        /// Comma-separated outputs of the log: 'stderr' (also 'default'), 'stdout', file paths, or 'systemd/journal'
        /// alone.
        LOG_OUTPUTS: TextSet = "log-outputs", default "default";
        /// Lowest level of log lines to write: debug, info, warn, error, panic or fatal.
        LOG_LEVEL: Text = "log-level", default "info";
        /// 'json' for programs, or 'console'. Without this flag, the log on a terminal is human-readable, unless the
        /// program is started under the name 'etcd'.
        LOG_FORMAT: Text = "log-format", default "json";
        /// Start a new log file when the current one is full, and rename the old one. Needs exactly one file in
        /// --log-outputs.
        ENABLE_LOG_ROTATION: Bool = "enable-log-rotation", default "false";
        /// Settings of --enable-log-rotation, as JSON: maxsize is the size of a full file in megabytes (0: 100), maxage
        /// how many days and maxbackups how many old files to keep (0: all); localtime names old files by local time
        /// instead of UTC, and compress compresses them with gzip.
        LOG_ROTATION_CONFIG_JSON: Text = "log-rotation-config-json", default DEFAULT_ROTATION;
        /// Log a warning about a request that takes longer than this.
        WARNING_UNARY_REQUEST_DURATION: Duration = "warning-unary-request-duration", default "300ms";
    }

    Tracing {
        /// Send traces of calls to an OpenTelemetry collector.
        ENABLE_DISTRIBUTED_TRACING: Bool = "enable-distributed-tracing", default "false";
        /// Host and port at which the collector accepts OTLP over gRPC, without TLS.
        DISTRIBUTED_TRACING_ADDRESS: Text = "distributed-tracing-address", default "localhost:4317";
        /// Service name in traces. Use the same one for all members.
        DISTRIBUTED_TRACING_SERVICE_NAME: Text = "distributed-tracing-service-name", default "etcd";
        /// Identifier of this member in traces.
        DISTRIBUTED_TRACING_INSTANCE_ID: Text = "distributed-tracing-instance-id", default "";
        /// How many calls of a million to trace, of those whose clients send no trace of their own. Clients decide
        /// about theirs.
        DISTRIBUTED_TRACING_SAMPLING_RATE: Signed = "distributed-tracing-sampling-rate", default "0";
    }

    Features {
        /// Interval at which the leader compares all data of the members (0: never). Each member then reads its whole
        /// database.
        CORRUPT_CHECK_TIME: Duration = "corrupt-check-time", default "0s";
        /// Interval at which the leader compares the members' data at the last compaction.
        COMPACT_HASH_CHECK_TIME: Duration = "compact-hash-check-time", default "1m";
        /// Number of revisions that one step of a compaction deletes (0: 1000).
        COMPACTION_BATCH_LIMIT: Signed = "compaction-batch-limit", default "0";
        /// Pause between two steps of a compaction (0: 10ms).
        COMPACTION_SLEEP_INTERVAL: Duration = "compaction-sleep-interval", default "0";
        /// Interval of progress notifications on watches without events, for clients that ask for them (0: 10m).
        WATCH_PROGRESS_NOTIFY_INTERVAL: Duration = "watch-progress-notify-interval", default "0";
        /// Log a warning about a write that takes longer than this to apply.
        WARNING_APPLY_DURATION: Duration = "warning-apply-duration", default "100ms";
        /// Defragment the database at start if that frees at least this many megabytes (0: never).
        BOOTSTRAP_DEFRAG_THRESHOLD_MEGABYTES: Unsigned = "bootstrap-defrag-threshold-megabytes", default "0";
        /// Largest number of learners (members without a vote) in the cluster.
        MAX_LEARNERS: Signed = "max-learners", default "1";
        /// Interval at which the leader checks whether a downgrade of the cluster is complete.
        DOWNGRADE_CHECK_TIME: Duration = "downgrade-check-time", default "5s";
        /// Number of recent writes kept in memory for followers that lag behind; older ones are read from the log.
        SNAPSHOT_CATCHUP_ENTRIES: Unsigned = "snapshot-catchup-entries", default "5000";
    }

    Unsafe {
        /// Start a new cluster with this member alone, from its data. For disaster recovery when the majority of the
        /// members is lost. Ignored if the member's last run had this flag too.
        FORCE_NEW_CLUSTER: Bool = "force-new-cluster", default "false";
        /// Do not wait until data is on disk. Loses acknowledged writes when the machine crashes.
        UNSAFE_NO_FSYNC: Bool = "unsafe-no-fsync", default "false";
    }

    Own {
        /// Serve the web console at /console on the client URLs. It needs --enable-grpc-gateway.
        CONSOLE: Bool = "console", default "true";
        /// Folder from 'kvorumutl certs', with ca.crt, member-${name}.crt and member-${name}.key. Gives both ports
        /// mutual TLS; their URLs must be https.
        CERTS_DIR: Text = "certs-dir", default "";
        /// How long the certificates last that a member of 'kvorum init' or 'kvorum join' issues for itself. It renews
        /// them after half of that time.
        CERTIFICATE_LIFETIME: Duration = "certificate-lifetime", default "2160h";
        /// The memory that the member may use, in bytes, if it cannot find its limit or shares the machine (0: the
        /// limit that it finds). A lower limit of the cgroup or the machine still applies.
        MEMORY_LIMIT_BYTES: Unsigned = "memory-limit-bytes", default "0";
        /// Memory for current values, in bytes. Other values are read from the database. Unless given, it is at most a
        /// quarter of what the memory limit of the process has above 256 MiB.
        VALUE_BUDGET_BYTES: Unsigned = "value-budget-bytes", default "2147483648";
        /// Time between two scrubs, which read the whole database from the disk and verify its checksums (0: never).
        /// The member compares its keys with the other members' at the same interval.
        SCRUB_INTERVAL: Duration = "scrub-interval", default "24h";
        /// Size of one file of the write-ahead log, in bytes.
        WAL_SEGMENT_BYTES: Unsigned = "wal-segment-bytes", default "64000000";
        /// Back up every change, about once a second, to this folder or bucket: a path, s3://bucket/prefix,
        /// gs://bucket/prefix or az://container/prefix. Give all members the same one; a folder must be shared between
        /// them. If empty, there is no archive.
        ARCHIVE: Text = "archive", default "";
        /// How far back a restore from the archive can go, such as 12h or 30d. What only earlier points need is removed
        /// (0: nothing is removed).
        ARCHIVE_RETENTION: Duration = "archive-retention", default "168h";
        /// Encrypt the archive for these public keys of age (age1...), or those in these files, separated by commas. A
        /// restore needs one of the private keys.
        ARCHIVE_RECIPIENT: TextSet = "archive-recipient", default "";
        /// Let the archive use the credentials of the cloud instance, container or pod. Otherwise they must be in the
        /// provider's usual variables or files.
        ARCHIVE_INSTANCE_CREDENTIALS: Bool = "archive-instance-credentials", default "false";
        /// Found an empty cluster although the archive has data in this timeline, or in earlier ones. They stay in the
        /// archive. The flag may stay too: it does not cover the timeline of the new cluster.
        ABANDON_TIMELINE: Unsigned = "abandon-timeline", default "0";
        /// With an empty data directory, found a cluster only when every member of --initial-cluster has answered that
        /// it has no data either. With false, members that lose their disks while the others are down can found an
        /// empty cluster. If true is given and the cluster exists, wait until it has added this member, and join it.
        WAIT_FOR_FOUNDERS: Bool = "wait-for-founders", default "true";
        /// If this member's data are damaged, missing or an older copy, move them aside, and let the member replace
        /// itself with a copy of the other members' data.
        AUTO_REPAIR: Bool = "auto-repair", default "false";
        /// Compact the oldest history before the quota or the memory would stop writes, and shrink the database file
        /// when most of it is free. Give all members this flag.
        AUTO_RECLAIM: Bool = "auto-reclaim", default "false";
        /// Hand the leadership on whenever a member without this flag can take it. For a distant or small member. It
        /// still votes, and leads if no other member can.
        AVOID_LEADERSHIP: Bool = "avoid-leadership", default "false";
        /// Serve no client until authentication is enabled, and refuse to disable it. If it is disabled, the member
        /// adds the user root and enables it. Give all members this flag.
        REQUIRE_AUTH: Bool = "require-auth", default "false";
        /// File with the password that root gets when --require-auth enables authentication. Without it, root logs in
        /// by its client certificate.
        ROOT_PASSWORD_FILE: Text = "root-password-file", default "";
        /// File in which this member records who changed what: one line of JSON for each entry of the log, without
        /// values and secrets. If empty, there is none.
        AUDIT_LOG: Text = "audit-log", default "";
        /// What to do while the audit file cannot be written, for example on a full disk: 'continue', and lose lines if
        /// it lasts, or 'refuse-writes' of this member's clients.
        AUDIT_LOG_FAILURE: OneOf(&["continue", "refuse-writes"]) = "audit-log-failure", default "continue";
        /// When the audit file is full, and which old ones to keep, as in --log-rotation-config-json.
        AUDIT_LOG_ROTATION_CONFIG_JSON: Text = "audit-log-rotation-config-json", default DEFAULT_ROTATION;
        /// Number of threads that serve client connections (0: one per core). The maximum is one per 128 MiB of the
        /// memory limit, but never less than two.
        CONNECTION_THREADS: Unsigned = "connection-threads", default "0";
    }

    Hidden {
        /// Read the settings from this YAML file. etcd's other flags and their variables are then ignored.
        CONFIG_FILE: Text = "config-file", default "";
        /// Print the version and exit.
        VERSION: Bool = "version", default "false";
    }

    // etcd accepts and ignores these flags. No code reads them, so they have no constants.
    @ignored [
        "cluster-active-size", "cluster-remove-delay", "cluster-sync-interval", "config", "force", "max-result-buffer",
        "max-retry-attempts", "peer-heartbeat-interval", "peer-election-timeout", "retry-interval", "snapshot", "v",
        "vv", "test.coverprofile", "test.outputdir",
    ]
}
