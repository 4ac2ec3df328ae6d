//! The incidents of a member's last hour, and what to tell the operator about them. Times are milliseconds since 1970, because they
//! must outlast the process.

use std::time::Duration;

use kvorum_api::kvorumpb::incident::Kind;
use kvorum_api::kvorumpb::{Incident, Outlook, Severity};
use kvorum_base::units;

use super::Verdict;
use crate::limits::{INCIDENT_DETAIL_BYTES_MAX, INCIDENTS_PER_KIND_MAX};

const HOUR_MILLISECONDS: u64 = 3_600_000;

/// Refusals with less time between them are one series.
const SERIES_GAP_MILLISECONDS: u64 = 60_000;

/// A series that has not ended is a warning from this many refusals on.
const SERIES_REFUSALS_MIN: u64 = 10;

/// When members are stopped one after the other, the last ones have no leader for a while. Up to this long, that is no incident.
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

    /// A state as it is now: since when it lasts and why, or `None` if it does not.
    pub fn observe(&mut self, kind: Kind, now: i64, state: Option<(i64, &str)>) {
        if let Some((began, detail)) = state
            && self.latest(kind).is_none_or(|latest| !latest.is_ongoing)
        {
            self.add(kind, (began, now), detail);
        }
        let Some(latest) = self.latest(kind) else { return };
        latest.is_ongoing = state.is_some();
        if let Some((_, detail)) = state {
            (latest.ended_milliseconds, latest.detail) = (now, shortened(detail));
        }
    }

    /// Refusals since the last call.
    pub fn add_refusals(&mut self, kind: Kind, now: i64, count: u64, detail: &str) {
        if count == 0 {
            return;
        }
        let continued =
            self.latest(kind).filter(|latest| now.abs_diff(latest.ended_milliseconds) < SERIES_GAP_MILLISECONDS);
        let before = continued.map(|latest| latest.count);
        if before.is_none() {
            self.add(kind, (now, now), detail);
        }
        if let Some(latest) = self.latest(kind) {
            latest.count = before.unwrap_or(0).saturating_add(count);
            (latest.ended_milliseconds, latest.detail) = (now, shortened(detail));
        }
    }

    /// Also forgets what lies far ahead, because the clock was set back.
    pub fn forget_old(&mut self, now: i64) {
        self.0.retain(|incident| now.abs_diff(incident.ended_milliseconds) < HOUR_MILLISECONDS);
    }

    pub(super) fn note_clean_stop(&mut self) {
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

fn shortened(detail: &str) -> String {
    let end = (0..=INCIDENT_DETAIL_BYTES_MAX.min(detail.len())).rfind(|end| detail.is_char_boundary(*end));
    detail[..end.unwrap_or(0)].to_owned()
}

fn lasted(incident: &Incident) -> u64 {
    incident.ended_milliseconds.abs_diff(incident.began_milliseconds)
}

/// All kinds that this release knows.
pub fn kinds() -> impl Iterator<Item = Kind> {
    (1..).map_while(|number| Kind::try_from(number).ok())
}

pub fn of_kind(outlook: &Outlook, kind: Kind) -> Vec<&Incident> {
    outlook.incidents.iter().filter(|incident| incident.kind() == kind).collect()
}

/// Whether a long series of refusals continues.
pub fn is_flood(outlook: &Outlook, kind: Kind) -> bool {
    of_kind(outlook, kind).last().is_some_and(|latest| {
        latest.count >= SERIES_REFUSALS_MIN
            && outlook.now_milliseconds.abs_diff(latest.ended_milliseconds) < SERIES_GAP_MILLISECONDS
    })
}

/// What the incidents of one kind amount to: a notice, unless they repeat. A state that continues does not count, because the rules
/// about the present report it.
pub fn verdict(outlook: &Outlook, kind: Kind, member: &str) -> Option<Verdict> {
    let Rule { cause, what, notice_from, warning_from, advice } = rule(kind)?;
    let mut incidents = of_kind(outlook, kind);
    incidents.retain(|incident| !incident.is_ongoing);
    let latest = *incidents.last().filter(|_| incidents.len() >= notice_from)?;
    let age = outlook.now_milliseconds.abs_diff(latest.ended_milliseconds);
    let repeats = warning_from.is_some_and(|times| incidents.len() >= times || is_flood(outlook, kind));
    let time = |milliseconds: u64| units::time(Duration::from_millis(milliseconds.max(1000)));
    let sum = |amount: fn(&Incident) -> u64| incidents.iter().map(|one| amount(one)).fold(0, u64::saturating_add);
    let times = match sum(|incident| incident.count) {
        1 => String::new(),
        count => {
            let more = if incidents.len() >= INCIDENTS_PER_KIND_MAX { "at least " } else { "" };
            format!(" {more}{} times in the last hour, most recently", units::count(count))
        }
    };
    let duration = match (kind, incidents.len()) {
        (Kind::NoLeader | Kind::DiskStall | Kind::Pause | Kind::Alarm | Kind::Shortage, count) => {
            format!(", for {}{}", time(sum(lasted)), if count > 1 { " in total" } else { "" })
        }
        _ => String::new(),
    };
    let detail = if latest.detail.is_empty() { String::new() } else { format!(": {}", latest.detail) };
    let summary = format!("{member} {what}{times} {} ago{duration}{detail}.", time(age));
    Some(Verdict { severity: if repeats { Severity::Warning } else { Severity::Notice }, cause, summary, advice })
}

struct Rule {
    cause: &'static str,
    what: &'static str,
    /// How many incidents in an hour make a notice, and a warning.
    notice_from: usize,
    warning_from: Option<usize>,
    advice: &'static str,
}

fn rule(kind: Kind) -> Option<Rule> {
    #[rustfmt::skip]
    let (cause, what, notice_from, warning_from, advice) = match kind {
        Kind::Unknown | Kind::SlowDisk => return None,
        Kind::Crash => ("recent-crash", "restarted after an unclean stop", 1, Some(3),
            "Find out what ended it: `journalctl -k` names processes that were killed for lack of memory, and `kubectl describe pod` \
             failed probes."),
        Kind::Failure => ("recent-failure", "stopped after a fatal error", 1, Some(3),
            "Remove the cause, or it will stop again. Its log has the line \"stopping this member after a fatal error\"."),
        // Operators restart members.
        Kind::Restart => ("recent-restarts", "was stopped and restarted", 5, Some(5),
            "If that was not intended, look at what supervises it. A liveness probe should use /livez, not /health or /readyz."),
        Kind::LeaderChange => ("recent-leader-changes", "saw the leader change", 6, Some(6),
            "Unless members were killed, a disk, a processor or the network is too slow at times for --election-timeout."),
        Kind::NoLeader => ("recent-no-leader", "had no leader", 1, Some(3),
            "Its clients could not write then. The line \"no leader\" in its log names the members that it did not reach."),
        Kind::DiskStall => ("recent-disk-stall", "had a stalled disk", 1, Some(3),
            "Look for what else used the disk then, such as a backup, and for errors in `journalctl -k`."),
        Kind::Pause => ("recent-pause", "was paused", 1, Some(3),
            "The process did not run: look for a frozen or migrated virtual machine, swapping, a limit of processor time, or SIGSTOP."),
        Kind::Alarm => ("recent-alarm", "saw an alarm", 1, Some(3),
            "Writes were refused then. The line \"alarm raised\" in the log names the member; make sure that the cause is gone."),
        Kind::Shortage => ("recent-shortage", "had used up a reserve", 1, Some(3),
            "The line \"something runs out or expires\" in its log says what to do so that it does not happen again."),
        Kind::Overload => ("recent-overload", "refused a call with \"too many requests\"", 1, Some(3),
            "A queue was full. `kvorumctl top` shows who sends the requests; clients should pause before they retry."),
        Kind::LargeRequests => ("recent-large-requests", "refused a call as too large", 1, None,
            "The client should split its request or transaction. Or raise --max-request-bytes or --max-txn-ops on all members."),
        Kind::ClientTls => ("recent-tls-failures", "had a failed TLS handshake with a client", 1, Some(3),
            "Correct the certificate or the settings that the reason names. The lines \"rejected connection\" in the log have all clients."),
        Kind::PeerTls => ("recent-tls-failures", "had a failed TLS handshake on its peer port", 1, Some(3),
            "Correct the certificate or the settings that the reason names. The lines \"rejected connection\" in the log have all addresses."),
        Kind::Stranger => ("recent-strangers", "was called by a member of another cluster", 1, Some(3),
            "Another cluster takes this member for one of its own. If this one was restored alone or got a new data directory, \
             keep clients away from it, and run `kvorumctl why` with the endpoints of the others."),
        Kind::ArchiveFailure => ("recent-archive-failures", "had a failure of the archive", 1, Some(3),
            "Check the store of --archive, and that the member may list, read, create and delete objects there."),
        Kind::ArchiveGap => ("archive-gap", "left a gap in the archive", 1, Some(1),
            "Points before and after it can be restored; `kvorumutl archive list` shows them. To survive longer outages \
             of the store, compact less history."),
    };
    Some(Rule { cause, what, notice_from, warning_from, advice })
}
