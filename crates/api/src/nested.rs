//! Writes nested messages whose length is known only at their end.

use prost::encoding::{WireType, encode_key};

/// Bytes reserved for the length: a varint of this size, padded if necessary, holds every length below 32 GiB.
const LENGTH_BYTES: usize = 5;

/// Starts the nested message in field `number`. Returns the position of its content, for [`end`].
pub fn begin(number: u32, encoded: &mut Vec<u8>) -> usize {
    encode_key(number, WireType::LengthDelimited, encoded);
    encoded.extend([0; LENGTH_BYTES]);
    encoded.len()
}

/// Ends the nested message whose content starts at `content`.
pub fn end(content: usize, encoded: &mut [u8]) {
    let length = encoded.len() - content;
    for (position, byte) in encoded[content - LENGTH_BYTES..content].iter_mut().enumerate() {
        let continuation = if position + 1 < LENGTH_BYTES { 0x80 } else { 0 };
        *byte = (length >> (7 * position)) as u8 & 0x7f | continuation;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcdserverpb::{Compare, TxnRequest};
    use prost::Message;

    #[test]
    fn a_padded_length_is_decoded_like_any_other() {
        let compare = Compare { key: vec![b'k'; 300].into(), ..Default::default() };
        let mut encoded = Vec::new();
        let content = begin(1, &mut encoded);
        encoded.extend(compare.encode_to_vec());
        end(content, &mut encoded);
        let txn = TxnRequest { compare: vec![compare], ..Default::default() };
        assert_eq!(TxnRequest::decode(&*encoded), Ok(txn));
    }
}
