//! What a cluster records about its authority. Nothing in it is secret.
//!
//! Each record is the key of one permission of the role [`ROLE`]. Unlike keys, roles can be changed only by root, and
//! no deletion of a prefix touches them. They are replicated, audited and backed up without a new kind of log entry.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kvorum_net::certificate::CertificateFields;

use crate::Digest;
use crate::token::{Secret, Token};

/// The role whose permissions are the records. No user needs it.
pub const ROLE: &str = "kvorum:enrollment";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// All members have the authority with this fingerprint, and trust no other.
    Authority(Digest),
    /// An operator wants the authority with this fingerprint replaced.
    Change(Digest),
    /// A join token, by the hash of its secret.
    Token { authority: Digest, hash: Digest, expires_unix_seconds: i64 },
    /// A certificate of `kvorumctl credentials add`, in DER. It outlasts the authority that has signed it.
    Certificate { name: String, der: Vec<u8> },
    /// The certificate with this serial number is revoked.
    Revoked(Vec<u8>),
}

impl Record {
    pub fn of_token(token: &Token, lifetime: Duration, now_unix_seconds: i64) -> Self {
        let expires_unix_seconds = now_unix_seconds.saturating_add_unsigned(lifetime.as_secs());
        Self::Token { authority: token.authority, hash: Digest::of(&token.secret), expires_unix_seconds }
    }

    pub fn to_key(&self) -> String {
        let text = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let fields = match self {
            Self::Authority(fingerprint) => format!("authority/{}", text(&fingerprint.0)),
            Self::Change(fingerprint) => format!("change/{}", text(&fingerprint.0)),
            Self::Token { authority, hash, expires_unix_seconds } => {
                format!("token/{}/{}/{expires_unix_seconds}", text(&authority.0), text(&hash.0))
            }
            Self::Certificate { name, der } => format!("certificate/{name}/{}", text(der)),
            Self::Revoked(serial) => format!("revoked/{}", text(serial)),
        };
        format!("{ROLE}/{fields}")
    }

    /// `None` for a key that is no record, or one of a later release.
    fn of_key(key: &[u8]) -> Option<Self> {
        let bytes = |text: &str| URL_SAFE_NO_PAD.decode(text).ok();
        let digest = |text: &str| Some(Digest(bytes(text)?.try_into().ok()?));
        Some(match str::from_utf8(key).ok()?.split('/').collect::<Vec<_>>()[..] {
            [ROLE, "authority", fingerprint] => Self::Authority(digest(fingerprint)?),
            [ROLE, "change", fingerprint] => Self::Change(digest(fingerprint)?),
            [ROLE, "token", authority, hash, expiry] => Self::Token {
                authority: digest(authority)?,
                hash: digest(hash)?,
                expires_unix_seconds: expiry.parse().ok()?,
            },
            [ROLE, "certificate", name, der] => Self::Certificate { name: name.to_owned(), der: bytes(der)? },
            [ROLE, "revoked", serial] => Self::Revoked(bytes(serial)?),
            _ => return None,
        })
    }

    /// Whether the record has no use any more, once `current` is the cluster's authority.
    pub fn is_outdated(&self, current: Digest, now_unix_seconds: i64) -> bool {
        match self {
            Self::Authority(authority) | Self::Change(authority) => *authority != current,
            Self::Token { authority, expires_unix_seconds, .. } => {
                *authority != current || *expires_unix_seconds <= now_unix_seconds
            }
            // A leader whose clock is years ahead must not delete these.
            Self::Certificate { .. } | Self::Revoked(_) => false,
        }
    }
}

/// A recorded certificate of an application.
pub struct Credential<'a> {
    pub name: &'a str,
    pub der: &'a [u8],
    pub fields: CertificateFields,
    pub is_revoked: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records(pub Vec<Record>);

impl Records {
    /// Reads the keys of the role's permissions.
    pub fn of_keys<'a>(keys: impl IntoIterator<Item = &'a [u8]>) -> Self {
        Self(keys.into_iter().filter_map(Record::of_key).collect())
    }

    pub fn has(&self, record: &Record) -> bool {
        self.0.contains(record)
    }

    /// The fingerprint of the cluster's authority; `None` while it is being changed.
    pub fn settled_authority(&self) -> Option<Digest> {
        let mut states = self.0.iter().filter(|record| matches!(record, Record::Authority(_) | Record::Change(_)));
        match (states.next()?, states.next()) {
            (Record::Authority(fingerprint), None) => Some(*fingerprint),
            _ => None,
        }
    }

    /// Whether a token with this secret lets a machine join the cluster of the authority `current`.
    pub fn admits(&self, secret: &Secret, current: Digest, now_unix_seconds: i64) -> bool {
        let is_its = |record: &&Record| matches!(record, Record::Token { hash, .. } if *hash == Digest::of(secret));
        self.0.iter().filter(is_its).any(|token| !token.is_outdated(current, now_unix_seconds))
    }

    /// The recorded certificates, except those that could sign others or pose as a member.
    pub fn credentials(&self) -> impl Iterator<Item = Credential<'_>> {
        self.0.iter().filter_map(|record| {
            let Record::Certificate { name, der } = record else { return None };
            let fields = CertificateFields::parse(der).ok()?;
            let is_revoked = self.has(&Record::Revoked(fields.serial.clone()));
            (fields.is_end_entity && fields.dns_names.is_empty()).then_some(Credential {
                name,
                der,
                fields,
                is_revoked,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use kvorum_net::identity;

    use super::*;
    use crate::keyring::Keyring;

    #[test]
    fn records_are_read_as_they_were_written() {
        let [one, other] = [b"a", b"b"].map(|bytes| Digest::of(bytes));
        let records = vec![
            Record::Authority(one),
            Record::Change(other),
            Record::Token { authority: one, hash: other, expires_unix_seconds: 7 },
            Record::Certificate { name: "shop".to_owned(), der: vec![0xff; 9] },
            Record::Revoked(vec![1, 2]),
        ];
        let keys: Vec<_> = records.iter().map(Record::to_key).chain([format!("{ROLE}/later/1")]).collect();
        assert_eq!(Records::of_keys(keys.iter().map(String::as_bytes)).0, records);
    }

    #[test]
    fn a_token_admits_only_to_its_authority_and_until_it_expires() {
        let [authority, next] = [b"a", b"b"].map(|bytes| Digest::of(bytes));
        let [token, other] = [(); 2].map(|()| Token::new(authority, Vec::new()).expect("made"));
        let records = Records(vec![Record::of_token(&token, Duration::from_secs(60), 100)]);
        assert!(records.admits(&token.secret, authority, 159));
        assert!(!records.admits(&token.secret, authority, 160));
        assert!(!records.admits(&token.secret, next, 100) && !records.admits(&other.secret, authority, 100));
    }

    #[test]
    fn a_recorded_authority_is_no_credential() {
        let der = identity::chain(Keyring::new().expect("made").trusted().as_bytes()).expect("PEM").remove(0);
        assert_eq!(Records(vec![Record::Certificate { name: "shop".to_owned(), der }]).credentials().count(), 0);
    }
}
