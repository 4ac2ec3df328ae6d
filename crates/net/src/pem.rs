//! Finds the blocks of a PEM file as Go does: text between blocks, headers and damaged blocks are skipped. A file may
//! contain a private key, so no error quotes it.

use base64::Engine;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};

const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

/// What is between a BEGIN line and its END line.
pub struct Block {
    /// `CERTIFICATE`, for example.
    pub label: String,
    /// Whether the label or a header says that the content is encrypted.
    pub is_encrypted: bool,
    pub content: Vec<u8>,
}

/// The intact blocks of a file, in order.
#[must_use]
pub fn blocks(file: &[u8]) -> Vec<Block> {
    let text = String::from_utf8_lossy(file);
    let mut blocks = Vec::new();
    let mut open: Option<(Block, String)> = None;
    // Editors on Windows begin a file with a byte order mark.
    for line in text.split(['\n', '\r']).map(|line| line.trim_start_matches('\u{feff}').trim_end()) {
        let label = |word: &str| line.strip_prefix(word)?.strip_suffix("-----");
        if let Some(label) = label("-----BEGIN ") {
            let block =
                Block { label: label.to_owned(), is_encrypted: label.starts_with("ENCRYPTED"), content: Vec::new() };
            open = Some((block, String::new()));
        } else if let Some(label) = label("-----END ") {
            let whole = open.take().filter(|(block, _)| block.label == label);
            blocks.extend(whole.and_then(|(block, body)| Some(Block { content: BASE64.decode(body).ok()?, ..block })));
        } else if let Some((block, body)) = &mut open {
            if body.is_empty() && line.contains(':') {
                block.is_encrypted |= line.contains("ENCRYPTED");
            } else {
                body.extend(line.split_ascii_whitespace());
            }
        }
    }
    blocks
}

/// Whether the file ends inside a block or its BEGIN line. A cut exactly between two blocks cannot be told.
#[cfg(feature = "member")]
pub(crate) fn is_cut(file: &[u8]) -> bool {
    const BEGIN: &str = "-----BEGIN ";
    let text = String::from_utf8_lossy(file);
    let Some((_, last_block)) = text.rsplit_once(BEGIN) else { return false };
    let is_closed = last_block.lines().any(|line| line.starts_with("-----END ") && line.trim_end().ends_with("-----"));
    let last_line = last_block.rsplit('\n').next().unwrap_or_default();
    !is_closed || (!last_line.is_empty() && BEGIN.starts_with(last_line))
}

/// What to do about a file that cannot be read.
#[must_use]
pub fn remedy_for_unreadable(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => {
            "run as the file's owner, or let this user read it and enter its folder"
        }
        _ => "correct the path, or put the file there; `kvorumutl certs create` makes certificates and keys",
    }
}

/// What a file that lacks the expected block seems to be instead, and what to do.
pub(crate) fn diagnose(file: &[u8]) -> &'static str {
    const DER_SEQUENCE: u8 = 0x30;
    let has = |text: &str| file.windows(text.len()).any(|window| window == text.as_bytes());
    let blocks = blocks(file);
    let has_block = |end: &str| blocks.iter().any(|block| block.label.ends_with(end));
    if file.trim_ascii().is_empty() {
        ": the file is empty"
    } else if has_block("CERTIFICATE REQUEST") {
        ", but a certificate request: have an authority sign it"
    } else if has_block("TRUSTED CERTIFICATE") {
        ", but OpenSSL's TRUSTED CERTIFICATE: convert it with `openssl x509 -in FILE`"
    } else if has_block("PRIVATE KEY") && !has("CERTIFICATE-----") {
        ", but a private key: certificate and key may have been switched"
    } else if has_block("CERTIFICATE") && !has("PRIVATE KEY-----") {
        ", but a certificate: certificate and key may have been switched"
    } else if has_block("PUBLIC KEY") {
        ", but a public key"
    } else if has_block("PKCS7") {
        ", but PKCS #7: convert it with `openssl pkcs7 -print_certs -in FILE`"
    } else if has("-----BEGIN ") {
        ": a block needs a BEGIN line without indentation, base64, and the END line that belongs to it"
    } else if file.starts_with(b"LS0tLS1CRUdJTi") {
        ": the whole file is encoded in base64, as in a Kubernetes secret; decode it with `base64 -d`"
    } else if file.first() == Some(&DER_SEQUENCE) && str::from_utf8(file).is_err() {
        ": it seems to be DER or PKCS #12; convert it with `openssl x509 -inform DER`, `openssl pkey -inform DER` or \
         `openssl pkcs12 -nodes`"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{KeyKind, private_key};

    const SECRET: &str = "MC4CAQAwBQYDK2VwBCIEIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";

    /// The file may be the operator's only copy of the key, and error texts go to the log.
    #[test]
    fn blank_lines_are_ignored_and_errors_never_show_the_key() {
        let file = |body: &str| format!("-----BEGIN PRIVATE KEY-----\n{body}\n-----END PRIVATE KEY-----\n");
        let (one, other) = SECRET.split_at(32);
        for whole in
            [format!("\u{feff}{}", file(SECRET)), format!("comment: x\n{}", file(&format!("\n{one}\n\n{other}\n")))]
        {
            assert_eq!(private_key(whole.as_bytes()).map(|key| key.kind()), Ok(KeyKind::Ed25519));
        }
        for (broken, cause) in [
            (file(&format!("{SECRET}!")), "base64"),
            (file(&format!("{SECRET}\n\n{SECRET}=x")), "base64"),
            (file(SECRET).replace("END PRIVATE", "END PUBLIC"), "END line"),
            (file(SECRET).replace("-----END PRIVATE KEY-----", ""), "END line"),
            (file(&format!("Proc-Type: 4,ENCRYPTED\n\n{SECRET}").replace("MC4C", "AAAA")), "encrypted"),
            (SECRET.to_owned(), "no private key"),
        ] {
            let error = private_key(broken.as_bytes()).expect_err(&broken).to_string();
            assert!(error.contains(cause) && !error.contains(&SECRET[4..20]), "{error}");
        }
    }

    #[test]
    fn a_file_in_der_is_recognized() {
        assert!(diagnose(&[0x30, 0x82, 0x01, 0x0a]).contains("-inform DER"));
    }
}
