//! A program that keeps a cache, and registers and discovers services.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use kvorum_client::cache::{
    self, Cache, CacheRequest, DecodeError, Freshness, JsonExt, ResetReason, Subscription, Update, View,
};
use kvorum_client::naming::{self, Change, Changes, Endpoint, Registration};
use kvorum_client::{Client, Error, Event, Result};
use kvorum_server::embed;

use crate::Outcome;

pub async fn run(folder: &Path) -> Outcome {
    let member = embed::start(folder.join("data"))?;
    let client = Client::connect(member.client_url()).await?;
    client.put("app/count", "2").await?;
    read_cache(&client).await?;
    discover(&client).await
}

async fn read_cache(client: &Client) -> Outcome {
    let request: CacheRequest = Cache::of(client, "app/").memory_bytes_max(cache::MEMORY_BYTES_DEFAULT);
    let cache: Cache = request.check_interval(cache::CHECK_INTERVAL_DEFAULT).await?;
    assert_eq!(cache.view()?.get("app/count")?.ok_or("the key is not cached")?.json::<u32>()?, 2);
    let mut updates: Subscription = cache.subscribe();
    assert!(matches!(updates.next().await, Some(Ok(Update::Reset { reason: ResetReason::Subscribed, .. }))));
    client.put("app/name", "no JSON").await?;
    assert!(matches!(updates.next().await, Some(Ok(Update::Changed { events, .. })) if events.len() == 1));
    let view: View = cache.consistent_view().await?;
    assert_eq!([view.len(), view.iter().count(), view.range("app/d"..).count()], [2, 2, 1]);
    let undecodable = view.prefix("app/n").next().ok_or("the key is not cached")?.json::<u32>();
    assert!(undecodable.is_err_and(|error: DecodeError| error.key() == b"app/name"));
    Ok(())
}

async fn discover(client: &Client) -> Outcome {
    let endpoint = Endpoint::new("host:80").with_metadata("zone a");
    let registration: Registration = naming::register(client, "web", endpoint.clone(), 600).await?;
    let listed: BTreeMap<Bytes, Endpoint> = naming::list(client, "web").await?;
    assert_eq!(listed.get(registration.key().as_bytes()), Some(&endpoint));
    let mut changes: Changes = naming::watch(client, "web").await?;
    assert!(matches!(changes.next().await.ok_or("the stream ended")??[..], [Change::Insert { .. }]));
    registration.deregister().await?;
    assert!(matches!(changes.next().await.ok_or("the stream ended")??[..], [Change::Remove { .. }]));
    Ok(())
}

// The code below is compiled but never run.
const _: fn(Cache, View, Update, Change, Endpoint) = |cache, view, update, change, endpoint| {
    let freshness: Freshness = cache.freshness();
    typed! {
        (freshness.age, freshness.error) => (Duration, Option<Error>);
        (view.revision(), view.is_empty(), view.memory_bytes()) => (i64, bool, usize);
        (endpoint.address, endpoint.metadata.as_str()) => (String, Option<&str>);
    }
    match update {
        Update::Reset { view, reason } => drop::<(View, ResetReason)>((view, reason)),
        Update::Changed { events, revision } => drop::<(Arc<[Event]>, i64)>((events, revision)),
        _ => {}
    }
    let (Change::Insert { key, endpoint } | Change::Remove { key, endpoint }) = change;
    drop::<(Bytes, Endpoint)>((key, endpoint));
};

const _: fn(DecodeError) = |error| {
    typed! {
        (error.details().line(), cache::BACKLOG_BYTES_MAX) => (usize, usize);
        [ResetReason::Lagged, ResetReason::Compacted, ResetReason::HistoryChanged] => [_; 3];
    }
};

implemented! {
    [Clone + Debug + Send + Sync] Cache, Freshness, Update, View;
    [Clone + Debug + Eq + Send + Sync] Change, Endpoint;
    [Copy + Debug + Eq] ResetReason;
    [Debug + Send + Sync] CacheRequest, Changes, Registration, Subscription;
    [From<DecodeError>] Error;
    [Stream<Item = Result<Update>> + Unpin] Subscription;
    [Stream<Item = Result<Vec<Change>>> + Unpin] Changes;
    [std::error::Error + Send + Sync] DecodeError;
}
