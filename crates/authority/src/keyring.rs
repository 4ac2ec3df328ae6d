//! The authority that all members of a cluster share, with its private key.

use std::fmt;

use kvorum_net::certificate::CertificateFields;
use kvorum_net::identity;
use rcgen::{BasicConstraints, KeyPair};
use serde::{Deserialize, Serialize};

use crate::Digest;
use crate::issuing::{Authority, IssueError, authority_certificate, new_key};

/// The changes of the authority through which an application's `ca.crt` can keep working. Java rejects a member that
/// presents more than ten certificates.
const LINKS_MAX: usize = 8;

/// The changes through which every client verifies. By default, Java follows a chain through five authorities at most.
pub const SAFE_CHANGES_MAX: u64 = 4;

/// One generation of a cluster's authority. All certificates and the key are in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Fields", into = "Fields")]
pub struct Keyring {
    fields: Fields,
    fingerprint: Digest,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Fields {
    generation: u64,
    key: String,
    /// Self-signed.
    certificate: String,
    /// What a member presents after its own certificate: this authority and its predecessors, each signed by the one
    /// before it. The first authority of a cluster has signed itself.
    chain: Vec<String>,
    /// The previous authority, which is trusted until every member has this one.
    predecessor: Option<String>,
}

impl Keyring {
    /// The authority of a new cluster.
    pub fn new() -> Result<Self, IssueError> {
        let key = new_key()?;
        let certificate = authority_certificate(&key, BasicConstraints::Unconstrained)?;
        let chain = vec![certificate.clone()];
        Ok(Self::of(Fields { generation: 0, key: key.serialize_pem(), certificate, chain, predecessor: None }))
    }

    /// The authority that replaces this one. It is not [complete](Self::is_complete).
    pub fn successor(&self) -> Result<Self, IssueError> {
        let key = new_key()?;
        let links = std::iter::once(self.authority().link_to(&key)?).chain(self.fields.chain.iter().cloned());
        Ok(Self::of(Fields {
            generation: self.fields.generation.saturating_add(1),
            certificate: authority_certificate(&key, BasicConstraints::Unconstrained)?,
            key: key.serialize_pem(),
            chain: links.take(LINKS_MAX).collect(),
            predecessor: Some(self.fields.certificate.clone()),
        }))
    }

    /// This authority, without trust in its predecessor.
    #[must_use]
    pub fn completed(&self) -> Self {
        Self::of(Fields { predecessor: None, ..self.fields.clone() })
    }

    /// Whether the previous authority is no longer trusted.
    pub fn is_complete(&self) -> bool {
        self.fields.predecessor.is_none()
    }

    /// How often the authority was changed, also by restores.
    pub fn changes(&self) -> u64 {
        self.fields.generation
    }

    /// The hash of the first certificate of the [chain](Self::chain).
    pub fn fingerprint(&self) -> Digest {
        self.fingerprint
    }

    /// Orders keyrings from old to new. The fingerprint decides between two that different leaders have made.
    pub fn rank(&self) -> impl Ord + use<> {
        (self.fields.generation, self.is_complete(), self.fingerprint)
    }

    pub fn authority(&self) -> Authority {
        self.fields.authority().expect("a keyring is checked when it is made")
    }

    /// The certificates that follow a member's own.
    pub fn chain(&self) -> String {
        self.fields.chain.concat()
    }

    /// The certificates of the trusted authorities.
    pub fn trusted(&self) -> String {
        self.fields.certificate.clone() + self.fields.predecessor.as_deref().unwrap_or_default()
    }

    fn of(fields: Fields) -> Self {
        fields.try_into().expect("this module makes only valid keyrings")
    }
}

impl Fields {
    fn authority(&self) -> Option<Authority> {
        let pair = identity::certified_key(self.certificate.as_bytes(), self.key.as_bytes()).ok()?;
        Some(Authority::new(KeyPair::from_pem(&self.key).ok()?, &CertificateFields::parse(pair.cert.first()?).ok()?))
    }
}

impl TryFrom<Fields> for Keyring {
    type Error = &'static str;

    fn try_from(fields: Fields) -> Result<Self, Self::Error> {
        fields.authority().ok_or("the key is not that of the certificate")?;
        let chain = identity::certified_key(fields.chain.concat().as_bytes(), fields.key.as_bytes());
        let fingerprint = Digest::of(&chain.map_err(|_| "the key is not that of the chain")?.cert[0]);
        Ok(Self { fields, fingerprint })
    }
}

impl From<Keyring> for Fields {
    fn from(keyring: Keyring) -> Self {
        keyring.fields
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fields: Fields { generation, .. }, fingerprint } = self;
        write!(formatter, "Keyring({generation}, {fingerprint}, complete: {})", self.is_complete())
    }
}

#[cfg(test)]
mod tests {
    use kvorum_net::certificate::Purpose;
    use kvorum_net::certs_dir::Holder;
    use kvorum_net::trust::Trusted;
    use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

    use super::*;
    use crate::issuing::{DAY, Subject};

    /// Whether somebody who trusts `trusted` accepts a member of `signer`.
    fn accepts(trusted: &Keyring, signer: &Keyring) -> bool {
        let (subject, key) = (Subject::member("m1").expect("a host"), new_key().expect("a key"));
        let own = signer.authority().issue(&Holder::Member("m1".to_owned()), &subject, &key, DAY).expect("issued");
        let chain = identity::chain((own + &signer.chain()).as_bytes()).expect("PEM");
        let chain: Vec<CertificateDer<'_>> = chain.into_iter().map(Into::into).collect();
        let trusted = Trusted::from_pem(trusted.trusted().as_bytes()).expect("PEM");
        trusted.verify(&chain[0], &chain[1..], Purpose::Server, UnixTime::now()).is_ok()
    }

    #[test]
    fn old_and_new_members_accept_each_other_until_the_change_is_complete() {
        let old = Keyring::new().expect("made");
        let new = old.successor().expect("made");
        assert!(accepts(&old, &new) && accepts(&new, &old));
        assert!(accepts(&new.completed(), &new) && !accepts(&new.completed(), &old));
        assert!(old.rank() < new.rank() && new.rank() < new.completed().rank());
        assert_eq!(new.fingerprint(), new.completed().fingerprint());
    }

    #[test]
    fn an_application_verifies_members_through_eight_changes() {
        let next = |last: &Keyring| Some(last.successor().expect("made").completed());
        let all: Vec<_> = std::iter::successors(Keyring::new().ok(), next).take(10).collect();
        let verdicts: Vec<_> = all.iter().map(|signer| accepts(&all[0], signer)).collect();
        assert_eq!(verdicts, [[true; 9].as_slice(), &[false]].concat());
    }

    #[test]
    fn a_keyring_with_another_key_is_not_read() {
        let [one, other] = [(); 2].map(|()| Keyring::new().expect("made"));
        let read = |fields: &Fields| serde_json::from_value::<Keyring>(serde_json::json!(fields)).ok();
        assert_eq!(read(&one.fields), Some(one.clone()));
        assert_eq!(read(&Fields { key: other.fields.key, ..one.fields.clone() }), None);
        assert_eq!(read(&Fields { chain: Vec::new(), ..one.fields }), None);
    }
}
