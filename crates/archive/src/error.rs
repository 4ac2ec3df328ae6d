//! Why an archive cannot give what was asked for.

use std::fmt;

use crate::catalog::Timeline;
use crate::fault::ObjectError;
use crate::objects::StoreError;
use crate::point::{Gap, Point};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    Store(StoreError),
    /// `last_good` is the last point before the wanted one that can be restored without the object.
    Object {
        error: ObjectError,
        last_good: Option<Point>,
    },
    Empty,
    NoSuchTimeline(u32),
    /// The caller must name one of them.
    SeveralTimelines(Vec<Timeline>),
    OutOfRange {
        first: Option<Point>,
        last: Option<Point>,
    },
    Gap(Gap),
    DifferentTimelines,
    /// The caller's callback failed.
    Receiver(String),
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(error) => write!(formatter, "{error}"),
            Self::Object { error, last_good: Some(point) } => {
                write!(formatter, "{error}; the last point that can be restored is {point}")
            }
            Self::Object { error, last_good: None } => write!(formatter, "{error}; no earlier point can be restored"),
            Self::Empty => write!(formatter, "there is no archive at this location"),
            Self::NoSuchTimeline(number) => write!(formatter, "the archive has no timeline {number}"),
            Self::SeveralTimelines(timelines) => {
                let numbers: Vec<String> = timelines.iter().map(|timeline| timeline.number.to_string()).collect();
                write!(formatter, "the archive has several timelines that could be meant: {}", numbers.join(", "))
            }
            Self::OutOfRange { first: Some(first), last: Some(last) } => {
                write!(formatter, "the archive does not have this point; it reaches from {first} to {last}")
            }
            Self::OutOfRange { .. } => write!(formatter, "the archive does not have this point"),
            Self::Gap(gap) => write!(formatter, "this point was not archived: it lies in the {gap}"),
            Self::DifferentTimelines => write!(formatter, "the two points are on different timelines"),
            Self::Receiver(reason) => formatter.write_str(reason),
        }
    }
}

impl std::error::Error for Error {}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}
