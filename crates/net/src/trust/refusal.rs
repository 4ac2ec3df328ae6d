//! Says why a certificate was refused and what to do. Texts begin with Go's, which people search for.
//!
//! rustls chooses the alert by the variant of [`CertificateError`], so common causes use its variants and get their
//! text in [`explain`]. All others carry their text with them.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kvorum_base::calendar::utc_text;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{CertificateError, OtherError};

use crate::aws_lc::x509::GeneralName;
use crate::certificate::{Purpose, ip_address, shown};

/// Names of a certificate that an error text lists.
const NAMES_SHOWN_MAX: usize = 20;

/// Explains a refusal by one of this crate's verifiers. `authorities` is the setting that names the trusted ones.
#[must_use]
pub fn explain(error: &CertificateError, purpose: Purpose, authorities: &str) -> Option<String> {
    let whose = match purpose {
        Purpose::Server => "the server's certificate",
        Purpose::Client => "the client's certificate",
    };
    Some(match error {
        CertificateError::UnknownIssuer => format!(
            "x509: certificate signed by unknown authority: no trusted authority signed {whose}; name the one that did \
             in {authorities}, and append any intermediate certificates to the certificate's file"
        ),
        CertificateError::ExpiredContext { time, not_after: limit }
        | CertificateError::NotValidYetContext { time, not_before: limit } => outside_validity(whose, *time, *limit),
        CertificateError::InvalidPurpose => format!(
            "x509: certificate specifies an incompatible key usage: have {whose} issued with {} in its \
             extendedKeyUsage",
            purpose.usage_name()
        ),
        CertificateError::NotValidForNameContext { expected, presented } if presented.is_empty() => format!(
            "x509: certificate is not valid for any names, but wanted to match {0}: a common name does not count; have \
             {whose} issued with {0} in its subjectAltName",
            expected.to_str()
        ),
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "x509: certificate is valid for {}, not {1}: connect to one of these, or have {whose} issued with {1} in \
             its subjectAltName",
            list(presented.iter().map(|name| name.escape_default().collect())),
            expected.to_str()
        ),
        CertificateError::BadSignature => {
            format!("tls: invalid signature: the handshake is not signed with the key of {whose}")
        }
        CertificateError::Other(OtherError(other)) => other.downcast_ref::<UntrustedCertificate>()?.0.clone(),
        _ => return None,
    })
}

/// A refusal with a text of ours.
pub(crate) fn refusal(text: impl fmt::Display) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(UntrustedCertificate(text.to_string()))))
}

/// The text for a certificate whose validity begins or ends at `limit`.
pub(super) fn outside_validity(whose: &str, now: UnixTime, limit: UnixTime) -> String {
    let text =
        |time: UnixTime| utc_text(SystemTime::UNIX_EPOCH + Duration::from_secs(time.as_secs())).replace(".000000", "");
    let (relation, remedy) = if now < limit { ("before", "wait until then for") } else { ("after", "renew") };
    format!(
        "x509: certificate has expired or is not yet valid: current time {} is {relation} {}: {remedy} {whose}, or \
         correct the clock",
        text(now),
        text(limit)
    )
}

pub(super) fn names_text(names: &[GeneralName]) -> String {
    list(names.iter().filter_map(|name| match name {
        GeneralName::Dns(bytes) | GeneralName::Email(bytes) | GeneralName::Uri(bytes) => {
            Some(shown(&String::from_utf8_lossy(bytes)))
        }
        GeneralName::Ip(bytes) => ip_address(bytes).map(|address| shown(&address.to_string())),
        GeneralName::Other => None,
    }))
}

fn list(mut names: impl Iterator<Item = String>) -> String {
    let text = names.by_ref().take(NAMES_SHOWN_MAX).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

/// rustls shows it with `Debug`.
#[derive(thiserror::Error)]
#[error("{0}")]
struct UntrustedCertificate(String);

impl fmt::Debug for UntrustedCertificate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}
