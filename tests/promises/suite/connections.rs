//! A program that connects: addresses, settings, TLS, logins, transports and errors.

use std::collections::{BTreeSet, BinaryHeap, HashSet, LinkedList, VecDeque};
use std::ffi::OsString;
use std::fmt::Debug;
use std::hash::Hash;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use kvorum_client::response::{MemberAddResponse, MemberUpdateResponse};
use kvorum_client::transport::{BoxFuture, CallHead, Failure, Http2, ReceiveHalf, SendHalf, Sent};
use kvorum_client::{
    Client, Code, Config, Connection, Error, ErrorKind, EtcdError, IntoAddresses, Result, Tls, TokenSource, Transport,
    config,
};
use kvorum_server::embed;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs;

use crate::Outcome;

pub async fn run(folder: &Path) -> Outcome {
    let member = embed::start_with_flags(folder.join("data"), &["--bcrypt-cost=4"])?;
    let url = member.client_url();
    let client = Client::connect([&url].iter().map(|url| url.trim_start_matches("http://"))).await?;
    client.connection().set_endpoints(HashSet::from([url.clone()]))?;
    assert_eq!(client.endpoints(), [url.as_str()]);
    client.put("a", "1").await?;

    for config in [
        Config::new(format!("{url}, {url}")),
        Config::new(url.split(',')),
        Config::new(Ok::<_, ()>(url.clone())),
        Config::from_variables([("ETCDCTL_ENDPOINTS", url.clone())])?,
    ] {
        assert_eq!(Client::connect_with(config).await?.get("a").await?.count, 1);
    }
    count_calls(url).await?;
    change_user(&client).await
}

async fn count_calls(url: String) -> Outcome {
    let (config, count) = (settings(Site(url)).keepalive_when_idle(false), Arc::default());
    let counted = Client::over(&Connection::over(Counted(Http2::start(&config)?, Arc::clone(&count)), config));
    counted.connection().ready().await?;
    assert_eq!(counted.get("a").await?.kvs[0].value, "1");
    assert_eq!(count.load(Ordering::Relaxed), 1);
    Ok(())
}

async fn change_user(client: &Client) -> Outcome {
    let auth = client.auth();
    auth.add_user("root", "secret").await?;
    auth.add_role("root").await?;
    auth.grant_role("root", "root").await?;
    auth.add_user("guest", "welcome").await?;
    auth.enable().await?;

    let client = Client::connect_with(Config::new(client.endpoints()).user("guest", "welcome")).await?;
    client.set_user("root", "secret".to_owned());
    client.put("a", "1").await?;
    client.connection().set_user("guest".to_owned(), "welcome");
    assert!(client.put("a", "2").await.is_err());
    Ok(())
}

struct Site(String);

impl IntoAddresses for Site {
    fn into_addresses(self) -> Vec<String> {
        self.0.into_addresses()
    }
}

fn settings(endpoints: impl IntoAddresses) -> Config {
    Config::new(endpoints)
}

/// A type of the program that is an iterator.
struct Hosts<const HAS_ADDRESSES: bool>(Vec<String>);

impl<const HAS_ADDRESSES: bool> Iterator for Hosts<HAS_ADDRESSES> {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        self.0.pop()
    }
}

impl IntoAddresses for Hosts<true> {
    fn into_addresses(self) -> Vec<String> {
        self.0
    }
}

/// The second type has two implementations, so the program names it.
#[test]
fn iterators_of_the_program_are_addresses() {
    let hosts = vec!["a:1".to_owned(), "b:2".to_owned()];
    let iterated = Config::new(Hosts::<false>(hosts.clone()));
    let own = Config::new::<Hosts<true>>(Hosts::<true>(hosts));
    assert_eq!(format!("{iterated:?}"), format!("{:?}", Config::new("b:2,a:1")));
    assert_eq!(format!("{own:?}"), format!("{:?}", Config::new("a:1,b:2")));
}

struct Counted(Http2, Arc<AtomicU64>);

impl Transport for Counted {
    fn unary(&self, head: CallHead, message: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.unary(head, message)
    }

    fn stream(&self, head: CallHead) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
        self.0.stream(head)
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
        self.0.ready()
    }

    fn endpoints(&self) -> Vec<String> {
        self.0.endpoints()
    }

    fn set_endpoints(&self, endpoints: &[String]) -> Result<(), Error> {
        self.0.set_endpoints(endpoints)
    }
}

// The code below is compiled but never run. Programs spawn these futures, so each must be `Send`.
const _: fn(&Client, Arc<ClientConfig>) = |client, tls| {
    fn is_send(_: impl Send) {}
    is_send((addresses(client, &["a"]), connections(client, tls)));
};

async fn addresses(client: &Client, any: &[impl AsRef<str> + Sync]) -> Result<()> {
    fn any_settings<M>(endpoints: impl IntoAddresses<M>) -> Config {
        Config::new(endpoints)
    }
    macro_rules! each {
        ($($addresses:expr),*) => {$(typed! {
            [Config::new($addresses), any_settings($addresses)] => [Config; 2];
            Client::connect($addresses).await? => Client;
            client.connection().set_endpoints($addresses)? => ();
            client.cluster().add($addresses).await? => MemberAddResponse;
            client.cluster().add_learner($addresses).await? => MemberAddResponse;
            client.cluster().update(1, $addresses).await? => MemberUpdateResponse;
            IntoAddresses::into_addresses($addresses) => Vec<String>;
        })*};
    }

    let list = vec![String::new()];
    each! {
        "a,b", String::new(), &list[0], Ok::<_, ()>("a"), Site(String::new()),
        ["a"], &["a"], &["a"][..], [&list[0]], [Arc::<str>::from("a")], vec!["a"], list.clone(), &list, &list[..], any,
        list.iter(), list.iter().map(String::as_str), list.clone().drain(..), "a,b".split(','), &mut "a".lines(),
        std::iter::empty::<Box<str>>(), BTreeSet::from(["a"]), &BTreeSet::from([String::new()]),
        BinaryHeap::from(["a"]), Box::<[&str]>::from(["a"]), HashSet::from(["a"]), &HashSet::from([String::new()]),
        LinkedList::from(["a"]), VecDeque::from(["a"])
    }
    typed! {
        [settings("a"), settings(["a"]), settings(&list), settings(any)] => [Config; 4];
        [Config::new::<[&str; 0]>([]), Config::new(std::env::args().skip(1))] => [Config; 2];
    }
    Ok(())
}

async fn connections(client: &Client, rustls: Arc<ClientConfig>) -> Result<()> {
    let (time, connection, config) = (config::KEEPALIVE_TIME_MIN, client.connection(), Config::default);
    let tls = Tls::new().ca_pem("").ca_file("").identity_pem("", "").identity_files("", "").server_name("");
    let error = Error::from(Failure::new(Code::Internal, String::new(), Sent::Maybe));
    typed! {
        tls.clone().provider(aws_lc_rs::default_provider()).provider(Arc::new(aws_lc_rs::default_provider())) => Tls;
        tls.insecure_skip_verify().rustls(rustls).rustls_config()? => Arc<ClientConfig>;
        config().dial_timeout(time).request_timeout(time).keepalive(time, time).auto_sync(time).backoff(time, time)
            => Config;
        config().max_send_bytes(config::DEFAULT_MAX_SEND_BYTES).max_receive_bytes(config::DEFAULT_MAX_RECEIVE_BYTES)
            => Config;
        config().require_leader(true).reject_old_cluster().user("", "").token("").token_source(Own).tls(Tls::new())?
            => Config;
        Config::from_env()?.proxy_from_environment(false) => Config;
        Config::from_variables([(OsString::new(), String::new())])? => Config;
        [Client::lazy(config())?, Client::over(connection), client.with_timeout(time), client.in_namespace("")]
            => [Client; 4];
        [Connection::open(config()).await?, Connection::lazy(config())?] => [Connection; 2];
        Connection::over(Http2::start(&config())?, config()).with_timeout(time).with_endpoint("") => Connection;
        (connection.ready().await?, connection.log_in().await?) => ((), ());
        (connection.timeout(), connection.endpoints()) => (Duration, Vec<String>);
        connection.forward("", Bytes::new()).await? => Bytes;
        connection.forward_stream("").await? => (Box<dyn SendHalf>, Box<dyn ReceiveHalf>);
        error.hint() => Option<&'static str>;
        (error.kind(), error.code(), error.text(), error.endpoint()) => (ErrorKind, Code, &str, Option<&str>);
        [error.maybe_applied(), error.is_safe_to_retry(), error.is_transient()] => [bool; 3];
        (EtcdError::ALL, EtcdError::NoSpace.code(), EtcdError::NoSpace.text()) => (&[EtcdError], Code, &'static str);
    }
    Ok(())
}

struct Own;

impl TokenSource for Own {
    fn token(&self) -> BoxFuture<'_, Result<String, Error>> {
        Box::pin(async { Ok(String::new()) })
    }
}

impl SendHalf for Own {
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Poll::Pending
    }

    fn send(&mut self, _: Bytes) -> Result<(), Failure> {
        Err(Failure::new(Code::Unavailable, "closed", Sent::Never))
    }

    fn close(&mut self) {}
}

impl ReceiveHalf for Own {
    fn poll_receive(&mut self, _: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
        Poll::Pending
    }
}

/// A transport's stream that overrides the optional methods.
struct Forwarding(Box<dyn ReceiveHalf>);

impl ReceiveHalf for Forwarding {
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
        self.0.poll_receive(context)
    }

    fn skip_oversized(&mut self) -> Option<Bytes> {
        self.0.skip_oversized()
    }

    fn history(&self) -> Option<&str> {
        self.0.history()
    }

    fn avoid_member(&self) {
        self.0.avoid_member();
    }

    fn avoid_member_for(&self, duration: Duration) {
        self.0.avoid_member_for(duration);
    }

    fn endpoint(&self) -> Option<Arc<str>> {
        self.0.endpoint()
    }
}

const _: fn(Box<dyn ReceiveHalf>) -> Box<dyn ReceiveHalf> = |half| Box::new(Forwarding(half));

const _: fn(&dyn Transport, CallHead) = |transport, head| {
    typed! {
        transport.unary(head.clone(), Bytes::new()) => BoxFuture<'static, Result<Bytes, Failure>>;
        transport.stream(head.clone())
            => BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>>;
        (transport.trouble(), transport.endpoints(), transport.endpoint_count()) => (String, Vec<String>, usize);
        transport.set_endpoints(&[String::new()]) => Result<()>;
        (head.path, head.token, head.endpoint) => (&'static str, Option<Arc<str>>, Option<Arc<str>>);
        (head.require_leader, head.may_move, head.deadline) => (bool, bool, Option<tokio::time::Instant>);
    }
};

const _: &[ErrorKind] = {
    use ErrorKind::*;
    &[
        Etcd(EtcdError::NoSpace),
        Unavailable,
        DeadlineExceeded,
        Unimplemented,
        TooLarge,
        Protocol,
        Configuration,
        LeaseLost,
        Status,
        HistoryChanged,
        BarrierFull,
        File,
        Decode,
    ]
};

#[allow(unused_imports, reason = "only the paths matter")]
mod other_paths {
    use kvorum_client::auth::{Auth, Permission};
    use kvorum_client::cluster::Cluster;
    use kvorum_client::config::{Config, TokenSource};
    use kvorum_client::error::{Code, Error, ErrorKind, EtcdError, Failure, Result, Sent};
    use kvorum_client::kv::{Compare, Delete, Get, Kv, Op, OpResponse, Put, SortBy, Txn, TxnResponse};
    use kvorum_client::lease::{KeepAlive, Lease, LeaseEnd, LeaseGuard};
    use kvorum_client::maintenance::{Maintenance, Snapshot};
    use kvorum_client::recipes::namespace;
    use kvorum_client::transport::{Tls, Transport};
    use kvorum_client::watcher::{Watch, WatchError, WatchResponse, Watcher};
    use kvorum_client::{Diagnostics, trace_context};
    use kvorum_client::{Event, EventExt, EventType, Header, KeyValue, KeyValueExt, LeaseId, MemberId, ResponseHeader};
}

variants! {
    Code {
        Canceled, Unknown, InvalidArgument, DeadlineExceeded, NotFound, PermissionDenied, ResourceExhausted,
        FailedPrecondition, OutOfRange, Unimplemented, Internal, Unavailable, DataLoss, Unauthenticated
    }
    EtcdError {
        EmptyKey, KeyNotFound, ValueProvided, LeaseProvided, TooManyOps, DuplicateKey, InvalidClientAPIVersion,
        InvalidSortOption, Compacted, FutureRev, NoSpace, LeaseNotFound, LeaseExist, LeaseTTLTooLarge, WatchCanceled,
        MemberExist, PeerURLExist, MemberNotEnoughStarted, MemberBadURLs, MemberNotFound, MemberNotLearner,
        LearnerNotReady, TooManyLearners, ClusterIDMismatch, RequestTooLarge, RequestTooManyRequests, RootUserNotExist,
        RootRoleNotExist, UserAlreadyExist, UserEmpty, UserNotFound, RoleAlreadyExist, RoleNotFound, RoleEmpty,
        AuthFailed, PermissionNotGiven, PermissionDenied, RoleNotGranted, PermissionNotGranted, AuthNotEnabled,
        InvalidAuthToken, InvalidAuthMgmt, AuthOldRevision, NoLeader, NotLeader, LeaderChanged, NotCapable, Stopped,
        Timeout, TimeoutDueToLeaderFail, TimeoutDueToConnectionLost, TimeoutWaitAppliedIndex, Unhealthy, Corrupt,
        NotSupportedForLearner, BadLeaderTransferee, WrongDowngradeVersionFormat, InvalidDowngradeTargetVersion,
        ClusterVersionUnavailable, DowngradeInProcess, NoInflightDowngrade, TimeoutLeaderTransfer, Canceled,
        DeadlineExceeded, AuditUnwritable
    }
    Sent { Never, Refused, Maybe }
}

fields! {
    Failure { code: Code, text: String, sent: Sent, endpoint: Option<Arc<str>> }
}

implemented! {
    [Clone + Debug + Send + Sync + Unpin] CallHead, Client, Connection, Failure;
    [Clone + Debug + Default + Send + Sync + Unpin] Config, Tls;
    [Clone + Send + Sync + Unpin] Http2;
    [Clone + std::error::Error + Send + Sync + Unpin] Error, EtcdError;
    [Copy + Debug + Eq + Send + Sync] Code, ErrorKind, EtcdError, Sent;
    [Hash] ErrorKind;
}
