//! Signs handshakes and verifies their signatures. rustls would do both with webpki and `aws-lc-rs`, which refuse
//! certificates of version 1 and RSA keys below 2048 bits.

use std::sync::Arc;

use tokio_rustls::rustls::sign::{Signer, SigningKey};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error as TlsError, PeerMisbehaved, ProtocolVersion, SignatureAlgorithm,
    SignatureScheme,
};

use crate::keys::{Curve, Hash, Key, KeyKind, MlDsa, Signing};

/// The signature schemes, in order of preference.
const SCHEMES: [(SignatureScheme, Signing); 13] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, Signing::Ecdsa(Hash::Sha256)),
    (SignatureScheme::ECDSA_NISTP384_SHA384, Signing::Ecdsa(Hash::Sha384)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Signing::Ecdsa(Hash::Sha512)),
    (SignatureScheme::ED25519, Signing::Ed25519),
    (SignatureScheme::RSA_PSS_SHA256, Signing::RsaPss(Hash::Sha256)),
    (SignatureScheme::RSA_PSS_SHA384, Signing::RsaPss(Hash::Sha384)),
    (SignatureScheme::RSA_PSS_SHA512, Signing::RsaPss(Hash::Sha512)),
    (SignatureScheme::RSA_PKCS1_SHA256, Signing::RsaPkcs1(Hash::Sha256)),
    (SignatureScheme::RSA_PKCS1_SHA384, Signing::RsaPkcs1(Hash::Sha384)),
    (SignatureScheme::RSA_PKCS1_SHA512, Signing::RsaPkcs1(Hash::Sha512)),
    (SignatureScheme::ML_DSA_44, Signing::MlDsa(MlDsa::Dsa44)),
    (SignatureScheme::ML_DSA_65, Signing::MlDsa(MlDsa::Dsa65)),
    (SignatureScheme::ML_DSA_87, Signing::MlDsa(MlDsa::Dsa87)),
];

pub fn schemes() -> Vec<SignatureScheme> {
    SCHEMES.iter().map(|(scheme, _)| *scheme).collect()
}

/// Verifies that the other side of a handshake holds the private key of its certificate.
pub fn verify(
    key: &Key,
    version: ProtocolVersion,
    message: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<(), TlsError> {
    // TLS 1.3 forbids PKCS #1, and ties each curve to one hash. TLS 1.2 has no ML-DSA.
    let is_allowed = |signing: Signing| match version {
        ProtocolVersion::TLSv1_2 => !matches!(signing, Signing::MlDsa(_)),
        _ => suits(key, signing) && !matches!(signing, Signing::RsaPkcs1(_)),
    };
    let (_, signing) = SCHEMES
        .into_iter()
        .find(|(scheme, signing)| *scheme == signed.scheme && is_allowed(*signing))
        .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    if key.verify(signing, message, signed.signature()) { Ok(()) } else { Err(CertificateError::BadSignature.into()) }
}

fn suits(key: &Key, signing: Signing) -> bool {
    /// The hash, a salt of the same length, and 10 bits of padding.
    const PSS_SHA512_BITS_MIN: usize = 2 * 512 + 10;
    match (key.kind(), signing) {
        (KeyKind::Rsa, Signing::RsaPss(Hash::Sha512)) => key.bits() >= PSS_SHA512_BITS_MIN,
        (KeyKind::Rsa, Signing::RsaPss(_) | Signing::RsaPkcs1(_))
        | (KeyKind::Elliptic(Curve::P256), Signing::Ecdsa(Hash::Sha256))
        | (KeyKind::Elliptic(Curve::P384), Signing::Ecdsa(Hash::Sha384))
        | (KeyKind::Elliptic(Curve::P521), Signing::Ecdsa(Hash::Sha512))
        | (KeyKind::Ed25519, Signing::Ed25519) => true,
        (KeyKind::MlDsa(own), Signing::MlDsa(wanted)) => own == wanted,
        _ => false,
    }
}

/// This side's private key.
#[derive(Debug)]
pub struct HandshakeKey(pub Arc<Key>);

impl SigningKey for HandshakeKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let (scheme, signing) =
            SCHEMES.into_iter().find(|(scheme, signing)| offered.contains(scheme) && suits(&self.0, *signing))?;
        Some(Box::new(HandshakeSigner { key: Arc::clone(&self.0), scheme, signing }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.0.kind() {
            KeyKind::Rsa => SignatureAlgorithm::RSA,
            KeyKind::Elliptic(_) => SignatureAlgorithm::ECDSA,
            KeyKind::Ed25519 => SignatureAlgorithm::ED25519,
            // This number selects the cipher suites of TLS 1.2, and none of those is for ML-DSA.
            KeyKind::MlDsa(_) => SignatureAlgorithm::Unknown(0),
        }
    }
}

#[derive(Debug)]
struct HandshakeSigner {
    key: Arc<Key>,
    scheme: SignatureScheme,
    signing: Signing,
}

impl Signer for HandshakeSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, TlsError> {
        self.key.sign(self.signing, message).ok_or_else(|| TlsError::General("signing failed".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}
