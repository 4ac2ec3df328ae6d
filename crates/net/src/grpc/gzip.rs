//! Inflates requests with `grpc-encoding: gzip`. Responses are never compressed, which every gRPC client accepts.

use std::io::Read as _;

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use kvorum_api::Code;
use kvorum_api::status::Status;

/// Stops one byte after `bytes_max`, whatever the message claims about its size. The errors begin as those of grpc-go.
pub fn inflate(compressed: &[u8], bytes_max: usize) -> Result<Bytes, Status> {
    let mut message = Vec::new();
    let mut decoder = MultiGzDecoder::new(compressed).take((bytes_max as u64).saturating_add(1));
    if let Err(error) = decoder.read_to_end(&mut message) {
        let has_header = decoder.get_ref().header().is_some();
        let step = if has_header { "read decompressed data" } else { "decompress the message" };
        return Err(Status::new(Code::Internal, format!("grpc: failed to {step}: {error}")));
    }
    if message.len() > bytes_max {
        let text = format!("grpc: received message after decompression larger than max {bytes_max}");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(message.into_boxed_slice().into())
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::bufread::GzEncoder;

    use super::*;

    fn gzip(message: &[u8]) -> Vec<u8> {
        let mut compressed = Vec::new();
        GzEncoder::new(message, Compression::fast()).read_to_end(&mut compressed).expect("memory can be read");
        compressed
    }

    #[test]
    fn the_inflated_size_is_limited_and_damage_is_found() {
        let code = |compressed: &[u8], bytes_max| inflate(compressed, bytes_max).map_err(|status| status.code);
        let whole = gzip(&[7; 1000]);
        assert_eq!(code(&whole, 1000), Ok(vec![7; 1000].into()));
        assert_eq!(code(&whole, 999), Err(Code::ResourceExhausted));
        assert_eq!(code(&whole.repeat(2), 2000), Ok(vec![7; 2000].into()), "Go reads all parts of a file");
        assert_eq!(code(&whole.repeat(2), 1999), Err(Code::ResourceExhausted));
        assert_eq!(code(&gzip(b""), 0), Ok(Bytes::new()));
        for length in 0..whole.len() {
            assert_eq!(code(&whole[..length], 1000), Err(Code::Internal), "cut after {length} bytes");
        }
        let mut wrong_checksum = whole.clone();
        wrong_checksum[whole.len() - 5] ^= 1;
        assert_eq!(code(&wrong_checksum, 1000), Err(Code::Internal));
    }
}
