//! Writers and watchers that use the client library, as users' programs do.

use std::sync::Arc;
use std::time::Duration;

use kvorum_client::{Client, WatchError};
use kvorum_history::{Interval, Request, WatchRecord};

use super::recorder::Recorder;
use super::requests::Route;
use super::{LastRevision, Stop, prefix, put, read};

/// Keys of each writer.
const KEYS: usize = 50;

/// Pause before a watch that has ended is created again.
const RESUME: Duration = Duration::from_millis(100);

/// A client that writes its own keys in turn, and reads each one back.
#[derive(Clone, Copy, Debug)]
pub struct Writer {
    /// Pause between two writes.
    pub pause: Duration,
    /// Whether it also reads a key before it writes it.
    pub reads_first: bool,
    /// Every so many writes, a key is deleted.
    pub delete_every: usize,
    /// How long it may take at the end until a write succeeds, and then a read of all its keys.
    pub patience: Duration,
}

impl Writer {
    pub async fn run(self, number: u32, client: Client, recorder: Arc<Recorder>, stop: Stop) {
        let route = Route::Library(client);
        let own = format!("{}{number}/", String::from_utf8_lossy(&recorder.keys().key));
        // The time makes each value unique.
        let write = |key: &str| put(key.to_owned(), format!("{number}-{}", recorder.now()));
        for count in (1..).take_while(|_| !*stop.borrow()) {
            let key = format!("{own}{}", count % KEYS);
            let one = Interval::one(key.clone());
            if self.reads_first {
                recorder.ask(number, &route, read(one.clone())).await;
            }
            let request = if count % self.delete_every == 0 { Request::Delete(one.clone()) } else { write(&key) };
            recorder.ask(number, &route, request).await;
            recorder.ask(number, &route, read(one)).await;
            tokio::time::sleep(self.pause).await;
        }
        for request in [write(&format!("{own}last")), read(prefix(&own))] {
            recorder.ask_until_done(number, &route, request, self.patience).await;
        }
    }
}

/// What it means if a watch ends or cannot be created. The library resumes watches itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchEnd {
    Violation,
    /// Others may compact the history, or the cluster may be down for longer than a request waits.
    Expected,
}

/// Watches all keys of the recorder, from the beginning of its history to the last revision.
pub async fn watch(client: Client, end: WatchEnd, recorder: Arc<Recorder>, mut last: LastRevision) {
    let mut first = recorder.start_revision() + 1;
    loop {
        let mut record = recorder.begin_watch(first);
        let ended = follow(&client, &recorder, &mut record, &mut last).await;
        first = first.max(record.complete_until + 1);
        recorder.watched(record);
        let Err(error) = ended else { return };
        if end == WatchEnd::Violation {
            recorder.report(format!("a watch ended: {error}"));
        }
        if let WatchError::Compacted { revision, .. } = error {
            first = first.max(revision + 1);
        }
        tokio::time::sleep(RESUME).await;
    }
}

async fn follow(
    client: &Client,
    recorder: &Recorder,
    record: &mut WatchRecord,
    last: &mut LastRevision,
) -> Result<(), WatchError> {
    let Interval { key, range_end } = record.interval.clone();
    let mut watch = client.watch(key).to(range_end).from_revision(record.start_revision).await?;
    loop {
        let reached = record.complete_until.max(record.start_revision - 1);
        tokio::select! {
            response = watch.next() => {
                recorder.add_events(record, response.expect("a watch ends only after an error")?.events);
            }
            _ = async { last.wait_for(|last| last.is_some_and(|last| reached >= last)).await.is_ok() } => return Ok(()),
        }
    }
}
