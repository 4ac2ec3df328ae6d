//! `support-bundle`. Everything that it must not contain has the word `planted`.

use std::os::unix::fs::PermissionsExt as _;

use base64::Engine as _;
use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::client::put;
use kvorum_testkit::process::Program;
use kvorum_testkit::{tools, wait};
use serde_json::Value;

use super::{SILENCE_TIMEOUT, Site};

with_each_server!(
    all_members_and_no_secrets,
    #[ignore = "long"]
    members_are_down
);

const FLAGS: &[&str] = &["--initial-cluster-token=planted-token", "--bcrypt-cost=4"];

/// The saved file, which has nothing that was planted, as text or in base64.
fn saved(site: &Site) -> Value {
    let path = site.home.join("bundle.json");
    assert_eq!(path.metadata().expect("the file exists").permissions().mode() & 0o777, 0o600);
    let text = std::fs::read_to_string(path).expect("the file is text");
    let decoded = |word: &str| base64::engine::general_purpose::STANDARD.decode(word).unwrap_or_default();
    for line in text.lines() {
        let bytes: Vec<u8> = line.split('"').flat_map(decoded).collect();
        assert!(!line.contains("planted") && !String::from_utf8_lossy(&bytes).contains("planted"), "{line}");
    }
    serde_json::from_str(&text).expect("the file is JSON")
}

fn members(bundle: &Value) -> &[Value] {
    bundle["members"].as_array().expect("a list")
}

async fn all_members_and_no_secrets(program: Program) {
    let mut site = Site::start(&program, 3, FLAGS).await;
    // A new URL breaks the connections of its member, so no request goes through that one.
    site.cluster.move_leader(0).await;
    site.endpoints = site.cluster.members[0].url().to_owned();
    site.run("put /planted/key planted-value").check(0, &[]);
    let url = site.cluster.members[2].peer_url().replace("://", "://user:planted-in-list@");
    let update = pb::MemberUpdateRequest { id: site.cluster.members[2].id, peer_urls: vec![url] };
    site.cluster.client(0).cluster().member_update(update).await.expect("the URL is accepted");
    site.enable_authentication();
    site.run("support-bundle bundle.json --user=root:planted-wrong").check(2, &["authentication failed"]);
    assert!(!site.home.join("bundle.json").exists());

    let unused = kvorum_testkit::ports::free_address();
    site.endpoints = format!("{},http://user:planted-in-endpoint@{unused}", site.cluster.members[0].url());
    let outcome = site.run("support-bundle bundle.json").check(0, &["Support bundle saved at bundle.json"]);
    assert!(!outcome.errors.contains("planted"), "{outcome:?}");
    let bundle = saved(&site);
    for member in &site.cluster.members {
        let part = members(&bundle).iter().find(|part| part["name"] == *member.name).expect("each member is in it");
        assert!(part["status"]["raftIndex"].is_string(), "{}", part["status"]);
        assert!(part["metrics"].to_string().contains("etcd_server_has_leader 1"));
        assert!(part["settings"].to_string().contains("election-timeout="), "{}", part["settings"]);
    }
    assert!(members(&bundle)[1]["error"].to_string().contains("refused"), "{}", members(&bundle)[1]);
}

async fn members_are_down(program: Program) {
    let mut site = Site::start(&program, 3, FLAGS).await;
    let is_kvorum = program.binary == tools::kvorum();
    if is_kvorum {
        // A login needs a quorum, but a report does not.
        site.enable_authentication();
        site.run("member wait-ready m-1").check(0, &[]);
    }
    site.cluster.members[1..].iter_mut().for_each(|member| member.kill());
    site.run(&format!("support-bundle bundle.json {SILENCE_TIMEOUT}")).check(0, &[]);
    let bundle = saved(&site);
    let [first, second, _] = members(&bundle) else { panic!("three members: {bundle}") };
    assert!(first["metrics"].is_array() && first["settings"].is_array() && second["error"].is_string());
    assert_eq!(first["reports"][0]["outlook"].is_object(), is_kvorum);
    assert_eq!(bundle["diagnosis"]["findings"].is_array(), is_kvorum);

    site.cluster.members[0].kill();
    site.run("support-bundle bundle.json --command-timeout=1s").check(1, &["no member gave its status"]);
    assert_eq!(saved(&site)["diagnosis"]["findings"][0]["cause"], "no-report");
}

/// Also those from a member that only the other members reach.
#[test]
#[ignore = "long"]
fn findings_and_incidents_name_no_keys() {
    wait::run(async {
        let program = Program::new("m", &tools::kvorum());
        let flags = ["--quota-backend-bytes=3000000", "--advertise-client-urls=unix://nowhere:0"];
        let (cluster, ()) = kvorum_testkit::process::Cluster::bootstrap_with(&[&program; 2], &[], |members| {
            members[0].set_flags(vec![flags[0].to_owned(), "--election-timeout=5000".to_owned()]);
            members[1].set_flags(flags.iter().chain(&["--election-timeout=5000"]).map(ToString::to_string).collect());
        })
        .await;
        let mut site = Site::of(cluster);
        site.endpoints = site.cluster.members[0].url().to_owned();
        let client = site.cluster.client(1);
        let key = "/planted/future".into();
        let _watch = client.watch(pb::WatchCreateRequest { key, start_revision: 1 << 40, ..Default::default() }).await;
        for number in 0.. {
            if client.try_put(put(&format!("/planted/big/{number}"), "planted ".repeat(20_000))).await.is_err() {
                break;
            }
        }
        // Only a member that has raised an alarm itself names the prefixes in its status. The other one may have
        // refused the last put before this one saw it.
        site.cluster.client(0).try_put(put("/planted/last", "planted ".repeat(100_000))).await.expect_err("no space");
        let until_named = async |line: &str, text: &str| {
            wait::until_value(line, || site.run(line).output, |output| output.contains(text)).await;
        };
        until_named("why", "most space is used by \"/planted/").await;
        until_named("why", "/planted/future").await;
        until_named("endpoint status", "/planted/").await;
        site.run("support-bundle bundle.json").check(0, &[]);
        let bundle = saved(&site);
        assert_eq!(members(&bundle).len(), 1);
        let findings = bundle["diagnosis"]["findings"].to_string();
        assert!(findings.contains("most space is used by") && findings.contains("future-watcher"), "{findings}");

        // When the alarm ends, its incident gets the prefixes.
        let revision = site.run("del /planted/ --prefix -w json").json()["header"]["revision"].clone();
        site.run(&format!("compaction {revision}")).check(0, &[]);
        until_named("why", "NOSPACE, when most space").await;
        site.run("support-bundle bundle.json").check(0, &[]);
        assert!(members(&saved(&site))[0]["reports"][0]["outlook"]["incidents"].to_string().contains("NOSPACE"));
    });
}

#[test]
fn settings_need_root_and_lack_secrets() {
    let server = crate::server::TestServer::start_with_flags(&[
        "--initial-cluster-token=planted",
        "--discovery-user=name:planted",
        "--discovery-password=planted",
        "--max-wals=7",
    ]);
    // What the member sends, before the tool has seen it.
    let url = format!("http://{}", server.address());
    let (_, mut body) =
        kvorum_testkit::http::try_begin(&url, "POST", "/v3/diagnostics/report", "{}").expect("an answer");
    let report = kvorum_testkit::http::read_body(&mut body);
    assert!(report.contains("max-wals=7") && !report.contains("planted"), "{report}");
    for line in ["user add root:a", "user add other:b", "auth enable"] {
        server.output(line);
    }
    let path = server.folder().join("bundle.json");
    server.run(&format!("support-bundle {} --user=other:b", path.display())).check(1, &["role root"]);
    assert!(!path.exists());
}
