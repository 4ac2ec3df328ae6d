//! Tokens, and the keys of signed ones. The first byte says what the rest of the input is:
//!
//! - 0: a token;
//! - 1: header and claims, which are signed here with the member's own key, so that the code behind the signature check
//!   is reached;
//! - 2: a PEM file for the method that the next byte chooses;
//! - 3: DER: a certificate, a revocation list;
//! - 4: the options after `jwt`.
//!
//! Only signed tokens are accepted, and only if they use the operator's method. The accepted claims are those that were
//! signed.

use std::sync::OnceLock;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use kvorum_auth::jwt::Jwt;
use kvorum_auth::tokens::SimpleTokens;
use kvorum_net::certificate::{CertificateFields, Purpose, revoked_serials};
use kvorum_net::pem::blocks;
use kvorum_net::trust::Trusted;
use tokio_rustls::rustls::pki_types::UnixTime;

use crate::input::Input;

const SECRET: &[u8] = b"a secret of the fuzz targets";
const METHODS: [&str; 8] = ["RS256", "PS384", "ES256", "ES384", "ES512", "EdDSA", "HS256", "none"];

pub fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    match input.byte() % 5 {
        0 => {
            let token = String::from_utf8_lossy(input.rest()).into_owned();
            let _ = SimpleTokens::index_of(&token);
            if signer().verify(&token).is_some() {
                assert!(is_signed(&token), "only signed tokens are accepted");
            }
        }
        1 => signed(&mut input),
        2 => {
            let method = METHODS[usize::from(input.byte()) % METHODS.len()];
            key_file(method, input.rest());
        }
        3 => {
            let der = input.rest();
            let _ = revoked_serials(der).is_ok();
            if let Ok(fields) = CertificateFields::parse(der) {
                assert!(fields.serial.len() + fields.common_name.len() <= 4 * der.len());
                assert!(fields.dns_names.iter().map(String::len).sum::<usize>() <= 4 * der.len());
                trusted_certificate(der, &fields);
            }
        }
        _ => {
            let text = String::from_utf8_lossy(input.rest()).into_owned();
            let options: Vec<(&str, &str)> = text.split(',').filter_map(|part| part.split_once('=')).collect();
            let _ = Jwt::from_options(&options, |_| Ok(SECRET.to_vec())).is_ok();
        }
    }
}

/// A certificate that is itself trusted gets past the signatures, to the other checks of a chain.
fn trusted_certificate(der: &[u8], fields: &CertificateFields) {
    const NOW: u32 = 1_900_000_000;
    let file = format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", STANDARD.encode(der));
    let trusted = Trusted::from_pem(file.as_bytes()).expect("the certificate was just read");
    let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(NOW.into()));
    if trusted.verify(&der.into(), &[], Purpose::Client, now).is_ok() {
        assert!(fields.is_valid_at(NOW.into()) && fields.may_be_used_for(Purpose::Client));
    }
}

fn signer() -> &'static Jwt {
    static OWN: OnceLock<Jwt> = OnceLock::new();
    OWN.get_or_init(|| {
        let options = [("sign-method", "HS256"), ("priv-key", "key"), ("ttl", "5m")];
        Jwt::from_options(&options, |_| Ok(SECRET.to_vec())).expect("the options are valid")
    })
}

fn signature(text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), text.as_bytes()).as_ref().to_vec()
}

fn is_signed(token: &str) -> bool {
    token
        .rsplit_once('.')
        .is_some_and(|(text, given)| URL_SAFE_NO_PAD.decode(given).is_ok_and(|g| g == signature(text)))
}

fn signed(input: &mut Input<'_>) {
    let shape = input.byte();
    let header: &[u8] = if shape & 1 == 0 { br#"{"alg":"HS256","typ":"JWT"}"# } else { input.piece() };
    let claims = input.rest();
    let text = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
    let token = format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature(&text)));
    let Some(found) = signer().verify(&token) else { return };
    let json: serde_json::Value = serde_json::from_slice(claims).expect("accepted claims are JSON");
    assert_eq!(json["username"].as_str(), Some(found.user.as_str()));
    assert_eq!(json["exp"].as_f64(), found.expires);
    assert_eq!(json["revision"].as_f64().map(|revision| revision as u64), Some(found.revision));
    assert!(serde_json::from_slice::<serde_json::Value>(header).expect("an accepted header is JSON")["alg"] == "HS256");
    // A new token with the accepted claims is accepted too.
    let again = signer().sign(&found.user, found.revision).expect("the key can sign");
    let again = signer().verify(&again).expect("the token was just signed");
    assert_eq!((again.user, again.revision), (found.user, found.revision));
}

/// Reads the bytes as private and as public key, both unchanged and as the content of a PEM block.
fn key_file(method: &str, bytes: &[u8]) {
    let block = format!("-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n", STANDARD.encode(bytes));
    assert_eq!(blocks(block.as_bytes())[0].content, bytes, "the content of the block");
    for name in ["priv-key", "pub-key"] {
        for file in [bytes, block.as_bytes()] {
            let made = Jwt::from_options(&[("sign-method", method), (name, "file")], |_| Ok(file.to_vec()));
            if let Ok(token) = made.as_ref().map(|jwt| jwt.sign("user", 3)).unwrap_or(Ok(String::new()))
                && let (Ok(jwt), false) = (&made, token.is_empty())
            {
                let claims = jwt.verify(&token).expect("a key accepts its own signatures");
                assert_eq!((claims.user.as_str(), claims.revision), ("user", 3));
            }
        }
    }
}
