//! The frame that wraps every segment, part and manifest: a line with format, length and checksum, a line of JSON as
//! the header, and a body. The body is compressed, and optionally encrypted.

use std::io::{Read, Write};

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use kvorum_base::ids::bytes_to_hex;
use lz4_flex::frame::{FrameDecoder, FrameEncoder};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cipher::Cipher;
use crate::fault::{Fault, Unreadable};
use crate::objects::{OBJECT_BYTES_MAX, Objects};

const SIGNATURE: &str = "kvorum-archive";
const FORMAT: u32 = 1;
pub(crate) const FIRST_LINE_BYTES_MAX: usize = 256;

/// A frame whose checksum has been verified.
pub(crate) struct Frame<H> {
    pub(crate) header: H,
    /// SHA-256 of header and body, in hexadecimal.
    pub(crate) hash: String,
    body: Bytes,
}

impl<H: DeserializeOwned> Frame<H> {
    /// Reads an object that is one frame.
    pub(crate) async fn read(objects: &dyn Objects, name: &str) -> Result<Self, Unreadable> {
        let mut bytes = objects.read(name).await?.ok_or_else(|| Fault::Missing.of(name))?;
        Ok(Self::take(&mut bytes, true).map_err(|fault| fault.of(name))?)
    }

    /// Removes the first frame from `bytes`, and verifies its checksum. If `is_last` is set, no bytes may follow the
    /// frame.
    pub(crate) fn take(bytes: &mut Bytes, is_last: bool) -> Result<Self, Fault> {
        let (hash, content) = split(bytes)?;
        if sha256(&content) != hash {
            return Err(Fault::damaged("its checksum is wrong"));
        }
        if is_last && !bytes.is_empty() {
            return Err(Fault::damaged("bytes follow its end"));
        }
        let end = content.iter().position(|byte| *byte == b'\n').ok_or_else(|| Fault::damaged("it has no header"))?;
        let header = serde_json::from_slice(&content[..end]).map_err(|_| Fault::Foreign)?;
        Ok(Self { header, hash, body: content.slice(end + 1..) })
    }

    pub(crate) fn unpack(&self, is_sealed: bool, cipher: Option<&dyn Cipher>) -> Result<Vec<u8>, Fault> {
        let opened;
        let compressed = match is_sealed {
            false => &self.body[..],
            true => {
                opened = cipher.ok_or(Fault::KeyNeeded)?.open(&self.body).map_err(Fault::WrongKey)?;
                &opened[..]
            }
        };
        let mut body = Vec::new();
        FrameDecoder::new(compressed).take(OBJECT_BYTES_MAX + 1).read_to_end(&mut body).map_err(Fault::damaged)?;
        if body.len() as u64 > OBJECT_BYTES_MAX {
            return Err(Fault::damaged("its body is too large"));
        }
        Ok(body)
    }
}

/// Removes the first frame from `bytes`, and returns its declared checksum and its content. Does not verify the
/// checksum.
pub(crate) fn split(bytes: &mut Bytes) -> Result<(String, Bytes), Fault> {
    let malformed = || Fault::damaged("it does not begin like an object of an archive");
    let end = bytes.iter().take(FIRST_LINE_BYTES_MAX).position(|byte| *byte == b'\n').ok_or_else(malformed)?;
    let line = bytes.split_to(end + 1);
    let words: Vec<&str> = str::from_utf8(&line[..end]).map_err(|_| malformed())?.split(' ').collect();

    let [SIGNATURE, format, rest @ ..] = &words[..] else { return Err(malformed()) };
    let (length, hash) = match (format.parse(), rest) {
        (Ok(FORMAT), [length, hash]) => (length.parse::<usize>().map_err(|_| malformed())?, hash),
        (Ok(format), _) if format > FORMAT => return Err(Fault::Newer { format }),
        _ => return Err(malformed()),
    };

    if length > bytes.len() {
        return Err(Fault::damaged("it is cut off"));
    }
    Ok(((*hash).to_owned(), bytes.split_to(length)))
}

/// Whether `beginning`, the first bytes of an object, declare this checksum.
pub(crate) fn declares(beginning: &[u8], hash: &str) -> bool {
    let line = beginning.split(|byte| *byte == b'\n').next().unwrap_or_default();
    line.rsplit(|byte| *byte == b' ').next() == Some(hash.as_bytes())
}

/// Compresses a body, and encrypts it if there is a cipher.
pub(crate) fn pack(body: &[u8], cipher: Option<&dyn Cipher>) -> Result<Vec<u8>, String> {
    // Leave a sixteenth of the limit for the header, and for the overhead of compression and encryption.
    if body.len() as u64 > OBJECT_BYTES_MAX / 16 * 15 {
        return Err(format!("a record of about {} bytes is too large for the archive", body.len()));
    }
    // The encoder declares small blocks for a small body. Each reader clears a buffer of the declared size.
    let mut encoder = FrameEncoder::new(Vec::new());
    // Without the flush, a short frame would also declare its size, in 8 bytes that no reader of ours needs.
    encoder.write_all(body).and_then(|()| encoder.flush()).expect("a vector takes every byte");
    let compressed = encoder.finish().expect("a vector takes every byte");
    match cipher {
        Some(cipher) => cipher.seal(&compressed).map_err(|reason| format!("cannot encrypt: {reason}")),
        None => Ok(compressed),
    }
}

/// Builds a frame from a header and a packed body. Returns the frame's bytes and its hash.
pub(crate) fn encode(header: &impl Serialize, packed: &[u8]) -> (Bytes, String) {
    let mut content = serde_json::to_vec(header).expect("headers consist of numbers and texts");
    content.push(b'\n');
    content.extend_from_slice(packed);
    let hash = sha256(&content);
    let line = format!("{SIGNATURE} {FORMAT} {} {hash}\n", content.len());
    ([line.as_bytes(), &content].concat().into(), hash)
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    bytes_to_hex(digest(&SHA256, bytes).as_ref())
}
