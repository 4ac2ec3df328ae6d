//! Encryption of the bodies of objects. Headers stay readable, so that merging and pruning need no key.

pub trait Cipher: Send + Sync {
    /// Encrypts a body into one complete file of the cipher's format.
    fn seal(&self, plain: &[u8]) -> Result<Vec<u8>, String>;

    /// Decrypts a body. The error text must fit after the object's name, as in "is encrypted for another key".
    fn open(&self, sealed: &[u8]) -> Result<Vec<u8>, String>;

    /// Identifies the keys that can decrypt what `seal` writes, without revealing a secret. When this text changes, the
    /// archiver writes a new full copy.
    fn recipients(&self) -> String;
}
