//! Decides what a member does with the disk that it finds. [`decide`] is a pure function from [`Evidence`] to a
//! [`Verdict`]. The server calls it before it changes a file, and again whenever it learns something new.
//! `kvorum --check`, `kvorumctl member start` and the simulator call it too.
//!
//! An example shows the problem. kubeadm founds a cluster with one member, and adds two more. The flags of the first
//! member keep saying "found a cluster of one". If it loses its disk, its files and flags look exactly like a first
//! start. Only the archive and the other two members, which keep connecting to its peer port, can show that the cluster
//! exists.
//!
//! A *founder* is one of the initial members of a cluster. A *caller* is a member that connects to this member's peer
//! port. Silence is never evidence: after a power failure, one member has to be the first to start.

mod evidence;
mod explanation;
#[cfg(test)]
mod tests;
mod witnesses;

use std::time::Duration;

use kvorum_api::{HistoryName, LogIndex, MemberId};
use kvorum_node::DataLoss;
use kvorum_store::Member;

use crate::reconfiguration::majority;
use crate::start_mark::StartMark;
use crate::{PeerMembers, successor};
pub use evidence::{
    Answer, Archived, Caller, Data, Disk, Evidence, Exposure, Flags, Founding, Intent, PeerPort, Running, rejection_of,
};
pub use explanation::REMOVED;
pub use witnesses::Publication;
use witnesses::{wait_for_rejecting_peers, wait_for_silent_founders, wait_for_witnesses};

/// How long a starting member waits for other members to connect to its peer port. Members retry a refused connection
/// every 100 ms, so every member that expects a peer at this address has connected within this time.
const CALLS_TIME: Duration = Duration::from_millis(200);

/// How long a starting member waits for other members to connect to its peer port if its machine or address may have
/// been unreachable. TCP repeats an unanswered connection attempt only after a second.
pub const LATE_CALLS_TIME: Duration = Duration::from_millis(1200);

/// The decision whether a member serves, founds or joins a cluster, waits, or stops. [`Verdict::explain`] words it for
/// the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The member has data, and no evidence speaks against using them. This is also the verdict if the log was not
    /// read.
    Serve,
    /// The disk is empty, and the member bootstraps as its flags say: nothing shows an earlier cluster, or the other
    /// initial members have started this cluster and this member has never run in it.
    Found,
    /// The disk is empty, and the member joins `cluster` as `member_id`: that member was added and has never run, or is
    /// an initial member of a restored cluster. An initial member that starts late joins too.
    Join { member_id: MemberId, cluster: PeerMembers },
    /// The disk is empty, and the cluster exists but does not list this member. The member must be added to the cluster
    /// first.
    Add,
    /// The evidence does not suffice. The member serves nothing, and asks again.
    Wait(Pending),
    /// The member has lost data that it had confirmed. It can only return under a new id.
    Replace(Loss),
    /// The member's data may be the only good ones, or the operator must choose. It stops, and changes nothing.
    StayOut(Objection),
}

/// What a member waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pending {
    /// Members that expect a peer at this address may not have connected to the peer port yet.
    Callers,
    /// These other members of `--initial-cluster` may have the cluster's data, or know that this member has run before.
    /// No answer from them has ruled that out yet.
    Founders(Vec<Member>),
    /// These voters are silent, or are not known to have caught up. This member may have run before, and acknowledged
    /// writes that too few of the others have. The caller must take a [survey](Evidence::record_survey) of all voters.
    Witnesses(Vec<Member>),
    /// A peer runs, and may have the cluster's data, but requests fail for this reason.
    Rejection(String),
    /// The caller must propose this publication, and ask again.
    Publication(Publication),
    /// The cluster exists, as the flags or an earlier answer say, but none of its members answers.
    Cluster,
    /// Members of another cluster answer at so many of this cluster's addresses that the remaining voters are no
    /// majority. This happens while members are restored in place, one by one.
    Majority,
}

/// How a member has lost data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The disk is empty, but the cluster with this id knows that `member` has run.
    Everything { member: Member, cluster_id: u64 },
    /// The log ends before what `witness` knows this member to have confirmed.
    EndOfLog { witness: MemberId, confirmed: LogIndex, last: LogIndex },
}

/// Why a member must stop instead of serving.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Objection {
    /// The files cannot be used. The text, from [`Disk::Unusable`], tells the operator why and what to do.
    Files(String),
    /// The member was removed from its cluster.
    Removed,
    /// `--initial-cluster-state` is `new`, but a running cluster has added this member and expects it to join.
    ExpectedToJoin { member: Member, cluster_id: u64 },
    /// `--initial-cluster-state` is `new`, but a member that the flags do not name connects with the same cluster id,
    /// so the cluster already exists.
    CalledByCluster(Caller),
    /// `--initial-cluster-state` is `new`, but the backup archive has data that `--abandon-timeline` does not give up.
    Archive(Archived),
    /// The cluster was founded while the backup archive did not answer, and lacks the data that the archive has.
    LateArchive(Archived),
    /// The member runs as a cluster of its own, but a cluster that has a member at `peer_urls` (separated by commas)
    /// still counts on it under `own_id`.
    FormerCluster { cluster_id: u64, peer_urls: String, own_id: MemberId },
    /// The flags describe the given member of the cluster, but the data directory belongs to a different member.
    DataOfOtherMember(Member),
    /// The data were written by etcd, and list this member at a peer URL that does not lead to this process.
    Unreachable,
    /// A member of another cluster connects here because it expects one of its peers at this address, while this
    /// member's data list it at another address.
    AddressOfOtherCluster(Caller),
    /// Members of another cluster answer at so many of this cluster's addresses that the remaining voters are no
    /// majority.
    NoMajority,
    /// The member was restored again from the same snapshot, and `witness` was not.
    RestoredAlone { witness: MemberId, confirmed: LogIndex },
    /// The leader lacks an entry that is committed here.
    LeaderLacksEntry { leader: MemberId, index: LogIndex },
    /// The leader's data come from another restore than this member's, or one of the two was not restored.
    OtherHistory { leader: MemberId, own: HistoryName, other: HistoryName },
}

/// A member's data have diverged from its cluster's, so each may have writes that the other lacks.
#[derive(Debug)]
pub struct Divergence {
    /// Peer URLs of the real cluster, for a member that ran alone and so lacks them in its member list.
    pub unlisted_peer_urls: Vec<String>,
}

impl Verdict {
    pub fn divergence(&self) -> Option<Divergence> {
        let Self::StayOut(objection) = self else { return None };
        let unlisted_peer_urls = match objection {
            Objection::LeaderLacksEntry { .. } | Objection::OtherHistory { .. } => Vec::new(),
            Objection::FormerCluster { peer_urls, .. } => peer_urls.split(',').map(str::to_owned).collect(),
            _ => return None,
        };
        Some(Divergence { unlisted_peer_urls })
    }

    /// Whether the verdict must be saved, because a restart on the same disk could serve wrong data before the evidence
    /// arrives again. The member then leaves a note on disk that makes later starts fail.
    pub fn must_outlast_restart(&self) -> bool {
        matches!(
            self,
            Self::Replace(Loss::EndOfLog { .. })
                | Self::StayOut(Objection::FormerCluster { .. } | Objection::LateArchive(_))
        )
    }
}

pub fn decide(evidence: &Evidence) -> Verdict {
    let verdict = match (&evidence.disk, &evidence.flags.intent, &evidence.running) {
        (Disk::Unusable(reason), ..) => Verdict::StayOut(Objection::Files(reason.clone())),
        (Disk::Unread, ..) => Verdict::Serve,
        (Disk::Data(data), _, None) => before_restart(evidence, data),
        (Disk::Data(data), _, Some(running)) => while_running(evidence, data, running),
        (Disk::Empty, Intent::Found(founding), _) => before_founding(evidence, founding),
        (Disk::Empty, Intent::JoinAs(id), _) => before_joining(evidence, |member| member.id == *id),
        (Disk::Empty, Intent::Join, _) => before_joining(evidence, |member| evidence.flags.has_url_of(member)),
    };

    let is_empty = matches!(evidence.disk, Disk::Empty);
    match verdict {
        Verdict::Found | Verdict::Join { .. } => assert!(is_empty, "a member with data neither founds nor joins"),
        Verdict::Serve => assert!(!is_empty, "a member without data must found or join before it serves"),
        _ => {}
    }
    match (&verdict, &evidence.flags.intent) {
        (Verdict::Found, Intent::Found(founding)) => assert_may_found(evidence, founding),
        (Verdict::Join { member_id, cluster }, _) => {
            assert!(cluster.member(*member_id).is_some(), "a member joins only under an id that the cluster lists");
        }
        _ => {}
    }
    verdict
}

/// Asserts that a new cluster cannot take the place of one whose data may still exist.
fn assert_may_found(evidence: &Evidence, founding: &Founding) {
    let has_answered = |url: &String| evidence.answers.get(url).is_some_and(|answer| *answer != Answer::Silent);
    let have_all_answered = founding.others.iter().all(|other| other.peer_urls.iter().any(has_answered));
    let may_skip_silent = !founding.waits_for_all && !evidence.has_met_cluster;
    assert!(have_all_answered || may_skip_silent, "no cluster is founded while a founder is silent");
    assert!(unabandoned_archive(evidence).is_none(), "no cluster is founded while the archive has its data");
}

/// The verdict for a member with an empty disk that is configured to join. `is_own` recognizes this member in a member
/// list.
fn before_joining(evidence: &Evidence, is_own: impl Fn(&Member) -> bool) -> Verdict {
    let entries = entries(evidence, |_, member| is_own(member));
    if let Some((cluster, member)) = entries.clone().find(|(_, member)| !has_run(evidence, member.id)) {
        return match evidence.flags.intent {
            // `kvorumctl member start` only prepares the server's start, which then waits for the witnesses.
            Intent::Join => Verdict::Join { member_id: member.id, cluster: cluster.clone() },
            _ => join(evidence, cluster, member),
        };
    }
    match entries.max_by_key(|(_, member)| member.has_started()) {
        Some((cluster, member)) => lost_everything(cluster, member),
        None if evidence.clusters().next().is_some() => Verdict::Add,
        None => Verdict::Wait(Pending::Cluster),
    }
}

fn before_founding(evidence: &Evidence, founding: &Founding) -> Verdict {
    if let Some(verdict) = beside_running_cluster(evidence, founding) {
        return verdict;
    }

    // If the cluster was restored, join it instead of founding it. Empty founders could elect one of themselves and
    // shut out the restored data, whereas a joining member cannot be elected.
    let is_restored_own = |cluster: &PeerMembers, member: &Member| {
        cluster.is_restored() && is_same_member(&evidence.flags, founding.ids(), cluster, member)
    };
    if let Some((cluster, member)) = entries(evidence, is_restored_own).next() {
        return join(evidence, cluster, member);
    }

    // A member that connects with this cluster's id but is not in `--initial-cluster` was added later, which proves
    // that the cluster has already run.
    let is_founder = |id| id == founding.member_id || founding.others.iter().any(|other| other.id == id);
    let mut strangers = evidence.peer_port.strangers.iter();
    if let Some(caller) =
        strangers.find(|caller| caller.cluster_id == founding.cluster_id && !is_founder(caller.member_id))
    {
        return Verdict::StayOut(Objection::CalledByCluster(caller.clone()));
    }

    if let Some(wait) = wait_for_rejecting_peers(evidence, founding) {
        return wait;
    }

    let awaited: Vec<Member> =
        founding.others.iter().filter(|other| is_awaited(evidence, founding, other)).cloned().collect();
    if !awaited.is_empty() {
        return Verdict::Wait(Pending::Founders(awaited));
    }
    if let Some(archived) = unabandoned_archive(evidence) {
        return Verdict::StayOut(Objection::Archive(archived));
    }

    if let Some(wait) = wait_for_silent_founders(evidence, founding) {
        return wait;
    }

    // Members that were added after the founding are not in the flags, so only their connections can reveal them.
    if !has_listened(evidence, LATE_CALLS_TIME) {
        return Verdict::Wait(Pending::Callers);
    }
    Verdict::Found
}

/// The verdict for a member that would found a cluster on an empty disk, if a running cluster knows or knew that
/// member. `None` if no answer shows such a cluster.
fn beside_running_cluster(evidence: &Evidence, founding: &Founding) -> Option<Verdict> {
    let flags = &evidence.flags;
    let is_own = |cluster: &PeerMembers, member: &Member| {
        // Until a restored cluster has served, the rule for restored clusters applies instead.
        let is_running = if cluster.is_restored() { cluster.has_served() } else { cluster.may_have_served() };
        is_running && (flags.describes(member) || is_same_member(flags, founding.ids(), cluster, member))
    };
    let entries = entries(evidence, is_own);

    if let Some((cluster, member)) = entries.clone().find(|(_, member)| !has_run(evidence, member.id)) {
        return Some(enter_running_cluster(evidence, founding, cluster, member));
    }
    if let Some((cluster, member)) = entries.max_by_key(|(_, member)| member.has_started()) {
        return Some(lost_everything(cluster, member));
    }

    let mut clusters = evidence.clusters();
    clusters
        .any(|(_, cluster)| cluster.cluster_id == founding.cluster_id && cluster.has_served())
        .then_some(Verdict::Add)
}

/// The verdict for a member that would found a cluster, if the running `cluster` lists it as `member`, which has never
/// run.
fn enter_running_cluster(evidence: &Evidence, founding: &Founding, cluster: &PeerMembers, member: &Member) -> Verdict {
    // A late founder that bootstraps looks like one of a new cluster until it gets the data, and could found the
    // cluster again with a member that loses its disk meanwhile. So it joins instead.
    let is_late_founder = (cluster.cluster_id, member.id) == founding.ids();
    let has_begun_to_join = successor::promotes_itself(member.id) || StartMark::of(member) == Some(evidence.mark);
    match join(evidence, cluster, member) {
        verdict if is_late_founder || founding.awaits_admission || has_begun_to_join => verdict,
        // Further answers may show that the member has run, and needs a repair instead of other flags.
        wait @ Verdict::Wait(Pending::Witnesses(_)) => wait,
        _ => Verdict::StayOut(Objection::ExpectedToJoin { member: member.clone(), cluster_id: cluster.cluster_id }),
    }
}

/// The verdict for a member that `cluster` lists as never having run.
fn join(evidence: &Evidence, cluster: &PeerMembers, member: &Member) -> Verdict {
    let wait = wait_for_witnesses(evidence, cluster, member);
    wait.unwrap_or_else(|| Verdict::Join { member_id: member.id, cluster: cluster.clone() })
}

/// Whether this member must wait for `other`, a member of `--initial-cluster`, before it founds the cluster.
///
/// There is no wait if `other` has an empty disk or has just founded this cluster. With `--wait-for-founders=false`,
/// this member waits only while `other` has opened its port but does not answer yet.
fn is_awaited(evidence: &Evidence, founding: &Founding, other: &Member) -> bool {
    let mut answers = other.peer_urls.iter().filter_map(|url| evidence.answers.get(url));
    let was_empty = |answer: &Answer| match answer {
        Answer::Empty | Answer::Joining | Answer::EmptyButRejected(_) => true,
        // The other founder has just founded this cluster, which has not served yet.
        Answer::Cluster(cluster) => cluster.cluster_id == founding.cluster_id && !cluster.members.is_empty(),
        Answer::Silent | Answer::Rejected(_) | Answer::Starting | Answer::Repairing => false,
    };
    !answers.clone().any(was_empty) && (founding.waits_for_all || answers.any(|answer| *answer == Answer::Starting))
}

fn before_restart(evidence: &Evidence, data: &Data) -> Verdict {
    let flags = &evidence.flags;
    // A removal is final, because ids are never reused. With Kvorum's own data and no `--force-new-cluster`, a removed
    // member starts and then stops again, as in etcd.
    if data.removed.contains(&data.member_id) && (flags.is_forced || data.needs_conversion) {
        return Verdict::StayOut(Objection::Removed);
    }

    // Refuse the data of another member. That member may be running, and a second process with its id would make it, or
    // the others, stop.
    let is_misplaced = !flags.is_forced && data.own().is_some_and(|own| !flags.has_url_of(own));
    if is_misplaced && let Some(configured) = data.members.values().find(|member| flags.describes(member)) {
        return Verdict::StayOut(Objection::DataOfOtherMember(configured.clone()));
    }

    // Do not convert etcd's data unless the other members can reach this member. After a conversion, the operator could
    // not simply start etcd again at the old addresses.
    let needs_others = !flags.is_forced && data.other_voters().next().is_some();
    if data.needs_conversion && needs_others && !is_at_own_address(evidence, data) {
        return match evidence.peer_port.listened >= LATE_CALLS_TIME {
            true => Verdict::StayOut(Objection::Unreachable),
            false => Verdict::Wait(Pending::Callers),
        };
    }
    Verdict::Serve
}

fn while_running(evidence: &Evidence, data: &Data, running: &Running) -> Verdict {
    match running.contradiction {
        Some((witness, DataLoss::Here { confirmed, last })) => {
            return Verdict::Replace(Loss::EndOfLog { witness, confirmed, last });
        }
        Some((witness, DataLoss::RestoredAlone { confirmed })) => {
            return Verdict::StayOut(Objection::RestoredAlone { witness, confirmed });
        }
        Some((leader, DataLoss::AtTheLeader { index })) => {
            return Verdict::StayOut(Objection::LeaderLacksEntry { leader, index });
        }
        Some((leader, DataLoss::OtherHistory { own, other })) => {
            return Verdict::StayOut(Objection::OtherHistory { leader, own, other });
        }
        None => {}
    }

    if let Some(objection) = former_cluster(evidence, data, running) {
        return Verdict::StayOut(objection);
    }
    if let Some(archived) = unabandoned_archive(evidence) {
        return Verdict::StayOut(Objection::LateArchive(archived));
    }
    if !running.has_leader {
        return without_leader(data, running);
    }

    if !is_at_own_address(evidence, data) {
        // Anybody can connect in another cluster's name. So the only voter also needs the caller's member list.
        let is_believed = |caller: &&Caller| !data.is_only_voter() || evidence.confirms(caller);
        let has_asked_callers = evidence.urls_to_ask().all(|url| evidence.answers.contains_key(url));
        return match evidence.peer_port.strangers.iter().find(is_believed) {
            _ if evidence.peer_port.listened < LATE_CALLS_TIME => Verdict::Wait(Pending::Callers),
            Some(caller) => Verdict::StayOut(Objection::AddressOfOtherCluster(caller.clone())),
            None if !evidence.peer_port.strangers.is_empty() && !has_asked_callers => Verdict::Wait(Pending::Callers),
            // The member was moved, or its flags name no address. No other cluster expects a member here.
            None => Verdict::Serve,
        };
    }

    // The only voter elects itself without asking anybody, so only members that connect to it can reveal that its disk
    // is an old copy.
    if data.is_only_voter() && !has_listened(evidence, CALLS_TIME) {
        return Verdict::Wait(Pending::Callers);
    }
    Verdict::Serve
}

/// Whether the member has listened on its peer port long enough for any cluster that expects it here to connect.
/// `over_network` is the time needed if other machines can reach the port.
fn has_listened(evidence: &Evidence, over_network: Duration) -> bool {
    let needed = match evidence.flags.exposure {
        Exposure::Private => Duration::ZERO,
        Exposure::Loopback => CALLS_TIME,
        Exposure::Network => over_network,
    };
    evidence.peer_port.listened >= needed
}

/// Finds a cluster that still counts on this member while the member runs as a cluster of its own. That happens if the
/// member founded a cluster again on an empty disk while the others were down, or runs on a copy from the time when it
/// was alone.
///
/// Only a member list that this member has fetched counts, because anybody can connect in a member's name. A cluster of
/// several voters is never stopped in this way, because a single forgotten machine could then stop it.
fn former_cluster(evidence: &Evidence, data: &Data, running: &Running) -> Option<Objection> {
    let flags = &evidence.flags;
    let own = data.own()?;
    if !data.is_only_voter() {
        return None;
    }

    // A cluster that was forced on a learner of this one has no claim on writes that it lacks.
    let has_own_learner = |cluster: &PeerMembers| cluster.voters().any(|voter| data.members.contains_key(&voter.id));
    let left = evidence.clusters().filter(|(_, cluster)| cluster.member(own.id).is_none() && has_own_learner(cluster));
    let mut forks = left.filter_map(|(_, cluster)| cluster.fork);
    if forks.any(|fork| fork.lacks(running.history, running.last_write)) {
        return None;
    }

    evidence.clusters().find_map(|(url, cluster)| {
        let is_own = |member: &&Member| is_same_member(flags, (data.cluster_id, own.id), cluster, member);
        let member = cluster.members.iter().find(is_own).filter(|_| is_ahead(cluster, flags, data, running))?;
        Some(Objection::FormerCluster { cluster_id: cluster.cluster_id, peer_urls: url.to_owned(), own_id: member.id })
    })
}

/// Whether `cluster` has made progress that the data of this member, its own cluster's only voter, lack.
///
/// A restore or a forced new cluster leaves the former cluster on purpose. After one of these, only members that have
/// joined the new history count.
fn is_ahead(cluster: &PeerMembers, flags: &Flags, data: &Data, running: &Running) -> bool {
    if !cluster.has_served() {
        return false;
    }
    if cluster.cluster_id != data.cluster_id {
        // The history is known to be original only if Kvorum began these data. A restore by etcd leaves no trace.
        // Data from another address are only misplaced, and may serve again at their own address.
        let was_founded_here = running.first_election.is_some() && data.own().is_some_and(|own| flags.has_url_of(own));
        return running.is_original() && (running.is_first_run || was_founded_here);
    }

    // Two restores of one snapshot have the same history name, so also compare the random numbers that their first
    // leaders drew.
    let is_other_restore =
        running.is_first_run || cluster.first_election.zip(running.first_election).is_some_and(|(its, own)| its != own);
    let is_same_history = running.is_original() || (cluster.history == running.history && !is_other_restore);
    // The only voter has committed every membership change itself, so a change that it does not know proves that its
    // data are old.
    is_same_history && cluster.members.iter().any(|member| !data.knows(member))
}

/// The verdict while the member has no leader. It serves if its cluster can still elect one, counting the voters at
/// whose addresses another cluster answers as lost.
fn without_leader(data: &Data, running: &Running) -> Verdict {
    let voters = data.members.values().filter(|member| !member.is_learner).count();
    let taken = data.other_voters().filter(|voter| running.taken_addresses.contains_key(&voter.id)).count();
    if taken == 0 || voters - taken >= majority(voters) {
        return Verdict::Serve;
    }

    // While members are restored in place one by one, both the first restored members and the last old ones see such a
    // minority. They wait instead of stopping.
    let is_new = data.own().is_none_or(|own| !own.has_started());
    if is_new || running.has_served {
        Verdict::Wait(Pending::Majority)
    } else {
        Verdict::StayOut(Objection::NoMajority)
    }
}

/// Whether the member's own cluster expects it where it runs: a member of that cluster has connected, or the stored
/// member list gives it one of its configured peer URLs. Also true while that list lacks the member.
fn is_at_own_address(evidence: &Evidence, data: &Data) -> bool {
    evidence.peer_port.is_reached || data.own().is_none_or(|own| evidence.flags.has_url_of(own))
}

/// Whether `member`, an entry in a cluster's member list, stands for this member, whose cluster id and member id are
/// `ids`.
///
/// Comparing ids is not enough: a replaced member has a new id, and a restored cluster often has other ids than its
/// flags give.
fn is_same_member(flags: &Flags, ids: (u64, MemberId), cluster: &PeerMembers, member: &Member) -> bool {
    let (cluster_id, member_id) = ids;
    member.id == member_id
        || (flags.has_url_of(member) && (cluster.cluster_id == cluster_id || member.name == flags.name))
}

/// The members in all peers' lists for which `is_own` holds. A member is left out as removed if a peer lacks it after a
/// linearizable read.
fn entries(
    evidence: &Evidence,
    is_own: impl Fn(&PeerMembers, &Member) -> bool + Clone,
) -> impl Iterator<Item = (&PeerMembers, &Member)> + Clone {
    let all = evidence.clusters().flat_map(|(_, cluster)| cluster.members.iter().map(move |member| (cluster, member)));
    all.filter(move |(cluster, member)| {
        let current = evidence.survey.current_list(cluster.cluster_id);
        is_own(cluster, member) && current.is_none_or(|current| current.member(member.id).is_some())
    })
}

/// Whether any peer knows that the member has run. A peer that lags behind may not know it yet.
fn has_run(evidence: &Evidence, id: MemberId) -> bool {
    evidence.clusters().any(|(_, cluster)| cluster.has_run(id))
}

fn lost_everything(cluster: &PeerMembers, member: &Member) -> Verdict {
    Verdict::Replace(Loss::Everything { member: member.clone(), cluster_id: cluster.cluster_id })
}

fn unabandoned_archive(evidence: &Evidence) -> Option<Archived> {
    evidence.archived.filter(|archived| archived.timeline > evidence.flags.abandoned_timeline)
}
