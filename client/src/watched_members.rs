//! The members at which a client has watches, and when each was last seen to apply entries. All watchers of a
//! connection share this list, so that one task probes for all of them (`watcher/probes.rs`). This module sends no
//! requests.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::backoff::jittered_by;
use crate::response::ResponseHeader;

/// A member is probed when it has not been seen to apply entries for this long.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The share by which the interval varies in both directions, so that clients do not probe in step.
const JITTER: f64 = 0.1;

/// The members that serve watches, by the names of their endpoints.
#[derive(Default)]
pub struct WatchedMembers(Mutex<BTreeMap<Arc<str>, Member>>);

struct Member {
    /// The header with the highest revision that the member has sent, on a watch stream or for a probe.
    header: ResponseHeader,
    watched: Watched,
    probe_at: Instant,
    streams: Vec<Weak<OnStall>>,
}

/// What a watch stream tells about how its member can be probed.
#[derive(Clone)]
pub struct Watched {
    /// The key that a probe reads. It is watched at this member, because the user may have no permission for other
    /// keys.
    pub key: Bytes,
    pub is_kvorum: bool,
}

/// A callback that tells the task of a watch stream that the stream's member has stalled. Its argument is the header
/// with the member's last known revision.
pub type OnStall = dyn Fn(ResponseHeader) + Send + Sync;

/// What a probe needs to know about a member.
pub struct Target {
    pub endpoint: Arc<str>,
    /// The id of the member's cluster; 0 behind etcd's gRPC proxy, which does not report it.
    pub cluster_id: u64,
    pub watched: Watched,
    pub probe_at: Instant,
}

/// The list of watched members, and the task that probes them. The watch streams share the monitor, and the task ends
/// when the last stream drops it.
pub struct Monitor {
    pub members: Arc<WatchedMembers>,
    pub task: AbortHandle,
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl WatchedMembers {
    /// Adds a stream, which stays in the list until `on_stall` is dropped.
    pub fn add_stream(&self, endpoint: &Arc<str>, watched: Watched, header: ResponseHeader, on_stall: &Arc<OnStall>) {
        let mut members = self.0.lock();
        remove_closed_streams(&mut members);
        let new = || Member { header, watched: watched.clone(), probe_at: after(PROBE_INTERVAL), streams: Vec::new() };
        let member = members.entry(Arc::clone(endpoint)).or_insert_with(new);
        member.watched = watched;
        member.streams.push(Arc::downgrade(on_stall));
    }

    /// Records the header of an answer from a member. A new revision makes the next probe unnecessary.
    pub fn record_header(&self, endpoint: &str, header: ResponseHeader) {
        if let Some(member) = self.0.lock().get_mut(endpoint)
            && header.revision > member.header.revision
        {
            member.header = header;
            member.probe_at = Instant::now() + PROBE_INTERVAL;
        }
    }

    /// The member whose probe is due first.
    pub fn next_target(&self) -> Option<Target> {
        let mut members = self.0.lock();
        remove_closed_streams(&mut members);
        let (endpoint, member) = members.iter().min_by_key(|(_, member)| member.probe_at)?;
        Some(Target {
            endpoint: Arc::clone(endpoint),
            cluster_id: member.header.cluster_id,
            watched: member.watched.clone(),
            probe_at: member.probe_at,
        })
    }

    /// Lets the next probe of a member wait for about `pause`.
    pub fn postpone(&self, endpoint: &str, pause: Duration) {
        if let Some(member) = self.0.lock().get_mut(endpoint) {
            member.probe_at = after(pause);
        }
    }

    /// Removes a stalled member from the list and notifies its streams. Returns false and does nothing if the member
    /// has left the list, or has sent a new revision since its probe became due.
    pub fn report_stall(&self, target: &Target) -> bool {
        let mut members = self.0.lock();
        if members.get(&target.endpoint).is_none_or(|member| member.probe_at != target.probe_at) {
            return false;
        }
        if let Some(member) = members.remove(&target.endpoint) {
            member.streams.iter().filter_map(Weak::upgrade).for_each(|on_stall| on_stall(member.header));
        }
        true
    }
}

fn remove_closed_streams(members: &mut BTreeMap<Arc<str>, Member>) {
    members.retain(|_, member| {
        member.streams.retain(|stream| stream.strong_count() > 0);
        !member.streams.is_empty()
    });
}

fn after(pause: Duration) -> Instant {
    Instant::now() + jittered_by(pause, JITTER)
}
