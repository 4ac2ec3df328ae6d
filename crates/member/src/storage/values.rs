//! Loads the current values into memory, after a start and after a database was received. The member serves meanwhile,
//! and reads the missing values from its database.

use std::sync::Arc;
use std::time::Instant;

use kvorum_store::{BackendError, Reader};

use crate::core::lifecycle::Lifecycle;

/// Starts a thread that ends when the values are loaded, or when the member stops.
pub fn load_values(reader: &Reader, lifecycle: &Arc<Lifecycle>) {
    let reader = reader.clone();
    let lifecycle = Arc::clone(lifecycle);
    let body = move || load(&reader, &lifecycle).unwrap_or_else(|error| warn_of_failure(&error));
    if let Err(error) = std::thread::Builder::new().name("values".to_owned()).spawn(body) {
        warn_of_failure(&error);
    }
}

fn load(reader: &Reader, lifecycle: &Lifecycle) -> Result<(), BackendError> {
    // Load nothing while the member replays its write-ahead log, whose entries may delete or overwrite many keys.
    if !lifecycle.wait_until_ready() {
        return Ok(());
    }

    let began = Instant::now();
    let mut loader = reader.value_loader();
    while loader.step()? {
        if lifecycle.is_stopping() {
            return Ok(());
        }
    }
    tracing::info!(size_bytes = reader.statistics().value_bytes, took = ?began.elapsed(), "loaded values into memory");
    Ok(())
}

fn warn_of_failure(error: &dyn std::error::Error) {
    tracing::warn!(%error, "cannot cache the keys' values, so reads are slower; check the disk, then restart");
}
