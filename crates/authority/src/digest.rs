//! SHA-256 hashes, which name authorities and tokens.

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use kvorum_base::ids::bytes_to_hex;

/// The bytes of a hash that people see and type. They only tell apart the few records of one cluster.
const SHOWN_BYTES: usize = 4;

/// A SHA-256 hash. `Display` is its short form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest(pub [u8; Self::BYTES]);

impl Digest {
    pub const BYTES: usize = 32;

    pub fn of(bytes: &[u8]) -> Self {
        Self(digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has this length"))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&bytes_to_hex(&self.0[..SHOWN_BYTES]))
    }
}
