//! A program that reads, writes and watches keys, with transactions, leases and the helpers.

use std::fmt::Debug;
use std::path::Path;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use kvorum_client::concurrent::{join_all, spawn, try_join_all};
use kvorum_client::kv::{BatchError, Chunks, Compact, CompareWith, IntoOps, Pages, Swap, SwapResponse};
use kvorum_client::lease::{Grant, Hold, TimeToLive};
use kvorum_client::response::*;
use kvorum_client::transport::BoxFuture;
use kvorum_client::watcher::WatchRequest;
use kvorum_client::{
    Client, Compare, Delete, Error, EtcdError, Get, IntoBytes, KeepAlive, Kv, Lease, LeaseEnd, LeaseGuard, Op,
    OpResponse, Put, Result, SortBy, Txn, TxnResponse, Watch, WatchError, WatchResponse, Watcher, kv, lease, namespace,
    prefix_end, watcher,
};
use kvorum_server::embed;

use crate::Outcome;

pub async fn run(folder: &Path) -> Outcome {
    let member = embed::start(folder.join("data"))?;
    let client = Client::connect(member.client_url()).await?;
    write_and_watch(&client).await?;
    send_together(&client).await?;
    use_helpers(&client.kv().ordered()).await
}

async fn write_and_watch(client: &Client) -> Outcome {
    let mut watch = client.watch("a/").prefix().await?;
    let lease = client.lease().hold(600).await?;
    let revision = client.put("a/1", "one").with_lease(lease.id()).await?.revision();
    assert_eq!(client.in_namespace("a/").get("1").await?.kvs[0].lease_id(), Some(lease.id()));
    let txn = client.txn().when([Compare::mod_revision("a/1").equals(revision)]).then(Put::new("a/2", "two"));
    assert!(txn.await?.succeeded);
    assert_eq!(watch.next().await.ok_or("no event")??.events[0].value(), "one");
    assert!(client.get("a/1").at_revision(1_000).await.is_err_and(|error| error.is(EtcdError::FutureRev)));
    assert_eq!(client.delete("a/").prefix().await?.deleted, 2);
    assert!(client.txn().when(Compare::is_missing("a/1")).then(Put::new("a/1", "again")).await?.succeeded);
    Ok(())
}

async fn send_together(client: &Client) -> Outcome {
    spawn(client.put("a", "1")).await??;
    let found = try_join_all(["a", "b"].map(|key| client.get(key))).await?;
    assert_eq!((found[0].count, found[1].count), (1, 0));
    let outcomes = join_all([client.get("a").at_revision(1_000), client.get("a")]).await;
    assert!(outcomes[0].is_err() && outcomes[1].is_ok());
    Ok(())
}

async fn use_helpers(kv: &Kv) -> Outcome {
    assert!(kv.create("app/count", "1").await?.succeeded);
    let refused: SwapResponse = kv.compare_and_swap("app/count", "0", "5").await?;
    assert!(!refused.succeeded && refused.current.is_some_and(|current| current.value == "1"));
    assert!(kv.update("app/count", |current: Option<&KeyValue>| current.map(|_| "2")).await?.succeeded);
    let puts = (0..=kv::BATCH_OPERATIONS_MAX).map(|number| Put::new(format!("many/{number}"), ""));
    assert_eq!(kv.batch(puts).await?.len(), kv::BATCH_OPERATIONS_MAX + 1);
    Ok(())
}

// The code below is compiled but never run. Programs spawn these futures, so each must be `Send`.
const _: fn(&Client) = |client| {
    fn is_send(_: impl Send) {}
    is_send((keys(client), helpers(client), leases(client), watches(client)));
};

/// If a request were a `Future`, the standard library would make it its own `IntoFuture`.
const _: fn(Get<Kv>) -> BoxFuture<'static, Result<GetResponse>> = IntoFuture::into_future;

struct Own;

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

async fn keys(client: &Client) -> Result<()> {
    let (kv, by, key) = (Kv::new(client.connection()).in_namespace(""), SortBy::Key, KeyValue::default());
    let get = || kv.get("").prefix().from_key().to("").limit(1).at_revision(1).serializable().keys_only().count_only();
    let txn = client.txn().when(vec![Compare::exists("")]).then((get(), Txn::default())).otherwise(Own).await?;
    let response = || txn.responses[0].clone();
    typed! {
        get().ascending_by(by).descending_by(by).descending_by_key().first_by(by).last_by(by) => Get<Kv>;
        get().min_mod_revision(1).max_mod_revision(1).min_create_revision(1).max_create_revision(1).await?
            => GetResponse;
        [get().pages(1).next().await, get().stream().next().await] => [Option<Result<GetResponse>>; 2];
        [get().pages(1).into_keys().next().await, get().stream().into_keys().next().await]
            => [Option<Result<KeyValue>>; 2];
        (client.kv(), kv.read(Get::new("")), kv.txn()) => (&Kv, Get<Kv>, Txn<Kv>);
        kv.put("", "").with_lease(1).with_previous().keep_value().keep_lease().at_least_once().await? => PutResponse;
        kv.delete("").prefix().from_key().to("").with_previous().at_least_once().await? => DeleteResponse;
        (kv.compact(1), client.compact(1).physical().await?) => (Compact, CompactResponse);
        kv.perform(Put::new("", "")).await? => OpResponse;
        [Compare::version(""), Compare::create_revision(""), Compare::lease("")] => [CompareWith<i64>; 3];
        [Compare::value("").differs_from(""), Compare::version("").greater_than(1), Compare::version("").less_than(1)]
            => [Compare; 3];
        [Compare::lease("").is_lease(LeaseId(1)), Compare::is_missing("").prefix().to("")] => [Compare; 2];
        (response().into_get(), response().into_put()) => (Option<GetResponse>, Option<PutResponse>);
        (response().into_delete(), response().into_txn()) => (Option<DeleteResponse>, Option<TxnResponse>);
        (txn.header, txn.header(), prefix_end(b"a")) => (ResponseHeader, ResponseHeader, Bytes);
        [key.key_text(), key.value_text()] => [std::borrow::Cow<str>; 2];
    }
    Ok(())
}

async fn helpers(client: &Client) -> Result<()> {
    let swap: Swap = client.kv().create("", "").with_lease(1);
    let swapped = swap.await?;
    let (mut key, mut end) = (Bytes::new(), Bytes::new());
    typed! {
        client.kv().batch([Put::new("", "")]) => BoxFuture<'static, Result<Vec<OpResponse>, BatchError>>;
        (swapped.header, swapped.succeeded, swapped.current) => (ResponseHeader, bool, Option<KeyValue>);
        (namespace::enter(b"", &mut key, &mut end), namespace::leave(b"", &mut KeyValue::default())) => ((), ());
        namespace::enter_operation(b"", &mut Op::from(Put::new("", "")).into()) => ();
        namespace::leave_operation(b"", &mut Default::default()) => ();
    }
    Ok(())
}

const _: fn(Error, BatchError) = |error, batch| {
    typed! {
        Error::from(batch.clone()) => Error;
        (batch.done, batch.in_doubt, batch.error) => (Vec<OpResponse>, usize, Error);
        WatchError::HistoryChanged(error) => WatchError;
    }
};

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
        client.lease().hold_existing(1).revoke_on_drop().await? => LeaseGuard;
        [LeaseEnd::NotFound, LeaseEnd::HistoryChanged, LeaseEnd::Failed(LeaseEnd::Expired.into())] => [LeaseEnd; 3];
    }
    Ok(())
}

async fn watches(client: &Client) -> Result<()> {
    let watcher = Watcher::new(client.connection()).in_namespace("");
    typed! { watcher.with_own_stream().watch("").without_resuming().await? => Watch; }
    let request = watcher.watch("").from_key().to("").from_revision(1).with_previous().with_progress();
    let mut watch = request.without_puts().without_deletes().await?;
    match watch.next().await {
        Some(Ok(response)) => {
            let event = &response.events[0];
            typed! {
                (response.header, watch.created(), client.watcher().request_progress())
                    => (ResponseHeader, ResponseHeader, ());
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

const _: [usize; 4] =
    [kv::BATCH_BYTES_MAX, lease::BUFFERED_ANSWERS_MAX, watcher::BUFFERED_EVENTS_MAX, watcher::BUFFERED_BYTES_MAX];

variants! {
    EventType { Put, Delete }
    Op { Get, Put, Delete, Txn }
    OpResponse { Get, Put, Delete, Txn }
    SortBy { Key, Version, CreateRevision, ModRevision, Value }
}

implemented! {
    [Clone + Send + Sync + Unpin] Compact, Grant, Hold, TimeToLive, WatchRequest;
    [Clone + Send + Sync] BatchError, Swap;
    [Clone + Debug + Send + Sync + Unpin] CompareWith<i64>, Delete, Get, Kv, Lease, Op, Put, Watcher;
    [Clone + Debug + Default + Send + Sync + Unpin] Txn;
    [Clone + Debug + PartialEq + Send + Sync + Unpin] Compare, OpResponse, TxnResponse, WatchResponse, Event, KeyValue;
    [Clone + Debug + Header + PartialEq + Send + Sync] SwapResponse;
    [Clone + std::error::Error + Send + Sync + Unpin] LeaseEnd, WatchError;
    [std::error::Error] BatchError;
    [Copy + Debug + Eq + Send + Sync] SortBy;
    [Debug + Send + Stream + Sync + Unpin] Chunks, KeepAlive, Pages, Watch;
    [Debug + Send + Sync + Unpin] LeaseGuard;
    [IntoBytes] Bytes, &Bytes, String, &String, &str, Vec<u8>, &Vec<u8>, &[u8], [u8; 1], &[u8; 1];
    [IntoOps] Get, Put<Kv>, Delete, Txn, Op, Vec<Put>, [Op; 2], (Get,), (Get, Put, Delete, Txn, Op, Op, Op, Op);
}
