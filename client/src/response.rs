//! Responses: etcd's own messages under the names that clientv3 uses, with extension traits for the fields that are
//! read most often. Revisions are plain `i64`s, because a newtype would need a second set of message types.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::{Header, KeyValueExt};
//!
//! let put = client.put("a", "1").await?;
//! let got = client.get("a").await?;
//! assert_eq!(got.kvs[0].mod_revision, put.revision());
//! assert_eq!((got.kvs[0].key_text(), got.kvs[0].value_text()), ("a".into(), "1".into()));
//! assert_eq!(got.kvs[0].lease_id(), None);
//! # Ok(()) }
//! ```

use std::borrow::Cow;
use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use bytes::Bytes;
pub use kvorum_api::etcdserverpb::{
    AlarmMember, AlarmResponse, AlarmType, AuthDisableResponse, AuthEnableResponse, AuthRoleAddResponse,
    AuthRoleDeleteResponse, AuthRoleGetResponse, AuthRoleGrantPermissionResponse, AuthRoleListResponse,
    AuthRoleRevokePermissionResponse, AuthStatusResponse, AuthUserAddResponse, AuthUserChangePasswordResponse,
    AuthUserDeleteResponse, AuthUserGetResponse, AuthUserGrantRoleResponse, AuthUserListResponse,
    AuthUserRevokeRoleResponse, AuthenticateResponse, CompactionResponse as CompactResponse, DefragmentResponse,
    DeleteRangeResponse as DeleteResponse, DowngradeResponse, HashKvResponse, HashResponse, LeaseGrantResponse,
    LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse, Member,
    MemberAddResponse, MemberListResponse, MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse,
    MoveLeaderResponse, PutResponse, RangeResponse as GetResponse, ResponseHeader, StatusResponse,
};
pub use kvorum_api::mvccpb::event::EventType;
pub use kvorum_api::mvccpb::{Event, KeyValue};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($number:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $name(pub $number);

        impl fmt::Display for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(formatter, "{:x}", self.0)
            }
        }

        impl fmt::LowerHex for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::LowerHex::fmt(&self.0, formatter)
            }
        }

        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, ParseIntError> {
                u64::from_str_radix(text, 16).map(|bits| Self(<$number>::from_ne_bytes(bits.to_ne_bytes())))
            }
        }

        impl From<$number> for $name {
            fn from(id: $number) -> Self {
                Self(id)
            }
        }
    };
}

id! {
    /// The id of a lease, shown and parsed in hexadecimal, as in etcdctl.
    LeaseId(i64)
}

id! {
    /// The id of a member, shown and parsed in hexadecimal, as in etcdctl.
    MemberId(u64)
}

/// Access to the header that every response has.
pub trait Header {
    /// The header: cluster, member, revision and raft term. etcd always sends one; if a server did not, all fields are
    /// zero.
    fn header(&self) -> ResponseHeader;

    /// The store's revision when the server answered.
    fn revision(&self) -> i64 {
        self.header().revision
    }
}

macro_rules! has_header {
    ($($response:ty),* $(,)?) => {
        $(impl Header for $response {
            fn header(&self) -> ResponseHeader {
                self.header.unwrap_or_default()
            }
        })*
    };
}

has_header!(
    AlarmResponse,
    AuthDisableResponse,
    AuthEnableResponse,
    AuthRoleAddResponse,
    AuthRoleDeleteResponse,
    AuthRoleGetResponse,
    AuthRoleGrantPermissionResponse,
    AuthRoleListResponse,
    AuthRoleRevokePermissionResponse,
    AuthStatusResponse,
    AuthUserAddResponse,
    AuthUserChangePasswordResponse,
    AuthUserDeleteResponse,
    AuthUserGetResponse,
    AuthUserGrantRoleResponse,
    AuthUserListResponse,
    AuthUserRevokeRoleResponse,
    AuthenticateResponse,
    CompactResponse,
    DefragmentResponse,
    DeleteResponse,
    DowngradeResponse,
    HashKvResponse,
    HashResponse,
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
    MemberAddResponse,
    MemberListResponse,
    MemberPromoteResponse,
    MemberRemoveResponse,
    MemberUpdateResponse,
    MoveLeaderResponse,
    PutResponse,
    GetResponse,
    StatusResponse,
);

/// Convenience methods to read a [`KeyValue`].
pub trait KeyValueExt {
    /// The key as text; invalid UTF-8 is replaced by U+FFFD.
    fn key_text(&self) -> Cow<'_, str>;

    /// The value as text; invalid UTF-8 is replaced by U+FFFD.
    fn value_text(&self) -> Cow<'_, str>;

    /// The lease that the key is attached to, if any.
    fn lease_id(&self) -> Option<LeaseId>;
}

impl KeyValueExt for KeyValue {
    fn key_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.key)
    }

    fn value_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.value)
    }

    fn lease_id(&self) -> Option<LeaseId> {
        (self.lease != 0).then_some(LeaseId(self.lease))
    }
}

/// Convenience methods to read an [`Event`].
pub trait EventExt {
    /// Whether the key was put and did not exist before.
    fn is_create(&self) -> bool;

    /// Whether the key was put and existed before.
    fn is_modify(&self) -> bool;

    /// Whether the key was deleted, by a request or because its lease ended.
    fn is_delete(&self) -> bool;

    /// The key.
    fn key(&self) -> &[u8];

    /// The value that was put; empty for a deletion.
    fn value(&self) -> &Bytes;

    /// The revision of the event.
    fn revision(&self) -> i64;
}

impl EventExt for Event {
    fn is_create(&self) -> bool {
        self.r#type() == EventType::Put && self.kv.as_ref().is_some_and(|kv| kv.create_revision == kv.mod_revision)
    }

    fn is_modify(&self) -> bool {
        self.r#type() == EventType::Put && !self.is_create()
    }

    fn is_delete(&self) -> bool {
        self.r#type() == EventType::Delete
    }

    fn key(&self) -> &[u8] {
        self.kv.as_ref().map_or(&[], |kv| &kv.key)
    }

    fn value(&self) -> &Bytes {
        static EMPTY: Bytes = Bytes::new();
        self.kv.as_ref().map_or(&EMPTY, |kv| &kv.value)
    }

    fn revision(&self) -> i64 {
        self.kv.as_ref().map_or(0, |kv| kv.mod_revision)
    }
}

#[cfg(test)]
mod tests {
    use super::{LeaseId, MemberId};

    #[test]
    fn ids_are_parsed_as_they_are_shown() {
        for id in [0x694d_7ee0_1f2a_0b05, -1].map(LeaseId) {
            assert_eq!(id.to_string().parse(), Ok(id));
        }
        assert_eq!("8e9e05c52164694d".parse(), Ok(MemberId(0x8e9e_05c5_2164_694d)));
        assert!("m1".parse::<MemberId>().is_err());
        assert_eq!(format!("{:016x}", LeaseId(0x1f)), "000000000000001f");
    }
}
