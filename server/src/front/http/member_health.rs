//! Reads a member's state for the health and metrics pages.

use kvorum_api::etcdserverpb::{AlarmMember, AlarmType};
use kvorum_base::ids::to_hex;
use kvorum_telemetry::metrics::{Labels, Metrics};

use super::pages::{HealthSource, Unhealthy, metrics_page};
use super::variables;
use crate::front::thread::linearize;
use crate::member::core::Core;
use crate::member::core::outages::ClientTreatment;
use kvorum_telemetry::unix_now;

impl Core {
    /// The text of the page `/metrics`.
    pub(crate) fn metrics_page(&self) -> String {
        metrics_page(self, &self.metrics)
    }
}

impl HealthSource for Core {
    fn has_leader(&self) -> bool {
        self.leader().is_some()
    }

    fn is_learner(&self) -> bool {
        self.status.is_learner()
    }

    fn lost_files(&self) -> Option<String> {
        self.lost_files_text()
    }

    fn alarms(&self) -> Vec<&'static str> {
        self.reader.alarms().iter().map(|alarm| alarm_kind(alarm.alarm)).collect()
    }

    async fn linearizable_read(&self) -> Result<(), Unhealthy> {
        // Reads need no disk, so by themselves they say nothing about writes.
        if let Some(reason) = self.stuck() {
            return Err(Unhealthy::Stuck(reason));
        }
        let outages = &self.lifecycle.outages;
        if let Some(outage) = outages.first().filter(|_| outages.refusal() == Some(ClientTreatment::LookDead)) {
            return Err(Unhealthy::ReadFailed(outage.text().into()));
        }
        linearize(self).await.map_err(|status| Unhealthy::ReadFailed(status.message))
    }

    async fn serializable_read(&self) -> Result<(), Unhealthy> {
        if self.is_stopping() {
            return Err(Unhealthy::ReadFailed(kvorum_api::EtcdError::Stopped.text().into()));
        }
        Ok(())
    }

    fn cluster_version(&self) -> Option<String> {
        self.reader.cluster_version()
    }

    fn storage_version(&self) -> Option<String> {
        self.reader.storage_version()
    }

    fn variables(&self) -> String {
        variables::render(self)
    }

    fn metric_labels(&self) -> Labels {
        let membership = self.reader.members();
        let members = membership.members.keys().map(|id| (to_hex(*id), true));
        let waiting_address = self.budget.waiting_address();
        Labels {
            known_peers: members.chain(membership.removed.iter().map(|id| (to_hex(*id), false))).collect(),
            server_id: to_hex(self.config.member_id),
            cluster_version: self.cluster_version().map(|version| major_minor(&version)),
            feature_gates: self.config.feature_gates.listed().collect(),
            peers: self.peer_metrics(),
            alarms: self.reader.alarms().iter().map(alarm_labels).collect(),
            outlook: self.records.outlook.report(unix_now()),
            holding_address: waiting_address.and(self.budget.holding_address()),
            waiting_address,
        }
    }

    fn refresh_metrics(&self, metrics: &Metrics) {
        let gauge = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        let leads = self.leader() == Some(self.config.member_id);
        metrics.has_leader.set(i64::from(self.leader().is_some()));
        metrics.is_leader.set(i64::from(leads));
        metrics.is_learner.set(i64::from(self.status.is_learner()));
        metrics.proposals_pending.set(gauge(self.pending_proposals() as u64));
        metrics.proposals_committed_total.set(gauge(self.status.commit_index().0));
        metrics.proposals_applied_total.set(gauge(self.reader.applied_index().0));
        metrics.db_file_size_bytes.set(gauge(self.backend.file_bytes()));
        metrics.db_total_size_bytes.set(gauge(self.backend.total_bytes()));
        metrics.db_total_size_in_use_bytes.set(gauge(self.backend.in_use_bytes()));
        metrics.database_damaged.set(i64::from(self.lifecycle.damage().is_some()));
        metrics.quota_backend_bytes.set(self.config.store.reported_quota());
        metrics.current_revision.set(self.reader.revision());
        self.archive.iter().for_each(|archive| archive.refresh_metrics(metrics));
        metrics.auth_revision.set(gauge(self.reader.auth().revision()));
        metrics.compact_revision.set(self.reader.compact_revision());
        let operations = self.reader.operations();
        metrics.put_total.set(gauge(operations.puts));
        metrics.total_put_size_bytes.set(gauge(operations.put_bytes));
        metrics.delete_total.set(gauge(operations.deletes));
        metrics.txn_total.set(gauge(operations.txns));
        metrics.range_total.set(gauge(operations.ranges + metrics.grpc.ranges()));
        metrics.compaction_keys_total.set(gauge(operations.removed_revisions));
        let statistics = self.reader.statistics();
        metrics.keys_total.set(i64::try_from(statistics.keys).unwrap_or(i64::MAX));
        let watch = self.publisher.statistics();
        metrics.watch_stream_total.set(watch.streams);
        metrics.watcher_total.set(watch.watchers);
        metrics.slow_watcher_total.set(watch.slow_watchers);
        metrics.pending_events_total.set(watch.pending_events);
        metrics.events_total.set(gauge(watch.events_total));
    }
}

/// The alarm's kind, as the health pages name it.
fn alarm_kind(alarm: i32) -> &'static str {
    let kind = AlarmType::try_from(alarm).ok().filter(|kind| *kind != AlarmType::None);
    kind.map_or("UNKNOWN", |kind| kind.as_str_name())
}

/// The labels of an alarm's metric: the member id in hexadecimal, and the kind.
fn alarm_labels(alarm: &AlarmMember) -> (String, &'static str) {
    let kind = AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
    (to_hex(alarm.member_id), kind)
}

/// Shortens `3.7.0` to `3.7`.
fn major_minor(version: &str) -> String {
    version.rsplit_once('.').map_or(version, |(front, _)| front).to_owned()
}
