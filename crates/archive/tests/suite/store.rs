//! Objects in memory with faults, and a cipher whose wrong keys are noticed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, poll_fn};
use kvorum_archive::{Cipher, Creation, Listed, Member, MemoryObjects, Objects, StoreError};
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
}

impl Connection {
    async fn transfer(&self, bytes: usize) {
        let Some((clock, bytes_per_second)) = self.speed.lock().clone() else { return };
        clock.sleep(Duration::from_secs(bytes as u64) / bytes_per_second).await;
    }

    fn check(&self) -> Result<(), StoreError> {
        if self.is_down.load(Ordering::Relaxed) { Err(StoreError("the store is down".to_owned())) } else { Ok(()) }
    }
}

impl Objects for Connection {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<Creation, StoreError>> {
        Box::pin(async move {
            let is_held = || name.contains("/copies/") && self.holds_parts.load(Ordering::Relaxed);
            poll_fn(|_| if is_held() { Poll::Pending } else { Poll::Ready(()) }).await;
            self.transfer(content.len()).await;
            self.check()?;
            if self.overwrites.load(Ordering::Relaxed) {
                self.objects.remove(name).await?;
            }
            match self.objects.create(name, content).await? {
                Creation::Created if self.loses_answers.load(Ordering::Relaxed) => Err(StoreError("reset".to_owned())),
                creation => Ok(creation),
            }
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        Box::pin(async move {
            let content = self.objects.read(name).await?;
            self.transfer(content.as_ref().map_or(0, Bytes::len)).await;
            self.check().map(|()| content)
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Vec<Listed>, StoreError>> {
        Box::pin(async move { self.check().and(self.objects.list(folder).await) })
    }

    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            self.check()?;
            self.objects.remove(name).await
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
