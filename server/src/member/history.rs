//! Keeps what consensus knows about the member's history in its file, on a thread that nothing waits for but a stop,
//! the installation of a database, and a lone member's first start.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use kvorum_base::repeats::RepeatLimit;
use kvorum_disk::history::HistoryFile;
use kvorum_node::Consensus;
use parking_lot::Mutex;

use crate::member::core::Core;

const INTERVAL: Duration = Duration::from_millis(200);

/// Clones write the same file.
#[derive(Clone)]
pub struct HistoryKeeper {
    /// Locked before raft, so that nobody writes an older state over a newer one.
    file: Arc<Mutex<HistoryFile>>,
    /// Otherwise every power loss would look like disks that were rolled back, so only the name is kept.
    is_log_synced: bool,
}

impl HistoryKeeper {
    pub fn new(file: HistoryFile, is_log_synced: bool) -> Self {
        Self { file: Arc::new(Mutex::new(file)), is_log_synced }
    }

    /// Saves once more when the sender of `stop` is dropped.
    pub fn run(self, core: &Core, stop: &Receiver<()>) {
        loop {
            let is_last = stop.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout);
            if !core.files.are_lost() {
                self.save_now(core);
            }
            if is_last {
                return;
            }
        }
    }

    /// Before the member starts.
    pub fn save(&self, consensus: &Consensus) {
        self.write(&mut self.file.lock(), consensus.history());
    }

    /// Waits for the disk. The caller must not hold raft's lock.
    pub fn save_now(&self, core: &Core) {
        let mut file = self.file.lock();
        let history = core.raft().consensus().history();
        self.write(&mut file, history);
    }

    /// A member on a full disk must run, so that data can be deleted.
    fn write(&self, file: &mut HistoryFile, mut history: kvorum_api::raftpb::History) {
        if !self.is_log_synced {
            history.confirmations.clear();
            history.terms.clear();
        }
        if let Err(error) = file.write(history) {
            static FAILED: RepeatLimit = RepeatLimit::per_minute(1);
            FAILED.report(|repeated| {
                tracing::warn!(%error, repeated, "after a restart, this member may not notice that another has lost data");
            });
        }
    }
}
