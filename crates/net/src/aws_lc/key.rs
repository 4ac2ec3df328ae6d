//! Public and private keys, and signatures with them.

use std::ffi::c_int;
use std::fmt;
use std::ptr::{null, null_mut};

use aws_lc_sys as sys;

use super::{Owned, nested, succeeded};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Curve {
    P224,
    P256,
    P384,
    P521,
}

/// The parameter sets of ML-DSA, the post-quantum signatures of FIPS 204.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MlDsa {
    Dsa44,
    Dsa65,
    Dsa87,
}

/// The algorithm that a key is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    Rsa,
    Elliptic(Curve),
    Ed25519,
    MlDsa(MlDsa),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

/// How a message is signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signing {
    RsaPkcs1(Hash),
    /// With a salt as long as the hash.
    RsaPss(Hash),
    /// Signs like `RsaPss`, but accepts a salt of any length.
    RsaPssAnySalt(Hash),
    /// The signature is in DER, as in TLS.
    Ecdsa(Hash),
    /// The signature is two numbers of fixed length, as in JSON Web Tokens.
    EcdsaFixed(Hash),
    Ed25519,
    /// Of the message itself, with an empty context, as in TLS and in certificates.
    MlDsa(MlDsa),
}

/// Why bytes are no [`Key`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFault {
    Malformed,
    UnsupportedCurve,
    UnsupportedAlgorithm,
}

/// A public key, or a private key with its public key.
pub struct Key {
    key: Owned<sys::EVP_PKEY>,
    kind: KeyKind,
}

// SAFETY: the key is never modified, and AWS-LC lets several threads sign and verify with one key.
unsafe impl Send for Key {}
// SAFETY: as above.
unsafe impl Sync for Key {}

impl Key {
    /// Decodes PKCS #8, PKCS #1 or SEC 1.
    pub(crate) fn decode_private(der: &[u8]) -> Result<Self, KeyFault> {
        let decode = |decode: &dyn Fn(_, _, _) -> _| {
            // SAFETY: both callers pass a `d2i` function for keys.
            unsafe { Owned::decode(der, decode, sys::EVP_PKEY_free) }.map(|(key, _)| key)
        };
        // SAFETY: the arguments are those of `Owned::decode`.
        let key = decode(&|out, next, length| unsafe { sys::d2i_AutoPrivateKey(out, next, length) })
            // SAFETY: as above. The first function does not recognize SEC 1 without the public key.
            .or_else(|| {
                decode(&|out, next, length| unsafe { sys::d2i_PrivateKey(sys::EVP_PKEY_EC, out, next, length) })
            });
        match key {
            Some(key) => Self::new(key),
            None => Self::decode_multi_prime(der).ok_or(KeyFault::Malformed),
        }
    }

    /// AWS-LC does not decode RSA keys with more than two primes, but it can sign without the primes.
    fn decode_multi_prime(der: &[u8]) -> Option<Self> {
        const MULTI_PRIME_VERSION: &[u8] = &[1];
        let is_pkcs1 = |der: &&[u8]| nested(der, &[0, 0]) == Some(MULTI_PRIME_VERSION);
        let pkcs1 = [Some(der), nested(der, &[0, 2])].into_iter().flatten().find(is_pkcs1)?;
        let [modulus, public, private] = [1, 2, 3].map(|index| number(nested(pkcs1, &[0, index])?));
        let modulus = modulus?;
        let public = public?;
        let private = private?;
        // SAFETY: all objects are live; the functions copy the numbers and take a reference to the RSA key.
        let key = unsafe {
            let rsa = sys::RSA_new_private_key_no_crt(modulus.as_ptr(), public.as_ptr(), private.as_ptr());
            let rsa = Owned::new(rsa, sys::RSA_free)?;
            let key = Owned::new(sys::EVP_PKEY_new(), sys::EVP_PKEY_free)?;
            succeeded(sys::EVP_PKEY_set1_RSA(key.as_ptr(), rsa.as_ptr()))?;
            Self::new(key).ok()?
        };
        // Only a signature shows whether the numbers belong together.
        let signing = Signing::RsaPkcs1(Hash::Sha256);
        key.verify(signing, b"", &key.sign(signing, b"")?).then_some(key)
    }

    /// Decodes `SubjectPublicKeyInfo` or PKCS #1.
    pub(crate) fn decode_public(der: &[u8]) -> Result<Self, KeyFault> {
        // SAFETY: both are `d2i` functions for keys.
        let key = unsafe {
            let pkcs1 = |out, next, length| sys::d2i_PublicKey(sys::EVP_PKEY_RSA, out, next, length);
            Owned::decode(der, |out, next, length| sys::d2i_PUBKEY(out, next, length), sys::EVP_PKEY_free)
                .or_else(|| Owned::decode(der, pkcs1, sys::EVP_PKEY_free))
        };
        Self::new(key.ok_or(KeyFault::Malformed)?.0)
    }

    pub(super) fn new(key: Owned<sys::EVP_PKEY>) -> Result<Self, KeyFault> {
        // SAFETY: the key is live, and a decoded elliptic-curve key has a group.
        let kind = unsafe {
            match sys::EVP_PKEY_id(key.as_ptr()) {
                sys::EVP_PKEY_RSA => KeyKind::Rsa,
                sys::EVP_PKEY_ED25519 => KeyKind::Ed25519,
                sys::EVP_PKEY_EC => {
                    let group = sys::EC_KEY_get0_group(sys::EVP_PKEY_get0_EC_KEY(key.as_ptr()));
                    KeyKind::Elliptic(match sys::EC_GROUP_get_curve_name(group) {
                        sys::NID_secp224r1 => Curve::P224,
                        sys::NID_X9_62_prime256v1 => Curve::P256,
                        sys::NID_secp384r1 => Curve::P384,
                        sys::NID_secp521r1 => Curve::P521,
                        _ => return Err(KeyFault::UnsupportedCurve),
                    })
                }
                sys::EVP_PKEY_PQDSA => KeyKind::MlDsa(match sys::EVP_PKEY_pqdsa_get_type(key.as_ptr()) {
                    sys::NID_MLDSA44 => MlDsa::Dsa44,
                    sys::NID_MLDSA65 => MlDsa::Dsa65,
                    sys::NID_MLDSA87 => MlDsa::Dsa87,
                    _ => return Err(KeyFault::UnsupportedAlgorithm),
                }),
                _ => return Err(KeyFault::UnsupportedAlgorithm),
            }
        };
        Ok(Self { key, kind })
    }

    pub(super) fn as_ptr(&self) -> *mut sys::EVP_PKEY {
        self.key.as_ptr()
    }

    #[must_use]
    pub fn kind(&self) -> KeyKind {
        self.kind
    }

    /// The length of the modulus, of the curve's order, or of an ML-DSA public key.
    #[must_use]
    pub fn bits(&self) -> usize {
        // SAFETY: the key is live.
        usize::try_from(unsafe { sys::EVP_PKEY_bits(self.as_ptr()) }).unwrap_or(0)
    }

    /// The length of an RSA key's public exponent; 0 for other keys.
    pub(crate) fn exponent_bits(&self) -> u32 {
        if self.kind != KeyKind::Rsa {
            return 0;
        }
        // SAFETY: the key is a live RSA key, which has a public exponent.
        unsafe { sys::BN_num_bits(sys::RSA_get0_e(sys::EVP_PKEY_get0_RSA(self.as_ptr()))) }
    }

    /// The public key as a SubjectPublicKeyInfo in DER.
    #[must_use]
    pub fn encode_public(&self) -> Option<Vec<u8>> {
        // SAFETY: the key is live; without a buffer, only the length is returned.
        let mut der = vec![0; usize::try_from(unsafe { sys::i2d_PUBKEY(self.as_ptr(), null_mut()) }).ok()?];
        let mut end = der.as_mut_ptr();
        // SAFETY: the buffer has that length.
        (unsafe { sys::i2d_PUBKEY(self.as_ptr(), &raw mut end) } > 0).then_some(der)
    }

    /// The SHA-256 hash of [`Self::encode_public`].
    #[must_use]
    pub fn fingerprint(&self) -> Option<[u8; 32]> {
        let der = self.encode_public()?;
        let mut hash = [0; 32];
        // SAFETY: the length is that of the input, and the output has room for a SHA-256 hash.
        unsafe { sys::SHA256(der.as_ptr(), der.len(), hash.as_mut_ptr()) };
        Some(hash)
    }

    /// Whether both have the same public key.
    #[must_use]
    pub fn matches(&self, other: &Self) -> bool {
        // SAFETY: both keys are live.
        succeeded(unsafe { sys::EVP_PKEY_cmp(self.as_ptr(), other.as_ptr()) }).is_some()
    }

    /// `None` if this is no private key, or not one for `signing`.
    #[must_use]
    pub fn sign(&self, signing: Signing, message: &[u8]) -> Option<Vec<u8>> {
        let context = self.context(signing, sys::EVP_DigestSignInit, sys::RSA_PSS_SALTLEN_DIGEST)?;
        // SAFETY: the key is live.
        let mut length = usize::try_from(unsafe { sys::EVP_PKEY_size(self.as_ptr()) }).ok()?;
        let mut signature = vec![0; length];
        // SAFETY: the context is ready to sign, and the lengths are those of the buffers.
        succeeded(unsafe {
            let out = signature.as_mut_ptr();
            sys::EVP_DigestSign(context.as_ptr(), out, &raw mut length, message.as_ptr(), message.len())
        })?;
        signature.truncate(length);
        if matches!(signing, Signing::EcdsaFixed(_)) { self.fixed_signature(&signature) } else { Some(signature) }
    }

    /// Whether `signature` is this key's signature of `message`.
    #[must_use]
    pub fn verify(&self, signing: Signing, message: &[u8], signature: &[u8]) -> bool {
        if let Signing::EcdsaFixed(hash) = signing {
            return self.der_signature(signature).is_some_and(|der| self.verify(Signing::Ecdsa(hash), message, &der));
        }
        let any_salt = matches!(signing, Signing::RsaPssAnySalt(_));
        let salt = if any_salt { sys::RSA_PSS_SALTLEN_AUTO } else { sys::RSA_PSS_SALTLEN_DIGEST };
        let Some(context) = self.context(signing, sys::EVP_DigestVerifyInit, salt) else { return false };
        // SAFETY: the context is ready to verify, and the lengths are those of the buffers.
        succeeded(unsafe {
            sys::EVP_DigestVerify(
                context.as_ptr(),
                signature.as_ptr(),
                signature.len(),
                message.as_ptr(),
                message.len(),
            )
        })
        .is_some()
    }

    fn context(&self, signing: Signing, begin: Begin, salt: c_int) -> Option<Owned<sys::EVP_MD_CTX>> {
        let (hash, is_pss) = match (self.kind, signing) {
            (KeyKind::Rsa, Signing::RsaPkcs1(hash)) => (Some(hash), false),
            (KeyKind::Rsa, Signing::RsaPss(hash) | Signing::RsaPssAnySalt(hash)) => (Some(hash), true),
            (KeyKind::Elliptic(_), Signing::Ecdsa(hash) | Signing::EcdsaFixed(hash)) => (Some(hash), false),
            (KeyKind::Ed25519, Signing::Ed25519) => (None, false),
            (KeyKind::MlDsa(own), Signing::MlDsa(wanted)) if own == wanted => (None, false),
            _ => return None,
        };
        // SAFETY: the context takes a reference to the key, and owns the parameters that `begin` returns.
        unsafe {
            let digest = match hash {
                Some(Hash::Sha256) => sys::EVP_sha256(),
                Some(Hash::Sha384) => sys::EVP_sha384(),
                Some(Hash::Sha512) => sys::EVP_sha512(),
                None => null(),
            };
            let context = Owned::new(sys::EVP_MD_CTX_new(), sys::EVP_MD_CTX_free)?;
            let mut parameters = null_mut();
            succeeded(begin(context.as_ptr(), &raw mut parameters, digest, null_mut(), self.as_ptr()))?;
            if is_pss {
                succeeded(sys::EVP_PKEY_CTX_set_rsa_padding(parameters, sys::RSA_PKCS1_PSS_PADDING))?;
                succeeded(sys::EVP_PKEY_CTX_set_rsa_pss_saltlen(parameters, salt))?;
            }
            Some(context)
        }
    }

    fn fixed_signature(&self, der: &[u8]) -> Option<Vec<u8>> {
        let length = self.bits().div_ceil(8);
        let mut fixed = vec![0; 2 * length];
        for (index, half) in fixed.chunks_exact_mut(length).enumerate() {
            let number = number(nested(der, &[0, index])?)?;
            // SAFETY: the number is live, and the length is that of the buffer.
            succeeded(unsafe { sys::BN_bn2bin_padded(half.as_mut_ptr(), half.len(), number.as_ptr()) })?;
        }
        Some(fixed)
    }

    fn der_signature(&self, fixed: &[u8]) -> Option<Vec<u8>> {
        let length = self.bits().div_ceil(8);
        let (r, s) = fixed.split_at_checked(length).filter(|(_, s)| s.len() == length)?;
        let r = number(r)?;
        let s = number(s)?;
        // SAFETY: the signature takes both numbers. `out` has the length that the first call of `i2d` asked for.
        unsafe {
            let signature = Owned::new(sys::ECDSA_SIG_new(), sys::ECDSA_SIG_free)?;
            succeeded(sys::ECDSA_SIG_set0(signature.as_ptr(), r.into_ptr(), s.into_ptr()))?;
            let mut der = vec![0; usize::try_from(sys::i2d_ECDSA_SIG(signature.as_ptr(), null_mut())).ok()?];
            let mut out = der.as_mut_ptr();
            (sys::i2d_ECDSA_SIG(signature.as_ptr(), &raw mut out) > 0).then_some(der)
        }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Key").field("kind", &self.kind).finish_non_exhaustive()
    }
}

/// `EVP_DigestSignInit` or `EVP_DigestVerifyInit`.
type Begin = unsafe extern "C" fn(
    *mut sys::EVP_MD_CTX,
    *mut *mut sys::EVP_PKEY_CTX,
    *const sys::EVP_MD,
    *mut sys::ENGINE,
    *mut sys::EVP_PKEY,
) -> c_int;

fn number(big_endian: &[u8]) -> Option<Owned<sys::BIGNUM>> {
    // SAFETY: the length is that of the buffer, and the result is a new number.
    unsafe { Owned::new(sys::BN_bin2bn(big_endian.as_ptr(), big_endian.len(), null_mut()), sys::BN_clear_free) }
}
