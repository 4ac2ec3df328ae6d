//! The revision and the applied index of a running member never go back.

use std::collections::BTreeMap;

use kvorum_api::{LogIndex, MemberId};

use super::Checked;
use kvorum_history::Violation;

#[derive(Default)]
pub struct RevisionsRise {
    /// Applied index and revision, by member and process start.
    last: BTreeMap<(MemberId, u64), (LogIndex, i64)>,
}

impl RevisionsRise {
    pub fn record(&mut self, member: MemberId, start: u64, applied: LogIndex, revision: i64) -> Checked {
        let before = self.last.insert((member, start), (applied, revision)).unwrap_or((LogIndex(0), 0));
        if applied < before.0 || revision < before.1 {
            let text = format!("member {member:x} went from {before:?} back to {:?}", (applied, revision));
            return Err(Violation::new("revisions rise", text));
        }
        Ok(())
    }
}
