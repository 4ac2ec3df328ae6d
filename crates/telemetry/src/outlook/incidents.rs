//! The incidents of a member's last hour. Times are milliseconds since 1970, because they must outlast the process.

use kvorum_api::kvorumpb::incident::Kind;
use kvorum_api::kvorumpb::{Incident, Outlook};

use crate::limits::{INCIDENT_DETAIL_BYTES_MAX, INCIDENTS_PER_KIND_MAX};

const HOUR_MILLISECONDS: u64 = 3_600_000;

/// Stalls or pauses with less time between them are one incident.
const SPAN_GAP_MILLISECONDS: i64 = 2_000;

/// When members are stopped one after the other, the last ones have no leader for a while. Up to this long, that is no
/// incident.
const SHUTDOWN_MILLISECONDS_MAX: u64 = 60_000;

/// Oldest first.
#[derive(Default)]
pub struct Incidents(Vec<Incident>);

impl Incidents {
    pub fn list(&self) -> &[Incident] {
        &self.0
    }

    /// Continues the list of an earlier process.
    pub(super) fn restore(&mut self, incidents: Vec<Incident>) {
        for incident in incidents.into_iter().filter(|incident| incident.kind() != Kind::Unknown) {
            self.push(Incident { is_ongoing: false, detail: shortened(&incident.detail), ..incident });
        }
    }

    /// Something that has happened once.
    pub fn add(&mut self, kind: Kind, (began, ended): (i64, i64), detail: &str) {
        self.push(Incident {
            kind: kind.into(),
            began_milliseconds: began,
            ended_milliseconds: ended,
            count: 1,
            detail: shortened(detail),
            is_ongoing: false,
        });
    }

    /// Something that has lasted for a time. It extends an incident that it overlaps or closely follows.
    pub fn add_span(&mut self, kind: Kind, (began, ended): (i64, i64), detail: &str) {
        let Some(latest) = self.near(kind, (began, ended)) else { return self.add(kind, (began, ended), detail) };
        latest.began_milliseconds = latest.began_milliseconds.min(began);
        latest.ended_milliseconds = latest.ended_milliseconds.max(ended);
        latest.detail = shortened(detail);
    }

    /// The incident that [`Self::add_span`] would extend.
    pub(super) fn near(&mut self, kind: Kind, (began, ended): (i64, i64)) -> Option<&mut Incident> {
        self.latest(kind).filter(|latest| {
            began <= latest.ended_milliseconds.saturating_add(SPAN_GAP_MILLISECONDS)
                && ended >= latest.began_milliseconds
        })
    }

    /// A state as it is now: since when it lasts and why, or `None` if it does not. An empty reason keeps the last one.
    pub fn observe(&mut self, kind: Kind, now: i64, state: Option<(i64, &str)>) {
        if let Some((began, detail)) = state
            && self.latest(kind).is_none_or(|latest| !latest.is_ongoing)
        {
            self.add(kind, (began, now), detail);
        }
        let Some(latest) = self.latest(kind) else { return };
        latest.is_ongoing = state.is_some();
        if let Some((_, detail)) = state {
            latest.ended_milliseconds = now;
            if !detail.is_empty() {
                latest.detail = shortened(detail);
            }
        }
    }

    /// Refusals since the last call.
    pub fn add_refusals(&mut self, kind: Kind, now: i64, count: u64, detail: &str) {
        if count == 0 {
            return;
        }
        let continued =
            self.latest(kind).filter(|latest| now.abs_diff(latest.ended_milliseconds) < series_gap_milliseconds(kind));
        let before = continued.map(|latest| latest.count);
        if before.is_none() {
            self.add(kind, (now, now), detail);
        }
        if let Some(latest) = self.latest(kind) {
            latest.count = before.unwrap_or(0).saturating_add(count);
            latest.ended_milliseconds = now;
            latest.detail = shortened(detail);
        }
    }

    /// Also forgets what lies far ahead, because the clock was set back.
    pub fn forget_old(&mut self, now: i64) {
        self.0.retain(|incident| now.abs_diff(incident.ended_milliseconds) < HOUR_MILLISECONDS);
    }

    pub(super) fn record_clean_stop(&mut self) {
        self.0.retain(|incident| {
            !(incident.kind() == Kind::NoLeader && incident.is_ongoing && lasted(incident) < SHUTDOWN_MILLISECONDS_MAX)
        });
    }

    fn latest(&mut self, kind: Kind) -> Option<&mut Incident> {
        self.0.iter_mut().rfind(|incident| incident.kind() == kind)
    }

    fn push(&mut self, incident: Incident) {
        let same: Vec<usize> = (0..self.0.len()).filter(|place| self.0[*place].kind == incident.kind).collect();
        if same.len() >= INCIDENTS_PER_KIND_MAX {
            self.0.remove(same[0]);
        }
        self.0.push(incident);
    }
}

/// Refusals with less time between them are one series. A member that is refused tries again many times a second, so a
/// short pause shows that it has got through.
pub(super) fn series_gap_milliseconds(kind: Kind) -> u64 {
    if kind == Kind::PeerTls { 5_000 } else { 60_000 }
}

fn shortened(detail: &str) -> String {
    let end = (0..=INCIDENT_DETAIL_BYTES_MAX.min(detail.len())).rfind(|end| detail.is_char_boundary(*end));
    detail[..end.unwrap_or(0)].to_owned()
}

pub(super) fn lasted(incident: &Incident) -> u64 {
    incident.ended_milliseconds.abs_diff(incident.began_milliseconds)
}

/// All kinds that this release knows.
pub fn kinds() -> impl Iterator<Item = Kind> {
    (1..).map_while(|number| Kind::try_from(number).ok())
}

pub fn of_kind(outlook: &Outlook, kind: Kind) -> Vec<&Incident> {
    outlook.incidents.iter().filter(|incident| incident.kind() == kind).collect()
}
