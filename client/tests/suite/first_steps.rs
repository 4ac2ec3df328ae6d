//! Typical first steps and mistakes: forms of addresses and conditions, refused credentials, a missing or ended tokio
//! runtime.

use std::future::IntoFuture;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use kvorum_client::{Client, Compare, Config, Error, ErrorKind, EtcdError, LeaseEnd, Put, WatchError};
use kvorum_embedded::Member;
use tokio::runtime::{Builder, Runtime};

use crate::auth::enable;
use crate::world::{Kind, LONG, World, tests_on};

tests_on!(crate::world::ALL_SERVERS => credentials_are_checked_when_connecting);

async fn credentials_are_checked_when_connecting(world: World) {
    enable(&world.client).await;
    let error = Client::connect_with(world.config().user("app", "wrong")).await.err().unwrap();
    assert!(error.is(EtcdError::AuthFailed), "{error:?}");
    let outcome = Client::connect_with(world.config()).await;
    let error = match (world.kind, outcome) {
        // etcd 3.4 does not report this before the first call that needs a user.
        (Kind::Installed, Ok(client)) => client.get("a").await.unwrap_err(),
        (_, outcome) => outcome.expect_err("the server requires a user"),
    };
    assert!(error.is(EtcdError::UserEmpty), "{error:?}");
    assert_eq!(error.text(), EtcdError::UserEmpty.text());
    let expected = "etcdserver: user name is empty; authentication is on, and this client has no user";
    assert_eq!(error.to_string(), expected);
    // The server's text is the same here, but has another meaning.
    let root = Client::connect_with(world.config().user("root", "root secret")).await.unwrap();
    let error = root.auth().add_user("", "secret").await.unwrap_err();
    assert_eq!(error.to_string(), "etcdserver: user name is empty");
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_endpoint_and_one_compare_need_no_list() {
    let member = Member::start();
    let url = member.client_url();
    let host_and_port = url.strip_prefix("http://").unwrap();
    let client = Client::connect(host_and_port).await.unwrap();
    let put = client.txn().when(Compare::is_missing("a")).then(Put::new("a", "1")).await.unwrap();
    assert!(put.succeeded);
    assert_eq!(Client::connect(&url).await.unwrap().endpoints(), std::slice::from_ref(&url));
    let both = Client::connect(format!("{url},{host_and_port}")).await.unwrap();
    assert_eq!(both.endpoints(), [&url, host_and_port]);
}

fn assert_names_runtime(error: &Error) {
    assert_eq!(error.kind(), ErrorKind::Configuration, "{error:?}");
    assert!(error.text().contains("tokio runtime"), "{error:?}");
}

/// As with a client in a static variable that several `#[tokio::test]`s share.
#[test]
fn an_ended_runtime_is_reported_at_once() {
    let member = Member::start();
    let config = Config::new(member.client_url()).request_timeout(LONG).dial_timeout(LONG);
    let first = runtime();
    let (client, mut watch, mut kept, guard) = first.block_on(async {
        let client = Client::connect_with(config).await.unwrap();
        let watch = client.watch("a").await.unwrap();
        let guard = client.lease().hold(60).await.unwrap();
        let mut kept = client.lease().keep_alive(guard.id());
        kept.next().await.unwrap().unwrap();
        (client, watch, kept, guard)
    });
    drop(first);
    let began = Instant::now();
    runtime().block_on(async {
        assert_names_runtime(&client.get("a").await.unwrap_err());
        assert_names_runtime(&client.put("a", "1").await.unwrap_err());
        assert_names_runtime(&client.connection().ready().await.unwrap_err());
        for end in [watch.next().await.unwrap().map(drop), client.watch("b").await.map(drop)] {
            match end {
                Err(WatchError::Failed(error)) => assert_names_runtime(&error),
                other => panic!("{other:?}"),
            }
        }
        let mut again = client.lease().keep_alive(guard.id());
        for end in
            [kept.next().await.unwrap().unwrap_err(), again.next().await.unwrap().unwrap_err(), guard.lost().await]
        {
            match end {
                LeaseEnd::Failed(error) => assert_names_runtime(&error),
                other => panic!("{other:?}"),
            }
        }
        assert!(guard.is_lost());
    });
    assert!(began.elapsed() < LONG / 2, "{:?}", began.elapsed());
}

#[test]
fn a_missing_runtime_is_an_error() {
    /// Without a runtime, a future must complete at the first poll.
    fn poll<F: IntoFuture>(future: F) -> F::Output {
        match pin!(future.into_future()).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => output,
            Poll::Pending => panic!("the future is pending"),
        }
    }
    assert_names_runtime(&poll(Client::connect("localhost:2379")).err().unwrap());
    assert_names_runtime(&Client::lazy(Config::default()).err().unwrap());
    let member = Member::start();
    let runtime = runtime();
    let client = runtime.block_on(Client::connect(member.client_url())).unwrap();
    assert_names_runtime(&poll(client.get("a")).unwrap_err());
    assert_names_runtime(&poll(client.lease().keep_alive_once(1)).unwrap_err());
    assert_names_runtime(poll(client.watch("a")).err().unwrap().error().unwrap());
}

#[test]
fn a_runtime_without_io_is_reported_at_once() {
    let runtime = Builder::new_current_thread().enable_time().build().unwrap();
    let config = Config::default().dial_timeout(LONG);
    let began = Instant::now();
    let error = runtime.block_on(Client::connect_with(config)).err().unwrap();
    assert_names_runtime(&error);
    assert!(error.text().contains("enable_all"), "{error}");
    assert!(began.elapsed() < LONG / 2, "{:?}", began.elapsed());
}
