//! Who has made calls that affect other clients, such as a compaction or the change of a role. With these, the
//! diagnosis names the caller who causes a problem, beside the clients that suffer from it.

use std::net::IpAddr;
use std::time::Duration;

use kvorum_api::GrpcMethod::{self, *};
use kvorum_api::kvorumpb::Intervention;
use kvorum_base::clock::MemberTime;
use parking_lot::Mutex;

use crate::limits::{COUNTED_NAME_BYTES_MAX, EXAMINED_MEMBERS_MAX, INTERVENING_CALLERS_MAX};

/// The calls that can take a permission or a login away from a client.
pub const ACCESS_CHANGES: &[GrpcMethod] = &[
    AuthEnable,
    RoleDelete,
    RoleGrantPermission,
    RoleRevokePermission,
    UserChangePassword,
    UserDelete,
    UserRevokeRole,
];

const OTHERS: &[GrpcMethod] = &[Compact, Defragment, LeaseRevoke, MemberRemove, MemberUpdate, MoveLeader];

// A diagnosis refuses a report with a longer list.
const _: () = assert!((ACCESS_CHANGES.len() + OTHERS.len()) * INTERVENING_CALLERS_MAX <= EXAMINED_MEMBERS_MAX);

const AGE_MAX: Duration = Duration::from_secs(3_600);

/// Ordered by the time of their last call.
#[derive(Default)]
pub struct Interventions(Mutex<Vec<Calls>>);

struct Calls {
    method: GrpcMethod,
    client: Option<IpAddr>,
    user: Vec<u8>,
    count: u64,
    first: MemberTime,
    last: MemberTime,
}

pub fn affects_others(method: GrpcMethod) -> bool {
    ACCESS_CHANGES.contains(&method) || OTHERS.contains(&method)
}

impl Interventions {
    /// Records a successful call of a method that [`affects_others`].
    pub fn record(&self, now: MemberTime, method: GrpcMethod, client: Option<IpAddr>, user: &str) {
        let user = &user.as_bytes()[..user.len().min(COUNTED_NAME_BYTES_MAX)];
        let mut all = self.0.lock();
        all.retain(|calls| now < calls.last + AGE_MAX);

        let place = all.iter().position(|calls| (calls.method, calls.client, &*calls.user) == (method, client, user));
        let (count, first) = place.map(|place| all.remove(place)).map_or((0, now), |calls| (calls.count, calls.first));
        let same_method: Vec<usize> = (0..all.len()).filter(|place| all[*place].method == method).collect();
        if same_method.len() == INTERVENING_CALLERS_MAX {
            all.remove(same_method[0]);
        }
        all.push(Calls { method, client, user: user.to_vec(), count: count + 1, first, last: now });
    }

    pub fn report(&self, now: MemberTime) -> Vec<Intervention> {
        let reported = |calls: &Calls| Intervention {
            method: calls.method.path().to_owned(),
            client: calls.client.map(|client| client.to_string()).unwrap_or_default(),
            user: String::from_utf8_lossy(&calls.user).into_owned(),
            calls: calls.count,
            lasted_milliseconds: calls.last.as_millis().saturating_sub(calls.first.as_millis()),
            age_milliseconds: now.as_millis().saturating_sub(calls.last.as_millis()),
        };
        self.0.lock().iter().filter(|calls| now < calls.last + AGE_MAX).map(reported).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_callers_of_one_method_displace_no_others() {
        let at = |seconds: u64| MemberTime::from_millis(seconds * 1_000);
        let interventions = Interventions::default();
        interventions.record(at(1), Compact, None, "job");
        interventions.record(at(5), Compact, None, "job");
        for number in 0..100_u32 {
            interventions.record(at(6), LeaseRevoke, Some(IpAddr::V4(number.into())), "app");
        }

        let report = interventions.report(at(7));
        assert_eq!(report.len(), 1 + INTERVENING_CALLERS_MAX);
        let Intervention { user, calls, lasted_milliseconds, age_milliseconds, .. } = &report[0];
        assert_eq!((&**user, *calls, *lasted_milliseconds, *age_milliseconds), ("job", 2, 4_000, 2_000));
        assert_eq!(interventions.report(at(3_606)), []);
    }
}
