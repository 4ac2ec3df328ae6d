//! Flags, variables and configuration files as people write them for etcd, and `kvorum --check` beside a running etcd.

mod check;

use std::path::{Path, PathBuf};

use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::process::{Member, Proxy};
use kvorum_testkit::tools;
use kvorum_testkit::wait::soon;
use serde_json::Value;

fn programs() -> Vec<PathBuf> {
    std::iter::once(tools::server_under_test()).chain(tools::or_skip(tools::etcd())).collect()
}

/// Starts a member with a file that has its addresses and then `text`, in which `@` is the member's folder.
fn start_with_file(mut member: Member, text: &str, encode: fn(&str) -> Vec<u8>) -> Result<Member, String> {
    let client = member.url();
    let peer = member.peer_url();
    let text = format!(
        "name: m\nlisten-client-urls: {client}\nadvertise-client-urls: {client}\nlisten-peer-urls: {peer}\n\
         initial-advertise-peer-urls: {peer}\n{}",
        text.replace('@', &member.folder().path().display().to_string())
    );
    let file = write(member.folder().path(), "etcd.yml", encode(&text));
    member.set_flags(vec![format!("--config-file={}", file.display())]);
    member.restart().map(|_| member)
}

fn utf8(text: &str) -> Vec<u8> {
    text.into()
}

/// As Windows PowerShell writes it.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// The last line with this message.
fn logged(member: &Member, message: &str) -> Value {
    let log = member.log();
    let mut lines = log.lines().rev().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.find(|line| line["msg"] == message).unwrap_or_else(|| panic!("no line {message:?} in\n{log}"))
}

const EDITED_BY_HAND: &str = r#"
Data-Dir: '@/kept'#the old place
snapshot-count: 7
snapshot-count: 5000.0
quota-backend-bytes: 8.589934592e+09
MAX-WALS: 3
max-wals: 4
max-learners: 010
x-times: &times {heartbeat-interval: !!int "50", election-timeout: 5_00}
<<: *times
cors: "http://a:1,
http://b:2"
log-outputs: [
stderr
]
log-format: ''
initial-cluster-state: ''
pre-vote: off
max-concurrent-streams: 0
grpc-keepalive-interval: -1
backend-batch-limit: -1
feature-gates: InitialCorruptCheck=true
socket-options: {Reuse-Port: yes, other: 1}
log-output: default
enable-v2: "true"
experimental-watch-progress-notify-interval: 5s
experimental-enable-lease-checkpoint-persist: true
experimental-max-learners: 2
v2-deprecation: not-yet
client-cert-auth: false
---
name: ignored
---
"#;

/// Both programs read the same settings from a file, and log them in the same lines.
#[tokio::test]
async fn a_file_means_the_same_as_in_etcd() {
    for (program, encode) in programs().iter().flat_map(|program| [utf8, utf16].map(|encode| (program, encode))) {
        let member = start_with_file(Member::prepare(program, &[]), EDITED_BY_HAND, encode).expect("it starts");
        soon(member.client().put("a", b"1")).await;
        assert!(member.folder().join("kept/member/wal").is_dir());
        let settings = logged(&member, "starting an etcd server");
        let expected = serde_json::json!({
            "name": "m", "data-dir": member.folder().file("kept"), "wal-dir": "", "member-initialized": false,
            "snapshot-count": 5000, "quota-backend-bytes": 8_589_934_592_u64, "max-wals": 4, "max-learners": 8,
            "heartbeat-interval": "50ms", "election-timeout": "500ms", "cors": ["http://a:1", "http://b:2"],
            "initial-cluster-state": "new", "pre-vote": false, "feature-gates": "InitialCorruptCheck=true",
        });
        for (name, value) in expected.as_object().expect("an object") {
            assert_eq!(&settings[name], value, "{}: {name}", program.display());
        }
        assert_eq!(logged(&member, "enabled backend quota")["quota-size"], "8.6 GB");
        assert_eq!(logged(&member, "configuring socket options")["reuse-port"], true);
    }
}

#[test]
fn the_lines_with_the_settings_have_all_fields_of_etcd() {
    let programs = programs();
    let [kvorum, etcd] = &programs[..] else { return };
    // The defaults of `--cors` differ on purpose.
    let flags =
        ["--auto-compaction-mode=revision", "--auto-compaction-retention=1000", "--host-whitelist=b,a", "--cors=*"];
    let mut member = Member::prepare(etcd, &flags);
    let messages = [
        "Initialize and start etcd server",
        "configuring peer listeners",
        "configuring client listeners",
        "starting an etcd server",
        "enabled backend quota with default value",
        "now serving peer/client/metrics",
    ];
    // Nothing replaces the addresses between the two starts.
    member.set_initial_cluster(format!("default={}", member.peer_url()), false);
    let [theirs, ours] = [etcd, kvorum].map(|program| {
        member.set_program(program, &[]);
        member.restart().expect("the member starts");
        kvorum_testkit::run(member.until_logged("now serving"));
        member.stop();
        std::fs::remove_dir_all(member.folder().join("data")).expect("it had data");
        let lines = messages.map(|message| logged(&member, message));
        std::fs::remove_file(member.folder().join("log")).expect("it has a log");
        lines
    });
    let own = ["ts", "caller", "git-sha", "go-version", "max-cpu-set", "max-cpu-available"];
    for (theirs, ours) in theirs.iter().zip(&ours) {
        for (name, value) in
            theirs.as_object().expect("fields").iter().filter(|(name, _)| !own.contains(&name.as_str()))
        {
            assert_eq!(&ours[name], value, "{}: {name}", theirs["msg"]);
        }
    }
}

#[tokio::test]
async fn a_limit_of_zero_streams_is_no_limit() {
    for program in programs() {
        let member = Member::start(&program, &["--max-concurrent-streams=0"]).expect("the member starts");
        soon(member.client().put("a", b"1")).await;
        let proxy = Proxy::start(&program, "grpc-proxy", &[member.url()], &["--max-concurrent-streams=0"]);
        let proxy = proxy.expect("the proxy starts");
        assert_eq!(soon(proxy.client().get("a")).await.as_deref(), Some("1"));
    }
}

#[test]
fn only_a_first_start_reads_the_initial_cluster() {
    for program in programs() {
        let invalid = "--initial-cluster=default=127.0.0.1:2380";
        let mut member = Member::prepare(&program, &[invalid]);
        assert!(member.restart().is_err_and(|log| log.contains("error setting up initial cluster")));
        for flags in [vec![], vec![invalid.to_owned()]] {
            member.set_flags(flags);
            member.restart().expect("the member starts");
            member.stop();
        }
    }
}

/// Writes `ca.crt`, and a pair `member` for 127.0.0.1.
fn write_certificates(folder: &Path) -> Authority {
    let authority = Authority::new("authority");
    write(folder, "ca.crt", authority.pem());
    write_pair(folder, "member", &authority.issue(CertificateSpec { names: &["127.0.0.1"], ..Default::default() }));
    authority
}

/// Widely copied files have names in a TLS section that etcd ignores.
#[test]
fn a_tls_section_of_a_tutorial_demands_certificates_or_is_refused() {
    let start = |program: &Path, lines: &str| {
        let member = Member::prepare(program, &["--peer-cert-file=in-the-file"]);
        write_certificates(member.folder().path());
        let section = "data-dir: @/data\npeer-transport-security:\n  cert-file: @/member.crt\n  key-file: @/member.key";
        start_with_file(member, &format!("{section}\n{lines}"), utf8)
    };
    let leftovers = "  peer-client-cert-auth: true\n  ca-file: @/ca.crt\n";
    for program in programs() {
        let member = start(&program, &format!("{leftovers}  trusted-ca-file: @/ca.crt")).expect("the member starts");
        let tls = logged(&member, "starting with peer TLS");
        let authority = format!("trusted-ca = {}", member.folder().file("ca.crt"));
        assert!(tls["tls-info"].as_str().is_some_and(|text| text.contains(&authority)), "{tls}");
    }
    let refused = start(&tools::kvorum(), leftovers).expect_err("anybody could connect as a member");
    assert!(refused.contains("Set trusted-ca-file and client-cert-auth in the section peer-transport"), "{refused}");
}
