//! Metrics of a member's reserves, and of the incidents of its last hour.

use kvorum_api::kvorumpb::{Outlook, Reserve, Severity};
use kvorum_base::instruments::{Page, labels};

use crate::outlook::{incidents, label, recent, reserves};

pub(super) fn render(page: &mut Page, outlook: &Outlook) {
    let mut family = |name: &str, help: &str, value: fn(&Reserve) -> f64| {
        page.family(name, "gauge", help);
        for reserve in &outlook.reserves {
            let labels = labels(&[("kind", &label(reserve.kind().as_str_name())), ("name", &reserve.name)]);
            page.sample(name, &labels, value(reserve));
        }
    };
    family(
        "kvorum_reserve_used",
        "How much of a reserve is used: bytes, a number, or seconds of a validity.",
        |reserve| reserve.used as f64,
    );
    family("kvorum_reserve_limit", "The size of a reserve, in the same unit.", |reserve| reserve.limit as f64);
    family(
        "kvorum_reserve_seconds_left",
        "Time until a reserve runs out or expires; +Inf if no end is in sight.",
        |reserve| {
            if reserve.has_end { reserve.seconds_left as f64 } else { f64::INFINITY }
        },
    );
    family(
        "kvorum_reserve_severity",
        "0 if a reserve is sufficient; 1 for a notice, 2 for a warning, 3 if critical.",
        |reserve| number(reserves::severity(reserve)),
    );
    let mut family = |name: &str, help: &str, value: &dyn Fn(_) -> f64| {
        page.family(name, "gauge", help);
        for kind in incidents::kinds() {
            page.sample(name, &labels(&[("kind", &label(kind.as_str_name()))]), value(kind));
        }
    };
    family(
        "kvorum_recent_incidents",
        "Incidents of the last hour, also from before the last start; at most 10.",
        &|kind| incidents::of_kind(outlook, kind).len() as f64,
    );
    family(
        "kvorum_recent_incidents_severity",
        "1 if these incidents are worth a notice, 2 if they repeat; else 0.",
        &|kind| number(recent::severity(outlook, kind)),
    );
}

fn number(severity: Option<Severity>) -> f64 {
    severity.map_or(0.0, |severity| f64::from(severity as i32 + 1))
}
