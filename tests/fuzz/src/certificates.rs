//! Chains of certificates, and private keys. The input is a byte of switches, two bytes that choose a bit, and then
//! values in DER, each after two bytes with its length: a key, its certificate, intermediates, and last the trusted
//! one.
//!
//! - Switch 1: the certificates are signed again with [`authority_key`], so that changed ones get past their
//!   signatures;
//! - switch 2: the chain is a server's, not a client's.
//!
//! An accepted certificate is valid now and for its purpose, and is refused once a bit of its signed part is flipped. A
//! key that belongs to a certificate makes signatures that the certificate's key verifies.

use std::time::Duration;

use aws_lc_rs::signature::Ed25519KeyPair;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kvorum_net::certificate::{CertificateFields, Purpose};
use kvorum_net::identity::certified_key;
use kvorum_net::keys::{self, Hash, KeyKind, Signing};
use kvorum_net::trust::{Trusted, explain};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use crate::input::Input;

const NOW: u32 = 1_900_000_000;

pub fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let switches = input.byte();
    let bit = usize::from(input.short());
    let mut values = split(input.rest());
    let [key, chain @ ..] = &mut values[..] else { return };
    if switches & 1 != 0 {
        chain.iter_mut().for_each(|certificate| sign_again(certificate));
    }
    let Some(leaf) = chain.first() else { return };
    check_key(key, leaf);
    let purpose = if switches & 2 == 0 { Purpose::Client } else { Purpose::Server };
    let Some(fields) = verify(chain, purpose) else { return };
    assert!(fields.is_valid_at(NOW.into()) && fields.may_be_used_for(purpose));
    if let [leaf, _, ..] = chain {
        let signed = signed_part(leaf).expect("an accepted certificate is DER");
        leaf[signed.start + bit / 8 % signed.len()] ^= 1 << (bit % 8);
        let is_trusted_itself = chain.first() == chain.last();
        assert!(is_trusted_itself || verify(chain, purpose).is_none(), "a changed certificate is refused");
    }
}

/// The values of an input.
pub fn split(bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut input = Input::new(bytes);
    let mut values = Vec::new();
    while !input.is_empty() {
        let length = input.short().into();
        values.push(input.take(length).to_vec());
    }
    values
}

/// The reverse of [`split`].
pub fn join(values: &[Vec<u8>]) -> Vec<u8> {
    values.iter().flat_map(|value| [&(value.len() as u16).to_le_bytes()[..], value].concat()).collect()
}

/// The fields of the first certificate, if it is accepted where the last one is trusted.
pub fn verify(chain: &[Vec<u8>], purpose: Purpose) -> Option<CertificateFields> {
    let trusted = Trusted::from_pem(&pem("CERTIFICATE", chain.last()?)).ok()?;
    let between = chain.get(1..chain.len() - 1).unwrap_or_default();
    let between: Vec<CertificateDer<'_>> = between.iter().map(|der| der[..].into()).collect();
    let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW.into()));
    let verdict = trusted.verify(&chain[0][..].into(), &between, purpose, now);
    verdict.inspect_err(|refusal| drop(explain(refusal, purpose, "--cacert"))).ok()
}

/// Where the first value inside a certificate is. That is what its issuer has signed.
pub fn signed_part(certificate: &[u8]) -> Option<std::ops::Range<usize>> {
    let sizes = |der: &[u8]| match *der {
        [_, 0x82, high, low, ..] => Some((4, usize::from(u16::from_be_bytes([high, low])))),
        [_, 0x81, length, ..] => Some((3, length.into())),
        [_, length @ ..=0x7f, ..] => Some((2, length.into())),
        _ => None,
    };
    let (start, _) = sizes(certificate)?;
    let (head, length) = sizes(&certificate[start..])?;
    Some(start..start + head + length).filter(|part| part.end <= certificate.len())
}

pub fn authority_key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("any 32 bytes are a key")
}

/// A signature of Ed25519 is the last 64 bytes.
fn sign_again(certificate: &mut [u8]) {
    if let Some(signed) = signed_part(certificate).filter(|signed| signed.end + 64 <= certificate.len()) {
        let signature = authority_key().sign(&certificate[signed]);
        let start = certificate.len() - 64;
        certificate[start..].copy_from_slice(signature.as_ref());
    }
}

fn check_key(key: &[u8], certificate: &[u8]) {
    let key = pem("PRIVATE KEY", key);
    let certificate = pem("CERTIFICATE", certificate);
    if certified_key(&certificate, &key).map_err(|error| error.to_string()).is_err() {
        return;
    }
    let private = keys::private_key(&key).expect("the key was just read");
    let public = keys::public_key(&certificate).expect("the certificate has that key");
    let signing = match private.kind() {
        KeyKind::Rsa => Signing::RsaPss(Hash::Sha256),
        KeyKind::Elliptic(_) => Signing::EcdsaFixed(Hash::Sha256),
        KeyKind::Ed25519 => Signing::Ed25519,
        KeyKind::MlDsa(parameters) => Signing::MlDsa(parameters),
    };
    let signature = private.sign(signing, b"message").expect("an accepted key signs");
    assert!(public.verify(signing, b"message", &signature) && !public.verify(signing, b"other", &signature));
}

fn pem(label: &str, der: &[u8]) -> Vec<u8> {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der)).into_bytes()
}
