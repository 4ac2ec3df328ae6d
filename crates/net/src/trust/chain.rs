//! Gives the verdict of Go's `Certificate.Verify` with AWS-LC's verifier.
//!
//! Go accepts a certificate if any path leads from it to a trusted one, whereas AWS-LC tries only one. So this module
//! lists the paths in which the names fit, and AWS-LC verifies one after the other. Three rules of Go come on top:
//! which signature algorithms, critical extensions and extended key usages it accepts.

use std::time::Duration;

use tokio_rustls::rustls::CertificateError;
use tokio_rustls::rustls::pki_types::UnixTime;

use super::constraints::{translate_constraints, translate_names};
use super::refusal::{names_text, outside_validity, refusal};
use crate::aws_lc::path::{PathEntry, PathFault, verify_path};
use crate::aws_lc::x509::pss_parameters;
use crate::certificate::{Certificate, Purpose, shown};
use crate::keys;

/// Issuers that are tried for one certificate, in all of its paths together, as in Go.
const ISSUERS_TRIED_MAX: usize = 100;

const NAME_CONSTRAINTS: &str = "2.5.29.30";

/// The algorithms that Go accepts in a chain besides RSA-PSS, and ML-DSA, by OpenSSL's names.
const SIGNATURE_ALGORITHMS: [&str; 10] = [
    "sha256WithRSAEncryption",
    "sha384WithRSAEncryption",
    "sha512WithRSAEncryption",
    "ecdsa-with-SHA256",
    "ecdsa-with-SHA384",
    "ecdsa-with-SHA512",
    "ED25519",
    "ML-DSA-44",
    "ML-DSA-65",
    "ML-DSA-87",
];

/// Verifies a peer's certificate. One that is itself trusted needs no issuer.
pub fn verify(
    leaf: &Certificate,
    intermediates: &[Certificate],
    trusted: &[Certificate],
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let mut search = Search { intermediates, trusted, purpose, now, issuers_tried: 0, has_failed: false, cause: None };
    if trusted.iter().any(|trusted| trusted.der == leaf.der) {
        return search.verify(&[leaf]);
    }
    if search.extend(&mut vec![leaf]) { Ok(()) } else { Err(search.cause.unwrap_or(CertificateError::UnknownIssuer)) }
}

struct Search<'a> {
    intermediates: &'a [Certificate],
    trusted: &'a [Certificate],
    purpose: Purpose,
    now: UnixTime,
    issuers_tried: usize,
    /// Whether AWS-LC has refused a path.
    has_failed: bool,
    /// The first reason for a refusal other than a wrong signature.
    cause: Option<CertificateError>,
}

impl<'a> Search<'a> {
    /// Whether a valid path begins like this.
    fn extend(&mut self, path: &mut Vec<&'a Certificate>) -> bool {
        for (pool, is_trusted) in [(self.trusted, true), (self.intermediates, false)] {
            for issuer in issuers(path, pool) {
                if self.issuers_tried == ISSUERS_TRIED_MAX {
                    return false;
                }
                self.issuers_tried += 1;
                path.push(issuer);
                let is_valid = if is_trusted { self.accepts(path) } else { self.extend(path) };
                if is_valid {
                    return true;
                }
                path.pop();
            }
        }
        false
    }

    fn accepts(&mut self, path: &[&Certificate]) -> bool {
        if let Err(cause) = path.windows(2).try_for_each(|pair| check_algorithms(pair[0], pair[1])) {
            self.cause.get_or_insert(cause);
            return false;
        }
        // Anybody can send certificates for many paths, so only the first gets the expensive check without signatures.
        if self.has_failed && !is_signed(path) {
            return false;
        }
        let Err(cause) = self.verify(path) else { return true };
        // An authority that merely has the right name says nothing about the cause.
        if self.has_failed || is_signed(path) {
            self.cause.get_or_insert(cause);
        }
        self.has_failed = true;
        false
    }

    fn verify(&self, path: &[&Certificate]) -> Result<(), CertificateError> {
        let entries = (0..path.len()).map(|position| entry(path[position], &path[position + 1..]));
        let seconds = i64::try_from(self.now.as_secs()).unwrap_or(i64::MAX);
        verify_path(&entries.collect::<Result<Vec<_>, _>>()?, seconds).map_err(|fault| self.explain(fault, path))?;
        for (position, certificate) in path.iter().enumerate() {
            if let Some(id) = &certificate.unhandled_extension {
                let detail = match &**id {
                    NAME_CONSTRAINTS => {
                        " (name constraints on other than DNS names, IP addresses, URIs and email addresses)"
                    }
                    _ => "",
                };
                return Err(refusal(format!(
                    "x509: unhandled critical extension {}{detail} in {}: have it issued without this extension, or \
                     with it not marked critical",
                    shown(id),
                    certificate.describe()
                )));
            }
            if !certificate.fields.may_be_used_for(self.purpose) {
                return Err(match position {
                    0 => CertificateError::InvalidPurpose,
                    _ => refusal(format!(
                        "x509: certificate specifies an incompatible key usage: the extendedKeyUsage of the \
                         authority's {} lacks {}; use an authority that has it",
                        certificate.describe(),
                        self.purpose.usage_name()
                    )),
                });
            }
        }
        Ok(())
    }

    fn explain(&self, fault: PathFault, path: &[&Certificate]) -> CertificateError {
        let name_refusal = |position: usize, verdict: &str| {
            format!(
                "x509: a root or intermediate certificate is not authorized to sign for this name: one of {} in {} is \
                 {verdict} by the name constraints of an authority above it; have it issued without that name",
                names_text(&path[position].alternative_names),
                path[position].describe()
            )
        };
        refusal(match fault {
            PathFault::OutsideValidity(position) => {
                let time =
                    |seconds| UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(seconds).unwrap_or(0)));
                let not_before = time(path[position].fields.valid.0);
                let not_after = time(path[position].fields.valid.1);
                let now = self.now;
                let is_early = self.now < not_before;
                match position {
                    0 if is_early => return CertificateError::NotValidYetContext { time: now, not_before },
                    0 => return CertificateError::ExpiredContext { time: now, not_after },
                    _ => {
                        let whose = format!("the authority's {}", path[position].describe());
                        outside_validity(&whose, now, if is_early { not_before } else { not_after })
                    }
                }
            }
            PathFault::NotAnAuthority(position) => format!(
                "x509: certificate is not authorized to sign other certificates: {} needs basicConstraints with \
                 CA:TRUE, and keyCertSign if it has a keyUsage",
                path[position].describe()
            ),
            PathFault::TooLong(position) => format!(
                "x509: too many intermediates for path length constraint of {}: use an authority that is closer to it",
                path[position].describe()
            ),
            PathFault::NameNotPermitted(position) => name_refusal(position, "not permitted"),
            PathFault::NameExcluded(position) => name_refusal(position, "excluded"),
            PathFault::Policies => format!(
                "x509: no valid chains built: invalid policies: an authority demands a certificate policy that {} does \
                 not have, or maps policies wrongly; have it issued with that policy",
                path[0].describe()
            ),
            PathFault::Other(text) => format!("x509: cannot verify {}: {text}", path[0].describe()),
        })
    }
}

/// The certificates that may have issued the last one of a path; first those with the key that it names, and last
/// those that lead to their own name again.
fn issuers<'a>(path: &[&Certificate], pool: &'a [Certificate]) -> Vec<&'a Certificate> {
    let Some(last) = path.last() else { return Vec::new() };
    let is_repeated = |issuer: &Certificate| {
        path.iter().any(|earlier| {
            earlier.subject == issuer.subject
                && earlier.alternative_names == issuer.alternative_names
                && matches!((&earlier.key, &issuer.key), (Ok(one), Ok(other)) if one.matches(other))
        })
    };
    let mut issuers: Vec<_> =
        pool.iter().filter(|issuer| issuer.subject == last.issuer && !is_repeated(issuer)).collect();
    if issuers.len() > 1 {
        let (_, wanted) = last.x509.key_identifiers();
        issuers
            .sort_by_cached_key(|issuer| (issuer.x509.key_identifiers().0 != wanted, issuer.issuer == issuer.subject));
    }
    issuers
}

/// Begins at the trusted end, so that no key is used before its certificate is known to be genuine.
fn is_signed(path: &[&Certificate]) -> bool {
    path.windows(2).rev().all(|pair| pair[1].key.as_ref().is_ok_and(|key| pair[0].x509.is_signed_by(key)))
}

fn check_algorithms(certificate: &Certificate, issuer: &Certificate) -> Result<(), CertificateError> {
    let key = issuer.key.as_ref().map_err(|error| *error).and_then(keys::check);
    key.map_err(|error| refusal(format!("x509: the authority's {}: {error}", issuer.describe())))?;
    let algorithm = certificate.x509.signature_algorithm();
    let remedy = match &*algorithm {
        known if SIGNATURE_ALGORITHMS.contains(&known) => return Ok(()),
        "rsassaPss" if has_usual_pss_parameters(&certificate.der) => return Ok(()),
        "rsassaPss" => "SHA-256 and a salt of the same length (`-sigopt rsa_pss_saltlen:digest`)",
        _ => "SHA-256 (`-sha256`)",
    };
    Err(refusal(format!(
        "x509: cannot verify signature: insecure algorithm {} in {}: have it signed again with {remedy}",
        shown(&algorithm),
        certificate.describe()
    )))
}

/// Whether SHA-256, SHA-384 or SHA-512 is used for both message and mask, with a salt as long as the hash.
fn has_usual_pss_parameters(certificate: &[u8]) -> bool {
    const SHA2: &[u8] = &[0x60, 0x86, 0x48, 0x01, 0x65, 0x03, 0x04, 0x02];
    pss_parameters(certificate).is_some_and(|[hash, mask_hash, salt_bytes]| {
        hash == mask_hash
            && matches!(
                (hash.strip_prefix(SHA2), salt_bytes),
                (Some([1]), [32]) | (Some([2]), [48]) | (Some([3]), [64])
            )
    })
}

fn entry<'a>(certificate: &'a Certificate, above: &[&Certificate]) -> Result<PathEntry<'a>, CertificateError> {
    let above: Vec<_> = above.iter().filter_map(|authority| authority.constraints.as_ref()).collect();
    let names = translate_names(&certificate.alternative_names, &above).map_err(|name| {
        refusal(format!(
            "x509: a root or intermediate certificate is not authorized to sign for this name: {} in {} cannot be \
             matched against the authority's name constraints; have it issued without that name",
            names_text(std::slice::from_ref(name)),
            certificate.describe()
        ))
    })?;
    Ok(PathEntry {
        der: &certificate.der,
        names,
        constraints: certificate.constraints.as_ref().map(translate_constraints),
    })
}
