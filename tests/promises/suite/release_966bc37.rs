//! A program that uses every public item that 966bc37 added to `kvorum-client` and `kvorum-server`, or changed there.

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kvorum_client::diagnostics::*;
use kvorum_client::error::{Failure, Sent};
use kvorum_client::response::{AlarmMember, ResponseHeader};
use kvorum_client::transport::{BoxFuture, CallHead, Http2, ReceiveHalf, SendHalf};
use kvorum_client::{
    Client, Code, Compare, Config, Connection, Error, EtcdError, IntoAddresses, KeyValue, Put, Result, Transport,
    namespace,
};
use kvorum_server::embed::{self, Member, StartError};

pub async fn run(folder: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let member: Member = embed::start_with_flags(folder.join("first"), &["--name=first"])?;
    let url: String = member.client_url();
    let client = Client::connect(format!("{url}, {url}")).await?;
    assert_eq!(client.cluster().members().await?.members[0].name, "first");
    assert!(client.txn().when(Compare::is_missing("a")).then(Put::new("a", "1")).await?.succeeded);
    let activity: ActivityResponse = client.diagnostics().activity(ActivityRequest::default()).await?;
    assert_eq!(activity.members[0].member_name, "first");

    let (config, count) = (settings(Site(url)).keepalive_when_idle(false), Arc::default());
    let counted = Client::over(&Connection::over(Counted(Http2::start(&config)?, Arc::clone(&count)), config));
    counted.connection().ready().await?;
    assert_eq!(counted.get("a").await?.kvs[0].value, "1");
    assert_eq!((count.load(Ordering::Relaxed), member.failure()), (1, None::<&str>));

    // Hidden from this release's documentation, but usable.
    let config = embed::config(&folder.join("second")).with(|config| config.requests.max_txn_ops = 1);
    assert_eq!(config.files.data_dir, folder.join("second"));
    let member = kvorum_server::start::start(&config)?;
    let two = Client::connect(&member.client_url()).await?.txn().then([Put::new("a", ""), Put::new("b", "")]).await;
    assert!(two.is_err_and(|error| error.is(EtcdError::TooManyOps)));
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

// The rest is only compiled.
const _: fn(&Client) = |client| {
    fn is_send(_: impl Send) {}
    is_send((addresses(client, &["a"]), others(client)));
};

async fn addresses(client: &Client, any: &[impl AsRef<str> + Sync]) -> Result<()> {
    let list = vec![String::new()];
    macro_rules! each {
        ($($addresses:expr),*) => {$(typed! {
            [Config::new($addresses), settings($addresses)] => [Config; 2];
            Client::connect($addresses).await? => Client;
            client.connection().set_endpoints($addresses)? => ();
            [client.cluster().add($addresses).await?, client.cluster().add_learner($addresses).await?] => [_; 2];
            client.cluster().update(1, $addresses).await? => _;
            IntoAddresses::into_addresses($addresses) => Vec<String>;
        })*};
    }
    each! {
        "a,b", String::new(), &list[0], ["a"], &["a"], &["a"][..], vec!["a"], &vec!["a"], &list, [Arc::<str>::from("a")], any,
        Site(String::new())
    }
    Ok(())
}

async fn others(client: &Client) -> Result<()> {
    let (connection, error) = (client.connection(), Error::from(Failure::new(Code::Unknown, "", Sent::Refused)));
    let diagnostics = Diagnostics::new(connection).at("");
    let (mut key, mut end) = (Bytes::new(), Bytes::new());
    typed! {
        diagnostics.slow_requests(SlowRequestsRequest::default()).await? => SlowRequestsResponse;
        diagnostics.diagnose().await? => DiagnoseResponse;
        connection.forward("", Bytes::new()).await? => Bytes;
        connection.forward_stream("").await? => (Box<dyn SendHalf>, Box<dyn ReceiveHalf>);
        error.hint() => Option<&'static str>;
        (namespace::enter(b"", &mut key, &mut end), namespace::leave(b"", &mut KeyValue::default())) => ((), ());
        namespace::enter_operation(b"", &mut kvorum_client::Op::from(Put::new("", "")).into()) => ();
        kvorum_client::recipes::namespace::leave_operation(b"", &mut Default::default()) => ();
        [embed::start(""), embed::start(PathBuf::new()), embed::start_with_flags("", &[String::new()])] => [Result<Member, StartError>; 3];
    }
    Ok(())
}

#[allow(unused_imports, reason = "only the path matters")]
use kvorum_client::trace_context;

variants! {
    Period { Minute, Hour }
    Severity { Notice, Warning, Critical }
    Stage { Reply, Turn, Disk, Replication, Apply, Confirmation, Reader, Client, Login }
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
}

type Head = Option<ResponseHeader>;

fields! {
    ActivityRequest { period: i32, limit: u32, only_this_member: bool, accept_recent: bool }
    ActivityResponse { header: Head, members: Vec<MemberActivity> }
    DiagnoseRequest { accept_recent: bool }
    DiagnoseResponse { header: Head, findings: Vec<Finding>, summary: String, slow_requests: Vec<SlowRequest> }
    Finding { severity: i32, cause: String, summary: String, advice: String, member_id: u64 }
    Interval { ended_milliseconds: i64, milliseconds: u32, calls: u64, failures: u64, received_bytes: u64,
        sent_bytes: u64, slowest_microseconds: u64, stages: Vec<StageTime> }
    LaggingWatcher { client: String, user: String, key: Bytes, range_end: Bytes, behind: i64 }
    MemberActivity { member_id: u64, member_name: String, unavailable: String, version: String, is_learner: bool,
        leader: u64, revision: i64, commit_index: u64, applied_index: u64, db_size: i64, db_size_in_use: i64,
        db_size_quota: i64, uptime_seconds: u64, connections: u64, watchers: u64, leases: u64, intervals: Vec<Interval>,
        prefixes: Vec<Usage>, users: Vec<Usage>, clients: Vec<Usage>, methods: Vec<Usage>,
        lagging_watchers: Vec<LaggingWatcher>, condition: Option<_>, links: Vec<_>, alarms: Vec<AlarmMember>,
        has_no_diagnostics: bool, keys: Vec<Usage> }
    SlowRequest { member_id: u64, ended_milliseconds: i64, microseconds: u64, method: String, user: String,
        client: String, content: String, received_bytes: u64, sent_bytes: u64, error: String, stages: Vec<StageTime>,
        reason: String, keys: u64 }
    SlowRequestsRequest { limit: u32, only_this_member: bool, age_seconds_max: u32, accept_recent: bool }
    SlowRequestsResponse { header: Head, requests: Vec<SlowRequest> }
    StageTime { stage: i32, microseconds: u64 }
    Usage { name: String, calls: u64, received_bytes: u64, sent_bytes: u64, microseconds: u64 }
}

implemented! {
    [Clone + Send + Sync + Unpin] kvorum_client::Diagnostics;
    [Send + Sync + Unpin] Member;
    [std::error::Error + Send + Sync] StartError;
    [Clone + Debug + Default + PartialEq + Send + Sync] ActivityRequest, ActivityResponse, DiagnoseRequest, DiagnoseResponse,
        Finding, Interval, LaggingWatcher, MemberActivity, SlowRequest, SlowRequestsRequest, SlowRequestsResponse, StageTime, Usage;
}
