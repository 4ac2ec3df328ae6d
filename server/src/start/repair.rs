//! Repairs a starting member whose data are damaged, missing or outdated. This module asks the other members, and
//! carries out the steps that [`kvorum_cluster::repair`] decides.
//!
//! A damaged database is rebuilt from the member's own log if that is complete, and [can be replayed](super::replay).
//! The member then keeps its id, and needs no other member. In every other case the member replaces itself.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use kvorum_api::{HistoryName, LogIndex, Position};
use kvorum_base::ids::to_hex;
use kvorum_base::repeats::RepeatLimit;
use kvorum_cluster::bootstrap::{self, BootstrapPlan};
use kvorum_cluster::repair::{self, Local, Note, Obstacle, Origin, Proposal, Remains, Stage, Step};
use kvorum_cluster::survey::{Standing, Survey};
use kvorum_cluster::verdict::{Flags, LATE_CALLS_TIME};
use kvorum_config::Config;
use kvorum_disk::directory::{MemberPaths, aside, log_id, pair};
use kvorum_disk::history::HistoryFile;
use kvorum_disk::{Inspected, LmdbBackend, RealFileSystem, wal};
use kvorum_node::RecoveredLog;
use kvorum_node::bootstrap::BOOTSTRAP_TERM;
use kvorum_node::restart::{read_position, saved_commit};
use kvorum_peer::questions::{self, HttpPeers};
use kvorum_peer::survey::{self, NotTaken};
use kvorum_peer::{Dialer, StartupDisk, StartupPort};
use kvorum_store::Restored;
use tokio::time::Instant;

use crate::member::repair::{Pauses, RepairFiles};
use crate::start::blocking::wait_for;
use crate::start::inquiry::{ANSWER_TIME_MAX, Network, URLS_MAX, while_serving};
use crate::start::{DataFault, StartError, last_error, replay, stored_log};

/// The stage of a repair that an earlier start has begun and not completed. Corrects an outdated note.
pub fn pending_stage(config: &Config) -> Result<Option<Stage>, StartError> {
    let files = RepairFiles::of(config);
    let Some(note) = files.note().map_err(StartError::of)? else { return Ok(None) };
    let Some(pending) = &note.pending else { return Ok(None) };

    let log = kvorum_disk::inspect(&files.places, LogIndex::MAX).ok();
    let stage = pending.stage_beside(log.map(|log| log.recovered.metadata.node_id));
    if stage != pending.stage {
        files.save(&note.at(stage)).map_err(StartError::of)?;
    }
    Ok(Some(stage))
}

/// When the member's last repair began, in seconds since 1970; 0 if none is recorded.
pub fn last_began(config: &Config) -> i64 {
    let note = RepairFiles::of(config).note().ok().flatten();
    note.and_then(|note| note.began_unix_seconds.try_into().ok()).unwrap_or(0)
}

/// Records that no repair is pending, because the member has a usable log.
pub fn finish(config: &Config) -> Result<(), StartError> {
    let files = RepairFiles::of(config);
    let pending = files.note().map_err(StartError::of)?.filter(|note| note.pending.is_some());
    pending.map_or(Ok(()), |note| files.save(&Note { pending: None, ..note })).map_err(StartError::of)
}

/// Whether the data directory has a database that an operator may have put there, or paired with the wrong log. A
/// repair would then undo a restore, or take another member's files.
pub fn may_be_operators_choice(config: &Config) -> bool {
    let places = config.member_paths();
    let has_database = LmdbBackend::exists(&places.backend()).unwrap_or(true) || places.database().exists();
    has_database && pair::is_unproven_pair(&places)
}

/// Moves a damaged database aside if the log can rebuild it. Returns whether it did.
pub fn discard_database(config: &Config, damage: &StartError) -> Result<bool, StartError> {
    let files = RepairFiles::of(config);
    // Reading the log takes long, and the names of its files tell whether its beginning was purged.
    if wal::first_index(&RealFileSystem, &files.places.wal).is_ok_and(|first| first > LogIndex(0)) {
        return Ok(false);
    }

    // Without a database, nothing but the files `log-id` shows that this is the database's log.
    let log = kvorum_disk::inspect(&files.places, LogIndex::MAX).ok().filter(|_| log_id::check(&files.places).is_ok());
    if log.is_none_or(|log| stored_log::judge(config, log, &Restored::default(), false).is_err()) {
        return Ok(false);
    }
    if !replay::can_rebuild(config) {
        tracing::warn!(
            record = %replay::path(config).display(),
            hint = "to accept that for the only member, move this record and the folders member/backend* away",
            "the damaged database is not rebuilt from the log: another version or other flags may have applied its \
             entries, so a replay could give other data"
        );
        return Ok(false);
    }

    let local = files.look(Remains::Files(Origin::default())).map_err(StartError::of)?;
    if let Err(reason) = repair::check_disk(&local, std::iter::empty()) {
        tracing::warn!(%reason, "the damaged database is not rebuilt from the log");
        return Ok(false);
    }

    let now = local.unix_seconds;
    aside::move_database(&RealFileSystem, &files.places, now).map_err(StartError::of)?;
    files.save(&Note { began_unix_seconds: now, pending: None, is_rebuild: true }).map_err(StartError::of)?;
    tracing::warn!(
        error_without_repair = %damage,
        path = %aside::folder(&files.flags.data_dir, now).display(),
        "repairing this member: moved its damaged database aside, and rebuilding it from the log"
    );
    Ok(true)
}

/// Replaces this member, up to the point at which the new member can create its log. Blocks for as long as the repair
/// must wait. `loss` says what is wrong with the data, and `is_empty` that the disk has no files of a member.
pub fn replace(
    config: &Config,
    network: &Network<'_>,
    loss: &StartError,
    is_empty: bool,
) -> Result<BootstrapPlan, StartError> {
    let files = RepairFiles::of(config);
    let remains = if is_empty { Remains::Nothing } else { Remains::Files(origin_of(&files.places, loss)) };
    let port = StartupPort::new(StartupDisk::Unusable);
    let urls = last_error::configured_others(config).iter().map(ToString::to_string).collect();
    let mut replacing = Replacing { network, port: &port, files, remains, urls, loss };

    let plan = while_serving(&port, network, async || replacing.run().await)??;
    network.wait_reason.set(None);

    let peers = HttpPeers(network.dialer.clone());
    wait_for(async || bootstrap::check_admission(&plan, &config.initial_cluster(), &peers).await)
        .map_err(|error| StartError::new("discovery failed", error))?
        .map_err(StartError::bootstrap)?;
    Ok(plan)
}

fn origin_of(places: &MemberPaths, loss: &StartError) -> Origin {
    let history = HistoryFile::new(Arc::new(RealFileSystem), &places.member).read().unwrap_or_default();
    let name = history.name.map(HistoryName);
    let inspected = kvorum_disk::inspect(places, LogIndex::MAX).ok();
    let owner = inspected.as_ref().map(|inspected| inspected.recovered.metadata);
    let log = inspected.map(|Inspected { recovered, snapshot, conf_state }| RecoveredLog {
        hard_state: recovered.hard_state,
        snapshot,
        conf_state,
        entries: recovered.entries,
    });

    // Verifying a database takes long, so one that is known to be damaged is not read again.
    let is_damaged = log.is_some() && loss.fault == Some(DataFault::Database);
    let database = if is_damaged { None } else { read_sound_database(places) };

    // The database and the history may know of later commits than the log, and the beginning of an unreadable log still
    // proves commits. etcd before 3.5 stored no term in its database.
    let applied = database.as_ref().map(|at| Position { index: at.consistent_index, term: at.consistent_term });
    let before_damage = if log.is_some() { None } else { wal::last_committed(&RealFileSystem, &places.wal) };
    let salvaged = applied.into_iter().chain(saved_commit(&history)).chain(before_damage);
    let salvaged = salvaged.filter(|at| at.term > BOOTSTRAP_TERM).max_by_key(|at| at.index);
    let positions = salvaged.into_iter().chain(log.as_ref().map(RecoveredLog::committed_position));
    let committed = positions.max_by_key(|position| position.index).unwrap_or_default();

    // A member that has founded its cluster again on an empty disk has no data of any history.
    let ends_in_bootstrap =
        log.as_ref().is_some_and(|log| log.last_position().term <= BOOTSTRAP_TERM) && salvaged.is_none();
    let is_blank = name == Some(HistoryName::ORIGINAL) && ends_in_bootstrap && history.terms.is_empty();

    let standing = Standing::of_history(owner.map(|owner| owner.node_id).unwrap_or_default(), &history);
    Origin {
        owner: owner.map(|owner| (owner.cluster_id, owner.node_id)),
        members: database.iter().flat_map(|database| database.membership.members.keys()).copied().collect(),
        history: name.filter(|_| !is_blank),
        standing: (!is_blank).then_some(Standing { committed, ..standing }),
    }
}

fn read_sound_database(places: &MemberPaths) -> Option<Restored> {
    let database = LmdbBackend::examine(&places.backend(), &mut |_| {}).ok()?.read_only().ok()??;
    read_position(&database).ok()
}

struct Replacing<'a> {
    network: &'a Network<'a>,
    port: &'a StartupPort,
    files: RepairFiles,
    remains: Remains,
    /// The peer URLs at which other members may answer.
    urls: BTreeSet<String>,
    loss: &'a StartError,
}

impl Replacing<'_> {
    async fn run(&mut self) -> Result<BootstrapPlan, StartError> {
        let began = Instant::now();
        let lines = RepeatLimit::per_minute(2);
        let mut pauses = Pauses::default();
        loop {
            let local = self.files.look(self.remains.clone()).map_err(StartError::of)?;
            let survey = self.ask(local.note.as_ref()).await;
            let local = Local { reached_as: self.port.addressees(), ..local };

            let obstacle = match repair::next_step(&local, &survey) {
                Step::Save(note) => {
                    self.save(&note)?;
                    pauses = Pauses::default();
                    continue;
                }
                Step::MoveAside(note) => {
                    self.move_aside(&note)?;
                    continue;
                }
                Step::Join { member_id, cluster } => {
                    let (cluster_id, members) = (cluster.cluster_id, cluster.members);
                    return Ok(BootstrapPlan::Join { cluster_id, member_id, remotes: members.clone(), members });
                }
                Step::StayOut(obstacle) => return Err(self.give_up(&obstacle)),
                Step::Propose(proposal) => self.propose(&proposal, local.note.as_ref()).await?,
                // Nobody is named or calls, so this member may be the only one. A supervisor's next start asks again.
                Step::Wait(_) if self.urls.is_empty() && began.elapsed() > LATE_CALLS_TIME => {
                    return Err(StartError::of(self.loss));
                }
                Step::Wait(obstacle) => Some(obstacle.to_string()),
            };

            // The first rounds only find the other members, so their obstacles are not worth a line in the log.
            let reason = obstacle.map(|obstacle| {
                format!("the repair waits: {obstacle}. Without a repair, the start would fail with: {}", self.loss)
            });
            if let Some(reason) = reason.as_ref().filter(|_| began.elapsed() > LATE_CALLS_TIME) {
                lines.report(|_| tracing::warn!(for_why = false, reason, "this member waits, and serves nothing"));
            }
            self.network.wait_reason.set(reason.or_else(|| Some("this member is replacing itself".to_owned())));
            pauses.sleep().await;
        }
    }

    /// Asks all members that the flags, the note, earlier answers or connections to the peer port have revealed.
    async fn ask(&mut self, note: Option<&Note>) -> Survey {
        let callers = self.port.evidence(std::time::Duration::ZERO).strangers;
        self.learn(callers.iter().flat_map(|caller| caller.peer_urls.split(',')));
        let pending = note.and_then(|note| note.pending.as_ref());
        self.learn(pending.iter().flat_map(|pending| &pending.other_urls).map(String::as_str));

        let survey = survey::ask(self.network.dialer, &self.urls).await;
        self.learn(survey.listed_urls().map(String::as_str));
        call_own_addresses(self.network.dialer, &self.files.flags, &survey).await;
        survey
    }

    fn learn<'u>(&mut self, urls: impl Iterator<Item = &'u str>) {
        for url in urls.filter(|url| !url.is_empty()) {
            if self.urls.len() < URLS_MAX {
                self.urls.insert(url.to_owned());
            }
        }
    }

    fn save(&self, note: &Note) -> Result<(), StartError> {
        self.files.save(note).map_err(StartError::of)?;
        if let Some(replacement) = note.pending.as_ref().filter(|pending| pending.stage == Stage::Removing) {
            tracing::warn!(
                error_without_repair = %self.loss,
                old_member_id = %to_hex(replacement.old_id),
                new_member_id = %to_hex(replacement.new_id),
                "repairing this member: it replaces itself, and gets the data from the other members"
            );
        }
        Ok(())
    }

    fn move_aside(&mut self, note: &Note) -> Result<(), StartError> {
        aside::move_member(&RealFileSystem, &self.files.places, note.began_unix_seconds).map_err(StartError::of)?;
        self.remains = Remains::Nothing;
        self.save(note)
    }

    /// Returns why the proposal was not taken, if that may pass.
    async fn propose(&self, proposal: &Proposal, note: Option<&Note>) -> Result<Option<String>, StartError> {
        let is_addition = note.and_then(|note| note.pending.as_ref()).is_some_and(|at| at.stage == Stage::Joining);
        match survey::propose(self.network.dialer, proposal).await {
            // An operator has removed the new member.
            Err(NotTaken::Removed) if is_addition => Err(self.give_up(&Obstacle::NotListed)),
            Ok(()) | Err(NotTaken::Removed) => Ok(None),
            Err(error) => Ok(Some(error.to_string())),
        }
    }

    fn give_up(&self, obstacle: &Obstacle) -> StartError {
        StartError::of(format_args!("{}. --auto-repair cannot help: {obstacle}", self.loss))
    }
}

/// Connects to the peer URLs that the member lists have for this member. If a URL leads to this process, the peer port
/// records that.
async fn call_own_addresses(dialer: &Dialer, flags: &Flags, survey: &Survey) {
    let mut addresses = BTreeSet::new();
    for cluster in survey.0.values().map(|witness| &witness.cluster) {
        for own in cluster.members.iter().filter(|member| flags.has_url_of(member)) {
            addresses.extend(own.peer_urls.iter().map(|url| (url, cluster.cluster_id, own.id)));
        }
    }
    let call = |(url, cluster_id, id): (&String, _, _)| {
        let url = url.clone();
        async move { questions::call_as_member(dialer, &url, cluster_id, id, ANSWER_TIME_MAX).await }
    };
    join_all(addresses.into_iter().map(call)).await;
}
