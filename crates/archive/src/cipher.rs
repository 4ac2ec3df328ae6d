//! Encryption of the bodies of objects. Headers stay readable, so that merging and pruning need no key.

pub trait Cipher: Send + Sync {
    /// Encrypts a body into one complete file of the cipher's format.
    fn seal(&self, plain: &[u8]) -> Result<Vec<u8>, String>;

    /// The error is printed after the name of the object: "is encrypted for another key".
    fn open(&self, sealed: &[u8]) -> Result<Vec<u8>, String>;

    /// Names who can open what is sealed, without a secret. When it changes, the archiver writes a full copy.
    fn recipients(&self) -> String;
}
