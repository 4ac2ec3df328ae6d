//! TLS for all ports of a member and for its connections to other members, on rustls with AWS-LC (which supports P-521,
//! the curve of etcd's automatic certificates).
//!
//! In reading order: configuration ([`TlsOptions`], `versions`), files that are reloaded when they change (`files`,
//! `own_certificate`), certificate verification (`verify`, `names`, `revocation`, on top of [`crate::trust`]), both
//! sides of a handshake ([`IncomingTls`], [`OutgoingTls`]), connections of machines that join ([`enrollment`]),
//! self-signed certificates (`self_signed`), and when
//! certificates end ([`Lifetimes`]).
//!
//! Every handshake uses the current contents of the files: certificate, key, authorities and revocation list. Sessions
//! are never resumed, so every connection presents its certificate again. If a file cannot be read, or key and
//! certificate do not match, their last good contents stay, with a warning; the other files are still reloaded. An open
//! connection ends when its certificate is revoked. Nothing is accepted unchecked. Nothing here logs a key or any
//! content of its file.

pub mod enrollment;
mod error;
mod files;
mod incoming;
mod lifetimes;
mod names;
mod options;
mod outgoing;
mod own_certificate;
mod revocation;
mod self_signed;
#[cfg(test)]
mod tests;
mod verify;
mod versions;

use std::time::Duration;

pub use error::SetupError;
pub use incoming::{Accepted, Checks, IncomingTls};
pub use lifetimes::{CertificateSource, Lifetime, Lifetimes};
pub use options::TlsOptions;
pub use outgoing::{OutgoingTls, is_unknown_authority};
pub use self_signed::self_signed;
pub use versions::{TlsVersion, Versions};

/// Time limit for a handshake, on either side, as in etcd 3.7.1.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
