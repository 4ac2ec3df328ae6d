//! Members whose disk hangs. Such a member answers pings, Status and the requests of watch streams from its old store,
//! and lets all other calls wait.

use super::{Cluster, ClusterState, Link};
use crate::method;
use crate::simulation::store::Store;

impl Cluster {
    pub(in crate::simulation) fn stall(&self, member: usize) {
        self.change(|state| {
            let store = state.store_at(member).clone();
            state.stalled_stores.insert(member, store);
        });
    }

    pub(in crate::simulation) fn end_stalls(&self) {
        self.change(|state| state.stalled_stores.clear());
    }

    /// Waits until the member has applied what a unary call needs.
    pub(super) async fn apply_for(&self, link: Link, path: &str) {
        if path != method::STATUS.path {
            self.until(|state| !state.stalled_stores.contains_key(&link.member)).await;
        }
    }
}

impl ClusterState {
    /// What a member has applied.
    pub(super) fn store_at(&self, member: usize) -> &Store {
        self.stalled_stores.get(&member).unwrap_or(&self.store)
    }
}
