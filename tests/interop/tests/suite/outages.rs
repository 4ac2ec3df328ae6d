//! A member that cannot serve looks dead to clients, but not to probes, operators and systemd.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::client::{put, watch_all};
use kvorum_testkit::frames::{PREFACE, SETTINGS, frame};
use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS, form_cluster};
use kvorum_testkit::slow_disk::{ALL_FILES, SlowDisk};
use kvorum_testkit::wait::{LONG, in_time, run, until, until_value};
use kvorum_testkit::{Client, Folder, command, damage, http, tools};
use tokio::net::UnixDatagram;
use tonic::Code;

const VALUE: &str = "balance=1000";
const PUT: &str = r#"{"key":"YQ=="}"#;
const EXTENSION: &str = "EXTEND_TIMEOUT_USEC=";
const QUICK_SCRUBS: [&str; 2] = ["--backend-batch-interval=10ms", "--scrub-interval=1ms"];

/// Flips a bit in the member's database, and waits until the member has withdrawn.
async fn withdraw(member: &Member) {
    let data = member.folder().join("data");
    member.client().put("account", format!("{:5000}{VALUE}", "")).await;
    until_value("the value is stored", || damage::is_stored(&data, VALUE.as_bytes()), |is| *is).await;
    damage::flip_bit(&data, VALUE.as_bytes());
    member.until_logged("the database of this member is damaged").await;
}

/// Checks that the member closes the connections of gRPC and of the gateway, without a byte of an answer.
pub fn assert_looks_dead(member: &Member) {
    let call = format!("POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{PUT}", PUT.len());
    let socket = "GET /v3/watch HTTP/1.1\r\nHost: localhost\r\nOrigin: http://localhost\r\nConnection: upgrade\r\n\
                  Upgrade: websocket\r\n\r\n";
    for first in [[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat(), call.into(), socket.into()] {
        let mut stream = TcpStream::connect(member.url().trim_start_matches("http://")).expect("the port is open");
        stream.set_read_timeout(Some(LONG)).expect("a timeout");
        stream.write_all(&first).expect("it is sent");
        let answer = stream.read(&mut [0; 64]).map_err(|error| error.kind());
        let is_closed = matches!(answer, Ok(0) | Err(std::io::ErrorKind::ConnectionReset));
        assert!(is_closed, "{answer:?} after {}", String::from_utf8_lossy(&first));
    }
}

/// A client that a member answers even while it looks dead.
pub fn inspector_of(member: &Member) -> kvorum_client::Client {
    let config = kvorum_client::Config::new(member.url()).request_timeout(LONG).for_inspection();
    kvorum_client::Client::lazy(config).expect("a valid URL")
}

/// The status code and the rest of the response that the gateway gives the member's own console.
pub fn ask_as_console(member: &Member, path: &str, body: &str) -> (u16, String) {
    let headers = ["Host: localhost", "Origin: http://localhost"];
    let (code, mut rest) = http::send(member.url(), &format!("POST {path}"), &headers, body).expect("a response");
    (code, http::read_body(&mut rest))
}

fn control(arguments: &[&str]) -> command::Outcome {
    let mut command = command::kvorumctl();
    command.args(arguments);
    command::finish(command, "")
}

#[test]
fn clients_leave_a_damaged_member_and_operators_reach_it() {
    let Some(etcdctl) = tools::or_skip(tools::etcdctl()) else { return };
    run(async {
        let cluster = Cluster::bootstrap(&[&Program::under_test(); 3], &QUICK_SCRUBS).await;
        cluster.move_leader(1).await;
        let victim = &cluster.members[0];
        let mut watch = victim.client().watch(watch_all()).await;
        withdraw(victim).await;

        // After "no leader", Go's client would not resume the watch.
        let end = watch.end().await;
        assert!(end.code() == Code::Unavailable && !end.message().contains("no leader"), "{end}");
        assert_looks_dead(victim);
        for _ in 0..20 {
            let mut put = command::of(&etcdctl);
            put.args(["--endpoints", &cluster.urls().join(","), "--command-timeout=150s", "put", "key", "value"]);
            command::finish(put, "").check(0, &["OK"]);
        }

        assert_eq!(["/livez", "/metrics", "/readyz"].map(|page| http::get(victim.url(), page).0), [200, 200, 503]);
        assert!(http::post(victim.url(), "/v3/maintenance/status", "{}").1.contains("is damaged"));
        assert_eq!(ask_as_console(victim, "/v3/kv/put", PUT).0, 503);
        control(&["--endpoints", victim.url(), "endpoint", "status"]).check(0, &["is damaged"]);
        control(&["--endpoints", victim.url(), "member", "list"]).check(0, &[cluster.members[1].url()]);
        control(&["--endpoints", victim.url(), "top", "--once"]).check(0, &[]);
        let why = control(&["--endpoints", victim.url(), "why", "-w", "json"]).json();
        assert!(why["findings"].to_string().contains("damaged-database"), "{why}");
    });
}

#[tokio::test]
async fn a_removed_member_sends_its_clients_away_before_it_stops() {
    for leader in [0, 1] {
        let cluster = Cluster::bootstrap(&[&Program::under_test(); 3], &["--strict-reconfig-check=false"]).await;
        cluster.move_leader(leader).await;
        let mut watch = cluster.client(0).watch(watch_all()).await;
        let removal = kvorum_api::etcdserverpb::MemberRemoveRequest { id: cluster.members[0].id };
        cluster.client(leader).cluster().member_remove(removal).await.expect("the removal is answered");

        let end = watch.end().await;
        assert!(end.code() == Code::Unavailable && end.message().contains("was removed"), "{end}");
    }
}

#[test]
fn with_tls_a_damaged_member_serves_probes_and_operators_but_no_clients() {
    let Some(curl) = tools::or_skip(tools::program("curl")) else { return };
    run(async {
        let folder = Folder::new();
        let authority = Authority::new("authority");
        let issued = authority.issue(CertificateSpec { names: &["127.0.0.1"], ..CertificateSpec::default() });
        let (certificate, key) = write_pair(folder.path(), "server", &issued);
        let trusted = write(folder.path(), "ca.crt", authority.pem()).display().to_string();
        let secure = format!("https://{}", free_address());
        let add_port = |members: &mut [Member]| {
            let mut flags = QUICK_SCRUBS.map(str::to_owned).to_vec();
            flags.push(format!("--listen-client-urls={},{secure}", members[0].url()));
            flags.extend([format!("--cert-file={}", certificate.display()), format!("--key-file={}", key.display())]);
            members[0].set_flags(flags);
        };
        let (cluster, ()) = Cluster::bootstrap_with(&[&Program::under_test(); 2], &[], add_port).await;
        withdraw(&cluster.members[0]).await;

        // curl offers HTTP/2 beside HTTP/1.1, as Prometheus and the kubelet do.
        let mut probe = Command::new(curl);
        probe.args(["--silent", "--noproxy", "*", "--cacert", &trusted, &format!("{secure}/metrics")]);
        command::finish(probe, "").check(0, &["kvorum_database_damaged 1"]);
        control(&["--endpoints", &secure, "--cacert", &trusted, "endpoint", "status"]).check(0, &["is damaged"]);

        let tls = kvorum_client::Tls::new().ca_pem(authority.pem());
        let config = kvorum_client::Config::new(&secure).tls(tls).expect("TLS");
        let connection = kvorum_client::Connection::lazy(config).expect("a valid URL");
        until("a client is turned away", async || match connection.ready().await {
            Ok(()) => panic!("a client has connected"),
            Err(error) if error.to_string().contains("kvorumctl why") => Ok(()),
            Err(error) => Err(error),
        })
        .await;
    });
}

#[test]
fn the_only_voter_tells_its_clients_of_its_damage() {
    run(async {
        let member = Member::start(&tools::server_under_test(), &QUICK_SCRUBS).expect("it starts");
        withdraw(&member).await;
        let refused = Client::new(member.url()).try_put(put("key", "")).await.expect_err("it has withdrawn");
        assert!(refused.code() == Code::Unavailable && refused.message().contains("is damaged"), "{refused}");
    });
}

#[test]
fn no_client_meets_a_repairing_member_as_a_learner() {
    run(async {
        let mut cluster = Cluster::bootstrap(&[&Program::under_test(); 3], &["--auto-repair", QUICK_ELECTIONS]).await;
        let victim = &mut cluster.members[2];
        victim.kill();
        std::fs::remove_dir_all(victim.folder().join("data")).expect("it exists");
        victim.launch().expect("it starts");
        until("the member takes a write", async || {
            let written = Client::new(victim.url()).try_put(put("key", "")).await;
            written.inspect_err(|refused| assert!(!refused.message().contains("learner"), "{refused}"))
        })
        .await;
    });
}

/// Makes the member report to a socket that stands for systemd.
fn supervise(member: &mut Member, variables: &[(&str, &str)]) -> UnixDatagram {
    let path = member.folder().join("notify");
    let socket = UnixDatagram::bind(&path).expect("the folder takes a socket");
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), value.into()));
    member.set_environment(variables.chain([("NOTIFY_SOCKET".to_owned(), path.into())]).collect());
    socket
}

async fn next_message(systemd: &UnixDatagram) -> String {
    let mut message = [0; 4096];
    let length = in_time("systemd gets a message", systemd.recv(&mut message)).await.expect("a message");
    String::from_utf8_lossy(&message[..length]).into_owned()
}

async fn until_told(systemd: &UnixDatagram, texts: &[&str]) {
    until(&texts.join(" "), async || {
        let message = next_message(systemd).await;
        if texts.iter().all(|text| message.contains(text)) { Ok(()) } else { Err(message) }
    })
    .await;
}

fn two_founders(flags: &[&str]) -> [Member; 2] {
    let mut members = [(); 2].map(|()| Member::prepare(&tools::server_under_test(), flags));
    members[1].name = "second".to_owned();
    form_cluster(&mut members.each_mut());
    members
}

#[test]
fn a_start_that_waits_for_other_members_turns_clients_away_and_asks_systemd_for_time() {
    run(async {
        let [mut first, mut second] = two_founders(&[QUICK_ELECTIONS]);
        let systemd = supervise(&mut first, &[]);
        first.launch().expect("it starts");
        until_told(&systemd, &["STATUS=it is starting, and waits: ", EXTENSION]).await;
        assert_looks_dead(&first);
        assert_eq!(["/livez", "/readyz"].map(|page| http::get(first.url(), page).0), [200, 503]);

        second.launch().expect("it starts");
        until_told(&systemd, &["READY=1"]).await;
        assert_eq!(next_message(&systemd).await, "STATUS=");
        first.client().put("key", "").await;
    });
}

#[test]
fn a_start_without_a_leader_queues_clients_and_asks_systemd_for_time() {
    run(async {
        let [mut first, mut second] = two_founders(&["--wait-for-founders=false", QUICK_ELECTIONS]);
        let systemd = supervise(&mut first, &[]);
        first.launch().expect("it starts");
        until_told(&systemd, &["waiting for a leader", EXTENSION]).await;
        let client = first.client();
        let queued = tokio::spawn(async move { client.try_status().await });
        until_told(&systemd, &["waiting for a leader", EXTENSION]).await;

        second.launch().expect("it starts");
        until_told(&systemd, &["READY=1"]).await;
        queued.await.expect("no panic").expect("the call has waited for the start");
    });
}

#[test]
fn a_start_on_a_stalled_disk_asks_systemd_for_no_time() {
    let Some(disk) = tools::or_skip(SlowDisk::new()) else { return };
    run(async {
        let mut member = Member::prepare(&tools::server_under_test(), &[]);
        let systemd = supervise(&mut member, &[]);
        member.set_disk(&disk);
        disk.stall(ALL_FILES);
        member.launch().expect("it starts");
        until_value("a sync stalls", || disk.has_stalled_sync(), |has| *has).await;

        // Two more reports may count the work before the stall.
        while systemd.try_recv(&mut [0; 4096]).is_ok() {}
        for number in 0..5 {
            let message = next_message(&systemd).await;
            assert!(message.starts_with("STATUS=") && (number < 2 || !message.contains(EXTENSION)), "{message}");
        }
        disk.resume();
        until_told(&systemd, &["READY=1"]).await;
    });
}

#[test]
fn a_member_that_restarts_itself_for_a_repair_keeps_systemd_informed() {
    run(async {
        let watch = |members: &mut [Member]| supervise(&mut members[0], &[("WATCHDOG_USEC", "60000000")]);
        let (mut cluster, systemd) =
            Cluster::bootstrap_with(&[&Program::under_test(); 3], &["--auto-repair", QUICK_ELECTIONS], watch).await;
        until_told(&systemd, &["READY=1"]).await;

        // A repair needs room for a learner, and waits while another learner has it.
        cluster.join(&Program::under_test(), true, 1).await;
        std::fs::rename(cluster.members[0].folder().join("data"), cluster.members[0].folder().join("lost"))
            .expect("it is moved");
        until_told(&systemd, &["STATUS=it is starting, and waits: the repair waits", "WATCHDOG=1"]).await;
        assert_looks_dead(&cluster.members[0]);
    });
}
