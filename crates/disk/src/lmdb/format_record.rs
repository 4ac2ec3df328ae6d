//! The record with the version number of the data format. The record is in LMDB's unnamed database, beside the names of
//! the buckets, so no hash, snapshot or export contains it.

use std::fs::File;
use std::path::Path;

use super::damage::{NAMES_TREE_AT, TREE_ROOT_AT, node_at};
use super::truncation::{
    self, IS_LEAF, META_BYTES, NODES_END_AT, PAGE_BYTES_MAX, PAGE_FLAGS_AT, PAGE_HEADER_BYTES, PAGE_SIZE_AT,
    TREE_DEPTH_MAX, is_lmdb, last_committed_meta, u16_at, u32_at, u64_at,
};
use crate::format::{self, DataFormat, FormatError, TEXT_BYTES_MAX};

pub(super) const KEY: &[u8] = b"kvorum-data-format";

/// The format of a database, from the value of its format record, and from whether it has totals. Either of the two
/// marks format 2. Otherwise one flipped bit could make a database pass for format 1, whose records nobody verifies.
pub(super) fn format_of(number: Option<&[u8]>, has_totals: bool) -> DataFormat {
    let is_second = number.and_then(format::parse) == Some(DataFormat::Checksums.number().into());
    if is_second || has_totals { DataFormat::Checksums } else { DataFormat::Plain }
}

/// Checks that this release can read the format of the database `file`. Call this before the check for damage, because
/// a later format may look like damage.
pub(crate) fn check(file: &Path) -> Result<(), FormatError> {
    read(file).map_or(Ok(()), |text| format::check(file, &text))
}

/// Reads the format number without LMDB, which would create a lock file and trust the pages. Returns `None` if the file
/// has no such record. Also returns `None` if the file is unreadable or damaged on the way to the record, since opening
/// the file reports that.
pub(crate) fn read(path: &Path) -> Option<Vec<u8>> {
    // Open only regular files, since opening a pipe would block.
    let file = path.is_file().then(|| File::open(path))?.ok()?;
    let read = |offset, length| truncation::read(&file, offset, length).ok().flatten();

    let first = read(0, META_BYTES).filter(|head| is_lmdb(head))?;
    let page_bytes = u32_at(&first, PAGE_SIZE_AT).filter(|bytes| u64::from(*bytes) <= PAGE_BYTES_MAX)?;
    let meta = last_committed_meta(first, read(page_bytes.into(), META_BYTES)?);

    let mut number = u64_at(&meta, NAMES_TREE_AT + TREE_ROOT_AT)?;
    for _ in 0..TREE_DEPTH_MAX {
        let page = read(number.checked_mul(page_bytes.into())?, page_bytes as usize)?;
        let offsets = (PAGE_HEADER_BYTES..u16_at(&page, NODES_END_AT)?.into()).step_by(2);
        let mut nodes = offsets.map_while(|at| node_at(&page, u16_at(&page, at)?.into(), PAGE_HEADER_BYTES));
        if u16_at(&page, PAGE_FLAGS_AT)? & IS_LEAF != 0 {
            let node = nodes.find(|node| node.key == KEY)?;
            return Some(node.rest.iter().copied().take(TEXT_BYTES_MAX.min(node.low as usize)).collect());
        }
        // LMDB ignores the first key of a branch.
        let leftmost = nodes.next()?;
        number = nodes.take_while(|node| node.key <= KEY).last().unwrap_or(leftmost).child();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lmdb::{LmdbBackend, LmdbOptions};

    #[test]
    fn a_later_format_is_found_among_any_number_of_names() {
        for names_around in [0, 2_000] {
            let folder = tempfile::tempdir().expect("a folder");
            let directory = folder.path().join("backend");
            let generation = LmdbBackend::open(&directory, LmdbOptions::default()).expect("it opens").generation();
            assert_eq!(read(&generation.path()).as_deref(), Some(&b"2"[..]));
            let environment = &generation.environment;
            let mut transaction = environment.write_txn().expect("a transaction");
            let names = generation.trees.names;
            for name in (0..names_around).flat_map(|number| [format!("a{number}"), format!("z{number}")]) {
                names.put(&mut transaction, name.as_bytes(), b"7").expect("a put");
            }
            names.put(&mut transaction, KEY, b"12").expect("a put");
            transaction.commit().expect("a commit");
            drop(generation);
            let refusal = LmdbBackend::open(&directory, LmdbOptions::default()).err().expect("it is refused");
            assert!(refusal.to_string().contains("data.mdb: the data format is 12,"), "{refusal}");
        }
    }
}
