//! Corruption checks: do all members hold the same data? These are etcd's three comparisons
//! (`server/etcdserver/corrupt.go`), with its rules for which member to blame.
//!
//! A restarting member compares itself with the other members before it serves ([`check_at_start`]). The leader
//! periodically compares all data, and the hashes that members computed while compacting ([`Checks`]). A fourth
//! comparison is our own: with [`compare_with_peers`], a member judges only itself, and raises no alarm.
//!
//! A false CORRUPT alarm stops a healthy cluster. So hashes are ignored if they may differ between healthy members
//! ([`HashKv::is_comparable`]), and a member is blamed only if a second comparison, which asks all members again, finds
//! the same difference. A member that does not answer is never blamed. This module opens no connection and reads no
//! data itself; [`View`] does.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_api::MemberId;
use kvorum_store::{FinishedHash, HashKv, Member};
use parking_lot::Mutex;

mod view;

pub use view::CoreView;

use kvorum_base::ids::to_hex;
use kvorum_peer::HashKvQuestion;
use kvorum_peer::questions::{HashUnanswered, Unanswered};

/// Pause between a comparison that blames a member and the one that must confirm it.
const CONFIRMATION_PAUSE: Duration = Duration::from_secs(1);

/// A peer's answer about its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerHash {
    pub hash: u32,
    pub compact_revision: i64,
    /// The peer's current revision, not the one up to which it hashed.
    pub revision: i64,
}

impl PeerHash {
    /// Whether compactions have removed the same revisions on both members. Both -1 and 0 mean that none were removed.
    pub fn is_compacted_like(&self, own: &HashKv) -> bool {
        self.compact_revision.max(0) == own.compact_revision.max(0)
    }
}

/// What a comparison needs from the member that runs it.
pub trait View {
    fn member_id(&self) -> MemberId;
    fn is_leader(&self) -> bool;
    /// All other members that may have data, ordered by id.
    fn peers(&self) -> Vec<Member>;
    /// The hashes computed by finished compactions, in ascending order of revision.
    fn finished_hashes(&self) -> Vec<FinishedHash>;
    /// The current revision of this member's store.
    fn revision(&self) -> i64;
    /// Whether this member's data are an unconfirmed copy of a peer's, and so no evidence of their own.
    fn has_copied_data(&self) -> bool;
    /// The hash of this member's data up to `revision`; 0 means the current revision.
    fn own_hash(&self, revision: i64) -> impl Future<Output = Result<HashKv, String>>;
    fn peer_hash(
        &self,
        peer: &Member,
        question: HashKvQuestion,
    ) -> impl Future<Output = Result<PeerHash, HashUnanswered>>;
    /// Returns once this member has applied everything that was committed anywhere when it was called.
    fn linearize(&self) -> impl Future<Output = Result<(), String>>;
    /// Asks each peer for a linearizable read, and returns the peers at which that has succeeded.
    fn linearize_peers(&self) -> impl Future<Output = BTreeSet<MemberId>>;
    /// Raises the CORRUPT alarm for a member; 0 means the whole cluster.
    fn raise(&self, member_id: MemberId) -> impl Future<Output = ()>;
    /// Makes this member compare its data with its peers' soon, and withdraw if it is outvoted.
    fn suspect_self(&self);
}

/// A member's hash, or the reason why there is none.
struct Answer {
    member_id: MemberId,
    result: Result<PeerHash, HashUnanswered>,
}

/// Asks all other members for their hashes at once. Members in `silent`, which did not answer an earlier request, count
/// as unreachable without being asked. Members without URLs are skipped, as in etcd.
async fn ask_all<V: View>(view: &V, question: HashKvQuestion, silent: &BTreeSet<MemberId>) -> Vec<Answer> {
    let peers = view.peers().into_iter().filter(|peer| !peer.peer_urls.is_empty());
    join_all(peers.map(async |peer| {
        if silent.contains(&peer.id) {
            let reason = Unanswered::Unreachable("it did not answer an earlier question".to_owned());
            return Answer { member_id: peer.id, result: Err(HashUnanswered::Unanswered(reason)) };
        }

        let result = view.peer_hash(&peer, question).await;
        // Two errors are normal and not logged: the peer has not finished the compaction yet, or has restarted since.
        let is_usual =
            question.of_compaction && matches!(result, Err(HashUnanswered::FutureRevision | HashUnanswered::Compacted));
        if let (Err(reason), false) = (&result, is_usual) {
            tracing::warn!(
                for_why = false,
                local_member_id = %to_hex(view.member_id()),
                requested_revision = question.revision,
                remote_peer_id = %to_hex(peer.id),
                remote_peer_endpoints = %peer.peer_urls.join(","),
                member = %peer,
                error = %reason,
                "failed hash kv request"
            );
        }
        Answer { member_id: peer.id, result }
    }))
    .await
}

/// The member id in the CORRUPT alarm if no hash has a majority. As in etcd, it stands for the whole cluster.
const NO_MAJORITY: MemberId = MemberId(0);

/// Describes a member for log lines.
fn describe<V: View>(view: &V, member_id: MemberId) -> String {
    match view.peers().iter().find(|peer| peer.id == member_id) {
        Some(peer) => peer.to_string(),
        None if member_id == view.member_id() => "this member".to_owned(),
        None if member_id == NO_MAJORITY => "all members: no data has a majority".to_owned(),
        None => to_hex(member_id),
    }
}

/// Compares a starting member's data with those of all members that answer.
///
/// Returns an error if the hashes differ at the same compact revision. A difference at another compact revision is only
/// logged, and nothing is compared if this member's hash may differ between healthy members.
pub async fn check_at_start<V: View>(view: &V) -> Result<(), String> {
    let own_id = to_hex(view.member_id());
    tracing::info!(local_member_id = %own_id, "starting initial corruption check");
    let own = view.own_hash(0).await.map_err(|error| format!("{own_id} failed to fetch hash ({error})"))?;

    let mut differs = false;
    for Answer { member_id, result } in ask_all(view, HashKvQuestion::at(own.hash_revision), &BTreeSet::new()).await {
        let Ok(peer) = result else { continue };
        if peer.hash == own.hash || !own.is_comparable {
            continue;
        }
        let is_same_compaction = peer.compact_revision == own.compact_revision;
        differs |= is_same_compaction;
        tracing::warn!(
            local_member_id = %own_id,
            local_member_revision = own.hash_revision,
            local_member_compact_revision = own.compact_revision,
            local_member_hash = own.hash,
            remote_peer_id = %to_hex(member_id),
            member = describe(view, member_id),
            remote_peer_revision = peer.revision,
            remote_peer_compact_revision = peer.compact_revision,
            remote_peer_hash = peer.hash,
            "found different {} values from remote peer",
            if is_same_compaction { "hash" } else { "compact revision" }
        );
    }

    if differs {
        return Err(format!("{own_id} found data inconsistency with peers"));
    }
    tracing::info!(local_member_id = %own_id, "initial corruption checking passed; no corruption");
    Ok(())
}

/// Whether this member has the same keys and revisions as its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// A peer has the same, and more votes are for these data than against them.
    Equal,
    /// At least one peer provably has others, and the votes do not decide.
    Different,
    /// At least two voters agree on other data, and they are more than the votes for these.
    Outvoted,
    Unknown,
}

/// The outcome of asking all peers once.
#[derive(Default)]
struct Round {
    /// Whether any peer has the same data, even a learner.
    has_agreement: bool,
    /// The voters that have the same data, including this member unless its data are a copy.
    votes: usize,
    /// The peers that provably have other data.
    dissenters: Vec<(Member, PeerHash)>,
}

impl Round {
    fn is_won_against(&self, votes: usize) -> bool {
        self.has_agreement && (self.votes > votes || votes == 0)
    }

    fn is_won(&self) -> bool {
        self.is_won_against(self.dissenters.iter().filter(|(member, _)| !member.is_learner).count())
    }
}

/// Compares this member's data with those of its peers. Two members do not get the same damage independently, but a
/// copy has the damage of its source, so the voters decide. As for an alarm, a difference counts only if a second
/// comparison finds it too.
pub async fn compare_with_peers<V: View>(view: &V) -> Comparison {
    let mut round = compare_once(view).await;
    if !round.is_won() && !round.dissenters.is_empty() {
        round = compare_once(view).await;
    }

    if round.is_won() {
        // The one voter that agrees with a copy may be its source.
        let voters = view.peers().iter().filter(|peer| !peer.is_learner).count();
        let lacks_witness = view.has_copied_data() && round.votes < voters.min(2);
        if lacks_witness { Comparison::Unknown } else { Comparison::Equal }
    } else if round.dissenters.is_empty() {
        Comparison::Unknown
    } else if count_voters_alike(view, &round.dissenters).await > round.votes.max(1) {
        Comparison::Outvoted
    } else {
        Comparison::Different
    }
}

/// How many voters have the hash of the voter that answered at the lowest revision, which all have reached. A learner
/// does not count, because it may have just received its data from that voter.
async fn count_voters_alike<V: View>(view: &V, dissenters: &[(Member, PeerHash)]) -> usize {
    let mut voters: Vec<_> = dissenters.iter().filter(|(member, _)| !member.is_learner).collect();
    voters.sort_by_key(|(_, answer)| answer.revision);
    let Some(((_, first), others)) = voters.split_first() else { return 0 };

    let mut count = 1;
    for (member, answer) in others {
        let answer = match answer.revision == first.revision {
            true => Ok(*answer),
            false => view.peer_hash(member, HashKvQuestion::at(first.revision)).await,
        };
        let compacted = |answer: &PeerHash| answer.compact_revision.max(0);
        let is_alike = answer.is_ok_and(|answer| answer.hash == first.hash && compacted(&answer) == compacted(first));
        count += usize::from(is_alike);
    }
    count
}

/// Like [`compare_with_peers`], but tries again without a result, because a compaction in between spoils an attempt.
pub async fn compare_with_retries<V: View>(view: &V) -> Comparison {
    const ATTEMPTS_MAX: usize = 3;
    for _ in 0..ATTEMPTS_MAX {
        match compare_with_peers(view).await {
            Comparison::Unknown => {}
            outcome => return outcome,
        }
    }
    Comparison::Unknown
}

/// The peers hash between two linearizable reads, so their revision must lie between this member's revisions before
/// and after. They hash up to their own revision, because they may have compacted a lower one.
async fn compare_once<V: View>(view: &V) -> Round {
    let mut round = Round { votes: usize::from(!view.has_copied_data()), ..Round::default() };
    let Ok(before) = view.own_hash(0).await else { return round };
    let witnesses = view.linearize_peers().await;
    // A member without a name is new, and has not compared its own data yet.
    let peers = view.peers();
    let left_out = peers.iter().filter(|peer| peer.name.is_empty() || !witnesses.contains(&peer.id));
    let answers = ask_all(view, HashKvQuestion::at(0), &left_out.map(|peer| peer.id).collect()).await;
    if view.linearize().await.is_err() {
        return round;
    }

    // The voters that may still turn out to differ.
    let mut other_votes = peers.iter().filter(|peer| !peer.is_learner).count();
    for member in peers {
        let answer = answers.iter().find(|answer| answer.member_id == member.id);
        let Some(&Answer { result: Ok(peer), .. }) = answer else { continue };
        if !(before.revision..=view.revision()).contains(&peer.revision) {
            round.dissenters.push((member, peer));
            continue;
        }

        let own = if peer.revision == before.revision { Ok(before) } else { view.own_hash(peer.revision).await };
        let Some(own) = own.ok().filter(|own| peer.is_compacted_like(own)) else { continue };
        if own.hash == peer.hash {
            let vote = usize::from(!member.is_learner);
            (round.has_agreement, round.votes, other_votes) = (true, round.votes + vote, other_votes - vote);
        } else if own.is_comparable {
            round.dissenters.push((member, peer));
        }
        // Each further peer may cost another hash.
        if round.is_won_against(other_votes) {
            break;
        }
    }
    round
}

/// The leader's periodic corruption checks.
pub struct Checks<V> {
    view: V,
    /// The revision of the newest compaction that needs no further check: all members that still have its hash agreed.
    latest_checked: Mutex<i64>,
    pause: Duration,
}

/// The result of comparing the members' hashes of one compaction.
#[derive(Debug, PartialEq, Eq)]
enum Compared {
    /// All members have the same hash.
    Equal,
    /// All members have the same hash, except those that have none and never will, as after a restart.
    EqualOrGone,
    /// The hashes that could be compared are equal, but some members did not answer or could not be compared.
    Partly,
    /// These members differ from the majority. If no hash has a majority, the set holds only `NO_MAJORITY`.
    Differing(BTreeSet<MemberId>),
}

impl<V: View> Checks<V> {
    pub fn new(view: V) -> Self {
        Self { view, latest_checked: Mutex::new(0), pause: CONFIRMATION_PAUSE }
    }

    /// Compares the hashes of all members' data at every `interval` while this member leads, until the task is dropped.
    pub async fn compare_all_data(&self, interval: Duration) {
        tracing::info!(
            local_member_id = %to_hex(self.view.member_id()),
            interval = ?interval,
            "enabled corruption checking"
        );
        loop {
            tokio::time::sleep(interval).await;
            if self.view.is_leader()
                && let Err(error) = self.check_all_data().await
            {
                tracing::warn!(error = %error, "failed to check hash KV");
            }
        }
    }

    /// Compares the members' compaction hashes at every `interval` while this member leads, until the task is dropped.
    pub async fn compare_compactions(&self, interval: Duration) {
        loop {
            tokio::time::sleep(interval).await;
            if self.view.is_leader() {
                self.check_compactions().await;
            }
        }
    }

    /// Compares all data, and raises the CORRUPT alarm if two comparisons in a row suspect the same member.
    async fn check_all_data(&self) -> Result<(), String> {
        let Some(suspect) = self.suspect().await? else { return Ok(()) };
        tokio::time::sleep(self.pause).await;
        if !self.view.is_leader() {
            return Ok(());
        }

        if self.suspect().await? == Some(suspect) {
            let member = describe(&self.view, suspect);
            tracing::error!(
                for_why = false,
                member_id = %to_hex(suspect),
                member,
                "data corruption: a member's data differs from the leader's; raising the CORRUPT alarm for it"
            );
            self.view.raise(suspect).await;
        } else {
            let member = describe(&self.view, suspect);
            tracing::warn!(
                member_id = %to_hex(suspect),
                member,
                "a member's data differed from the leader's once, but not when compared again; no alarm is raised"
            );
        }
        Ok(())
    }

    /// Compares all data once, and returns the first member whose data look wrong. The leader hashes its own data
    /// before and after it asks the other members.
    async fn suspect(&self) -> Result<Option<MemberId>, String> {
        let own_id = self.view.member_id();
        let before = self.view.own_hash(0).await?;
        let answers = ask_all(&self.view, HashKvQuestion::at(before.hash_revision), &BTreeSet::new()).await;
        self.view.linearize().await?;
        let after = self.view.own_hash(0).await?;

        // The leader suspects itself if it gets two different hashes for the same revisions.
        let mut suspect = None;
        let is_same_state =
            after.hash_revision == before.hash_revision && after.compact_revision == before.compact_revision;
        if is_same_state && after.hash != before.hash {
            tracing::warn!(
                revision = before.hash_revision,
                hash_1 = before.hash,
                hash_2 = after.hash,
                "found hash mismatch"
            );
            suspect = Some(own_id);
        }

        // After the linearizable read, no healthy follower can have answered with a higher revision than the leader
        // has.
        let mut checked = 0;
        for Answer { member_id, result } in answers {
            let Ok(peer) = result else { continue };
            checked += 1;
            let reason = if peer.revision > after.revision {
                "a follower's revision is above the leader's"
            } else if peer.compact_revision > after.compact_revision {
                "a follower's compact revision is above the leader's"
            } else if peer.compact_revision == before.compact_revision
                && peer.hash != before.hash
                && before.is_comparable
            {
                "hashes differ after the same compaction"
            } else {
                continue;
            };
            tracing::warn!(
                leader_revision = after.revision,
                leader_compact_revision = after.compact_revision,
                leader_hash = before.hash,
                follower_peer_id = %to_hex(member_id),
                member = describe(&self.view, member_id),
                follower_revision = peer.revision,
                follower_compact_revision = peer.compact_revision,
                follower_hash = peer.hash,
                "{reason}"
            );
            suspect.get_or_insert(member_id);
        }

        tracing::info!(number_of_peers_checked = checked, "finished peer corruption check");
        Ok(suspect)
    }

    /// Compares the hashes of compactions, from the newest to the oldest. The check ends at the first compaction for
    /// which all members agree, or for which some differ. Compactions before an agreed one are never checked again.
    async fn check_compactions(&self) {
        let latest_checked = *self.latest_checked.lock();
        let mut silent = BTreeSet::new();
        let unchecked = self.view.finished_hashes().into_iter().rev().filter(|hash| hash.revision > latest_checked);

        let mut checked = 0;
        for hash in unchecked {
            checked += 1;
            match self.compare(&hash, &mut silent).await {
                Some(Compared::Equal) => {
                    tracing::info!(
                        revision = hash.revision,
                        compact_revision = hash.compact_revision,
                        "successfully checked hash on whole cluster"
                    );
                    *self.latest_checked.lock() = hash.revision;
                    break;
                }
                Some(Compared::Differing(suspects)) => {
                    tokio::time::sleep(self.pause).await;
                    let again = self.compare(&hash, &mut BTreeSet::new()).await;
                    if self.view.is_leader() && again == Some(Compared::Differing(suspects.clone())) {
                        self.blame(&hash, suspects).await;
                    }
                    break;
                }
                // Do not ask about this compaction again: in a large store, the next hashed compaction may be days
                // away.
                Some(Compared::EqualOrGone) => {
                    let mut latest_checked = self.latest_checked.lock();
                    *latest_checked = hash.revision.max(*latest_checked);
                }
                Some(Compared::Partly) | None => {}
            }
        }

        if checked > 0 {
            tracing::info!(number_of_hashes_checked = checked, "finished compaction hash check");
        }
    }

    /// Raises the alarm, which stops all members, only for the suspects that cannot withdraw by themselves.
    async fn blame(&self, hash: &FinishedHash, suspects: BTreeSet<MemberId>) {
        for suspect in suspects {
            if self.leaves_check_to(suspect, hash).await {
                tracing::warn!(
                    for_why = false,
                    revision = hash.revision,
                    member = describe(&self.view, suspect),
                    "compaction hash mismatch; that member compares its data, and refuses clients if they still differ"
                );
                *self.latest_checked.lock() = hash.revision;
                continue;
            }

            tracing::error!(
                for_why = false,
                leader_id = %to_hex(self.view.member_id()),
                leader_revision = hash.revision,
                leader_compact_revision = hash.compact_revision,
                leader_hash = hash.hash,
                member_id = %to_hex(suspect),
                member = describe(&self.view, suspect),
                "data corruption: compaction hash mismatch, members hold different data; raising the CORRUPT alarm"
            );
            self.view.raise(suspect).await;
        }
    }

    /// Asks a suspect to compare its data itself. Returns whether it does.
    async fn leaves_check_to(&self, suspect: MemberId, hash: &FinishedHash) -> bool {
        if suspect == self.view.member_id() {
            self.view.suspect_self();
            return true;
        }

        let Some(peer) = self.view.peers().into_iter().find(|peer| peer.id == suspect) else { return false };
        let question = HashKvQuestion { revision: hash.revision, of_compaction: true, is_suspected: true };
        self.view.peer_hash(&peer, question).await == Err(HashUnanswered::ChecksItself)
    }

    /// Compares the hashes of one compaction, and adds the members that do not answer to `silent`. Returns `None` if
    /// there is no other member.
    async fn compare(&self, hash: &FinishedHash, silent: &mut BTreeSet<MemberId>) -> Option<Compared> {
        let question = HashKvQuestion { revision: hash.revision, of_compaction: true, is_suspected: false };
        let answers = ask_all(&self.view, question, silent).await;
        let unanswered = answers.iter().filter(|answer| matches!(answer.result, Err(HashUnanswered::Unanswered(_))));
        silent.extend(unanswered.map(|answer| answer.member_id));
        (!answers.is_empty()).then(|| compare(&self.view, hash, &answers))
    }
}

/// Applies etcd's rule: only hashes with the same compact revision are compared, and the hash that a majority of all
/// members has is the right one. Without such a majority the whole cluster is suspect.
fn compare<V: View>(view: &V, own: &FinishedHash, answers: &[Answer]) -> Compared {
    let own_id = view.member_id();
    let mut holders: BTreeMap<u32, BTreeSet<MemberId>> = BTreeMap::from([(own.hash, BTreeSet::from([own_id]))]);
    let mut checked = 0;
    for Answer { member_id, result } in answers {
        let Ok(peer) = result else { continue };
        if peer.compact_revision != own.compact_revision {
            tracing::info!(
                peer_id = %to_hex(*member_id),
                member = describe(view, *member_id),
                revision = own.revision,
                peer_compact_revision = peer.compact_revision,
                leader_compact_revision = own.compact_revision,
                "cannot compare the compaction hash of a peer: it compacted at other revisions"
            );
            continue;
        }
        checked += 1;
        holders.entry(peer.hash).or_default().insert(*member_id);
    }

    if holders.len() == 1 {
        let gone = answers.iter().filter(|answer| matches!(answer.result, Err(HashUnanswered::Compacted))).count();
        return match answers.len() - checked {
            0 => Compared::Equal,
            missing if missing == gone => Compared::EqualOrGone,
            _ => Compared::Partly,
        };
    }

    let members = answers.len() + 1;
    let quorum = members / 2 + 1;
    let Some(right) = holders.iter().find(|(_, members)| members.len() >= quorum).map(|(hash, _)| *hash) else {
        return Compared::Differing(BTreeSet::from([NO_MAJORITY]));
    };
    holders.remove(&right);
    Compared::Differing(holders.into_values().flatten().collect())
}

#[cfg(test)]
mod tests;
