//! Requests that take far more memory than their size.

use kvorum_api::{authpb, kvorumpb, v3electionpb};
use kvorum_testkit::process::QUICK_ELECTIONS;
use kvorum_testkit::wait;

use super::*;

/// Each grant writes the whole role again, also when the log is replayed.
#[tokio::test]
async fn a_burst_of_small_grants_to_a_large_role_fits_also_after_a_crash() {
    let Some((mut member, peak)) = start() else { return };
    let client = member.client();
    let grant = async |key: Vec<u8>| {
        let perm = Some(authpb::Permission { key: key.into(), ..Default::default() });
        let grant = pb::AuthRoleGrantPermissionRequest { name: "large".into(), perm };
        client.auth().role_grant_permission(grant).await.expect("there is room");
    };
    client.auth().role_add(pb::AuthRoleAddRequest { name: "large".into() }).await.expect("there is room");
    grant(vec![0; MEGABYTE]).await;

    join_all((1..=200).map(|key| grant(vec![key]))).await;
    peak.check();

    member.kill();
    member.restart().expect("the member restarts");
    let role = member.client().auth().role_get(pb::AuthRoleGetRequest { role: "large".into() }).await;
    assert_eq!(role.expect("it exists").into_inner().perm.len(), 201);
    assert!(usage::memory(member.process_id()).expect("it runs").peak_bytes >> 20 < LIMIT_MIB);
}

/// A change of users or roles copies them all, if a reader still has the earlier ones.
#[tokio::test]
async fn logins_that_wait_during_changes_of_roles_keep_no_copies_of_the_users() {
    let Some((member, _)) = start() else { return };
    let client = member.client();
    let add_user = async |name: String, no_password| {
        let options = Some(authpb::UserAddOptions { no_password });
        let add = pb::AuthUserAddRequest { name, password: "secret".into(), options, ..Default::default() };
        client.auth().user_add(add).await.expect("there is room");
    };
    for batch in 0..50 {
        join_all((0..200).map(|number| add_user(format!("{batch}/{number}"), true))).await;
    }
    add_user("root".into(), false).await;
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    client.auth().user_grant_role(grant).await.expect("the user exists");
    client.auth().auth_enable(pb::AuthEnableRequest {}).await.expect("there is a root");
    let login = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let token = client.auth().authenticate(login.clone()).await.expect("a login").into_inner().token;

    let before = usage::memory(member.process_id()).expect("it runs").anonymous_bytes;
    let peak = Peak::of(&member);
    let mut logins = tokio::task::JoinSet::new();
    for number in 0..200 {
        let (mut auth, login) = (member.client().auth(), login.clone());
        logins.spawn(async move { auth.authenticate(login).await });
        let mut add = tonic::Request::new(pb::AuthRoleAddRequest { name: number.to_string() });
        add.metadata_mut().insert("token", token.parse().expect("a header"));
        client.auth().role_add(add).await.expect("there is room");
    }

    // Each copy takes over half a megabyte.
    let growth = peak.0.load(Ordering::Relaxed).saturating_sub(before) as usize;
    assert!(growth < 20 * MEGABYTE, "the member grew by {growth} bytes");
}

#[tokio::test]
async fn long_hashes_of_passwords_are_rejected_before_they_take_a_quarter_of_the_index() {
    let Some((member, _peak)) = start() else { return };
    let mut auth = member.client().auth();
    let mut change_password = async |number: usize, hashed_password: String| {
        let name = number.to_string();
        let add = pb::AuthUserAddRequest { name: name.clone(), password: "first".into(), ..Default::default() };
        auth.user_add(add).await.ok();
        let change = pb::AuthUserChangePasswordRequest { name, hashed_password, ..Default::default() };
        auth.user_change_password(change).await.map(drop).map_err(|status| status.message().to_owned())
    };

    // In base64, that is a mebibyte. The index may have 60 MiB.
    let long = "AAAA".repeat((1 << 20) / 3);
    for number in 0..15 {
        assert_eq!(change_password(number, long.clone()).await, Ok(()), "user {number}");
    }
    assert_eq!(change_password(0, long).await, Err(EtcdError::NoSpace.text().to_owned()));
    assert_eq!(change_password(0, "AAAA".repeat(20)).await, Ok(()));
}

#[tokio::test]
async fn the_keys_of_a_lease_that_fills_the_index_are_listed_without_a_copy() {
    let program = Program::under_test();
    let mut cluster = Cluster::prepare_all(&[&program; 2], FLAGS.map(str::to_owned)[..2].to_vec());
    let Some(members) = cluster.members.drain(..).map(limited).collect() else { return };
    cluster.members = members;
    cluster.start_together().expect("the members start");
    let client = cluster.client(0);
    let lease = 7;
    client.lease().lease_grant(pb::LeaseGrantRequest { ttl: 3_600, id: lease }).await.expect("a lease");

    let mut keys = Vec::new();
    loop {
        let batch = Vec::from_iter((keys.len()..).take(100).map(|number| format!("{number:03000}")));
        let leased = |key: &String| pb::request_op::Request::RequestPut(pb::PutRequest { lease, ..put(key, "") });
        let success = batch.iter().map(|key| pb::RequestOp { request: Some(leased(key)) }).collect();
        match client.kv().txn(pb::TxnRequest { success, ..Default::default() }).await {
            Ok(_) => keys.extend(batch),
            Err(refusal) => break assert_eq!(refusal.message(), EtcdError::NoSpace.text()),
        }
    }

    // One member is the leader, and the other a follower.
    for member in &cluster.members {
        member.client().get("applied").await;
        let before = usage::memory(member.process_id()).expect("it runs").anonymous_bytes;
        let peak = Peak::of(member);
        assert!(member.client().time_to_live(lease).await.keys == keys);
        let growth = peak.0.load(Ordering::Relaxed).saturating_sub(before) as usize;
        assert!(growth < keys.len() * 3_000 / 2, "{growth} bytes for {} keys", keys.len());

        // A follower that runs etcd asks for the whole list: a `LeaseInternalRequest` for lease 7, with keys.
        let request = "\x0a\x04\x08\x07\x10\x01";
        let (code, refusal) = http::post(member.peer_url(), "/leases/internal", request);
        assert_eq!((code, refusal.trim()), (400, "the leader has too little memory to list the keys"));
        peak.check();
    }
}

#[tokio::test]
async fn a_burst_of_alarms_raises_no_more_than_the_limit() {
    let Some((member, _peak)) = start() else { return };
    let client = member.client();
    let alarm = async |action: pb::alarm_request::AlarmAction, member_id| {
        let request = pb::AlarmRequest { action: action.into(), member_id, alarm: pb::AlarmType::Nospace.into() };
        client.maintenance().alarm(request).await.map(|response| response.into_inner().alarms.len())
    };

    let raised = join_all((1..=300).map(|member_id| alarm(pb::alarm_request::AlarmAction::Activate, member_id))).await;
    let refusals = raised.into_iter().filter_map(Result::err).map(|status| status.code());
    assert_eq!(Vec::from_iter(refusals), [Code::ResourceExhausted; 300 - 128]);
    assert_eq!(alarm(pb::alarm_request::AlarmAction::Get, 0).await.expect("a list"), 128);

    let active = client.maintenance().alarm(pb::AlarmRequest::default()).await.expect("a list").into_inner().alarms[0];
    let again = alarm(pb::alarm_request::AlarmAction::Activate, active.member_id).await;
    assert_eq!(again.expect("an active alarm needs no room"), 1);
}

/// Activations take turns, so that their limit holds.
#[tokio::test]
async fn alarms_without_a_quorum_time_out_together() {
    let program = Program::under_test();
    let mut cluster = Cluster::bootstrap(&[&program, &program], &[QUICK_ELECTIONS]).await;
    cluster.members[1].kill();
    let client = cluster.client(0);
    let activate = async |member_id| {
        let (action, alarm) = (pb::alarm_request::AlarmAction::Activate.into(), pb::AlarmType::Nospace.into());
        client.maintenance().alarm(pb::AlarmRequest { action, member_id, alarm }).await.expect_err("no quorum").code()
    };

    // One after another, the timeouts would take over ten minutes.
    let codes = tokio::time::timeout(wait::LONG, join_all((1..=100).map(activate))).await;
    for code in codes.expect("all calls end") {
        // A call gets DEADLINE_EXCEEDED if its proposal never left the member's queue.
        assert!(matches!(code, Code::Unavailable | Code::DeadlineExceeded), "{code:?}");
    }
}

#[tokio::test]
async fn elections_with_long_names_are_rejected_before_they_fill_the_memory() {
    let Some((member, peak)) = start() else { return };
    let name = bytes::Bytes::from(vec![b'n'; MEGABYTE / 4]);
    let elections = || v3electionpb::election_client::ElectionClient::new(connect(&member));
    let clients = [(); 5].map(|()| elections());

    let observe = async |mut client: v3electionpb::election_client::ElectionClient<Channel>| {
        client.observe(v3electionpb::LeaderRequest { name: name.clone() }).await
    };
    let observers = join_all(clients.iter().cycle().take(300).cloned().map(observe)).await;
    assert!(observers.iter().any(Result::is_ok));
    for refusal in observers.iter().filter_map(|observer| observer.as_ref().err()) {
        assert_eq!(refusal.message(), EtcdError::RequestTooManyRequests.text());
    }

    assert_serves_a_watch(&member).await;
    peak.check();
}

#[tokio::test]
async fn a_burst_of_reports_with_long_lists_is_examined_in_turns() {
    let Some((member, peak)) = start() else { return };
    let report = kvorumpb::MemberReport { slow_requests: vec![Default::default(); 20_000], ..Default::default() };
    let request = kvorumpb::ExamineRequest { reports: vec![report], ..Default::default() };
    let client = kvorumpb::diagnostics_client::DiagnosticsClient::new(connect(&member));

    for examined in join_all((0..100).map(async |_| client.clone().examine(request.clone()).await)).await {
        examined.expect("no call is rejected");
    }
    peak.check();
}

/// Sends 800 calls whose replies have 256 KiB. Returns their errors, once the member has stayed within its memory.
async fn list_folders_at_once(connections: usize) -> Option<Vec<tonic::Status>> {
    let (mut member, peak) = start()?;
    member.client().kv().txn(long_keys(0)).await.expect("there is room");
    let clients = Vec::from_iter((0..connections).map(|_| kvorumpb::keys_client::KeysClient::new(connect(&member))));
    let folder = kvorumpb::ListFolderRequest { prefix: "0/".into(), ..Default::default() };
    for client in &clients {
        let first = kvorumpb::ListFolderRequest { limit: 1, ..folder.clone() };
        client.clone().list_folder(first).await.expect("the client connects");
    }

    // The calls pile up in the sockets, and are then accepted together.
    member.signal(Signal::STOP);
    let calls = clients.iter().cycle().take(800).cloned();
    let lists = join_all(calls.map(async |mut client| client.list_folder(folder.clone()).await.map(drop)));
    let resume = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        member.signal(Signal::CONT);
    };
    let (lists, ()) = tokio::join!(lists, resume);

    assert_serves_a_watch(&member).await;
    peak.check();
    Some(lists.into_iter().filter_map(Result::err).collect())
}

#[tokio::test]
async fn a_burst_of_small_calls_with_long_replies_is_rejected_before_it_fills_the_memory() {
    for refusal in list_folders_at_once(1).await.into_iter().flatten() {
        assert_eq!(refusal.message(), EtcdError::RequestTooManyRequests.text());
    }
}

/// The first reply of each connection is never rejected, so the member must close connections.
#[tokio::test]
async fn a_crowd_of_small_calls_with_long_replies_does_not_fill_the_memory() {
    list_folders_at_once(400).await;
}
