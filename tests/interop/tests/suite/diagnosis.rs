//! `kvorumctl why` sees the whole cluster, whichever member it asks. Only causes that a busy machine cannot produce or
//! hide are compared, and each answer is awaited.

mod evidence;

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::Output;

use kvorum_api::etcdserverpb as pb;
use kvorum_interop::disk::forgetful_disk;
use kvorum_interop::faults::cluster::{Cluster, Setup};
use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::client::put;
use kvorum_testkit::command;
use kvorum_testkit::frames::{PING, PREFACE, SETTINGS, frame};
use kvorum_testkit::network::{Flow, Network, Traffic};
use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::{self, Member, Program, Proxy, QUICK_ELECTIONS, Signal};
use kvorum_testkit::profile::Profile;
use kvorum_testkit::slow_disk::{BACKEND_FILES, LOG_FILES, SlowDisk};
use kvorum_testkit::wait::{until, until_value};
use kvorum_testkit::{Client, Folder, tools};
use serde_json::Value;
use tonic::Status;

/// For commands that run once, and whose endpoints answer.
const PATIENT: [&str; 2] = ["--dial-timeout=150s", "--command-timeout=150s"];

/// Waits until `why` has a finding with this cause and these words. No answer may give destructive advice,
/// except under the condition with which `lost-majority` begins.
async fn expect(endpoints: &[&str], cause: &str, words: &[&str]) -> Value {
    expect_with(&[], endpoints, cause, words).await
}

async fn kvorumctl(endpoints: &[&str], arguments: &[&str]) -> Output {
    let mut command = command::kvorumctl_with_default_timeouts();
    command.args(["--endpoints", &endpoints.join(",")]).args(arguments);
    tokio::task::spawn_blocking(move || command.output()).await.expect("no panic").expect("it runs")
}

async fn expect_with(flags: &[&str], endpoints: &[&str], cause: &str, words: &[&str]) -> Value {
    until(&format!("{endpoints:?} name {cause} with {words:?}"), async || {
        let output = kvorumctl(endpoints, &[flags, &["why", "-w", "json"]].concat()).await;
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let is_conditional =
            |one: &&Value| one["cause"] == "lost-majority" && one["advice"].to_string().starts_with("\"Only if ");
        let unconditional = answer["findings"].as_array().into_iter().flatten().filter(|one| !is_conditional(one));
        let text: String = unconditional.map(Value::to_string).collect();
        assert!(cause == "forced-new-cluster" || !text.contains("force-new-cluster"), "{text}");
        let removes = text.contains("member remove") || text.contains("member replace");
        assert!(["failed-member", "forced-new-cluster"].contains(&cause) || !removes, "{text}");
        let has_words = |finding: &Value| words.iter().all(|word| finding["summary"].to_string().contains(word));
        let mut findings = answer["findings"].as_array().into_iter().flatten();
        match findings.any(|finding| finding["cause"] == cause && has_words(finding)) {
            true => Ok(answer),
            false => Err(Status::unavailable(format!("{answer:#} {}", String::from_utf8_lossy(&output.stderr)))),
        }
    })
    .await
}

async fn three_members(folder: &Folder) -> Option<Cluster> {
    let library = tools::or_skip(SlowDisk::new().and(forgetful_disk()))?;
    let setup = Setup { binary: tools::kvorum(), library, flags: Vec::new(), deaf: None, profile: Profile::LOCAL };
    let mut cluster = Cluster::bootstrap(3, setup, folder).expect("the cluster starts");
    cluster.wait_until_all_serve().await.expect("all members serve");
    Some(cluster)
}

#[tokio::test]
async fn an_isolated_member_is_seen_from_everywhere() {
    let folder = Folder::new();
    let Some(cluster) = three_members(&folder).await else { return };
    let urls = cluster.urls();
    let [m0, m1, m2] = [&*urls[0], &urls[1], &urls[2]];
    let proxy = |kind| Proxy::start(&tools::kvorum(), kind, &[m2, m1, m0], &[]).expect("the proxy starts");
    let grpc = proxy("grpc-proxy");
    let tcp = proxy("gateway");
    cluster.network().set_boundary(&[2], Flow::Cut, Flow::Cut);
    let words = ["m2 has had no leader", "m0 cannot reach m2", "m2 cannot reach m0"];
    for endpoints in [&[m2, m1, m0][..], &[m0], &[m2], &[grpc.address()], &[tcp.address()]] {
        let answer = expect(endpoints, "member-without-leader", &words).await;
        let members = answer["members"].as_array().expect("a view");
        assert!(members[2]["leader"].is_null() && members[0]["contacts"][1]["failure"].is_string(), "{answer:#}");
    }
    // A program that asks only the member itself.
    let alone = kvorum_client::Client::connect(m2).await.expect("it answers");
    let answer = until("there is a diagnosis", async || {
        alone.diagnostics().diagnose().await.map_err(|error| Status::unknown(error.to_string()))
    });
    let findings = answer.await.findings;
    assert!(
        findings.iter().any(|finding| finding.summary.contains("m2 cannot know what m0 and m1 do")),
        "{findings:?}"
    );
}

#[tokio::test]
async fn a_cut_between_two_members_is_seen_through_the_third() {
    let folder = Folder::new();
    let Some(cluster) = three_members(&folder).await else { return };
    let urls = cluster.urls();
    // The streams that m0 opens carry the messages of m2.
    cluster.network().set_where(Flow::Cut, |pipe| (pipe.from, pipe.to) == (Some(2), Some(0)) && pipe.is_stream());
    let answer = expect(&[&urls[1]], "broken-link", &["m0 cannot reach m2"]).await;
    assert!(answer["members"][0]["contacts"][1]["failure"].is_string(), "{answer:#}");

    cluster.network().set(0, 2, Flow::Cut);
    let client = kvorum_client::Client::connect(&urls[0]).await.expect("it answers");
    until("m0 gets the report of m2 through m1", async || {
        let answer = client.diagnostics().examine().await.map_err(|error| Status::unknown(error.to_string()))?;
        let has_failure = answer.members[2].contacts.first().is_some_and(|to_m0| !to_m0.failure.is_empty());
        if has_failure { Ok(()) } else { Err(Status::unavailable(format!("{answer:#?}"))) }
    })
    .await;
}

#[tokio::test]
async fn paused_and_killed_members_and_strangers() {
    let kvorum = Program::new("m", &tools::kvorum());
    let mut cluster = process::Cluster::bootstrap(&[&kvorum; 3], &[QUICK_ELECTIONS]).await;
    let urls = cluster.urls();
    let stranger = Member::start(&tools::kvorum(), &[]).expect("the member starts");
    expect(&[stranger.url(), &urls[0]], "other-cluster", &[stranger.url()]).await;
    let all = [&*urls[2], &urls[1], &urls[0]];
    cluster.members[2].signal(Signal::STOP);
    expect(&all, "unreachable-member", &["m-3 does not answer"]).await;
    cluster.members[1..].iter_mut().for_each(Member::kill);
    expect(&all[2..], "no-leader", &["nothing can be written: 1 of 3 voting members answer"]).await;
}

#[tokio::test]
async fn stalled_disks() {
    let Some(disk) = tools::or_skip(SlowDisk::new()) else { return };
    let mut member = Member::prepare(&tools::kvorum(), &[]);
    member.set_disk(&disk);
    member.restart().expect("the member starts");
    for (files, words) in [(BACKEND_FILES, "a commit of its database"), (LOG_FILES, "a write to its log")] {
        disk.stall(files);
        let client = Client::new(member.url());
        let write = tokio::spawn(async move { client.kv().put(put("a", b"1")).await });
        expect(&[member.url()], "stalled-disk", &[words]).await;
        disk.resume();
        write.abort();
    }
}

#[tokio::test]
async fn a_slow_network_that_has_ended_is_remembered() {
    let kvorum = Program::new("m", &tools::kvorum());
    let between = |members: &mut [Member]| Network::between(members).expect("free ports");
    let (cluster, network) = process::Cluster::bootstrap_with(&[&kvorum; 2], &[], between).await;
    let url = cluster.members[0].url();
    network.set_round_trip(std::time::Duration::from_millis(300));
    let incidents = || kvorum_testkit::http::metric(url, "kvorum_recent_incidents{kind=\"slow-network\"}");
    until_value("the member notices", incidents, |count| *count >= Some(1.0)).await;
    network.set_round_trip(std::time::Duration::ZERO);
    expect(&[url], "recent-slow-network", &["had a slow network", "a round trip to m-"]).await;
}

#[tokio::test]
async fn refused_requests_are_named() {
    let member = Member::start(&tools::kvorum(), &["--max-request-bytes=1000"]).expect("the member starts");
    let client = member.client();
    client.put("a", b"1").await;
    let revision = client.put("a", b"2").await;
    client.compact(revision, true).await.expect("a compaction");
    for _ in 0..10 {
        client.kv().put(put("a", [0; 2_000])).await.expect_err("it is too large");
        let old = pb::WatchCreateRequest { key: "a".into(), start_revision: 1, ..Default::default() };
        let mut watch = client.watch(old).await;
        while !watch.next().await.canceled {}
    }
    for words in [["Requests are too large: 10 times", "127.0.0.1"], ["compacted revisions: 10 times", "watch"]] {
        expect(&[member.url()], "failing-requests", &words).await;
    }
}

/// Waits until `why` is refused with this error.
async fn expect_refusal(flags: &[&str], endpoint: &str, error: &str) {
    until("the request is refused", async || {
        let output = kvorumctl(&[endpoint], &[flags, &["why"]].concat()).await;
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!said.contains(" leads"), "{said}");
        if said.contains(error) { Ok(()) } else { Err(Status::unavailable(said)) }
    })
    .await;
}

#[tokio::test]
async fn only_root_gets_a_diagnosis_without_a_leader_also_after_a_restart() {
    let mut cluster =
        process::Cluster::bootstrap(&[&Program::new("m", &tools::kvorum()); 2], &["--bcrypt-cost=4", QUICK_ELECTIONS])
            .await;
    let url = &*cluster.urls().remove(0);
    for line in ["user add root:a.b", "user add app:c", "user grant-role root root", "auth enable"] {
        let output = kvorumctl(&[url], &line.split(' ').chain(PATIENT).collect::<Vec<_>>()).await;
        assert!(output.status.success(), "{output:?}");
    }
    let proxy = Proxy::start(&tools::kvorum(), "grpc-proxy", &[url], &[]).expect("the proxy starts");
    cluster.members[1].kill();
    expect_with(&["--user=root:a.b"], &[proxy.address()], "no-leader", &["1 of 2 voting members answer"]).await;
    cluster.members[0].stop();
    cluster.members[0].launch().expect("the member starts");
    expect_with(&["--user=root:a.b"], &[url], "no-leader", &["1 of 2 voting members answer"]).await;
    expect_refusal(&[], url, "user name is empty").await;
    expect_refusal(&["--user=root:c"], url, "authentication failed").await;
    expect_refusal(&["--user=app:c"], url, "role root").await;
    // The mark opens nothing else, and others still get no connection.
    let config =
        kvorum_client::Config::new(url).require_leader(false).dial_timeout(std::time::Duration::from_millis(300));
    assert!(kvorum_client::Connection::lazy(config.clone()).expect("a valid URL").ready().await.is_err());
    let marked = kvorum_client::Client::lazy(config.for_diagnosis()).expect("a valid URL");
    until("the request is refused", async || match marked.cluster().members().serializable().await {
        Err(error) if error.to_string().contains("serves only the diagnosis") => Ok(()),
        other => Err(Status::unavailable(format!("{other:?}"))),
    })
    .await;
}

#[tokio::test]
async fn a_member_that_missed_the_start_of_authentication_shows_nothing_of_the_others() {
    let kvorum = Program::new("m", &tools::kvorum());
    let between = |members: &mut [Member]| Network::between(members).expect("free ports");
    let (mut cluster, network) = process::Cluster::bootstrap_with(&[&kvorum; 3], &["--bcrypt-cost=4"], between).await;
    let urls = cluster.urls();
    cluster.members[2].stop();
    until("two members have a leader", async || cluster.client(0).try_put(put("a", b"1")).await).await;
    for line in ["user add root:a", "user grant-role root root", "auth enable"] {
        let output = kvorumctl(&[&urls[0]], &line.split(' ').chain(PATIENT).collect::<Vec<_>>()).await;
        assert!(output.status.success(), "{output:?}");
    }
    // It gets answers to its questions, but no entries.
    network.set_where(Flow::Cut, |pipe| pipe.to == Some(2) && pipe.traffic != Traffic::Other);
    cluster.members[2].launch().expect("the member starts");
    expect_refusal(&["--command-timeout=2s"], &urls[2], "has not caught up with the cluster's users").await;
}

#[tokio::test]
async fn a_member_with_tls_at_its_limit_of_connections() {
    let folder = Folder::new();
    let authority = Authority::new("authority");
    let issued = authority.issue(CertificateSpec { names: &["127.0.0.1"], ..CertificateSpec::default() });
    let (certificate, key) = write_pair(folder.path(), "server", &issued);
    let trust = format!("--cacert={}", write(folder.path(), "ca.crt", authority.pem()).display());
    let files = [format!("--cert-file={}", certificate.display()), format!("--key-file={}", key.display())];
    let mut member = Member::prepare_in(folder, &tools::kvorum(), &[&files[0], &files[1], "--connection-threads=2"]);
    let server = tools::kvorum().display().to_string();
    member.set_program(Path::new("sh"), &["-c", "ulimit -n 170 && exec \"$0\" \"$@\"", &server]);
    member.restart().expect("the member starts");
    let config =
        kvorum_client::Config::new(member.url()).tls(kvorum_client::Tls::new().ca_pem(authority.pem())).expect("TLS");
    let mut leaked = Vec::new();
    for _ in 0..15 {
        leaked.push(kvorum_client::Client::connect_with(config.clone()).await.expect("below the limit"));
    }
    let waiting = |_| {
        TcpStream::connect(member.url().trim_start_matches("https://"))
            .and_then(|mut own| own.write(&[22]).map(|_| own))
    };
    let _waiting: Vec<TcpStream> = (0..60).map(waiting).collect::<Result<_, _>>().expect("the system queues them");
    expect_with(&[&trust], &[member.url()], "too-many-connections", &["0 of 15 are left", "come from 127.0.0.1"]).await;
    expect(&[member.url()], "no-report", &["certificate"]).await;
}

#[tokio::test]
async fn a_wrong_client_url_a_wiped_member_and_a_forced_one() {
    let mut cluster = process::Cluster::bootstrap(&[&Program::new("m", &tools::kvorum()); 3], &[QUICK_ELECTIONS]).await;
    let urls = cluster.urls();
    let wrong = format!("http://{}", free_address());
    cluster.members[1].kill();
    cluster.members[1].set_flags(vec![format!("--advertise-client-urls={wrong}")]);
    cluster.members[1].restart().expect("the member starts");
    expect(&[&urls[0]], "wrong-client-url", &["m-2 runs", &wrong]).await;

    cluster.members[2].kill();
    std::fs::remove_dir_all(cluster.members[2].folder().join("data")).expect("it exists");
    // As under a supervisor: a process that ends waits only briefly for the others.
    let supervise = async {
        loop {
            drop(cluster.members[2].launch());
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
    };
    let first = [&*urls[0]];
    tokio::select! {
        answer = expect(&first, "failed-member", &["m-3 ended"]) => {
            assert!(answer["findings"].to_string().contains("If its volume is only not mounted"), "{answer:#}");
        }
        () = supervise => {}
    }
    cluster.members[2].kill();

    cluster.members[1].kill();
    cluster.members[1].set_flags(vec!["--force-new-cluster".to_owned()]);
    cluster.members[1].restart().expect("the member starts");
    expect(&[&urls[1]], "forced-new-cluster", &["while 1 of its former members still ran"]).await;
}

/// The restored member gets the cluster's id. It runs on until the others have a leader.
#[tokio::test]
async fn a_member_that_was_restored_alone_has_different_data() {
    let mut cluster = process::Cluster::bootstrap(&[&Program::new("m", &tools::kvorum()); 3], &[QUICK_ELECTIONS]).await;
    let urls = cluster.urls();
    let folder = Folder::new();
    cluster.client(0).put("a", b"1").await;
    let backup = folder.join("backup.db").display().to_string();
    assert!(kvorumctl(&[&urls[0]], &["snapshot", "save", &backup, PATIENT[0]]).await.status.success());
    cluster.members.iter_mut().for_each(Member::kill);
    let restored = &cluster.members[2];
    let data = cluster.members[2].folder().join("data");
    std::fs::remove_dir_all(&data).expect("it exists");
    let all = process::initial_cluster(&cluster.members);
    let mut restore = command::kvorumutl();
    restore.args(["snapshot", "restore", &backup, "--name", &restored.name, "--initial-cluster", &all]);
    restore.args(["--initial-advertise-peer-urls", restored.peer_url(), "--data-dir"]).arg(data);
    tools::run(&mut restore).expect("a restore");
    cluster.members[1..].iter_mut().for_each(|member| member.launch().expect("the member starts"));
    expect(&[&urls[1]], "different-data", &["different histories", "m-2 has 0000000000000001", "m-3 has"]).await;
    cluster.members[0].launch().expect("the member starts");
    expect(&[&urls[0]], "failed-member", &["m-3 ended", "data of another history"]).await;
}

#[tokio::test]
async fn logins_are_no_failures_and_failed_ones_name_known_users() {
    let cluster = process::Cluster::bootstrap(&[&Program::new("m", &tools::kvorum()); 2], &["--bcrypt-cost=4"]).await;
    let urls = cluster.urls();
    let run = async |line: &str| {
        let arguments: Vec<&str> = line.split(' ').chain(PATIENT).collect();
        kvorumctl(&[&urls[0], &urls[1]], &arguments).await.status.success()
    };
    for line in ["user add root:a", "user add app:b", "user grant-role root root", "auth enable"] {
        assert!(run(line).await, "{line}");
    }
    for _ in 0..12 {
        assert!(run("--user=root:a get a").await);
        assert!(!run("--user=stranger:b get a").await);
    }
    let answer = expect_with(&["--user=root:a"], &[&urls[0]], "failing-requests", &["Logins fail"]).await.to_string();
    assert!(!answer.contains("do not log in") && !answer.contains("stranger"), "{answer}");
    for _ in 0..30 {
        assert!(!run("--user=app:old get a").await);
    }
    expect_with(&["--user=root:a"], &[&urls[0]], "failing-requests", &["Logins fail", "the user app from"]).await;
}

#[tokio::test]
async fn the_client_with_most_watchers_is_named() {
    let member = Member::start(&tools::kvorum(), &[]).expect("the member starts");
    let mut watches = member.client().watch_stream().await;
    for thousand in 0..20 {
        let key = |number| format!("/leaked/{thousand}/{number}").into();
        (0..1_000).for_each(|number| watches.create(pb::WatchCreateRequest { key: key(number), ..Default::default() }));
        for _ in 0..1_000 {
            assert!(watches.next().await.created);
        }
    }
    expect(&[member.url()], "many-watchers", &["20,000 of them", "the client 127.0.0.1:", "/leaked/19/999"]).await;
}

#[tokio::test]
async fn http_requests_that_become_no_calls_are_named() {
    for (flag, path, words) in [
        ("--enable-grpc-gateway=true", "/v2/machines", "API v2"),
        ("--enable-grpc-gateway=false", "/v3/kv/range", "gateway, which is off"),
        ("--enable-grpc-gateway=true", "/v3/kv/unknown", "routes that the JSON gateway does not have"),
        ("--enable-grpc-gateway=true", "/v3alpha/kv/range", "routes that the JSON gateway does not have"),
        ("--host-whitelist=other.example", "/v3/kv/range", "HTTP requests are refused"),
    ] {
        let member = Member::start(&tools::kvorum(), &[flag]).expect("the member starts");
        for _ in 0..5 {
            let mut socket = TcpStream::connect(member.url().trim_start_matches("http://")).expect("it listens");
            let request =
                format!("POST {path} HTTP/1.1\r\nHost: member\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
            socket.write_all(request.as_bytes()).expect("it reads");
            std::io::copy(&mut socket, &mut std::io::sink()).expect("it answers");
        }
        expect(&[member.url()], "failing-requests", &[words, "5 times", "127.0.0.1"]).await;
    }
}

#[tokio::test]
async fn clients_that_get_no_error_of_a_call_are_named() {
    let member = Member::start(&tools::kvorum(), &[]).expect("the member starts");
    let send = |url: &str, bytes: &[u8]| {
        let mut socket = TcpStream::connect(url.trim_start_matches("http://")).expect("it listens");
        socket.write_all(bytes).expect("it reads");
        // The member may reset the connection.
        drop(std::io::copy(&mut socket, &mut std::io::sink()));
    };
    let pings = [PREFACE, &frame(SETTINGS, 0, 0, &[]), &frame(PING, 0, 0, &[0; 8]).repeat(10)].concat();
    for _ in 0..3 {
        send(member.url(), &pings);
        send(member.peer_url(), PREFACE);
        send(member.peer_url(), b"GET /v3/kv/range HTTP/1.1\r\nHost: member\r\nConnection: close\r\n\r\n");
    }
    let early = pb::WatchCreateRequest { key: "a".into(), start_revision: 5_000, ..Default::default() };
    let _watch = member.client().watch(early).await;
    expect(&[member.url()], "failing-requests", &["ping too often: 3 times", "127.0.0.1"]).await;
    expect(&[member.url()], "failing-requests", &["peer port: 6 times", "127.0.0.1"]).await;
    expect(&[member.url()], "future-watcher", &["before revision 5,000, but the cluster is at 1"]).await;
}
