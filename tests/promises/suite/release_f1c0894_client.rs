//! A program that uses every public item of `kvorum-client` at f1c0894, except the forms that VERSIONS.md lists under
//! upgrade steps.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use kvorum_client::cluster::MemberList;
use kvorum_client::kv::{Chunks, Compact, CompareWith, IntoOps, Pages};
use kvorum_client::lease::{Grant, Hold, TimeToLive};
use kvorum_client::recipes::election::{Election, Leadership, Observation};
use kvorum_client::recipes::listing::{Update, Updates, list_then_watch};
use kvorum_client::recipes::mirror::Mirror;
use kvorum_client::recipes::mutex::{Mutex, MutexGuard};
use kvorum_client::recipes::session::{self, Session};
use kvorum_client::recipes::stm::{Isolation, Stm, transact};
use kvorum_client::response::*;
use kvorum_client::transport::{BoxFuture, CallHead, Failure, Http2, ReceiveHalf, SendHalf, Sent};
use kvorum_client::watcher::WatchRequest;
use kvorum_client::{
    Auth, Client, Cluster, Code, Compare, Config, Connection, Delete, Error, ErrorKind, EtcdError, Get, IntoBytes,
    KeepAlive, Kv, Lease, LeaseEnd, LeaseGuard, Maintenance, Op, OpResponse, Permission, Put, Result, Snapshot, SortBy,
    Tls, TokenSource, Transport, Txn, TxnResponse, Watch, WatchError, WatchResponse, Watcher, prefix_end,
};
use kvorum_client::{auth, cluster, config, error, kv, lease, maintenance, transport, watcher};
use tokio_rustls::rustls::ClientConfig;

pub async fn run(folder: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let member = kvorum_server::embed::start(folder)?;
    let urls = vec![member.client_url()];
    let client = Client::connect(urls.iter().map(|url| url.trim_start_matches("http://"))).await?;
    client.connection().set_endpoints(HashSet::from([member.client_url()]))?;
    assert_eq!(client.endpoints(), urls);
    let other = Client::connect_with(Config::new(member.client_url().split(','))).await?;

    let mut watch = client.watch("a/").prefix().await?;
    let lease = client.lease().hold(600).await?;
    let revision = client.put("a/1", "one").with_lease(lease.id()).await?.revision();
    assert_eq!(other.in_namespace("a/").get("1").await?.kvs[0].lease_id(), Some(lease.id()));
    let txn = client.txn().when([Compare::mod_revision("a/1").equals(revision)]).then(Put::new("a/2", "two"));
    assert!(txn.await?.succeeded);
    assert_eq!(watch.next().await.ok_or("no event")??.events[0].value(), "one");
    assert!(client.get("a/1").at_revision(1_000).await.is_err_and(|error| error.is(EtcdError::FutureRev)));
    assert_eq!(client.delete("a/").prefix().await?.deleted, 2);

    let session = Session::new(&client, session::DEFAULT_TTL_SECONDS).await?;
    Mutex::new(&session, "lock").lock().await?.unlock().await?;
    let election = Election::new(&client, "election");
    let _leadership = election.campaign(&session, "me").await?;
    assert_eq!(election.leader().await?.ok_or("no leader")?.value_text(), "me");
    client.auth().add_role("reader").await?;
    assert_eq!(client.auth().roles().await?.roles, ["reader"]);

    // The member dials these URLs, so they are ports of this program.
    let ports = [std::net::TcpListener::bind("127.0.0.1:0")?, std::net::TcpListener::bind("127.0.0.1:0")?];
    let (first, second) = (format!("http://{}", ports[0].local_addr()?), format!("http://{}", ports[1].local_addr()?));
    let learner = client.cluster().add_learner(std::iter::once(&first)).await?.member.ok_or("no member")?;
    assert_eq!(learner.peer_urls, [first]);
    let members = client.cluster().update(learner.id, Some(&second)).await?.members;
    assert!(members.iter().any(|member| member.peer_urls == [second.as_str()]));
    assert_eq!(client.cluster().remove(learner.id).await?.members.len(), 1);
    Ok(())
}

// The rest is only compiled. Tasks are spawned, so all futures must be `Send`.
const _: fn(&Client, Arc<ClientConfig>) = |client, tls| {
    fn is_send(_: impl Send) {}
    is_send((addresses(client), connections(client, tls), keys(client), leases(client), watches(client)));
    is_send((operations(client), recipes(client)));
};

async fn addresses(client: &Client) -> Result<()> {
    let list = vec![String::new()];
    macro_rules! each {
        ($($addresses:expr),*) => {$(typed! {
            Config::new($addresses) => Config;
            Client::connect($addresses).await? => Client;
            client.connection().set_endpoints($addresses)? => ();
            client.cluster().add($addresses).await? => MemberAddResponse;
            client.cluster().add_learner($addresses).await? => MemberAddResponse;
            client.cluster().update(1, $addresses).await? => MemberUpdateResponse;
        })*};
    }
    each! {
        ["a"], [&list[0]], list.clone(), &list, &list[..], list.iter(), list.iter().map(String::as_str), list.clone().drain(..),
        "a,b".split(','), &mut "a".lines(), std::iter::empty::<Box<str>>(), Some("a"), BTreeSet::from(["a"]),
        &HashSet::from([String::new()]), VecDeque::from(list.clone()), list.clone().into_boxed_slice()
    }
    typed! { Config::new::<[&str; 0]>([]) => Config; Config::new(std::env::args().skip(1)) => Config; }
    Ok(())
}

struct Own;

impl TokenSource for Own {
    fn token(&self) -> BoxFuture<'_, Result<String, Error>> {
        Box::pin(async { Ok(String::new()) })
    }
}

impl IntoBytes for Own {
    fn into_bytes(self) -> Bytes {
        Bytes::new()
    }
}

impl IntoOps for Own {
    fn into_ops(self) -> Vec<Op> {
        vec![Op::Get(Get::new(Own)), Op::Put(Put::new("", "")), Op::Delete(Delete::new("")), Op::Txn(Txn::new())]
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

const _: fn(&dyn Transport, CallHead) = |transport, head| {
    typed! {
        transport.unary(head.clone(), Bytes::new()) => BoxFuture<'static, Result<Bytes, Failure>>;
        transport.stream(head.clone()) => BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>>;
        (transport.trouble(), transport.endpoints(), transport.endpoint_count()) => (String, Vec<String>, usize);
        transport.set_endpoints(&[String::new()]) => Result<()>;
        (head.path, head.token, head.endpoint) => (&'static str, Option<Arc<str>>, Option<Arc<str>>);
        (head.require_leader, head.may_move, head.deadline) => (bool, bool, Option<tokio::time::Instant>);
    }
};

async fn connections(client: &Client, rustls: Arc<ClientConfig>) -> Result<()> {
    let (time, connection, config) = (config::KEEPALIVE_TIME_MIN, client.connection(), Config::default);
    let tls = Tls::new().ca_pem("").ca_file("").identity_pem("", "").identity_files("", "").server_name("");
    let error = Error::from(Failure::new(Code::Internal, String::new(), Sent::Maybe));
    typed! {
        tls.insecure_skip_verify().rustls(rustls).rustls_config()? => Arc<ClientConfig>;
        config().dial_timeout(time).request_timeout(time).keepalive(time, time).auto_sync(time).backoff(time, time) => Config;
        config().max_send_bytes(config::DEFAULT_MAX_SEND_BYTES).max_receive_bytes(config::DEFAULT_MAX_RECEIVE_BYTES) => Config;
        config().require_leader(true).reject_old_cluster().user("", "").token("").token_source(Own).tls(Tls::new())? => Config;
        [Client::lazy(config())?, Client::over(connection), client.with_timeout(time), client.in_namespace("")] => [Client; 4];
        [Connection::open(config()).await?, Connection::lazy(config())?] => [Connection; 2];
        Connection::over(Http2::start(&config())?, config()).with_timeout(time).with_endpoint("") => Connection;
        (connection.ready().await?, connection.log_in().await?) => ((), ());
        (connection.timeout(), connection.endpoints()) => (Duration, Vec<String>);
        (error.kind(), error.code(), error.text(), error.endpoint()) => (ErrorKind, Code, &str, Option<&str>);
        [error.maybe_applied(), error.is_safe_to_retry(), error.is_transient()] => [bool; 3];
        (EtcdError::ALL, EtcdError::NoSpace.code(), EtcdError::NoSpace.text()) => (&[EtcdError], Code, &'static str);
    }
    Ok(())
}

async fn keys(client: &Client) -> Result<()> {
    let (kv, by, key) = (Kv::new(client.connection()).in_namespace(""), SortBy::Key, KeyValue::default());
    let get = || kv.get("").prefix().from_key().to("").limit(1).at_revision(1).serializable().keys_only().count_only();
    let txn = client.txn().when(vec![Compare::exists("")]).then((get(), Txn::default())).otherwise(Own).await?;
    let response = || txn.responses[0].clone();
    typed! {
        get().ascending_by(by).descending_by(by).descending_by_key().first_by(by).last_by(by) => Get<Kv>;
        get().min_mod_revision(1).max_mod_revision(1).min_create_revision(1).max_create_revision(1).await? => GetResponse;
        [get().pages(1).next().await, get().stream().next().await] => [Option<Result<GetResponse>>; 2];
        [get().pages(1).into_keys().next().await, get().stream().into_keys().next().await] => [Option<Result<KeyValue>>; 2];
        (client.kv(), kv.read(Get::new("")), kv.txn()) => (&Kv, Get<Kv>, Txn<Kv>);
        kv.put("", "").with_lease(1).with_previous().keep_value().keep_lease().at_least_once().await? => PutResponse;
        kv.delete("").prefix().from_key().to("").with_previous().at_least_once().await? => DeleteResponse;
        (kv.compact(1), client.compact(1).physical().await?) => (Compact, CompactResponse);
        kv.perform(Put::new("", "")).await? => OpResponse;
        [Compare::version(""), Compare::create_revision(""), Compare::lease("")] => [CompareWith<i64>; 3];
        [Compare::value("").differs_from(""), Compare::version("").greater_than(1), Compare::version("").less_than(1)] => [Compare; 3];
        [Compare::lease("").is_lease(LeaseId(1)), Compare::is_missing("").prefix().to("")] => [Compare; 2];
        (response().into_get(), response().into_put()) => (Option<GetResponse>, Option<PutResponse>);
        (response().into_delete(), response().into_txn()) => (Option<DeleteResponse>, Option<TxnResponse>);
        (txn.header, txn.header(), prefix_end(b"a")) => (ResponseHeader, ResponseHeader, Bytes);
        [key.key_text(), key.value_text()] => [std::borrow::Cow<str>; 2];
    }
    Ok(())
}

async fn leases(client: &Client) -> Result<()> {
    let lease = Lease::new(client.connection());
    let (mut keep_alive, guard) = (lease.keep_alive(1), lease.hold(1).with_id(1).revoke_on_drop().await?);
    typed! {
        lease.grant(1).with_id(1).await? => LeaseGrantResponse;
        lease.time_to_live(1).with_keys().await? => LeaseTimeToLiveResponse;
        (lease.revoke(1).await?, lease.keep_alive_once(1).await?) => (LeaseRevokeResponse, LeaseKeepAliveResponse);
        lease.leases().await?.leases[0].id => i64;
        (keep_alive.id(), keep_alive.next().await) => (LeaseId, Option<Result<LeaseKeepAliveResponse, LeaseEnd>>);
        (guard.lost().await, guard.is_lost(), guard.release()) => (LeaseEnd, bool, LeaseId);
        lease.hold(1).await?.revoke().await? => ();
        [LeaseEnd::NotFound, LeaseEnd::Failed(LeaseEnd::Expired.into())] => [LeaseEnd; 2];
    }
    Ok(())
}

async fn watches(client: &Client) -> Result<()> {
    let watcher = Watcher::new(client.connection()).in_namespace("");
    let request = watcher.watch("").from_key().to("").from_revision(1).with_previous().with_progress();
    let mut watch = request.without_puts().without_deletes().await?;
    match watch.next().await {
        Some(Ok(response)) => {
            let event = &response.events[0];
            typed! {
                (response.header, watch.created(), client.watcher().request_progress()) => (ResponseHeader, ResponseHeader, ());
                [response.is_progress(), event.is_create(), event.is_modify(), event.is_delete()] => [bool; 4];
                (event.key(), event.value(), event.revision(), event.r#type()) => (&[u8], &Bytes, i64, EventType);
            }
        }
        Some(Err(WatchError::Compacted { revision, header })) => {
            typed! { (revision, header) => (i64, ResponseHeader); }
        }
        Some(Err(WatchError::Cancelled(error) | WatchError::Failed(error))) => return Err(error),
        other => drop::<Option<Error>>(other.and_then(|result| result.err()?.error().cloned())),
    }
    Ok(())
}

async fn operations(client: &Client) -> Result<()> {
    let connection = client.connection();
    let (auth, cluster, member) =
        (Auth::new(connection), Cluster::new(connection), Maintenance::new(connection).at(""));
    let mut snapshot = client.maintenance().snapshot().await?;
    let (permission, info) =
        (auth.role("").await?.perm.remove(0), member.status().await?.downgrade_info.unwrap_or_default());
    typed! {
        (auth.enable().await?, auth.disable().await?) => (AuthEnableResponse, AuthDisableResponse);
        (auth.status().await?, auth.authenticate("", "").await?) => (AuthStatusResponse, AuthenticateResponse);
        [auth.add_user("", "").await?, auth.add_user_without_password("").await?] => [AuthUserAddResponse; 2];
        (auth.user("").await?, auth.users().await?) => (AuthUserGetResponse, AuthUserListResponse);
        (auth.delete_user("").await?, auth.delete_role("").await?) => (AuthUserDeleteResponse, AuthRoleDeleteResponse);
        auth.change_password("", "").await? => AuthUserChangePasswordResponse;
        auth.grant_role("", "").await? => AuthUserGrantRoleResponse;
        auth.revoke_role("", "").await? => AuthUserRevokeRoleResponse;
        auth.grant_permission("", Permission::read("").prefix()).await? => AuthRoleGrantPermissionResponse;
        auth.revoke_permission("", Permission::write("").from_key()).await? => AuthRoleRevokePermissionResponse;
        Permission::read_write("").to("") => Permission;
        (permission.perm_type, permission.key, permission.range_end) => (i32, Bytes, Bytes);
        (cluster.members().serializable().await?, cluster.sync_endpoints().await?) => (MemberListResponse, ());
        cluster.promote(MemberId(1)).await? => MemberPromoteResponse;
        [member.alarms().await?, member.raise_alarm(1, AlarmType::Nospace).await?] => [AlarmResponse; 2];
        member.disarm(AlarmMember::default()).await? => AlarmResponse;
        (member.defragment().await?, member.move_leader(1).await?) => (DefragmentResponse, MoveLeaderResponse);
        (member.hash().await?, member.hash_kv(1).await?) => (HashResponse, HashKvResponse);
        [member.validate_downgrade("").await?, member.enable_downgrade("").await?] => [DowngradeResponse; 2];
        (member.cancel_downgrade().await?, info.enabled, info.target_version) => (DowngradeResponse, bool, String);
        (snapshot.next().await?, snapshot.remaining_bytes(), snapshot.version()) => (Option<Bytes>, Option<u64>, &str);
    }
    Ok(())
}

async fn recipes(client: &Client) -> Result<()> {
    let (session, election) = (Session::new(client, 1).await?, Election::new(client, ""));
    let (guard, leader) = (Mutex::new(&session, "").lock().await?, election.campaign(&session, "").await?);
    let (mut mirror, mut observation) = (Mirror::begin(client, "").await?, election.observe());
    let change = |stm: Stm| async move {
        typed! { (stm.put("", ""), stm.put_with_lease("", "", 1), stm.delete("")) => ((), (), ()); }
        Ok((stm.get("").await?, stm.mod_revision("").await?))
    };
    typed! {
        (guard.key(), guard.revision(), guard.header()) => (&str, i64, ResponseHeader);
        (guard.is_owner(), guard.lost().await, guard.unlock().await?) => (Compare, LeaseEnd, ());
        Mutex::new(&session, "").try_lock().await? => Option<MutexGuard>;
        (leader.key(), leader.revision(), leader.is_leader()) => (&str, i64, Compare);
        (leader.proclaim("").await?, leader.lost().await, leader.resign().await?) => ((), LeaseEnd, ());
        election.campaign(&session, "").await?.detach() => ();
        (observation.next().await?, observation.next_with_header().await?) => (KeyValue, (ResponseHeader, KeyValue));
        (session.client(), session.lease(), session.lost().await, session.is_lost()) => (&Client, LeaseId, LeaseEnd, bool);
        (Session::new(client, 1).await?.orphan(), Session::new(client, 1).await?.close().await?) => (LeaseId, ());
        (mirror.base(), mirror.updates().await?, Mirror::at_revision(client, "", 1).revision()) => (Pages, Watch, i64);
        transact(client, Isolation::default(), change).await? => ((Option<Bytes>, i64), TxnResponse);
    }
    match list_then_watch(client, "").next().await.transpose()? {
        Some(Update::Listed { kvs, revision }) => drop::<(Vec<KeyValue>, i64)>((kvs, revision)),
        Some(Update::Changed { events, revision }) => drop::<(Vec<Event>, i64)>((events, revision)),
        _ => {}
    }
    Ok(())
}

const _: [usize; 3] = [lease::BUFFERED_ANSWERS_MAX, watcher::BUFFERED_EVENTS_MAX, watcher::BUFFERED_BYTES_MAX];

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
    ]
};

#[allow(unused_imports, reason = "only the paths matter")]
mod other_paths {
    use super::error::{Code, Error, ErrorKind, EtcdError, Result};
    use super::kv::{Compare, Delete, Get, Kv, Op, OpResponse, Put, SortBy, Txn, TxnResponse};
    use super::lease::{KeepAlive, Lease, LeaseEnd, LeaseGuard};
    use super::{
        auth::{Auth, Permission},
        cluster::Cluster,
        config::{Config, TokenSource},
        transport::{Tls, Transport},
    };
    use super::{
        maintenance::{Maintenance, Snapshot},
        watcher::{Watch, WatchError, WatchResponse, Watcher},
    };
    use kvorum_client::recipes::namespace;
    use kvorum_client::{Event, EventExt, EventType, Header, KeyValue, KeyValueExt, LeaseId, MemberId, ResponseHeader};
}

variants! {
    AlarmType { None, Nospace, Corrupt }
    Code {
        Canceled, Unknown, InvalidArgument, DeadlineExceeded, NotFound, PermissionDenied, ResourceExhausted,
        FailedPrecondition, OutOfRange, Unimplemented, Internal, Unavailable, DataLoss, Unauthenticated
    }
    EventType { Put, Delete }
    Isolation { SerializableSnapshot, Serializable, RepeatableReads, ReadCommitted }
    Op { Get, Put, Delete, Txn }
    OpResponse { Get, Put, Delete, Txn }
    Sent { Never, Refused, Maybe }
    SortBy { Key, Version, CreateRevision, ModRevision, Value }
}

type Head = Option<ResponseHeader>;

fields! {
    Failure { code: Code, text: String, sent: Sent, endpoint: Option<Arc<str>> }
    AlarmMember { member_id: u64, alarm: i32 }
    AlarmResponse { header: Head, alarms: Vec<AlarmMember> }
    AuthDisableResponse { header: Head }
    AuthEnableResponse { header: Head }
    AuthRoleAddResponse { header: Head }
    AuthRoleDeleteResponse { header: Head }
    AuthRoleGetResponse { header: Head, perm: Vec<_> }
    AuthRoleGrantPermissionResponse { header: Head }
    AuthRoleListResponse { header: Head, roles: Vec<String> }
    AuthRoleRevokePermissionResponse { header: Head }
    AuthStatusResponse { header: Head, enabled: bool, auth_revision: u64 }
    AuthUserAddResponse { header: Head }
    AuthUserChangePasswordResponse { header: Head }
    AuthUserDeleteResponse { header: Head }
    AuthUserGetResponse { header: Head, roles: Vec<String> }
    AuthUserGrantRoleResponse { header: Head }
    AuthUserListResponse { header: Head, users: Vec<String> }
    AuthUserRevokeRoleResponse { header: Head }
    AuthenticateResponse { header: Head, token: String }
    CompactResponse { header: Head }
    DefragmentResponse { header: Head }
    DeleteResponse { header: Head, deleted: i64, prev_kvs: Vec<KeyValue> }
    DowngradeResponse { header: Head, version: String }
    GetResponse { header: Head, kvs: Vec<KeyValue>, more: bool, count: i64 }
    HashKvResponse { header: Head, hash: u32, compact_revision: i64, hash_revision: i64 }
    HashResponse { header: Head, hash: u32 }
    LeaseGrantResponse { header: Head, id: i64, ttl: i64, error: String }
    LeaseKeepAliveResponse { header: Head, id: i64, ttl: i64 }
    LeaseLeasesResponse { header: Head, leases: Vec<_> }
    LeaseRevokeResponse { header: Head }
    LeaseTimeToLiveResponse { header: Head, id: i64, ttl: i64, granted_ttl: i64, keys: Vec<Bytes> }
    Member { id: u64, name: String, peer_urls: Vec<String>, client_urls: Vec<String>, is_learner: bool }
    MemberAddResponse { header: Head, member: Option<Member>, members: Vec<Member> }
    MemberListResponse { header: Head, members: Vec<Member> }
    MemberPromoteResponse { header: Head, members: Vec<Member> }
    MemberRemoveResponse { header: Head, members: Vec<Member> }
    MemberUpdateResponse { header: Head, members: Vec<Member> }
    MoveLeaderResponse { header: Head }
    PutResponse { header: Head, prev_kv: Option<KeyValue> }
    ResponseHeader { cluster_id: u64, member_id: u64, revision: i64, raft_term: u64 }
    StatusResponse { header: Head, version: String, db_size: i64, leader: u64, raft_index: u64, raft_term: u64,
        raft_applied_index: u64, errors: Vec<String>, db_size_in_use: i64, is_learner: bool, storage_version: String,
        db_size_quota: i64, downgrade_info: Option<_> }
    Event { r#type: i32, kv: Option<KeyValue>, prev_kv: Option<KeyValue> }
    KeyValue { key: Bytes, create_revision: i64, mod_revision: i64, version: i64, value: Bytes, lease: i64 }
}

implemented! {
    [Clone + Send + Sync + Unpin] Client, Connection, Auth, Cluster, Kv, Lease, Maintenance, Watcher, Election, Mirror, Stm,
        CallHead, Http2, MemberList, Compact, Grant, Hold, TimeToLive, WatchRequest;
    [Clone + Debug + Send + Sync + Unpin] Get, Put, Delete, CompareWith<i64>, Op, Update, Failure;
    [Clone + Debug + Default + Send + Sync + Unpin] Config, Tls, Txn;
    [Clone + Debug + PartialEq + Send + Sync + Unpin] Compare, OpResponse, TxnResponse, WatchResponse, Event, KeyValue;
    [Clone + Debug + Eq + Send + Sync + Unpin] Permission;
    [Clone + std::error::Error + Send + Sync + Unpin] Error, EtcdError, LeaseEnd, WatchError;
    [Copy + Debug + Default + Display + Hash + Ord + Send + Sync] LeaseId, MemberId;
    [Copy + Debug + Eq + Send + Sync] Code, ErrorKind, EtcdError, Isolation, Sent, SortBy;
    [Stream + Send + Sync + Unpin] KeepAlive, Watch;
    [Stream + Send + Unpin] Chunks, Pages, Updates;
    [Send + Sync + Unpin] LeaseGuard, Leadership, Observation, Mutex, MutexGuard, Session;
    [Send + Unpin] Snapshot;
    [IntoBytes] Bytes, &Bytes, String, &String, &str, Vec<u8>, &Vec<u8>, &[u8], [u8; 1], &[u8; 1];
    [IntoOps] Get, Put<Kv>, Delete, Txn, Op, Vec<Put>, [Op; 2], (Get,), (Get, Put, Delete, Txn, Op, Op, Op, Op);
    [Header + Clone + Debug + Default + PartialEq + Send + Sync] AlarmResponse, AuthDisableResponse, AuthEnableResponse,
        AuthRoleAddResponse, AuthRoleDeleteResponse, AuthRoleGetResponse, AuthRoleGrantPermissionResponse,
        AuthRoleListResponse, AuthRoleRevokePermissionResponse, AuthStatusResponse, AuthUserAddResponse,
        AuthUserChangePasswordResponse, AuthUserDeleteResponse, AuthUserGetResponse, AuthUserGrantRoleResponse,
        AuthUserListResponse, AuthUserRevokeRoleResponse, AuthenticateResponse, CompactResponse, DefragmentResponse,
        DeleteResponse, DowngradeResponse, GetResponse, HashKvResponse, HashResponse, LeaseGrantResponse,
        LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse, MemberAddResponse,
        MemberListResponse, MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse, MoveLeaderResponse,
        PutResponse, StatusResponse;
}
