//! What the certificates contain. Keys are ECDSA on P-256.
//!
//! A common name logs in as that user, so only certificates of users have one. Whoever can read a member's key gets no
//! user's rights at the client port by it, and the JSON gateway, which refuses common names, accepts it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum_net::certificate::CertificateFields;
use kvorum_net::certs_dir::{AUTHORITY_PREFIX, Holder, MEMBER_MARK};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
};
use tokio_rustls::rustls::pki_types::DnsName;

pub const DAY: Duration = Duration::from_secs(24 * 3600);

pub const AUTHORITY_VALIDITY: Duration = DAY.saturating_mul(3650);

/// Certificates are valid this long before they were made, for machines whose clocks are behind.
const BACKDATING: Duration = Duration::from_secs(3600);

/// Tools and probes on a member's machine connect to these.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

const PEM_LINE_BYTES: usize = 48;

/// Why no certificate was made.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error("the authority has expired")]
    Expired,
    #[error("the system gives no random numbers")]
    NoRandomness,
    #[error(transparent)]
    Library(#[from] rcgen::Error),
}

/// What a certificate says about its holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    Member {
        hosts: BTreeSet<String>,
    },
    /// The name is the common name. It may differ from the name of the file, which anybody can rename.
    User {
        name: String,
    },
    /// A client that logs in with a password or token.
    Anonymous,
}

impl Subject {
    /// `None` if a certificate cannot be valid for this host.
    pub fn member(host: &str) -> Option<Self> {
        let host = match host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
            Ok(address) => address.to_canonical().to_string(),
            Err(_) => {
                DnsName::try_from(host.strip_prefix("*.").unwrap_or(host)).ok()?;
                host.trim_end_matches('.').to_ascii_lowercase()
            }
        };
        Some(Self::Member { hosts: LOOPBACK.into_iter().map(str::to_owned).chain([host]).collect() })
    }

    /// A member that is reached at these hosts. Those for which no certificate can be valid are left out.
    pub fn member_at<'a>(hosts: impl IntoIterator<Item = &'a str>) -> Self {
        let all = hosts.into_iter().chain(LOOPBACK).filter_map(Self::member);
        Self::Member { hosts: all.flat_map(|subject| subject.hosts()).collect() }
    }

    pub fn of(holder: &Holder, fields: &CertificateFields) -> Self {
        match holder {
            Holder::Member(_) => {
                let names = fields.dns_names.iter().filter(|name| *name != MEMBER_MARK).cloned();
                Self::Member { hosts: names.chain(fields.ip_addresses.iter().map(IpAddr::to_string)).collect() }
            }
            Holder::User(_) if fields.common_name.is_empty() => Self::Anonymous,
            Holder::User(_) => Self::User { name: fields.common_name.clone() },
        }
    }

    /// With the hosts of both; `None` if they are of different kinds.
    pub fn merged_with(self, other: &Self) -> Option<Self> {
        match (self, other) {
            (Self::Member { hosts }, Self::Member { hosts: more }) => Some(Self::Member { hosts: &hosts | more }),
            (one, other) => (one == *other).then_some(one),
        }
    }

    pub fn hosts(&self) -> Vec<String> {
        match self {
            Self::Member { hosts } => hosts.iter().cloned().collect(),
            Self::User { .. } | Self::Anonymous => Vec::new(),
        }
    }
}

/// An authority that can sign.
pub struct Authority {
    name: String,
    issuer: Issuer<'static, KeyPair>,
    end: SystemTime,
}

impl Authority {
    /// `certificate` is one that [`authority_certificate`] made for this key.
    pub fn new(key: KeyPair, certificate: &CertificateFields) -> Self {
        Self {
            name: authority_name(&key),
            issuer: Issuer::new(authority_parameters(&key, BasicConstraints::Unconstrained), key),
            end: end_of(certificate),
        }
    }

    pub fn has_issued(&self, certificate: &CertificateFields) -> bool {
        certificate.issuer_common_name == self.name
    }

    /// Whether a certificate that should last for `lifetime` is due: it is another authority's, or half of its time has
    /// passed. So is one that begins or ends too late, because the clock or the lifetime has changed.
    pub fn should_renew(&self, certificate: &CertificateFields, lifetime: Duration, now: SystemTime) -> bool {
        let (end, new_end) = (end_of(certificate), self.end.min(now + lifetime));
        let has_begun = certificate.valid.0 <= unix_seconds(now);
        !self.has_issued(certificate) || !has_begun || end + lifetime / 2 <= new_end || end > new_end + lifetime / 2
    }

    /// Signs the authority with the key `next`, so that whoever trusts this one accepts the certificates of that one.
    pub fn link_to(&self, next: &KeyPair) -> Result<String, IssueError> {
        let mut parameters = authority_parameters(next, BasicConstraints::Unconstrained);
        parameters.use_authority_key_identifier_extension = true;
        Ok(dated(parameters, AUTHORITY_VALIDITY)?.signed_by(next, &self.issuer)?.pem())
    }

    /// Returns the certificate in PEM.
    pub fn issue(
        &self,
        holder: &Holder,
        subject: &Subject,
        key: &KeyPair,
        validity: Duration,
    ) -> Result<String, IssueError> {
        let authority_validity = self.end.duration_since(SystemTime::now()).map_err(|_| IssueError::Expired)?;
        let is_member = matches!(subject, Subject::Member { .. });
        let names: Vec<String> = subject.hosts().into_iter().chain(is_member.then(|| MEMBER_MARK.to_owned())).collect();
        let mut parameters = CertificateParams::new(names)?;
        parameters.distinguished_name = match subject {
            Subject::User { name } => distinguished_name(DnType::CommonName, name),
            _ => distinguished_name(DnType::OrganizationalUnitName, holder.name()),
        };
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.use_authority_key_identifier_extension = true;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        parameters.extended_key_usages.extend(is_member.then_some(ExtendedKeyUsagePurpose::ServerAuth));
        let certificate = dated(parameters, validity.min(authority_validity))?.signed_by(key, &self.issuer);
        Ok(certificate?.pem())
    }

    /// Returns a list of these serial numbers in DER, the only form that etcd reads. It ends with the authority.
    pub fn revocation_list(&self, serials: &BTreeSet<Vec<u8>>) -> Result<Vec<u8>, IssueError> {
        let issued = SystemTime::now() - BACKDATING;
        let entry = |serial: &Vec<u8>| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: issued.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let parameters = CertificateRevocationListParams {
            this_update: issued.into(),
            next_update: self.end.into(),
            // No entry is ever removed, so each list of an authority has a higher number than the one before.
            crl_number: SerialNumber::from(serials.len() as u64),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(parameters.signed_by(&self.issuer)?.der().to_vec())
    }
}

/// The self-signed certificate of an authority with this key, in PEM. `depth` says whether it may sign other
/// authorities.
pub fn authority_certificate(key: &KeyPair, depth: BasicConstraints) -> Result<String, IssueError> {
    let certificate = dated(authority_parameters(key, depth), AUTHORITY_VALIDITY)?.self_signed(key);
    Ok(certificate?.pem())
}

/// The name follows from the key, so that two authorities never share one, and a key finds its certificate.
pub fn authority_name(key: &KeyPair) -> String {
    let hash = digest(&SHA256, key.public_key_raw());
    format!("{AUTHORITY_PREFIX}{}", kvorum_base::ids::bytes_to_hex(&hash.as_ref()[..8]))
}

/// rcgen's default curve is P-384, which makes each handshake several times as expensive.
pub fn new_key() -> Result<KeyPair, IssueError> {
    Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)
}

pub fn end_of(certificate: &CertificateFields) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(certificate.valid.1.max(0).unsigned_abs())
}

pub fn unix_seconds(time: SystemTime) -> i64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs().try_into().unwrap_or(i64::MAX))
}

pub fn certificate_pem(der: &[u8]) -> String {
    let lines: String = der.chunks(PEM_LINE_BYTES).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Bytes that nobody can guess.
pub fn random<const COUNT: usize>() -> Result<[u8; COUNT], IssueError> {
    let mut bytes = [0; COUNT];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| IssueError::NoRandomness)?;
    Ok(bytes)
}

fn authority_parameters(key: &KeyPair, depth: BasicConstraints) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = distinguished_name(DnType::CommonName, &authority_name(key));
    parameters.is_ca = IsCa::Ca(depth);
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters
}

fn distinguished_name(attribute: DnType, value: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(attribute, value);
    name
}

/// Adds the validity, and a serial number. rcgen would derive that from the key, and so repeat it in a renewal.
fn dated(mut parameters: CertificateParams, validity: Duration) -> Result<CertificateParams, IssueError> {
    let serial: [u8; 16] = random()?;
    parameters.serial_number = Some(SerialNumber::from_slice(&serial));
    let now = SystemTime::now();
    parameters.not_before = (now - BACKDATING).into();
    parameters.not_after = (now + validity).into();
    Ok(parameters)
}

#[cfg(test)]
mod tests {
    use kvorum_net::identity;

    use super::*;
    use crate::keyring::Keyring;

    #[test]
    fn a_certificate_is_due_at_half_of_its_time_and_after_a_change_of_clock_or_lifetime() {
        let [authority, other] = [(); 2].map(|()| Keyring::new().expect("made").authority());
        let key = new_key().expect("a key");
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        let issued = |lifetime| {
            let pem = authority.issue(&Holder::User("ann".to_owned()), &Subject::Anonymous, &key, lifetime);
            CertificateFields::parse(&identity::chain(pem.expect("issued").as_bytes()).expect("PEM")[0]).expect("DER")
        };
        let (certificate, now) = (issued(10 * DAY), SystemTime::now());

        let is_due = |days: u32, at| authority.should_renew(&certificate, days * DAY, at);
        assert!(!is_due(10, now) && !is_due(10, now + 4 * DAY));
        assert!(is_due(10, now + 6 * DAY) && is_due(10, now + 400 * DAY) && is_due(10, now - DAY) && is_due(1, now));
        assert!(other.should_renew(&certificate, 10 * DAY, now));

        // A certificate that ends with its authority gains nothing by a renewal.
        assert!(!authority.should_renew(&issued(AUTHORITY_VALIDITY), AUTHORITY_VALIDITY, now + 3000 * DAY));
    }
}
