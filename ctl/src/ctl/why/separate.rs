//! Finds endpoints that are not one cluster, with calls that etcd has too. Members cannot see this if their ids are
//! equal, as after restores of one snapshot: each takes the other's report for its own.
//!
//! All endpoints are asked in two rounds. So the first answer of each precedes the second of all others, and what
//! changes meanwhile proves nothing.

use std::time::Duration;

use futures_util::future::{join, join_all};
use kvorum_api::etcdserverpb::{Member, StatusResponse};
use kvorum_api::{Cause, LogIndex, MemberId, Term};
use kvorum_base::ids::to_hex;
use kvorum_client::Client;
use kvorum_client::diagnostics::{Finding, Severity};

use super::outside::finding;

/// For each round, and for hashes. A login waits for a leader, which a member may lack.
const ROUND_TIME_MAX: Duration = Duration::from_secs(3);

/// A hash reads the whole database, which a diagnosis must not do to a large one.
const HASHED_BYTES_MAX: i64 = 256 << 20;

/// What the comparison of the endpoints found.
pub enum Comparison {
    OneCluster,
    Separate(Finding),
    /// Some endpoints did not answer in time.
    Incomplete,
}

/// What the member at an endpoint says in one round.
#[derive(Clone, Debug, Default, PartialEq)]
struct Sighting {
    cluster_id: u64,
    id: MemberId,
    leader: Option<MemberId>,
    term: Term,
    applied: LogIndex,
    revision: i64,
    database_bytes: i64,
    /// Sorted by id. `None` behind a proxy that lists itself, or asks another member.
    members: Option<Vec<Member>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    ClusterIds(u64, u64),
    Leaders(Term),
    Lists,
    Positions,
    Hashes(i64),
}

/// Each client has one endpoint, and comes with its name.
pub async fn compare(endpoints: &[(&str, Client)]) -> Comparison {
    let round = || join_all(endpoints.iter().map(|(_, client)| in_time(sight(client))));
    let first = round().await;
    let second = round().await;
    let sightings = first.into_iter().zip(second).map(|(first, second)| Some([first?, second?]));
    let seen: Vec<_> = endpoints.iter().zip(sightings).filter_map(|(at, seen)| Some((at, seen?))).collect();
    let pairs = || seen.iter().enumerate().flat_map(|(at, one)| seen[at + 1..].iter().map(move |other| (one, other)));
    for (((one_name, _), one), ((other_name, _), other)) in pairs() {
        if let Some(evidence) = judge(one, other) {
            return Comparison::Separate(describe(one_name, other_name, evidence));
        }
    }
    let mut is_complete = seen.len() == endpoints.len();
    for (((one_name, one_client), [one, _]), ((other_name, other_client), [other, _])) in pairs() {
        if one.id != other.id || one.database_bytes > HASHED_BYTES_MAX {
            continue;
        }
        let revision = one.revision.min(other.revision);
        let hash = async |client: &Client| in_time(async { client.maintenance().hash_kv(revision).await.ok() }).await;
        match join(hash(one_client), hash(other_client)).await {
            (Some(one), Some(other)) if one.compact_revision == other.compact_revision && one.hash != other.hash => {
                return Comparison::Separate(describe(one_name, other_name, Evidence::Hashes(revision)));
            }
            (Some(_), Some(_)) => {}
            _ => is_complete = false,
        }
    }
    if is_complete { Comparison::OneCluster } else { Comparison::Incomplete }
}

async fn in_time<T>(answer: impl Future<Output = Option<T>>) -> Option<T> {
    tokio::time::timeout(ROUND_TIME_MAX, answer).await.ok()?
}

async fn sight(client: &Client) -> Option<Sighting> {
    let StatusResponse { header, leader, raft_term, raft_applied_index, db_size, .. } =
        client.maintenance().status().await.ok()?;
    let header = header?;
    let mut list = client.cluster().members().serializable().await.ok()?;
    list.members.sort_by_key(|member| member.id);
    let is_own = list.header.is_some_and(|own| own.member_id == header.member_id)
        && list.members.iter().any(|member| member.id == header.member_id);
    Some(Sighting {
        cluster_id: header.cluster_id,
        id: MemberId(header.member_id),
        leader: MemberId::from_wire(leader),
        term: Term(raft_term),
        applied: LogIndex(raft_applied_index),
        revision: header.revision,
        database_bytes: db_size,
        members: is_own.then_some(list.members),
    })
}

/// Evidence counts only if both rounds have it, from the same members.
fn judge([one, one_later]: &[Sighting; 2], [other, other_later]: &[Sighting; 2]) -> Option<Evidence> {
    if one.cluster_id != other.cluster_id {
        return Some(Evidence::ClusterIds(one.cluster_id, other.cluster_id));
    }
    if !one.precedes(one_later) || !other.precedes(other_later) {
        return None;
    }
    if one.id == other.id && !(one.precedes(other_later) && other.precedes(one_later)) {
        return Some(Evidence::Positions);
    }
    let is_steady = |first: &Sighting, later: &Sighting| {
        (first.leader, first.term, &first.members) == (later.leader, later.term, &later.members)
    };
    if !is_steady(one, one_later) || !is_steady(other, other_later) {
        return None;
    }
    let have_two_leaders = one.leader.zip(other.leader).is_some_and(|(one, other)| one != other);
    if have_two_leaders && one.term == other.term {
        return Some(Evidence::Leaders(one.term));
    }
    let lists = one.members.as_ref().zip(other.members.as_ref())?;
    let are_apart = have_two_leaders && (excludes(lists.0, other) || excludes(lists.1, one));
    (are_apart || (one.id == other.id && lists.0 != lists.1)).then_some(Evidence::Lists)
}

impl Sighting {
    /// Whether one member can say this, and then that.
    fn precedes(&self, later: &Self) -> bool {
        self.id == later.id
            && self.term <= later.term
            && self.applied <= later.applied
            && self.revision <= later.revision
    }
}

fn excludes(list: &[Member], other: &Sighting) -> bool {
    list.iter().all(|listed| ![Some(other.id), other.leader].contains(&Some(MemberId(listed.id))))
}

fn describe(one: &str, other: &str, evidence: Evidence) -> Finding {
    let reason = match evidence {
        Evidence::ClusterIds(one, other) => {
            format!("they belong to the clusters {} and {}", to_hex(one), to_hex(other))
        }
        Evidence::Leaders(term) => format!("they have the same cluster id, but different leaders in term {term}"),
        Evidence::Lists => "they have the same cluster id, but different member lists".to_owned(),
        Evidence::Positions => "they have the same ids, but different revisions or logs".to_owned(),
        Evidence::Hashes(revision) => format!("they have the same ids, but different data at revision {revision}"),
    };
    let summary =
        format!("{one} and {other} are not one cluster: {reason}. Each takes writes that the other never gets.");
    let (cause, remedy) = match evidence {
        Evidence::ClusterIds(..) => (Cause::OtherCluster, "Correct the endpoints of all clients."),
        _ => (
            Cause::SplitCluster,
            "Send all clients to one side, and save a snapshot of each before you change anything else.",
        ),
    };
    let advice = format!(
        "{remedy} If one snapshot was restored on each machine by itself, restore the best one on all of them, with \
         the same --initial-cluster and each member's own --name and --initial-advertise-peer-urls."
    );
    finding(Severity::Critical, cause, 0, summary, advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(id: u64, leader: u64, revision: i64, listed: &[u64]) -> Sighting {
        let members = Some(listed.iter().map(|&id| Member { id, ..Member::default() }).collect());
        Sighting { id: MemberId(id), leader: MemberId::from_wire(leader), revision, members, ..Sighting::default() }
    }

    fn steady(sighting: Sighting) -> [Sighting; 2] {
        [sighting.clone(), sighting]
    }

    #[test]
    fn what_one_cluster_can_say_is_no_evidence() {
        let at = |revision| seen(1, 1, revision, &[1, 2]);
        assert_eq!(judge(&[at(5), at(9)], &[at(7), at(8)]), None, "two URLs of a busy member");
        assert_eq!(judge(&[at(5), at(1)], &[at(5), at(2)]), None, "it restarts");
        assert_eq!(judge(&[at(5), seen(1, 1, 5, &[1])], &steady(seen(1, 1, 5, &[1]))), None, "its list changes");
        assert_eq!(judge(&steady(at(5)), &steady(seen(2, 1, 3, &[1, 2, 3]))), None, "a member lags");
        let elected = Sighting { term: Term(1), ..seen(2, 2, 5, &[1, 2]) };
        assert_eq!(judge(&steady(at(5)), &steady(elected)), None, "a member has missed an election");
    }

    #[test]
    fn equal_ids_do_not_make_one_cluster() {
        let against = |other| judge(&steady(seen(1, 1, 5, &[1, 2])), &steady(other));
        assert_eq!(against(seen(1, 1, 6, &[1, 2])), Some(Evidence::Positions));
        assert_eq!(against(seen(1, 1, 5, &[1])), Some(Evidence::Lists));
        assert_eq!(against(seen(2, 2, 5, &[1, 2])), Some(Evidence::Leaders(Term(0))));
        assert_eq!(against(Sighting { term: Term(1), ..seen(2, 2, 5, &[2]) }), Some(Evidence::Lists), "forced");
    }
}
