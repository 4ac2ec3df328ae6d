use std::path::{Path, PathBuf};

use kvorum_base::urls::{self, Scheme};
use kvorum_net::tls::TlsOptions;

use super::flags::{FLAGS, Kind, Support};
use super::parsing::auto_compaction;
use super::*;
use kvorum_cluster::addresses::SystemResolver;
use kvorum_cluster::bootstrap;
use kvorum_net::tls::{TlsVersion, Versions};
use kvorum_store::Member;
use kvorum_telemetry::log::{LogFormat, LogOutput};
use kvorum_telemetry::rotating_file::Rotation;

mod archive;
mod bitnami;
mod files;
mod guards;
mod reference;
mod typing;
mod variables;

use files::from_file;

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

fn pairs(environment: &[(&str, &str)]) -> Vec<(String, String)> {
    environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// Parses a command line whose arguments contain no spaces.
fn config(line: &str) -> Config {
    match parse(&words(line), &[]) {
        Ok(Command::Serve { config, .. }) => *config,
        other => panic!("{line}: {other:?}"),
    }
}

/// The error as text: `2: text` for a usage error, `1: text` for invalid settings, `fatal: text` for a conflict.
fn failure_of(arguments: &[String], environment: &[(&str, &str)]) -> String {
    match parse(arguments, &pairs(environment)) {
        Err(Failure::Usage { message }) => format!("2: {message}"),
        Err(Failure::Refused { message, .. }) => format!("1: {message}"),
        Err(Failure::Fatal { message, fields, .. }) => format!("fatal: {message} {fields:?}"),
        Ok(command) => panic!("{arguments:?} {environment:?}: {command:?}"),
    }
}

#[test]
fn the_defaults_are_those_of_etcd() {
    let defaults = config("");
    assert_eq!(defaults, Config::default());
    assert_eq!(defaults.validate(), Ok(()));
    assert_eq!(defaults.name, "default");
    assert_eq!(defaults.files.data_dir, Path::new("default.etcd"));
    assert_eq!(defaults.effective_wal_dir(), Path::new("default.etcd/member/wal"));
    assert_eq!(defaults.snapshot_dir(), Path::new("default.etcd/member/snap"));
    assert_eq!(urls::join(&defaults.listen.listen_client_urls), "http://localhost:2379");
    assert_eq!(urls::join(&defaults.listen.listen_peer_urls), "http://localhost:2380");
    assert_eq!(urls::join(&defaults.listen.advertise_client_urls), "http://localhost:2379");
    assert_eq!(defaults.cluster.initial_cluster, "default=http://localhost:2380");
    assert_eq!((defaults.files.snapshot_count, defaults.files.snapshot_catchup_entries), (10_000, 5_000));
    assert_eq!((defaults.files.max_wals, defaults.files.max_snapshots), (5, 5));
    assert_eq!(defaults.store.quota_backend_bytes, Some(2_147_483_648));
    assert_eq!((defaults.requests.max_txn_ops, defaults.requests.max_request_bytes), (128, 1_572_864));
    assert_eq!(defaults.requests.max_concurrent_streams, u32::MAX);
    assert_eq!(defaults.election_ticks(), 10);
    assert_eq!(defaults.store.backend_batch_interval, Duration::from_secs(5));
    assert_eq!((defaults.store.backend_batch_limit, defaults.store.compaction_batch_limit), (10_000, 1_000));
    assert_eq!(defaults.store.compaction_sleep_interval, Duration::from_millis(10));
    assert_eq!(defaults.requests.watch_progress_notify_interval, Duration::from_secs(600));
    assert_eq!(defaults.requests.warning_unary_request_duration, Duration::from_millis(300));
    assert_eq!(defaults.requests.grpc_keepalive_interval, Duration::from_secs(7200));
    assert_eq!(defaults.store.auto_compaction, AutoCompaction::Off);
    assert_eq!(
        defaults.feature_gates,
        FeatureGates {
            compact_hash_check: true,
            fast_lease_keep_alive: true,
            txn_mode_write_with_shared_buffer: true,
            ..FeatureGates::default()
        }
    );
    let members = initial_members(&defaults).expect("one member");
    assert_eq!((members.len(), members[0].id.0), (1, 10276657743932975437));
    assert_eq!(members[0].peer_urls, ["http://localhost:2380"]);
}

/// Every flag accepts its own default when that is given explicitly, except for an empty list of endpoints, as in etcd,
/// and an empty `--certs-dir`, which would leave the member without TLS.
#[test]
fn every_flag_is_accepted_at_its_default() {
    let exceptions = ["version", "listen-client-urls", "discovery-endpoints", "certs-dir"];
    for flag in FLAGS.iter().filter(|flag| !exceptions.contains(&flag.name)) {
        let arguments = [format!("--{}={}", flag.name, flag.default)];
        let parsed = parse(&arguments, &[]);
        assert!(
            matches!(parsed, Ok(Command::Serve { .. })) || flag.name == "v2-deprecation",
            "{arguments:?}: {parsed:?}"
        );
    }
}

/// Finds a flag that is declared to have an effect, but whose value neither reaches the `Config` nor is checked.
#[test]
fn every_flag_with_an_effect_changes_the_outcome() {
    // Some flags only adjust a feature, so these features are turned on.
    let features = "--archive=/a --audit-log=/b --enable-distributed-tracing --enable-log-rotation --log-outputs=/c";
    let unchanged = config(features);
    for flag in FLAGS.iter().filter(|flag| flag.support == Support::Real) {
        let other_values = match flag.kind {
            // `--metrics` ignores every other text; for the other flags, this text is as good as any.
            Kind::Text | Kind::TextSet => &["extensive"],
            Kind::Bool => &["true", "false"][..],
            Kind::Unsigned | Kind::Unsigned32 | Kind::Signed => &["7777"],
            Kind::Duration => &["7777s"],
            Kind::Urls => &["http://127.0.0.1:7777"],
            Kind::OneOf(allowed) | Kind::SomeOf(allowed) => allowed,
            Kind::Gates => &["InitialCorruptCheck=true"],
            Kind::Ignored => &[],
        };
        let has_effect = |value: &&str| match parse(&words(&format!("{features} --{}={value}", flag.name)), &[]) {
            Ok(Command::Serve { config, .. }) => *config != unchanged,
            Ok(Command::Version) | Err(Failure::Refused { .. }) => true,
            other => panic!("--{}={value}: {other:?}", flag.name),
        };
        assert!(other_values.iter().any(has_effect), "no value of --{} changes the configuration", flag.name);
    }
}

#[test]
fn flags_can_be_written_in_several_ways() {
    for line in
        ["--name x", "--name=x", "-name x", "-name=x", "--name y --name x", "-v --snapshot=3 --name x --vv=nonsense"]
    {
        assert_eq!(config(line).name, "x", "{line}");
    }
    for (line, expected) in [
        ("--pre-vote", true),
        ("--pre-vote=false", false),
        ("-pre-vote=F", false),
        ("--pre-vote=T", true),
        ("--pre-vote=0", false),
    ] {
        assert_eq!(config(line).cluster.pre_vote, expected, "{line}");
    }
    for line in ["--heartbeat-interval 200", "--heartbeat-interval=0xc8", "--heartbeat-interval 2_00"] {
        assert_eq!(config(line).cluster.heartbeat_interval, Duration::from_millis(200), "{line}");
    }
    let given = config(
        "--data-dir /d --wal-dir /w --election-timeout 3000 --quota-backend-bytes -1 --max-concurrent-streams 7 \
         --watch-progress-notify-interval 1ms --backend-batch-interval 1s --snapshot-count 0 --connection-threads 3 \
         --value-budget-bytes 0 --wal-segment-bytes 7 --socket-reuse-port --unsafe-no-fsync --initial-cluster-state \
         existing --grpc-keepalive-interval 0 --enable-grpc-gateway=false --raft-read-timeout 1s",
    );
    assert_eq!(
        (given.files.data_dir.as_path(), given.effective_wal_dir().as_path()),
        (Path::new("/d"), Path::new("/w"))
    );
    assert_eq!(
        (given.store.quota_backend_bytes, given.requests.max_concurrent_streams, given.election_ticks()),
        (None, 7, 30)
    );
    assert_eq!(given.requests.watch_progress_notify_interval, Duration::from_millis(100));
    assert_eq!((given.store.backend_batch_interval, given.files.snapshot_count), (Duration::from_secs(1), 10_000));
    assert_eq!(
        (given.requests.connection_threads, given.store.value_budget_bytes, given.files.wal_segment_bytes),
        (3, 0, 7)
    );
    assert!(given.listen.socket_reuse_port && given.files.unsafe_no_fsync && !given.requests.enable_grpc_gateway);
    assert_eq!(given.cluster.initial_cluster_state, ClusterState::Existing);
    assert_eq!(given.requests.grpc_keepalive_interval, Duration::ZERO);
}

/// What was written for etcd 3.4 to 3.6 still starts a member, with a warning for each old name.
#[test]
fn names_from_older_releases_are_accepted() {
    let line = "--experimental-initial-corrupt-check --experimental-compact-hash-check-enabled=false \
                --experimental-watch-progress-notify-interval 5s --enable-v2=false --proxy off --name x --debug";
    let old = config(line);
    assert!(old.feature_gates.initial_corrupt_check && !old.feature_gates.compact_hash_check);
    assert_eq!(old.requests.watch_progress_notify_interval, Duration::from_secs(5));
    assert_eq!((old.name.as_str(), old.log.level), ("x", Level::Debug));
    let warnings = |parsed| match parsed {
        Ok(Command::Serve { notices, .. }) => {
            notices.iter().filter(|notice| notice.message == "this flag is from an older etcd").count()
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(warnings(parse(&words(line), &[])), 6);

    let variables = [("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1h"), ("ETCD_ENABLE_V2", "false")];
    let Ok(Command::Serve { config, .. }) = parse(&[], &pairs(&variables)) else {
        panic!("the variables are accepted")
    };
    assert_eq!(config.cluster.corrupt_check_time, Duration::from_secs(3600));
    let (config, notices) = from_file(
        "experimental-initial-corrupt-check: true\nexperimental-corrupt-check-time: 60000000000\nproxy: 'off'\n",
    )
    .expect("a valid file");
    assert!(config.feature_gates.initial_corrupt_check);
    assert_eq!(config.cluster.corrupt_check_time, Duration::from_secs(60));
    assert_eq!(notices.iter().filter(|notice| notice.message == "this flag is from an older etcd").count(), 3);

    for (line, text) in [
        ("--enable-v2", "2: invalid boolean value \"true\" for -enable-v2: the v2 API no longer exists"),
        (
            "--proxy on",
            "2: invalid value \"on\" for flag -proxy: the v2 proxy no longer exists; `grpc-proxy` replaces it",
        ),
        (
            "--experimental-corrupt-check-time x",
            "2: invalid value \"x\" for flag -experimental-corrupt-check-time: parse error",
        ),
    ] {
        assert_eq!(failure_of(&words(line), &[]), text, "{line}");
    }
}

/// Old environment files and configuration files ask for what no longer exists; etcd 3.7 starts with them.
#[test]
fn old_variables_and_settings_do_not_prevent_a_start() {
    let variables = [
        ("ETCD_ENABLE_V2", "true"),
        ("ETCD_PROXY", "on"),
        ("ETCD_DISCOVERY", "https://discovery.example/1"),
        ("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "true"),
        ("ETCD_EXPERIMENTAL_ENABLE_LEASE_CHECKPOINT", "true"),
        ("ETCD_EXPERIMENTAL_MAX_LEARNERS", "3"),
    ];
    let with = |arguments: &str| match parse(&words(arguments), &pairs(&variables)) {
        Ok(Command::Serve { config, notices }) => (config, notices),
        other => panic!("{other:?}"),
    };
    let (config, notices) = with("");
    assert!(config.feature_gates.initial_corrupt_check && config.feature_gates.lease_checkpoint);
    assert_eq!(config.cluster.max_learners, 3);
    assert_eq!(notices.iter().filter(|notice| notice.message == "this flag is from an older etcd").count(), 6);
    // A flag has precedence over the variable for the same feature only.
    let (config, _) = with("--feature-gates LeaseCheckpoint=false");
    assert!(config.feature_gates.initial_corrupt_check && !config.feature_gates.lease_checkpoint);

    for invalid in [
        ("ETCD_DEBUG", "no"),
        ("ETCD_EXPERIMENTAL_MAX_LEARNERS", "x"),
        ("ETCD_EXPERIMENTAL_MAX_LEARNERS", "-1"),
        ("ETCD_EXPERIMENTAL_MAX_LEARNERS", "0"),
        ("ETCD_LOG_OUTPUT", "/"),
        ("ETCD_LOG_OUTPUT", "stderr,/dev/null/log"),
        ("ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_TIME", "0"),
    ] {
        let Ok(Command::Serve { config, notices }) = parse(&[], &pairs(&[invalid])) else { panic!("{invalid:?}") };
        assert_eq!(*config, Config::default(), "{invalid:?}");
        assert_eq!(notices[0].fields[2].0, "ignored-because", "{invalid:?}");
    }

    let file = "enable-v2: true\nproxy: 'on'\nlog-package-levels: debug\nexperimental-snapshot-catch-up-entries: 7\n";
    let (config, _) = from_file(file).expect("etcd 3.7 accepts it");
    assert_eq!(config.files.snapshot_catchup_entries, 7);
    // Members that were set up for an older etcd may depend on this to reach each other.
    let (config, notices) =
        from_file("experimental-peer-skip-client-san-verification: true").expect("etcd 3.7 accepts it");
    assert!(notices.iter().any(|notice| notice.fields.iter().any(|(name, _)| *name == "effect")), "{notices:?}");
    assert!(config.listen.peer_tls.skip_client_san_verification);
    let (config, _) = with("--experimental-peer-skip-client-san-verification");
    assert!(config.listen.peer_tls.skip_client_san_verification);
}

/// etcd 3.7.1 prints exactly these texts (after the exit code) for the same command line.
#[test]
fn failures_have_the_texts_of_etcd() {
    for (line, text) in [
        ("--foo", "2: flag provided but not defined: -foo"),
        ("-foo=1", "2: flag provided but not defined: -foo"),
        ("--pre-vote=T --foo=1", "2: flag provided but not defined: -foo"),
        ("--cert-file", "2: flag needs an argument: -cert-file"),
        ("--heartbeat-interval=abc", r#"2: invalid value "abc" for flag -heartbeat-interval: parse error"#),
        ("--election-timeout -1", r#"2: invalid value "-1" for flag -election-timeout: parse error"#),
        ("--max-txn-ops -1", r#"2: invalid value "-1" for flag -max-txn-ops: parse error"#),
        ("--quota-backend-bytes 0x", r#"2: invalid value "0x" for flag -quota-backend-bytes: parse error"#),
        (
            "--quota-backend-bytes 8GB",
            "2: invalid value \"8GB\" for flag -quota-backend-bytes: parse error: give the number of bytes without a \
             unit, such as 8589934592 for 8 GiB",
        ),
        (
            "--max-request-bytes 1.5Mi",
            "2: invalid value \"1.5Mi\" for flag -max-request-bytes: parse error: give the number of bytes without a \
             unit, such as 1572864 for 1.5 MiB",
        ),
        ("--max-txn-ops 1k", r#"2: invalid value "1k" for flag -max-txn-ops: parse error"#),
        ("--grpc-keepalive-interval 5", r#"2: invalid value "5" for flag -grpc-keepalive-interval: parse error"#),
        (
            "--snapshot-count 99999999999999999999",
            r#"2: invalid value "99999999999999999999" for flag -snapshot-count: value out of range"#,
        ),
        (
            "--max-concurrent-streams 4294967296",
            r#"2: invalid value "4294967296" for flag -max-concurrent-streams: strconv.ParseUint: parsing "4294967296": value out of range"#,
        ),
        ("--pre-vote=maybe", r#"2: invalid boolean value "maybe" for -pre-vote: parse error"#),
        ("--name a --version=x", r#"2: invalid boolean value "x" for -version: parse error"#),
        ("--initial-cluster-state bar", r#"2: invalid value "bar" for flag -initial-cluster-state: invalid value"#),
        ("--v2-deprecation foo", r#"2: invalid value "foo" for flag -v2-deprecation: invalid value "foo""#),
        ("---foo", "2: bad flag syntax: ---foo"),
        ("--=foo", "2: bad flag syntax: --=foo"),
        ("pos", r#"1: "pos" is not a valid flag"#),
        ("--name x pos", r#"1: "pos" is not a valid flag"#),
        ("--pre-vote false", r#"1: "false" is not a valid flag"#),
        ("-", r#"1: "-" is not a valid flag"#),
        ("-- foo", r#"1: "foo" is not a valid flag"#),
        ("--version pos", r#"1: "pos" is not a valid flag"#),
        (
            "--heartbeat-interval 100 --election-timeout 200",
            "1: --election-timeout[200ms] should be at least as 5 times as --heartbeat-interval[100ms]",
        ),
        ("--election-timeout 60000", "1: --election-timeout[60000ms] is too long, and should be set less than 50000ms"),
        ("--heartbeat-interval 0", "1: --heartbeat-interval must be >0 (set to 0ms)"),
        ("--election-timeout 0", "1: --election-timeout must be >0 (set to 0ms)"),
        (
            "--listen-client-urls 2379",
            r#"2: invalid value "2379" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: 2379"#,
        ),
        (
            "--listen-client-urls http://127.0.0.1:2379,",
            r#"2: invalid value "http://127.0.0.1:2379," for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: "#,
        ),
        (
            "--advertise-client-urls http://localhost",
            r#"2: invalid value "http://localhost" for flag -advertise-client-urls: URL address does not have the form "host:port": http://localhost"#,
        ),
        (
            "--listen-client-urls http://foo:2379 --advertise-client-urls http://foo:2379",
            "1: expected IP in URL for binding (http://foo:2379)",
        ),
        (
            "--listen-client-urls http://127.0.0.1:2379",
            "1: --advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            "--listen-client-urls http://1.2.3.4:99999 --advertise-client-urls http://a:1",
            "1: listen tcp: address 99999: invalid port",
        ),
        (
            "--advertise-client-urls http://:2379",
            r#"1: --advertise-client-urls "http://:2379" must be in the format "host:port", "unix:/path/to/socket" or "unixs:/path/to/socket" (unexpected empty host (http://:2379))"#,
        ),
        (
            "--initial-advertise-peer-urls http://:2380",
            r#"1: --initial-advertise-peer-urls "http://:2380" must be "host:port" (unexpected empty host (http://:2380))"#,
        ),
        ("--auto-compaction-mode foo", r#"1: unknown auto-compaction-mode "foo""#),
        ("--auto-compaction-mode=", "1: undefined auto-compaction-mode"),
        ("--auto-compaction-retention foo", r#"1: error parsing CompactionRetention: time: invalid duration "foo""#),
        (
            "--auto-compaction-mode revision --auto-compaction-retention -5",
            r#"1: error parsing CompactionRetention: time: missing unit in duration "-5""#,
        ),
        (
            "--feature-gates Foo=true",
            r#"2: invalid value "Foo=true" for flag -feature-gates: unrecognized feature gate: Foo"#,
        ),
        (
            "--feature-gates LeaseCheckpoint",
            r#"2: invalid value "LeaseCheckpoint" for flag -feature-gates: missing bool value for LeaseCheckpoint"#,
        ),
        (
            "--feature-gates LeaseCheckpoint=x",
            r#"2: invalid value "LeaseCheckpoint=x" for flag -feature-gates: invalid value of LeaseCheckpoint=x, err: strconv.ParseBool: parsing "x": invalid syntax"#,
        ),
        (
            "--feature-gates LeaseCheckpointPersist=true",
            "1: enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ),
        ("--log-level foo", r#"1: unrecognized level: "foo""#),
        ("--log-format foo", "1: unknown log format: foo, supported values json, console"),
        ("--logger foo", r#"1: unknown logger option "foo""#),
        ("--log-outputs=", r#"1: open sink "": open : no such file or directory"#),
        ("--log-outputs default,/x", r#"1: multi logoutput for "default" is not supported yet"#),
        ("--compact-hash-check-time -1m", "1: --compact-hash-check-time must be >0 (set to -1m0s)"),
        ("--compact-hash-check-time 0", "1: --compact-hash-check-time must be >0 (set to 0s)"),
        (
            "--discovery-fallback proxy",
            r#"1: v2 proxy is deprecated, and --discovery-fallback can't be configured as "proxy""#,
        ),
        ("--discovery-endpoints=", "1: both --discovery-token and --discovery-endpoints must be set"),
        ("--discovery-endpoints a", "1: both --discovery-token and --discovery-endpoints must be set"),
        ("--discovery-token a", "1: both --discovery-token and --discovery-endpoints must be set"),
        ("--discovery-endpoints a,,b --discovery-token a", "1: --discovery-endpoints must not contain empty endpoints"),
        ("--discovery-srv a --initial-cluster default=http://localhost:2380", TWO_SOURCES),
        ("--discovery-srv a --discovery-endpoints b --discovery-token c", TWO_SOURCES),
        (
            "--listen-client-urls unix:// --advertise-client-urls http://a:1",
            "1: --listen-client-urls unix://: the path of the socket is missing, as in unix:///run/kvorum.sock",
        ),
    ] {
        assert_eq!(failure_of(&words(line), &[]), text, "{line}");
    }
}

const TWO_SOURCES: &str = "1: multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                           \"discovery-endpoints\" or \"discovery-srv\"";

#[test]
fn traces_need_a_switch_and_a_valid_rate() {
    assert_eq!(config("--distributed-tracing-sampling-rate 7").traces, None);
    let traces = config("--experimental-enable-distributed-tracing --distributed-tracing-sampling-rate 7").traces;
    assert_eq!(traces, Some(TracesConfig { sampling_rate_per_million: 7, ..TracesConfig::default() }));
    for (rate, reason) in [("-1", "must be positive"), ("1000001", "must be less than 1000000")] {
        let line = format!("--enable-distributed-tracing --distributed-tracing-sampling-rate={rate}");
        let expected = format!("1: distributed tracing configurition is not valid: (tracing sampling rate {reason})");
        assert_eq!(failure_of(&words(&line), &[]), expected);
    }
}

/// What concerns something that Kvorum does not have is accepted with a warning.
#[test]
fn settings_without_effect_cause_a_warning() {
    let warnings = |line: &str| -> Vec<String> {
        let Ok(Command::Serve { notices, .. }) = parse(&words(line), &[]) else { panic!("{line}") };
        let notices = notices.into_iter().filter(|notice| notice.message == "this flag has no effect in Kvorum");
        notices.map(|notice| format!("{:?}", notice.fields)).collect()
    };
    for (line, flag) in [
        ("--backend-bbolt-freelist-type array", "--backend-bbolt-freelist-type"),
        ("--feature-gates TxnModeWriteWithSharedBuffer=false", "TxnModeWriteWithSharedBuffer"),
        ("--feature-gates AllBeta=false", "TxnModeWriteWithSharedBuffer"),
    ] {
        let found = warnings(line);
        assert!(found.len() == 1 && found[0].contains(flag), "{line}: {found:?}");
    }
    assert!(warnings("--backend-bbolt-freelist-type map --feature-gates AllAlpha=true").is_empty());
}

#[test]
fn connections_between_members() {
    let timeouts = |line: &str| {
        let cluster = config(line).cluster;
        (cluster.raft_read_timeout.as_secs(), cluster.raft_write_timeout.as_secs())
    };
    assert_eq!(timeouts(""), (5, 5));
    assert_eq!(timeouts("--raft-read-timeout 7s --raft-write-timeout 8s"), (7, 8));
    assert_eq!(timeouts("--raft-read-timeout 1s --raft-write-timeout -1s"), (5, 5));

    let urls = "http://localhost:1,http://127.0.0.1:1,http://0.0.0.0:1,http://10.0.0.5:1,http://10.0.0.6:1";
    let line = format!("--initial-advertise-peer-urls {urls} --name m");
    assert_eq!(config(&line).local_peer_address(), None);
    let line = format!("{line} --feature-gates SetMemberLocalAddr=true");
    assert_eq!(config(&line).local_peer_address(), Some("10.0.0.5".parse().expect("an address")));
}

#[test]
fn special_values_mean_what_they_mean_in_etcd() {
    for (special, same) in [
        ("--max-concurrent-streams=0", ""),
        ("--log-format=", ""),
        ("--watch-progress-notify-interval=-1s", ""),
        ("--compaction-batch-limit=-1", ""),
        ("--grpc-keepalive-min-time=-1s", "--grpc-keepalive-min-time=0"),
        ("--grpc-keepalive-interval=-1s", "--grpc-keepalive-interval=0"),
        ("--grpc-keepalive-timeout=-1s", "--grpc-keepalive-timeout=0"),
        ("--warning-apply-duration=-1s", "--warning-apply-duration=0"),
        ("--discovery-keepalive-time=-1s", "--discovery-keepalive-time=0"),
        ("--backend-batch-limit=-1", "--backend-batch-limit=1"),
        ("--backend-batch-interval=-1s", "--backend-batch-interval=1ms"),
        ("--downgrade-check-time=-1s", "--downgrade-check-time=100ms"),
        ("--log-outputs=stderr,/dev/null", "--log-outputs=/dev/null"),
        ("--log-outputs=file:///var/log/a", "--log-outputs=/var/log/a"),
    ] {
        assert_eq!(config(special), config(same), "{special}");
    }
    let at_once = config("--compaction-sleep-interval=-1s --warning-unary-request-duration=-1s");
    assert!(
        at_once.store.compaction_sleep_interval.is_zero() && at_once.requests.warning_unary_request_duration.is_zero()
    );
    // etcd panics.
    assert!(failure_of(&words("--corrupt-check-time=-1s"), &[]).starts_with("1: --corrupt-check-time must not be"));
}

#[test]
fn tls_flags_that_demand_no_certificate_prevent_no_start_on_loopback() {
    let line = "--auto-tls --client-crl-file a --peer-cert-allowed-cn b --peer-client-cert-file c";
    let Ok(Command::Serve { notices, .. }) = parse(&words(line), &[]) else { panic!("etcd starts") };
    assert!(notices.iter().any(|notice| notice.message.starts_with("--client-crl-file has no effect")), "{notices:?}");
}

#[test]
fn auto_compaction_retention() {
    for (mode, retention, expected) in [
        ("periodic", "0", AutoCompaction::Off),
        ("periodic", "1", AutoCompaction::Periodic(Duration::from_secs(3600))),
        ("periodic", "5m", AutoCompaction::Periodic(Duration::from_secs(300))),
        ("periodic", "", AutoCompaction::Off),
        ("revision", "0", AutoCompaction::Off),
        ("revision", "1000", AutoCompaction::Revision(1000)),
        // etcd parses a duration here too, and takes its nanoseconds as revisions.
        ("revision", "1us", AutoCompaction::Revision(1000)),
    ] {
        assert_eq!(auto_compaction(mode, retention), Ok(expected), "{mode} {retention}");
    }
    assert_eq!(
        auto_compaction("periodic", "9999999"),
        Ok(AutoCompaction::Periodic(Duration::from_nanos(u64::MAX / 2)))
    );
    assert!(auto_compaction("periodic", "-5m").is_err());
}

#[test]
fn feature_gates() {
    for (text, checkpoint, persist, compactions, initial) in [
        ("", false, false, true, false),
        ("LeaseCheckpoint=true", true, false, true, false),
        (" LeaseCheckpoint = true ,LeaseCheckpointPersist=1,", true, true, true, false),
        ("LeaseCheckpoint=true,LeaseCheckpoint=false", false, false, true, false),
        ("FastLeaseKeepAlive=true,AllBeta=true,AllAlpha=false,LeaseCheckpoint=true", true, false, false, false),
        ("CompactHashCheck=false,InitialCorruptCheck=true", false, false, false, true),
        ("AllAlpha=false,CompactHashCheck=true", false, false, true, false),
    ] {
        let arguments = [format!("--feature-gates={text}")];
        let Ok(Command::Serve { config, .. }) = parse(&arguments, &[]) else { panic!("{text}") };
        let expected = FeatureGates {
            lease_checkpoint: checkpoint,
            lease_checkpoint_persist: persist,
            compact_hash_check: compactions,
            initial_corrupt_check: initial,
            fast_lease_keep_alive: true,
            txn_mode_write_with_shared_buffer: true,
            ..FeatureGates::default()
        };
        assert_eq!(config.feature_gates, expected, "{text}");
    }
    let gates =
        config("--feature-gates LeaseCheckpoint=true --feature-gates LeaseCheckpointPersist=true").feature_gates;
    assert!(gates.lease_checkpoint && gates.lease_checkpoint_persist, "a repeated flag adds");
    let listed: Vec<_> =
        gates.listed().filter(|(_, _, enabled)| *enabled).map(|(name, stage, _)| (name, stage)).collect();
    assert_eq!(
        listed,
        [
            ("CompactHashCheck", "ALPHA"),
            ("FastLeaseKeepAlive", "BETA"),
            ("LeaseCheckpoint", "ALPHA"),
            ("LeaseCheckpointPersist", "ALPHA"),
            ("TxnModeWriteWithSharedBuffer", "BETA"),
        ]
    );
}

#[test]
fn learners_are_limited_to_one_by_default() {
    assert_eq!((config("").cluster.max_learners, config("--max-learners 3").cluster.max_learners), (1, 3));
    // The start rejects this value, as in etcd.
    assert_eq!(config("--max-learners -1").cluster.max_learners, -1);
}

#[test]
fn defaults_depend_on_name_and_urls() {
    let named = config("--name a");
    assert_eq!(
        (named.files.data_dir.as_path(), named.cluster.initial_cluster.as_str()),
        (Path::new("a.etcd"), "a=http://localhost:2380")
    );
    let moved = config("--name a --initial-advertise-peer-urls http://1.1.1.1:2,http://1.1.1.1:1");
    assert_eq!(moved.cluster.initial_cluster, "a=http://1.1.1.1:1,a=http://1.1.1.1:2");
    assert!(initial_members(&moved).is_ok());
    // An empty list of URLs is allowed and keeps the default, but counts as given.
    let empty = ["--listen-client-urls=", "--advertise-client-urls="].map(str::to_owned);
    assert!(matches!(parse(&empty, &[]), Ok(Command::Serve { .. })));
    assert!(failure_of(&empty[..1], &[]).contains("--advertise-client-urls is required"));
    let zero = config("--listen-client-urls http://127.0.0.1:0 --advertise-client-urls http://127.0.0.1:0");
    assert_eq!(zero.listen.listen_client_urls[0].port(), Some(0));
    // Behind a proxy that terminates TLS, an https URL is advertised although no port uses TLS.
    assert_eq!(config("--advertise-client-urls https://a:1").listen.advertise_client_urls[0].scheme(), Scheme::Https);
}

fn initial_members(config: &Config) -> Result<Vec<Member>, String> {
    let configured = bootstrap::configured_members(&config.initial_cluster(), &SystemResolver);
    configured.map(|configured| configured.members).map_err(|error| error.to_string())
}

/// Errors in flags that only a first start reads. The texts are those of etcd 3.7.1 where it has them.
#[test]
fn initial_cluster_errors() {
    for (line, text) in [
        (
            "--initial-cluster foo=http://localhost:2380",
            r#"couldn't find local name "default" in the initial cluster configuration"#,
        ),
        (
            "--initial-cluster default",
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ",
        ),
        (
            "--initial-cluster default=bad",
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: bad",
        ),
        ("--initial-cluster=", r#"couldn't find local name "default" in the initial cluster configuration"#),
        ("--name=", r#"couldn't find local name "" in the initial cluster configuration"#),
        (
            "--initial-cluster default=http://localhost:2381",
            r#"--initial-cluster has default=http://localhost:2381 but missing from --initial-advertise-peer-urls=http://localhost:2380 (resolved urls: "http://localhost:2380" != "http://localhost:2381")"#,
        ),
        (
            "--initial-cluster default=http://127.0.0.1:2380",
            r#"--initial-cluster has default=http://127.0.0.1:2380 but missing from --initial-advertise-peer-urls=http://localhost:2380 (resolved urls: "http://localhost:2380" != "http://127.0.0.1:2380")"#,
        ),
        (
            "--initial-advertise-peer-urls http://localhost:2381",
            r#"--initial-cluster has default=http://localhost:2380 but missing from --initial-advertise-peer-urls=http://localhost:2381 (resolved urls: "http://localhost:2381" != "http://localhost:2380")"#,
        ),
        (
            "--initial-cluster default=http://localhost:2380,default=http://127.0.0.1:2381",
            r#"--initial-cluster has default=http://127.0.0.1:2381 but missing from --initial-advertise-peer-urls=http://localhost:2380 (len(["http://localhost:2380"]) != len(["http://127.0.0.1:2381" "http://localhost:2380"]))"#,
        ),
        (
            "--initial-cluster default=http://localhost:2380,b=http://localhost:2380",
            "initial cluster b=http://localhost:2380,default=http://localhost:2380 has duplicate url",
        ),
    ] {
        assert_eq!(initial_members(&config(line)), Err(text.to_owned()), "{line}");
    }
    let other = initial_members(&config("--initial-cluster-token t")).expect("a valid configuration");
    assert_ne!(other[0].id.0, 10276657743932975437);
}

#[test]
fn environment_variables() {
    let environment =
        [("ETCD_NAME", "x"), ("ETCD_PRE_VOTE", "false"), ("ETCD_V", "1"), ("PATH", "/bin"), ("ETCD_DATA_DIR", "")];
    let Ok(Command::Serve { config, notices }) = parse(&[], &pairs(&environment)) else { panic!("good") };
    assert_eq!((config.name.as_str(), config.cluster.pre_vote), ("x", false));
    let said: Vec<(Level, &str, &LogValue)> =
        notices.iter().map(|notice| (notice.level, notice.message.as_str(), &notice.fields[0].1)).collect();
    let used = "recognized and used environment variable";
    assert_eq!(
        said,
        [
            (Level::Info, used, &LogValue::text("ETCD_NAME")),
            (Level::Info, used, &LogValue::text("ETCD_PRE_VOTE")),
            (Level::Info, used, &LogValue::text("ETCD_V")),
            (Level::Warn, "unrecognized environment variable", &LogValue::text("ETCD_DATA_DIR")),
            (Level::Warn, "'data-dir' was empty; using default", &LogValue::text("x.etcd")),
        ]
    );
    for (line, environment, text) in [
        ("", ("ETCD_HEARTBEAT_INTERVAL", "abc"), r#"1: invalid value "abc" for ETCD_HEARTBEAT_INTERVAL: parse error"#),
        (
            "",
            ("ETCD_INITIAL_CLUSTER_STATE", "foo"),
            r#"1: invalid value "foo" for ETCD_INITIAL_CLUSTER_STATE: invalid value"#,
        ),
        (
            "",
            ("ETCD_LISTEN_CLIENT_URLS", "http://127.0.0.1:2379"),
            "1: --advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        // A variable that conflicts with a flag is fatal even if it is empty or has the same value.
        (
            "--name bar",
            ("ETCD_NAME", "bar"),
            r#"fatal: conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag)) [("environment-variable", Text("ETCD_NAME"))]"#,
        ),
        (
            "--name bar",
            ("ETCD_NAME", ""),
            r#"fatal: conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag)) [("environment-variable", Text("ETCD_NAME"))]"#,
        ),
    ] {
        assert_eq!(failure_of(&words(line), &[environment]), text, "{line} {environment:?}");
    }
}

#[test]
fn notices_are_logged_as_in_etcd() {
    let messages = |arguments: &str, environment: &[(&str, &str)]| -> Vec<String> {
        match parse(&words(arguments), &pairs(environment)) {
            Ok(Command::Serve { notices, .. }) => notices.into_iter().map(|notice| notice.message).collect(),
            other => panic!("{other:?}"),
        }
    };
    let quiet = "--name a --data-dir d";
    assert!(messages(quiet, &[]).is_empty());
    assert_eq!(messages(quiet, &[("ETCD_VERSION", "1")]), ["cannot set special environment variable"]);
    assert_eq!(messages(quiet, &[("ETCD_FOO", "bar")]), ["unrecognized environment variable"]);
    assert_eq!(
        messages(&format!("{quiet} --max-snapshots 3 --v2-deprecation gone"), &[]),
        [
            "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
            "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring \
             user input."
        ]
    );
    assert!(
        messages(&format!("{quiet} --feature-gates LeaseCheckpoint=true"), &[])[0]
            .starts_with("feature gate LeaseCheckpoint is on")
    );
    assert!(messages("--data-dir d", &[])[0].starts_with("the default name is in use"));
}

#[test]
fn log_settings() {
    let log = config("--log-level WARN --log-format console --log-outputs stdout,/tmp/x,stderr").log;
    assert_eq!((log.level, log.format), (Level::Warn, LogFormat::Console));
    assert_eq!(log.outputs, [LogOutput::File("/tmp/x".into()), LogOutput::Stderr, LogOutput::Stdout]);
    assert_eq!(config("").log.format, LogFormat::Automatic);
    assert_eq!(config("--log-format json").log.format, LogFormat::Json);
    // A later error is reported in the configured log format.
    let Err(Failure::Refused { log, .. }) = parse(&words("--heartbeat-interval 0 --log-format console"), &[]) else {
        panic!("refused")
    };
    assert_eq!(log.format, LogFormat::Console);
}

#[test]
fn log_rotation() {
    let rotation = |json: &str| {
        let arguments = ["--enable-log-rotation", "--log-outputs=stderr,/tmp/x", "--log-rotation-config-json", json];
        let arguments: Vec<String> = arguments.map(str::to_owned).to_vec();
        match parse(&arguments, &[]) {
            Ok(Command::Serve { config, .. }) => Ok(config.log.rotation.expect("rotation is on")),
            Err(Failure::Refused { message, .. }) => Err(message),
            other => panic!("{json}: {other:?}"),
        }
    };
    assert_eq!(config("--enable-log-rotation --log-outputs /tmp/x").log.rotation, Some(Rotation::default()));
    assert_eq!(config("--log-outputs /tmp/x").log.rotation, None);
    for default in ["{}", "null", r#"{"maxsize": 0, "maxage": null, "other": [1], "filename": "x"}"#] {
        assert_eq!(rotation(default), Ok(Rotation::default()), "{default}");
    }
    let all = r#"{"MaxSize": 1, "maxage": 2, "maxbackups": 3, "localtime": true, "compress": true}"#;
    let expected =
        Rotation { file_megabytes_max: 1, age_days_max: 2, backups_max: 3, local_time: true, compress: true };
    assert_eq!(rotation(all), Ok(expected));
    let field = "invalid log rotation config: json: cannot unmarshal";
    for (json, error) in [
        (r#"{"maxsize""#, "improperly formatted log rotation config: unexpected end of JSON input".to_owned()),
        ("[]", format!("{field} array into Go value of type embed.logRotationConfig")),
        (
            r#"{"maxsize": 1.5}"#,
            format!("{field} number 1.5 into Go struct field logRotationConfig.Logger.maxsize of type int"),
        ),
        (
            r#"{"compress": "x"}"#,
            format!("{field} string into Go struct field logRotationConfig.Logger.compress of type bool"),
        ),
        (r#"{"maxsize": -1}"#, "invalid log rotation config: maxsize must not be negative".to_owned()),
    ] {
        assert_eq!(rotation(json), Err(error), "{json}");
    }
    for outputs in ["stderr", "default", "/a,/b"] {
        assert_eq!(
            failure_of(&words(&format!("--enable-log-rotation --log-outputs {outputs}")), &[]),
            "1: --log-outputs requires a single file path when --log-rotate-config-json is defined"
        );
    }
    for (line, warning) in [
        ("--log-rotation-config-json {}", "--log-rotation-config-json has no effect without"),
        ("--enable-log-rotation --log-outputs stdout,stderr", "--enable-log-rotation has no effect"),
    ] {
        let Ok(Command::Serve { notices, .. }) = parse(&words(line), &[]) else { panic!("{line}") };
        assert!(notices.iter().any(|notice| notice.message.starts_with(warning)), "{notices:?}");
    }
}

#[test]
fn version_and_help() {
    assert!(matches!(parse(&words("--version --heartbeat-interval 0"), &[]), Ok(Command::Version)));
    for line in ["--help", "-h", "-h --foo"] {
        assert!(matches!(parse(&words(line), &[]), Ok(Command::Help)), "{line}");
    }
    let version = version_text();
    let lines: Vec<&str> = version.lines().collect();
    assert_eq!(lines[0], "etcd Version: 3.7.5");
    assert!(lines[1].starts_with("Kvorum Version: "));
    let help = flags_text();
    for flag in FLAGS.iter().filter(|flag| flag.group != flags::Group::Hidden) {
        assert!(help.contains(&format!("  --{} ", flag.name)), "{}", flag.name);
    }
}

/// No command line may cause a panic.
#[test]
fn unusual_arguments_never_panic() {
    let pieces = [
        "--",
        "-",
        "=",
        "name",
        "http://[::1",
        "]:1",
        "a=",
        ",",
        "\u{0}",
        "ü",
        "--initial-cluster",
        "%zz",
        "-1",
        "--feature-gates=",
    ];
    for first in pieces {
        for second in pieces {
            for prefix in ["", "--initial-cluster=", "--listen-client-urls="] {
                let _outcome = parse(&[format!("{prefix}{first}{second}"), second.to_owned()], &[]);
            }
        }
    }
}

/// Covers every TLS flag through its environment variable.
#[test]
fn tls_can_be_configured_by_environment_variables() {
    let environment = [
        ("ETCD_CERT_FILE", "c"),
        ("ETCD_KEY_FILE", "k"),
        ("ETCD_CLIENT_CERT_FILE", "cc"),
        ("ETCD_CLIENT_KEY_FILE", "ck"),
        ("ETCD_CLIENT_CERT_AUTH", "true"),
        ("ETCD_TRUSTED_CA_FILE", "ca"),
        ("ETCD_CLIENT_CRL_FILE", "crl"),
        ("ETCD_CLIENT_CERT_ALLOWED_HOSTNAME", "b,a"),
        ("ETCD_PEER_CERT_FILE", "pc"),
        ("ETCD_PEER_KEY_FILE", "pk"),
        ("ETCD_PEER_CLIENT_CERT_FILE", "pcc"),
        ("ETCD_PEER_CLIENT_KEY_FILE", "pck"),
        ("ETCD_PEER_CLIENT_CERT_AUTH", "true"),
        ("ETCD_PEER_TRUSTED_CA_FILE", "pca"),
        ("ETCD_PEER_CRL_FILE", "pcrl"),
        ("ETCD_PEER_CERT_ALLOWED_CN", "x"),
        ("ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION", "true"),
        ("ETCD_AUTO_TLS", "true"),
        ("ETCD_PEER_AUTO_TLS", "true"),
        ("ETCD_SELF_SIGNED_CERT_VALIDITY", "3"),
        ("ETCD_CIPHER_SUITES", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"),
        ("ETCD_TLS_MIN_VERSION", "TLS1.2"),
        ("ETCD_TLS_MAX_VERSION", "TLS1.3"),
        ("ETCD_LISTEN_METRICS_URLS", "https://127.0.0.1:1"),
    ];
    let Ok(Command::Serve { config, .. }) = parse(&[], &pairs(&environment)) else { panic!("refused") };
    let file = |name: &str| Some(PathBuf::from(name));
    let versions = Versions {
        min: Some(TlsVersion::Tls12),
        max: Some(TlsVersion::Tls13),
        cipher_suites: vec!["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256".to_owned()],
    };
    let clients = TlsOptions {
        cert_file: file("c"),
        key_file: file("k"),
        client_cert_file: file("cc"),
        client_key_file: file("ck"),
        trusted_ca_file: file("ca"),
        client_cert_auth: true,
        crl_file: file("crl"),
        allowed_hostnames: vec!["a".to_owned(), "b".to_owned()],
        versions: versions.clone(),
        ..TlsOptions::default()
    };
    let peers = TlsOptions {
        cert_file: file("pc"),
        key_file: file("pk"),
        client_cert_file: file("pcc"),
        client_key_file: file("pck"),
        trusted_ca_file: file("pca"),
        client_cert_auth: true,
        crl_file: file("pcrl"),
        allowed_cns: vec!["x".to_owned()],
        skip_client_san_verification: true,
        versions,
        ..TlsOptions::default()
    };
    assert_eq!((config.listen.client_tls, config.listen.peer_tls), (clients, peers));
    assert!(
        config.listen.client_auto_tls
            && config.listen.peer_auto_tls
            && config.listen.self_signed_cert_validity_years == 3
    );
    assert_eq!(config.listen.listen_metrics_urls[0].as_str(), "https://127.0.0.1:1");
}
