//! A running member's part in `kvorumutl recover`: it takes the census, and restarts when the operator has confirmed.
//! The start carries the order out (`kvorum_start`). Afterwards, the member ends the alarms of the lost members.

use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, InternalRaftRequest};
use kvorum_api::{EtcdError, MemberId};
use kvorum_base::ids::to_hex;
use kvorum_cluster::lost_majority::{Census, Veto};
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::{Marker, MemberFiles};
use kvorum_peer::{Dialer, PeerAnswers as _, questions};
use kvorum_start::recover_request::RecoverRequest;
use tokio::task::spawn_blocking;

use crate::core::{Core, CoreConfig};
use crate::integrity::repair;
use crate::replication::PeerBridge;

/// Wakes [`serve_requests`] if `kvorumutl recover` has written its request file. May wait for the disk.
pub fn look_for_request(core: &Core) {
    // Reading the request would briefly take the tool's lock, and so make an abandoned order look alive.
    if files_of(&core.config).path(Marker::RecoverRequest).exists() {
        core.files.recover_requested.notify_one();
    }
}

fn files_of(config: &CoreConfig) -> MemberFiles {
    MemberFiles::real(MemberPaths::new(&config.data_dir, None))
}

/// Serves the tool's requests until the member restarts or stops.
pub async fn serve_requests(core: &Core, dialer: &Dialer, bridge: &PeerBridge) {
    let files = files_of(&core.config);
    loop {
        core.files.recover_requested.notified().await;
        let to_read = files.clone();
        let Ok(Some(request)) = spawn_blocking(move || RecoverRequest::read(&to_read)).await else { continue };

        let census = match request.order {
            _ if request.is_abandoned => Census::default(),
            Some(_) if has_quorum(core).await => Veto::Quorum.into(),
            Some(_) => return core.lifecycle.ask_for_restart(),
            None => take_census(core, dialer, bridge).await,
        };
        let to_write = files.clone();
        if let Ok(Err(error)) = spawn_blocking(move || request.reply(&to_write, census)).await {
            return tracing::warn!(%error, "ignoring `kvorumutl recover` until the next start");
        }
    }
}

async fn take_census(core: &Core, dialer: &Dialer, bridge: &PeerBridge) -> Census {
    let (cluster, survey) = repair::ask_others(core, dialer).await;
    let urls = cluster.members.iter().flat_map(|member| &member.peer_urls).map(String::as_str);
    let lists = questions::ask_for_evidence(dialer, urls, dialer.answer_time_max()).await;

    let mut census = Census::take(&bridge.standing(), &cluster, &survey, &lists);
    if has_quorum(core).await {
        census.veto = Some(Veto::Quorum);
    }
    census
}

/// Disarms the CORRUPT alarms of the members that a recovery has just given up. Their data are gone with them, and
/// their alarms would block all writes. An alarm about the survivor, or about the whole cluster, stays.
pub async fn disarm_alarms_of_lost_members(core: &Core) {
    while try_to_disarm(core).await.is_err() {
        tokio::time::sleep(repair::ROUND_INTERVAL).await;
    }
}

async fn try_to_disarm(core: &Core) -> Result<(), EtcdError> {
    core.linearize().await?;
    for AlarmMember { member_id, alarm } in core.reader.alarms() {
        if alarm == AlarmType::Corrupt as i32 && core.reader.members().removed.contains(&MemberId(member_id)) {
            let alarm = Some(AlarmRequest { action: AlarmAction::Deactivate as i32, member_id, alarm });
            core.propose(InternalRaftRequest { alarm, ..InternalRaftRequest::default() }).await?;
            tracing::info!(from = to_hex(member_id), "disarmed the CORRUPT alarm of a removed member");
        }
    }
    Ok(())
}

/// Knowing a leader is no proof, because a learner never forgets its leader.
async fn has_quorum(core: &Core) -> bool {
    core.leader().is_some() && core.linearize().await.is_ok()
}
