//! Reads a file that has no checksums of its own, and compares each block with a checksum that is kept in memory. An
//! import gives records valid checksums, so what it reads must be what was received or verified before.

use std::io;
use std::time::Duration;

use super::File;

/// The bytes that one checksum covers: a page of bbolt. A file of 1 GB takes 1 MB of checksums.
const BLOCK_BYTES: usize = 4096;

/// The CRC-32C of each block of a file. The last block may be short.
#[derive(Clone, Default)]
pub(crate) struct BlockChecksums {
    length: u64,
    checksums: Vec<u32>,
}

impl BlockChecksums {
    /// Adds the next bytes of the file.
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        let missing = (self.length.next_multiple_of(BLOCK_BYTES as u64) - self.length) as usize;
        let (end_of_block, rest) = bytes.split_at(missing.min(bytes.len()));
        if let Some(last) = self.checksums.last_mut() {
            *last = crc32c::crc32c_append(*last, end_of_block);
        }
        self.checksums.extend(rest.chunks(BLOCK_BYTES).map(crc32c::crc32c));
        self.length += bytes.len() as u64;
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }
}

/// A file that can only be read, and whose reads fail if the disk returns other bytes than expected.
pub(crate) struct VerifiedFile {
    pub(crate) file: Box<dyn File>,
    pub(crate) expected: BlockChecksums,
}

impl File for VerifiedFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let end = self.expected.length.min(offset.saturating_add(buffer.len() as u64));
        if end <= offset {
            return Ok(0);
        }

        let block = BLOCK_BYTES as u64;
        let first = offset / block;
        let mut blocks = vec![0; (end.next_multiple_of(block).min(self.expected.length) - first * block) as usize];
        let read = self.file.read_at(first * block, &mut blocks)?;
        let found = blocks.chunks(BLOCK_BYTES).map(crc32c::crc32c);
        if read < blocks.len()
            || found.zip(&self.expected.checksums[first as usize..]).any(|(found, kept)| found != *kept)
        {
            let text = "the disk returned other bytes than before; check the disk";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }

        let wanted = (end - offset) as usize;
        buffer[..wanted].copy_from_slice(&blocks[(offset % block) as usize..][..wanted]);
        Ok(wanted)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.expected.length)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn set_length(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<Duration> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_all(&self) -> io::Result<Duration> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn try_lock(&self) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
