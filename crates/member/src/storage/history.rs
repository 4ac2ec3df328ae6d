//! Saves the file `member/history`, with which members detect lost or foreign data. The file has the name of the
//! cluster's history, how far each member has stored the log, and where recent terms began.
//!
//! A background thread writes the file, so that no request waits for it. Only a start, a stop and the installation of a
//! database snapshot wait until the file is written.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use kvorum_api::raftpb::History;
use kvorum_base::repeats::RepeatLimit;
use kvorum_disk::history::HistoryFile;
use kvorum_node::Consensus;
use parking_lot::Mutex;

use crate::core::Core;

const INTERVAL: Duration = Duration::from_millis(200);

/// Writes raft's record of the history to `member/history`. All clones write the same file.
#[derive(Clone)]
pub struct HistoryKeeper {
    /// This lock is taken before raft's and held during the write, so that an older state never overwrites a newer one.
    file: Arc<Mutex<HistoryFile>>,
    /// False with `--unsafe-no-fsync`. Confirmations, commits and terms are not saved then: a power loss may drop
    /// confirmed entries, and they would make that look like disks that were rolled back.
    is_log_synced: bool,
}

impl HistoryKeeper {
    pub fn new(file: HistoryFile, is_log_synced: bool) -> Self {
        Self { file: Arc::new(Mutex::new(file)), is_log_synced }
    }

    /// Runs the history thread, which saves periodically. When the sender of `stop` is dropped, it saves once more and
    /// ends.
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

    /// Saves the history during a start, before `consensus` is behind raft's lock.
    pub fn save(&self, consensus: &Consensus) {
        self.write(&mut self.file.lock(), consensus.history());
    }

    /// Saves the current history, and waits for the disk. The caller must not hold raft's lock.
    pub fn save_now(&self, core: &Core) {
        let mut file = self.file.lock();
        let history = core.raft().consensus().history();
        self.write(&mut file, history);
    }

    /// Writes the file. A failure is only logged: a member on a full disk must keep running, so that data can be
    /// deleted.
    fn write(&self, file: &mut HistoryFile, mut history: History) {
        if !self.is_log_synced {
            let History { name, fork, last_index, last_write_index, last_write_term, .. } = history;
            history = History { name, fork, last_index, last_write_index, last_write_term, ..History::default() };
        }
        if let Err(error) = file.write(history) {
            static FAILED: RepeatLimit = RepeatLimit::per_minute(1);
            FAILED.report(|repeated| {
                tracing::warn!(
                    %error,
                    repeated,
                    "after a restart, this member may not notice that another has lost data"
                );
            });
        }
    }
}
