//! Finds the timeline that a new leader continues. It continues one only if it can prove that its own history passes
//! through the end of it; otherwise it begins a new one, and leaves the others as they are.

use std::cmp::Reverse;

use kvorum_api::{LogIndex, Term};

use super::context::{Context, Stop};
use super::segments::SegmentWriter;
use crate::catalog::read_segment;
use crate::fault::{Fault, Unreadable};
use crate::headers::{Identity, Segment};
use crate::listing;
use crate::member::Event;
use crate::origin::Origin;
use crate::point::{Beginning, Gap, Point, to_microseconds};
use crate::source::View;

enum Verdict {
    Same,
    /// It may be this history, but the member lacks the entry that proves it, or the revisions after its end.
    Gap,
    Different,
}

/// For a new timeline, also returns the backend at its first point.
pub(super) async fn attach(context: &Context, term: Term) -> Result<(SegmentWriter<'_>, Option<View>), Stop> {
    let config = &context.config;
    let timelines = listing::timelines(context).await?;
    let mut heads = Vec::new();
    let mut is_any_unsound = false;
    for timeline in timelines.iter().rev() {
        let listing = &context.list_end(*timeline).await?;
        let Some(sequence) = listing.last_sequence() else { continue };
        match Unreadable::split(read_segment(context, listing, sequence).await)? {
            Ok(head) if head.header.timeline.cluster_id == config.cluster_id => {
                heads.push((head.header, head.hash, listing.merged_of(sequence).is_none()));
            }
            Ok(_) => {}
            // Another writer has merged it, so it was not the last.
            Err(error) if error.fault == Fault::Missing => return Err(Stop::Outdated),
            Err(_) => is_any_unsound = true,
        }
    }
    // After the heads were read: a deposed leader must not take a head that is ahead of it for another history.
    let index = context.confirm().await?;

    // A history also passes through the end of the timeline that it was restored from, so the furthest comes first.
    heads.sort_by_key(|(head, ..)| Reverse((head.end.revision, head.end.index)));
    let mut before_gap: Option<&Segment> = None;
    for (head, hash, is_single) in &heads {
        match judge(context, head, index).await? {
            Verdict::Same => {
                announce(context, &head.timeline, head.end);
                context.member.report(Event::Continued { timeline: head.end.timeline, revision: head.end.revision });
                return Ok((SegmentWriter::after(context, term, head, hash.clone(), *is_single), None));
            }
            Verdict::Gap => before_gap = before_gap.or(Some(head)),
            Verdict::Different => {}
        }
    }

    let is_origin_new = heads.iter().all(|(head, ..)| head.timeline.origin != config.origin);
    let was_archived = context.status().archived.is_some();
    let beginning = match (before_gap, config.origin.filter(|_| is_origin_new)) {
        (Some(head), _) => Beginning::Gap { after: head.end.as_stored() },
        (None, Some(Origin::Restored { timeline, revision })) => Beginning::Restored { timeline, revision },
        (None, Some(Origin::Forced { .. })) => Beginning::Forced,
        (None, None) if heads.is_empty() && !is_any_unsound && !was_archived => Beginning::First,
        (None, None) => Beginning::Unproven,
    };
    let view = context.view(index).await?;
    let timeline = timelines.last().map_or(1, |last| last + 1);
    let time = context.now();
    let stored_microseconds = to_microseconds(time);
    let View { index, revision, .. } = view;
    let began = Point { timeline, index, term: view.term, revision, time, stored_microseconds, is_exact: true };
    let origin = before_gap.map_or(config.origin, |head| head.timeline.origin);
    let identity = Identity { id: context.member.random(), cluster_id: config.cluster_id, origin, beginning, began };
    let writer = SegmentWriter::begin(context, term, identity.clone(), context.witness(view.index)).await?;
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

/// What names and marks say about the history of a segment. Only entries can prove that it is the member's.
#[derive(PartialEq, Eq)]
pub(super) enum Relation {
    MayBeSame,
    /// The member has the mark of a restore, and the timeline has none or another.
    OtherRestore,
    Other,
}

/// Marks count only without a name on both sides: a member that joined later has none.
pub(super) fn relation(context: &Context, head: &Segment) -> Relation {
    match context.member.history_name().zip(head.history) {
        Some((own, archived)) if own == archived => Relation::MayBeSame,
        Some(_) => Relation::Other,
        None => match context.config.origin.filter(|own| Some(*own) != head.timeline.origin) {
            None => Relation::MayBeSame,
            Some(Origin::Restored { .. }) => Relation::OtherRestore,
            // A forced new cluster keeps its log, so entries prove nothing against its mark.
            Some(Origin::Forced { .. }) => Relation::Other,
        },
    }
}

/// The member has applied `index`, which the cluster reached after the head was written.
async fn judge(context: &Context, head: &Segment, index: LogIndex) -> Result<Verdict, Stop> {
    let end = &head.end;
    let relation = relation(context, head);
    if end.index > index || relation == Relation::Other {
        return Ok(Verdict::Different);
    }
    // An entry with the same request id, index and term is the same entry, and raft's logs agree up to it. Equal
    // records would prove nothing about those that a compaction has removed, nor about leases and users.
    let term = context.entry(end.index).map(|(term, _)| term);
    let witness = context.witness(end.index).entry;
    let is_same = term.zip(witness).zip(head.witness.entry).map(|(own, archived)| own == (end.term, archived));
    if is_same == Some(false) || (is_same.is_none() && relation == Relation::OtherRestore) {
        return Ok(Verdict::Different);
    }
    // Inside a catch-up, the revisions are ahead of the index.
    let is_proven = is_same.is_some() && end.is_exact;
    let next = context.tail.slice(end.index + 1);
    if is_proven && next.first().is_some_and(|applied| applied.changes.is_some()) {
        return Ok(Verdict::Same);
    }
    let view = context.view(index).await?;
    Ok(match is_proven {
        _ if view.term < end.term || view.revision < end.revision => Verdict::Different,
        true if view.compacted <= end.revision => Verdict::Same,
        _ => Verdict::Gap,
    })
}
