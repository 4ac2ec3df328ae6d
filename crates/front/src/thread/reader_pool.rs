//! Reads of the database, which would block the connection thread.

use std::time::Instant;

use kvorum_api::Code;

use crate::transport::{Responder, Status, add_wait};

/// Runs a read that may touch the backend on the thread's reader pool.
pub async fn on_reader_pool<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| Status::new(Code::Internal, format!("cannot read the database: {error}")))
}

/// Waits for a read of the reply to a call, whose record tells the time.
pub async fn timed_read<T>(respond: &mut Responder, read: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let read = read.await;
    respond.add_to_record(|record| add_wait(&mut record.waited.database, began.elapsed()));
    read
}

pub fn read_status(error: &kvorum_store::ReadError) -> Status {
    match error.etcd() {
        Some(error) => error.into(),
        // Another member can answer, so clients must try one.
        None => Status::new(Code::Unavailable, error.to_string()),
    }
}
