//! A cause is planted, and the log line of a slow request must name it.

use std::time::Duration;

use kvorum_client::Client;
use kvorum_client::diagnostics::{SlowRequestsRequest, Stage};
use kvorum_testkit::http;
use kvorum_testkit::process::{Cluster, Member, Program, Signal};
use kvorum_testkit::slow_disk::{SlowDisk, SyncTime};
use kvorum_testkit::tools;
use kvorum_testkit::wait::{until, until_value};
use serde_json::Value;
use tonic::Status;

const SLOW: &[&str] = &["--warning-unary-request-duration=100ms"];

/// What the log gives as the reason for the slow put of this key, once the line is there.
async fn reason(member: &Member, key: &str) -> String {
    let content = format!("key:\"{key}\"");
    until("the log explains the slow request", async || {
        let log = member.log();
        let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let is_slow = |line: &Value| line["msg"] == "request stats" && line["request content"] == content.as_str();
        let reason = lines.filter(is_slow).find_map(|line| line["reason"].as_str().map(str::to_owned));
        reason.ok_or_else(|| Status::unavailable(format!("no line gives a reason for {key}:\n{log}")))
    })
    .await
}

#[tokio::test]
async fn a_slow_disk_is_named() {
    let Some(disk) = tools::or_skip(SlowDisk::new()) else { return };
    let mut member = Member::prepare(&tools::kvorum(), SLOW);
    member.set_disk(&disk);
    member.restart().expect("the member starts");
    disk.set_sync_time(SyncTime::Fixed(Duration::from_millis(300)));
    member.client().put("slow", b"1").await;
    disk.set_sync_time(SyncTime::NONE);
    let reason = reason(&member, "slow").await;
    assert!(reason.contains("waiting for the disk (fdatasync of the log)"), "{reason}");

    let client = Client::connect(member.url()).await.expect("the member serves");
    let request = SlowRequestsRequest { limit: 1_000, ..SlowRequestsRequest::default() };
    let requests = client.diagnostics().slow_requests(request).await.expect("an answer").requests;
    let put = requests.iter().find(|request| request.content == "key:\"slow\"").expect("the put is remembered");
    assert_eq!(put.stages[0].stage(), Stage::Disk, "{put:?}");
    assert!(put.reason.ends_with(&reason) && put.microseconds >= 300_000, "{put:?}");
}

#[tokio::test]
async fn members_that_do_not_answer_are_named() {
    let kvorum = Program::new("kvorum", &tools::kvorum());
    // The leader must keep its place while nobody answers, even on a busy machine.
    let flags = [SLOW, &["--heartbeat-interval=100"]].concat();
    let mut cluster = Cluster::bootstrap(&[&kvorum; 3], &flags).await;
    cluster.move_leader(0).await;
    cluster.client(0).put("fast", b"1").await;
    for follower in &mut cluster.members[1..] {
        follower.signal(Signal::STOP);
    }
    let client = cluster.client(0);
    let put = tokio::spawn(async move { client.put("slow", b"1").await });
    // The time counts from when the leader has the put.
    let pending = || http::metric(cluster.members[0].url(), "etcd_server_proposals_pending");
    until_value("the put is pending", pending, |count| *count > Some(0.0)).await;
    tokio::time::sleep(Duration::from_millis(400)).await;
    for follower in &mut cluster.members[1..] {
        follower.signal(Signal::CONT);
    }
    put.await.expect("the put succeeds");
    let reason = reason(&cluster.members[0], "slow").await;
    assert!(reason.contains("waiting for a majority of the members"), "{reason}");
}
