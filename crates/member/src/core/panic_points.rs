//! Panics injected by tests, at places where only a bug could cause one, to test how the member reacts. Only debug
//! builds have them.

use parking_lot::Mutex;

/// A place at which a test can make the member panic once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PanicPoint {
    RaftThread,
    LogThread,
    CompactionThread,
    /// The task of a connection thread that passes the proposals of its connections to raft.
    Flusher,
    /// The task of one connection.
    Connection,
    /// The next code that sends something to a watcher: the thread's watch task, or the connection that creates a
    /// watch.
    WatchHeader,
}

/// The panic that a test has requested, if any.
#[derive(Default)]
pub struct PanicPoints(Mutex<Option<PanicPoint>>);

impl PanicPoints {
    pub fn plant(&self, place: PanicPoint) {
        *self.0.lock() = Some(place);
    }

    pub fn strike(&self, place: PanicPoint) {
        let is_here = self.0.lock().take_if(|planted| *planted == place).is_some();
        assert!(!is_here, "injected panic: {place:?}");
    }
}
