//! The errors of reading an archive.

use crate::catalog::Timeline;
use crate::fault::ObjectError;
use crate::objects::StoreError;
use crate::point::{Gap, Point};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A needed object is missing or unusable. `last_good` is the last point before the wanted point that can be
    /// restored without the object.
    #[error("{error}; {}", restorable(.last_good.as_ref()))]
    Object { error: ObjectError, last_good: Option<Point> },
    #[error("there is no archive at this location")]
    Empty,
    #[error("the archive has no timeline {0}")]
    NoSuchTimeline(u32),
    /// Several timelines fit the wanted point, so the caller must name a timeline.
    #[error("the archive has several timelines that could be meant: {}", numbers(.0))]
    SeveralTimelines(Vec<Timeline>),
    #[error("the archive does not have this point{}", reach(.first.as_ref().zip(.last.as_ref())))]
    OutOfRange { first: Option<Point>, last: Option<Point> },
    #[error("this point was not archived: it lies in the {0}")]
    Gap(Gap),
    #[error("the two points are on different timelines")]
    DifferentTimelines,
    /// The caller's callback failed.
    #[error("{0}")]
    Receiver(String),
}

fn restorable(last_good: Option<&Point>) -> String {
    match last_good {
        Some(point) => format!("the last point that can be restored is {point}"),
        None => "no earlier point can be restored".to_owned(),
    }
}

fn numbers(timelines: &[Timeline]) -> String {
    timelines.iter().map(|timeline| timeline.number.to_string()).collect::<Vec<_>>().join(", ")
}

fn reach(ends: Option<(&Point, &Point)>) -> String {
    ends.map(|(first, last)| format!("; it reaches from {first} to {last}")).unwrap_or_default()
}
