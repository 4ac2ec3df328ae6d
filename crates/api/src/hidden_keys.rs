//! Which fields of a member's report name keys. A diagnosis depends only on reports, so one of reports without keys has
//! none.

use crate::EtcdError;
use crate::etcdserverpb::AlarmType;
use crate::kvorumpb::{Incident, MemberReport, incident};

const HIDDEN: &str = "(hidden)";

impl MemberReport {
    /// Replaces every key and prefix, for readers who may not see them.
    pub fn hide_keys(&mut self) {
        if let Some(activity) = &mut self.activity {
            activity.prefixes.iter_mut().chain(&mut activity.keys).for_each(|usage| usage.name = HIDDEN.into());
            for watcher in &mut activity.lagging_watchers {
                watcher.key = HIDDEN.into();
                watcher.range_end.clear();
            }
        }
        self.slow_requests.iter_mut().for_each(|request| request.content = HIDDEN.into());
        self.most_watching.iter_mut().for_each(|client| client.newest_key = HIDDEN.into());
        self.furthest_ahead.iter_mut().for_each(|watcher| watcher.key = HIDDEN.into());
        self.largest_prefixes.iter_mut().for_each(|share| share.prefix = HIDDEN.into());
        self.lock_queues.iter_mut().for_each(|queue| queue.name = HIDDEN.into());
        for role in &mut self.roles_at_risk {
            role.key = HIDDEN.into();
            role.range_end.clear();
        }
        // Any field of a log line may quote a key.
        self.warnings.iter_mut().for_each(|warning| warning.details = HIDDEN.into());
        self.outlook.iter_mut().flat_map(|outlook| &mut outlook.incidents).for_each(hide_prefixes);
        // The name in a failed login may be a password that was typed in the wrong place.
        let logins = self.failed_calls.iter_mut().filter(|failed| failed.error == EtcdError::AuthFailed.text());
        logins.for_each(|failed| failed.user.clear());
    }
}

/// An alarm NOSPACE that has ended names the largest prefixes; any other has just its type.
fn hide_prefixes(incident: &mut Incident) {
    if incident.kind() == incident::Kind::Alarm && AlarmType::from_str_name(&incident.detail).is_none() {
        incident.detail = AlarmType::Nospace.as_str_name().into();
    }
}
