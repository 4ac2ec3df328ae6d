//! Encryption in the format of [age](https://age-encryption.org/v1). Writers need public keys (recipients), and readers
//! need private keys (identities).
//!
//! No error quotes a line of a key file, or a private key that was given in the wrong place.

#[cfg_attr(not(feature = "encryption"), path = "encryption/absent.rs")]
mod library;

use std::fmt;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use crate::cipher::Cipher;

/// The size limit of a key file. A post-quantum public key takes 2 kB.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;

const PUBLIC_PREFIX: &str = "age1";
const PRIVATE_PREFIX: &str = "AGE-SECRET-KEY-";

const NOT_BUILT: &str = "this program was built without encryption; build it with the feature archive-encryption of \
                         kvorum-server";

/// The public keys to encrypt for. Any one of the matching private keys can decrypt. The default has no keys.
#[derive(Clone, Default)]
pub struct Recipients {
    keys: Vec<String>,
    parsed: Arc<[library::Recipient]>,
}

/// The private keys to decrypt with. The default has no keys.
#[derive(Clone, Default)]
pub struct Identities {
    /// The names of the key files, for error messages.
    files: String,
    parsed: Arc<[library::Identity]>,
}

/// A key or its file is unusable. The message tells the user what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct KeyError(pub String);

/// Why an object cannot be decrypted. Each message is worded to follow the object's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    #[error("is encrypted, and no private key was given")]
    NoIdentity,
    #[error("is encrypted for another key than those in {files}")]
    WrongKey { files: String },
    #[error("cannot be decrypted: {0}")]
    Damaged(String),
    #[error("is encrypted, and {NOT_BUILT}")]
    NotBuilt,
}

/// Combines public and private keys into the archive's cipher. Returns `None` if there is no key of either kind.
#[must_use]
pub fn cipher(recipients: Recipients, identities: Identities) -> Option<Arc<dyn Cipher>> {
    (!recipients.is_empty() || !identities.is_empty()).then(|| Arc::new(Keys { recipients, identities }) as _)
}

struct Keys {
    recipients: Recipients,
    identities: Identities,
}

impl Cipher for Keys {
    fn seal(&self, plain: &[u8]) -> Result<Vec<u8>, String> {
        if self.recipients.is_empty() {
            return Err("there is no public key to encrypt for".to_owned());
        }
        Ok(self.recipients.encrypt(plain))
    }

    fn open(&self, sealed: &[u8]) -> Result<Vec<u8>, String> {
        self.identities.decrypt(sealed).map_err(|error| error.to_string())
    }

    fn recipients(&self) -> String {
        self.recipients.keys.join(",")
    }
}

impl Recipients {
    /// Loads public keys. Each item is a key, or the path of a file with one key per line.
    ///
    /// # Errors
    /// If a key is malformed or private, if a file holds no key, or if the keys cannot be used together.
    pub fn load(keys_or_files: &[impl AsRef<str>]) -> Result<Self, KeyError> {
        let mut found = Vec::new();
        for (index, item) in keys_or_files.iter().map(|item| item.as_ref().trim()).enumerate() {
            let is_key = item.starts_with(PUBLIC_PREFIX) && item.chars().all(|c| c.is_ascii_alphanumeric());
            if is_key || item.starts_with("ssh-") && item.contains(' ') || is_private(item) {
                found.push((format!("recipient {}", index + 1), item.to_owned()));
            } else {
                found.extend(key_lines(Path::new(item))?);
            }
        }

        found.sort_by(|a, b| a.1.cmp(&b.1));
        found.dedup_by(|a, b| a.1 == b.1);
        let parsed = found.iter().map(|(place, key)| parse_recipient(place, key)).collect::<Result<Arc<[_]>, _>>()?;
        if !parsed.is_empty() {
            library::check(&parsed).map_err(|reason| KeyError(reason.to_owned()))?;
        }
        Ok(Self { keys: found.into_iter().map(|(_, key)| key).collect(), parsed })
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The public keys, sorted.
    #[must_use]
    pub fn keys(&self) -> &[String] {
        &self.keys
    }

    /// Encrypts `plain` into a complete file that `age --decrypt` can open. The output differs on every call.
    ///
    /// # Panics
    /// If there is no recipient.
    #[must_use]
    pub fn encrypt(&self, plain: &[u8]) -> Vec<u8> {
        library::encrypt(&self.parsed, plain).expect("there are recipients, and they were tried when they were loaded")
    }
}

impl Identities {
    /// Loads private keys from files in the format that `age-keygen` writes.
    ///
    /// # Errors
    /// If a file holds no private key, or holds a line that is neither a private key nor a comment.
    pub fn load(files: &[impl AsRef<Path>]) -> Result<Self, KeyError> {
        let mut parsed = Vec::new();
        for file in files {
            for (place, key) in key_lines(file.as_ref())? {
                let problem = if key.starts_with(PUBLIC_PREFIX) {
                    "is a public key; give the file that age-keygen wrote, which has the private key"
                } else {
                    "is no private key of age-keygen; SSH keys, plugins and encrypted files are not supported"
                };
                parsed.push(library::identity(&key).ok_or_else(|| unusable(&place, problem))?);
            }
        }
        let names: Vec<_> = files.iter().map(|file| file.as_ref().display().to_string()).collect();
        Ok(Self { files: names.join(", "), parsed: parsed.into() })
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.parsed.is_empty()
    }

    /// Decrypts a complete age file.
    ///
    /// # Errors
    /// If no key fits, or a byte of the file was changed, added or removed.
    pub fn decrypt(&self, file: &[u8]) -> Result<Vec<u8>, DecryptError> {
        if self.is_empty() {
            return Err(if cfg!(feature = "encryption") { DecryptError::NoIdentity } else { DecryptError::NotBuilt });
        }
        match library::decrypt(&self.parsed, file) {
            Ok(Some(plain)) => Ok(plain),
            Ok(None) => Err(DecryptError::WrongKey { files: self.files.clone() }),
            Err(reason) => Err(DecryptError::Damaged(reason.to_owned())),
        }
    }
}

fn is_private(text: &str) -> bool {
    text.to_ascii_uppercase().contains(PRIVATE_PREFIX) && !Path::new(text).exists()
}

fn parse_recipient(place: &str, key: &str) -> Result<library::Recipient, KeyError> {
    match library::recipient(key) {
        Some(recipient) => Ok(recipient),
        None if is_private(key) => Err(unusable(
            place,
            "is a private key; keep it away from the members, and give the public key that `age-keygen -y FILE` prints",
        )),
        None => {
            Err(unusable(place, "is no public key of age-keygen (age1...); SSH keys and plugins are not supported"))
        }
    }
}

fn unusable(place: &str, problem: &str) -> KeyError {
    KeyError(if cfg!(feature = "encryption") { format!("{place} {problem}") } else { NOT_BUILT.to_owned() })
}

/// Reads the lines of a key file, except comments and blank lines. Returns each line with a label for error messages,
/// such as "line 3 of FILE".
fn key_lines(file: &Path) -> Result<Vec<(String, String)>, KeyError> {
    let name = file.display().to_string();
    if is_private(&name) {
        return Err(KeyError(
            "a private key was given instead of the path of its file: save it in a file, and give that".to_owned(),
        ));
    }

    let mut content = Vec::new();
    std::fs::File::open(file)
        .and_then(|opened| opened.take(KEY_FILE_BYTES_MAX + 1).read_to_end(&mut content))
        .map_err(|error| KeyError(format!("cannot read the key file {name:?}: {error}")))?;
    if content.len() as u64 > KEY_FILE_BYTES_MAX {
        return Err(KeyError(format!("{name} is too long for a file of keys")));
    }

    let lines: Vec<_> = (1..)
        .zip(kvorum_base::secret_files::without_mark(&String::from_utf8_lossy(&content)).lines().map(str::trim))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .map(|(number, line)| (format!("line {number} of {name}"), line.to_owned()))
        .collect();
    if lines.is_empty() { Err(KeyError(format!("{name} holds no key; age-keygen makes one"))) } else { Ok(lines) }
}

impl fmt::Debug for Recipients {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Recipients").field(&self.keys).finish()
    }
}

impl fmt::Debug for Identities {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Identities").field(&self.files).finish()
    }
}
