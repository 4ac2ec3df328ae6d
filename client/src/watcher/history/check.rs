//! The reads that look for a restore when watches move to another stream. All watches that come from the same stream
//! have followed the same history, so they share one check of at most three reads, none of which returns a value.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::HistoryName;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use super::{EventFingerprint, SeenHistory, continues};
use crate::buffer::{Buffer, DeliveryBlock};
use crate::connection::Connection;
use crate::error::{Error, ErrorKind, EtcdError, Result};
use crate::kv::Kv;
use crate::response::{Header as _, ResponseHeader};
use crate::watcher::{Item, WatchError};

/// The pause before a check is repeated after a transient failure. Only a lower revision at the new member is reason
/// enough to send further reads to a cluster that may be overloaded.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// What a group of watches has seen of its history. A history that has the newest events has the older ones too.
#[derive(Default)]
pub struct Evidence {
    /// The header with the highest revision.
    seen: ResponseHeader,
    name: Option<HistoryName>,
    /// The highest revision from which one of the watches resumes.
    next_revision: i64,
    newest_put: Option<EventFingerprint>,
    /// A deletion cannot stand for the puts before it, because a key is missing in most histories.
    newest_deletion: Option<EventFingerprint>,
}

impl Evidence {
    /// Adds a watch that resumes from `next_revision`.
    pub fn add(&mut self, history: &SeenHistory, next_revision: i64) {
        self.name = history.name;
        self.next_revision = self.next_revision.max(next_revision);
        if history.seen.revision > self.seen.revision {
            self.seen = history.seen;
        }

        if let Some(event) = &history.last_event {
            let newest = if event.put.is_some() { &mut self.newest_put } else { &mut self.newest_deletion };
            if newest.as_ref().is_none_or(|newest| newest.revision < event.revision) {
                *newest = Some(event.clone());
            }
        }
    }
}

/// What the new stream says about its history.
pub struct Arrival {
    /// The header that confirmed the group's first watch on the new stream.
    pub header: ResponseHeader,
    pub name: Option<HistoryName>,
    /// A key that the user may read, with the prefix of its namespace.
    pub key: Bytes,
}

/// A running or finished check. Dropping it stops the reads.
pub struct HistoryCheck {
    state: Arc<Mutex<State>>,
    task: AbortHandle,
}

enum State {
    Running {
        watches: Vec<Buffer<Item>>,
        /// Hold the watches' events back; None once a read has failed.
        blocks: Option<Vec<DeliveryBlock<Item>>>,
    },
    /// The error is the proof of another history.
    Finished(Result<()>),
}

impl HistoryCheck {
    /// Starts a check in the background. None if the evidence leaves nothing to check.
    pub fn start(evidence: Evidence, arrival: Arrival, connection: &Connection) -> Option<Arc<Self>> {
        let reads = Reads { kv: Kv::new(connection), evidence, arrival };
        if reads.renaming().is_none() && !reads.is_behind() && reads.events().next().is_none() {
            return None;
        }

        let state = Arc::new(Mutex::new(State::Running { watches: Vec::new(), blocks: Some(Vec::new()) }));
        let task = connection.spawn(reads.run(Arc::clone(&state))).abort_handle();
        Some(Arc::new(Self { state, task }))
    }

    /// Applies the result to the watch with this buffer. Its consumer gets nothing until the cluster has answered or a
    /// read has failed.
    pub fn add_watch(&self, buffer: &Buffer<Item>) {
        match &mut *self.state.lock() {
            State::Running { watches, blocks } => {
                watches.push(buffer.clone());
                blocks.iter_mut().for_each(|blocks| blocks.push(buffer.block_delivery()));
            }
            State::Finished(outcome) => end_if_changed(buffer, outcome),
        }
    }

    pub fn is_running(&self) -> bool {
        matches!(*self.state.lock(), State::Running { .. })
    }
}

impl Drop for HistoryCheck {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn end_if_changed(buffer: &Buffer<Item>, outcome: &Result<()>) {
    if let Err(error) = outcome {
        buffer.abort(Err(WatchError::HistoryChanged(error.clone())));
    }
}

/// The linearizable reads of one check.
struct Reads {
    kv: Kv,
    evidence: Evidence,
    arrival: Arrival,
}

impl Reads {
    async fn run(self, state: Arc<Mutex<State>>) {
        let outcome = loop {
            match self.look_for_restore().await {
                Err(error) if error.kind() == ErrorKind::HistoryChanged => break Err(error),
                Err(error) if error.is_transient() && self.is_behind() => {}
                _ => break Ok(()),
            }

            // Let events through while the check is retried: a member without a quorum answers no read, but may still
            // have events to deliver.
            if let State::Running { blocks, .. } = &mut *state.lock() {
                *blocks = None;
            }
            tokio::time::sleep(CHECK_PAUSE).await;
        };

        let running = std::mem::replace(&mut *state.lock(), State::Finished(outcome.clone()));
        if let State::Running { watches, .. } = &running {
            watches.iter().for_each(|buffer| end_if_changed(buffer, &outcome));
        }
    }

    async fn look_for_restore(&self) -> Result<()> {
        let count = || self.kv.get(&self.arrival.key).count_only();
        if let Some(error) = self.renaming() {
            // After a restore with `--mark-compacted`, the member's compaction error ends the watches instead, because
            // programs react to that error by reading all keys again.
            let read = count().at_revision(self.evidence.next_revision).await;
            return if read.is_err_and(|error| error.is(EtcdError::Compacted)) { Ok(()) } else { Err(error) };
        }

        if self.is_behind() {
            continues(self.evidence.seen, count().await?.header())?;
        }
        for event in self.events() {
            match self.kv.get(&event.key).at_revision(event.revision).keys_only().await {
                Ok(found) if event.fits_key(found.kvs.first()) => {}
                Ok(_) => return Err(event.missing()),
                Err(error) if error.is(EtcdError::FutureRev) => return Err(event.missing()),
                Err(error) if error.is_transient() => return Err(error),
                // A compacted revision or a missing permission proves nothing.
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// The error for a history with another name. An equal name proves nothing, because one snapshot may be restored
    /// twice.
    fn renaming(&self) -> Option<Error> {
        let (seen, name) = self.evidence.name.zip(self.arrival.name).filter(|(seen, name)| seen != name)?;
        Some(Error::history_changed(format!("its name is {name} instead of {seen}")))
    }

    /// Whether the new member has reported a lower revision than the watches have seen, or no real revision at all.
    fn is_behind(&self) -> bool {
        self.arrival.header.cluster_id == 0 || self.arrival.header.revision < self.evidence.seen.revision
    }

    fn events(&self) -> impl Iterator<Item = &EventFingerprint> {
        self.evidence.newest_put.iter().chain(&self.evidence.newest_deletion)
    }
}
