//! Tests of configuration files.

use super::*;

/// Parses a configuration file with this text.
pub(super) fn from_file(text: &str) -> Result<(Config, Vec<Notice>), String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), text).expect("the file can be written");
    let path = file.path().display().to_string();
    // etcd's other flags and variables are ignored.
    let arguments = words(&format!("--name ignored --config-file {path}"));
    match parse(&arguments, &pairs(&[("ETCD_MAX_WALS", "77")])) {
        Ok(Command::Serve { config, notices }) => Ok((*config, notices)),
        Err(Failure::Refused { message, .. }) => Err(message.replace(&path, "FILE")),
        other => panic!("{text}: {other:?}"),
    }
}

#[test]
fn a_configuration_file_replaces_flags() {
    let text = "
name: 'm1'
data-dir: /d
wal-dir:
snapshot-count: 5
listen-client-urls: https://127.0.0.1:1,https://127.0.0.1:2
advertise-client-urls: https://127.0.0.1:1
listen-peer-urls: https://127.0.0.1:3
initial-advertise-peer-urls: https://127.0.0.1:3
initial-cluster: m1=https://127.0.0.1:3
listen-metrics-urls: http://127.0.0.1:4
strict-reconfig-check: no
backend-batch-interval: 200000000 # nanoseconds
log-outputs: [stderr]
quota-backend-bytes: -1
no-such-setting: 'off'
client-transport-security:
  cert-file: c
  key-file: k
  client-cert-file:
  client-cert-auth: true
  trusted-ca-file: ca
  allowed-cn:
  - first
  - second
peer-transport-security:
  cert-file: pc
  key-file: pk
  trusted-ca-file: pca
  client-cert-file: pcc
  client-key-file: pck
  allowed-hostname: [a, b]
  skip-client-san-verification: true
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-max-version: 'TLS1.2'
socket-options: {reuse-port: true}
";
    let (config, notices) = from_file(text).expect("a valid configuration");
    let by_flags = "--name m1 --data-dir /d --snapshot-count 5 --listen-client-urls \
        https://127.0.0.1:1,https://127.0.0.1:2 --advertise-client-urls https://127.0.0.1:1 --listen-peer-urls \
        https://127.0.0.1:3 --initial-advertise-peer-urls https://127.0.0.1:3 --initial-cluster m1=https://127.0.0.1:3 \
        --listen-metrics-urls http://127.0.0.1:4 --strict-reconfig-check=false --backend-batch-interval 200ms \
        --log-outputs stderr --quota-backend-bytes -1 --cert-file c --key-file k --client-cert-auth --trusted-ca-file \
        ca --peer-cert-file pc --peer-key-file pk --peer-trusted-ca-file pca --peer-client-cert-file pcc \
        --peer-client-key-file pck --peer-cert-allowed-hostname a,b --peer-skip-client-san-verification \
        --cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384 --tls-max-version \
        TLS1.2 --socket-reuse-port";
    let mut expected = self::config(by_flags);
    expected.listen.client_tls.allowed_cns = vec!["first".to_owned(), "second".to_owned()];
    assert_eq!(config, expected);
    let messages: Vec<&str> = notices.iter().map(|notice| notice.message.as_str()).collect();
    assert!(messages.contains(&"ignored an unknown setting in the configuration file"), "{messages:?}");
    assert!(messages[1].starts_with("loaded server configuration, other configuration"), "{messages:?}");
    // With a configuration file, the advertised URLs keep their default.
    let (config, _) = from_file("listen-client-urls: http://127.0.0.1:1").expect("a valid configuration");
    assert_eq!(config.listen.advertise_client_urls[0].as_str(), "http://localhost:2379");
    let (json, _) =
        from_file(r#"{"name": "j", "peer-transport-security": {"auto-tls": true}}"#).expect("a valid configuration");
    assert!(json.name == "j" && json.listen.peer_auto_tls);
}

/// Every setting of etcd's sample file, each with the same kind of value, also those that no longer exist.
#[test]
fn a_file_like_the_sample_of_etcd_is_accepted() {
    let text = include_str!("every-setting.yml");
    let (config, notices) = from_file(text).expect("accepted");
    assert!(config.requests.enable_pprof && !config.cluster.strict_reconfig_check);
    assert_eq!(config.log.level, Level::Debug);
    assert!(notices.iter().all(|notice| notice.level <= Level::Warn), "{notices:?}");
}

#[test]
fn a_file_means_what_it_means_in_etcd() {
    for (text, flags) in [
        ("Data-Dir: d\nPEER-Transport-Security: {Auto-TLS: true}", "--data-dir d --peer-auto-tls"),
        ("name: a\nName: b\nWal-Dir: w\nwal-dir:", "--name a --wal-dir w"),
        ("socket-options: {reuse-port: true}\nsocket-options: {reuse-address: true}", "--socket-reuse-address"),
        ("log-outputs: []\ninitial-cluster-state: ''\nself-signed-cert-validity: 0\nv2-deprecation: not-yet", ""),
        ("snapshot-count: +5\nquota-backend-bytes: 1e3", "--snapshot-count 5 --quota-backend-bytes 1000"),
        ("discovery-srv: a\ninitial-cluster: default=http://localhost:2380", "--discovery-srv a"),
        ("discovery-srv-name: a", "--discovery-srv-name a --initial-cluster default=http://localhost:2380"),
        (
            "ClientTLSInfo: {CRLFile: a, CertFile: ''}\nPeerTLSInfo: {CRLFile: b}",
            "--client-crl-file a --peer-crl-file b",
        ),
        (
            "max-learners: 3\nexperimental-max-learners: 2\nlog-level: warn\ndebug: true",
            "--max-learners 3 --log-level warn",
        ),
        ("log-output: stdout\nexperimental-corrupt-check-time: 1h", "--log-outputs stdout --corrupt-check-time 1h"),
        (
            "experimental-max-learners: [x]\nenable-v2: 'true'\nproxy: {}\n\
             experimental-enable-lease-checkpoint-persist: on",
            "",
        ),
        (
            "experimental-enable-lease-checkpoint: yes\nfeature-gates: PriorityRequest=true",
            "--feature-gates LeaseCheckpoint=true,PriorityRequest=true",
        ),
    ] {
        assert_eq!(from_file(text).map(|(config, _)| config), Ok(config(flags)), "{text}");
    }
    let (config, _) = from_file("peer-transport-security: {allowed-cn: ['Doe, J']}").expect("a valid file");
    assert_eq!(config.listen.peer_tls.allowed_cns, ["Doe, J"]);
}

#[test]
fn what_does_not_count_in_a_file_causes_a_warning() {
    for (text, expected) in [
        ("max-wals: 1\nmax-wals: 2", "twice name=\"max-wals\" ignored-line=1 used-line=2"),
        ("max-wals: 1\nMax-Wals: 2", "twice name=\"max-wals\" ignored-line=2 used-line=1"),
        ("max-wals: 1\n---\nmax-wals: 2", "only its first YAML document is read line=3"),
        ("# nothing", "has no settings; using the defaults"),
        ("max_wals: 1", "line=1 advice=\"write max-wals\""),
        ("auto-tls: false", "TLS settings belong in client-transport-security or peer-transport-security\""),
        (
            "discovery-config: {client: {auth: {user: a}}}",
            "name=\"user\" line=1 advice=\"correct its name, or remove it\"",
        ),
    ] {
        let (_, notices) = from_file(text).expect("a valid file");
        let fields = notices[0].fields.iter().map(|(name, value)| format!(" {name}={}", value.to_json()));
        let shown = notices[0].message.clone() + &fields.collect::<String>();
        assert!(notices[0].level == Level::Warn && shown.ends_with(expected), "{text}: {shown}");
    }
    let (_, notices) = from_file("---\nname: a\ndata-dir: d\n---\n").expect("a valid file");
    assert!(notices.iter().all(|notice| notice.level == Level::Info), "{notices:?}");
}

#[test]
fn a_misplaced_tls_setting_is_refused_only_if_its_protection_is_missing() {
    let tls = "listen-client-urls: https://127.0.0.1:1\nclient-transport-security:\n  cert-file: c\n  key-file: k\n";
    for (lines, remedy) in [
        ("client-cert-auth: false\ntrusted-ca-file:", None),
        ("peer-client-cert-auth: true", Some("write client-cert-auth in the section peer-transport-security")),
        ("  comment: a\n  ca-file: ''", None),
        ("  ca-file: a\n  trusted-ca-file: a\nclient-cert-auth: true", None),
        ("  trusted-ca-file: a\n  crl-file: a\nClientTLSInfo: {CRLFile: a}", None),
        ("client-cert-auth: true", Some("Set trusted-ca-file and client-cert-auth in the section client-transport")),
        ("  client-cert-auht: true", Some("line 5 of the configuration file: client-cert-auht is not read")),
        ("  ca-file: a", Some("clients without a certificate would be accepted")),
        ("  trusted-ca-file: a\n  allowed-cns: [a]", Some("Set allowed-cn or allowed-hostname")),
        ("  trusted-ca-file: a\nclient-crl-file: a", Some("Set CRLFile in the section ClientTLSInfo")),
    ] {
        match (from_file(&format!("{tls}{lines}")), remedy) {
            (Ok(_), None) => {}
            (Err(message), Some(remedy)) if message.contains(remedy) => {}
            (other, _) => panic!("{lines}: {other:?}"),
        }
    }
}

#[test]
fn errors_in_a_configuration_file_mention_the_line() {
    for (text, expected) in [
        ("snapshot-count: '5'", "line 1: snapshot-count must be a whole number, without quotes or a unit"),
        ("snapshot-count: 5.5", "line 1: snapshot-count must be a whole number, without quotes or a unit"),
        (
            "backend-batch-interval: 100ms",
            "line 1: backend-batch-interval must be a whole number of nanoseconds: write 100000000 for 100ms",
        ),
        ("pre-vote: 1", "line 1: pre-vote must be true or false, without quotes"),
        ("cipher-suites: a", "line 1: cipher-suites must be a list, such as [a, b]"),
        ("cors:\n- a", "line 1: cors must be text, with commas between several values, not a list"),
        (
            "listen-client-urls: a",
            "line 1: invalid value \"a\" of listen-client-urls: URL scheme must be http, https, unix, or unixs: a",
        ),
        ("peer-transport-security: a", "line 1: peer-transport-security must be a section with settings of its own"),
        (
            "PeerTLSInfo: {InsecureSkipVerify: true}",
            "line 1: insecureskipverify is a field of etcd's Go code that Kvorum does not have; remove it, and use the \
             settings of peer-transport-security",
        ),
    ] {
        assert_eq!(from_file(text).err().as_deref(), Some(format!("FILE: {expected}").as_str()), "{text}");
    }
    // Settings from a file are checked like flags.
    let refused = from_file("tls-min-version: TLS1.3\ncipher-suites: [TLS_AES_128_GCM_SHA256]").err();
    assert_eq!(refused.as_deref(), Some("cipher suites cannot be configured when only TLS1.3 is enabled"));
    let missing = parse(&words("--config-file /none/file"), &[]).err();
    assert!(format!("{missing:?}").contains("/none/file: No such file"), "{missing:?}");
}
