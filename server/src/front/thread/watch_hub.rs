//! Connects the thread's watch hub to the member: to its history, its permissions and the fields of its headers.

use std::rc::Rc;
use std::sync::Arc;

use kvorum_store::event::key_of;
use kvorum_store::{Access, HistoryError, KvBytes, ReadError, Reader};
use kvorum_watch::{
    HeaderSource, HistoryFailure, HistoryFuture, HistorySource, HistoryWindow, PreviousRequest, WatchConfig, WatchHub,
    WatchPermits,
};

use crate::member::core::Core;

/// Creates the hub of this thread.
pub fn attach_watch_hub(core: &Arc<Core>, config: WatchConfig) -> Rc<WatchHub> {
    let header = Rc::new(CoreHeader(Arc::clone(core)));
    let history = Rc::new(StoreHistory(core.reader.clone()));
    core.publisher.attach(config, header, history, Rc::new(StorePermits(core.reader.clone())))
}

/// Answers permission checks from the store.
struct StorePermits(Reader);

impl WatchPermits for StorePermits {
    fn generation(&self) -> u64 {
        self.0.auth_generation()
    }

    fn permits(&self, user: Option<&str>, key: &[u8], range_end: &[u8]) -> bool {
        self.0.auth().permits(user.unwrap_or_default(), Access::Read, key, range_end)
    }
}

/// Supplies the fields of the response headers.
struct CoreHeader(Arc<Core>);

impl HeaderSource for CoreHeader {
    fn cluster_id(&self) -> u64 {
        self.0.config.cluster_id
    }

    fn member_id(&self) -> u64 {
        self.0.config.member_id
    }

    fn raft_term(&self) -> u64 {
        #[cfg(test)]
        self.0.panic_points.strike(crate::member::panic_points::PanicPoint::WatchHeader);
        self.0.term()
    }
}

/// Reads the store's history on the thread's reader pool.
struct StoreHistory(Reader);

impl HistorySource for StoreHistory {
    fn history(&self, from: i64, revisions_max: usize) -> HistoryFuture<HistoryWindow> {
        let reader = self.0.clone();
        read(move || match reader.history(from, revisions_max) {
            Ok(history) => Ok(HistoryWindow { batches: history.batches, next: history.next }),
            Err(HistoryError::Compacted(revision)) => Err(HistoryFailure::Compacted(revision)),
            Err(HistoryError::Backend(error)) => Err(HistoryFailure::Backend(error.to_string())),
        })
    }

    fn previous_values(&self, requests: Vec<PreviousRequest>) -> HistoryFuture<Vec<Option<KvBytes>>> {
        let reader = self.0.clone();
        read(move || requests.iter().map(|request| previous_value(&reader, request)).collect())
    }
}

fn previous_value(reader: &Reader, request: &PreviousRequest) -> Result<Option<KvBytes>, HistoryFailure> {
    // Not read through `request.stored`: etcd omits values from before the compaction, even if they still exist.
    match reader.value_before(key_of(&request.kv), request.revision) {
        Ok(value) => Ok(value),
        // etcd omits `prev_kv` if it is compacted.
        Err(ReadError::Compacted | ReadError::FutureRevision) => Ok(None),
        Err(ReadError::Backend(error)) => Err(HistoryFailure::Backend(error.to_string())),
    }
}

fn read<T: Send + 'static>(work: impl FnOnce() -> Result<T, HistoryFailure> + Send + 'static) -> HistoryFuture<T> {
    let task = tokio::task::spawn_blocking(work);
    Box::pin(async move { task.await.map_err(|error| HistoryFailure::Backend(error.to_string()))? })
}
