//! Checks whether the member runs where its data belongs, before it serves and periodically afterwards, by the rules of
//! [`kvorum_cluster::foreign`]. For example, a data directory may have been copied from another member. If not, stops
//! the member, or makes it refuse clients.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::member::core::Core;
use crate::member::peer_bridge::PeerBridge;
use kvorum_base::ids::to_hex;
use kvorum_base::urls::Url;
use kvorum_cluster::foreign::{MemberView, Misplaced, ProbeResult};

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long a member waits for others to reach it before it serves, if its member list has it at another address. The
/// others try every 100 ms.
const REACHED_WAIT_MAX: Duration = Duration::from_secs(1);

/// How often the member checks for them meanwhile.
const REACHED_CHECK: Duration = Duration::from_millis(50);

pub struct MisplacedDataCheck {
    core: Arc<Core>,
    bridge: Arc<PeerBridge>,
    data_dir: PathBuf,
    configured_urls: Vec<String>,
}

impl MisplacedDataCheck {
    /// `peer_urls` are the peer URLs in the member's configuration.
    pub fn new<'a>(
        core: &Arc<Core>,
        bridge: &Arc<PeerBridge>,
        data_dir: &Path,
        peer_urls: impl Iterator<Item = &'a Url>,
    ) -> Self {
        let urls: BTreeSet<String> = peer_urls.map(ToString::to_string).collect();
        Self {
            core: Arc::clone(core),
            bridge: Arc::clone(bridge),
            data_dir: data_dir.to_owned(),
            configured_urls: urls.into_iter().collect(),
        }
    }

    /// Whether the cluster expects the member at this address, as far as this is known without waiting for other
    /// members.
    pub fn is_at_home(&self) -> bool {
        self.member_view().is_at_home()
    }

    /// Decides whether the member may serve. If the member list has it at another address, this first waits for other
    /// members to reach it.
    pub async fn wait_until_expected_here(&self) -> bool {
        let until = Instant::now() + REACHED_WAIT_MAX;
        while !self.is_at_home() {
            if Instant::now() >= until {
                // This also applies if the leader was lost meanwhile: once the member serves here, it serves until it
                // stops.
                return self.member_view().check_address().map_err(|misplaced| self.stop(&misplaced)).is_ok();
            }
            tokio::time::sleep(REACHED_CHECK).await;
        }
        true
    }

    /// Checks until the member stops. A problem must be found twice in a row, because the first time it may be
    /// temporary (for example while other members start).
    pub async fn watch(&self) {
        let mut warned = Vec::new();
        let mut is_suspected = false;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let member_view = self.member_view();
            let foreign = member_view.foreign();
            if foreign != warned {
                for (member, cluster_id) in &foreign {
                    tracing::warn!(
                        member_id = %to_hex(member.id),
                        member = %member,
                        cluster_id = %to_hex(*cluster_id),
                        "another cluster answers at a member's address: start that member with its own data directory, or remove it"
                    );
                }
                warned = foreign;
            }
            let lifecycle = &self.core.lifecycle;
            let judged = member_view.judge();
            match &judged {
                Err(misplaced) if is_suspected && misplaced.must_stop => return self.stop(misplaced),
                Err(misplaced) if is_suspected && !lifecycle.refuses_clients() => {
                    tracing::error!(error = %misplaced, "refusing clients until this member's cluster has a leader");
                    lifecycle.refuse_clients(true);
                }
                // That members of the other cluster fall silent does not make this one's data current.
                Ok(()) if member_view.has_leader && lifecycle.refuses_clients() => {
                    tracing::info!("this member's cluster has a leader; clients are no longer refused");
                    lifecycle.refuse_clients(false);
                }
                _ => {}
            }
            is_suspected = judged.is_err();
        }
    }

    fn stop(&self, misplaced: &Misplaced) {
        self.core.fail(misplaced.to_string());
    }

    fn member_view(&self) -> MemberView {
        let own_id = self.core.config.member_id;
        let membership = self.core.reader.members();
        let transport = self.bridge.transport();
        let contact = |id| transport.as_ref().map_or(ProbeResult::Silent, |transport| transport.contact(id));
        let others = membership.members.values().filter(|member| member.id != own_id && !member.is_learner);
        MemberView {
            data_dir: self.data_dir.clone(),
            cluster_id: self.core.config.cluster_id,
            own: membership.members.get(&own_id).cloned(),
            configured_urls: self.configured_urls.clone(),
            voters: others.map(|member| (member.clone(), contact(member.id))).collect(),
            has_served: self.core.lifecycle.is_ready(),
            has_leader: self.core.leader().is_some(),
            is_reached: transport.as_ref().is_some_and(|transport| transport.is_reached()),
            callers: transport.map(|transport| transport.foreign_callers()).unwrap_or_default(),
        }
    }
}
