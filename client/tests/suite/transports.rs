//! Custom transports: a client without a network.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use kvorum_client::transport::{BoxFuture, CallHead, Failure, ReceiveHalf, SendHalf, Sent};
use kvorum_client::{Client, Code, Config, Connection, Error, EtcdError, Transport};

/// Answers every call from a script.
#[derive(Clone)]
struct Scripted {
    calls: Arc<AtomicUsize>,
    script: fn(usize, &CallHead) -> Result<Bytes, Failure>,
}

impl Transport for Scripted {
    fn unary(&self, head: CallHead, _message: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let outcome = (self.script)(self.calls.fetch_add(1, Ordering::SeqCst), &head);
        Box::pin(async move { outcome })
    }

    fn stream(
        &self,
        _head: CallHead,
    ) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
        Box::pin(async { Err(Failure::new(Code::Unimplemented, "no streams here", Sent::Never)) })
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
        Box::pin(async { Ok(()) })
    }

    fn endpoints(&self) -> Vec<String> {
        vec!["here".to_owned()]
    }

    fn set_endpoints(&self, _endpoints: &[String]) -> Result<(), Error> {
        Ok(())
    }
}

fn scripted(script: fn(usize, &CallHead) -> Result<Bytes, Failure>) -> (Client, Arc<AtomicUsize>) {
    let transport = Scripted { calls: Arc::default(), script };
    let calls = Arc::clone(&transport.calls);
    let config = Config::new(["here"])
        .request_timeout(Duration::from_secs(30))
        .backoff(Duration::from_millis(1), Duration::from_millis(1));
    (Client::over(&Connection::over(transport, config)), calls)
}

fn fail(code: Code, error: EtcdError, sent: Sent) -> Result<Bytes, Failure> {
    Err(Failure::new(code, error.text(), sent))
}

/// The retry rules: how many attempts are made if a call fails three times.
#[tokio::test]
async fn retry_rules() {
    // Unavailable, possibly executed: reads are retried, writes are not.
    fn unavailable(call: usize, _head: &CallHead) -> Result<Bytes, Failure> {
        if call < 3 { fail(Code::Unavailable, EtcdError::Timeout, Sent::Maybe) } else { Ok(Bytes::new()) }
    }
    let (client, calls) = scripted(unavailable);
    client.get("a").await.unwrap();
    assert_eq!(calls.load(Ordering::SeqCst), 4);
    let (client, calls) = scripted(unavailable);
    assert!(client.put("a", "1").await.unwrap_err().maybe_applied());
    assert!(client.delete("a").await.unwrap_err().maybe_applied());
    assert!(client.txn().then(kvorum_client::Put::new("a", "1")).await.unwrap_err().maybe_applied());
    assert_eq!(calls.load(Ordering::SeqCst), 3);
    let (client, calls) = scripted(unavailable);
    client.txn().then(kvorum_client::Get::new("a")).await.unwrap();
    assert_eq!(calls.load(Ordering::SeqCst), 4, "a transaction that only reads is a read");

    // Certainly not executed: writes are retried, too.
    fn refused(call: usize, _head: &CallHead) -> Result<Bytes, Failure> {
        match call {
            0 => fail(Code::Unavailable, EtcdError::NoLeader, Sent::Maybe),
            1 => Err(Failure::new(Code::Unavailable, "going away", Sent::Never)),
            2 => fail(Code::Unknown, EtcdError::RequestTooManyRequests, Sent::Maybe),
            _ => Ok(Bytes::new()),
        }
    }
    let (client, calls) = scripted(refused);
    client.put("a", "1").await.unwrap();
    assert_eq!(calls.load(Ordering::SeqCst), 4);

    // Permanent errors are never retried.
    let (client, calls) = scripted(|_, _| fail(Code::OutOfRange, EtcdError::Compacted, Sent::Maybe));
    assert!(client.get("a").await.unwrap_err().is(EtcdError::Compacted));
    assert_eq!(calls.load(Ordering::SeqCst), 1);
}

/// Calls that need a leader make a member without one refuse them; others do not.
#[tokio::test]
async fn the_leader_is_required_where_it_is_needed() {
    let (client, _) = scripted(|_, head| {
        let needs = !head.path.ends_with("Status");
        assert_eq!(head.require_leader, needs && head.token.is_none(), "{}", head.path);
        Ok(Bytes::new())
    });
    client.put("a", "1").await.unwrap();
    client.get("a").await.unwrap();
    client.maintenance().status().await.unwrap();
    let (client, _) = scripted(|_, head| {
        assert!(!head.require_leader);
        Ok(Bytes::new())
    });
    client.get("a").serializable().await.unwrap();
}

/// A lagging member accepts a token later than the others.
#[tokio::test]
async fn a_lagging_member_accepts_a_token_later() {
    static LOGINS: AtomicUsize = AtomicUsize::new(0);
    let transport = Scripted {
        calls: Arc::default(),
        script: |call, head| match head.path {
            "/etcdserverpb.Auth/Authenticate" => {
                LOGINS.fetch_add(1, Ordering::SeqCst);
                Ok(Bytes::from_static(&[0x12, 1, b't']))
            }
            _ if call < 8 => fail(Code::Unauthenticated, EtcdError::InvalidAuthToken, Sent::Maybe),
            _ => Ok(Bytes::new()),
        },
    };
    let config = Config::default().user("a", "b").backoff(Duration::from_millis(1), Duration::from_millis(1));
    Client::over(&Connection::over(transport, config)).put("a", "1").await.unwrap();
    assert_eq!(LOGINS.load(Ordering::SeqCst), 3);
}

/// The client stops logging in if its tokens are refused again and again. The call then fails as not executed.
#[tokio::test]
async fn repeated_logins_are_limited() {
    let transport = Scripted {
        calls: Arc::default(),
        script: |_, head| match head.path {
            "/etcdserverpb.Auth/Authenticate" => Ok(Bytes::from_static(&[0x12, 1, b't'])),
            _ => {
                assert_eq!(head.token.as_deref(), Some("t"));
                fail(Code::Unauthenticated, EtcdError::InvalidAuthToken, Sent::Maybe)
            }
        },
    };
    let calls = Arc::clone(&transport.calls);
    let config = Config::default().user("a", "b").backoff(Duration::from_millis(1), Duration::from_millis(1));
    let client = Client::over(&Connection::over(transport, config));
    let error = client.put("a", "1").await.unwrap_err();
    assert!(error.is(EtcdError::InvalidAuthToken) && !error.maybe_applied());
    assert_eq!(calls.load(Ordering::SeqCst), 11, "three logins, each with an attempt, and five more with the last");
}

/// Users or roles changed while a write of a caller without a token, known by its certificate, was on its way.
#[tokio::test]
async fn writes_are_repeated_after_a_change_of_users() {
    let (client, calls) = scripted(|call, _| match call {
        0 => fail(Code::InvalidArgument, EtcdError::AuthOldRevision, Sent::Maybe),
        _ => Ok(Bytes::new()),
    });
    client.put("a", "1").await.unwrap();
    assert_eq!(calls.load(Ordering::SeqCst), 2);
}

/// Members may apply the change at different times, so one repetition is not always enough.
#[tokio::test]
async fn writes_are_repeated_while_users_change() {
    let (client, calls) = scripted(|call, _| match call {
        0..5 => fail(Code::InvalidArgument, EtcdError::AuthOldRevision, Sent::Maybe),
        _ => Ok(Bytes::new()),
    });
    client.put("a", "1").await.unwrap();
    assert_eq!(calls.load(Ordering::SeqCst), 6);
    let (client, calls) = scripted(|_, _| fail(Code::InvalidArgument, EtcdError::AuthOldRevision, Sent::Maybe));
    assert!(client.put("a", "1").await.unwrap_err().is(EtcdError::AuthOldRevision));
    assert_eq!(calls.load(Ordering::SeqCst), 8);
}

/// A transport whose streams receive one message and then stall.
struct Stalling(Bytes);

impl Transport for Stalling {
    fn unary(&self, _head: CallHead, _message: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
        Box::pin(std::future::pending())
    }

    fn stream(
        &self,
        _head: CallHead,
    ) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
        let first = Some(self.0.clone());
        Box::pin(async move {
            Ok((Box::new(IgnoredRequests) as Box<dyn SendHalf>, Box::new(OneMessage(first)) as Box<dyn ReceiveHalf>))
        })
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
        Box::pin(std::future::pending())
    }

    fn endpoints(&self) -> Vec<String> {
        vec!["here".to_owned()]
    }

    fn set_endpoints(&self, _endpoints: &[String]) -> Result<(), Error> {
        Ok(())
    }
}

/// Counts its unary calls, and lets its streams stall.
struct CountingCalls(Arc<AtomicUsize>);

impl Transport for CountingCalls {
    fn unary(&self, _head: CallHead, _message: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Box::pin(std::future::pending())
    }

    fn stream(
        &self,
        _head: CallHead,
    ) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
        let halves = (Box::new(IgnoredRequests) as _, Box::new(OneMessage(None)) as _);
        Box::pin(std::future::ready(Ok(halves)))
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
        Box::pin(async { Ok(()) })
    }

    fn endpoints(&self) -> Vec<String> {
        vec!["here".to_owned()]
    }

    fn set_endpoints(&self, _endpoints: &[String]) -> Result<(), Error> {
        Ok(())
    }
}

#[tokio::test]
async fn a_client_without_a_login_sends_no_probes_over_a_custom_transport() {
    let calls = Arc::default();
    let config = Config::default().request_timeout(Duration::from_millis(300));
    let client = Client::over(&Connection::over(CountingCalls(Arc::clone(&calls)), config));
    client.watch("a").await.unwrap_err();
    assert_eq!(calls.load(Ordering::SeqCst), 0);
}

struct IgnoredRequests;

impl SendHalf for IgnoredRequests {
    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Poll::Ready(Ok(()))
    }

    fn send(&mut self, _message: Bytes) -> Result<(), Failure> {
        Ok(())
    }

    fn close(&mut self) {}
}

struct OneMessage(Option<Bytes>);

impl ReceiveHalf for OneMessage {
    fn poll_receive(&mut self, _context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
        self.0.take().map_or(Poll::Pending, |message| Poll::Ready(Ok(Some(message))))
    }
}

/// A transport whose streams the server has refused before their first request, and both halves of such a stream.
struct Refusing;

impl Transport for Refusing {
    fn unary(&self, _head: CallHead, _message: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
        Box::pin(std::future::pending())
    }

    fn stream(
        &self,
        _head: CallHead,
    ) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
        Box::pin(async { Ok((Box::new(Self) as Box<dyn SendHalf>, Box::new(Self) as Box<dyn ReceiveHalf>)) })
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
        Box::pin(async { Ok(()) })
    }

    fn endpoints(&self) -> Vec<String> {
        vec!["here".to_owned()]
    }

    fn set_endpoints(&self, _endpoints: &[String]) -> Result<(), Error> {
        Ok(())
    }
}

impl SendHalf for Refusing {
    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Poll::Ready(Err(Failure::new(Code::Unavailable, "the stream is closed", Sent::Maybe)))
    }

    fn send(&mut self, _message: Bytes) -> Result<(), Failure> {
        Ok(())
    }

    fn close(&mut self) {}
}

impl ReceiveHalf for Refusing {
    fn poll_receive(&mut self, _context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
        Poll::Ready(fail(Code::PermissionDenied, EtcdError::PermissionDenied, Sent::Maybe).map(Some))
    }
}

#[tokio::test]
async fn a_stream_refused_before_its_first_request_fails_with_the_servers_status() {
    let client = Client::over(&Connection::over(Refusing, Config::new(["here"])));
    let error = client.watch("a").await.err().unwrap().to_string();
    assert!(error.contains(EtcdError::PermissionDenied.text()), "{error}");
}

/// A stalled download fails in time, and only once. So does waiting for a connection that is never opened.
#[tokio::test]
async fn a_stalled_download_is_an_error() {
    let config =
        || Config::new(["here"]).request_timeout(Duration::from_millis(50)).dial_timeout(Duration::from_millis(50));
    let client = |first: &'static [u8]| Client::over(&Connection::over(Stalling(Bytes::from_static(first)), config()));
    // A piece of a snapshot, with an empty header and "x" in its field 3.
    let mut snapshot = client(&[0x0a, 0, 0x1a, 1, b'x']).maintenance().snapshot().await.unwrap();
    assert_eq!(snapshot.next().await.unwrap().unwrap(), "x");
    assert_eq!(snapshot.next().await.unwrap_err().code(), Code::DeadlineExceeded);
    assert!(snapshot.next().await.unwrap().is_none());
    // A piece of a range without keys.
    let mut chunks = client(&[0x0a, 0]).get("a").prefix().stream();
    assert!(chunks.next().await.unwrap().unwrap().kvs.is_empty());
    assert_eq!(chunks.next().await.unwrap().unwrap_err().code(), Code::DeadlineExceeded);
    assert!(chunks.next().await.is_none());
    let error = client(&[]).connection().ready().await.unwrap_err();
    assert_eq!(error.code(), Code::DeadlineExceeded);
}

#[test]
fn everything_can_be_shared_between_threads() {
    use kvorum_client::recipes::{barrier, election, listing, mutex, recovery, session};
    use kvorum_client::{KeepAlive, LeaseEnd, LeaseGuard, Snapshot, Watch, WatchError};
    use kvorum_client::{cache, kv, maintenance, naming, recipes};

    macro_rules! all {
        ($check:ident: $($type:ty),*) => { $($check::<$type>();)* };
    }
    fn shared<T: Send + Sync + 'static>() {}
    fn cloned<T: Send + Sync + Clone + 'static>() {}
    fn stream<T: futures_util::Stream + Send + Sync + Unpin + 'static>() {}
    fn error<T: std::error::Error + Into<Error> + Send + Sync + 'static>() {}
    all!(cloned: Client, Error, cache::CacheRequest, mutex::Mutex<'static>);
    all!(shared: LeaseGuard, session::Session, recovery::RecoveringSession, naming::Registration);
    all!(shared: mutex::MutexGuard<'static>, election::Leadership<'static>, barrier::Participant<'static>);
    all!(stream: Watch, KeepAlive, Snapshot, kv::Pages, kv::Chunks, cache::Subscription, naming::Changes);
    all!(stream: listing::Updates, election::Leaders, election::Observation);
    all!(error: WatchError, LeaseEnd, Failure, kv::BatchError, maintenance::SaveError, recipes::queue::PopError);
    all!(error: cache::DecodeError);
}

/// Every call has a span that names it and contains no user data.
#[test]
fn calls_have_spans() {
    let put = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (client, _) = scripted(|call, _| match call {
                0 => Err(Failure::new(Code::Unavailable, "going away", Sent::Never)),
                _ => Ok(Bytes::new()),
            });
            client.put("the key", "the value").await.unwrap();
        });
    };
    let Some(text) = crate::logs::logged_by("transports::calls_have_spans", put) else { return };
    assert!(text.contains("call path=\"/etcdserverpb.KV/Put\"") && text.contains("trying again"), "{text}");
    assert!(!text.contains("the key") && !text.contains("the value"), "{text}");
}

/// All other errors of etcd say that nothing was executed. A new one must be checked against both servers.
#[tokio::test]
async fn errors_that_leave_a_write_in_doubt() {
    use EtcdError::*;
    let (client, calls) = scripted(|call, _| fail(EtcdError::ALL[call].code(), EtcdError::ALL[call], Sent::Maybe));
    // There is no time for a second attempt, except after an outdated auth revision.
    let client = client.with_timeout(Duration::ZERO);
    let mut in_doubt = Vec::new();
    for (index, &error) in EtcdError::ALL.iter().enumerate() {
        calls.store(index, Ordering::SeqCst);
        if client.put("a", "1").await.unwrap_err().maybe_applied() {
            in_doubt.push(error);
        }
    }
    let timeouts = [Timeout, TimeoutDueToLeaderFail, TimeoutDueToConnectionLost, TimeoutWaitAppliedIndex];
    let others = [Unhealthy, Corrupt, TimeoutLeaderTransfer, Canceled, DeadlineExceeded];
    assert_eq!(in_doubt, [&[NoSpace, WatchCanceled, LeaderChanged, Stopped][..], &timeouts, &others].concat());
}

#[tokio::test]
async fn a_proxy_repeats_no_change_that_is_in_doubt() {
    for path in [
        "/etcdserverpb.Lease/LeaseGrant",
        "/etcdserverpb.Lease/LeaseRevoke",
        "/etcdserverpb.Maintenance/Alarm",
        "/v3lockpb.Lock/Lock",
    ] {
        let (client, _) = scripted(|call, _| {
            if call == 0 { fail(Code::Unavailable, EtcdError::Timeout, Sent::Maybe) } else { Ok(Bytes::new()) }
        });
        assert!(client.connection().forward(path, Bytes::new()).await.expect_err(path).is(EtcdError::Timeout));
    }
}
