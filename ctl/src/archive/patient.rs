//! Repeats the requests that a store throttles or does not answer, and says so. A restore thus keeps what it has read.

use std::io::IsTerminal as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kvorum_archive::{Creation, FailureKind, ListRequest, Objects, Page, StoreError};
use kvorum_base::golang;
use tokio::time::Instant;

/// How long one request is repeated.
const PATIENCE: Duration = Duration::from_secs(300);

/// The same for a store that has never answered, whose address is probably wrong.
const FIRST_PATIENCE: Duration = Duration::from_secs(10);

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(5);

pub struct Patient {
    objects: Arc<dyn Objects>,
    has_answered: AtomicBool,
}

impl Patient {
    pub fn new(objects: Arc<dyn Objects>) -> Self {
        Self { objects, has_answered: AtomicBool::new(false) }
    }

    async fn repeat<'a, T>(&self, request: impl Fn() -> BoxFuture<'a, Result<T, StoreError>>) -> Result<T, StoreError> {
        let began = Instant::now();
        let mut pause = PAUSE_MIN;
        loop {
            let result = request().await;
            let is_answer = result.as_ref().err().is_none_or(|error| error.kind != FailureKind::Unreachable);
            let has_answered = self.has_answered.fetch_or(is_answer, Ordering::Relaxed) || is_answer;
            let left = if has_answered { PATIENCE } else { FIRST_PATIENCE }.saturating_sub(began.elapsed());
            match result {
                Err(error) if error.kind != FailureKind::Refused && !left.is_zero() => warn(&error, left),
                result => return result,
            }
            tokio::time::sleep(pause.min(left)).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }
}

fn warn(error: &StoreError, left: Duration) {
    let erase_bar = if std::io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
    let left = golang::duration_text(Duration::from_secs(left.as_secs().max(1)));
    eprintln!("{erase_bar}Waiting for the store, at most {left} more: {}", golang::printable(&error.text));
}

impl Objects for Patient {
    /// The tools create only marks that they can do without, and a full store may answer like a busy one.
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<Creation, StoreError>> {
        self.objects.create(name, content)
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        self.repeat(move || self.objects.read(name)).boxed()
    }

    fn list<'a>(&'a self, request: ListRequest<'a>) -> BoxFuture<'a, Result<Page, StoreError>> {
        self.repeat(move || self.objects.list(request)).boxed()
    }

    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        self.repeat(move || self.objects.remove(name)).boxed()
    }
}

#[cfg(test)]
mod tests {
    use kvorum_archive::MemoryObjects;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_is_repeated_while_waiting_may_help() {
        for (has_answered, kind, outage_seconds, expected) in [
            (false, FailureKind::Busy, 3, Ok(3)),
            (false, FailureKind::Busy, 999, Err(300)),
            (false, FailureKind::Unreachable, 5, Ok(7)),
            (false, FailureKind::Unreachable, 999, Err(10)),
            (true, FailureKind::Unreachable, 120, Ok(122)),
            (true, FailureKind::Unreachable, 999, Err(300)),
            (true, FailureKind::Refused, 999, Err(0)),
        ] {
            let patient = Patient::new(Arc::new(MemoryObjects::default()));
            if has_answered {
                assert_eq!(patient.read("a").await, Ok(None));
            }
            let began = Instant::now();
            let request = || {
                let is_over = began.elapsed().as_secs() >= outage_seconds;
                std::future::ready(is_over.then_some(()).ok_or(StoreError { kind, text: "down".into() })).boxed()
            };
            let result = patient.repeat(request).await;
            let seconds = began.elapsed().as_secs();
            assert_eq!(result.map(|()| seconds).map_err(|_| seconds), expected, "{kind:?}");
        }
    }
}
