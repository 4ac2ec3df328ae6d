//! ML-KEM-768 keys from the caller's seed. `aws-lc-rs` makes them only with AWS-LC's random generator.

use std::ptr::null_mut;

use aws_lc_sys as sys;

use super::{Owned, succeeded};

/// PKCS #8 for ML-KEM-768, up to the seed.
const BEFORE_SEED: [u8; 22] =
    [0x30, 0x54, 2, 1, 0, 0x30, 0x0b, 6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 4, 2, 4, 0x42, 0x80, 0x40];

/// A private key of ML-KEM-768 (FIPS 203).
pub struct MlKemKey(Owned<sys::EVP_PKEY>);

// SAFETY: the key is never modified, and AWS-LC lets several threads use one key.
unsafe impl Send for MlKemKey {}
// SAFETY: as above.
unsafe impl Sync for MlKemKey {}

impl MlKemKey {
    pub const CIPHERTEXT_BYTES: usize = 1088;

    /// The seed must be random and secret.
    #[must_use]
    pub fn from_seed(seed: &[u8; 64]) -> Option<Self> {
        let der = [&BEFORE_SEED[..], seed].concat();
        // SAFETY: it is a `d2i` function for keys.
        let decoded = unsafe {
            Owned::decode(&der, |out, next, length| sys::d2i_AutoPrivateKey(out, next, length), sys::EVP_PKEY_free)
        };
        decoded.map(|(key, _)| Self(key))
    }

    #[must_use]
    pub fn public_key(&self) -> Option<[u8; 1184]> {
        let mut key = [0; 1184];
        let mut length = key.len();
        // SAFETY: the key is live, and the length is that of the buffer.
        succeeded(unsafe { sys::EVP_PKEY_get_raw_public_key(self.0.as_ptr(), key.as_mut_ptr(), &raw mut length) })?;
        Some(key)
    }

    /// The shared secret.
    #[must_use]
    pub fn decapsulate(&self, ciphertext: &[u8; Self::CIPHERTEXT_BYTES]) -> Option<[u8; 32]> {
        let mut secret = [0; 32];
        let mut length = secret.len();
        // SAFETY: the context takes a reference to the key, and the lengths are those of the buffers.
        unsafe {
            let context = Owned::new(sys::EVP_PKEY_CTX_new(self.0.as_ptr(), null_mut()), sys::EVP_PKEY_CTX_free)?;
            let out = secret.as_mut_ptr();
            let input = ciphertext.as_ptr();
            succeeded(sys::EVP_PKEY_decapsulate(context.as_ptr(), out, &raw mut length, input, ciphertext.len()))?;
        }
        Some(secret)
    }
}
