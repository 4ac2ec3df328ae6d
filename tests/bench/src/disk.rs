//! Where the bytes that a cluster wrote went: its logs, its backends, the journal of the file system. Reads counters
//! and files before and after a load, while nothing is written, and never causes writes itself.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kvorum_testkit::usage;

use crate::cluster::Cluster;
use crate::figures::{Figure, Row};
use crate::server::Processes;

/// The unit of the kernel's block device counters, whatever the device's own sector size.
const SECTOR_BYTES: u64 = 512;

const LENGTH_WORD_BYTES: usize = 8;

/// Counters that only grow.
pub struct Written {
    /// Grows by one with each put.
    revision: i64,
    log_bytes: u64,
    processes_bytes: u64,
    /// `None` if the data are not on a block device with statistics.
    device_bytes: Option<u64>,
}

impl Written {
    /// Reads all counters. The members must keep all segments of their logs.
    pub fn now(cluster: &Cluster) -> Result<Written, String> {
        let folders: Vec<_> = cluster.members.iter().map(|member| member.log_folder()).collect();
        let mut written = Written {
            revision: cluster.revision()?,
            log_bytes: 0,
            processes_bytes: 0,
            device_bytes: folders.first().and_then(|folder| device_bytes(folder)),
        };
        for pid in cluster.pids() {
            written.processes_bytes += usage::written_bytes(pid)?;
        }
        for folder in &folders {
            written.log_bytes += log_bytes(folder)?;
        }
        Ok(written)
    }

    /// Adds to `row` the bytes that each put since `before` wrote to the disk.
    pub fn add_to(&self, row: Row, before: &Written) -> Row {
        let puts = (self.revision - before.revision).max(1) as f64;
        let log = self.log_bytes as f64 - before.log_bytes as f64;
        let processes = self.processes_bytes as f64 - before.processes_bytes as f64;
        let row = row
            .with(Figure::WrittenPerPut, processes / puts)
            .with(Figure::LogPerPut, log / puts)
            .with(Figure::BackendPerPut, (processes - log) / puts);
        match (self.device_bytes, before.device_bytes) {
            (Some(after), Some(before)) => {
                let device = after as f64 - before as f64;
                row.with(Figure::JournalPerPut, (device - processes) / puts)
            }
            _ => row,
        }
    }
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

/// The bytes written to the device of `folder` since the machine started.
fn device_bytes(folder: &Path) -> Option<u64> {
    let device = fs::metadata(folder).ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    parse_device_bytes(&fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?)
}

/// The sectors written are the 7th field.
fn parse_device_bytes(stat: &str) -> Option<u64> {
    Some(stat.split_whitespace().nth(6)?.parse::<u64>().ok()? * SECTOR_BYTES)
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

    #[test]
    fn sectors_written_of_a_device() {
        let stat =
            "    8377     4019   735366     2633   179054   164520  9437184   127113        0    37612   131523\n";
        assert_eq!(parse_device_bytes(stat), Some(9_437_184 * 512));
        assert_eq!(parse_device_bytes("1 2 3"), None);
    }
}
