//! The certificate authority (CA) of a cluster. `docs/reference/enrollment.md` describes the protocol.
//!
//! In reading order: what certificates contain ([`issuing`]), the authority that the members of `kvorum init` share
//! ([`keyring`]), the steps that replace it ([`change`]), join tokens ([`token`]), what the cluster records about all
//! of these ([`records`]), and a member's files ([`folder`]).
//!
//! This crate opens no socket. No error and no `Debug` shows a key or a token's secret.

pub mod change;
mod digest;
pub mod folder;
pub mod issuing;
pub mod keyring;
pub mod records;
pub mod token;

pub use digest::Digest;

/// The longest name of a member or user: RFC 5280's limit for a common name.
pub const NAME_BYTES_MAX: usize = 64;

/// Checks a name that becomes part of file names, of records and of `--initial-cluster`.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-@".contains(letter);
    if name.starts_with(char::is_alphanumeric) && name.len() <= NAME_BYTES_MAX && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "{} is no name: use up to {NAME_BYTES_MAX} of A-Z, a-z, 0-9 and . _ - @, beginning with a letter or digit",
        kvorum_base::golang::quote(name)
    ))
}
