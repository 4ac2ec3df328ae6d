//! Keeps what consensus knows about the member's history in its file, on a thread that nothing waits for but a stop.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use kvorum_base::repeats::RepeatLimit;
use kvorum_disk::history::HistoryFile;
use kvorum_node::Consensus;

use crate::member::core::Core;

const INTERVAL: Duration = Duration::from_millis(200);

pub struct HistoryKeeper {
    pub file: HistoryFile,
    /// Otherwise every power loss would look like disks that were rolled back, so only the name is kept.
    pub is_log_synced: bool,
}

impl HistoryKeeper {
    /// Saves once more when the sender of `stop` is dropped.
    pub fn run(mut self, core: &Core, stop: &Receiver<()>) {
        loop {
            let is_last = stop.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout);
            let history = core.raft().consensus().history();
            self.write(history);
            if is_last {
                return;
            }
        }
    }

    /// Before the member starts.
    pub fn save(&mut self, consensus: &Consensus) {
        self.write(consensus.history());
    }

    /// A member on a full disk must run, so that data can be deleted.
    fn write(&mut self, mut history: kvorum_api::raftpb::History) {
        if !self.is_log_synced {
            history.confirmations.clear();
            history.terms.clear();
        }
        if let Err(error) = self.file.write(history) {
            static FAILED: RepeatLimit = RepeatLimit::per_minute(1);
            FAILED.report(|repeated| {
                tracing::warn!(%error, repeated, "after a restart, this member may not notice that another has lost data");
            });
        }
    }
}
