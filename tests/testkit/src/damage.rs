//! Changes values in a member's database file, as a bad disk or bad memory would. Works for Kvorum and for etcd, and
//! also while the member runs.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::process::Member;
use crate::wait::until_value;

/// The number of the database `key` in data format 2, the length of its keys, and the key of the totals
/// (docs/formats.md).
const REVISIONS: usize = 5;
const KEY_BYTES: usize = 17;
const TOTALS: &[u8] = b"kvorum-totals";
const TOTALS_BYTES: usize = 11 * 16;

const BLOCK_BYTES: usize = 4096;

/// Flips the lowest bit of the last byte of `value`, wherever the database has that value.
///
/// # Panics
/// If the database does not have the value.
pub fn flip_bit(data_dir: &Path, value: &[u8]) {
    replace(data_dir, value, &flipped(value));
}

/// Like [`flip_bit`], but also corrects Kvorum's checksums, as if a bug had stored the wrong value. Only a comparison
/// with other members can find that. The value must be short, belong to a key without a lease, and the member must be
/// stopped. Returns the new value; changing that one restores the old value.
///
/// # Panics
/// If the database does not have the value.
pub fn change_keeping_checksum(data_dir: &Path, value: &[u8]) -> Vec<u8> {
    for path in databases(data_dir).into_iter().filter(|path| path.ends_with("data.mdb")) {
        let mut file = std::fs::read(&path).expect("a database");
        let mut sum_change = 0;
        for place in places(&path, value) {
            sum_change = correct_checksum(&mut file, place as usize + value.len()).unwrap_or(sum_change);
        }
        for place in places(&path, TOTALS) {
            // The unused part of a page may have the beginning of an old record. What follows that is live data.
            let record = file[place as usize + TOTALS.len()..].split_at_mut_checked(TOTALS_BYTES);
            let Some((totals, checksum)) = record else { continue };
            if !checksum.starts_with(&crc32c::crc32c(totals).to_le_bytes()) {
                continue;
            }
            let sum = totals[16 * REVISIONS + 8..].first_chunk_mut().expect("a sum");
            *sum = u64::from_le_bytes(*sum).wrapping_add_signed(sum_change).to_le_bytes();
            checksum[..4].copy_from_slice(&crc32c::crc32c(totals).to_le_bytes());
        }
        std::fs::write(&path, file).expect("the file can be written");
    }
    flip_bit(data_dir, value);
    flipped(value)
}

/// Gives the record that ends at `end` the checksum that it needs once its last bit is flipped. Returns by how much the
/// checksum has grown, or `None` if no whole record ends there.
fn correct_checksum(file: &mut [u8], end: usize) -> Option<i64> {
    let checksum_at = |start: usize, value: &[u8]| {
        let key = &file[start - KEY_BYTES..start];
        crc32c::crc32c_append(crc32c::crc32c_append((REVISIONS << 16 | KEY_BYTES) as u32, key), value)
    };
    let is_start =
        |start: &usize| file[*start..].starts_with(&checksum_at(*start, &file[start + 4..end]).to_le_bytes());
    let start = (end - 200..end - 4).find(is_start)?;

    let value = &file[start + 4..end];
    let (old, new) = (checksum_at(start, value), checksum_at(start, &flipped(value)));
    file[start..start + 4].copy_from_slice(&new.to_le_bytes());
    Some(i64::from(new) - i64::from(old))
}

/// Whether a commit has written `value` to the database file. That commit may be unfinished, so that a kill still
/// undoes it; see [`settle`].
pub fn is_stored(data_dir: &Path, value: &[u8]) -> bool {
    databases(data_dir).iter().any(|path| !places(path, value).is_empty())
}

/// Waits until the database has committed all writes so far, and has begun a later commit. The member then has no copy
/// of their values in memory beyond its cache, and no commit that is under way rewrites their pages.
///
/// The markers are constant, so a second call in one cluster does not wait for writes made since the first.
pub async fn settle(member: &Member) {
    let data_dir = member.folder().join("data");
    for marker in ["the first marker", "the second marker"] {
        member.client().put("marker", marker).await;
        until_value("the marker is stored", || is_stored(&data_dir, marker.as_bytes()), |is_stored| *is_stored).await;
    }
}

/// Overwrites `old` with `new`, which is as long, also in free pages.
///
/// # Panics
/// If the database does not have `old`.
pub fn replace(data_dir: &Path, old: &[u8], new: &[u8]) {
    assert!(is_stored(data_dir, old), "the value is in the database");
    for path in databases(data_dir) {
        let file = File::options().write(true).open(&path).expect("the file can be opened");
        for place in places(&path, old) {
            file.write_all_at(new, place).expect("the file can be written");
        }
    }
}

fn flipped(value: &[u8]) -> Vec<u8> {
    let mut changed = value.to_vec();
    *changed.last_mut().expect("a value") ^= 1;
    changed
}

fn places(path: &Path, value: &[u8]) -> Vec<u64> {
    let bytes = std::fs::read(path).expect("a database");
    // Most of etcd's file is zeros. `contains` passes over those quickly, also without optimizations.
    let blocks = (0..).step_by(BLOCK_BYTES).zip(bytes.chunks(BLOCK_BYTES));
    let candidates =
        blocks.filter(|(_, block)| block.contains(&value[0])).flat_map(|(start, block)| start..start + block.len());
    candidates.filter(|&place| bytes[place..].starts_with(value)).map(|place| place as u64).collect()
}

fn databases(data_dir: &Path) -> Vec<PathBuf> {
    let member = data_dir.join("member");
    let folders = std::fs::read_dir(&member).expect("a member's folder").flatten();
    let candidates = folders.map(|folder| folder.path().join("data.mdb")).chain([member.join("snap/db")]);
    candidates.filter(|path| path.exists()).collect()
}
