//! The history of a real store.

use kvorum_store::event::key_of;
use kvorum_store::{HistoryError, KvBytes, Reader};

use super::history::{HistoryFailure, HistoryFuture, HistorySource, HistoryWindow, PreviousRequest};

/// Reads the store's history on the thread's reader pool.
#[derive(Clone)]
pub struct StoreHistory(pub Reader);

impl HistorySource for StoreHistory {
    fn history(&self, from: i64, revisions_max: usize) -> HistoryFuture<HistoryWindow> {
        let reader = self.0.clone();
        let compact_revision = reader.compact_revision();
        read(move || {
            let history = reader.history(from, revisions_max).map_err(failure)?;
            Ok(HistoryWindow { batches: history.batches, next: history.next, compact_revision })
        })
    }

    fn previous_values(&self, requests: Vec<PreviousRequest>) -> HistoryFuture<Vec<Option<KvBytes>>> {
        let reader = self.0.clone();
        read(move || requests.iter().map(|request| previous_value(&reader, request)).collect())
    }
}

fn previous_value(reader: &Reader, request: &PreviousRequest) -> Result<Option<KvBytes>, HistoryFailure> {
    // Not read through `request.stored`: etcd omits values from before the compaction, even if they still exist.
    let value = reader.value_before(key_of(&request.kv), request.revision);
    // A compaction since the event was read must not make it look as if the key had had no value.
    reader.check_history(request.revision).map_err(failure)?;
    value.map_err(|error| HistoryFailure::Backend(error.to_string()))
}

fn failure(error: HistoryError) -> HistoryFailure {
    match error {
        HistoryError::Compacted(revision) => HistoryFailure::Compacted(revision),
        HistoryError::Backend(error) => HistoryFailure::Backend(error.to_string()),
    }
}

fn read<T: Send + 'static>(work: impl FnOnce() -> Result<T, HistoryFailure> + Send + 'static) -> HistoryFuture<T> {
    let task = tokio::task::spawn_blocking(work);
    Box::pin(async move { task.await.map_err(|error| HistoryFailure::Backend(error.to_string()))? })
}
