//! Records what all clients of a workload see, with a unique time for each event. It judges nothing.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kvorum_api::mvccpb;
use kvorum_history::{
    Cause, History, Interval, Model, Operation, Outcome, Reply, Request, Time, WatchMessage, WatchRecord,
};

use super::checker::{self, Writers};
use super::counts::Counts;
use super::requests::{self, Answer, Route};

/// Pause before a request that must succeed is sent again.
const REPEAT: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct Recorder {
    began: Instant,
    keys: Interval,
    writers: Writers,
    recording: Mutex<Recording>,
}

#[derive(Debug, Default)]
struct Recording {
    now: Time,
    history: History,
    /// The errors of requests, by the time of the call.
    errors: Vec<(Time, String)>,
    /// Violations that the history does not show.
    violations: Vec<String>,
    newest: i64,
    watched: i64,
}

impl Recorder {
    /// A recorder for clients that use only these keys, of which none exists yet.
    pub fn new(keys: Interval, writers: Writers) -> Arc<Recorder> {
        let recorder = Recorder { began: Instant::now(), keys, writers, recording: Mutex::default() };
        recorder.begin_at(Model::default());
        Arc::new(recorder)
    }

    /// Begins a new history in a store that holds this. No earlier request may still be executed.
    pub fn begin_at(&self, start: Model) {
        let mut recording = self.lock();
        recording.newest = start.revision;
        recording.watched = start.revision;
        recording.history = History { start, ..History::default() };
    }

    pub fn keys(&self) -> &Interval {
        &self.keys
    }

    /// Sends a request, and records it with its outcome.
    pub async fn ask(&self, client: u32, route: &Route, request: Request) -> Answer {
        let operation = self.call(client, request.clone());
        let answer = route.send(&request).await;
        self.answer(operation, answer.clone());
        answer
    }

    /// Sends a request until it succeeds, and returns its revision. If `patience` ends first, that is a violation.
    pub async fn ask_until_done(
        &self,
        client: u32,
        route: &Route,
        request: Request,
        patience: Duration,
    ) -> Option<i64> {
        let began = Instant::now();
        loop {
            let answer = self.ask(client, route, request.clone()).await;
            if answer.revision().is_some() {
                return answer.revision();
            }
            if began.elapsed() > patience {
                self.report(format!("client {client}: {request:?} still fails after {patience:?}: {:?}", answer.error));
                return None;
            }
            tokio::time::sleep(REPEAT).await;
        }
    }

    /// Records a request that is about to be sent, and returns its position in the history.
    pub fn call(&self, client: u32, request: Request) -> usize {
        let mut recording = self.lock();
        let call = recording.now;
        recording.history.operations.push(Operation { client, call, end: call, request, outcome: Outcome::Unknown });
        recording.history.operations.len() - 1
    }

    /// Records the outcome of a request.
    pub fn answer(&self, operation: usize, answer: impl Into<Answer>) {
        let answer = answer.into();
        let recording = &mut *self.lock();
        recording.newest = recording.newest.max(answer.revision().unwrap_or(0));
        let operation = &mut recording.history.operations[operation];
        operation.end = recording.now;
        operation.outcome = answer.outcome;
        recording.errors.extend(answer.error.map(|error| (operation.call, error)));
        if let Request::LeaseGrant { id: id @ 0, .. } = &mut operation.request {
            match answer.lease {
                Some(chosen) => *id = chosen,
                // No request can name a lease whose ID nobody has learned.
                None => operation.outcome = Outcome::NotTaken,
            }
        }
    }

    /// The time of an event that has just arrived.
    pub fn now(&self) -> Time {
        self.lock().now
    }

    /// Records a watch that has ended.
    pub fn watched(&self, record: WatchRecord) {
        if !record.messages.is_empty() {
            self.lock().history.watches.push(record);
        }
    }

    /// The record of a watch of all keys from a revision on. It has no headers: those of a watch that the client
    /// library resumes at another member may go back.
    pub fn begin_watch(&self, start_revision: i64) -> WatchRecord {
        let interval = self.keys.clone();
        let messages = vec![(self.now(), WatchMessage::Created { revision: 0 })];
        WatchRecord { client: 0, interval, start_revision, previous: false, messages, complete_until: 0 }
    }

    /// Adds the events that have just arrived to such a record.
    pub fn add_events(&self, record: &mut WatchRecord, events: Vec<mvccpb::Event>) {
        let events = requests::events(events);
        let Some(revision) = events.last().map(|last| last.event.mod_revision()) else { return };
        record.complete_until = record.complete_until.max(revision);
        record.messages.push((self.now(), WatchMessage::Events { revision, events, more: false }));
        self.set_watched_revision(revision);
    }

    /// Records all events from a revision on, which a watch has read after the clients ended.
    pub fn replayed(&self, start_revision: i64, events: Vec<mvccpb::Event>) {
        let mut record = self.begin_watch(start_revision);
        self.add_events(&mut record, events);
        self.watched(record);
    }

    /// Records a violation that the history does not show, such as a client that cannot continue.
    pub fn report(&self, violation: String) {
        self.lock().violations.push(violation);
    }

    /// The revision at which the history begins.
    pub fn start_revision(&self) -> i64 {
        self.lock().history.start.revision
    }

    /// The newest revision in a reply.
    pub fn newest_revision(&self) -> i64 {
        self.lock().newest
    }

    /// Up to this revision, one watcher has seen every event. Later ones must not be compacted: the events tell the
    /// checker which writes without a reply were executed, and how often.
    pub fn watched_revision(&self) -> i64 {
        self.lock().watched
    }

    pub fn set_watched_revision(&self, revision: i64) {
        let mut recording = self.lock();
        recording.watched = recording.watched.max(revision);
    }

    /// Counts the requests of the current history that began in a period.
    pub fn counts(&self, period: Range<Time>) -> Counts {
        let recording = self.lock();
        Counts::of(&recording.history.operations, &recording.errors, period)
    }

    /// Takes the history so far. Unfinished requests keep an unknown outcome.
    pub fn take(&self) -> History {
        std::mem::take(&mut self.lock().history)
    }

    /// Checks the history, which must end with a read of all keys, and returns all violations. The next history begins
    /// with the result of that read, and with the writes that may still be executed.
    pub fn check(&self) -> Vec<String> {
        let history = self.take();
        let checked = checker::check(&history, &self.keys, self.writers);
        if let Some(Operation { outcome: Outcome::Done { revision, reply: Reply::Range { kvs } }, .. }) =
            history.operations.last()
        {
            self.begin_at(Model::at(*revision, kvs));
        }
        let mut in_doubt: Vec<bool> = history.operations.iter().map(|sent| sent.outcome == Outcome::Unknown).collect();
        for write in checked.iter().flat_map(|witness| &witness.writes) {
            if let Cause::Operation(operation) = write.cause
                && let Some(is_in_doubt) = in_doubt.get_mut(operation)
            {
                *is_in_doubt = false;
            }
        }
        let in_doubt = history.operations.into_iter().zip(in_doubt).filter(|(_, is_in_doubt)| *is_in_doubt);
        let mut recording = self.lock();
        recording.history.operations.extend(in_doubt.map(|(operation, _)| operation));
        std::mem::take(&mut recording.violations).into_iter().chain(checked.err()).collect()
    }

    /// Advances the time, too.
    fn lock(&self) -> MutexGuard<'_, Recording> {
        let mut recording = self.recording.lock().unwrap_or_else(PoisonError::into_inner);
        recording.now = Time::try_from(self.began.elapsed().as_nanos()).unwrap_or(Time::MAX).max(recording.now + 1);
        recording
    }
}
