//! What a cluster of three refuses, and how quickly: member changes, leadership transfers, requests to a learner, and
//! all requests without a leader. The same script runs on etcd and on the server under test; codes and messages must be
//! equal.

use std::pin::Pin;
use std::time::{Duration, Instant};

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS};
use kvorum_testkit::tools;
use kvorum_testkit::wait::until;
use pb::watch_client::WatchClient;
use tonic::{Request, Status};

/// An answer may arrive later than etcd's by this much; a different rule would delay it more. It may arrive earlier,
/// because in etcd the timeout of a second read only starts when the first read has ended.
const SLACK: Duration = Duration::from_millis(2_500);

/// One line of the table: the request, the response and how long it took.
struct Line {
    request: String,
    answer: String,
    took: Duration,
}

#[derive(Default)]
struct Table(Vec<Line>);

impl Table {
    async fn ask<T>(&mut self, what: impl Into<String>, asked: impl Future<Output = Result<T, Status>>) {
        self.0.push(line(what.into(), asked).await);
    }
}

async fn line<T>(request: String, asked: impl Future<Output = Result<T, Status>>) -> Line {
    let began = Instant::now();
    let answer = match asked.await {
        Ok(_) => "ok".to_owned(),
        Err(status) => format!("{:?} {}", status.code(), status.message()),
    };
    Line { request, answer, took: began.elapsed() }
}

fn add(urls: &[&str], is_learner: bool) -> pb::MemberAddRequest {
    pb::MemberAddRequest { peer_urls: urls.iter().map(|&url| url.to_owned()).collect(), is_learner }
}

fn put() -> pb::PutRequest {
    pb::PutRequest { key: "key".into(), value: "value".into(), ..Default::default() }
}

fn range(serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: "key".into(), serializable, ..Default::default() }
}

fn with_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().expect("plain text"));
    request
}

/// Invalid membership changes and transfers, through the leader and through a follower.
async fn refused_changes(table: &mut Table, leader: &Member, follower: &Member) {
    for (role, member) in [("leader", leader), ("follower", follower)] {
        let mut cluster = member.client().cluster();
        table.ask(format!("{role}: add nothing"), cluster.member_add(add(&[], false))).await;
        table.ask(format!("{role}: add no URL"), cluster.member_add(add(&["nonsense"], false))).await;
        let urls = [leader.peer_url()];
        table.ask(format!("{role}: add a member's URL"), cluster.member_add(add(&urls, false))).await;
        table.ask(format!("{role}: add it as learner"), cluster.member_add(add(&urls, true))).await;
        table.ask(format!("{role}: remove nobody"), cluster.member_remove(pb::MemberRemoveRequest { id: 1 })).await;
        let request = pb::MemberUpdateRequest { id: 1, peer_urls: vec!["http://127.0.0.1:1".to_owned()] };
        table.ask(format!("{role}: update nobody"), cluster.member_update(request)).await;
        let request = pb::MemberUpdateRequest { id: follower.id, peer_urls: vec![urls[0].to_owned()] };
        table.ask(format!("{role}: update to another's URL"), cluster.member_update(request)).await;
        // An update to an invalid URL is not tested: every other etcd member would panic.
        table.ask(format!("{role}: promote nobody"), cluster.member_promote(pb::MemberPromoteRequest { id: 1 })).await;
        let request = pb::MemberPromoteRequest { id: follower.id };
        table.ask(format!("{role}: promote a voter"), cluster.member_promote(request)).await;
        let mut maintenance = member.client().maintenance();
        let request = pb::MoveLeaderRequest { target_id: 1 };
        table.ask(format!("{role}: move to nobody"), maintenance.move_leader(request)).await;
        let request = pb::MoveLeaderRequest { target_id: leader.id };
        table.ask(format!("{role}: move to the leader"), maintenance.move_leader(request)).await;
    }
}

/// Promotion of, and transfer to, a learner that was never started.
async fn absent_learner(table: &mut Table, leader: &Member, follower: &Member) {
    let request = add(&["http://127.0.0.1:1"], true);
    let added =
        until("the cluster accepts a learner", async || follower.client().cluster().member_add(request.clone()).await);
    let id = added.await.into_inner().member.expect("the response contains the learner").id;
    let another = add(&["http://127.0.0.1:2"], true);
    for (role, member) in [("leader", leader), ("follower", follower)] {
        let mut cluster = member.client().cluster();
        table.ask(format!("{role}: a second learner"), cluster.member_add(another.clone())).await;
        let request = pb::MemberPromoteRequest { id };
        table.ask(format!("{role}: promote one that is absent"), cluster.member_promote(request)).await;
        let request = pb::MoveLeaderRequest { target_id: id };
        table.ask(format!("{role}: move to a learner"), member.client().maintenance().move_leader(request)).await;
    }
    table.ask("remove the learner", follower.client().cluster().member_remove(pb::MemberRemoveRequest { id })).await;
}

/// Calls every kind of service on a learner, or on a member without a leader. All calls run at the same time, because
/// most of them wait if there is no leader.
async fn services(table: &mut Table, role: &str, member: &Member) {
    let read = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range(true))) };
    let reads = pb::TxnRequest { success: vec![read], ..Default::default() };
    let renewal = async {
        let renewals = futures_util::stream::iter([pb::LeaseKeepAliveRequest { id: 1 }]);
        member.client().lease().lease_keep_alive(renewals).await?.into_inner().message().await
    };
    let watch = async {
        let create = pb::WatchCreateRequest { key: "key".into(), ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let mut client = WatchClient::new(member.client().channel());
        client.watch(futures_util::stream::iter([request])).await?.into_inner().message().await
    };
    let mut lines: Vec<Pin<Box<dyn Future<Output = Line> + '_>>> = Vec::new();
    macro_rules! ask {
        ($what:literal, $call:expr) => {
            lines.push(Box::pin(line(format!("{role}: {}", $what), async { $call.await })));
        };
    }
    ask!("put", member.client().kv().put(put()));
    ask!("range", member.client().kv().range(range(false)));
    ask!("serializable range", member.client().kv().range(range(true)));
    ask!(
        "delete",
        member.client().kv().delete_range(pb::DeleteRangeRequest { key: "key".into(), ..Default::default() })
    );
    ask!("transaction", member.client().kv().txn(pb::TxnRequest::default()));
    ask!("serializable transaction", member.client().kv().txn(reads));
    ask!("compaction", member.client().kv().compact(pb::CompactionRequest { revision: 1, physical: false }));
    ask!("grant", member.client().lease().lease_grant(pb::LeaseGrantRequest { ttl: 100, id: 0 }));
    ask!("revoke", member.client().lease().lease_revoke(pb::LeaseRevokeRequest { id: 1 }));
    ask!("leases", member.client().lease().lease_leases(pb::LeaseLeasesRequest {}));
    ask!("time to live", member.client().lease().lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 1, keys: false }));
    ask!("keepalive", renewal);
    ask!("watch", watch);
    ask!("members", member.client().cluster().member_list(pb::MemberListRequest { linearizable: true }));
    ask!("members it knows", member.client().cluster().member_list(pb::MemberListRequest { linearizable: false }));
    ask!("status", member.client().try_status());
    ask!("hash", member.client().maintenance().hash_kv(pb::HashKvRequest { revision: 0 }));
    ask!("alarms", member.client().maintenance().alarm(pb::AlarmRequest::default()));
    ask!("add", member.client().cluster().member_add(add(&["http://127.0.0.1:3"], true)));
    ask!("move", member.client().maintenance().move_leader(pb::MoveLeaderRequest { target_id: 1 }));
    ask!("promote", member.client().cluster().member_promote(pb::MemberPromoteRequest { id: 1 }));
    table.0.extend(futures_util::future::join_all(lines).await);
}

/// Streams with the `hasleader` header end when there has been no leader for three election timeouts.
async fn streams_that_require_a_leader(
    member: &Member,
) -> (impl Future<Output = Result<(), Status>> + use<>, impl Future<Output = Result<(), Status>> + use<>) {
    let create = pb::WatchCreateRequest { key: "never".into(), ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let open = futures_util::StreamExt::chain(futures_util::stream::iter([create]), futures_util::stream::pending());
    let mut watch =
        WatchClient::new(member.client().channel()).watch(with_leader(open)).await.expect("a watch").into_inner();
    watch.message().await.expect("the watch is created");
    let renewals = futures_util::stream::iter([pb::LeaseKeepAliveRequest { id: 1 }]);
    let open = futures_util::StreamExt::chain(renewals, futures_util::stream::pending());
    let mut renewals =
        member.client().lease().lease_keep_alive(with_leader(open)).await.expect("a stream").into_inner();
    renewals.message().await.expect("the renewal is answered");
    (
        async move {
            while watch.message().await?.is_some() {}
            Ok(())
        },
        async move {
            while renewals.message().await?.is_some() {}
            Ok(())
        },
    )
}

async fn script(program: &Program) -> Table {
    let mut table = Table::default();
    let mut cluster = Cluster::bootstrap(&[program, program, program], &[QUICK_ELECTIONS]).await;
    let leader = cluster.leader().await;
    cluster.members.swap(0, leader);
    let [leader, follower] = [&cluster.members[0], &cluster.members[1]];
    table
        .ask(
            "add before anybody was connected for long",
            leader.client().cluster().member_add(add(&["http://127.0.0.1:1"], false)),
        )
        .await;
    // Connections must be five seconds old before a membership change is accepted.
    absent_learner(&mut table, leader, follower).await;
    refused_changes(&mut table, leader, follower).await;

    let learner = cluster.join(program, true, 1).await;
    services(&mut table, "learner", &cluster.members[learner]).await;
    let id = cluster.members[learner].id;
    table.ask("remove the learner", cluster.client(0).cluster().member_remove(pb::MemberRemoveRequest { id })).await;
    cluster.members.pop();

    // With one of three voters down, no member may be added or removed.
    cluster.members[2].kill();
    let [leader, follower] = [&cluster.members[0], &cluster.members[1]];
    // Probe with a URL that is already in use, which is refused in any case, until the leader has noticed the failure.
    let taken = leader.peer_url().to_owned();
    until("the cluster is unhealthy", async || {
        match leader.client().cluster().member_add(add(&[&taken], false)).await {
            Err(status) if status.message().contains("unhealthy") => Ok(()),
            Err(status) => Err(status),
            Ok(_) => panic!("a member was added"),
        }
    })
    .await;
    for (role, member) in [("leader", leader), ("follower", follower)] {
        let role = format!("{role}, one down");
        table
            .ask(format!("{role}: add"), member.client().cluster().member_add(add(&["http://127.0.0.1:4"], false)))
            .await;
        let request = pb::MemberRemoveRequest { id: follower.id };
        table.ask(format!("{role}: remove one that is up"), member.client().cluster().member_remove(request)).await;
    }
    // A transfer to the stopped member is not tested: etcd waits until the client's deadline.

    // Now only the follower is left.
    let (watch, renewals) = streams_that_require_a_leader(&cluster.members[1]).await;
    cluster.members[0].kill();
    let alone = &cluster.members[1];
    let began = Instant::now();
    until("the follower notices the loss of the leader", async || match alone.client().try_status().await?.leader {
        0 => Ok(()),
        _ => Err(Status::unavailable("the follower has not noticed the loss of the leader")),
    })
    .await;
    table.0.push(Line { request: "the loss is noticed".to_owned(), answer: String::new(), took: began.elapsed() });
    let asked = Instant::now();
    table.ask("watch that asks for a leader", watch).await;
    table.ask("keepalives that ask for a leader", renewals).await;
    println!(
        "{}: streams ended {:.2?} after the loss, {:.2?} after it was noticed",
        program.label,
        began.elapsed(),
        asked.elapsed()
    );
    services(&mut table, "no leader", alone).await;
    table.ask("no leader, asked for: put", alone.client().kv().put(with_leader(put()))).await;
    table.ask("no leader, asked for: range", alone.client().kv().range(with_leader(range(true)))).await;
    table
        .ask(
            "no leader, asked for: members",
            alone.client().cluster().member_list(with_leader(pb::MemberListRequest::default())),
        )
        .await;
    table
}

#[tokio::test]
async fn refusals_match_etcd() {
    let kvorum = tools::server_under_test();
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let etcd = Program::new("etcd", &etcd);
    let kvorum = Program::new("kvorum", &kvorum);
    let (theirs, ours) = tokio::join!(script(&etcd), script(&kvorum));
    let mut differences = Vec::new();
    let mut late = Vec::new();
    for (theirs, ours) in theirs.0.iter().zip(&ours.0) {
        assert_eq!(theirs.request, ours.request);
        let same = theirs.answer == ours.answer;
        let in_time = ours.took < theirs.took + SLACK;
        let mark = if same && in_time { "" } else { "   <-- differs" };
        println!(
            "{:45} {:70} {:>7.2?} {:>7.2?}{mark}",
            ours.request,
            if theirs.answer == ours.answer {
                ours.answer.clone()
            } else {
                format!("{} | {}", theirs.answer, ours.answer)
            },
            theirs.took,
            ours.took
        );
        if !same {
            differences.push(ours.request.clone());
        }
        if !in_time {
            late.push(ours.request.clone());
        }
    }
    assert!(differences.is_empty(), "{differences:?}");
    assert_eq!(theirs.0.len(), ours.0.len());
    assert!(late.is_empty(), "later than etcd's answers: {late:?}");
}
