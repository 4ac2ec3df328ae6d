//! The member's metrics, as the page `/metrics` shows them.

use kvorum_api::etcdserverpb::{AlarmMember, AlarmType};
use kvorum_base::ids::to_hex;
use kvorum_telemetry::metrics::{Labels, Metrics};
use kvorum_telemetry::unix_now;

use crate::core::Core;

/// The text of the page.
pub fn render_metrics(core: &Core, metrics: &Metrics) -> String {
    refresh(core, metrics);
    metrics.render(&labels(core))
}

fn labels(core: &Core) -> Labels {
    let membership = core.reader.members();
    let members = membership.members.keys().map(|id| (to_hex(*id), true));
    let waiting_address = core.budget.waiting_address();
    Labels {
        known_peers: members.chain(membership.removed.iter().map(|id| (to_hex(*id), false))).collect(),
        server_id: to_hex(core.config.member_id),
        cluster_version: core.reader.cluster_version().map(|version| major_minor(&version)),
        feature_gates: core.config.feature_gates.listed().collect(),
        peers: core.peers.metrics(),
        alarms: core.reader.alarms().iter().map(alarm_labels).collect(),
        outlook: core.records.outlook.report(unix_now()),
        holding_address: waiting_address.and(core.budget.holding_address()),
        waiting_address,
    }
}

/// Updates the gauges that are only measured on request.
fn refresh(core: &Core, metrics: &Metrics) {
    let gauge = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let leads = core.leader() == Some(core.config.member_id);
    metrics.has_leader.set(i64::from(core.leader().is_some()));
    metrics.is_leader.set(i64::from(leads));
    metrics.is_learner.set(i64::from(core.status.is_learner()));
    metrics.proposals_pending.set(gauge(core.pending_proposals() as u64));
    metrics.proposals_committed_total.set(gauge(core.status.commit_index().0));
    metrics.proposals_applied_total.set(gauge(core.reader.applied_index().0));
    metrics.db_file_size_bytes.set(gauge(core.backend.file_bytes()));
    metrics.db_total_size_bytes.set(gauge(core.backend.total_bytes()));
    metrics.db_total_size_in_use_bytes.set(gauge(core.backend.in_use_bytes()));
    metrics.database_damaged.set(i64::from(core.lifecycle.damage().is_some()));
    metrics.quota_backend_bytes.set(core.quota().reported());
    metrics.current_revision.set(core.reader.revision());
    core.archive.iter().for_each(|archive| archive.refresh_metrics(metrics));
    metrics.auth_revision.set(gauge(core.reader.auth().revision()));
    metrics.compact_revision.set(core.reader.compact_revision());
    let operations = core.reader.operations();
    metrics.put_total.set(gauge(operations.puts));
    metrics.total_put_size_bytes.set(gauge(operations.put_bytes));
    metrics.delete_total.set(gauge(operations.deletes));
    metrics.txn_total.set(gauge(operations.txns));
    metrics.range_total.set(gauge(operations.ranges + metrics.grpc.ranges()));
    metrics.compaction_keys_total.set(gauge(operations.removed_revisions));
    let statistics = core.reader.statistics();
    metrics.keys_total.set(i64::try_from(statistics.keys).unwrap_or(i64::MAX));
    let watch = core.publisher.statistics();
    metrics.watch_stream_total.set(watch.streams);
    metrics.watcher_total.set(watch.watchers);
    metrics.slow_watcher_total.set(watch.slow_watchers);
    metrics.pending_events_total.set(watch.pending_events);
    metrics.events_total.set(gauge(watch.events_total));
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
