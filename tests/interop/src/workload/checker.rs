//! Decides whether a correct cluster could have shown a history to its clients. The simulator's checkers do most of the
//! work:
//!
//! - One order of all requests explains every reply with its revision. So no acknowledged write is lost, no read is
//!   stale, no write that was "not executed" has an effect, and one in doubt has at most one.
//! - Every watch receives each event of that order once, in order, and whole revisions at a time.
//! - No lease ends before its TTL is over, and grants and renewals return the TTL that was requested.
//!
//! A history needs a watch of all its keys, during the run or after it. Without one, the search must guess which writes
//! in doubt were executed: it is slow, and may end undecided.

use std::borrow::Cow;
use std::collections::BTreeMap;

use kvorum_history::{History, Interval, Operation, Outcome, Reply, Request, WatchMessage, Witness};

/// A violation may quote a read of all keys.
const TEXT_CHARACTERS_MAX: usize = 8_000;

/// Who writes to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writers {
    /// Every revision must come from a recorded request, or from the end of a lease.
    OnlyRecorded,
    /// Programs that are not recorded write other keys, and an operator may make the revisions jump.
    AlsoOthers,
}

/// Checks the history of clients that use `keys`, and returns the order of its writes.
pub fn check(history: &History, keys: &Interval, writers: Writers) -> Result<Witness, String> {
    let mut history = Cow::Borrowed(history);
    if writers == Writers::AlsoOthers {
        let history = history.to_mut();
        super::jumps::close(history);

        // Each revision that no reply claims may be another program's. A put of the first key after `keys` stands for
        // it.
        let request = Request::Put { key: keys.range_end.clone(), value: "".into(), lease: 0 };
        let other = Operation { client: 0, call: 0, end: 0, request, outcome: Outcome::Unknown };
        let unclaimed = unclaimed_revisions(history);
        history.operations.extend(std::iter::repeat_n(other, unclaimed));
    }
    let checked = history.check(0);
    let witness =
        checked.map_err(|violation| violation.to_string().chars().take(TEXT_CHARACTERS_MAX).collect::<String>())?;
    check_ttls(&history)?;
    Ok(witness)
}

fn unclaimed_revisions(history: &History) -> usize {
    let mut last = 0;
    let mut claimed = 0;
    for operation in &history.operations {
        if let Outcome::Done { revision, reply } = &operation.outcome {
            last = last.max(*revision);
            claimed += i64::from(reply.took_revision() == Some(true));
        }
    }
    for (_, message) in history.watches.iter().flat_map(|record| &record.messages) {
        if let WatchMessage::Events { revision, .. } = message {
            last = last.max(*revision);
        }
    }
    usize::try_from(last - history.start.revision - claimed).unwrap_or(0)
}

/// A member raises a TTL that is below its minimum, which no workload requests.
fn check_ttls(history: &History) -> Result<(), String> {
    let mut requested = BTreeMap::new();
    for operation in &history.operations {
        let wanted = match operation.request {
            Request::LeaseGrant { id, ttl_seconds } => *requested.entry(id).or_insert(ttl_seconds),
            Request::LeaseKeepAlive { id } => requested.get(&id).copied().unwrap_or(0),
            _ => continue,
        };
        if let Outcome::Done {
            reply: Reply::LeaseGrant { ttl_seconds } | Reply::LeaseKeepAlive { ttl_seconds }, ..
        } = operation.outcome
            && ttl_seconds != wanted
        {
            return Err(format!("lease TTL: {wanted} s were requested: {operation:?}"));
        }
    }
    Ok(())
}
