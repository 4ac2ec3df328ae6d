//! Objects in memory with faults, and a cipher whose wrong keys are noticed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, poll_fn};
use kvorum_archive::{Cipher, Creation, ListRequest, Member, MemoryObjects, Objects, Page, StoreError};
use parking_lot::Mutex;

/// One member's way to the store.
#[derive(Default)]
pub struct Connection {
    pub objects: Arc<MemoryObjects>,
    pub is_down: AtomicBool,
    /// Objects are created, but the request fails.
    pub loses_answers: AtomicBool,
    /// Parts of full copies wait.
    pub holds_parts: AtomicBool,
    /// A create succeeds although its name is taken.
    pub overwrites: AtomicBool,
    /// The clock by which the bytes of an object take time, and how many pass in a second.
    pub speed: Mutex<Option<(Arc<dyn Member>, u32)>>,
    /// Takes the place of `objects`, like a file system on its mount point.
    pub mounted: Mutex<Option<Arc<MemoryObjects>>>,
    /// Requests are not answered if their text begins with this, as in `remove 000001/segments`.
    pub hangs: Mutex<Option<&'static str>>,
    /// The same, for requests that fail.
    pub refuses: Mutex<Option<&'static str>>,
    /// The text of each request.
    pub requests: Mutex<Vec<String>>,
    /// What a versioned bucket keeps of removed objects.
    delete_markers: Mutex<BTreeSet<String>>,
    /// The most of them that one list has passed.
    pub markers_listed_max: Mutex<usize>,
}

impl Connection {
    pub fn to(objects: &Arc<MemoryObjects>) -> Self {
        Self { objects: Arc::clone(objects), ..Self::default() }
    }

    async fn begin(&self, verb: &str, name: &str) -> Result<Arc<MemoryObjects>, StoreError> {
        let request = format!("{verb} {name}");
        self.requests.lock().push(request.clone());
        let matches = |start: &Mutex<Option<&str>>| start.lock().is_some_and(|start| request.starts_with(start));
        poll_fn(|_| if matches(&self.hangs) { Poll::Pending } else { Poll::Ready(()) }).await;
        if matches(&self.refuses) {
            return Err(StoreError::refused("the store refuses"));
        }
        Ok(self.mounted.lock().clone().unwrap_or_else(|| Arc::clone(&self.objects)))
    }

    async fn transfer(&self, bytes: usize) {
        let Some((clock, bytes_per_second)) = self.speed.lock().clone() else { return };
        clock.sleep(Duration::from_secs(bytes as u64) / bytes_per_second).await;
    }

    fn check(&self) -> Result<(), StoreError> {
        if self.is_down.load(Ordering::Relaxed) { Err(StoreError::refused("the store is down")) } else { Ok(()) }
    }
}

impl Objects for Connection {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<Creation, StoreError>> {
        Box::pin(async move {
            let objects = self.begin("create", name).await?;
            let is_held = || name.contains("/copies/") && self.holds_parts.load(Ordering::Relaxed);
            poll_fn(|_| if is_held() { Poll::Pending } else { Poll::Ready(()) }).await;
            self.transfer(content.len()).await;
            self.check()?;
            if self.overwrites.load(Ordering::Relaxed) {
                objects.remove(name).await?;
            }
            match objects.create(name, content).await? {
                Creation::Created if self.loses_answers.load(Ordering::Relaxed) => Err(StoreError::refused("reset")),
                creation => Ok(creation),
            }
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        Box::pin(async move {
            let content = self.begin("read", name).await?.read(name).await?;
            self.transfer(content.as_ref().map_or(0, Bytes::len)).await;
            self.check().map(|()| content)
        })
    }

    fn list<'a>(&'a self, request: ListRequest<'a>) -> BoxFuture<'a, Result<Page, StoreError>> {
        Box::pin(async move {
            let page = self.begin("list", request.folder).await?.list(request).await?;
            let is_passed = |name: &&String| {
                name.starts_with(request.folder)
                    && ***name > *request.token.unwrap_or(request.after)
                    && page.token.as_ref().is_none_or(|last| *name < last)
            };
            let passed = self.delete_markers.lock().iter().filter(is_passed).count();
            let mut most = self.markers_listed_max.lock();
            *most = passed.max(*most);
            self.check().map(|()| page)
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let objects = self.begin("remove", name).await?;
            self.check()?;
            self.delete_markers.lock().insert(name.to_owned());
            objects.remove(name).await
        })
    }
}

pub struct Xor(pub u8);

impl Cipher for Xor {
    fn seal(&self, plain: &[u8]) -> Result<Vec<u8>, String> {
        Ok([0].iter().chain(plain).map(|byte| byte ^ self.0).collect())
    }

    fn open(&self, sealed: &[u8]) -> Result<Vec<u8>, String> {
        let rest = sealed.strip_prefix(&[self.0]).ok_or("is encrypted for another key")?;
        Ok(rest.iter().map(|byte| byte ^ self.0).collect())
    }

    fn recipients(&self) -> String {
        self.0.to_string()
    }
}
