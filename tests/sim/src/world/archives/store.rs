//! The store of the archive. With faults it is slow, fails before or after a write, or carries a write out long after
//! its sender has given up.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use kvorum_archive::{Creation, ListRequest, MemoryObjects, Objects, Page, StoreError};
use kvorum_base::random::Random;

pub(super) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The archivers' timeout.
pub(super) const TIMEOUT_MILLISECONDS: u64 = 1_000;

pub(super) struct Store {
    pub(super) objects: std::sync::Arc<MemoryObjects>,
    pub(super) now: AtomicU64,
    state: Mutex<State>,
}

pub(super) struct State {
    random: Random,
    /// Thousandths of the requests that meet each kind of fault.
    fault_chance: u64,
    down_until: u64,
    /// When each takes effect; without content it is a removal.
    late_writes: Vec<(u64, String, Option<Bytes>)>,
    pub(super) late_creations: u64,
    pub(super) conflicts: u64,
}

#[derive(Clone, Copy, PartialEq)]
enum Fate {
    Answered,
    Refused,
    AnswerLost,
    Late(u64),
}

/// For futures that do not wait, such as those of objects in memory.
pub(super) fn ready<T>(future: impl Future<Output = T>) -> T {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => unreachable!("nothing in memory waits"),
    }
}

impl Store {
    pub(super) fn new(seed: u64, fault_chance: u64) -> Self {
        let random = Random::new(seed);
        let late_writes = Vec::new();
        let state = State { random, fault_chance, down_until: 0, late_writes, late_creations: 0, conflicts: 0 };
        Self { objects: Default::default(), now: AtomicU64::new(0), state: Mutex::new(state) }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the run")
    }

    pub(super) fn advance_to(&self, now: u64) {
        self.now.store(now, Ordering::Relaxed);
        let due: Vec<_> = self.state().late_writes.extract_if(.., |(time, ..)| *time <= now).collect();
        for (_, name, content) in due {
            match content {
                Some(content) => {
                    let is_created = ready(self.objects.create(&name, content)) == Ok(Creation::Created);
                    self.state().late_creations += u64::from(is_created);
                }
                None => ready(self.objects.remove(&name)).expect("memory does not fail"),
            }
        }
    }

    pub(super) fn sleep(&self, milliseconds: u64) -> Boxed<'_, ()> {
        let end = self.now.load(Ordering::Relaxed) + milliseconds;
        let is_over = move || self.now.load(Ordering::Relaxed) >= end;
        Box::pin(std::future::poll_fn(move |_| if is_over() { Poll::Ready(()) } else { Poll::Pending }))
    }

    /// The time before and after the request takes effect, and how it ends.
    fn draw(&self) -> (u64, u64, Fate) {
        let now = self.now.load(Ordering::Relaxed);
        let State { random, fault_chance, down_until, .. } = &mut *self.state();
        if random.chance(*fault_chance / 10) {
            *down_until = now + random.below(5_000);
        }
        let delay_max = if random.chance(*fault_chance) { TIMEOUT_MILLISECONDS } else { 10 };
        // Some late writes race with their own repetition; others may find their name freed.
        let lateness_max = if random.chance(500) { 100 } else { 6_000 };
        let fate = match () {
            () if now < *down_until || random.chance(*fault_chance) => Fate::Refused,
            () if random.chance(*fault_chance) => Fate::AnswerLost,
            () if random.chance(*fault_chance) => Fate::Late(now + TIMEOUT_MILLISECONDS + random.below(lateness_max)),
            () => Fate::Answered,
        };
        (random.below(delay_max), random.below(delay_max), fate)
    }

    async fn request<T>(
        &self,
        write: Option<(&str, Option<Bytes>)>,
        effect: Boxed<'_, Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let (before, after, fate) = self.draw();
        if let Fate::Late(time) = fate {
            self.state().late_writes.extend(write.map(|(name, content)| (time, name.to_owned(), content)));
            return std::future::pending().await;
        }
        self.sleep(before).await;
        let answer = if fate == Fate::Refused { None } else { Some(effect.await) };
        self.sleep(after).await;
        answer.filter(|_| fate == Fate::Answered).unwrap_or_else(|| Err(StoreError::refused("simulated failure")))
    }
}

impl Objects for Store {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> Boxed<'a, Result<Creation, StoreError>> {
        let write = Some((name, Some(content.clone())));
        let effect = async move {
            let found = self.objects.read(name).await?;
            self.state().conflicts += u64::from(found.is_some_and(|found| found != content));
            self.objects.create(name, content).await
        };
        Box::pin(self.request(write, Box::pin(effect)))
    }

    fn read<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<Option<Bytes>, StoreError>> {
        Box::pin(self.request(None, self.objects.read(name)))
    }

    fn list<'a>(&'a self, request: ListRequest<'a>) -> Boxed<'a, Result<Page, StoreError>> {
        Box::pin(self.request(None, self.objects.list(request)))
    }

    fn remove<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<(), StoreError>> {
        Box::pin(self.request(Some((name, None)), self.objects.remove(name)))
    }
}
