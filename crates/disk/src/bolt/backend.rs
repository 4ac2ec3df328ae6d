//! A bbolt file as a read-only backend of the store.

use std::ops::ControlFlow;

use kvorum_store::{Backend, BackendError, Bucket, CommitBatch, ReadTransaction};

use super::{BoltBucket, BoltError, BoltFile};

pub struct FileBackend(pub BoltFile);

impl Backend for FileBackend {
    fn read(
        &self,
        action: &mut dyn FnMut(&dyn ReadTransaction) -> Result<(), BackendError>,
    ) -> Result<(), BackendError> {
        action(&FileTransaction(&self.0))
    }

    fn commit(&self, _: &CommitBatch) -> Result<(), BackendError> {
        Err(BackendError(format!("{} is only read", self.0.path().display())))
    }

    fn size_bytes(&self) -> u64 {
        self.0.size_bytes()
    }

    fn size_in_use_bytes(&self) -> u64 {
        self.0.size_bytes()
    }
}

struct FileTransaction<'f>(&'f BoltFile);

fn to_backend_error(error: BoltError) -> BackendError {
    BackendError(error.to_string())
}

impl FileTransaction<'_> {
    fn bucket(&self, bucket: Bucket) -> Result<Option<BoltBucket>, BackendError> {
        self.0.bucket(bucket.name().as_bytes()).map_err(to_backend_error)
    }
}

impl ReadTransaction for FileTransaction<'_> {
    fn fetch(&self, bucket: Bucket, key: &[u8], receive: &mut dyn FnMut(&[u8])) -> Result<bool, BackendError> {
        let Some(bucket) = self.bucket(bucket)? else { return Ok(false) };
        let mut cursor = self.0.cursor(&bucket);
        if !cursor.seek(key).map_err(to_backend_error)? {
            return Ok(false);
        }
        let entry = cursor.entry().map_err(to_backend_error)?.filter(|entry| entry.key == key);
        if let Some(entry) = &entry {
            receive(entry.value);
        }
        Ok(entry.is_some())
    }

    fn scan(
        &self,
        bucket: Bucket,
        from: &[u8],
        until: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), BackendError> {
        let Some(bucket) = self.bucket(bucket)? else { return Ok(()) };
        let mut cursor = self.0.cursor(&bucket);
        let mut has_entry = cursor.seek(from).map_err(to_backend_error)?;
        while has_entry {
            let Some(entry) = cursor.entry().map_err(to_backend_error)? else { break };
            if until.is_some_and(|until| entry.key >= until) || visit(entry.key, entry.value).is_break() {
                break;
            }
            has_entry = cursor.advance().map_err(to_backend_error)?;
        }
        Ok(())
    }
}
