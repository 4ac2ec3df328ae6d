//! No committed entry is lost or replaced: every member commits the same entries, and every leader of a later term than
//! the one in which an entry was committed has it. A leader of an earlier term need not: if it was paused, it may learn
//! of its election long after its successor's, and can no longer commit anything.

use std::collections::BTreeMap;

use kvorum_api::{LogIndex, MemberId, Term};

use super::Checked;
use kvorum_history::Violation;

#[derive(Default)]
pub struct CommittedKept {
    committed: BTreeMap<LogIndex, Committed>,
}

#[derive(Clone, Copy)]
struct Committed {
    term: Term,
    hash: u64,
    /// The earliest term in which a member was seen to hold the entry as committed.
    committed_by_term: Term,
}

impl CommittedKept {
    /// Records that `member`, which is in `current_term`, holds the entry as committed.
    pub fn record(&mut self, member: MemberId, current_term: Term, index: LogIndex, term: Term, hash: u64) -> Checked {
        let known = self.committed.entry(index).or_insert(Committed { term, hash, committed_by_term: current_term });
        if (known.term, known.hash) != (term, hash) {
            let text = format!(
                "member {member:x} commits entry {index} of term {term}, it was committed as one of term {}",
                known.term
            );
            return Err(Violation::new("committed entries are kept", text));
        }
        known.committed_by_term = known.committed_by_term.min(current_term);
        Ok(())
    }

    /// Checks the member that became leader in `term`. Its log begins after index `from`; `term_of` gives the terms of
    /// its entries.
    pub fn check_leader(
        &self,
        member: MemberId,
        term: Term,
        from: LogIndex,
        term_of: impl Fn(LogIndex) -> Option<Term>,
    ) -> Checked {
        let mut before = self.committed.range(from + 1..).filter(|(_, entry)| entry.committed_by_term < term);
        match before.find(|(index, entry)| term_of(**index) != Some(entry.term)) {
            None => Ok(()),
            Some((index, entry)) => {
                let text = format!(
                    "member {member:x} leads in term {term} without entry {index} of term {}, committed in term {}",
                    entry.term, entry.committed_by_term
                );
                Err(Violation::new("committed entries are kept", text))
            }
        }
    }

    /// The last committed index.
    pub fn last(&self) -> LogIndex {
        self.committed.last_key_value().map_or(LogIndex(0), |(index, _)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_of_later_terms_have_what_was_committed() {
        let mut kept = CommittedKept::default();
        kept.record(MemberId(1), Term(5), LogIndex(9), Term(3), 77).expect("the first member to commit it");
        // Found by seed 1882567346225801: elected in term 4, paused, and notified of it after term 5 had committed.
        kept.check_leader(MemberId(2), Term(4), LogIndex(0), |_| None)
            .expect("an earlier leader does not need the entry");
        kept.check_leader(MemberId(2), Term(6), LogIndex(0), |_| None).expect_err("the entry is lost");
        kept.check_leader(MemberId(2), Term(6), LogIndex(0), |_| Some(Term(4))).expect_err("the entry is replaced");
        kept.check_leader(MemberId(2), Term(6), LogIndex(0), |_| Some(Term(3))).expect("it has the entry");
        kept.check_leader(MemberId(2), Term(6), LogIndex(9), |_| None).expect("its log begins after the entry");
        kept.record(MemberId(2), Term(6), LogIndex(9), Term(4), 78).expect_err("another entry with the same index");
    }
}
