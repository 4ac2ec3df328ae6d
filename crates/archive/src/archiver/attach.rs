//! Finds the timeline that a new leader continues. It continues one only if it can prove that its own history passes
//! through the end of it; otherwise it begins a new one, and leaves the others as they are.

use std::cmp::Reverse;
use std::sync::atomic::Ordering;

use kvorum_store::Revision;

use super::context::{Context, PAUSE, Stop};
use super::segments::SegmentWriter;
use crate::catalog::read_segment;
use crate::fault::{Fault, Unreadable};
use crate::headers::{Identity, Segment, Witness};
use crate::member::Event;
use crate::names::Listing;
use crate::origin::Origin;
use crate::point::{Beginning, Gap, Point};
use crate::probe::probe;
use crate::source::{self, View};

enum Verdict {
    Same,
    /// It may be this history, but the revisions after its end are compacted.
    Compacted,
    Different,
}

/// For a new timeline, also returns the backend at its first point.
pub(super) async fn attach(context: &Context, term: u64) -> Result<(SegmentWriter<'_>, Option<View>), Stop> {
    let config = &context.config;
    if !context.is_probed.load(Ordering::Relaxed) {
        probe(context).await?;
        context.is_probed.store(true, Ordering::Relaxed);
    }
    let listings = Listing::of_all(context).await?;
    let (mut heads, mut is_any_unsound) = (Vec::new(), false);
    for listing in listings.iter().rev() {
        let Some(sequence) = listing.last_sequence() else { continue };
        match Unreadable::split(read_segment(context, listing, sequence).await)? {
            Ok(head) if head.header.timeline.cluster_id == config.cluster_id => heads.push((head.header, head.hash)),
            Ok(_) => {}
            // Another writer has merged it, so it was not the last.
            Err(error) if error.fault == Fault::Missing => return Err(Stop::Outdated),
            Err(_) => is_any_unsound = true,
        }
    }
    // After the heads were read: a deposed leader must not take a head that is ahead of it for another history.
    let index = context.confirm().await?;

    // A history also passes through the end of the timeline that it was restored from, so the furthest comes first.
    heads.sort_by_key(|(head, _)| Reverse((head.end.revision, head.end.index)));
    let mut compacted: Option<&Segment> = None;
    for (head, hash) in &heads {
        match judge(context, head, index).await? {
            Verdict::Same => {
                announce(context, &head.timeline, head.end);
                context.member.report(Event::Continued { timeline: head.end.timeline, revision: head.end.revision });
                return Ok((SegmentWriter::after(context, term, head, hash.clone()), None));
            }
            Verdict::Compacted => compacted = compacted.or(Some(head)),
            Verdict::Different => {}
        }
    }

    let is_origin_new = heads.iter().all(|(head, _)| head.timeline.origin != config.origin);
    let beginning = match (compacted, config.origin.filter(|_| is_origin_new)) {
        (Some(head), _) => Beginning::Gap { after: head.end },
        (None, Some(Origin::Restored { timeline, revision })) => Beginning::Restored { timeline, revision },
        (None, Some(Origin::Forced { .. })) => Beginning::Forced,
        (None, None) if heads.is_empty() && !is_any_unsound => Beginning::First,
        (None, None) => Beginning::Unproven,
    };
    let view = context.view(index).await?;
    let timeline = listings.last().map_or(1, |listing| listing.timeline + 1);
    let time = compacted.map_or(context.now(), |head| head.end.time.max(context.now()));
    let began = Point { timeline, index: view.index, term: view.term, revision: view.revision, time, is_exact: true };
    let origin = compacted.map_or(config.origin, |head| head.timeline.origin);
    let identity = Identity { id: context.member.random(), cluster_id: config.cluster_id, origin, beginning, began };
    let (mut witness, _) = read_witness(context, view.compacted, view.revision).await?;
    let applied = context.tail.slice(view.index).into_iter().next();
    witness.entry = applied.filter(|applied| applied.fingerprint != 0).map(|applied| (view.index, applied.fingerprint));
    let writer = SegmentWriter::begin(context, term, identity.clone(), witness).await?;
    announce(context, &identity, began);
    context.member.report(Event::Began { timeline, beginning });
    Ok((writer, Some(view)))
}

fn announce(context: &Context, identity: &Identity, end: Point) {
    context.note_archived(end);
    context.update(|status| {
        status.timeline = Some(end.timeline);
        status.gap = match identity.beginning {
            Beginning::Gap { after } => Some(Gap { after, before: identity.began }),
            _ => None,
        };
    });
}

/// The member has applied `index`, which the cluster reached after the head was written.
async fn judge(context: &Context, head: &Segment, index: u64) -> Result<Verdict, Stop> {
    let (end, origin) = (&head.end, context.config.origin);
    let has_other_origin = origin.is_some() && origin != head.timeline.origin;
    // A forced new cluster keeps its log, so entries prove nothing against its mark.
    if end.index > index || (has_other_origin && matches!(origin, Some(Origin::Forced { .. }))) {
        return Ok(Verdict::Different);
    }
    match judge_by_tail(context, head) {
        Some(verdict) => Ok(verdict),
        None if has_other_origin => Ok(Verdict::Different),
        None => judge_by_backend(context, head, index).await,
    }
}

/// An entry with the same request id, index and term is the same entry, and raft's logs agree up to it.
fn judge_by_tail(context: &Context, head: &Segment) -> Option<Verdict> {
    let end = &head.end;
    let at = |index| context.tail.slice(index).into_iter().next();
    let last = at(end.index).filter(|_| end.is_exact)?;
    if (last.position.term, last.revision) != (end.term, end.revision) {
        return Some(Verdict::Different);
    }
    let (index, fingerprint) = head.witness.entry?;
    let mut is_same = at(index)?.fingerprint == fingerprint && index <= end.index;
    for later in index..end.index {
        is_same &= !at(later + 1)?.has_changes();
    }
    Some(if is_same { Verdict::Same } else { Verdict::Different })
}

/// The stored revisions up to the end must be those that were archived, as far as no compaction has removed them.
async fn judge_by_backend(context: &Context, head: &Segment, index: u64) -> Result<Verdict, Stop> {
    let (end, archived) = (&head.end, &head.witness);
    let view = context.view(index).await?;
    if view.term < end.term || view.revision < end.revision {
        return Ok(Verdict::Different);
    }
    let (stored, compacted) = read_witness(context, archived.since.max(view.compacted), end.revision).await?;
    // A compaction at the last revision may have removed its tombstones.
    let is_last_same = stored.last == archived.last || (compacted == end.revision && stored.last == 0);
    Ok(match compacted {
        _ if compacted > end.revision => Verdict::Compacted,
        _ if is_last_same && (compacted > archived.since || stored.sum == archived.sum) => Verdict::Same,
        _ => Verdict::Different,
    })
}

/// The witness of the stored revisions up to `revision`, and the compaction that had been scheduled when they were read.
async fn read_witness(context: &Context, since: i64, revision: i64) -> Result<(Witness, i64), Stop> {
    let mut witness = Witness { since, ..Witness::default() };
    let mut from = Revision::new(since.saturating_add(1).min(revision).max(0), 0);
    loop {
        let add = |revision, tombstone, value: &[u8]| witness.add(revision, tombstone, value);
        let until = Revision::after(revision);
        let scanned = source::scan(context.member.backend(), from, until, context.config.object_bytes, add)?;
        match scanned.next {
            Some(next) => from = next,
            None => return Ok((witness, scanned.compacted)),
        }
        context.member.sleep(PAUSE).await;
    }
}
