//! What runs out or expires, and the incidents of the last hour, in the metrics, the log and the diagnosis of real
//! processes.

use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use kvorum_api::etcdserverpb as pb;
use kvorum_client::{Client, Config, Tls};
use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::client::put;
use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS};
use kvorum_testkit::slow_disk::SlowDisk;
use kvorum_testkit::wait::{until, until_value};
use kvorum_testkit::{Folder, run, tools};

const WARNING: f64 = 2.0;
const CRITICAL: f64 = 3.0;

/// A member with a port for metrics.
struct Watched {
    member: Member,
    metrics: String,
}

impl Watched {
    fn prepare(folder: Folder, flags: &[&str]) -> Self {
        let metrics = free_address().to_string();
        let flag = format!("--listen-metrics-urls=http://{metrics}");
        Self { member: Member::prepare_in(folder, &server(), &[flags, &[&flag]].concat()), metrics }
    }

    fn start(mut self) -> Self {
        self.member.restart().expect("the member starts");
        self
    }

    /// Starts the member after a script, which runs in its folder.
    fn start_after(mut self, shell: &[&str], script: &str) -> Self {
        let script = format!("cd '{}' && {script} && exec \"$0\" \"$@\"", self.member.folder().path().display());
        let server = server().to_string_lossy().into_owned();
        self.member.set_program(Path::new(shell[0]), &[&shell[1..], &["-c", &script, &server]].concat());
        self.start()
    }

    fn metric(&self, series: &str) -> Option<f64> {
        kvorum_testkit::http::metric(&self.metrics, series)
    }

    fn reserve(&self, metric: &str, kind: &str, name: &str) -> Option<f64> {
        self.metric(&format!("kvorum_reserve_{metric}{{kind=\"{kind}\",name=\"{name}\"}}"))
    }

    async fn until_severity(&self, kind: &str, name: &str, severity: f64) {
        until(&format!("{kind} of {name} has severity {severity}"), async || {
            match self.reserve("severity", kind, name) {
                found if found == Some(severity) => Ok(()),
                found => Err(format!("{found:?}")),
            }
        })
        .await;
    }

    fn incidents(&self, kind: &str) -> f64 {
        self.metric(&format!("kvorum_recent_incidents{{kind=\"{kind}\"}}")).expect("every kind has a series")
    }

    /// Expects a finding with this cause and these words.
    async fn assert_diagnosed(&self, cause: &str, words: &str) {
        let client = Client::connect(self.member.url()).await.expect("the member serves");
        let findings = client.diagnostics().diagnose().await.expect("a diagnosis").findings;
        assert!(findings.iter().any(|found| found.cause == cause && found.summary.contains(words)), "{findings:#?}");
    }
}

fn server() -> PathBuf {
    tools::server_under_test()
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_fills_is_reported_before_the_member_stops() {
    run(async {
        let folder = Folder::new();
        let mut probe = Command::new("unshare");
        probe.args(["--mount", "mount", "-t", "tmpfs", "none"]).arg(folder.path());
        let Some(_) = tools::or_skip(tools::run(&mut probe).map_err(|error| format!("mounting needs root: {error}")))
        else {
            return;
        };
        let mount = "mkdir data wal && mount -t tmpfs -o size=40m,nr_inodes=100 none data && mount -t tmpfs -o \
            size=100m none wal";
        let watched = Watched::prepare(folder, &["--wal-dir=wal"]).start_after(&["unshare", "--mount", "sh"], mount);
        for (kind, name, severity) in
            [("disk-space", "--data-dir", 0.0), ("disk-space", "--wal-dir", 0.0), ("disk-for-quota", "--data-dir", 1.0)]
        {
            assert_eq!(watched.reserve("severity", kind, name), Some(severity), "{kind} {name}");
        }
        let inside =
            |name: &str| format!("/proc/{}/root{}", watched.member.process_id(), watched.member.folder().file(name));
        std::fs::write(inside("wal/other"), vec![1; 50 << 20]).expect("it fits");
        (0..).take_while(|number| std::fs::write(inside(&format!("data/{number}")), "").is_ok()).for_each(drop);
        watched.until_severity("disk-space", "--wal-dir", WARNING).await;
        watched.until_severity("inodes", "--data-dir", CRITICAL).await;
        watched
            .member
            .until_logged("this member is running out of disk space (--wal-dir, wal): 52 MB of 105 MB are left")
            .await;
        watched.assert_diagnosed("disk-nearly-full", "default is running out of disk space (--wal-dir").await;
        std::fs::remove_file(inside("wal/other")).expect("it exists");
        watched.until_severity("disk-space", "--wal-dir", 0.0).await;
        assert_eq!(watched.incidents("shortage"), 1.0);
    });
}

#[test]
fn connections_are_reported_before_their_limit() {
    run(async {
        let watched =
            Watched::prepare(Folder::new(), &["--connection-threads=2"]).start_after(&["sh"], "ulimit -n 283");
        assert_eq!(watched.reserve("limit", "connections", "client port"), Some(100.0));
        assert_eq!(watched.reserve("limit", "descriptors", "ulimit -n"), Some(283.0));
        let connect = |url: &str| {
            let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("the port is open");
            stream.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("a request is sent");
            stream
        };
        let open: Vec<TcpStream> = (0..85).map(|_| connect(watched.member.url())).collect();
        watched.until_severity("connections", "client port", WARNING).await;
        watched.member.until_logged("too-many-connections").await;
        drop(open);
        watched.until_severity("connections", "client port", 0.0).await;
    });
}

/// A self-signed certificate for 127.0.0.1 that was issued a year ago, as `name.crt` and `name.key`. Returns the
/// former.
fn ending(folder: &Path, name: &str, hours: u64) -> String {
    let mut parameters = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
    parameters.distinguished_name.push(rcgen::DnType::CommonName, name);
    parameters.not_before = (SystemTime::now() - Duration::from_secs(365 * 24 * 3600)).into();
    parameters.not_after = (SystemTime::now() + Duration::from_secs(hours * 3600)).into();
    let key = rcgen::KeyPair::generate().expect("a key");
    let certificate = parameters.self_signed(&key).expect("a certificate").pem();
    write(folder, &format!("{name}.key"), key.serialize_pem());
    write(folder, &format!("{name}.crt"), &certificate);
    certificate
}

#[test]
fn certificates_are_reported_until_they_are_replaced() {
    run(async {
        let folder = Folder::new();
        let authority = Authority::new("authority");
        let lasting = authority.issue(CertificateSpec { names: &["127.0.0.1"], ..CertificateSpec::default() });
        write_pair(folder.path(), "server", &lasting);
        ending(folder.path(), "peer", 240);
        // Nobody uses the second one.
        let trusted = [authority.pem(), &ending(folder.path(), "old", 1), &ending(folder.path(), "app", 48)].concat();
        write(folder.path(), "ca.crt", trusted);
        write(folder.path(), "revoked", authority.revoke_until(&[], 2021).1);
        let files = [
            ("cert", "server.crt"),
            ("key", "server.key"),
            ("trusted-ca", "ca.crt"),
            ("client-crl", "revoked"),
            ("peer-cert", "peer.crt"),
            ("peer-key", "peer.key"),
        ];
        let flags = files.map(|(flag, name)| format!("--{flag}-file={}", folder.file(name)));
        let watched = Watched::prepare(folder, &flags.each_ref().map(String::as_str)).start();
        let folder = watched.member.folder();
        for (kind, name, severity) in [
            ("certificate", "--cert-file", 0.0),
            ("certificate", "--trusted-ca-file", 0.0),
            ("certificate", "--peer-cert-file", WARNING),
            ("revocation-list", "--client-crl-file", WARNING),
        ] {
            assert_eq!(watched.reserve("severity", kind, name), Some(severity), "{name}");
        }
        let left = watched.reserve("seconds_left", "certificate", "--peer-cert-file").expect("a series");
        assert!((239.0..=240.0).contains(&(left / 3600.0)), "{left}");
        watched.member.until_logged("peer.crt (--peer-cert-file), which expires in 10 days").await;

        let read = |name: &str| std::fs::read(folder.join(name)).expect("readable");
        let tls = Tls::new().ca_pem(authority.pem()).identity_pem(read("app.crt"), read("app.key"));
        let client = Client::connect_with(Config::new(watched.member.url()).tls(tls).expect("usable"))
            .await
            .expect("the member serves");
        client.put("a", "1").await.expect("the certificate is still valid");
        let mut plain =
            TcpStream::connect(watched.member.url().trim_start_matches("https://")).expect("the port is open");
        plain.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("it is sent");
        write(folder.path(), "peer.crt", &lasting.certificate);
        watched.until_severity("client-certificate", "client port", WARNING).await;
        watched.until_severity("certificate", "--trusted-ca-file", WARNING).await;
        watched.until_severity("tls-files", "peers", CRITICAL).await;
        until_value("the refusal is an incident", || watched.incidents("client-tls"), |count| *count == 1.0).await;
        write(folder.path(), "peer.key", &lasting.key);
        watched.until_severity("certificate", "--peer-cert-file", 0.0).await;
        assert_eq!(watched.reserve("severity", "tls-files", "peers"), None);
    });
}

#[test]
fn incidents_outlast_restarts() {
    run(async {
        let mut watched = Watched::prepare(Folder::new(), &["--max-request-bytes=1000"]).start();
        let client = watched.member.client();
        client.try_put(put("a", [0; 2000])).await.expect_err("too large");
        let alarm = pb::AlarmRequest { action: 1, member_id: 0, alarm: pb::AlarmType::Nospace.into() };
        client.maintenance().alarm(alarm).await.expect("the alarm is raised");
        until_value(
            "both are incidents",
            || ["large-requests", "alarm"].map(|kind| watched.incidents(kind)),
            |counts| *counts == [1.0; 2],
        )
        .await;
        client.maintenance().alarm(pb::AlarmRequest { action: 2, ..alarm }).await.expect("the alarm is disarmed");
        watched.member.stop();
        watched = watched.start();
        assert_eq!(["large-requests", "restart", "crash"].map(|kind| watched.incidents(kind)), [1.0, 1.0, 0.0]);
        for severity in [1.0, 1.0, WARNING] {
            watched.member.kill();
            watched = watched.start();
            assert_eq!(watched.metric("kvorum_recent_incidents_severity{kind=\"crash\"}"), Some(severity));
        }
        watched.member.until_logged("the last run of this member ended without a clean stop").await;
    });
}

#[test]
fn a_fatal_error_is_remembered() {
    run(async {
        // With the signal ignored, a write beyond the limit fails.
        let mut watched = Watched::prepare(Folder::new(), &[]).start_after(&["sh"], "trap '' XFSZ && ulimit -f 4096");
        assert_eq!(watched.reserve("severity", "database-file", "ulimit -f"), Some(0.0));
        while watched.member.client().try_put(put("a", vec![1; 500_000])).await.is_ok() {}
        assert_eq!(watched.member.wait(), Ok(Some(1)));
        watched = watched.start_after(&["sh"], "true");
        assert_eq!(["failure", "restart", "crash"].map(|kind| watched.incidents(kind)), [1.0, 0.0, 0.0]);
        watched.assert_diagnosed("recent-failure", "/data/member/").await;
    });
}

#[test]
#[ignore = "needs Linux 5.19"]
fn a_stalled_disk_is_noted_while_it_lasts() {
    run(async {
        let Some(disk) = tools::or_skip(SlowDisk::new()) else { return };
        let mut watched = Watched::prepare(Folder::new(), &[]);
        watched.member.set_disk(&disk);
        watched = watched.start();
        disk.stall(".wal");
        let client = watched.member.client();
        tokio::spawn(async move { client.try_put(put("a", "1")).await });
        until_value("the stall is an incident", || watched.incidents("disk-stall"), |count| *count >= 1.0).await;
        disk.resume();
        until_value(
            "the stall has a severity",
            || watched.metric("kvorum_recent_incidents_severity{kind=\"disk-stall\"}"),
            |severity| *severity >= Some(1.0),
        )
        .await;
    });
}

#[test]
fn a_time_without_leader_is_noted() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&Program::new("m", &server()); 2], &[QUICK_ELECTIONS]).await;
        let member = cluster.members.remove(0);
        let watched = Watched { metrics: member.url().trim_start_matches("http://").to_owned(), member };
        cluster.members[0].kill();
        until_value("the lack of a leader is an incident", || watched.incidents("no-leader"), |count| *count >= 1.0)
            .await;
    });
}

#[test]
fn handovers_are_no_incidents() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&Program::new("m", &server()); 3], &[QUICK_ELECTIONS]).await;
        for _ in 0..6 {
            cluster.move_leader((cluster.leader().await + 1) % 3).await;
        }
        let mut killed = cluster.members.remove(cluster.leader().await);
        killed.kill();
        let member = cluster.members.remove(0);
        let watched = Watched { metrics: member.url().trim_start_matches("http://").to_owned(), member };
        until_value("the election is an incident", || watched.incidents("leader-change"), |count| *count >= 1.0).await;
        // A busy machine may add elections, to both numbers.
        let incidents = watched.incidents("leader-change");
        let seen = watched.metric("etcd_server_leader_changes_seen_total").expect("a counter");
        assert!(seen - incidents > 4.0, "{incidents} incidents after {seen} leaders");
    });
}

#[test]
fn a_member_that_became_a_cluster_of_its_own_says_that_others_call_it() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&Program::new("m", &server()); 3], &[QUICK_ELECTIONS]).await;
        let mut member = cluster.members.remove(2);
        member.kill();
        std::fs::remove_dir_all(member.folder().join("data")).expect("it exists");
        // With the name or the id that the cluster knows, the member would not start.
        member.name = "another".to_owned();
        member.set_flags(vec!["--initial-cluster-token=another".to_owned()]);
        member.set_initial_cluster(format!("{}={}", member.name, member.peer_url()), false);
        let watched = Watched { metrics: member.url().trim_start_matches("http://").to_owned(), member }.start();
        until_value("the stranger is an incident", || watched.incidents("stranger"), |count| *count >= 1.0).await;
        watched.assert_diagnosed("recent-strangers", "of another cluster").await;
    });
}
