//! Asks the cluster whether a caller may read a cached reply. Permissions and tokens change without notice to the
//! proxy, so it asks every time. The reads of one caller that arrive together share one check.

use std::collections::HashMap;
use std::sync::Arc;

use kvorum_api::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, request_op};
use kvorum_client::Connection;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::OnceCell;

use crate::cache::Keys;
use crate::limits::CACHE_CHECK_RANGES_MAX;
use crate::upstream::Caller;

const TXN: &str = "/etcdserverpb.KV/Txn";

/// The checks that were not sent yet. Only those take further ranges, so every read arrives before its check is sent.
#[derive(Default)]
pub struct PermissionChecks(Mutex<HashMap<Caller, Arc<Check>>>);

#[derive(Default)]
struct Check {
    ranges: Mutex<Vec<Keys>>,
    is_permitted: OnceCell<bool>,
}

impl PermissionChecks {
    /// Whether the cluster confirms that the caller may read these keys. It also fails to if the caller may not read
    /// other keys of the same check.
    pub async fn confirm(&self, caller: &Caller, keys: Keys, connection: &Connection) -> bool {
        let check = self.join(caller, keys);
        let ask = async || {
            let open = OpenCheck { checks: self, caller, check: &check };
            tokio::task::yield_now().await;
            drop(open);
            connection.forward(TXN, check.request().encode_to_vec().into()).await.is_ok()
        };
        // If the call that asks is canceled, another one of the check asks again.
        *check.is_permitted.get_or_init(ask).await
    }

    fn join(&self, caller: &Caller, keys: Keys) -> Arc<Check> {
        let mut open = self.0.lock();
        let check = open.entry(caller.clone()).or_default();
        if check.ranges.lock().len() == CACHE_CHECK_RANGES_MAX {
            *check = Arc::default();
        }
        let mut ranges = check.ranges.lock();
        if !ranges.contains(&keys) {
            ranges.push(keys);
        }
        Arc::clone(check)
    }
}

impl Check {
    /// Members check the permissions for both branches of a transaction. The ranges are in the branch that is not
    /// taken, so no key is read.
    fn request(&self) -> TxnRequest {
        let read = |Keys { key, end }| {
            let range = RangeRequest { key, range_end: end, serializable: true, ..RangeRequest::default() };
            RequestOp { request: Some(request_op::Request::RequestRange(range)) }
        };
        TxnRequest { failure: self.ranges.lock().iter().cloned().map(read).collect(), ..TxnRequest::default() }
    }
}

/// A check takes further ranges until this is dropped.
struct OpenCheck<'a> {
    checks: &'a PermissionChecks,
    caller: &'a Caller,
    check: &'a Arc<Check>,
}

impl Drop for OpenCheck<'_> {
    fn drop(&mut self) {
        let mut open = self.checks.0.lock();
        if open.get(self.caller).is_some_and(|newest| Arc::ptr_eq(newest, self.check)) {
            open.remove(self.caller);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member without a leader admits only the callers that require none.
    #[test]
    fn only_the_same_token_with_the_same_need_for_a_leader_shares_a_check() {
        let checks = PermissionChecks::default();
        let join = |token: &str, require_leader| {
            checks.join(&Caller { token: Some(token.into()), require_leader }, Keys::new(b"key", b""))
        };
        let first = join("a", false);
        let shares = [("a", false), ("a", true), ("b", false)].map(|(token, leader)| join(token, leader));
        assert_eq!(shares.map(|check| Arc::ptr_eq(&check, &first)), [true, false, false]);
        assert_eq!(first.request().failure.len(), 1);
    }

    #[test]
    fn a_full_check_takes_no_further_range() {
        let checks = PermissionChecks::default();
        let join = |key: usize| checks.join(&Caller::default(), Keys::new(&key.to_be_bytes(), b""));
        let joined = Vec::from_iter((0..=CACHE_CHECK_RANGES_MAX).map(join));
        let sizes = [0, CACHE_CHECK_RANGES_MAX].map(|number| joined[number].request().failure.len());
        assert_eq!(sizes, [CACHE_CHECK_RANGES_MAX, 1]);
    }
}
