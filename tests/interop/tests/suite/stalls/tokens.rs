//! A member that lags behind a change of users.

use kvorum_testkit::slow_disk::LOG_FILES;

use super::*;

fn with_token<T>(token: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("token", token.parse().expect("a token is a header's value"));
    request
}

#[tokio::test]
async fn a_linearizable_read_refuses_a_token_that_ended_while_it_waited() {
    let Some(Stage { cluster, disks, .. }) = &Stage::start(3, &["--bcrypt-cost=4"]).await else { return };
    let leader = cluster.client(LEADER);
    let follower = cluster.client(FOLLOWER);
    let id = leader.grant(1_000).await;
    leader.try_put(pb::PutRequest { lease: id, ..put("key", "") }).await.expect("a put");
    let root = || "root".to_owned();
    let mut auth = leader.auth();
    auth.user_add(pb::AuthUserAddRequest { name: root(), password: root(), ..Default::default() })
        .await
        .expect("accepted");
    auth.role_add(pb::AuthRoleAddRequest { name: root() }).await.expect("accepted");
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: root(), role: root() }).await.expect("accepted");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("accepted");
    let login = follower.auth().authenticate(pb::AuthenticateRequest { name: root(), password: root() }).await;
    let token = login.expect("a login").into_inner().token;

    disks[FOLLOWER].stall(LOG_FILES);
    leader.kv().put(with_token(&token, put("other", ""))).await.expect("a put");
    eventually(|| disks[FOLLOWER].has_stalled_sync()).await;
    let change = pb::AuthUserChangePasswordRequest { name: root(), password: "new".to_owned(), ..Default::default() };
    auth.user_change_password(with_token(&token, change)).await.expect("a new password");
    let mut members = follower.cluster();
    let mut leases = follower.lease();
    let (members, keys, ()) = tokio::join!(
        members.member_list(with_token(&token, pb::MemberListRequest { linearizable: true })),
        leases.lease_time_to_live(with_token(&token, pb::LeaseTimeToLiveRequest { id, keys: true })),
        async {
            // Calls that arrive later than this are refused too.
            tokio::time::sleep(Duration::from_millis(500)).await;
            disks[FOLLOWER].resume();
        }
    );
    for answer in [members.map(drop), keys.map(drop)] {
        assert_eq!(answer.expect_err("the token has ended").message(), EtcdError::InvalidAuthToken.text());
    }
}
