//! Buckets `members` (member id in hexadecimal → JSON) and `members_removed` (member id in hexadecimal → `removed`).

use kvorum_api::MemberId;
use serde::{Deserialize, Serialize};

use crate::RecordError;
use crate::member::Member;

/// The value of every entry in `members_removed`.
pub const REMOVED: &[u8] = b"removed";

/// A member as etcd stores it in JSON. Field order and omitted fields match etcd's `membership.Member`.
#[derive(Serialize, Deserialize)]
struct MemberJson {
    id: MemberId,
    #[serde(rename = "peerURLs", default)]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Option::is_none")]
    client_urls: Option<Vec<String>>,
}

/// The id as etcd prints it: hexadecimal, without leading zeros.
pub fn key(id: MemberId) -> Box<[u8]> {
    format!("{id:x}").into_bytes().into()
}

pub fn parse_key(key: &[u8]) -> Result<MemberId, RecordError> {
    let text = std::str::from_utf8(key)?;
    Ok(u64::from_str_radix(text, 16).map(MemberId)?)
}

pub fn value(member: &Member) -> Box<[u8]> {
    super::go_json(&MemberJson::from(member)).into_bytes().into()
}

/// A list of members as etcd serves it to its peers; `null` when there are none.
pub fn list<'a>(members: impl IntoIterator<Item = &'a Member>) -> Vec<u8> {
    let members: Vec<MemberJson> = members.into_iter().map(MemberJson::from).collect();
    let members = (!members.is_empty()).then_some(members);
    super::go_json(&members).into_bytes()
}

/// Parses a list written by [`list`] or by etcd.
pub fn parse_list(json: &[u8]) -> Result<Vec<Member>, RecordError> {
    let members: Option<Vec<MemberJson>> = serde_json::from_slice(json)?;
    Ok(members.unwrap_or_default().into_iter().map(Member::from).collect())
}

/// Parses etcd's JSON of a member. Also accepts the context of a configuration change and ignores its additional
/// fields.
pub fn parse_value(value: &[u8]) -> Result<Member, RecordError> {
    let json: MemberJson = serde_json::from_slice(value)?;
    Ok(Member::from(json))
}

impl From<&Member> for MemberJson {
    fn from(member: &Member) -> Self {
        Self {
            id: member.id,
            peer_urls: (!member.peer_urls.is_empty()).then(|| member.peer_urls.clone()),
            is_learner: member.is_learner,
            name: member.name.clone(),
            client_urls: (!member.client_urls.is_empty()).then(|| member.client_urls.clone()),
        }
    }
}

impl From<MemberJson> for Member {
    fn from(json: MemberJson) -> Self {
        Self {
            id: json.id,
            name: json.name,
            peer_urls: json.peer_urls.unwrap_or_default(),
            client_urls: json.client_urls.unwrap_or_default(),
            is_learner: json.is_learner,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip_in_etcds_form() {
        let mut member = Member {
            id: MemberId(13668033151171901709),
            name: "default".to_owned(),
            peer_urls: vec!["http://127.0.0.1:23801".to_owned()],
            client_urls: Vec::new(),
            is_learner: false,
        };
        assert_eq!(&*key(member.id), b"bdae9bbc11dd390d");
        assert_eq!(parse_key(b"bdae9bbc11dd390d").ok(), Some(member.id));
        assert!(parse_key(b"xyz").is_err());
        assert_eq!(
            &*value(&member),
            br#"{"id":13668033151171901709,"peerURLs":["http://127.0.0.1:23801"],"name":"default"}"#
        );
        member.client_urls = vec!["http://a?b&c".to_owned()];
        member.is_learner = true;
        let stored = value(&member);
        assert_eq!(
            std::str::from_utf8(&stored).expect("JSON"),
            r#"{"id":13668033151171901709,"peerURLs":["http://127.0.0.1:23801"],"isLearner":true,"name":"default","clientURLs":["http://a?b\u0026c"]}"#
        );
        assert_eq!(parse_value(&stored).ok(), Some(member.clone()));
        let listed = list([&member, &member]);
        assert_eq!(listed, [b"[", &*stored, b",", &*stored, b"]"].concat());
        assert_eq!(parse_list(&listed).ok(), Some(vec![member.clone(), member]));
        assert_eq!((list([]), parse_list(b"null\n").ok()), (b"null".to_vec(), Some(Vec::new())));
    }
}
