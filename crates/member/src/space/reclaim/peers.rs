//! Follows the quotas of the other voters, which may not reclaim by themselves.
//!
//! All members store the same records, so for Kvorum only the quota is asked. etcd's quota counts pages, which can be
//! half empty, and only its metrics tell how many it uses. A silent member keeps the figures of its last answer.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvorum_api::MemberId;
use kvorum_api::kvorumpb::{ActivityRequest, ActivityResponse};
use kvorum_base::urls::Url;
use kvorum_peer::Dialer;
use kvorum_peer::etcd_space::{self, EtcdSpace};
use kvorum_store::Member;

use crate::core::Core;
use crate::core::reclaim_state::{PeerLimit, Resource};
use crate::diagnosis::diagnostics::{self, ANSWER_TIME_MAX, NoAnswer};
use crate::space::reclaim_plan::Room;

/// How often etcd is asked while keys change.
const INTERVAL: Duration = Duration::from_millis(500);

/// How often a member is asked that runs Kvorum or has not answered, while keys change.
const LONG_INTERVAL: Duration = Duration::from_secs(5);

/// If etcd is connected for this long without showing its metrics, its figures are assumed. A restart takes less.
const UNANSWERED_TIME_MAX: Duration = Duration::from_secs(30);

/// The scale of an etcd that hides its metrics: two records of just over half a page take two pages.
const ASSUMED_SCALE: f64 = 2.0;

/// etcd's quota applies to its file, which never shrinks, and in which not every free page can be reused.
const USABLE_PERCENT_OF_FILE: u64 = 90;

/// The pages of etcd's file that hold no keys.
const EMPTY_FILE_BYTES: u64 = 32 * 1024;

/// etcd counts the pages that a compaction has freed as used until two more commits have followed.
const SETTLING_READINGS: u32 = 3;

/// How full another member is, now that it has the same records as this one.
pub fn room(core: &Core, PeerLimit { resource, quota_bytes }: PeerLimit) -> Room {
    let (limit_bytes, used_bytes) = match resource {
        Resource::Pages(scale) => {
            (quota_bytes / 100 * USABLE_PERCENT_OF_FILE, (core.reader.record_bytes() as f64 * scale) as u64)
        }
        _ => (quota_bytes, core.quota().used_bytes()),
    };
    Room { resource, limit_bytes, used_bytes, blocks_writes: false }
}

#[derive(Default)]
struct Peer {
    /// `None` while the member has not answered, or if it has no quota.
    limit: Option<PeerLimit>,
    /// `None` unless the member has shown etcd's metrics.
    gauge: Option<PageGauge>,
    /// When to ask again, and this member's revision at the last answer.
    next: Option<Instant>,
    answered_revision: Option<i64>,
}

/// Keeps the limits of the other voters current, until it is dropped.
pub async fn follow(core: &Core, dialer: &Dialer) {
    let mut peers = BTreeMap::<MemberId, Peer>::new();
    loop {
        let membership = core.reader.members();
        let others = membership.voters().filter(|member| member.id != core.config.member_id);
        let mut known = std::mem::take(&mut peers);
        let updates = others.map(|member| {
            let mut peer = known.remove(&member.id).unwrap_or_default();
            async move {
                peer.update(core, dialer, member).await;
                (member.id, peer)
            }
        });
        peers.extend(join_all(updates).await);

        *core.quota_alarm.reclaim.peer_limits.lock() = peers.values().filter_map(|peer| peer.limit).collect();
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Peer {
    async fn update(&mut self, core: &Core, dialer: &Dialer, member: &Member) {
        let revision = core.reader.revision();
        let Some(connected_milliseconds) = core.peers.up_milliseconds(member.id) else {
            // The member may return with another quota.
            (self.next, self.answered_revision) = (None, None);
            return;
        };
        if self.answered_revision == Some(revision) || self.next.is_some_and(|next| Instant::now() < next) {
            return;
        }

        self.next = Some(Instant::now() + LONG_INTERVAL);
        let request = ActivityRequest { limit: 1, ..ActivityRequest::default() };
        match diagnostics::ask::<ActivityResponse>(core, dialer, member, "Activity", &request).await {
            Ok(answer) => {
                let Some(activity) = answer.members.iter().find(|one| one.member_id == member.id.0) else { return };
                let quota = u64::try_from(activity.db_size_quota).ok().filter(|quota| *quota > 0);
                self.limit = quota.map(|quota_bytes| PeerLimit { resource: Resource::Records, quota_bytes });
                self.gauge = None;
                self.answered_revision = Some(revision);
            }
            Err(NoAnswer::NoDiagnostics) => {
                let has_had_time = Duration::from_millis(connected_milliseconds) > UNANSWERED_TIME_MAX;
                self.update_from_metrics(core, dialer, member, has_had_time).await;
            }
            Err(NoAnswer::Unreachable(_)) => {}
        }
    }

    async fn update_from_metrics(&mut self, core: &Core, dialer: &Dialer, member: &Member, has_had_time: bool) {
        let revision = core.reader.revision();
        let urls = member.client_urls.iter().filter_map(|url| Url::parse(url).ok());
        let answers = join_all(urls.map(async |url| etcd_space::ask(dialer, &url, member.id, ANSWER_TIME_MAX).await));
        let (quota, scale) = match answers.await.into_iter().flatten().next() {
            Some(space) => {
                // A member that is catching up has fewer records than etcd's pages hold.
                if space.revision > core.reader.revision() && core.linearize().await.is_err() {
                    return;
                }
                let gauge = self.gauge.get_or_insert_default();
                gauge.observe(&space, core.reader.record_bytes(), core.reader.compact_revision());
                self.next = None;
                self.answered_revision = Some(revision).filter(|revision| space.revision >= *revision);
                (space.quota_bytes, gauge.scale())
            }
            None if self.gauge.is_none() && has_had_time => (core.config.store.quota_backend_bytes, ASSUMED_SCALE),
            None => return,
        };
        self.limit = quota.map(|quota_bytes| PeerLimit { resource: Resource::Pages(scale.max(1.0)), quota_bytes });
    }
}

/// Measures how many bytes of etcd's pages hold one byte of records.
///
/// etcd frees its pages some time after this member has compacted. A reading from that time would look like a lack of
/// room, and cause one compaction after another.
///
/// etcd cannot reuse a run of free pages for a larger value, so its file can grow while many pages are free. The size
/// of the file shows that only when it grows: a file that is large from earlier times says nothing about today's data.
#[derive(Default)]
struct PageGauge {
    /// The scale by the pages in use; 0 before the first reading that counts.
    in_use_scale: f64,
    /// The size of the file; 0 if it has not grown since the gauge began, or since it shrank.
    grown_file_bytes: u64,
    /// The most bytes of records that the file has held in that time.
    record_bytes_peak: u64,
    last: Option<(EtcdSpace, i64)>,
    is_compacting: bool,
    /// The readings with new writes since etcd's last compaction ended.
    calm_readings: u32,
}

impl PageGauge {
    /// `record_bytes` and `compact_revision` are this member's.
    fn observe(&mut self, space: &EtcdSpace, record_bytes: u64, compact_revision: i64) {
        self.record_bytes_peak = self.record_bytes_peak.max(record_bytes);
        if let Some((last, last_compact_revision)) = self.last.replace((*space, compact_revision)) {
            if space.file_bytes > last.file_bytes {
                self.grown_file_bytes = space.file_bytes;
            } else if space.file_bytes < last.file_bytes {
                (self.grown_file_bytes, self.record_bytes_peak) = (0, record_bytes);
            }

            let has_begun = compact_revision != last_compact_revision;
            let has_ended = space.finished_compactions != last.finished_compactions;
            self.is_compacting = (self.is_compacting || has_begun) && !has_ended;
            if self.is_compacting || has_ended {
                self.calm_readings = 0;
            } else if space.revision > last.revision {
                self.calm_readings = self.calm_readings.saturating_add(1);
            }
        }

        if compact_revision <= 0 || self.calm_readings >= SETTLING_READINGS {
            self.in_use_scale = scale_of(space.in_use_bytes, record_bytes);
        }
    }

    fn scale(&self) -> f64 {
        self.in_use_scale.max(scale_of(self.grown_file_bytes, self.record_bytes_peak))
    }
}

fn scale_of(page_bytes: u64, record_bytes: u64) -> f64 {
    page_bytes.saturating_sub(EMPTY_FILE_BYTES) as f64 / record_bytes.max(EMPTY_FILE_BYTES) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_that_etcd_has_yet_to_free_do_not_raise_its_scale() {
        let mut gauge = PageGauge::default();
        let mut observe = |revision, finished_compactions, pages: u64, records: u64, compact_revision| {
            let in_use_bytes = EMPTY_FILE_BYTES + (pages << 20);
            let space =
                EtcdSpace { quota_bytes: None, file_bytes: 1 << 30, in_use_bytes, revision, finished_compactions };
            gauge.observe(&space, records << 20, compact_revision);
            gauge.scale()
        };
        assert_eq!(observe(100, 0, 60, 40, -1), 1.5);

        // etcd compacts for long while clients write, and then gets no write.
        assert!((101..110).all(|revision| observe(revision, 0, 60, 20, 50) == 1.5));
        assert!((0..10).all(|_| observe(110, 1, 60, 20, 50) == 1.5));
        assert_eq!([111, 112, 113].map(|revision| observe(revision, 1, 40, 20, 50)), [1.5, 1.5, 2.0]);
    }

    #[test]
    fn the_size_of_etcds_file_counts_once_it_has_grown() {
        let mut gauge = PageGauge::default();
        let mut observe = |file: u64, records: u64| {
            let [file_bytes, in_use_bytes] = [file, records].map(|size| EMPTY_FILE_BYTES + (size << 20));
            let space = EtcdSpace { quota_bytes: None, file_bytes, in_use_bytes, revision: 1, finished_compactions: 0 };
            gauge.observe(&space, records << 20, -1);
            gauge.scale()
        };
        assert_eq!([observe(50, 10), observe(50, 30), observe(60, 40)], [1.0, 1.0, 1.5]);
        assert_eq!(observe(70, 20), 1.75, "the file has grown for the records before a compaction");
        assert_eq!(observe(70, 56), 1.25, "the same file holds more records");
        assert_eq!(observe(20, 20), 1.0, "etcd was defragmented");
    }
}
