//! Splits a stream of bytes into blocks, each with a checksum, and compressed with LZ4 where that saves enough. LZ4 is
//! slower than a fast network, so compression pauses for data that is already encrypted or compressed. LZ4's own frame
//! format cannot pause like that.
//!
//! A block's header has three little-endian numbers of four bytes: the length of the block's content, the length of its
//! payload, and the CRC-32C of all content so far. The payload follows the header. It is the content itself if the two
//! lengths are equal, and otherwise a bare LZ4 block without a dictionary. The stream ends with an empty block.

use std::fmt::Display;
use std::io::{self, BufRead, Read, Write};

const CONTENT_BYTES_MAX: usize = 256 * 1024;

/// A block is sent compressed only if that saves more than `1 / SAVED_SHARE` of its size.
const SAVED_SHARE: usize = 8;

/// After a block that did not compress well enough, this many blocks are sent without trying.
const PAUSE_BLOCKS: u32 = 15;

pub(super) struct BlockWriter<'s> {
    stream: &'s mut dyn Write,
    content: Vec<u8>,
    compressed: Vec<u8>,
    crc: u32,
    pause_blocks: u32,
}

impl<'s> BlockWriter<'s> {
    pub(super) fn new(stream: &'s mut dyn Write) -> Self {
        let compressed = vec![0; lz4_flex::block::get_maximum_output_size(CONTENT_BYTES_MAX)];
        Self { stream, content: Vec::new(), compressed, crc: 0, pause_blocks: 0 }
    }

    pub(super) fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while let Some((fitting, rest)) = bytes.split_at_checked(CONTENT_BYTES_MAX - self.content.len()) {
            self.content.extend_from_slice(fitting);
            self.end_block()?;
            bytes = rest;
        }
        self.content.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        if !self.content.is_empty() {
            self.end_block()?;
        }
        self.end_block()
    }

    fn end_block(&mut self) -> io::Result<()> {
        let mut stored = &self.content[..];
        if self.pause_blocks > 0 {
            self.pause_blocks -= 1;
        } else {
            let length = lz4_flex::block::compress_into(stored, &mut self.compressed).map_err(io::Error::other)?;
            if length < stored.len() - stored.len() / SAVED_SHARE {
                stored = &self.compressed[..length];
            } else {
                self.pause_blocks = PAUSE_BLOCKS;
            }
        }

        self.crc = crc32c::crc32c_append(self.crc, &self.content);
        let header = [self.content.len() as u32, stored.len() as u32, self.crc].map(u32::to_le_bytes);
        self.stream.write_all(header.as_flattened())?;
        self.stream.write_all(stored)?;
        self.content.clear();
        Ok(())
    }
}

/// Reads a stream of blocks, and returns a block's content only after it has verified the checksum. The reader must not
/// be used after an error.
pub(super) struct BlockReader<'s> {
    stream: &'s mut dyn Read,
    content: Vec<u8>,
    consumed: usize,
    compressed: Vec<u8>,
    crc: u32,
    has_ended: bool,
}

impl<'s> BlockReader<'s> {
    pub(super) fn new(stream: &'s mut dyn Read) -> Self {
        Self { stream, content: Vec::new(), consumed: 0, compressed: Vec::new(), crc: 0, has_ended: false }
    }

    fn read_block(&mut self) -> io::Result<()> {
        let mut header = [[0; 4]; 3];
        self.stream.read_exact(header.as_flattened_mut())?;
        let [content_bytes, stored_bytes, crc] = header.map(u32::from_le_bytes);
        if content_bytes as usize > CONTENT_BYTES_MAX || stored_bytes > content_bytes {
            return Err(damaged("invalid length"));
        }

        self.content.resize(content_bytes as usize, 0);
        let mut length = self.content.len();
        if stored_bytes == content_bytes {
            self.stream.read_exact(&mut self.content)?;
        } else {
            self.compressed.resize(stored_bytes as usize, 0);
            self.stream.read_exact(&mut self.compressed)?;
            length = lz4_flex::block::decompress_into(&self.compressed, &mut self.content).map_err(damaged)?;
        }

        self.crc = crc32c::crc32c_append(self.crc, &self.content);
        if length != self.content.len() || crc != self.crc {
            return Err(damaged("wrong checksum"));
        }
        self.consumed = 0;
        self.has_ended = self.content.is_empty();
        Ok(())
    }
}

fn damaged(detail: impl Display) -> io::Error {
    io::Error::other(format!(
        "the leader's database arrived damaged ({detail}). This member's data are unchanged, and the leader will send \
         it again. If this repeats, check the network and any proxy between the two, and the memory of both machines"
    ))
}

impl BufRead for BlockReader<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.consumed == self.content.len() && !self.has_ended {
            self.read_block()?;
        }
        Ok(&self.content[self.consumed..])
    }

    fn consume(&mut self, count: usize) {
        self.consumed += count;
    }
}

impl Read for BlockReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use kvorum_base::random::mix;

    use super::*;

    const HEADER_BYTES: usize = 12;

    fn noise(length: usize) -> Vec<u8> {
        (1..).flat_map(|number| mix(number).to_le_bytes()).take(length).collect()
    }

    fn written(content: &[u8]) -> Vec<u8> {
        let mut stream = Vec::new();
        let mut writer = BlockWriter::new(&mut stream);
        content.chunks(600_001).for_each(|piece| writer.write(piece).expect("it is written"));
        writer.finish().expect("it is written");
        stream
    }

    fn read(mut stream: &[u8]) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        BlockReader::new(&mut stream).read_to_end(&mut content).map(|_| content)
    }

    #[test]
    fn content_of_any_length_arrives() {
        for length in [0, 1, CONTENT_BYTES_MAX - 1, CONTENT_BYTES_MAX, CONTENT_BYTES_MAX + 1, 3 * CONTENT_BYTES_MAX] {
            for content in [noise(length), vec![7; length]] {
                assert!(read(&written(&content)).expect("it is valid") == content, "{length}");
            }
        }
    }

    #[test]
    fn compression_pauses_after_noise_and_then_goes_on() {
        let content = [noise(CONTENT_BYTES_MAX), vec![7; 20 * CONTENT_BYTES_MAX]].concat();
        let stream = written(&content);
        assert_eq!(stream.len() / CONTENT_BYTES_MAX, 1 + PAUSE_BLOCKS as usize);
        assert!(read(&stream).expect("it is valid") == content);
    }

    #[test]
    fn a_missing_or_repeated_block_is_found() {
        let stream = written(&noise(3 * CONTENT_BYTES_MAX));
        let blocks: Vec<&[u8]> = stream.chunks(HEADER_BYTES + CONTENT_BYTES_MAX).collect();
        for order in [&[0, 1, 2, 3][..], &[1, 2, 3], &[0, 1, 3], &[0, 1, 2], &[0, 1, 1, 2, 3], &[1, 0, 2, 3]] {
            let changed: Vec<u8> = order.iter().flat_map(|number| blocks[*number]).copied().collect();
            assert_eq!(read(&changed).is_ok(), changed == stream, "{order:?}");
        }
    }
}
