//! Wraps the crate `age`. The crate's own error messages are never shown, because they contain invisible Unicode marks
//! for text direction.

use std::io::{Read as _, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};

use age::{DecryptError, Decryptor, EncryptError, Encryptor, pq, x25519};

pub type Recipient = Box<dyn age::Recipient + Send + Sync>;
pub type Identity = Box<dyn age::Identity + Send + Sync>;

#[expect(deprecated, reason = "X25519 is what age-keygen makes unless it is asked for a post-quantum key")]
pub fn recipient(key: &str) -> Option<Recipient> {
    let classic = key.parse::<x25519::Recipient>().map(|key| Box::new(key) as Recipient);
    classic.ok().or_else(|| Some(Box::new(key.parse::<pq::Recipient>().ok()?)))
}

pub fn identity(key: &str) -> Option<Identity> {
    let classic = key.parse::<x25519::Identity>().map(|key| Box::new(key) as Identity);
    classic.ok().or_else(|| Some(Box::new(key.parse::<pq::Identity>().ok()?)))
}

/// Encrypts an empty text with the keys, so that `encrypt` cannot fail later. Also catches the panic of `age` on a
/// public key of low order, such as zero.
pub fn check(recipients: &[Recipient]) -> Result<(), &'static str> {
    catch_unwind(AssertUnwindSafe(|| encrypt(recipients, b"")))
        .unwrap_or(Err("a public key belongs to no private key; age-keygen makes a pair"))
        .map(drop)
}

pub fn encrypt(recipients: &[Recipient], plain: &[u8]) -> Result<Vec<u8>, &'static str> {
    let encryptor =
        Encryptor::with_recipients(recipients.iter().map(|key| &**key as _)).map_err(|error| match error {
            EncryptError::IncompatibleRecipients { .. } => {
                "post-quantum keys (age1pq1...) cannot be mixed with others; give keys of one kind"
            }
            _ => "a public key is unusable; age-keygen makes one",
        })?;

    // Reserve room for the plain text, a tag of 16 bytes per 64 KiB, and the header.
    let file = Vec::with_capacity(plain.len() + plain.len() / 4096 + 256 * recipients.len());
    let written =
        encryptor.wrap_output(file).and_then(|mut writer| writer.write_all(plain).and_then(|()| writer.finish()));
    Ok(written.expect("a vector takes all bytes"))
}

/// Decrypts an age file. Returns `Ok(None)` if none of the private keys fits.
pub fn decrypt(identities: &[Identity], file: &[u8]) -> Result<Option<Vec<u8>>, &'static str> {
    let opened = Decryptor::new_buffered(file).and_then(|file| file.decrypt(identities.iter().map(|key| &**key as _)));
    let mut reader = match opened {
        Ok(reader) => reader,
        Err(DecryptError::NoMatchingKeys) => return Ok(None),
        Err(_) => return Err("its age header is damaged"),
    };
    let mut plain = Vec::with_capacity(file.len());
    reader.read_to_end(&mut plain).map_err(|_| "its content is damaged or cut off")?;
    Ok(Some(plain))
}
