//! Reads many pieces of a file in the order of their offsets. Nearby pieces share one read, and the kernel is asked to
//! prefetch the next reads. So pieces that are not in the page cache arrive at about the speed of a sequential read.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// Maximum length of one read. No piece may be longer.
pub(super) const READ_BYTES_MAX: u64 = 256 * 1024;

/// Two pieces share a read if the gap between them is at most this long. Reading the gap is then cheaper than another
/// request to the disk.
const GAP_BYTES_MAX: u64 = 32 * 1024;

/// How many reads the kernel is asked to prefetch.
const READS_AHEAD: usize = 128;

/// A file that can be read at any offset.
pub(super) trait ReadAt {
    /// Reads up to `target.len()` bytes, and returns how many. Returns 0 at the end of the file.
    fn read_some(&self, target: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Announces that these bytes will be read soon.
    fn prefetch(&self, read: &Range<u64>);

    /// Reads until `target` is full or the file ends, and returns the number of bytes.
    fn fill(&self, target: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < target.len() {
            match self.read_some(&mut target[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }
}

impl ReadAt for File {
    fn read_some(&self, target: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read_at(target, offset)
    }

    fn prefetch(&self, read: &Range<u64>) {
        prefetch(self, read);
    }
}

/// Calls `visit` with each item and its bytes of the file. `piece` gives an item's byte range; a range beyond the end
/// of the file is cut short. The items must be sorted by the start of their ranges, which may overlap.
pub(super) fn sweep<T, E: From<io::Error>>(
    file: &dyn ReadAt,
    items: &[T],
    piece: impl Fn(&T) -> Range<u64>,
    mut visit: impl FnMut(&T, &[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let mut unplanned = items;
    let mut planned = VecDeque::new();
    let mut buffer = Vec::new();
    loop {
        while planned.len() < READS_AHEAD && !unplanned.is_empty() {
            let (read, count) = next_read(unplanned.iter().map(&piece));
            file.prefetch(&read);
            let (covered, rest) = unplanned.split_at(count);
            planned.push_back((read, covered));
            unplanned = rest;
        }

        let Some((read, covered)) = planned.pop_front() else { return Ok(()) };
        let bytes = read_up_to_end(file, &read, &mut buffer)?;
        let position = |offset: u64| bytes.len().min((offset - read.start) as usize);
        for item in covered {
            let Range { start, end } = piece(item);
            visit(item, &bytes[position(start)..position(end)])?;
        }
    }
}

/// Merges the first piece and its near successors into one read. Returns the read's range, and the number of pieces
/// that it covers.
fn next_read(mut pieces: impl Iterator<Item = Range<u64>>) -> (Range<u64>, usize) {
    let mut read = pieces.next().expect("a piece is left");
    let mut count = 1;
    for piece in pieces {
        if piece.start > read.end + GAP_BYTES_MAX || piece.end - read.start > READ_BYTES_MAX {
            break;
        }
        read.end = read.end.max(piece.end);
        count += 1;
    }
    (read, count)
}

fn read_up_to_end<'b>(file: &dyn ReadAt, read: &Range<u64>, buffer: &'b mut Vec<u8>) -> io::Result<&'b [u8]> {
    let wanted = (read.end - read.start) as usize;
    if buffer.len() < wanted {
        *buffer = vec![0; wanted];
    }
    let filled = file.fill(&mut buffer[..wanted], read.start)?;
    Ok(&buffer[..filled])
}

#[cfg(target_os = "linux")]
fn prefetch(file: &File, read: &Range<u64>) {
    let length = std::num::NonZero::new(read.end - read.start);
    // An error is ignored: without prefetching, the read is only slower.
    rustix::fs::fadvise(file, read.start, length, rustix::fs::Advice::WillNeed).ok();
}

#[cfg(not(target_os = "linux"))]
fn prefetch(_: &File, _: &Range<u64>) {}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn each_item_gets_its_bytes(mut pieces in prop::collection::vec((0..1_100_000u64, 1..READ_BYTES_MAX), 0..400)) {
            let content: Vec<u8> = (0..251).collect::<Vec<u8>>().repeat(4_000);
            let mut file = tempfile::tempfile()?;
            file.write_all(&content)?;
            pieces.sort_unstable();
            let mut expected = pieces.iter();
            sweep(&file, &pieces, |(start, length)| *start..start + length, |item @ (start, length), bytes| {
                let rest = content.get(*start as usize..).unwrap_or_default();
                assert!(expected.next() == Some(item) && bytes == &rest[..rest.len().min(*length as usize)]);
                io::Result::Ok(())
            })?;
            prop_assert_eq!(expected.next(), None);
        }
    }

    #[test]
    fn neighbours_share_a_read() {
        let pages = |step: u64| (0..1_000).map(move |page| page * step..page * step + 4096);
        assert_eq!(next_read(pages(4096)), (0..READ_BYTES_MAX, 64));
        assert_eq!(next_read(pages(12_288)), (0..21 * 12_288 + 4096, 22));
        assert_eq!(next_read(pages(1 << 20)), (0..4096, 1));
    }
}
