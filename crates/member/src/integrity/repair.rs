//! A running member's part in a repair, and the files from which any repair starts. The rules are in
//! [`kvorum_cluster::repair`].
//!
//! Only a start repairs a member (`kvorum_start`), because it verifies all files again. A running member only asks
//! for such a start when its database is damaged, and asks for its promotion when a repair has added it as a learner.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use kvorum_api::kvorumpb::Repair;
use kvorum_base::repeats::RepeatLimit;
use kvorum_cluster::PeerMembers;
use kvorum_cluster::repair::{self, Local, Remains, Room};
use kvorum_cluster::successor::{has_joined, promotes_itself};
use kvorum_cluster::survey::Survey;
use kvorum_cluster::verdict::Flags;
use kvorum_config::Config;
use kvorum_config::machine::nearest_existing;
use kvorum_disk::directory::{MemberPaths, aside};
use kvorum_disk::file::available_bytes;
use kvorum_disk::{DiskError, LmdbBackend, MemberFiles};
use kvorum_peer::{Dialer, PeerTransport, survey};
pub use kvorum_start::machine::{Pauses, ROUND_INTERVAL};
use kvorum_start::notes;
use kvorum_store::{Member, Membership};

use crate::core::Core;
use crate::core::outages::Outage;

const AWAITS_PROMOTION_TEXT: &str = "this new or repaired member waits for its promotion to a voter";

/// What a running member needs to find out whether a start could repair it.
#[derive(Clone)]
pub struct RepairFiles {
    flags: Flags,
    files: MemberFiles,
    learners_max: usize,
}

impl RepairFiles {
    pub fn of(config: &Config) -> Self {
        let learners_max = usize::try_from(config.cluster.max_learners).unwrap_or(0);
        Self { flags: config.verdict_flags(), files: MemberFiles::real(config.member_paths()), learners_max }
    }

    /// When the member's last repair began, in seconds since 1970; 0 if none is recorded.
    pub fn last_began(&self) -> i64 {
        let note = notes::repair(&self.files).ok().flatten();
        note.and_then(|note| note.began_unix_seconds.try_into().ok()).unwrap_or(0)
    }

    /// What the disk says about a repair right now. An operator may make room or delete the note at any time.
    fn look(&self, remains: Remains) -> Result<Local, DiskError> {
        Ok(Local {
            flags: self.flags.clone(),
            remains,
            note: notes::repair(&self.files)?,
            unix_seconds: unix_seconds(),
            learners_max: self.learners_max,
            room: room_in(&self.files.places),
            reached_as: BTreeSet::new(),
        })
    }
}

pub fn room_in(places: &MemberPaths) -> Room {
    let database = LmdbBackend::find_live(&places.backend()).ok().flatten();
    Room {
        free_bytes: available_bytes(nearest_existing(&places.member)).ok(),
        log_free_bytes: available_bytes(nearest_existing(&places.wal)).ok(),
        database_bytes: database.and_then(|live| live.file.metadata().ok()).map_or(0, |file| file.len()),
        unmovable: aside::find_unmovable(places),
    }
}

pub fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Once the member has withdrawn, and the others can do without its vote, asks for a restart. Does nothing without
/// `--auto-repair`.
pub async fn restart_when_damaged(core: &Core, dialer: &Dialer, files: &RepairFiles) {
    if !core.config.cluster.auto_repair {
        return;
    }
    core.lifecycle.outages.until_begun(|outage| outage == Outage::DamagedDatabase).await;

    let lines = RepeatLimit::per_minute(1);
    while let Err(reason) = check_stop(core, dialer, files).await {
        let hint = "a restart rebuilds the database without other members, but only if the log is complete";
        lines.report(|_| tracing::warn!(%reason, hint, "the repair of this member waits"));
        tokio::time::sleep(4 * ROUND_INTERVAL).await;
    }
    core.lifecycle.ask_for_restart();
}

async fn check_stop(core: &Core, dialer: &Dialer, files: &RepairFiles) -> anyhow::Result<()> {
    let (cluster, survey) = ask_others(core, dialer).await;
    let member_id = core.config.member_id;
    let remains = Remains::of(cluster.cluster_id, member_id);
    let files = files.clone();
    let local = tokio::task::spawn_blocking(move || files.look(remains)).await??;
    Ok(repair::check_stop(&local, member_id, &cluster, &survey)?)
}

/// Whether this member has joined, or a repair has added it in the place of a voter, and it does not vote yet.
pub fn awaits_promotion(core: &Core) -> bool {
    let own = core.config.member_id;
    // The cached flag decides what clients get, and is updated a moment after the member list.
    promotes_itself(own) && (core.status.is_learner() || core.reader.members().voters().all(|voter| voter.id != own))
}

/// The learners that repairs have added in the place of voters, for `kvorumctl why`.
pub fn repairing_members(members: &Membership) -> Vec<u64> {
    let is_repairing = |member: &&Member| member.is_learner && promotes_itself(member.id) && !has_joined(member.id);
    let repairing = members.members.values().filter(is_repairing);
    repairing.map(|member| member.id.0).collect()
}

/// The member's last repair, for `kvorumctl why`.
pub fn last(core: &Core) -> Option<Repair> {
    let recorded = u64::try_from(core.metrics.last_repair_time_seconds.value()).ok().filter(|began| *began > 0);
    let began = recorded.or(core.records.outlook.rejoined_unix_seconds.get().copied())?;
    let age_milliseconds = unix_seconds().saturating_sub(began).saturating_mul(1_000);
    Some(Repair { age_milliseconds, awaits_promotion: awaits_promotion(core) })
}

/// If a join or a repair has added this member as a learner, proposes its promotion once it has caught up, until it
/// votes.
pub async fn become_voter(core: &Core, dialer: &Dialer) {
    if !awaits_promotion(core) {
        return;
    }

    let is_repair = !has_joined(core.config.member_id);
    if is_repair {
        core.records.outlook.rejoined_unix_seconds.get_or_init(unix_seconds);
    }
    let lines = RepeatLimit::per_minute(1);
    let mut pauses = Pauses::default();
    while awaits_promotion(core) {
        // After a linearizable read, this member has applied everything that was committed a moment ago.
        let is_fit = core.linearize().await.is_ok() && core.lifecycle.damage().is_none();
        if is_fit
            && awaits_promotion(core)
            && let Err(reason) = propose_promotion(core, dialer).await
        {
            lines.report(|_| tracing::warn!(%reason, "{AWAITS_PROMOTION_TEXT}"));
        }
        tokio::time::sleep(pauses.take()).await;
    }
    kvorum_telemetry::log::withdraw_warning(AWAITS_PROMOTION_TEXT);
    if is_repair {
        tracing::info!("the repair of this member is complete; it votes again");
    } else {
        tracing::info!("this member has joined its cluster, and votes");
    }
}

async fn propose_promotion(core: &Core, dialer: &Dialer) -> anyhow::Result<()> {
    let (cluster, survey) = ask_others(core, dialer).await;
    let proposal = repair::promotion(cluster.cluster_id, core.config.member_id, &survey)?;
    Ok(survey::propose(dialer, &proposal).await?)
}

/// Asks whether this member was removed by a repair of its own, so that its disk is a copy from before that repair.
/// Returns the member that has its place now. Blocks until the others have answered.
pub fn find_successor(core: &Core, transport: &PeerTransport, flags: &Flags) -> Option<Member> {
    let (cluster, survey) = ask_all(core, transport)?;
    repair::find_successor(cluster.cluster_id, core.config.member_id, flags, &survey).cloned()
}

/// Returns this member's own list, and the answers of the members that it or the others list. Blocks until they have
/// answered.
pub fn ask_all(core: &Core, transport: &PeerTransport) -> Option<(PeerMembers, Survey)> {
    let dialer = transport.dialer();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let (cluster, mut survey) = runtime.block_on(ask_others(core, dialer));

    // All other members may have joined or moved after this member's disk was copied, so ask those that connect to the
    // peer port. Anybody can connect, so they are asked only if no known member has a quorum.
    if survey.current_list(cluster.cluster_id).is_none() {
        survey.0.extend(runtime.block_on(survey::ask(dialer, &transport.caller_urls())).0);
    }

    let is_unknown = |url: &&String| cluster.members.iter().all(|member| !member.peer_urls.contains(url));
    let unknown = survey.listed_urls().filter(is_unknown).cloned().collect();
    survey.0.extend(runtime.block_on(survey::ask(dialer, &unknown)).0);
    Some((cluster, survey))
}

/// Returns this member's own list, and the answers of the other members in it.
pub async fn ask_others(core: &Core, dialer: &Dialer) -> (PeerMembers, Survey) {
    let members: Vec<_> = core.reader.members().members.values().cloned().collect();
    let others = members.iter().filter(|member| member.id != core.config.member_id);
    let survey = survey::ask(dialer, &others.flat_map(|member| member.peer_urls.clone()).collect()).await;
    let history = core.history_name();
    (PeerMembers { cluster_id: core.config.cluster_id, members, history, ..PeerMembers::default() }, survey)
}
