//! `kvorumctl why` sees the whole cluster, whichever member it asks. Only causes that a busy machine cannot produce or hide
//! are compared, and each answer is awaited.

use std::process::Command;

use kvorum_api::etcdserverpb as pb;
use kvorum_interop::disk::forgetful_disk;
use kvorum_interop::faults::cluster::{Cluster, Setup};
use kvorum_testkit::client::put;
use kvorum_testkit::network::Flow;
use kvorum_testkit::process::{self, Member, Program, Proxy, Signal};
use kvorum_testkit::profile::Profile;
use kvorum_testkit::slow_disk::{BACKEND_FILES, LOG_FILES, SlowDisk};
use kvorum_testkit::wait::until;
use kvorum_testkit::{Client, Folder, tools};
use serde_json::Value;
use tonic::Status;

/// Waits until `why` has a finding with this cause and these words. No answer may give destructive advice.
async fn expect(endpoints: &[&str], cause: &str, words: &[&str]) -> Value {
    let found = until(async || {
        let mut command = Command::new(tools::kvorumctl());
        command.args(["--endpoints", &endpoints.join(","), "why", "-w", "json"]);
        let output = tokio::task::spawn_blocking(move || command.output()).await.expect("no panic").expect("it runs");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(!text.contains("force-new-cluster") && !text.contains("member remove"), "{text}");
        let answer: Value = serde_json::from_str(&text).unwrap_or_default();
        let has_words = |finding: &Value| words.iter().all(|word| finding["summary"].to_string().contains(word));
        let mut findings = answer["findings"].as_array().into_iter().flatten();
        match findings.any(|finding| finding["cause"] == cause && has_words(finding)) {
            true => Ok(answer),
            false => Err(Status::unavailable(format!("{answer:#} {}", String::from_utf8_lossy(&output.stderr)))),
        }
    });
    found.await.unwrap_or_else(|last| panic!("{endpoints:?} name no {cause} with {words:?}: {}", last.message()))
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
    let (grpc, tcp) = (proxy("grpc-proxy"), proxy("gateway"));
    cluster.network.set_boundary(&[2], Flow::Cut, Flow::Cut);
    let words = ["m2 has had no leader", "m0 cannot reach m2", "m2 cannot reach m0"];
    for endpoints in [&[m2, m1, m0][..], &[m0], &[m2], &[grpc.address()], &[tcp.address()]] {
        let answer = expect(endpoints, "member-without-leader", &words).await;
        let members = answer["members"].as_array().expect("a view");
        assert!(members[2]["leader"].is_null() && members[0]["contacts"][1]["failure"].is_string(), "{answer:#}");
    }
    // A program that asks only the member itself.
    let alone = kvorum_client::Client::connect(m2).await.expect("it answers");
    let answer =
        until(async || alone.diagnostics().diagnose().await.map_err(|error| Status::unknown(error.to_string())));
    let findings = answer.await.expect("a diagnosis").findings;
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
    cluster.network.set_where(Flow::Cut, |pipe| (pipe.from, pipe.to) == (Some(2), Some(0)) && pipe.is_stream());
    let answer = expect(&[&urls[1]], "broken-link", &["m0 cannot reach m2"]).await;
    assert!(answer["members"][0]["contacts"][1]["failure"].is_string(), "{answer:#}");

    cluster.network.set(0, 2, Flow::Cut);
    let client = kvorum_client::Client::connect(&urls[0]).await.expect("it answers");
    let seen = until(async || {
        let answer = client.diagnostics().examine().await.map_err(|error| Status::unknown(error.to_string()))?;
        let has_failure = answer.members[2].contacts.first().is_some_and(|to_m0| !to_m0.failure.is_empty());
        if has_failure { Ok(()) } else { Err(Status::unavailable(format!("{answer:#?}"))) }
    });
    seen.await.expect("m0 gets the report of m2 through m1");
}

#[tokio::test]
async fn paused_and_killed_members_and_strangers() {
    let kvorum = Program::new("m", &tools::kvorum());
    let mut cluster = process::Cluster::bootstrap(&[&kvorum; 3], &[]).await;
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
