//! Resolves a time, a revision or `latest` to a timeline and a point in that timeline.

use std::time::{Duration, SystemTime};

use kvorum_api::LogIndex;

use super::doubt::{Doubt, doubts};
use super::{Archive, out_of_range, unreachable_point};
use crate::catalog::{self, Described};
use crate::chain::{Chain, Entry};
use crate::clock::{Jump, distance};
use crate::error::Error;
use crate::fault::{Fault, ObjectError, Unreadable};
use crate::names;
use crate::point::{At, Point};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    pub point: Point,
    pub doubts: Vec<Doubt>,
    /// The first point with a higher revision than the chosen point. Set only if the point was chosen by time, and
    /// `doubts` lists a reason why it may not be the state at that time.
    pub next: Option<Point>,
    /// The other points that match the wanted time. There can be several if a clock was set back.
    pub others: Vec<Point>,
    /// The last point of the chosen point's timeline.
    pub last: Option<Point>,
}

/// A part of a timeline in which timestamps ascend. It reaches from one backward clock jump to the next, and each bound
/// is a pair of log index and revision.
#[derive(Clone, Copy, Default)]
struct Stretch {
    after: Option<(LogIndex, i64)>,
    until: Option<(LogIndex, i64)>,
}

impl Stretch {
    /// Returns the stretches that can contain `time`, judged by the jumps at their ends. The first stretch has no lower
    /// limit, and the last stretch no upper limit.
    fn around(time: SystemTime, jumps: &[Jump]) -> Vec<Self> {
        let backwards = || jumps.iter().filter(|jump| jump.to < jump.from).map(Some);
        let bounds = [None].into_iter().chain(backwards()).zip(backwards().chain([None]));
        bounds
            .filter(|(start, end)| start.is_none_or(|start| start.to <= time) && end.is_none_or(|end| time < end.from))
            .map(|(start, end)| Self { after: start.map(Jump::rank), until: end.map(Jump::rank) })
            .collect()
    }

    fn includes(self, at: At, point: &Point) -> bool {
        Some(point.rank()) <= self.after || (self.until.is_none_or(|until| point.rank() <= until) && at.includes(point))
    }
}

impl Archive {
    /// Finds the point that `at` means, by reading the segments since the last full copy before that point. If
    /// `timeline` is `None`, exactly one timeline must fit `at`.
    pub async fn choose(&self, at: At, timeline: Option<u32>) -> Result<Chosen, Error> {
        if let Some(timeline) = timeline {
            return self.choose_in(&self.describe(timeline).await?, at).await;
        }

        let all = catalog::describe_all(&*self.objects).await?;
        let described = select(&all, at)?;
        let chosen = self.choose_in(described, at).await;

        // If the wanted point lies in a gap after or before the selected timeline, report the gap.
        let successor = all.iter().filter_map(|later| later.timeline.gap).find(|gap| {
            described.timeline.is_continued && Some(gap.after) == described.timeline.last && at.includes(&gap.after)
        });
        let ends_earlier = |doubt: &Doubt| matches!(doubt, Doubt::EndsEarlier { .. });
        match (chosen, successor, described.timeline.gap) {
            (Ok(chosen), Some(gap), _) if chosen.doubts.iter().any(ends_earlier) => Err(Error::Gap(gap)),
            (Err(Error::OutOfRange { .. }), Some(gap), _) => Err(Error::Gap(gap)),
            (Err(Error::OutOfRange { .. }), _, Some(gap)) if at.includes(&gap.after) && !at.includes(&gap.before) => {
                Err(Error::Gap(gap))
            }
            (Err(Error::Object { error, last_good: None }), _, Some(gap)) => Err(self.explain(error, gap.after).await),
            (chosen, ..) => chosen,
        }
    }

    /// The point that [`At::Latest`] means, according to the header of the last segment. `None` if anything about the
    /// archive is unusual, so that only [`Self::choose`] can tell.
    ///
    /// This saves a restore from reading and hashing all segments twice. The restore itself still finds any damage.
    pub async fn latest_by_header(&self, timeline: Option<u32>) -> Option<Chosen> {
        let all = catalog::describe_all(&*self.objects).await.ok()?;
        let described = match timeline {
            Some(number) => all.iter().find(|described| described.timeline.number == number)?,
            None => select(&all, At::Latest).ok()?,
        };
        latest_by_header(described)
    }

    /// Finds the point that `at` means in one timeline.
    ///
    /// After a clock was set back, a time can match several points. The best match is the point that, together with its
    /// next entry, is closest to the wanted time. At the other matches, a clock most likely jumped over that time.
    pub(super) async fn choose_in(&self, described: &Described, at: At) -> Result<Chosen, Error> {
        let At::Time(time) = at else { return Ok(self.search(described, at, Stretch::default()).await?.0) };
        let mut found = Vec::new();
        for stretch in Stretch::around(time, &described.jumps) {
            match self.search(described, at, stretch).await {
                Err(Error::OutOfRange { .. }) => {}
                result => found.push(result?),
            }
        }

        found.sort_by_key(|(_, width)| *width);
        let mut found = found.into_iter().map(|(chosen, _)| chosen);
        let chosen = found.next().ok_or_else(|| out_of_range(&described.timeline))?;
        let others = found.map(|other| other.point).filter(|other| other.rank() != chosen.point.rank()).collect();
        Ok(Chosen { others, ..chosen })
    }

    /// Finds the last point of `stretch` that `at` includes. For a search by time, also returns the summed distances of
    /// that point and of the next entry from the wanted time.
    async fn search(&self, described: &Described, at: At, stretch: Stretch) -> Result<(Chosen, Duration), Error> {
        let copies = &described.copies;
        if copies.listing.copies.is_empty() {
            let folder = names::copies_folder(described.timeline.number);
            return Err(Error::Object { error: Fault::Missing.of(&folder), last_good: None });
        }

        // Try the copies from newest to oldest. The point found may precede the lowest index that a copy can restore
        // (`usable_index`), and then needs an older copy.
        for copy in copies.manifests.iter().rev().filter(|copy| stretch.includes(at, &copy.anchor.end)) {
            let mut chain = self.chain(&copies.listing, copy);
            let mut point = copy.anchor.end;
            let next = loop {
                if matches!(at, At::Entry(_)) && at.is_met_by(&point) {
                    break None;
                }
                match Unreadable::split(chain.next().await)? {
                    Ok(Some(entry)) if stretch.includes(at, &entry.point) => point = entry.point,
                    // The listing ends before the copy's anchor, the segment after which a restore replays. Pruning
                    // never removes the newest segment, so segments were lost, and later points may have been lost with
                    // them.
                    Ok(None)
                        if !at.is_met_by(&point) && copies.listing.last_sequence() < Some(copy.anchor.sequence) =>
                    {
                        let missing = Fault::Missing.of(&names::segment(point.timeline, copy.anchor.sequence));
                        return Err(self.explain(missing, point).await);
                    }
                    Ok(next) => break next,
                    Err(_) if at.is_met_by(&point) => break None,
                    Err(error) => return Err(self.explain(error, point).await),
                }
            };

            if matches!(at, At::Revision(_) | At::Entry(_)) && !at.is_met_by(&point) {
                return Err(out_of_range(&described.timeline));
            }

            if point.index >= copy.usable_index {
                let doubts = doubts(at, &point, next.as_ref(), &described.jumps);
                let mut chosen =
                    Chosen { point, doubts, next: None, others: Vec::new(), last: described.timeline.last };

                let At::Time(time) = at else { return Ok((chosen, Duration::ZERO)) };
                let around = [point].into_iter().chain(next.as_ref().map(|next| next.point));
                let width = around.map(|point| distance(point.time, time)).sum();
                if !chosen.doubts.is_empty() {
                    chosen.next = next_revision(&mut chain, next, point.revision).await?;
                }
                return Ok((chosen, width));
            }
        }
        Err(unreachable_point(described))
    }

    /// Turns an object's error into an `Error` that names the last restorable point. A trial restore of `reached` finds
    /// that point, which is `reached` or an earlier point.
    async fn explain(&self, error: ObjectError, reached: Point) -> Error {
        match self.restore(&reached, &mut |_| Ok(())).await {
            Ok(()) => Error::Object { error, last_good: Some(reached) },
            Err(Error::Object { last_good, .. }) => Error::Object { error, last_good },
            Err(Error::Store(error)) => Error::Store(error),
            Err(_) => Error::Object { error, last_good: None },
        }
    }
}

/// [`Archive::latest_by_header`] in one timeline.
pub(super) fn latest_by_header(described: &Described) -> Option<Chosen> {
    let is_covered = |last: &Point| described.timeline.first.is_some_and(|first| first.rank() <= last.rank());
    let point = described.timeline.last.filter(|last| is_covered(last) && described.timeline.problems.is_empty())?;
    let doubts = doubts(At::Latest, &point, None, &described.jumps);
    Some(Chosen { point, doubts, next: None, others: Vec::new(), last: Some(point) })
}

/// Reads on from `next`, the entry last read, and returns the first point whose revision exceeds `revision`.
async fn next_revision(chain: &mut Chain<'_>, mut next: Option<Entry>, revision: i64) -> Result<Option<Point>, Error> {
    while next.as_ref().is_some_and(|entry| entry.point.revision <= revision) {
        // Ignore a damaged object here: damage after the chosen point does not prevent restoring that point.
        next = Unreadable::split(chain.next().await)?.unwrap_or(None);
    }
    Ok(next.map(|entry| entry.point))
}

/// Selects the only timeline that `at` can mean, or fails if several fit.
///
/// A timeline is a candidate from its beginning until its successor begins. It remains a candidate for times after its
/// last point, because an idle cluster rarely writes a segment.
fn select(all: &[Described], at: At) -> Result<&Described, Error> {
    let has_begun = |described: &&Described| {
        let is_set_back = matches!(at, At::Time(time) if described.jumps.iter().any(|jump| jump.to <= time));
        is_set_back || described.identity.as_ref().is_none_or(|own| at.includes(&own.began))
    };
    let begun: Vec<&Described> = all.iter().filter(has_begun).collect();

    let is_succeeded = |described: &Described| {
        let after = |later: &&Described| later.timeline.gap.map(|gap| gap.after);
        described.timeline.is_continued && begun.iter().any(|later| after(later) == described.timeline.last)
    };
    let mut candidates: Vec<&Described> = begun.iter().copied().filter(|one| !is_succeeded(one)).collect();

    // Prefer the timelines that reach the wanted revision or index, if there are any.
    let has_ended = |described: &&Described| match (at, described.timeline.last) {
        (At::Revision(_) | At::Entry(_), Some(last)) => at.includes(&last) && !at.is_met_by(&last),
        _ => false,
    };
    if !candidates.iter().all(has_ended) {
        candidates.retain(|described| !has_ended(described));
    }

    // Times go on across a restore, whereas revisions and log indexes may repeat.
    if matches!(at, At::Latest | At::Time(_)) {
        candidates.retain(|earlier| !begun.iter().any(|later| has_replaced(later, earlier)));
    }

    match candidates[..] {
        [] => all.first().ok_or(Error::Empty),
        [only] => Ok(only),
        _ => Err(Error::SeveralTimelines(candidates.iter().map(|described| described.timeline.clone()).collect())),
    }
}

/// Whether an operator's restore or forced cluster began `later` after `earlier` had ended. A timeline that began
/// otherwise may be that of an empty cluster, founded by mistake.
fn has_replaced(later: &Described, earlier: &Described) -> bool {
    let Some((identity, end)) = later.identity.as_ref().zip(earlier.timeline.last) else { return false };
    identity.origin.is_some()
        && later.timeline.gap.is_none()
        && later.timeline.number > earlier.timeline.number
        && end.time <= identity.began.time
}
