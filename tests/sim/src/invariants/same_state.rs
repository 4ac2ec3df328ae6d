//! All members reach the same state by applying the same commands. After every entry, a member's state is compared with
//! that of the first member that reached the same entry: revision and compacted revision, all current keys with their
//! values and revisions, leases with their keys, members, configuration, and what the entry changed. The state that a
//! member starts from or receives is compared as well. The first difference names the entry and both members.
//!
//! The history behind the current keys (etcd's `HashKV`) is too expensive to hash for each entry: its hash is compared
//! after every [`HISTORY_ENTRIES`]th and at the end of the run. In between, comparing what each entry changed covers
//! it.

use std::collections::BTreeMap;

use kvorum_api::{LogIndex, MemberId};

use super::Checked;
use kvorum_history::Violation;

/// The hash of the whole history is compared after each entry whose index is a multiple of this.
pub const HISTORY_ENTRIES: u64 = 32;

#[derive(Default)]
pub struct SameState {
    /// By entry: the first member that reached it, with its state.
    entries: BTreeMap<LogIndex, (MemberId, State)>,
    /// The last entry of the bootstrap, if a founder with an empty store applies it beside restored ones.
    pub differs_until: Option<LogIndex>,
}

/// A member's state after an entry.
#[derive(Debug)]
pub struct State {
    /// A hash of what the entry changed; `None` if the member did not apply it but started from there.
    pub changes: Option<u64>,
    /// A hash of all current keys.
    pub keys: u64,
    /// A hash of the history, after every [`HISTORY_ENTRIES`]th entry.
    pub history: Option<u32>,
    /// A hash of everything else.
    pub rest: u64,
}

impl State {
    fn difference(&self, known: &Self) -> Option<&'static str> {
        if self.rest != known.rest {
            return Some("revisions, leases, members or configuration");
        }
        if self.changes.zip(known.changes).is_some_and(|(one, other)| one != other) {
            return Some("what it changed");
        }
        if self.keys != known.keys {
            return Some("current keys");
        }
        (self.history != known.history).then_some("the history")
    }
}

impl SameState {
    /// Records a member's state after the entry; `text` describes what the entry changed and the current keys.
    pub fn record(&mut self, member: MemberId, index: LogIndex, state: State, text: impl Fn() -> String) -> Checked {
        if Some(index) <= self.differs_until {
            return Ok(());
        }
        let Some((first, known)) = self.entries.get_mut(&index) else {
            self.entries.insert(index, (member, state));
            return Ok(());
        };
        if let Some(difference) = state.difference(known) {
            let text = format!(
                "after entry {index} members {first:x} and {member:x} differ in {difference}: {known:?}, {state:?}; on \
                 member {member:x}: {}",
                text()
            );
            return Err(Violation::new("same state", text));
        }
        known.changes = known.changes.or(state.changes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(changes: Option<u64>, keys: u64) -> State {
        State { changes, keys, history: None, rest: 0 }
    }

    #[test]
    fn the_first_difference_names_entry_and_members() {
        let mut same = SameState::default();
        let mut note = |member, index, state| same.record(member, index, state, String::new);
        note(MemberId(1), LogIndex(7), state(None, 5)).expect("the first state is the reference");
        note(MemberId(2), LogIndex(7), state(Some(3), 5)).expect("the same state, and now its changes are known");
        let violation =
            note(MemberId(3), LogIndex(7), state(Some(4), 5)).expect_err("the entry changed something else");
        assert!(
            violation.to_string().contains("after entry 7 members 1 and 3 differ in what it changed"),
            "{violation}"
        );
        assert!(note(MemberId(3), LogIndex(7), state(Some(3), 6)).is_err());
        note(MemberId(3), LogIndex(8), state(Some(4), 6)).expect("the first state after entry 8");
    }
}
