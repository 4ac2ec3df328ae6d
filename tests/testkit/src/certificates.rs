//! Certificates for TLS tests: certificate authorities, the certificates they issue, and their revocation lists,
//! written to files.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    PKCS_ECDSA_P521_SHA512, RevokedCertParams, SanType, SerialNumber, SignatureAlgorithm, date_time_ymd,
};

/// A certificate authority.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

/// The contents of a certificate. The default is valid, has no names, and works for both servers and clients.
#[derive(Clone)]
pub struct CertificateSpec {
    pub common_name: &'static str,
    /// DNS names and IP addresses.
    pub names: &'static [&'static str],
    /// First and last year of validity.
    pub years: (i32, i32),
    pub uses: Vec<ExtendedKeyUsagePurpose>,
    pub curve: &'static SignatureAlgorithm,
}

impl Default for CertificateSpec {
    fn default() -> Self {
        Self {
            common_name: "",
            names: &[],
            years: (2000, 2999),
            uses: vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            curve: &PKCS_ECDSA_P256_SHA256,
        }
    }
}

impl CertificateSpec {
    /// On the curve that etcd uses for self-signed certificates.
    pub fn p521() -> Self {
        Self { curve: &PKCS_ECDSA_P521_SHA512, ..Self::default() }
    }
}

/// A certificate and its key, in PEM.
#[derive(Clone, Debug)]
pub struct Issued {
    pub certificate: String,
    pub key: String,
    pub serial: u64,
}

static SERIAL: AtomicU64 = AtomicU64::new(1000);

impl Authority {
    pub fn new(name: &str) -> Self {
        Self::with_algorithm(name, &PKCS_ECDSA_P256_SHA256)
    }

    pub fn with_algorithm(name: &str, algorithm: &'static SignatureAlgorithm) -> Self {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = DistinguishedName::new();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        parameters.not_before = date_time_ymd(2000, 1, 1);
        parameters.not_after = date_time_ymd(2999, 1, 1);
        let key = KeyPair::generate_for(algorithm).expect("a key");
        let pem = parameters.self_signed(&key).expect("an authority").pem();
        Self { issuer: Issuer::new(parameters, key), pem }
    }

    pub fn pem(&self) -> &str {
        &self.pem
    }

    pub fn issue(&self, spec: CertificateSpec) -> Issued {
        let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
        let mut parameters = CertificateParams::default();
        parameters.serial_number = Some(SerialNumber::from(serial));
        parameters.distinguished_name = DistinguishedName::new();
        if !spec.common_name.is_empty() {
            parameters.distinguished_name.push(DnType::CommonName, spec.common_name);
        }
        parameters.not_before = date_time_ymd(spec.years.0, 1, 1);
        parameters.not_after = date_time_ymd(spec.years.1, 1, 1);
        parameters.extended_key_usages = spec.uses;
        parameters.subject_alt_names = spec.names.iter().map(|name| subject_alt_name(name)).collect();
        let key = KeyPair::generate_for(spec.curve).expect("a key");
        let certificate = parameters.signed_by(&key, &self.issuer).expect("a certificate").pem();
        Issued { certificate, key: key.serialize_pem(), serial }
    }

    /// A current revocation list of these serial numbers, in DER and in PEM.
    pub fn revoke(&self, serials: &[u64]) -> (Vec<u8>, String) {
        self.revoke_until(serials, 2999)
    }

    /// A revocation list that expires at the beginning of this year.
    pub fn revoke_until(&self, serials: &[u64], next_update_year: i32) -> (Vec<u8>, String) {
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(next_update_year, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).expect("a signed list");
        (list.der().to_vec(), list.pem().expect("PEM"))
    }
}

fn subject_alt_name(name: &str) -> SanType {
    match name.parse::<IpAddr>() {
        Ok(address) => SanType::IpAddress(address),
        Err(_) => SanType::DnsName(name.try_into().expect("a DNS name")),
    }
}

/// Writes a file into a folder.
pub fn write(folder: &Path, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
    let path = folder.join(name);
    std::fs::write(&path, content).expect("a file is written");
    path
}

/// Writes `name.crt` and `name.key` into a folder.
pub fn write_pair(folder: &Path, name: &str, issued: &Issued) -> (PathBuf, PathBuf) {
    (write(folder, &format!("{name}.crt"), &issued.certificate), write(folder, &format!("{name}.key"), &issued.key))
}
