//! Decides how a member whose data are damaged, missing or outdated replaces itself (`--auto-repair`). [`next_step`]
//! is a pure function of the member's own state and of the other members' answers. The server and the simulator carry
//! its steps out.
//!
//! The member returns under a new id, because it has forgotten votes that it cast under the old one. It
//!
//! 1. saves a [`RepairNote`] with both ids, from which it continues after a crash;
//! 2. proposes the removal of its old id;
//! 3. moves its files aside, once a linearizable read shows that the removal is committed;
//! 4. proposes its new id as a learner, and joins;
//! 5. proposes its own promotion when it has caught up ([`promotion`]).
//!
//! Each proposal names one of the two ids, and ids are never reused. So a repeated or late proposal changes nothing.
//! The proposals are ordinary raft messages, which etcd accepts too, and which need no user's password.
//!
//! If the disk fails again between steps 2 and 4 and loses the note, the member cannot tell its own removal from an
//! operator's. It exits, and must be added by hand. With a separate `--wal-dir`, a copy of one disk from before the
//! last replacement looks like another member's, unless the other disk still has that replacement's old files.
//!
//! Members that run etcd report neither the size of their database nor who is connected to them. Among such peers only,
//! an empty disk is not checked for room, and a second process with the old id goes unnoticed.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;

use kvorum_api::{HistoryName, LogIndex, MemberId, raftpb};
use kvorum_base::units::size;
use kvorum_store::Member;
use prost::Message as _;
use serde::{Deserialize, Serialize};

use crate::PeerMembers;
use crate::reconfiguration::{
    self, healthy_voters_for_join, healthy_voters_for_promotion, healthy_voters_for_removal, majority,
};
use crate::start_mark::has_published;
use crate::successor::{has_joined, is_seat_of, is_successor, successor_id};
use crate::survey::{Standing, Survey, Witness};
use crate::verdict::Flags;

/// The least time between two repairs of a member. A disk that fails again so soon needs an operator.
const PAUSE_SECONDS: u64 = 24 * 3600;

/// The room that a new member needs besides its database, for the first files of its log.
const SPARE_BYTES: u64 = 16 << 20;

/// A member's record of its last repair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairNote {
    pub began_unix_seconds: u64,
    /// `None` once the member has a log again.
    pub pending: Option<Replacement>,
    /// The repair has only rebuilt the database from the log.
    #[serde(default)]
    pub is_rebuild: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub stage: Stage,
    pub cluster_id: u64,
    /// The number in the name of the cluster's history, if a member has told it.
    pub history: Option<u64>,
    /// The other voters at the beginning of the repair.
    pub other_voters: BTreeSet<MemberId>,
    pub old_id: MemberId,
    pub new_id: MemberId,
    /// The peer URLs of the old and of the new member.
    pub peer_urls: Vec<String>,
    /// Where to ask the other members. They stop calling this member once it is removed.
    pub other_urls: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    Removing,
    /// The removal is committed, and some of the old files may have been moved.
    Moving,
    /// All old files were moved, so any file at their paths belongs to the new member.
    Joining,
}

/// What the member that needs a repair knows about itself.
#[derive(Clone, Debug)]
pub struct Local {
    pub flags: Flags,
    pub remains: Remains,
    pub note: Option<RepairNote>,
    pub unix_seconds: u64,
    pub learners_max: usize,
    pub room: Room,
    /// The cluster ids and member ids to which requests at this process's peer port were addressed.
    pub reached_as: BTreeSet<(u64, MemberId)>,
}

/// What is left on the member's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remains {
    Nothing,
    Files(FileIdentity),
}

/// What the files that are still readable say about whose they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileIdentity {
    /// The cluster id and the member id in the log.
    pub owner: Option<(u64, MemberId)>,
    /// The members in the database; empty if it has none, or cannot be read.
    pub members: BTreeSet<MemberId>,
    pub history: Option<HistoryName>,
    /// The last committed entry that any of the files proves, and the record of the history.
    pub standing: Option<Standing>,
}

impl FileIdentity {
    /// Fails if these files may be the only copy of a committed entry. A forced new cluster has given up all entries
    /// after its fork, so only writes of clients count beside it.
    fn check_not_newer(&self, cluster: &PeerMembers, survey: &Survey) -> Result<(), Obstacle> {
        let is_newer = match cluster.fork_from(self.history) {
            Some(fork) => self.standing.as_ref().is_some_and(|own| own.has_writes_beyond(self.history, fork)),
            None => survey.current_standings(cluster.cluster_id).any(|other| self.is_newer_than(other)),
        };
        if is_newer { Err(Obstacle::NewerData) } else { Ok(()) }
    }

    /// Whether these files have a committed entry that `other` lacks. `other` must have just completed a linearizable
    /// read, so that it has every committed entry of its cluster.
    fn is_newer_than(&self, other: &Standing) -> bool {
        let Some(own) = &self.standing else { return false };
        // A crash may have lost the record of where the last term began, so compare the end of the log too. A member
        // that is stopping reports no log.
        let ends_earlier = other.last.term < own.committed.term || other.last.index < own.committed.index;
        (ends_earlier && other.last.index > LogIndex(0)) || other.lacks_entry_of(own)
    }
}

impl Remains {
    /// Files of which only the owner of the log is known.
    pub fn of(cluster_id: u64, member_id: MemberId) -> Self {
        Self::Files(FileIdentity { owner: Some((cluster_id, member_id)), ..FileIdentity::default() })
    }
}

/// Whether the disk can hold a new database beside the old files.
#[derive(Clone, Debug, Default)]
pub struct Room {
    /// `None` if the system does not tell.
    pub free_bytes: Option<u64>,
    /// The same for the disk of the write-ahead log.
    pub log_free_bytes: Option<u64>,
    /// The size of the old database, as an estimate for the new one.
    pub database_bytes: u64,
    /// A link or mount point among the member's folders.
    pub unmovable: Option<PathBuf>,
}

/// What a member does next in its repair.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Ask the other members again.
    Wait(Obstacle),
    /// Stop, and leave the files as they are.
    StayOut(Obstacle),
    /// Durably save this note.
    Save(RepairNote),
    Propose(Proposal),
    /// Move the old files aside, and then durably save this note.
    MoveAside(RepairNote),
    /// Create a log as `member_id`, and start raft.
    Join {
        member_id: MemberId,
        cluster: PeerMembers,
    },
}

/// A membership change, to be sent to a healthy voter.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    pub cluster_id: u64,
    pub recipient: Member,
    pub change: raftpb::ConfChange,
}

/// Why a repair does not go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("no other member answers that has a working quorum")]
    NoQuorum,
    #[error(
        "the quorum needs {needed} healthy voters besides this member, and has {healthy}{}",
        .unfit.iter().map(|voter| format!(". {voter} is down, damaged or has not caught up")).collect::<String>()
    )]
    TooFewVoters { needed: usize, healthy: usize, unfit: Vec<Member> },
    #[error(
        "the cluster has no member with this --name at these peer URLs. If its list has other URLs for this member, \
         correct them or the flags. If this member was removed, add it with `kvorumctl member add`"
    )]
    NotListed,
    #[error("several running clusters have a member at these peer URLs; remove it from all but one")]
    SeveralClusters,
    #[error("the files are not those of {0}, which the cluster expects here. Wrong --data-dir or --wal-dir?")]
    FilesOfOtherMember(Member),
    #[error("the files come from another restore than the cluster's data, and may be the only copy of their writes")]
    OtherHistory,
    #[error("the files have committed entries that the other members lack, and may be the only copy of these writes")]
    NewerData,
    #[error(
        "the cluster was restored or forced anew after this repair began. To give the repair up, delete the file \
         `repair` in the data directory (`kvorumutl discard repair --data-dir DIR`)"
    )]
    ClusterHasChanged,
    #[error("{0} is still connected to other members, so it may be running elsewhere")]
    RunsElsewhere(Member),
    #[error("the peer URL of {0} does not lead to this process")]
    NotReached(Member),
    #[error("the cluster takes no further learner; promote or remove {0} first")]
    TooManyLearners(Member),
    #[error(
        "this member was repaired less than a day ago, so its disk may be failing. To repair it again now, delete the \
         file `repair` in its data directory (`kvorumutl discard repair --data-dir DIR`)"
    )]
    TooSoon,
    #[error("the repair keeps the old files, and needs {} on the disk, which has {}", size(*.needed), size(*.free))]
    NoRoom { needed: u64, free: u64 },
    #[error("{0} is a link or a mount point, and cannot be moved aside")]
    Unmovable(PathBuf),
}

impl Proposal {
    /// The raft message that carries the change. It names the member that is changed as its sender, so a peer refuses
    /// it once that id is removed.
    pub fn to_message(&self) -> raftpb::Message {
        let entry = raftpb::Entry {
            r#type: Some(raftpb::EntryType::EntryConfChange.into()),
            data: Some(self.change.encode_to_vec().into()),
            ..raftpb::Entry::default()
        };
        raftpb::Message {
            r#type: Some(raftpb::MessageType::MsgProp.into()),
            from: self.change.node_id,
            to: Some(self.recipient.id.0),
            entries: vec![entry],
            ..raftpb::Message::default()
        }
    }
}

impl Replacement {
    /// The stage of the repair on a disk whose log belongs to `log_owner`. A log of the new member proves that the old
    /// files were moved, even if the disk has lost the note's last update.
    pub fn stage_beside(&self, log_owner: Option<MemberId>) -> Stage {
        if log_owner == Some(self.new_id) { Stage::Joining } else { self.stage }
    }
}

impl RepairNote {
    pub fn at(&self, stage: Stage) -> Self {
        Self { pending: self.pending.clone().map(|pending| Replacement { stage, ..pending }), ..*self }
    }
}

pub fn next_step(local: &Local, survey: &Survey) -> Step {
    let pending = local.note.as_ref().and_then(|note| Some((note, note.pending.as_ref()?)));
    let step = match pending {
        None => begin(local, survey),
        Some((note, replacement)) => match replacement.stage {
            Stage::Removing => remove(local, note, replacement, survey),
            Stage::Moving => Ok(Step::MoveAside(note.at(Stage::Joining))),
            // The new member has run, and has lost its data too. Its repair is another one.
            Stage::Joining if local.remains != Remains::Nothing => {
                Ok(Step::Save(RepairNote { pending: None, ..*note }))
            }
            Stage::Joining => join(local, replacement, survey),
        },
    };

    let joins = matches!(step, Ok(Step::Join { .. }));
    assert!(!joins || local.remains == Remains::Nothing, "a member joins only after its old files were moved aside");
    if let Ok(Step::Propose(Proposal { change, .. })) = &step {
        let subject = change.node_id.map(MemberId);
        let is_removal = change.r#type() == raftpb::ConfChangeType::ConfChangeRemoveNode;
        let noted = pending.map(|(_, ids)| if is_removal { ids.old_id } else { ids.new_id });
        assert_eq!(subject, noted, "a repair removes only the old id of its saved note, and adds only the new one");
    }

    step.unwrap_or_else(|obstacle| match obstacle {
        Obstacle::NotListed
        | Obstacle::FilesOfOtherMember(_)
        | Obstacle::OtherHistory
        | Obstacle::NewerData
        | Obstacle::Unmovable(_) => Step::StayOut(obstacle),
        _ => Step::Wait(obstacle),
    })
}

/// Checks everything that could stop the repair later, because the old member cannot come back once it is removed.
fn begin(local: &Local, survey: &Survey) -> Result<Step, Obstacle> {
    let (cluster, listed) = find_own_entry(&local.flags, survey)?;
    if !local.reached_as.contains(&(cluster.cluster_id, listed.id)) {
        return Err(Obstacle::NotReached(listed.clone()));
    }

    let replaced = match &local.remains {
        // With an empty disk, only a learner that has never run keeps its id. A voter gets a new id, because it may
        // have acknowledged writes before the cluster recorded its first start.
        Remains::Nothing if listed.is_learner && !survey.has_run(cluster.cluster_id, listed.id) => {
            return join_as(cluster, listed, survey);
        }
        Remains::Nothing => listed.id,
        Remains::Files(origin) => {
            let replaced = replaced_id(origin, cluster, listed)?;
            origin.check_not_newer(cluster, survey)?;
            replaced
        }
    };
    let (old_id, new_id) = if replaced == listed.id {
        check_removal(cluster, listed, survey)?;
        check_learners(local, cluster, listed.id)?;
        (listed.id, successor_id(listed))
    } else {
        (replaced, listed.id)
    };

    // If the files are readable after a rebuild, the log has turned out to be an older copy. That is the same incident.
    let is_readable =
        matches!(&local.remains, Remains::Files(origin) if origin.owner.is_some() && !origin.members.is_empty());
    let rebuild = local.note.as_ref().filter(|note| note.is_rebuild && is_readable);
    if rebuild.is_none() {
        check_pause(local)?;
    }
    check_room(local, survey.of_cluster(cluster.cluster_id))?;

    let others = cluster.members.iter().filter(|member| member.id != listed.id);
    let replacement = Replacement {
        stage: Stage::Removing,
        cluster_id: cluster.cluster_id,
        history: cluster.history.map(|name| name.0),
        other_voters: cluster.voters().map(|voter| voter.id).filter(|id| *id != listed.id).collect(),
        old_id,
        new_id,
        peer_urls: listed.peer_urls.clone(),
        other_urls: others.flat_map(|member| member.peer_urls.clone()).collect(),
    };
    // Old files go to the folder `before-repair-<time>`. A rebuild in the same second has already used that name.
    let is_name_taken = rebuild.is_some_and(|rebuild| rebuild.began_unix_seconds == local.unix_seconds);
    let began_unix_seconds = local.unix_seconds + u64::from(is_name_taken);
    Ok(Step::Save(RepairNote { began_unix_seconds, pending: Some(replacement), is_rebuild: false }))
}

/// The id that must be out of the cluster before these files are moved. That is the id of `listed`, the entry at this
/// member's address, unless an operator has replaced the files' owner by `listed` already.
fn replaced_id(origin: &FileIdentity, cluster: &PeerMembers, listed: &Member) -> Result<MemberId, Obstacle> {
    if origin.history.zip(cluster.history).is_some_and(|(own, its)| own != its) {
        // Only a seat that `kvorumutl recover` has kept for the owner of the files leads into another history.
        let owner = match origin.owner {
            Some((cluster_id, owner)) => (cluster_id == cluster.cluster_id).then_some(owner),
            None => origin.members.iter().copied().find(|id| is_seat_of(listed, *id)),
        };
        return owner.filter(|owner| is_seat_of(listed, *owner)).ok_or(Obstacle::OtherHistory);
    }

    let is_listed = |id: &MemberId| cluster.member(*id).is_some();
    match origin.owner {
        None if origin.members.is_empty() || origin.members.iter().any(is_listed) => Ok(listed.id),
        Some((cluster_id, owner)) if cluster_id == cluster.cluster_id => {
            if owner == listed.id || is_successor(listed, owner) {
                Ok(listed.id)
            } else if !is_listed(&owner) && !has_published(listed) {
                Ok(owner)
            } else {
                Err(Obstacle::FilesOfOtherMember(listed.clone()))
            }
        }
        _ => Err(Obstacle::FilesOfOtherMember(listed.clone())),
    }
}

/// The current member list of the cluster in which the replacement has begun.
fn list_for<'a>(replacement: &Replacement, survey: &'a Survey) -> Result<&'a PeerMembers, Obstacle> {
    let is_running = survey.0.values().any(|witness| witness.is_current);
    let missing = if is_running { Obstacle::ClusterHasChanged } else { Obstacle::NoQuorum };
    let cluster = survey.current_list(replacement.cluster_id).ok_or(missing)?;

    // etcd does not name its history. But a forced cluster keeps only one of the former voters.
    let remaining = cluster.voters().filter(|voter| replacement.other_voters.contains(&voter.id)).count();
    let has_changed = match cluster.history.zip(replacement.history) {
        Some((now, then)) => now.0 != then,
        None => remaining < replacement.other_voters.len().min(2),
    };
    let has_seat = cluster.members.iter().any(|member| is_seat_of(member, replacement.old_id));
    if has_changed && !has_seat { Err(Obstacle::ClusterHasChanged) } else { Ok(cluster) }
}

fn remove(local: &Local, note: &RepairNote, replacement: &Replacement, survey: &Survey) -> Result<Step, Obstacle> {
    let cluster = list_for(replacement, survey)?;
    let Some(old) = cluster.member(replacement.old_id) else {
        return Ok(Step::Save(note.at(Stage::Moving)));
    };

    // The other disks may have gone back to older copies since the repair began.
    if let Remains::Files(origin) = &local.remains {
        origin.check_not_newer(cluster, survey)?;
    }
    check_removal(cluster, old, survey)?;
    propose(cluster, survey, reconfiguration::remove_change(old.id)).map(Step::Propose)
}

fn join(local: &Local, replacement: &Replacement, survey: &Survey) -> Result<Step, Obstacle> {
    let cluster = list_for(replacement, survey)?;
    match cluster.members.iter().find(|member| local.flags.has_url_of(member)) {
        // This is the new member, or one that an operator has added in its place.
        Some(listed) if !survey.has_run(cluster.cluster_id, listed.id) => join_as(cluster, listed, survey),
        Some(_) => begin(local, survey),
        None => {
            check_learners(local, cluster, replacement.new_id)?;
            let peer_urls = replacement.peer_urls.clone();
            let learner = Member { id: replacement.new_id, peer_urls, is_learner: true, ..Member::default() };
            propose(cluster, survey, reconfiguration::add_change(&learner, local.learners_max)).map(Step::Propose)
        }
    }
}

/// Joins as `listed`, which is not known to have run.
fn join_as(cluster: &PeerMembers, listed: &Member, survey: &Survey) -> Result<Step, Obstacle> {
    let unfit = survey.lagging_voters(cluster, listed);
    if unfit.is_empty() {
        return Ok(Step::Join { member_id: listed.id, cluster: cluster.clone() });
    }
    let voters = cluster.voters().count();
    Err(Obstacle::TooFewVoters { needed: majority(voters), healthy: voters - 1 - unfit.len(), unfit })
}

/// The proposal with which the learner `id` of the cluster `cluster_id` becomes a voter. The learner must have applied
/// everything that was committed a moment ago.
pub fn promotion(cluster_id: u64, id: MemberId, survey: &Survey) -> Result<Proposal, Obstacle> {
    let cluster = survey.current_list(cluster_id).ok_or(Obstacle::NoQuorum)?;
    let needed = if has_joined(id) { healthy_voters_for_join } else { healthy_voters_for_promotion };
    require_voters(cluster, id, needed(cluster.voters().filter(|voter| voter.id != id).count()), survey)?;
    propose(cluster, survey, reconfiguration::promote_change(id))
}

/// Checks that a running member with a damaged database may stop, so that its next start repairs it. Until then its
/// vote may be needed. `cluster` is its own member list.
pub fn check_stop(local: &Local, id: MemberId, cluster: &PeerMembers, survey: &Survey) -> Result<(), Obstacle> {
    if cluster.voters().any(|voter| voter.id != id) {
        let (cluster, _) = find_own_entry(&local.flags, survey)?;
        require_voters(cluster, id, majority(cluster.voters().count()), survey)?;
        check_learners(local, cluster, id)?;
    }
    check_disk(local, survey.of_cluster(cluster.cluster_id))
}

/// Checks that the member may move files aside, and write a new database that may come from any of the `donors`.
pub fn check_disk<'a>(local: &Local, donors: impl Iterator<Item = &'a Witness> + Clone) -> Result<(), Obstacle> {
    check_pause(local)?;
    check_room(local, donors)
}

fn check_pause(local: &Local) -> Result<(), Obstacle> {
    // A note from the future shows that the clock was wrong, and must not block repairs for long.
    if local.note.as_ref().is_some_and(|note| note.began_unix_seconds.abs_diff(local.unix_seconds) < PAUSE_SECONDS) {
        return Err(Obstacle::TooSoon);
    }
    Ok(())
}

fn check_room<'a>(local: &Local, donors: impl Iterator<Item = &'a Witness> + Clone) -> Result<(), Obstacle> {
    if let Some(path) = &local.room.unmovable {
        return Err(Obstacle::Unmovable(path.clone()));
    }

    // A database from etcd needs room twice, because it arrives as a file that must be converted.
    let copies = if donors.clone().any(|donor| donor.standing.is_none()) { 2 } else { 1 };
    let sizes = donors.flat_map(|donor| &donor.standing).map(|standing| standing.database_bytes);
    let database_bytes = sizes.fold(local.room.database_bytes, u64::max);

    let require = |needed: u64, free: Option<u64>| match free {
        Some(free) if free < needed => Err(Obstacle::NoRoom { needed, free }),
        _ => Ok(()),
    };
    require(database_bytes.saturating_mul(copies).saturating_add(SPARE_BYTES), local.room.free_bytes)?;
    require(SPARE_BYTES, local.room.log_free_bytes)
}

/// Finds the running cluster that expects this member, and the member's entry in its list.
fn find_own_entry<'a>(flags: &Flags, survey: &'a Survey) -> Result<(&'a PeerMembers, &'a Member), Obstacle> {
    let current = survey.0.values().filter(|witness| witness.is_current).map(|witness| &witness.cluster);
    let is_own = |member: &&Member| flags.describes(member);
    let mut entries = current.clone().filter_map(|cluster| Some((cluster, cluster.members.iter().find(is_own)?)));

    let missing = if current.count() == 0 { Obstacle::NoQuorum } else { Obstacle::NotListed };
    let (cluster, listed) = entries.next().ok_or(missing)?;
    if entries.any(|(other, _)| other.cluster_id != cluster.cluster_id) {
        return Err(Obstacle::SeveralClusters);
    }
    Ok((cluster, listed))
}

fn check_removal(cluster: &PeerMembers, old: &Member, survey: &Survey) -> Result<(), Obstacle> {
    let mut standings = survey.of_cluster(cluster.cluster_id).filter_map(|witness| witness.standing.as_ref());
    if standings.any(|standing| standing.member_id == old.id || standing.connected.contains(&old.id)) {
        return Err(Obstacle::RunsElsewhere(old.clone()));
    }

    let needed = if old.is_learner { 1 } else { healthy_voters_for_removal(cluster.voters().count()) };
    require_voters(cluster, old.id, needed, survey)
}

/// Checks that the cluster has room for a learner besides the member `own`. With etcd's default of one learner, this
/// also makes a repair wait while another member is being replaced.
fn check_learners(local: &Local, cluster: &PeerMembers, own: MemberId) -> Result<(), Obstacle> {
    let mut learners = cluster.members.iter().filter(|member| member.is_learner && member.id != own);
    match learners.nth(local.learners_max.saturating_sub(1)) {
        Some(learner) => Err(Obstacle::TooManyLearners(learner.clone())),
        None => Ok(()),
    }
}

fn require_voters(cluster: &PeerMembers, own: MemberId, needed: usize, survey: &Survey) -> Result<(), Obstacle> {
    let others = cluster.voters().filter(|voter| voter.id != own).cloned();
    let (fit, unfit): (Vec<Member>, _) =
        others.partition(|voter| survey.healthy_voters(cluster).any(|healthy| healthy.id == voter.id));
    if fit.len() < needed { Err(Obstacle::TooFewVoters { needed, healthy: fit.len(), unfit }) } else { Ok(()) }
}

fn propose(cluster: &PeerMembers, survey: &Survey, change: raftpb::ConfChange) -> Result<Proposal, Obstacle> {
    let recipient = survey.healthy_voters(cluster).next().ok_or(Obstacle::NoQuorum)?.clone();
    Ok(Proposal { cluster_id: cluster.cluster_id, recipient, change })
}

/// The member that has taken the place of the removed member `id` through repairs, if there is one. A member whose disk
/// is a copy from before its last repair finds itself removed, although nobody wanted it to leave.
pub fn find_successor<'a>(cluster_id: u64, id: MemberId, flags: &Flags, survey: &'a Survey) -> Option<&'a Member> {
    // A list need not be current for this, because it has only members whose addition is committed.
    let mut listed = survey.of_cluster(cluster_id).flat_map(|witness| &witness.cluster.members);
    listed.find(|member| flags.has_url_of(member) && is_successor(member, id))
}
