//! Users, roles, tokens.

use std::time::Duration;

use kvorum_client::{Client, Code, Config, ErrorKind, EtcdError, EventExt, Header, LeaseEnd, Permission, WatchError};

use kvorum_testkit::{Folder, tools};

use crate::world::{World, retry_transient, tests_on};

tests_on!(
    crate::world::ALL_SERVERS => users_and_roles,
    logging_in,
    tokens_are_renewed,
    configured_tokens,
    authentication_enabled_later,
    the_password_is_changed_at_run_time,
    the_user_is_changed_at_run_time
);
tests_on!(crate::world::CURRENT_SERVERS => a_refused_renewal_ends_no_other_lease);

/// Enables authentication, with root and a user who may read and write keys with the prefix "app/".
pub async fn enable(client: &Client) {
    let auth = client.auth();
    auth.add_user("root", "root secret").await.unwrap();
    auth.add_role("root").await.unwrap();
    auth.grant_role("root", "root").await.unwrap();
    auth.add_role("app").await.unwrap();
    auth.grant_permission("app", Permission::read_write("app/").prefix()).await.unwrap();
    auth.add_user("app", "app secret").await.unwrap();
    auth.grant_role("app", "app").await.unwrap();
    auth.enable().await.unwrap();
}

async fn root(world: &World) -> Client {
    Client::connect_with(world.config().user("root", "root secret")).await.unwrap()
}

async fn app(world: &World) -> Client {
    Client::connect_with(world.config().user("app", "app secret")).await.unwrap()
}

async fn users_and_roles(world: World) {
    let auth = world.client.auth();
    assert!(auth.enable().await.unwrap_err().is(EtcdError::RootUserNotExist));
    assert!(auth.authenticate("a", "b").await.unwrap_err().is(EtcdError::AuthNotEnabled));
    enable(&world.client).await;
    let client = root(&world).await;
    let auth = client.auth();
    assert_eq!(auth.users().await.unwrap().users, ["app", "root"]);
    assert_eq!(auth.roles().await.unwrap().roles, ["app", "root"]);
    assert_eq!(auth.user("app").await.unwrap().roles, ["app"]);
    let permissions = auth.role("app").await.unwrap().perm;
    assert_eq!((permissions.len(), permissions[0].range_end.as_ref()), (1, &b"app0"[..]));
    assert!(auth.add_user("app", "x").await.unwrap_err().is(EtcdError::UserAlreadyExist));
    assert!(auth.add_role("app").await.unwrap_err().is(EtcdError::RoleAlreadyExist));
    auth.add_user_without_password("certificate").await.unwrap();
    auth.change_password("app", "other").await.unwrap();
    assert!(!auth.authenticate("app", "other").await.unwrap().token.is_empty());
    assert!(auth.authenticate("app", "app secret").await.unwrap_err().is(EtcdError::AuthFailed));
    auth.grant_permission("app", Permission::read("b")).await.unwrap();
    auth.revoke_permission("app", Permission::read("b")).await.unwrap();
    let error = auth.revoke_permission("app", Permission::read("b")).await.unwrap_err();
    assert!(error.is(EtcdError::PermissionNotGranted), "{error:?}");
    auth.revoke_role("app", "app").await.unwrap();
    auth.delete_user("app").await.unwrap();
    auth.delete_role("app").await.unwrap();
    assert!(auth.user("app").await.unwrap_err().is(EtcdError::UserNotFound));
    match auth.status().await {
        Ok(status) => assert!(status.enabled && status.auth_revision > 0),
        // etcd 3.4 does not have this call.
        Err(error) => assert_eq!(error.kind(), ErrorKind::Unimplemented),
    }
    auth.disable().await.unwrap();
    // Without authentication a password does no harm.
    client.put("a", "1").await.unwrap();
    root(&world).await.put("a", "1").await.unwrap();
}

async fn logging_in(world: World) {
    enable(&world.client).await;
    let error = world.client.put("app/a", "1").await.unwrap_err();
    assert!(error.is(EtcdError::UserEmpty) && !error.maybe_applied(), "{error:?}");
    let app = app(&world).await;
    app.put("app/a", "1").await.unwrap();
    let error = app.put("b", "1").await.unwrap_err();
    assert!(error.is(EtcdError::PermissionDenied) && !error.maybe_applied(), "{error:?}");
    // Every call carries the token, including those for members, leases and watches.
    app.cluster().members().await.unwrap();
    let lease = app.lease().hold(60).await.unwrap();
    app.put("app/b", "1").with_lease(lease.id()).await.unwrap();
    let granted = app.lease().grant(60).await.unwrap();
    assert!(app.lease().keep_alive(granted.id).next().await.unwrap().is_ok());
    let mut watch = app.watch("app/").prefix().await.unwrap();
    app.put("app/a", "2").await.unwrap();
    assert_eq!(watch.next().await.unwrap().unwrap().events[0].value(), "2");
    match app.watch("b").await {
        Err(WatchError::Cancelled(error)) => assert!(error.is(EtcdError::PermissionDenied), "{error:?}"),
        other => panic!("{:?}", other.err()),
    }
    // With a wrong password, the call fails, and the error does not contain the password.
    let wrong = Client::lazy(world.config().user("app", "a wrong one")).unwrap();
    let error = wrong.get("app/a").await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);
    assert!(error.text().contains("authentication failed") && !format!("{error:?}").contains("a wrong one"));
    for config in [Config::default().user("app", "app secret"), Config::default().token("app secret")] {
        assert!(!format!("{config:?}").contains("secret"));
    }
}

/// A restart discards all simple tokens: later calls and reopened streams need a new one.
async fn tokens_are_renewed(mut world: World) {
    enable(&world.client).await;
    let app = app(&world).await;
    let mut watch = app.watch("app/a").await.unwrap();
    let guard = app.lease().hold(60).await.unwrap();
    let mut seen = Vec::new();
    for round in 0..2 {
        world.restart();
        // Concurrent calls log in only once, and all of them succeed, including the write.
        let (put, get, leases, made) = tokio::join!(
            retry_transient(|| app.put("app/a", round.to_string()).into_future()),
            retry_transient(|| app.get("app/a").into_future()),
            retry_transient(|| app.lease().leases()),
            retry_transient(|| async { app.watch("app/b").await.map_err(kvorum_client::Error::from) }),
        );
        let _ = (get, leases, made);
        seen.push(put.revision());
        let mut revisions = Vec::new();
        while revisions.last() != Some(&put.revision()) {
            revisions.extend(watch.next().await.unwrap().unwrap().events.iter().map(EventExt::revision));
        }
    }
    assert!(seen.is_sorted() && !guard.is_lost());
    // Users change while a stream is open: new watches need a newer token.
    let root = root(&world).await;
    root.auth().change_password("root", "root secret").await.unwrap();
    let mut other = app.watch("app/c").await.unwrap();
    app.put("app/c", "1").await.unwrap();
    assert_eq!(other.next().await.unwrap().unwrap().events[0].key(), b"app/c");
}

/// JSON web tokens expire after a fixed time, even while in use, and when users change. A client with a password renews
/// them, even for open streams; a configured token is never renewed.
#[test]
#[ignore = "needs openssl and etcd"]
fn json_web_tokens_are_renewed() {
    let folder = Folder::new();
    let private = folder.file("key");
    let public = folder.file("key.pub");
    let openssl = |arguments: &[&str]| tools::run(std::process::Command::new("openssl").args(arguments));
    let made = openssl(&["genrsa", "-out", &private, "2048"])
        .and_then(|_| openssl(&["rsa", "-in", &private, "-pubout", "-out", &public]));
    if tools::or_skip(made.map_err(|error| format!("openssl: {error}"))).is_none() {
        return;
    }
    let flag = |ttl| format!("--auth-token=jwt,pub-key={public},priv-key={private},sign-method=RS256,ttl={ttl}");
    // The time of a token is cut to whole seconds, and it must outlast the calls that wait for it.
    crate::world::run_on(crate::world::ALL_SERVERS, &[&flag("3s")], expired_json_web_tokens);
    crate::world::run_on(crate::world::ALL_SERVERS, &[&flag("1h")], outdated_json_web_tokens);
}

async fn with_fixed_token(world: &World) -> Client {
    let token = world.client.auth().authenticate("app", "app secret").await.unwrap().token;
    Client::connect_with(world.config().token(token)).await.unwrap()
}

async fn expired_json_web_tokens(world: World) {
    enable(&world.client).await;
    let app = app(&world).await;
    let mut watch = app.watch("app/").prefix().await.unwrap();
    let guard = app.lease().hold(60).await.unwrap();
    // A client with a fixed token that is newer than the one the streams were opened with.
    let fixed = with_fixed_token(&world).await;
    let mut poll_interval = tokio::time::interval(Duration::from_millis(20));
    let error = loop {
        poll_interval.tick().await;
        if let Err(error) = fixed.get("app/a").await {
            break error;
        }
    };
    assert!(error.is(EtcdError::InvalidAuthToken) && !error.maybe_applied(), "{error:?}");
    // Concurrent calls log in only once; the streams continue and accept new watches.
    let puts = (0..20).map(|number| app.put(format!("app/{number}"), "1").into_future());
    futures_util::future::try_join_all(puts).await.unwrap();
    let mut seen = 0;
    while seen < 20 {
        seen += watch.next().await.unwrap().unwrap().events.len();
    }
    let mut made_later = app.watch("app/later").await.unwrap();
    app.put("app/later", "1").await.unwrap();
    assert_eq!(made_later.next().await.unwrap().unwrap().events[0].key(), b"app/later");
    assert!(!guard.is_lost());
}

/// Any change of users invalidates all tokens.
async fn outdated_json_web_tokens(world: World) {
    enable(&world.client).await;
    let app = app(&world).await;
    let _open_stream = app.watch("app/").prefix().await.unwrap();
    let guard = app.lease().hold(60).await.unwrap();
    let fixed = with_fixed_token(&world).await;
    let root = root(&world).await;
    root.auth().add_user("somebody", "else").await.unwrap();
    let error = fixed.put("app/a", "1").await.unwrap_err();
    assert!(error.is(EtcdError::AuthOldRevision) && !error.maybe_applied(), "{error:?}");
    app.put("app/a", "2").await.unwrap();
    root.auth().delete_user("somebody").await.unwrap();
    let mut made_later = app.watch("app/last").await.unwrap();
    app.put("app/last", "1").await.unwrap();
    assert_eq!(made_later.next().await.unwrap().unwrap().events[0].key(), b"app/last");
    assert!(!guard.is_lost());
}

async fn configured_tokens(world: World) {
    enable(&world.client).await;
    let token = world.client.auth().authenticate("app", "app secret").await.unwrap().token;
    let client = Client::connect_with(world.config().token(token)).await.unwrap();
    client.put("app/a", "1").await.unwrap();
    let client = Client::connect_with(world.config().token("nonsense.1")).await.unwrap();
    let error = client.put("app/a", "1").await.unwrap_err();
    assert!(error.is(EtcdError::InvalidAuthToken) && !error.maybe_applied(), "{error:?}");
}

async fn authentication_enabled_later(world: World) {
    let app = app(&world).await;
    app.put("app/a", "1").await.unwrap();
    enable(&world.client).await;
    app.put("app/a", "2").await.unwrap();
    let mut watch = app.watch("app/a").await.unwrap();
    app.put("app/a", "3").await.unwrap();
    assert_eq!(watch.next().await.unwrap().unwrap().events[0].value(), "3");
}

/// A new password ends the user's simple tokens, and a restart ends all streams.
async fn the_password_is_changed_at_run_time(mut world: World) {
    enable(&world.client).await;
    let outdated = app(&world).await;
    let app = app(&world).await;
    let mut watch = app.watch("app/a").await.unwrap();
    let lease = app.lease().grant(60).await.unwrap().id;
    let mut renewals = app.lease().keep_alive(lease);
    renewals.next().await.unwrap().unwrap();

    app.clone().set_user("app", "new secret");
    app.get("app/a").await.expect("the token is still valid");
    let without_token = Client::lazy(world.config().user("app", "app secret")).unwrap();
    without_token.set_user("app", "new secret");
    // A program that retries the change repeats this call.
    without_token.set_user("app", "new secret");
    without_token.get("app/a").await.expect("the login falls back on the previous password");
    root(&world).await.auth().change_password("app", "new secret").await.unwrap();
    let revision = app.put("app/a", "1").await.unwrap().revision();
    assert_eq!(watch.next().await.unwrap().unwrap().events[0].revision(), revision);

    // A client whose logins were refused works again once it has the new password.
    assert!(outdated.get("app/a").await.unwrap_err().is(EtcdError::AuthFailed));
    outdated.set_user("app", "new secret");
    outdated.get("app/a").await.unwrap();

    world.restart();
    let revision = retry_transient(|| app.put("app/a", "2").into_future()).await.revision();
    while watch.next().await.unwrap().unwrap().events.last().is_none_or(|event| event.revision() < revision) {}
    while renewals.next().await.unwrap().unwrap().revision() < revision {}
}

async fn the_user_is_changed_at_run_time(world: World) {
    enable(&world.client).await;
    let client = &world.client;
    client.set_user("root", "root secret");
    let mut of_root = client.watch("b").await.unwrap();

    client.set_user("app", "app secret");
    assert!(client.put("b", "1").await.unwrap_err().is(EtcdError::PermissionDenied));
    match client.watch("b").await {
        Err(WatchError::Cancelled(error)) => assert!(error.is(EtcdError::PermissionDenied), "{error:?}"),
        other => panic!("{:?}", other.err()),
    }

    client.set_user("root", "root secret");
    client.put("b", "1").await.unwrap();
    assert_eq!(of_root.next().await.unwrap().unwrap().events[0].value(), "1");
}

/// A user may renew a lease only if it may write all keys of the lease. The refusal ends the stream of all renewals.
async fn a_refused_renewal_ends_no_other_lease(world: World) {
    enable(&world.client).await;
    let app = app(&world).await;
    let root = root(&world).await;
    let kept = app.lease().hold(600).await.unwrap();
    let foreign = root.lease().grant(600).await.unwrap().id;
    root.put("b", "1").with_lease(foreign).await.unwrap();

    let end = app.lease().keep_alive(foreign).next().await.unwrap().unwrap_err();
    assert!(matches!(&end, LeaseEnd::Failed(error) if error.is(EtcdError::PermissionDenied)), "{end}");

    let later = app.lease().grant(600).await.unwrap().id;
    app.lease().keep_alive(later).next().await.unwrap().unwrap();
    assert!(!kept.is_lost());
}
