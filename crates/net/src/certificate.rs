//! X.509 certificates (RFC 5280) as Go reads them. AWS-LC decodes them; this module refuses what Go's parser refuses
//! beyond that. Also reads the serial numbers in certificate revocation lists.
//!
//! This module verifies no chain. Input comes from the network: parsing must never panic.

pub(crate) mod names;

use std::collections::HashSet;
use std::fmt;
use std::net::IpAddr;

use kvorum_base::golang::quote;

use crate::aws_lc::x509::{self, ExtensionValue, GeneralName, Name, NameConstraints, X509};
use crate::keys::{Key, KeyError};
use names::{attribute_text, is_domain, mailbox, matches_host, uri_host};

const COMMON_NAME: &str = "2.5.4.3";
const ORGANIZATIONAL_UNIT: &str = "2.5.4.11";
const ANY_EXTENDED_KEY_USAGE: &str = "2.5.29.37.0";

const REISSUE: &str = "have the certificate issued again without this fault";

/// Characters of a name that an error text shows.
const SHOWN_CHARACTERS_MAX: usize = 200;

/// Why a certificate or a revocation list cannot be read, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub(crate) String);

/// What a certificate is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Server,
    Client,
}

impl Purpose {
    fn object_identifier(self) -> &'static str {
        match self {
            Purpose::Server => "1.3.6.1.5.5.7.3.1",
            Purpose::Client => "1.3.6.1.5.5.7.3.2",
        }
    }

    /// OpenSSL's name of the extended key usage.
    pub(crate) fn usage_name(self) -> &'static str {
        match self {
            Purpose::Server => "serverAuth",
            Purpose::Client => "clientAuth",
        }
    }
}

/// Selected fields of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateFields {
    /// Big-endian, without leading zeros.
    pub serial: Vec<u8>,
    /// The subject's last common name, as in Go; empty if there is none.
    pub common_name: String,
    pub issuer_common_name: String,
    pub dns_names: Vec<String>,
    pub ip_addresses: Vec<IpAddr>,
    /// Start and end of the validity in seconds since 1970, both inclusive.
    pub valid: (i64, i64),
    /// Object identifiers in `extendedKeyUsage`; none allow every use.
    pub extended_key_usages: Vec<String>,
    /// Whether its `basicConstraints` say that it is no authority.
    pub is_end_entity: bool,
}

impl CertificateFields {
    pub fn parse(der: &[u8]) -> Result<Self, Malformed> {
        Certificate::parse(der).map(|certificate| certificate.fields)
    }

    pub fn is_valid_at(&self, unix_seconds: i64) -> bool {
        (self.valid.0..=self.valid.1).contains(&unix_seconds)
    }

    pub fn may_be_used_for(&self, purpose: Purpose) -> bool {
        let permits = |usage: &String| usage == purpose.object_identifier() || usage == ANY_EXTENDED_KEY_USAGE;
        self.extended_key_usages.is_empty() || self.extended_key_usages.iter().any(permits)
    }

    /// Whether the certificate is valid for a name or an IP address: Go's `VerifyHostname`.
    pub fn is_for_host(&self, host: &str) -> bool {
        let without_brackets = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        match without_brackets.parse::<IpAddr>() {
            Ok(address) => self.ip_addresses.contains(&address.to_canonical()),
            Err(_) => self.dns_names.iter().any(|pattern| matches_host(pattern, host)),
        }
    }
}

/// What Go refuses in a certificate that it can decode.
#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error("negative serial number")]
    NegativeSerial,
    #[error("object identifier with a number beyond 31 bits, such as a UUID,")]
    LargeIdentifier,
    #[error("invalid extension {}", shown(.0))]
    InvalidExtension(String),
    #[error("duplicate extension {}", shown(.0))]
    DuplicateExtension(String),
    #[error("extension {} incorrectly marked critical", shown(.0))]
    CriticalExtension(String),
    #[error("invalid alternative name {}", shown(&String::from_utf8_lossy(.0)))]
    AlternativeName(Vec<u8>),
    #[error("IPv4-mapped IPv6 address among the alternative names")]
    MappedAddress,
    #[error("invalid name constraint")]
    NameConstraint,
    #[error("duplicate certificate policy")]
    DuplicatePolicy,
    #[error("CRL distribution point with a relative name")]
    RelativeDistributionPoint,
    #[error("invalid path length")]
    PathLength,
}

/// A certificate with all that the verification of a chain needs.
pub(crate) struct Certificate {
    pub der: Vec<u8>,
    pub x509: X509,
    pub fields: CertificateFields,
    /// In DER, like `issuer`.
    pub subject: Vec<u8>,
    pub issuer: Vec<u8>,
    /// What errors call it: its common name, or else its organizational unit, as with `kvorumutl certs`. May be empty.
    label: String,
    /// A key of an unknown algorithm is an error only where it is used.
    pub key: Result<Key, KeyError>,
    pub alternative_names: Vec<GeneralName>,
    pub constraints: Option<NameConstraints>,
    /// The identifier of a critical extension that Go does not fully understand.
    pub unhandled_extension: Option<String>,
}

impl Certificate {
    pub fn parse(der: &[u8]) -> Result<Self, Malformed> {
        let undecodable = || Malformed("x509: malformed certificate: it is not X.509 in DER; replace it".to_owned());
        let x509 = X509::decode(der).ok_or_else(undecodable)?;
        let (subject, issuer) = x509.subject().zip(x509.issuer()).ok_or_else(undecodable)?;
        let (serial, is_serial_negative) = x509.serial();
        let valid = x509.validity().ok_or_else(undecodable)?;
        let issuer_common_name = last_attribute(&issuer, COMMON_NAME)?;
        let common_name = last_attribute(&subject, COMMON_NAME)?;
        let label =
            if common_name.is_empty() { last_attribute(&subject, ORGANIZATIONAL_UNIT)? } else { common_name.clone() };
        let fields = CertificateFields { serial, common_name, issuer_common_name, valid, ..Default::default() };
        let mut certificate = Self {
            der: der.to_vec(),
            key: x509.key().map_err(KeyError::from),
            x509,
            fields,
            subject: subject.der,
            issuer: issuer.der,
            label,
            alternative_names: Vec::new(),
            constraints: None,
            unhandled_extension: None,
        };
        let name = certificate.describe();
        if let Err(error @ (KeyError::Malformed | KeyError::UnsupportedCurve)) = certificate.key {
            return Err(Malformed(format!("x509: {name}: {error}")));
        }
        let read = if is_serial_negative { Err(Fault::NegativeSerial) } else { certificate.read_extensions() };
        read.map_err(|fault| Malformed(format!("x509: {fault} in {name}: {REISSUE}")))?;
        Ok(certificate)
    }

    /// Names the certificate in an error text.
    pub fn describe(&self) -> String {
        if !self.label.is_empty() {
            return format!("certificate {}", shown(&self.label));
        }
        let serial: String = self.fields.serial.iter().map(|byte| format!("{byte:02X}")).collect();
        format!("certificate with serial number {}", shown(&serial))
    }

    fn read_extensions(&mut self) -> Result<(), Fault> {
        let mut seen = HashSet::new();
        for extension in self.x509.extensions() {
            let invalid = || Fault::InvalidExtension(extension.id.clone());
            check_identifier(&extension.id)?;
            if !seen.insert(extension.id.clone()) {
                return Err(Fault::DuplicateExtension(extension.id.clone()));
            }
            let is_understood = match extension.value.ok_or_else(invalid)? {
                ExtensionValue::AlternativeNames(names) => {
                    names.iter().try_for_each(|name| self.read_alternative_name(name))?;
                    self.alternative_names = names;
                    self.alternative_names.iter().any(|name| *name != GeneralName::Other)
                }
                ExtensionValue::NameConstraints(constraints) => {
                    let bases: Vec<_> = constraints.permitted.iter().chain(&constraints.excluded).collect();
                    if bases.is_empty() || !bases.iter().all(|base| is_valid_constraint(base)) {
                        return Err(Fault::NameConstraint);
                    }
                    let is_understood = !bases.contains(&&GeneralName::Other);
                    self.constraints = Some(constraints);
                    is_understood
                }
                ExtensionValue::ExtendedKeyUsages(usages) => {
                    usages.iter().try_for_each(|id| check_identifier(id))?;
                    self.fields.extended_key_usages = usages;
                    true
                }
                ExtensionValue::Policies(ids) if ids.iter().collect::<HashSet<_>>().len() < ids.len() => {
                    return Err(Fault::DuplicatePolicy);
                }
                ExtensionValue::DistributionPoints { has_relative_name: true } => {
                    return Err(Fault::RelativeDistributionPoint);
                }
                ExtensionValue::BasicConstraints { has_valid_path_length: false, .. } => {
                    return Err(Fault::PathLength);
                }
                ExtensionValue::BasicConstraints { is_authority, .. } => {
                    self.fields.is_end_entity = !is_authority;
                    true
                }
                ExtensionValue::IssuerHint if extension.is_critical => {
                    return Err(Fault::CriticalExtension(extension.id.clone()));
                }
                ExtensionValue::Unknown => false,
                _ => true,
            };
            if extension.is_critical && !is_understood {
                self.unhandled_extension = Some(extension.id);
            }
        }
        Ok(())
    }

    fn read_alternative_name(&mut self, name: &GeneralName) -> Result<(), Fault> {
        let invalid = |bytes: &[u8]| Fault::AlternativeName(bytes.to_vec());
        match name {
            GeneralName::Dns(bytes) => {
                self.fields.dns_names.push(ascii(bytes).ok_or_else(|| invalid(bytes))?.to_owned())
            }
            GeneralName::Email(bytes) if !bytes.is_ascii() => return Err(invalid(bytes)),
            GeneralName::Uri(bytes) if ascii(bytes).and_then(uri_host).is_none() => return Err(invalid(bytes)),
            GeneralName::Ip(bytes) if is_mapped(bytes) => return Err(Fault::MappedAddress),
            GeneralName::Ip(bytes) => self.fields.ip_addresses.push(ip_address(bytes).ok_or_else(|| invalid(bytes))?),
            _ => {}
        }
        Ok(())
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fields.fmt(formatter)
    }
}

/// The serial numbers in a certificate revocation list (DER), formatted like [`CertificateFields::serial`]. Neither
/// signature nor dates are checked: like etcd, the server trusts the file that the operator configured.
pub fn revoked_serials(der: &[u8]) -> Result<HashSet<Vec<u8>>, Malformed> {
    let malformed = || Malformed("x509: malformed crl: the file must be a revocation list in DER or PEM".to_owned());
    x509::revoked_serials(der).map(HashSet::from_iter).ok_or_else(malformed)
}

/// The number with which a revocation list of `kvorumutl certs` revokes all certificates of a key, also those whose
/// serial numbers nobody has recorded. It is the beginning of the key's hash, and longer than the serial numbers that
/// `certs` issues.
pub fn serial_of_key(key: &Key) -> Option<Vec<u8>> {
    /// RFC 5280 allows 20 bytes. The first one keeps the number positive, and without leading zeros.
    const HASH_BYTES: usize = 19;
    Some([&[1], &key.fingerprint()?[..HASH_BYTES]].concat())
}

/// The numbers by which a revocation list can name a certificate: its serial number, and [`serial_of_key`].
pub fn serials_that_revoke(der: &[u8]) -> Result<Vec<Vec<u8>>, Malformed> {
    let certificate = Certificate::parse(der)?;
    let of_key = certificate.key.as_ref().ok().and_then(serial_of_key);
    Ok([certificate.fields.serial].into_iter().chain(of_key).collect())
}

/// Quotes text from a certificate for an error.
pub(crate) fn shown(text: &str) -> String {
    quote(text.chars().take(SHOWN_CHARACTERS_MAX).collect::<String>())
}

pub(crate) fn ascii(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| text.is_ascii())
}

pub(crate) fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Whether this is an IPv4 address in the form of IPv6. It would match a host, but evade the name constraints on IPv4.
fn is_mapped(bytes: &[u8]) -> bool {
    ip_address(bytes).is_some_and(|address| address != address.to_canonical())
}

fn check_identifier(id: &str) -> Result<(), Fault> {
    match id.split('.').all(|number| number.parse::<i32>().is_ok()) {
        true => Ok(()),
        false => Err(Fault::LargeIdentifier),
    }
}

/// Checks all attributes of a name, and returns the last one with this identifier.
fn last_attribute(name: &Name, id: &str) -> Result<String, Malformed> {
    /// The tag of a string type that Go accepts, but does not read.
    const UNIVERSAL_STRING: i32 = 28;

    let mut last = String::new();
    for attribute in &name.attributes {
        check_identifier(&attribute.id)
            .map_err(|fault| Malformed(format!("x509: {fault} in a subject or issuer: {REISSUE}")))?;
        if attribute.tag == UNIVERSAL_STRING {
            continue;
        }

        let text = attribute_text(attribute.tag, &attribute.value).ok_or_else(|| {
            Malformed(format!(
                "x509: invalid RDNSequence: {} in a certificate's subject or issuer has an unsupported string type, or \
                 characters that its type forbids: have it issued again with UTF8String",
                shown(&String::from_utf8_lossy(&attribute.value))
            ))
        })?;
        if attribute.id == id {
            last = text;
        }
    }
    Ok(last)
}

fn is_valid_constraint(base: &GeneralName) -> bool {
    let is_suffix = |text: &str| text != "." && is_domain(text.strip_prefix('.').unwrap_or(text));
    match base {
        GeneralName::Dns(bytes) => ascii(bytes).is_some_and(is_suffix),
        GeneralName::Email(bytes) if bytes.contains(&b'@') => ascii(bytes).and_then(mailbox).is_some(),
        GeneralName::Email(bytes) => ascii(bytes).is_some_and(is_suffix),
        GeneralName::Uri(bytes) => ascii(bytes).is_some_and(|text| is_suffix(text) && text.parse::<IpAddr>().is_err()),
        GeneralName::Ip(bytes) if matches!(bytes.len(), 8 | 32) => {
            let mask = bytes[bytes.len() / 2..].iter().flat_map(|byte| (0..8).rev().map(move |bit| byte >> bit & 1));
            mask.is_sorted_by(|left, right| left >= right) && !is_mapped(&bytes[..bytes.len() / 2])
        }
        GeneralName::Ip(_) => false,
        GeneralName::Other => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rcgen::{CertificateParams, DnType, DnValue, ExtendedKeyUsagePurpose, KeyPair, SerialNumber};

    fn certificate_with(change: impl FnOnce(&mut CertificateParams)) -> Vec<u8> {
        let mut parameters = CertificateParams::new(Vec::<String>::new()).expect("no names");
        change(&mut parameters);
        parameters.self_signed(&KeyPair::generate().expect("a key")).expect("a certificate").der().to_vec()
    }

    #[test]
    fn fields_are_read() {
        let der = certificate_with(|parameters| {
            *parameters = CertificateParams::new(["a.example".to_owned(), "10.0.0.1".to_owned(), "::1".to_owned()])
                .expect("names");
            parameters.serial_number = Some(SerialNumber::from(vec![0, 0x80, 1]));
            parameters.distinguished_name.push(DnType::OrganizationName, "etcd");
            parameters.distinguished_name.push(DnType::CommonName, "märz");
            parameters.not_before = rcgen::date_time_ymd(1999, 12, 31);
            parameters.not_after = rcgen::date_time_ymd(2070, 3, 1);
            parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        });
        let fields = CertificateFields::parse(&der).expect("a certificate");
        assert_eq!(fields.serial, [0x80, 1]);
        assert_eq!(fields.common_name, "märz");
        assert_eq!(fields.dns_names, ["a.example"]);
        assert_eq!(fields.ip_addresses, [IpAddr::from([10, 0, 0, 1]), "::1".parse().expect("an address")]);
        assert_eq!(fields.valid, (946_598_400, 3_160_857_600));
        assert!(fields.may_be_used_for(Purpose::Client) && !fields.may_be_used_for(Purpose::Server));
        assert!(fields.is_valid_at(946_598_400) && !fields.is_valid_at(946_598_399));
    }

    #[test]
    fn common_names_in_other_encodings_are_read() {
        let name = DnValue::BmpString("zwölf".try_into().expect("a string"));
        let der = certificate_with(|parameters| parameters.distinguished_name.push(DnType::CommonName, name));
        assert_eq!(CertificateFields::parse(&der).expect("a certificate").common_name, "zwölf");
        let none = certificate_with(|parameters| parameters.distinguished_name = rcgen::DistinguishedName::new());
        assert_eq!(CertificateFields::parse(&none).expect("a certificate").common_name, "");
    }

    proptest! {
        /// Parsing a modified or truncated certificate never panics.
        #[test]
        fn parsing_never_panics(at in any::<prop::sample::Index>(), byte: u8, cut in any::<prop::sample::Index>()) {
            let mut der = certificate_with(|parameters| {
                *parameters = CertificateParams::new(["a.example".to_owned(), "10.0.0.1".to_owned()]).expect("names");
            });
            let index = at.index(der.len());
            der[index] = byte;
            drop(CertificateFields::parse(&der));
            drop(CertificateFields::parse(&der[..cut.index(der.len())]));
            drop(revoked_serials(&der));
        }
    }
}
