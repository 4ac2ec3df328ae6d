//! Takes revision jumps out of a history. The checkers count revisions one by one, and a jump skips trillions.

use std::collections::BTreeSet;

use kvorum_history::{Event, History, KeyValue, Outcome, Reply, Request, Target, WatchMessage};

/// No test writes so many revisions, so a larger gap between two that clients have seen is a jump.
const GAP_MAX: i64 = 1 << 32;

/// Renumbers the revisions after each jump, so that they follow those before it. Their order stays.
pub fn close(history: &mut History) {
    let mut seen = BTreeSet::from([history.start.revision]);
    visit_all(history, &mut |revision| seen.extend([*revision]));
    let neighbours = seen.range(history.start.revision..).zip(seen.range(history.start.revision..).skip(1));
    let jumps = Vec::from_iter(neighbours.filter(|(before, after)| *after - *before > GAP_MAX));

    visit_all(history, &mut |revision| {
        let passed = jumps.iter().filter(|(_, after)| *revision >= **after);
        *revision -= passed.map(|(before, after)| *after - *before - 1).sum::<i64>();
    });
}

fn visit_all(history: &mut History, visit: &mut dyn FnMut(&mut i64)) {
    for operation in &mut history.operations {
        visit_request(&mut operation.request, visit);
        if let Outcome::Done { revision, reply } = &mut operation.outcome {
            visit(revision);
            visit_reply(reply, visit);
        }
    }

    for record in &mut history.watches {
        visit(&mut record.start_revision);
        visit(&mut record.complete_until);
        record.messages.iter_mut().for_each(|(_, message)| visit_message(message, visit));
    }
}

fn visit_request(request: &mut Request, visit: &mut dyn FnMut(&mut i64)) {
    match request {
        Request::Range { revision, .. } => visit(revision),
        Request::Txn { compares, success, failure } => {
            for compare in compares {
                if let Target::CreateRevision(revision) | Target::ModRevision(revision) = &mut compare.target {
                    visit(revision);
                }
            }
            success.iter_mut().chain(failure).for_each(|request| visit_request(request, visit));
        }
        _ => {}
    }
}

fn visit_reply(reply: &mut Reply, visit: &mut dyn FnMut(&mut i64)) {
    match reply {
        Reply::Range { kvs } => kvs.iter_mut().for_each(|kv| visit_key(kv, visit)),
        Reply::Txn { replies, .. } => replies.iter_mut().for_each(|reply| visit_reply(reply, visit)),
        _ => {}
    }
}

fn visit_message(message: &mut WatchMessage, visit: &mut dyn FnMut(&mut i64)) {
    match message {
        WatchMessage::Created { revision } | WatchMessage::Progress { revision } => visit(revision),
        WatchMessage::Canceled { compact_revision } => visit(compact_revision),
        WatchMessage::Events { revision, events, .. } => {
            visit(revision);
            for event in events {
                event.previous.iter_mut().for_each(|kv| visit_key(kv, visit));
                match &mut event.event {
                    Event::Put(kv) => visit_key(kv, visit),
                    Event::Delete { mod_revision, .. } => visit(mod_revision),
                }
            }
        }
    }
}

fn visit_key(kv: &mut KeyValue, visit: &mut dyn FnMut(&mut i64)) {
    visit(&mut kv.create_revision);
    visit(&mut kv.mod_revision);
}
