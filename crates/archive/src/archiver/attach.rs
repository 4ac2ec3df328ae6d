//! Finds the timeline that a new leader continues. The leader continues a timeline only if it can prove that the
//! timeline's end belongs to its own history. Otherwise it begins a new timeline, and leaves the others unchanged.
//!
//! For example, a timeline ends at index 900, and the cluster is restored to index 500 with the same cluster id. When
//! the restored cluster passes index 900, its entries differ from the archived entries. Appending to the old timeline
//! would mix two histories, so the leader compares the fingerprint of an entry first.

use std::cmp::Reverse;

use kvorum_api::{LogIndex, Term};

use super::context::{Context, Stop};
use super::segments::SegmentWriter;
use crate::catalog::read_segment;
use crate::fault::{Fault, Unreadable};
use crate::headers::{Identity, Segment};
use crate::listing;
use crate::member::Event;
use crate::origin::OriginMark;
use crate::point::{Beginning, Gap, Point, to_microseconds};
use crate::source::View;

/// How a timeline's end relates to this member's history.
enum Verdict {
    Same,
    /// The timeline may hold this member's history, but cannot be continued. The member cannot prove that the
    /// timeline's end is its own, or has compacted revisions that follow that end.
    Gap,
    Different,
}

/// Returns a writer for the timeline that this leader continues or begins. For a new timeline, also returns a view of
/// the backend at the timeline's first point.
pub(super) async fn attach(context: &Context, term: Term) -> Result<(SegmentWriter<'_>, Option<View>), Stop> {
    let config = &context.config;

    // Read the head (the last segment) of each timeline of this cluster.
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
            // The segment vanished after the listing: another writer has merged it, so it was not the last segment.
            Err(error) if error.fault == Fault::Missing => return Err(Stop::Outdated),
            Err(_) => is_any_unsound = true,
        }
    }

    // Make the linearizable read after reading the heads. Otherwise a deposed leader could find a head that is ahead of
    // its own log, and mistake that head for another history.
    let index = context.confirm().await?;

    // Try the furthest timeline first. The member's history may also include the end of the older timeline that the
    // cluster was restored from.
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

    // No timeline can be continued. Determine why, for the identity of the new timeline.
    let is_origin_new = heads.iter().all(|(head, ..)| head.timeline.origin != config.origin);
    let was_archived = context.status().archived.is_some();
    let beginning = match (before_gap, config.origin.filter(|_| is_origin_new)) {
        (Some(head), _) => Beginning::Gap { after: head.end.as_stored() },
        (None, Some(OriginMark::Restored { timeline, revision })) => Beginning::Restored { timeline, revision },
        (None, Some(OriginMark::Forced { .. })) => Beginning::Forced,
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
    context.record_archived(end);
    context.update(|status| {
        status.timeline = Some(end.timeline);
        status.first = None;
        status.gap = match identity.beginning {
            Beginning::Gap { after } => Some(Gap { after, before: identity.began }),
            _ => None,
        };
    });
}

/// Whether a segment may belong to this member's history, judged by history names and origin marks.
///
/// An origin mark is a file that a restore or a forced new cluster leaves in the data directory. Names and marks can
/// only rule a segment out; proving that it is the member's history takes a log entry.
#[derive(PartialEq, Eq)]
pub(super) enum Relation {
    MayBeSame,
    /// The member has the origin mark of a restore, and the timeline has a different mark or no mark.
    OtherRestore,
    Other,
}

/// Compares the history names of the member and the segment. Origin marks, which a restore or a forced new cluster
/// leaves in the data directory, decide only if a name is missing: a member that joined later has no mark.
pub(super) fn relation(context: &Context, head: &Segment) -> Relation {
    match context.member.history_name().zip(head.history) {
        Some((own, archived)) if own == archived => Relation::MayBeSame,
        Some(_) => Relation::Other,
        None => match context.config.origin.filter(|own| Some(*own) != head.timeline.origin) {
            None => Relation::MayBeSame,
            Some(OriginMark::Restored { .. }) => Relation::OtherRestore,
            // A forced new cluster keeps its old log, so matching entries must not override its mark.
            Some(OriginMark::Forced { .. }) => Relation::Other,
        },
    }
}

/// Decides whether this member can continue the timeline that ends with `head`. `index` is an applied index that the
/// member got from a linearizable read after `head` was written.
async fn judge(context: &Context, head: &Segment, index: LogIndex) -> Result<Verdict, Stop> {
    let end = &head.end;
    let relation = relation(context, head);
    if end.index > index || relation == Relation::Other {
        return Ok(Verdict::Different);
    }

    // Compare log entries: if request id, index and term match, the entry is the same, and raft guarantees that the
    // logs agree up to it. Comparing database records instead would prove nothing about compacted revisions, leases or
    // users.
    let term = context.entry(end.index).map(|(term, _)| term);
    let witness = context.witness(end.index).entry;
    let is_same = term.zip(witness).zip(head.witness.entry).map(|(own, archived)| own == (end.term, archived));
    if is_same == Some(false) || (is_same.is_none() && relation == Relation::OtherRestore) {
        return Ok(Verdict::Different);
    }

    // An inexact end cannot be proven. Its writer stopped while it archived revisions from its database (a catch-up),
    // so the end's revision is ahead of the end's log index.
    let is_proven = is_same.is_some() && end.is_exact;
    let next = context.tail.slice(end.index + 1);
    if is_proven && next.first().is_some_and(|applied| applied.changes.is_some()) {
        return Ok(Verdict::Same);
    }

    // The end is unproven, or the next entry's changes are not in memory. A proven timeline can still be continued with
    // revisions from the backend, unless a compaction has passed the timeline's end.
    let view = context.view(index).await?;
    Ok(match is_proven {
        _ if view.term < end.term || view.revision < end.revision => Verdict::Different,
        true if view.compacted <= end.revision => Verdict::Same,
        _ => Verdict::Gap,
    })
}
