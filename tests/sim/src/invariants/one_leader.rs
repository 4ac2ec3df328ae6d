//! At most one process leads in a term: neither two members, nor one member before and after a restart.

use std::collections::BTreeMap;

use kvorum_api::{MemberId, Term};

use kvorum_history::Violation;

#[derive(Default)]
pub struct OneLeader {
    leaders: BTreeMap<Term, (MemberId, u64)>,
}

impl OneLeader {
    /// Records that `member` leads in `term`, in its process number `start`. Returns true if that is new.
    pub fn record(&mut self, term: Term, member: MemberId, start: u64) -> Result<bool, Violation> {
        let text = match self.leaders.insert(term, (member, start)) {
            None => return Ok(true),
            Some(known) if known == (member, start) => return Ok(false),
            Some((other, _)) if other == member => format!("member {member:x} leads term {term} again after a restart"),
            Some((other, _)) => format!("members {other:x} and {member:x} both lead in term {term}"),
        };
        Err(Violation::new("one leader", text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_belongs_to_one_process() {
        for (member, start) in [(1, 2), (2, 1)] {
            let mut leaders = OneLeader::default();
            assert_eq!(leaders.record(Term(5), MemberId(1), 1), Ok(true));
            assert_eq!(leaders.record(Term(5), MemberId(1), 1), Ok(false));
            assert_eq!(leaders.record(Term(6), MemberId(member), start), Ok(true));
            leaders.record(Term(5), MemberId(member), start).expect_err("another process led this term");
        }
    }
}
