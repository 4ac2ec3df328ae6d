//! Finds the timeline and the point that a time, a revision or `latest` means.

use std::fmt;
use std::time::SystemTime;

use kvorum_base::calendar::utc_text;

use super::{Archive, out_of_range, unreachable_point};
use crate::catalog::{self, Described};
use crate::chain::Entry;
use crate::error::Error;
use crate::fault::{Fault, ObjectError, Unreadable};
use crate::names;
use crate::point::{At, Point};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chosen {
    pub point: Point,
    pub doubt: Option<Doubt>,
}

/// Why the point may not be the state that the cluster had at the wanted moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The cluster was idle after `end`, or its changes were not archived.
    EndsEarlier {
        end: SystemTime,
    },
    /// The next changes were made at unknown times before `until`.
    UnknownTimes {
        until: SystemTime,
    },
    OnlyKeysExact,
}

impl fmt::Display for Doubt {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EndsEarlier { end } => {
                write!(formatter, "the archive ends at {}; changes after that, if any, are not in it", utc_text(*end))
            }
            Self::UnknownTimes { until } => write!(
                formatter,
                "the changes after this point were made at unknown times before {}, some perhaps before the wanted time; \
                 choose by revision to include them",
                utc_text(*until)
            ),
            Self::OnlyKeysExact => formatter.write_str(
                "this revision was archived after an outage: its keys are exact, but leases and users are those from \
                 before the outage. Keys with a later lease get it back with a TTL of 10 minutes",
            ),
        }
    }
}

impl Archive {
    /// Without a timeline, the one is taken that alone can be meant. Reads the segments since the last copy before the
    /// point.
    pub async fn choose(&self, at: At, timeline: Option<u32>) -> Result<Chosen, Error> {
        if let Some(timeline) = timeline {
            return self.choose_in(&self.describe(timeline).await?, at).await;
        }
        let all = catalog::describe_all(&*self.objects).await?;
        let described = select(&all, at)?;
        let chosen = self.choose_in(described, at).await;
        let successor = all.iter().filter_map(|later| later.timeline.gap).find(|gap| {
            described.timeline.is_continued && Some(gap.after) == described.timeline.last && at.includes(&gap.after)
        });
        match (chosen, successor, described.timeline.gap) {
            (
                Ok(Chosen { doubt: Some(Doubt::EndsEarlier { .. }), .. }) | Err(Error::OutOfRange { .. }),
                Some(gap),
                _,
            ) => Err(Error::Gap(gap)),
            (Err(Error::OutOfRange { .. }), _, Some(gap)) if at.includes(&gap.after) && !at.includes(&gap.before) => {
                Err(Error::Gap(gap))
            }
            (Err(Error::Object { error, last_good: None }), _, Some(gap)) => Err(self.explain(error, gap.after).await),
            (chosen, ..) => chosen,
        }
    }

    async fn choose_in(&self, described: &Described, at: At) -> Result<Chosen, Error> {
        let copies = &described.copies;
        if copies.listing.copies.is_empty() {
            let folder = format!("{}/copies", names::timeline_folder(described.timeline.number));
            return Err(Error::Object { error: Fault::Missing.of(&folder), last_good: None });
        }
        for copy in copies.manifests.iter().rev().filter(|copy| at.includes(&copy.anchor.end)) {
            let mut chain = self.chain(&copies.listing, copy);
            let mut point = copy.anchor.end;
            let next = loop {
                if matches!(at, At::Entry(_)) && at.is_met_by(&point) {
                    break None;
                }
                match Unreadable::split(chain.next().await)? {
                    Ok(Some(entry)) if at.includes(&entry.point) => point = entry.point,
                    // The newest segment is never removed, so later ones may be lost with it.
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
                return Ok(Chosen { point, doubt: doubt(at, &point, next) });
            }
        }
        Err(unreachable_point(described))
    }

    /// Adds the last point that can be restored, which is `reached` at best.
    async fn explain(&self, error: ObjectError, reached: Point) -> Error {
        match self.restore(&reached, &mut |_| Ok(())).await {
            Ok(()) => Error::Object { error, last_good: Some(reached) },
            Err(Error::Object { last_good, .. }) => Error::Object { error, last_good },
            Err(Error::Store(error)) => Error::Store(error),
            Err(_) => Error::Object { error, last_good: None },
        }
    }
}

fn doubt(at: At, point: &Point, next: Option<Entry>) -> Option<Doubt> {
    match (at, next) {
        _ if !point.is_exact => Some(Doubt::OnlyKeysExact),
        (At::Time(time), None) if point.time < time => Some(Doubt::EndsEarlier { end: point.time }),
        (At::Time(_), Some(next)) if next.is_late => Some(Doubt::UnknownTimes { until: next.point.time }),
        _ => None,
    }
}

/// A timeline is a candidate from its beginning until its successor begins. A time after its end may still be meant,
/// since an idle cluster writes little.
fn select(all: &[Described], at: At) -> Result<&Described, Error> {
    let has_begun = |described: &&Described| described.identity.as_ref().is_none_or(|own| at.includes(&own.began));
    let begun: Vec<&Described> = all.iter().filter(has_begun).collect();
    let is_succeeded = |described: &Described| {
        let after = |later: &&Described| later.timeline.gap.map(|gap| gap.after);
        described.timeline.is_continued && begun.iter().any(|later| after(later) == described.timeline.last)
    };
    let mut candidates: Vec<&Described> = begun.iter().copied().filter(|one| !is_succeeded(one)).collect();
    let has_ended = |described: &&Described| match (at, described.timeline.last) {
        (At::Revision(_) | At::Entry(_), Some(last)) => at.includes(&last) && !at.is_met_by(&last),
        _ => false,
    };
    if !candidates.iter().all(has_ended) {
        candidates.retain(|described| !has_ended(described));
    }
    match candidates[..] {
        [] => all.first().ok_or(Error::Empty),
        [only] => Ok(only),
        _ => Err(Error::SeveralTimelines(candidates.iter().map(|described| described.timeline.clone()).collect())),
    }
}
