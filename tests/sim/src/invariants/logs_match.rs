//! If two logs hold an entry with the same index and term, the entries are equal, and so are all entries before them.

use std::collections::HashMap;

use kvorum_api::{LogIndex, MemberId, Term};

use super::Checked;
use kvorum_history::Violation;

#[derive(Default)]
pub struct LogsMatch {
    /// By index and term: the entry's hash and the term of the entry before it.
    entries: HashMap<(LogIndex, Term), (u64, Term)>,
}

impl LogsMatch {
    /// Records an entry of a member's log. `term_before` is the term of the entry before it, or 0 if that is not known.
    pub fn record(&mut self, member: MemberId, index: LogIndex, term: Term, hash: u64, term_before: Term) -> Checked {
        let known = self.entries.entry((index, term)).or_insert((hash, term_before));
        if known.1 == Term(0) {
            known.1 = term_before;
        }
        if known.0 != hash || (term_before != Term(0) && known.1 != term_before) {
            let text =
                format!("member {member:x} holds an entry {index} of term {term} that differs from an earlier one");
            return Err(Violation::new("logs match", text));
        }
        Ok(())
    }
}
