//! Runs the blocking file calls for an archive in a folder on other threads, so that a slow listing or removal does not
//! delay the writing of new changes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kvorum_archive::{Creation, KnownObject, ListRequest, Objects, Page, StoreError};
use tokio::sync::Semaphore;

/// The most threads for each kind of call: create, read, list and remove. A call that hangs keeps its thread even after
/// its caller has timed out.
const THREADS_MAX: usize = 16;

pub struct ThreadedFolder {
    /// The wrapped folder. Polling one of its futures blocks the thread until the result is there.
    folder: Arc<dyn Objects>,
    creations: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    lists: Arc<Semaphore>,
    removals: Arc<Semaphore>,
}

impl ThreadedFolder {
    pub fn new(folder: Arc<dyn Objects>) -> Self {
        let threads = || Arc::new(Semaphore::new(THREADS_MAX));
        Self { folder, creations: threads(), reads: threads(), lists: threads(), removals: threads() }
    }

    async fn call<T: Send + 'static>(
        &self,
        threads: &Arc<Semaphore>,
        call: impl FnOnce(&dyn Objects) -> Option<Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let permit = Arc::clone(threads).acquire_owned().await.expect("the semaphore is never closed");
        let folder = Arc::clone(&self.folder);
        let thread = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            call(&*folder).expect("a folder blocks until it has the answer")
        });
        thread.await.map_err(|error| StoreError::refused(error.to_string()))?
    }
}

impl Objects for ThreadedFolder {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<Creation, StoreError>> {
        let name = name.to_owned();
        self.call(&self.creations, move |folder| folder.create(&name, content).now_or_never()).boxed()
    }

    fn create_after<'a>(
        &'a self,
        previous: &'a KnownObject,
        name: &'a str,
        content: Bytes,
    ) -> BoxFuture<'a, Result<Option<Creation>, StoreError>> {
        let (previous, name) = (previous.clone(), name.to_owned());
        self.call(&self.creations, move |folder| folder.create_after(&previous, &name, content).now_or_never()).boxed()
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        let name = name.to_owned();
        self.call(&self.reads, move |folder| folder.read(&name).now_or_never()).boxed()
    }

    fn list<'a>(&'a self, request: ListRequest<'a>) -> BoxFuture<'a, Result<Page, StoreError>> {
        let below = request.folder.to_owned();
        let after = request.after.to_owned();
        let token = request.token.map(str::to_owned);
        let count_max = request.count_max;
        let list = move |folder: &dyn Objects| {
            folder
                .list(ListRequest { folder: &below, after: &after, token: token.as_deref(), count_max })
                .now_or_never()
        };
        self.call(&self.lists, list).boxed()
    }

    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        let name = name.to_owned();
        self.call(&self.removals, move |folder| folder.remove(&name).now_or_never()).boxed()
    }
}

#[cfg(test)]
mod tests {
    use kvorum_archive::MemoryObjects;
    use parking_lot::Mutex;

    use super::*;

    /// Its removals block while the lock is held.
    #[derive(Default)]
    struct Hanging(Mutex<()>, MemoryObjects);

    impl Objects for Hanging {
        fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<Creation, StoreError>> {
            self.1.create(name, content)
        }

        fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
            self.1.read(name)
        }

        fn list<'a>(&'a self, request: ListRequest<'a>) -> BoxFuture<'a, Result<Page, StoreError>> {
            self.1.list(request)
        }

        fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
            drop(self.0.lock());
            self.1.remove(name)
        }
    }

    #[test]
    fn calls_that_hang_delay_no_others() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let hanging = Arc::new(Hanging::default());
        let folder = ThreadedFolder::new(hanging.clone());
        let _held = hanging.0.lock();
        runtime.block_on(async {
            for _ in 0..=THREADS_MAX {
                assert_eq!(folder.remove("a").now_or_never(), None);
            }
            assert_eq!(folder.removals.available_permits(), 0);
            assert_eq!(folder.create("a", "1".into()).await, Ok(Creation::Created));
        });
    }
}
