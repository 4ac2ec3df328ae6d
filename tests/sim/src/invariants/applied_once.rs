//! A request is applied at most once, and never if its client was told that it was not executed.

use std::collections::{HashMap, HashSet};

use kvorum_api::LogIndex;

use super::Checked;
use kvorum_history::{Time, Violation};

#[derive(Default)]
pub struct AppliedOnce {
    /// The entry of each request id, and when the first member applied it.
    entries: HashMap<u64, (LogIndex, Time)>,
    /// The request id of each entry.
    requests: HashMap<LogIndex, u64>,
    not_executed: HashSet<u64>,
}

impl AppliedOnce {
    /// Records that entry `index` holds request `id`.
    pub fn record_applied(&mut self, id: u64, index: LogIndex, now: Time) -> Checked {
        self.requests.insert(index, id);
        if let Some((first, _)) = self.entries.insert(id, (index, now)) {
            let text = format!("request {id:x} is applied as entry {first} and as entry {index}");
            return Err(Violation::new("writes are applied at most once", text));
        }
        self.check(id)
    }

    pub fn record_not_executed(&mut self, id: u64) -> Checked {
        self.not_executed.insert(id);
        self.check(id)
    }

    pub fn applied_at(&self, id: u64) -> Option<(LogIndex, Time)> {
        self.entries.get(&id).copied()
    }

    /// The id of the request in an applied entry.
    pub fn request_of(&self, index: LogIndex) -> Option<u64> {
        self.requests.get(&index).copied()
    }

    fn check(&self, id: u64) -> Checked {
        match self.entries.get(&id) {
            Some((index, _)) if self.not_executed.contains(&id) => {
                let text = format!("request {id:x} was answered as not executed, and is applied as entry {index}");
                Err(Violation::new("not executed is true", text))
            }
            _ => Ok(()),
        }
    }
}
