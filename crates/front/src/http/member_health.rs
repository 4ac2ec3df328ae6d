//! Reads a member's state for the health and metrics pages.

use kvorum_api::etcdserverpb::AlarmType;
use kvorum_member::core::Core;
use kvorum_member::core::outages::ClientTreatment;
use kvorum_member::diagnosis::render_metrics;
use kvorum_telemetry::metrics::Metrics;

use super::pages::{HealthSource, Unhealthy};
use super::variables;
use crate::thread::linearize;

impl HealthSource for Core {
    fn has_leader(&self) -> bool {
        self.leader().is_some()
    }

    fn is_learner(&self) -> bool {
        self.status.is_learner()
    }

    fn unusable_files(&self) -> Option<String> {
        self.files.loss_text().or_else(|| self.lifecycle.damage_text().map(str::to_owned))
    }

    fn alarms(&self) -> Vec<&'static str> {
        self.reader.alarms().iter().map(|alarm| alarm_kind(alarm.alarm)).collect()
    }

    async fn linearizable_read(&self) -> Result<(), Unhealthy> {
        // Reads need no disk, so by themselves they say nothing about writes.
        if let Some(reason) = self.unusable_files().or_else(|| self.raft().stuck().map(|stuck| stuck.to_string())) {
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

    fn metrics_page(&self, metrics: &Metrics) -> String {
        render_metrics(self, metrics)
    }
}

/// The alarm's kind, as the health pages name it.
fn alarm_kind(alarm: i32) -> &'static str {
    let kind = AlarmType::try_from(alarm).ok().filter(|kind| *kind != AlarmType::None);
    kind.map_or("UNKNOWN", |kind| kind.as_str_name())
}
