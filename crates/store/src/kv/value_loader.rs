//! Loads the current values into an index that was built from a database, while the store is in use.
//!
//! Only the complete index shows which revisions are current. A queue may have stored a million values, and deleted all
//! but ten of them. So an index is built without values, and reads use the backend until the loader has added them.

use std::sync::Arc;

use parking_lot::RwLockWriteGuard;

use super::index::Interval;
use crate::backend::BackendError;
use crate::revision::Revision;
use crate::shared::SharedStore;

/// How many keys one step looks at to find the missing values.
const LISTED_KEYS: usize = 1_000;

/// How many values one step loads, and how many bytes. The last value may exceed the bytes.
const LOADED_VALUES: usize = 128;
const LOADED_BYTES: usize = 1 << 20;

/// Fills the value budget in short steps. The newest values come first, because they are the most likely to be read.
pub struct ValueLoader {
    shared: Arc<SharedStore>,
    /// The key at which the search for missing values continues; `None` once all keys were visited.
    next_key: Option<Box<[u8]>>,
    /// The revisions of the missing values. They are sorted after the search, so that the database is read in order.
    missing: Vec<Revision>,
}

impl ValueLoader {
    pub(crate) fn new(shared: Arc<SharedStore>) -> Self {
        Self { shared, next_key: Some(Box::default()), missing: Vec::new() }
    }

    /// Runs one step, which may read the backend. Returns whether another step is needed.
    pub fn step(&mut self) -> Result<bool, BackendError> {
        if !self.shared.index.read().has_room_to_load(1) {
            return Ok(false);
        }
        match self.next_key.take() {
            Some(from) => self.list_missing(&from),
            None => self.load_newest()?,
        }
        Ok(self.next_key.is_some() || !self.missing.is_empty())
    }

    /// Runs all remaining steps.
    pub fn finish(mut self) -> Result<(), BackendError> {
        while self.step()? {}
        Ok(())
    }

    fn list_missing(&mut self, from: &[u8]) {
        let index = self.shared.index.read();
        if from.is_empty() {
            self.missing.reserve_exact(index.live_keys() as usize);
        }

        let mut entries = index.range(&Interval::new(from, &[0]));
        let missing = entries.by_ref().take(LISTED_KEYS).filter(|entry| entry.lacks_value());
        self.missing.extend(missing.map(|entry| entry.latest().revision));
        self.next_key = entries.next().map(|entry| entry.key().into());
        drop(index);

        if self.next_key.is_none() {
            self.missing.sort_unstable();
        }
    }

    fn load_newest(&mut self) -> Result<(), BackendError> {
        let revisions: Vec<Revision> = self.missing.iter().rev().take(LOADED_VALUES).copied().collect();
        let mut values = Vec::new();
        self.shared.backend.read(&mut |transaction| {
            values = transaction.fetch_revisions_to_keep(&revisions, LOADED_BYTES)?;
            Ok(())
        })?;
        self.missing.truncate(self.missing.len() - values.len());

        let mut index = self.shared.index.write();
        for (revision, value) in revisions.into_iter().zip(values) {
            // The backend lacks a revision that is not committed yet, or that was compacted after the search.
            let Some(value) = value else { continue };
            if !index.has_room_to_load(value.len()) {
                self.missing.clear();
                break;
            }
            index.load_value(revision, value);
        }
        RwLockWriteGuard::unlock_fair(index);
        Ok(())
    }
}
