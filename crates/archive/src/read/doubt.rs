//! The reasons why a chosen point may differ from the state that the cluster had at the wanted time.

use std::fmt;
use std::time::SystemTime;

use kvorum_base::calendar::utc_text;

use crate::chain::Entry;
use crate::clock::{Jump, SILENCE_MAX};
use crate::point::{At, Point};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The archive ends before the wanted time. The cluster was idle after `end`, or its changes were not archived.
    EndsEarlier {
        end: SystemTime,
    },
    /// The changes after the point were made at unknown times before `until`, possibly before the wanted time.
    UnknownTimes {
        until: SystemTime,
    },
    /// No leader archived anything between these times: the cluster was down, or a clock was wrong.
    Silence {
        from: SystemTime,
        until: SystemTime,
    },
    /// The timeline has clock jumps, of which this jump is nearest to the point. The archive cannot tell whether the
    /// timestamps before or after the jump are right.
    ClockJumped(Jump),
    OnlyKeysExact,
}

/// Collects the doubts about a chosen point. `next` is the entry after the point, if there is one.
pub(super) fn doubts(at: At, point: &Point, next: Option<&Entry>, jumps: &[Jump]) -> Vec<Doubt> {
    let inexact = (!point.is_exact).then_some(Doubt::OnlyKeysExact);
    let At::Time(time) = at else { return Vec::from_iter(inexact) };
    let jump = jumps.iter().min_by_key(|jump| jump.index.0.abs_diff(point.index.0));
    let afterwards = match next {
        None => (point.time < time).then_some(Doubt::EndsEarlier { end: point.time }),
        Some(next) if next.is_late => Some(Doubt::UnknownTimes { until: next.point.time }),
        Some(Entry { point: next, .. }) => {
            let is_silent = point.time < time && point.time + SILENCE_MAX < next.time;
            is_silent.then_some(Doubt::Silence { from: point.time, until: next.time })
        }
    };
    inexact.into_iter().chain(jump.copied().map(Doubt::ClockJumped)).chain(afterwards).collect()
}

impl fmt::Display for Doubt {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EndsEarlier { end } => {
                write!(formatter, "the archive ends at {}; changes after that, if any, are not in it", utc_text(*end))
            }
            Self::UnknownTimes { until } => write!(
                formatter,
                "the changes after this point were made at unknown times before {}, some perhaps before the wanted \
                 time; choose by revision to include them",
                utc_text(*until)
            ),
            Self::Silence { from, until } => write!(
                formatter,
                "nothing was archived between {} and {}: the cluster was down, or a leader's clock was wrong. In that \
                 case, choose by revision",
                utc_text(*from),
                utc_text(*until)
            ),
            Self::ClockJumped(Jump { revision, from, to, .. }) => write!(
                formatter,
                "the leaders' clock jumped from {} to {} near revision {revision}, so the times before or after that \
                 are wrong. Check the point with `kvorumctl archive diff`, or choose by revision",
                utc_text(*from),
                utc_text(*to)
            ),
            Self::OnlyKeysExact => formatter.write_str(
                "this revision was archived after an outage: its keys are exact, but leases and users are those from \
                 before the outage. Keys with a later lease get it back with a TTL of 10 minutes",
            ),
        }
    }
}
