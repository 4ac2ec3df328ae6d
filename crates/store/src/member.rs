//! The members of the cluster, and the version that they agreed on.
//!
//! The rules are those of etcd's `membership.RaftCluster`. Nothing here communicates with a member.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kvorum_api::{EtcdError, MemberId, raftpb};
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::RecordError;

/// etcd's default for `--max-learners`.
pub const DEFAULT_LEARNERS_MAX: usize = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    pub id: MemberId,
    /// Empty until the member has published its attributes, except for the members that `--initial-cluster` names when
    /// the cluster is created.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

impl Member {
    /// Parses the JSON that a configuration change carries as its context.
    pub fn from_json(context: &[u8]) -> Result<Self, RecordError> {
        crate::keyspace::members::parse_value(context)
    }

    /// The JSON of etcd's `membership.Member`: what a configuration change carries as its context.
    pub fn to_json(&self) -> Vec<u8> {
        crate::keyspace::members::value(self).into_vec()
    }

    /// Whether the member has ever started: it publishes its client URLs when it first reaches a leader.
    pub fn has_started(&self) -> bool {
        !self.client_urls.is_empty()
    }
}

/// Names a member for log lines and errors: `b (http://10.0.0.2:2380)`. A member that has no name yet is shown with its
/// id.
impl fmt::Display for Member {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.is_empty() {
            write!(formatter, "{:x}", self.id)?;
        } else {
            formatter.write_str(&self.name)?;
        }
        write!(formatter, " ({})", self.peer_urls.join(", "))
    }
}

/// The member list as etcd serves it to its peers (`/members`), without the trailing newline.
pub fn members_to_json<'a>(members: impl IntoIterator<Item = &'a Member>) -> Vec<u8> {
    crate::keyspace::members::list(members)
}

/// Parses a peer's answer to `/members`.
pub fn members_from_json(json: &[u8]) -> Result<Vec<Member>, RecordError> {
    crate::keyspace::members::parse_list(json)
}

/// Whether a downgrade of the cluster is in progress, and to which version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Downgrade {
    pub enabled: bool,
    pub target_version: String,
}

/// The membership as of one log entry. A reader can keep this value, because later entries change a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub members: BTreeMap<MemberId, Member>,
    /// Ids of removed members, which can never be used again.
    pub removed: BTreeSet<MemberId>,
    pub cluster_version: Option<String>,
    pub downgrade: Downgrade,
}

impl Membership {
    /// Whether a member may have served clients since the cluster was founded or restored. A restore erases the client
    /// URLs and the removed members.
    pub fn has_served(&self) -> bool {
        self.members.values().any(Member::has_started) || !self.removed.is_empty()
    }

    /// Names a member for a log line or an error, as [`Member`]'s `Display` does. An unknown member is named by its id.
    pub fn describe(&self, member_id: MemberId) -> String {
        self.members.get(&member_id).map_or_else(|| format!("{member_id:x}"), Member::to_string)
    }
}

/// A committed configuration change, as far as the store records it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a member. `name` is empty except for the members that `--initial-cluster` names when the cluster is
    /// created.
    Add {
        id: MemberId,
        name: String,
        peer_urls: Vec<String>,
        learner: bool,
        /// The proposer's `--max-learners`, so that every member judges the change alike, also when it replays its log
        /// with other flags. etcd and earlier releases send none.
        learners_max: Option<usize>,
    },
    Promote {
        id: MemberId,
    },
    Remove {
        id: MemberId,
    },
    Update {
        id: MemberId,
        peer_urls: Vec<String>,
    },
}

/// Why a configuration change cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum MemberChangeError {
    #[error(transparent)]
    Type(#[from] prost::UnknownEnumValue),
    #[error("context of the change of member {id:x}: {error}")]
    Context { id: MemberId, error: serde_json::Error },
    #[error("got different member ID: {id:x} in the change, {in_context:x} in its context")]
    OtherId { id: MemberId, in_context: MemberId },
}

/// The fields of etcd's `membership.ConfigChangeContext` that the store needs. The names are in lower case, because the
/// struct is read from a [`GoObject`], which converts all field names to lower case.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ChangeContext {
    id: MemberId,
    #[serde(rename = "peerurls")]
    peer_urls: Vec<String>,
    #[serde(rename = "islearner")]
    is_learner: bool,
    #[serde(rename = "ispromote")]
    is_promote: bool,
    #[serde(rename = "maxlearners")]
    learners_max: Option<usize>,
    name: String,
}

/// A JSON object as Go's decoder reads it: field names are case-insensitive (here converted to lower case), the last
/// value of a repeated name counts, and `null` means absent.
struct GoObject(serde_json::Map<String, Value>);

impl<'de> Deserialize<'de> for GoObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Fields;

        impl<'de> Visitor<'de> for Fields {
            type Value = GoObject;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<GoObject, A::Error> {
                let mut taken = serde_json::Map::new();
                while let Some((name, value)) = fields.next_entry::<String, Value>()? {
                    if !value.is_null() {
                        taken.insert(name.to_ascii_lowercase(), value);
                    }
                }
                Ok(GoObject(taken))
            }
        }

        deserializer.deserialize_map(Fields)
    }
}

fn change_context(json: &[u8]) -> Result<ChangeContext, serde_json::Error> {
    // Go reads invalid UTF-8 as the replacement character.
    let GoObject(fields) = serde_json::from_str(&String::from_utf8_lossy(json))?;
    serde_json::from_value(Value::Object(fields))
}

impl MemberChange {
    /// Reads a committed configuration change, which is defined by its type and by the JSON of its context. An error
    /// stops the member, as in etcd.
    pub fn from_conf_change(change: &raftpb::ConfChange) -> Result<Self, MemberChangeError> {
        use raftpb::ConfChangeType::{ConfChangeAddLearnerNode, ConfChangeAddNode, ConfChangeRemoveNode};
        let id = MemberId(change.node_id());
        let kind = raftpb::ConfChangeType::try_from(change.r#type.unwrap_or(0))?;
        if kind == ConfChangeRemoveNode {
            return Ok(Self::Remove { id });
        }

        let json = change.context.as_deref().unwrap_or_default();
        let context = change_context(json).map_err(|error| MemberChangeError::Context { id, error })?;
        if context.id != id {
            return Err(MemberChangeError::OtherId { id, in_context: context.id });
        }

        let peer_urls = context.peer_urls;
        Ok(match kind {
            ConfChangeAddNode | ConfChangeAddLearnerNode if context.is_promote => Self::Promote { id },
            ConfChangeAddNode | ConfChangeAddLearnerNode => {
                let ChangeContext { name, is_learner: learner, learners_max, .. } = context;
                Self::Add { id, name, peer_urls, learner, learners_max }
            }
            _ => Self::Update { id, peer_urls },
        })
    }

    pub fn id(&self) -> MemberId {
        match self {
            Self::Add { id, .. } | Self::Promote { id } | Self::Remove { id } | Self::Update { id, .. } => *id,
        }
    }
}

impl Membership {
    /// Checks whether a committed membership change is still valid, as etcd's `ValidateConfigurationChange` does.
    /// `own_learners_max` is this member's `--max-learners`, which applies to a change that has no limit of its own.
    pub fn check(&self, change: &MemberChange, own_learners_max: usize) -> Result<(), EtcdError> {
        let id = change.id();
        if self.removed.contains(&id) {
            return Err(EtcdError::MemberNotFound);
        }

        let known = self.members.get(&id);
        match change {
            MemberChange::Add { peer_urls, learner, learners_max, .. } => {
                if known.is_some() {
                    return Err(EtcdError::MemberExist);
                }
                self.check_peer_urls(peer_urls, None)?;
                if *learner && self.learners() >= learners_max.unwrap_or(own_learners_max) {
                    return Err(EtcdError::TooManyLearners);
                }
                Ok(())
            }
            MemberChange::Promote { .. } => match known {
                None => Err(EtcdError::MemberNotFound),
                Some(member) if !member.is_learner => Err(EtcdError::MemberNotLearner),
                Some(_) => Ok(()),
            },
            MemberChange::Remove { .. } => match known {
                None => Err(EtcdError::MemberNotFound),
                // Refuse to remove the last voter. etcd's raft panics at this change, so no etcd member ever continues
                // with it applied.
                Some(member) if !member.is_learner && self.voters().count() == 1 => {
                    Err(EtcdError::MemberNotEnoughStarted)
                }
                Some(_) => Ok(()),
            },
            MemberChange::Update { peer_urls, .. } => {
                known.ok_or(EtcdError::MemberNotFound)?;
                self.check_peer_urls(peer_urls, Some(id))
            }
        }
    }

    pub fn learners(&self) -> usize {
        self.members.values().filter(|member| member.is_learner).count()
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| !member.is_learner)
    }

    /// Applies a checked change. Returns the member to store, or `None` if it was removed.
    pub(crate) fn apply(&mut self, change: MemberChange) -> Option<&Member> {
        let id = change.id();
        match change {
            MemberChange::Add { id, name, peer_urls, learner, .. } => {
                let member = Member { id, name, peer_urls, is_learner: learner, ..Member::default() };
                self.members.insert(id, member);
            }
            MemberChange::Promote { .. } => {
                self.members.get_mut(&id).expect("the check found the member").is_learner = false;
            }
            MemberChange::Remove { .. } => {
                self.members.remove(&id);
                self.removed.insert(id);
            }
            MemberChange::Update { peer_urls, .. } => {
                self.members.get_mut(&id).expect("the check found the member").peer_urls = peer_urls;
            }
        }
        self.members.get(&id)
    }

    fn check_peer_urls(&self, peer_urls: &[String], except: Option<MemberId>) -> Result<(), EtcdError> {
        let mut others = self.members.values().filter(|member| Some(member.id) != except);
        if others.any(|member| member.peer_urls.iter().any(|url| peer_urls.contains(url))) {
            return Err(EtcdError::PeerURLExist);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(id: MemberId, url: &str, learner: bool) -> MemberChange {
        MemberChange::Add { id, name: String::new(), peer_urls: vec![url.to_owned()], learner, learners_max: None }
    }

    #[test]
    fn changes_are_checked_as_etcd_checks_them() {
        let mut membership = Membership::default();
        let mut change = |change: MemberChange| {
            membership.check(&change, DEFAULT_LEARNERS_MAX)?;
            membership.apply(change);
            Ok(())
        };
        assert_eq!(change(add(MemberId(1), "http://a", false)), Ok(()));
        assert_eq!(change(add(MemberId(1), "http://b", false)), Err(EtcdError::MemberExist));
        assert_eq!(change(add(MemberId(2), "http://a", false)), Err(EtcdError::PeerURLExist));
        assert_eq!(change(add(MemberId(2), "http://b", true)), Ok(()));
        assert_eq!(change(add(MemberId(3), "http://c", true)), Err(EtcdError::TooManyLearners));
        assert_eq!(change(MemberChange::Remove { id: MemberId(1) }), Err(EtcdError::MemberNotEnoughStarted));
        assert_eq!(change(MemberChange::Promote { id: MemberId(1) }), Err(EtcdError::MemberNotLearner));
        assert_eq!(change(MemberChange::Promote { id: MemberId(4) }), Err(EtcdError::MemberNotFound));
        assert_eq!(change(MemberChange::Promote { id: MemberId(2) }), Ok(()));
        let update = |id, url: &str| MemberChange::Update { id, peer_urls: vec![url.to_owned()] };
        assert_eq!(change(update(MemberId(2), "http://a")), Err(EtcdError::PeerURLExist));
        assert_eq!(change(update(MemberId(2), "http://b")), Ok(()));
        assert_eq!(change(update(MemberId(9), "http://z")), Err(EtcdError::MemberNotFound));
        assert_eq!(change(MemberChange::Remove { id: MemberId(2) }), Ok(()));
        assert_eq!(change(MemberChange::Remove { id: MemberId(2) }), Err(EtcdError::MemberNotFound));
        assert_eq!(change(add(MemberId(2), "http://b", false)), Err(EtcdError::MemberNotFound));
        assert_eq!(membership.members.len(), 1);
    }

    #[test]
    fn the_limit_in_a_change_replaces_the_members_own() {
        for (proposers, own, expected) in [(0, 1, Err(EtcdError::TooManyLearners)), (1, 0, Ok(()))] {
            let context = format!(r#"{{"id":7,"peerURLs":["http://a"],"isLearner":true,"maxLearners":{proposers}}}"#);
            let change = raftpb::ConfChange { node_id: Some(7), context: Some(context.into()), ..Default::default() };
            let change = MemberChange::from_conf_change(&change).expect("a valid context");
            assert_eq!(Membership::default().check(&change, own), expected);
        }
    }

    #[test]
    fn learners_are_limited_as_configured() {
        let mut membership = Membership::default();
        for (id, learners_max, expected) in [
            (1, 0, Err(EtcdError::TooManyLearners)),
            (1, 1, Ok(())),
            (2, 1, Err(EtcdError::TooManyLearners)),
            (2, 2, Ok(())),
        ] {
            let change = add(MemberId(id), &format!("http://{id}"), true);
            assert_eq!(membership.check(&change, learners_max), expected, "{id} of {learners_max}");
            if expected.is_ok() {
                membership.apply(change);
            }
        }
        assert_eq!((membership.learners(), membership.voters().count()), (2, 0));
    }

    /// The contexts are from entries that etcd 3.7.1 wrote.
    #[test]
    fn configuration_changes_are_read_from_etcds_entries() {
        use raftpb::ConfChangeType as Kind;
        let urls = || vec!["http://a:1".to_owned()];
        let read = |kind: Kind, context: &'static str| {
            let context = (!context.is_empty()).then(|| bytes::Bytes::from_static(context.as_bytes()));
            let r#type = Some(kind as i32);
            MemberChange::from_conf_change(&raftpb::ConfChange { id: None, r#type, node_id: Some(7), context })
                .map_err(|error| error.to_string())
        };
        for (kind, context, expected) in [
            (
                Kind::ConfChangeAddNode,
                r#"{"id":7,"peerURLs":["http://a:1"],"name":"x"}"#,
                MemberChange::Add {
                    id: MemberId(7),
                    name: "x".to_owned(),
                    peer_urls: urls(),
                    learner: false,
                    learners_max: None,
                },
            ),
            (
                Kind::ConfChangeAddLearnerNode,
                r#"{"id":7,"peerURLs":["http://a:1"],"isLearner":true}"#,
                MemberChange::Add {
                    id: MemberId(7),
                    name: String::new(),
                    peer_urls: urls(),
                    learner: true,
                    learners_max: None,
                },
            ),
            (
                Kind::ConfChangeAddNode,
                r#"{"id":7,"peerURLs":null,"isPromote":true}"#,
                MemberChange::Promote { id: MemberId(7) },
            ),
            (
                Kind::ConfChangeUpdateNode,
                r#"{"id":7,"peerURLs":["http://a:1"]}"#,
                MemberChange::Update { id: MemberId(7), peer_urls: urls() },
            ),
            (Kind::ConfChangeRemoveNode, "", MemberChange::Remove { id: MemberId(7) }),
            // etcd does not write this but accepts it.
            (
                Kind::ConfChangeUpdateNode,
                r#"{"ID":8,"id":7,"PEERurls":["http://a:1"],"name":null,"new":{"id":9}}"#,
                MemberChange::Update { id: MemberId(7), peer_urls: urls() },
            ),
        ] {
            assert_eq!(read(kind, context), Ok(expected));
        }
        for context in ["", "{", r#"{"id":8,"peerURLs":null}"#] {
            assert!(read(Kind::ConfChangeAddNode, context).is_err(), "{context}");
            assert!(read(Kind::ConfChangeUpdateNode, context).is_err(), "{context}");
        }
    }
}
