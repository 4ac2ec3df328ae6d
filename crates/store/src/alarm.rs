//! The raised alarms, and the requests that they forbid when entries are applied (etcd's capped and corrupt appliers).

use std::collections::BTreeSet;

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::{AlarmMember, AlarmType};

/// All raised alarms, ordered by kind and member. (etcd lists them in no particular order.)
#[derive(Clone, Debug, Default)]
pub(crate) struct Alarms {
    raised: BTreeSet<(i32, u64)>,
}

impl Alarms {
    /// Raises an alarm. Returns false if it was already raised.
    pub(crate) fn raise(&mut self, alarm: AlarmMember) -> bool {
        self.raised.insert((alarm.alarm, alarm.member_id))
    }

    /// Clears an alarm. Returns false if it was not raised.
    pub(crate) fn lift(&mut self, alarm: AlarmMember) -> bool {
        self.raised.remove(&(alarm.alarm, alarm.member_id))
    }

    /// The alarms of one kind; [`AlarmType::None`] means all.
    pub(crate) fn list(&self, kind: i32) -> Vec<AlarmMember> {
        let wanted = |alarm: &&(i32, u64)| kind == AlarmType::None as i32 || alarm.0 == kind;
        self.raised.iter().filter(wanted).map(|&(alarm, member_id)| AlarmMember { member_id, alarm }).collect()
    }

    pub(crate) fn is_raised(&self, kind: AlarmType) -> bool {
        self.raised.range((kind as i32, 0)..=(kind as i32, u64::MAX)).next().is_some()
    }

    /// Fails while the CORRUPT alarm is raised. Requests that read or change keys, grant or revoke leases, or compact
    /// are checked with this when they are applied.
    pub(crate) fn check_corrupt(&self) -> Result<(), EtcdError> {
        if self.is_raised(AlarmType::Corrupt) { Err(EtcdError::Corrupt) } else { Ok(()) }
    }

    /// Fails while the NOSPACE alarm is raised, unless the request stores nothing (`cost` is 0).
    pub(crate) fn check_space(&self, cost: u64) -> Result<(), EtcdError> {
        if cost > 0 && self.is_raised(AlarmType::Nospace) { Err(EtcdError::NoSpace) } else { Ok(()) }
    }
}
