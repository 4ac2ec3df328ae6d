//! Splits a request body into JSON values, each of which an [`Encoder`] converts to a protobuf message.

use bytes::Bytes;
use kvorum_api::descriptors::Fields;

pub use crate::request::Encoder;
use crate::request::JsonError;
use crate::scanner::{Scanned, Scanner};

/// Reads the messages of one request.
pub struct BodyReader {
    fields: Fields,
    scanner: Scanner,
    /// The first bytes of an incomplete value.
    incomplete: Vec<u8>,
}

impl BodyReader {
    #[must_use]
    pub fn new(fields: Fields) -> Self {
        Self { fields, scanner: Scanner::default(), incomplete: Vec::new() }
    }

    /// Reads up to the end of the next value, and removes what it has read from `chunk`. Returns `None` when it needs
    /// more. After an error, the rest of the body has no meaning.
    pub fn read(&mut self, chunk: &mut Bytes) -> Option<Result<Encoder, JsonError>> {
        match self.scanner.scan(chunk) {
            Scanned::More => {
                self.incomplete.extend_from_slice(chunk);
                chunk.clear();
                None
            }
            Scanned::Invalid(error) => Some(Err(error.into())),
            Scanned::End(end) => {
                let last = chunk.split_to(end);
                if self.incomplete.is_empty() {
                    return Some(Ok(Encoder::new(last, self.fields)));
                }
                self.incomplete.extend_from_slice(&last);
                Some(Ok(self.encoder()))
            }
        }
    }

    /// Call at the end of the body. Returns its last value if only the end completes it, as for a number.
    pub fn finish(&mut self) -> Option<Result<Encoder, JsonError>> {
        match self.scanner.finish() {
            Ok(false) => None,
            Ok(true) => Some(Ok(self.encoder())),
            Err(error) => Some(Err(error.into())),
        }
    }

    fn encoder(&mut self) -> Encoder {
        Encoder::new(std::mem::take(&mut self.incomplete).into(), self.fields)
    }

    /// The number of bytes that are buffered of an incomplete value.
    #[must_use]
    pub fn incomplete_bytes(&self) -> usize {
        self.incomplete.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_api::descriptors::method;

    fn encode(mut encoder: Encoder) -> Result<Vec<u8>, JsonError> {
        encoder.advance(usize::MAX).expect("all is read at once")
    }

    fn messages(body: &str, size: usize) -> Vec<Result<Vec<u8>, JsonError>> {
        let mut reader = BodyReader::new(method("/etcdserverpb.KV/Put").expect("a method").request);
        let mut messages = Vec::new();
        for chunk in body.as_bytes().chunks(size) {
            let mut chunk = Bytes::copy_from_slice(chunk);
            while let Some(value) = reader.read(&mut chunk) {
                let message = value.and_then(encode);
                let is_invalid = message.is_err();
                messages.push(message);
                if is_invalid {
                    return messages;
                }
            }
        }
        messages.extend(reader.finish().map(|value| value.and_then(encode)));
        messages
    }

    #[test]
    fn values_arrive_in_chunks_of_any_size() {
        let body = "{\"key\":\"YQ==\"}\n {} {\"key\":\"Yg==\", \"lease\":\"1\"}\n";
        for size in [1, 2, 5, 14, 100] {
            let expected = [b"\x0a\x01a".to_vec(), Vec::new(), b"\x0a\x01b\x18\x01".to_vec()];
            assert_eq!(messages(body, size), expected.map(Ok), "chunks of {size}");
            assert_eq!(messages("{\"key\":", size), [Err(crate::SyntaxError::IncompleteStream.into())]);
            assert_eq!(messages("{} x", size).len(), 2);
            assert_eq!(messages("", size), []);
        }
    }
}
