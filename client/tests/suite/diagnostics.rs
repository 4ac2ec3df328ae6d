//! The service Diagnostics, which only Kvorum has.

use kvorum_client::diagnostics::{ActivityRequest, Period, SlowRequestsRequest, Stage, StageTime, Usage};
use kvorum_client::{Client, Config, ErrorKind, EtcdError};
use kvorum_testkit::process::{Cluster, Member, Program};
use kvorum_testkit::tools;

use crate::auth::enable;
use crate::world::soon;

#[tokio::test]
async fn one_member_tells_about_all() {
    let kvorum = tools::server_under_test();
    let program = Program::new("m", &kvorum);
    let mut cluster = Cluster::bootstrap(&[&program; 3], &[]).await;
    let client = Client::connect(cluster.members[0].url()).await.unwrap();
    let activity = async |client: &Client| soon(client.diagnostics().activity(ActivityRequest::default())).await;

    let members = activity(&client).await.unwrap().members;
    assert_eq!(members.len(), 3);
    assert!(members.iter().all(|member| member.unavailable.is_empty() && member.db_size > 0), "{members:?}");

    // A follower: what a killed leader had not replicated yet would only time out.
    let follower = if cluster.leader().await == 2 { 1 } else { 2 };
    cluster.members[follower].kill();
    let mut unavailable = activity(&client).await.unwrap().members;
    unavailable.retain(|member| !member.unavailable.is_empty());
    assert_eq!(unavailable.len(), 1, "{unavailable:?}");
    assert!(!unavailable[0].member_name.is_empty());

    enable(&client).await;
    let login = async |name: &str| {
        let config = Config::new([cluster.members[0].url()]).user(name, format!("{name} secret"));
        Client::connect_with(config).await.unwrap()
    };
    let error = activity(&login("app").await).await.unwrap_err();
    assert!(error.is(EtcdError::PermissionDenied), "{error:?}");
    assert!(activity(&login("root").await).await.is_ok());
}

fn time_in(stage: Stage, stages: &[StageTime]) -> u64 {
    stages.iter().filter(|time| time.stage() == stage).map(|time| time.microseconds).sum()
}

#[tokio::test]
async fn a_member_knows_who_uses_it_for_what_and_where_the_time_goes() {
    let member = kvorum_embedded::Member::start();
    let address = member.client_url();
    enable(&Client::connect(&address).await.unwrap()).await;
    let login = async |name: &str| {
        let config = Config::new([&address]).user(name, format!("{name} secret"));
        Client::connect_with(config).await.unwrap()
    };
    let root = login("root").await;
    let app = login("app").await;
    for number in 0..20 {
        app.put(format!("app/jobs/{number}"), "x".repeat(1_000)).await.unwrap();
    }
    for _ in 0..5 {
        app.get("app/jobs/7").await.unwrap();
        app.get("app/jobs/").prefix().await.unwrap();
    }

    for period in [Period::Minute, Period::Hour] {
        let request =
            ActivityRequest { period: period.into(), limit: 100, only_this_member: true, accept_recent: false };
        // Each thread of the member reports twice a second.
        let activity = loop {
            let activity = root.diagnostics().activity(request).await.unwrap().members.remove(0);
            if activity.prefixes.iter().any(|prefix| prefix.name == "app/jobs/" && prefix.calls == 30) {
                break activity;
            }
        };
        let usage = |list: &[Usage], name: &str| list.iter().find(|usage| usage.name == name).cloned().unwrap();
        let app = usage(&activity.users, "app");
        assert_eq!(app.calls, 31, "with the login");
        assert!(app.received_bytes > 20_000 && app.sent_bytes > 100_000 && app.microseconds > 0, "{app:?}");
        let login_bytes = app.sent_bytes - usage(&activity.prefixes, "app/jobs/").sent_bytes;
        assert!((1..100).contains(&login_bytes), "a header and a token have {login_bytes} bytes");
        assert_eq!((usage(&activity.keys, "app/jobs/7").calls, usage(&activity.keys, "app/jobs/8").calls), (6, 1));
        assert_eq!(usage(&activity.methods, "/etcdserverpb.KV/Put").calls, 20);
        assert!(usage(&activity.clients, "127.0.0.1").calls > 30);
        let sum =
            |value: fn(&kvorum_client::diagnostics::Interval) -> u64| activity.intervals.iter().map(value).sum::<u64>();
        assert!(sum(|interval| interval.calls) > 40 && sum(|interval| interval.received_bytes) > 20_000);
        for stage in [Stage::Disk, Stage::Login] {
            let time: u64 = activity.intervals.iter().map(|interval| time_in(stage, &interval.stages)).sum();
            assert!(time > 0, "{stage:?}: {:?}", activity.intervals);
        }
        assert!(activity.connections >= 2, "{activity:?}");
    }

    // Passwords are hashed slowly on purpose.
    let request = SlowRequestsRequest { limit: 100, ..SlowRequestsRequest::default() };
    let slow = root.diagnostics().slow_requests(request).await.unwrap().requests;
    assert!(slow.is_sorted_by_key(|request| std::cmp::Reverse(request.microseconds)));
    let login = slow.iter().find(|request| request.method == "/etcdserverpb.Auth/Authenticate").unwrap();
    assert_eq!(time_in(Stage::Login, &login.stages), login.microseconds);
    assert!(login.reason.contains("s verifying the password or token"), "{login:?}");
    assert!(
        login.client.starts_with("127.0.0.1:") && login.member_id != 0 && login.ended_milliseconds > 0,
        "{login:?}"
    );
    assert!(!format!("{slow:?}").contains("secret") && !format!("{slow:?}").contains("xxx"), "{slow:?}");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_does_not_know_it() {
    let Some(etcd) = tools::or_skip(tools::released("etcd")) else { return };
    let member = Member::start(&etcd, &[]).expect("a member");
    let client = Client::connect(member.url()).await.unwrap();
    assert_eq!(client.diagnostics().diagnose().await.unwrap_err().kind(), ErrorKind::Unimplemented);
}
