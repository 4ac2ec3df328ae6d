//! A program that uses every public item that 6107341b added to `kvorum-client` and `kvorum-server`, or changed there.

use std::fmt::{Debug, LowerHex};
use std::hash::Hash;
use std::num::ParseIntError;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use kvorum_client::cache::{Cache, CacheRequest, DecodeError, Subscription};
use kvorum_client::concurrent::{join_all, spawn, try_join_all};
use kvorum_client::kv::{Chunks, Pages};
use kvorum_client::maintenance::SaveError;
use kvorum_client::naming::Changes;
use kvorum_client::recipes::barrier::{Barrier, DoubleBarrier, Participant};
use kvorum_client::recipes::election::{Election, Leaders, Leadership, Observation};
use kvorum_client::recipes::mutex::{Mutex, MutexGuard};
use kvorum_client::recipes::recovery::RecoveringSession;
use kvorum_client::recipes::rwlock::RwLock;
use kvorum_client::recipes::session::Session;
use kvorum_client::recipes::stm::Stm;
use kvorum_client::transport::{CallHead, ReceiveHalf};
use kvorum_client::{
    Auth, Client, Cluster, Config, Connection, Diagnostics, Error, ErrorKind, KeepAlive, KeyValue, Kv, Lease, LeaseEnd,
    LeaseGuard, LeaseId, Maintenance, MemberId, Result, Snapshot, Tls, Watch, Watcher,
};
use kvorum_server::embed;
use tokio_rustls::rustls::crypto::aws_lc_rs;

type Outcome = Result<(), Box<dyn std::error::Error>>;

pub async fn run(folder: &Path) -> Outcome {
    let member = embed::start(folder.join("data"))?;
    let client = Client::connect_with(Config::new(Ok::<_, ()>(member.client_url()))).await?;
    send_together(&client).await?;
    share_session(&client).await?;

    let pieces: Vec<Bytes> = client.maintenance().snapshot().await?.try_collect().await?;
    assert!(!pieces.is_empty());
    let unsaved = client.maintenance().save_snapshot(folder.join("missing/snapshot.db")).await;
    assert_eq!(unsaved.map_err(Error::from).map_err(|error| error.kind()), Err(ErrorKind::File));
    assert_eq!(("1f".parse(), "1f".parse()), (Ok(LeaseId(31)), Ok(MemberId(31))));

    let taken = embed::start_with_flags(folder.join("other"), &["--listen-client-urls", &member.client_url()]).err();
    assert!(taken.is_some_and(|error| error.address_in_use().is_some()));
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

async fn share_session(client: &Client) -> Outcome {
    let session = Arc::new(Session::new(client, 60).await?);
    let guard: MutexGuard<'static> = Mutex::new_owned(Arc::clone(&session), "mutex").lock().await?;
    guard.unlock().await?;
    let guard: MutexGuard<'static> = RwLock::new_owned(Arc::clone(&session), "rwlock").write().await?;
    guard.unlock().await?;
    let entered: Participant<'static> = DoubleBarrier::new_owned(Arc::clone(&session), "barrier", 1).enter().await?;
    entered.leave().await?;

    let election = Election::new(client, "election");
    let mut leaders: Leaders = election.leaders();
    assert_eq!(leaders.next().await?, None);
    let leadership: Leadership<'static> = election.campaign_owned(session, "first").await?;
    assert_eq!(leaders.next().await?.map(|leader| leader.value), Some("first".into()));
    Ok(leadership.resign().await?)
}

const _: fn(&dyn ReceiveHalf, Tls, &Result<String, ()>) = |half, tls, address| {
    typed! {
        half.history() => Option<&str>;
        half.avoid_member() => ();
        tls.provider(aws_lc_rs::default_provider()).provider(Arc::new(aws_lc_rs::default_provider())) => Tls;
        Config::new(address) => Config;
        [ErrorKind::File, ErrorKind::Decode] => [ErrorKind; 2];
        LeaseEnd::HistoryChanged => LeaseEnd;
    }
};

implemented! {
    [Debug] Auth, Barrier, Cache, CacheRequest, CallHead, Client, Cluster, Connection, Diagnostics, KeepAlive, Kv, Lease,
        LeaseGuard, Maintenance, RecoveringSession, Session, Stm, Watch, Watcher;
    [Debug] Leadership<'static>, MutexGuard<'static>, Participant<'static>;
    [Clone + Debug] DoubleBarrier<'static>, Election, Mutex<'static>, RwLock<'static>;
    [Debug + Send + Sync] Changes, Chunks, Leaders, Observation, Pages, Snapshot, Subscription;
    [Default + FromStr<Err = ParseIntError> + Hash + LowerHex + Ord] LeaseId, MemberId;
    [Hash] ErrorKind;
    [From<DecodeError> + From<SaveError>] Error;
    [Stream<Item = Result<Option<KeyValue>>> + Unpin] Leaders;
    [Stream<Item = Result<KeyValue>> + Unpin] Observation;
    [Stream<Item = Result<Bytes>> + Unpin] Snapshot;
}
