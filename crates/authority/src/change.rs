//! Decides a member's next step in a change of the authority.
//!
//! A member that stops trusting the old authority locks out every member that lacks the new one. So that step needs
//! the new keyring at all others. Two leaders may each make a successor, but a member that has one makes none, and
//! only moves to a higher [rank](Keyring::rank). So at most one successor is ever seen at all members.

use crate::keyring::Keyring;
use crate::records::{Record, Records};

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Wait,
    /// Make a successor of the own keyring, and keep it.
    Begin,
    /// Keep this keyring in place of the own one.
    Keep(Keyring),
    /// Record the own keyring as the cluster's authority.
    Record,
}

/// Whether the member must ask the others for their keyrings.
pub fn is_pending(own: &Keyring, records: &Records) -> bool {
    let fingerprint = own.fingerprint();
    !own.is_complete() || records.has(&Record::Change(fingerprint)) || !records.has(&Record::Authority(fingerprint))
}

/// `others` has the answer of each other member, and `None` for a silent one. The member list must not have changed
/// while they were asked.
pub fn next_step(own: &Keyring, others: &[Option<Keyring>], records: &Records, is_leader: bool) -> Step {
    let newest = others.iter().flatten().max_by_key(|other| other.rank());
    if let Some(newer) = newest.filter(|newest| newest.rank() > own.rank()) {
        return Step::Keep(newer.clone());
    }

    let is_everywhere = others.iter().all(|other| other.as_ref() == Some(own));
    if !own.is_complete() {
        return if is_everywhere { Step::Keep(own.completed()) } else { Step::Wait };
    }
    match is_leader && is_everywhere {
        true if records.has(&Record::Change(own.fingerprint())) => Step::Begin,
        true if !records.has(&Record::Authority(own.fingerprint())) => Step::Record,
        _ => Step::Wait,
    }
}

#[cfg(test)]
mod tests {
    use kvorum_base::random::mix;

    use super::*;

    const MEMBERS: usize = 3;

    /// Members step in a random order, each on answers that may be missing or many steps old, and each may take itself
    /// for the leader.
    #[test]
    fn no_order_of_steps_locks_a_member_out_and_every_change_ends() {
        let first = Keyring::new().expect("made");
        for seed in 0..100 {
            let mut draws = (0..).map(|count| mix(seed << 32 | count) as usize);
            let mut draw = |limit: usize| draws.next().expect("endless") % limit;
            let mut records =
                Records(vec![Record::Authority(first.fingerprint()), Record::Change(first.fingerprint())]);
            let mut histories = vec![vec![first.clone()]; MEMBERS];
            let current = |history: &Vec<Keyring>| history.last().expect("never empty").clone();

            for turn in 0..100 {
                let (id, is_calm) = (if turn < 70 { draw(MEMBERS) } else { turn % MEMBERS }, turn >= 70);
                let own = current(&histories[id]);
                let mut answer = |history: &Vec<Keyring>| match is_calm {
                    true => Some(current(history)),
                    false => history.get(draw(history.len() + 1)).cloned(),
                };
                let others: Vec<_> = (0..MEMBERS).filter(|other| *other != id).map(|n| answer(&histories[n])).collect();
                match is_pending(&own, &records).then(|| next_step(&own, &others, &records, true)) {
                    Some(Step::Begin) => histories[id].push(own.successor().expect("made")),
                    Some(Step::Keep(keyring)) => histories[id].push(keyring),
                    Some(Step::Record) => records = Records(vec![Record::Authority(own.fingerprint())]),
                    Some(Step::Wait) | None => {}
                }

                let all: Vec<_> = histories.iter().map(current).collect();
                for complete in all.iter().filter(|keyring| keyring.is_complete() && **keyring != first) {
                    assert!(all.iter().all(|other| other.fingerprint() == complete.fingerprint()), "{seed}: {all:?}");
                }
            }
            let is_done = |keyring: Keyring| keyring != first && !is_pending(&keyring, &records);
            assert!(histories.iter().map(current).all(is_done), "{seed}: {histories:?}");
        }
    }
}
