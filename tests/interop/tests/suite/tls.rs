//! TLS between Kvorum and etcd's programs: clusters with members of both, and every `etcdctl` against Kvorum.

use std::process::Command;

use kvorum_interop::load;
use kvorum_testkit::Folder;
use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS};
use kvorum_testkit::tools;

const OPERATIONS: u64 = 200;

/// A folder with the authority's `ca.crt`, certificates and keys for members and for clients, and a pair from an
/// unknown authority.
fn folder() -> Folder {
    let folder = Folder::new();
    let authority = Authority::new("authority");
    let stranger = Authority::new("stranger");
    write(folder.path(), "ca.crt", authority.pem());
    let names = &["127.0.0.1", "localhost"];
    let member = CertificateSpec { common_name: "member", names, ..CertificateSpec::p521() };
    write_pair(folder.path(), "member", &authority.issue(member));
    write_pair(
        folder.path(),
        "client",
        &authority.issue(CertificateSpec { common_name: "client", ..CertificateSpec::default() }),
    );
    write_pair(folder.path(), "stranger", &stranger.issue(CertificateSpec { names, ..CertificateSpec::default() }));
    folder
}

/// Replaces `@` with the folder's path.
fn flags(folder: &Folder, flags: &[&str]) -> Vec<String> {
    flags.iter().map(|flag| flag.replace('@', &folder.path().display().to_string())).collect()
}

fn programs() -> Option<(Program, Program)> {
    let kvorum = Program::new("kvorum", &tools::server_under_test());
    Some((kvorum, Program::new("etcd", &tools::or_skip(tools::etcd())?)))
}

/// Makes every member the leader once while it serves load, then compares the members' data.
async fn work(cluster: &Cluster, seed: u64) {
    for index in 0..cluster.members.len() {
        cluster.move_leader(index).await;
        load::run(&cluster.urls(), seed + index as u64, OPERATIONS).await;
    }
    cluster.agree().await;
}

#[tokio::test]
async fn kvorum_and_etcd_members_require_each_others_certificates() {
    let Some((kvorum, etcd)) = programs() else { return };
    let folder = folder();
    let flags = flags(
        &folder,
        &[
            "--peer-cert-file=@/member.crt",
            "--peer-key-file=@/member.key",
            "--peer-trusted-ca-file=@/ca.crt",
            "--peer-client-cert-auth",
            "--peer-cert-allowed-cn=member",
            "--strict-reconfig-check=false",
            QUICK_ELECTIONS,
        ],
    );
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let mut cluster = Cluster::bootstrap(&[&etcd, &kvorum, &kvorum], &flags).await;
    work(&cluster, 1).await;
    let joined = cluster.join(&etcd, true, 1).await;
    cluster.promote(joined, 1).await;
    cluster.agree().await;
}

/// Each member presents its own self-signed certificate, on curve P-521.
#[tokio::test]
async fn kvorum_and_etcd_members_with_peer_auto_tls() {
    let Some((kvorum, etcd)) = programs() else { return };
    let cluster = Cluster::bootstrap(&[&etcd, &kvorum], &["--peer-auto-tls", QUICK_ELECTIONS]).await;
    work(&cluster, 10).await;
}

#[test]
fn every_etcdctl_works_over_tls_and_is_refused_without_a_certificate() {
    let Some(tools_found) = tools::or_skip(tools::all_etcdctl()) else { return };
    let server = tools::server_under_test();
    let folder = folder();
    let port = kvorum_testkit::ports::free_port();
    let url = format!("https://127.0.0.1:{port}");
    let listen = [format!("--listen-client-urls={url}"), format!("--advertise-client-urls={url}")];
    let mut arguments = flags(
        &folder,
        &["--cert-file=@/member.crt", "--key-file=@/member.key", "--trusted-ca-file=@/ca.crt", "--client-cert-auth"],
    );
    // If a flag is given twice, the last one counts.
    arguments.extend(listen);
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let _member = Member::start(&server, &arguments).expect("the server must start");
    for tool in &tools_found {
        let run = |identity: &[&str], arguments: &[&str]| {
            let mut command = Command::new(tool);
            command.env("ETCDCTL_API", "3").arg(format!("--endpoints={url}"));
            command.args(["--dial-timeout=2s", "--command-timeout=2s"]);
            command.args(flags(&folder, identity)).args(arguments);
            tools::run(&mut command)
        };
        let known = ["--cacert=@/ca.crt", "--cert=@/client.crt", "--key=@/client.key"];
        assert_eq!(run(&known, &["put", "a", "b"]).as_deref(), Ok("OK\n"), "{}", tool.display());
        assert_eq!(run(&known, &["get", "a"]).as_deref(), Ok("a\nb\n"));
        for arguments in [&["endpoint", "status"][..], &["endpoint", "health"], &["member", "list"]] {
            run(&known, arguments).expect("the command must succeed");
        }
        for refused in [
            &["--cacert=@/ca.crt"][..],
            &["--insecure-skip-tls-verify", "--cert=@/stranger.crt", "--key=@/stranger.key"],
            &["--cacert=@/stranger.crt", "--cert=@/client.crt", "--key=@/client.key"],
        ] {
            run(refused, &["get", "a"]).expect_err("refused");
        }
    }
}
