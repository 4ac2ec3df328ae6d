//! Reads keys as Go does, for TLS and for tokens: by their content, whatever the label of their PEM block says. Errors
//! name cause and remedy, and never quote a key.

pub use crate::aws_lc::key::{Curve, Hash, Key, KeyKind, MlDsa, Signing};
use crate::aws_lc::{key::KeyFault, x509::X509};
use crate::pem::{Block, blocks, diagnose};

/// Go neither signs nor verifies with shorter RSA keys, or with longer exponents.
const RSA_BITS_MIN: usize = 1024;
const RSA_EXPONENT_BITS_MAX: u32 = 31;

/// Go's TLS refuses longer RSA keys, because verifying their signatures is expensive.
const TLS_RSA_BITS_MAX: usize = 8192;

/// Why a key is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The file has no such block. Holds a hint at what it has instead.
    #[error("holds no private key in PEM format{0}")]
    NoPrivateKey(&'static str),
    #[error("holds no public key or certificate in PEM format")]
    NoPublicKey,
    #[error("the key is encrypted: decrypt it with `openssl pkey -in FILE`")]
    Encrypted,
    #[error(
        "the key is damaged or of an unsupported kind: use an RSA, ECDSA, Ed25519 or ML-DSA key in PKCS #1, PKCS #8 or \
         SEC 1, as `openssl genpkey` writes it"
    )]
    Malformed,
    #[error(
        "unsupported elliptic curve: use a key on P-256, P-384 or P-521, with a named curve and an uncompressed point"
    )]
    UnsupportedCurve,
    #[error("unsupported key algorithm: use an RSA (not RSA-PSS), ECDSA, Ed25519 or ML-DSA key")]
    UnsupportedAlgorithm,
    #[error(
        "the RSA key is too {} ({bits} bits): use one of 2048 to {TLS_RSA_BITS_MAX} bits",
        if *.0 < RSA_BITS_MIN { "short" } else { "long" },
        bits = .0
    )]
    RsaBits(usize),
    #[error("the RSA key's public exponent is too large: use a key with 65537")]
    RsaExponent,
}

/// Reads the first private key of a PEM file: PKCS #1, PKCS #8 or SEC 1.
///
/// # Errors
/// If there is none, or Go could not sign with it.
pub fn private_key(file: &[u8]) -> Result<Key, KeyError> {
    let blocks = blocks(file);
    let Some(block) = blocks.iter().find(|block| is_private_key(block)) else {
        // The keys of tokens may have any label.
        let key = blocks.first().and_then(|block| Key::decode_private(&block.content).ok());
        return checked(key.ok_or_else(|| KeyError::NoPrivateKey(diagnose(file)))?);
    };
    match Key::decode_private(&block.content) {
        Err(_) if block.is_encrypted => Err(KeyError::Encrypted),
        key => checked(key?),
    }
}

/// Reads the first public key of a PEM file: `SubjectPublicKeyInfo`, PKCS #1, or the key in a certificate.
///
/// # Errors
/// If there is none, or Go could not verify with it.
pub fn public_key(file: &[u8]) -> Result<Key, KeyError> {
    let decode = |der: &[u8]| X509::decode(der).map_or_else(|| Key::decode_public(der), |x509| x509.key());
    let key =
        blocks(file).iter().map(|block| decode(&block.content)).find(|key| !matches!(key, Err(KeyFault::Malformed)));
    checked(key.ok_or(KeyError::NoPublicKey)??)
}

fn is_private_key(block: &Block) -> bool {
    block.label.ends_with("PRIVATE KEY")
}

fn checked(key: Key) -> Result<Key, KeyError> {
    check(&key).map(|()| key)
}

/// Checks that Go signs and verifies with this key.
pub(crate) fn check(key: &Key) -> Result<(), KeyError> {
    match key.kind() {
        KeyKind::Rsa if key.bits() < RSA_BITS_MIN => Err(KeyError::RsaBits(key.bits())),
        KeyKind::Rsa if key.exponent_bits() > RSA_EXPONENT_BITS_MAX => Err(KeyError::RsaExponent),
        _ => Ok(()),
    }
}

/// Checks the length of a key in any certificate that the other side of a handshake sends.
pub(crate) fn check_tls_length(key: &Key) -> Result<(), KeyError> {
    let is_too_long = key.kind() == KeyKind::Rsa && key.bits() > TLS_RSA_BITS_MAX;
    if is_too_long { Err(KeyError::RsaBits(key.bits())) } else { Ok(()) }
}

/// Checks that a handshake can be signed with this key.
pub(crate) fn check_for_handshakes(key: &Key) -> Result<(), KeyError> {
    if key.kind() == KeyKind::Elliptic(Curve::P224) {
        return Err(KeyError::UnsupportedCurve);
    }
    check(key).and_then(|()| check_tls_length(key))
}

impl From<KeyFault> for KeyError {
    fn from(fault: KeyFault) -> Self {
        match fault {
            KeyFault::Malformed => Self::Malformed,
            KeyFault::UnsupportedCurve => Self::UnsupportedCurve,
            KeyFault::UnsupportedAlgorithm => Self::UnsupportedAlgorithm,
        }
    }
}
