//! How much of what a cluster wrote are the records of its logs. It only reads files, while nothing is written.

use std::fs;
use std::path::Path;

use crate::cluster::Cluster;

const LENGTH_WORD_BYTES: usize = 8;

/// The bytes of the records of all members, which must keep all segments of their logs.
pub fn bytes(cluster: &Cluster) -> Result<u64, String> {
    cluster.members.iter().map(|member| log_bytes(&member.log_folder())).sum()
}

/// The bytes of the records of all segments in `folder`, without the preallocated space after them.
fn log_bytes(folder: &Path) -> Result<u64, String> {
    let context = |error: std::io::Error| format!("{}: {error}", folder.display());
    let mut bytes = 0;
    for entry in fs::read_dir(folder).map_err(context)? {
        let path = entry.map_err(context)?.path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            bytes += records_end(&fs::read(&path).map_err(context)?) as u64;
        }
    }
    Ok(bytes)
}

/// Where the last record of a segment ends. Each record follows a word with its length in the low 56 bits; if the
/// highest bit of the word is set, the top byte also has the length of the padding after the record. A word of zeros
/// ends the segment.
fn records_end(segment: &[u8]) -> usize {
    let mut end = 0;
    while let Some(word) = segment[end..].first_chunk::<LENGTH_WORD_BYTES>() {
        let word = u64::from_le_bytes(*word);
        let length = word & (u64::MAX >> 8);
        let padding = if word >> 63 == 1 { (word >> 56) & 7 } else { 0 };
        let next = (end + LENGTH_WORD_BYTES) as u64 + length + padding;
        if word == 0 || next > segment.len() as u64 {
            break;
        }
        end = next as usize;
    }
    end
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(length_word: u64, bytes: usize) -> Vec<u8> {
        [length_word.to_le_bytes().to_vec(), vec![1; bytes]].concat()
    }

    #[test]
    fn a_segment_ends_with_its_last_record() {
        let padded = record(5 | 0x83 << 56, 8);
        let records = [padded, record(16, 16)].concat();
        assert_eq!(records_end(&records), records.len());
        for trailing in [vec![0; 3], vec![0; 4096], record(100, 50), vec![0xff; 64]] {
            assert_eq!(records_end(&[records.clone(), trailing].concat()), records.len());
        }
        assert_eq!(records_end(&[]), 0);
    }
}
