//! Replaces `library.rs` in a build without the feature `encryption`. Here every key fails to parse.

pub enum Recipient {}
pub enum Identity {}

pub fn recipient(_key: &str) -> Option<Recipient> {
    None
}

pub fn identity(_key: &str) -> Option<Identity> {
    None
}

pub fn check(recipients: &[Recipient]) -> Result<(), &'static str> {
    encrypt(recipients, b"").map(drop)
}

pub fn encrypt(_recipients: &[Recipient], _plain: &[u8]) -> Result<Vec<u8>, &'static str> {
    Err("there is no recipient")
}

pub fn decrypt(_identities: &[Identity], _file: &[u8]) -> Result<Option<Vec<u8>>, &'static str> {
    Ok(None)
}
