//! Chooses one cluster if the endpoints belong to several, because the list is wrong or a member was started with the
//! wrong data. Answers of different clusters must not be mixed, so endpoints of all other clusters are not used. This
//! module does no I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_api::etcdserverpb::ResponseHeader;
use kvorum_api::fields::{Content, take_field};
use prost::Message;

/// What is known about an endpoint's cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Membership {
    /// The first attempt to connect has not ended yet.
    #[default]
    Connecting,
    /// The endpoint's cluster is unknown, because the endpoint does not answer, or answers only after a login.
    Unknown,
    /// A member of the cluster with this id.
    Cluster(u64),
}

/// Which endpoints may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// No endpoint may be used yet, because endpoints that are still connecting may change the choice.
    Undecided,
    /// All endpoints may be used, because no endpoint's cluster is known.
    Any,
    /// The endpoints of the cluster with this id may be used, and the endpoints whose cluster is unknown.
    One(u64),
    /// No endpoint may be used: the endpoints belong to different clusters, and no cluster has more of them than every
    /// other.
    Tied,
}

impl Choice {
    /// Whether an endpoint is known to belong to another cluster than the chosen one.
    pub fn excludes(self, membership: Membership) -> bool {
        matches!((self, membership), (Self::One(ours), Membership::Cluster(theirs)) if ours != theirs)
    }
}

/// Chooses the cluster that most endpoints belong to. While some endpoint belongs to the cluster in use, that cluster
/// is replaced only by a cluster with more than half of all endpoints, as after a restore from a snapshot. Otherwise
/// the choice waits for endpoints that are still connecting, until `waited` is true.
pub fn choose(in_use: Option<u64>, endpoints: &[Membership], waited: bool) -> Choice {
    let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
    for membership in endpoints {
        if let Membership::Cluster(id) = membership {
            *counts.entry(*id).or_default() += 1;
        }
    }

    let Some((&first, &most)) = counts.iter().max_by_key(|(_, count)| **count) else { return Choice::Any };
    if most > endpoints.len() / 2 {
        return Choice::One(first);
    }
    if let Some(in_use) = in_use.filter(|id| counts.contains_key(id)) {
        return Choice::One(in_use);
    }

    if endpoints.contains(&Membership::Connecting) && !waited {
        return Choice::Undecided;
    }
    let is_tied = counts.values().filter(|count| **count == most).count() > 1;
    if is_tied { Choice::Tied } else { Choice::One(first) }
}

/// The id of the cluster that an encoded answer comes from. Every answer of etcd's API begins with a `ResponseHeader`;
/// None if these bytes do not, or if the id is 0.
pub fn cluster_of(answer: &Bytes) -> Option<u64> {
    let (1, Content::Bytes(header)) = take_field(&mut answer.as_ref())? else { return None };
    let header = ResponseHeader::decode(header).ok()?;
    Some(header.cluster_id).filter(|id| *id != 0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use kvorum_api::etcdserverpb::{RangeResponse, RangeStreamResponse};

    use super::Choice::{Any, One, Tied, Undecided};
    use super::Membership::{Cluster, Connecting, Unknown};
    use super::*;

    const A: Membership = Cluster(1);
    const B: Membership = Cluster(2);

    #[test]
    fn the_majority_decides_and_otherwise_the_cluster_in_use_is_kept() {
        for (in_use, endpoints, waited, choice) in [
            (None, &[Connecting, Connecting][..], false, Any),
            (None, &[Unknown, Connecting], false, Any),
            (None, &[A], false, One(1)),
            (None, &[Connecting, Connecting, B], false, Undecided),
            (None, &[Connecting, Connecting, B], true, One(2)),
            (None, &[Unknown, Unknown, B], false, One(2)),
            (None, &[A, A, Connecting], false, One(1)),
            (None, &[A, A, B], false, One(1)),
            (None, &[A, B], false, Tied),
            (None, &[A, B, Unknown], false, Tied),
            (None, &[A, A, B, Unknown, Unknown], false, One(1)),
            (Some(1), &[A, B], false, One(1)),
            (Some(1), &[A, B, B, Unknown], false, One(1)),
            // A cluster was restored: its endpoints become those of a new one, one by one.
            (Some(1), &[B, A, A], false, One(1)),
            (Some(1), &[B, B, A], false, One(2)),
            (Some(1), &[B], false, One(2)),
            (Some(1), &[Unknown, Unknown, B], false, One(2)),
        ] {
            assert_eq!(choose(in_use, endpoints, waited), choice, "{in_use:?} {endpoints:?} {waited}");
        }
        assert!(One(1).excludes(B) && !One(1).excludes(A) && !One(1).excludes(Unknown) && !Tied.excludes(A));
    }

    #[test]
    fn the_cluster_id_is_read_from_the_header() {
        let header = ResponseHeader { cluster_id: 0xcdf8_1818_e32a_47bb, ..ResponseHeader::default() };
        let range = RangeResponse { header: Some(header), count: 3, ..RangeResponse::default() };
        let encoded = |message: &dyn Fn() -> Vec<u8>| Bytes::from(message());
        assert_eq!(cluster_of(&encoded(&|| range.encode_to_vec())), Some(header.cluster_id));
        let streamed = RangeStreamResponse { range_response: Some(range.clone()) };
        assert_eq!(cluster_of(&encoded(&|| streamed.encode_to_vec())), None);
        assert_eq!(cluster_of(&Bytes::new()), None);
        assert_eq!(cluster_of(&Bytes::from_static(b"\x0a\xff\xff")), None);
    }
}
