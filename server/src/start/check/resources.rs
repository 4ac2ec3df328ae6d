//! Compares the size of the data with the free disk space, the quota and the memory.

use kvorum_api::mvccpb::KeyValue;
use kvorum_base::units::size;
use kvorum_store::backend::Bucket;
use prost::Message as _;

use super::Findings;
use crate::start::folders::free_bytes;
use kvorum_config::Config;
use kvorum_member::core::ArchiveTap;

/// The size of the header of an LMDB page.
const PAGE_HEADER_BYTES: u64 = 16;

/// The most memory that the key index needs for one revision, not counting the key itself.
const INDEX_ENTRY_BYTES: u64 = 208;

/// The write-ahead log needs disk space for two segments: the current one and the next.
const LOG_SEGMENTS: u64 = 2;

/// A disk with less free space counts as full.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// `--check` warns if the data take at least this percentage of the quota, or of the memory for keys.
const QUOTA_PERCENT_REPORTED: u64 = 90;

/// What the check of the data directory has found.
pub(super) enum Stored {
    Etcd { members: usize, sizes: Option<Sizes> },
    Kvorum { index_bytes: u64 },
}

/// The size of a database of etcd, and estimates of what its data will need in Kvorum.
#[derive(Clone, Copy, Default)]
pub(super) struct Sizes {
    /// The size of etcd's file, free pages included. etcd compares this size with its quota.
    pub file_bytes: u64,
    /// The size of all records. Kvorum compares this size with its quota.
    record_bytes: u64,
    /// The disk space that the records will take in LMDB's pages.
    copy_bytes: u64,
    /// The memory that the key index will take.
    index_bytes: u64,
    /// Set if the records could not be read. `record_bytes` and `copy_bytes` are then the size of the whole file.
    is_upper_bound: bool,
}

impl Sizes {
    pub fn of_empty_file(file_bytes: u64) -> Sizes {
        Sizes { file_bytes, ..Sizes::default() }
    }

    pub fn of_unread_file(file_bytes: u64) -> Sizes {
        Sizes { file_bytes, record_bytes: file_bytes, copy_bytes: file_bytes, index_bytes: 0, is_upper_bound: true }
    }

    pub fn add(&mut self, bucket: Bucket, key: &[u8], value: &[u8]) -> Result<(), prost::DecodeError> {
        let page = rustix::param::page_size() as u64;
        let value_bytes = value.len() as u64;
        // The size that counts for the quota. It is a little more than LMDB needs for the record.
        let bytes = kvorum_disk::lmdb::record_bytes(key, value);
        self.record_bytes += bytes;

        // A page holds whole records only. A value of more than half a page gets pages of its own.
        self.copy_bytes += match (page - PAGE_HEADER_BYTES) / bytes {
            0 | 1 => bytes - value_bytes + (PAGE_HEADER_BYTES + value_bytes).next_multiple_of(page),
            records => page.div_ceil(records),
        };

        if bucket == Bucket::Key {
            let stored = KeyValue::decode(value)?;
            self.index_bytes += INDEX_ENTRY_BYTES + stored.key.len() as u64;
        }
        Ok(())
    }
}

pub(super) fn check_disk(config: &Config, sizes: Option<Sizes>, findings: &mut Findings<'_>) {
    let log_bytes = config.effective_wal_segment_bytes().saturating_mul(LOG_SEGMENTS);
    let (Some(free), Some(free_for_log)) = (free_bytes(&config.member_dir()), free_bytes(&config.effective_wal_dir()))
    else {
        return findings.warn("the free space cannot be determined");
    };

    let copy = sizes.unwrap_or_default();
    // Add a tenth for the branch pages of LMDB's trees, and for pages that commits leave behind.
    let needed = copy.copy_bytes.saturating_add(copy.copy_bytes / 10);
    let place = config.files.data_dir.display();
    let text = match sizes {
        Some(_) => format!("{} are free for {place}; the take-over needs about {}", size(free), size(needed)),
        None => format!("{} are free for {place}", size(free)),
    };

    let remedy = "make room, compact and defragment first, or replace the member instead";
    if free.min(free_for_log) < FREE_BYTES_MIN {
        findings.refuse(format!(
            "only {} are free, so the member would stop at its first writes: make room",
            size(free.min(free_for_log))
        ));
    } else if free < needed && !copy.is_upper_bound {
        findings.refuse(format!("{text}: {remedy}"));
    } else if free < needed.saturating_add(needed / 10) {
        findings.warn(format!("{text}, which leaves no reserve: {remedy}"));
    } else {
        findings.confirm(text);
    }

    if free_for_log < log_bytes {
        let free = size(free_for_log);
        let needed = size(log_bytes);
        findings.warn(format!("{free} are free for the write-ahead log, whose next files take {needed}: make room"));
    }
}

pub(super) fn check_quota(config: &Config, sizes: Option<Sizes>, findings: &mut Findings<'_>) {
    let Some(quota) = config.store.quota_backend_bytes else { return findings.confirm("there is no quota") };
    let Some(sizes) = sizes else { return findings.confirm(format!("the quota is {}", size(quota))) };
    let text = format!("the data take {} of the quota of {}", size(sizes.record_bytes), size(quota));
    let remedy = "raise --quota-backend-bytes, or delete keys and compact";
    if sizes.record_bytes >= quota && !sizes.is_upper_bound {
        findings.refuse(format!("{text}, so the first write would raise the NOSPACE alarm: {remedy}"));
    } else if sizes.record_bytes >= quota / 100 * QUOTA_PERCENT_REPORTED {
        findings.warn(format!("{text}: {remedy}"));
    } else {
        findings.confirm(text);
    }
}

pub(super) fn check_memory(config: &Config, stored: Option<Stored>, findings: &mut Findings<'_>) {
    if config.store.memory_mlock
        && let Err(reason) = kvorum_config::machine::check_memory_lock()
    {
        findings.refuse(reason);
    }

    if let Some(reason) = crate::start::client_port::excess_threads(config) {
        findings.warn(reason);
    }

    let plan = config.store.memory_plan();
    // The archive's buffer takes its memory from the index.
    let withheld_bytes = if config.archive.is_some() { ArchiveTap::tail_bytes(plan) as u64 } else { 0 };
    let found_bytes = if let Some(Stored::Kvorum { index_bytes }) = stored { index_bytes } else { 0 };
    let index_max = plan.index_max(found_bytes).saturating_sub(withheld_bytes);
    let budget = config.store.value_budget_bytes;
    match stored {
        Some(Stored::Kvorum { index_bytes }) => report_index(plan.limit, index_max, index_bytes, findings),
        Some(Stored::Etcd { sizes, .. }) => report_memory(plan.limit, index_max, budget, sizes, findings),
        None => report_memory(plan.limit, index_max, budget, None, findings),
    }
}

fn report_index(limit: u64, index_max: u64, index_bytes: u64, findings: &mut Findings<'_>) {
    let text = format!("this process may use {}; keys take {} of {}", size(limit), size(index_bytes), size(index_max));
    let remedy = "allow more memory, or delete keys and compact";
    if index_bytes >= index_max {
        findings.warn(format!("{text}, so the cluster would reject puts (NOSPACE): {remedy}"));
    } else if index_bytes >= index_max / 100 * QUOTA_PERCENT_REPORTED {
        findings.warn(format!("{text}, which leaves only {}: {remedy}", size(index_max - index_bytes)));
    } else {
        findings.confirm(format!("{text}, which leaves {}", size(index_max - index_bytes)));
    }
}

fn report_memory(limit: u64, index_max: u64, budget: u64, sizes: Option<Sizes>, findings: &mut Findings<'_>) {
    let available = format!("this process may use {}", size(limit));
    let Some(sizes) = sizes.filter(|sizes| !sizes.is_upper_bound) else {
        return findings.confirm(format!(
            "{available}; values may take {}, and keys {}",
            size(budget),
            size(index_max)
        ));
    };
    let values = budget.min(sizes.record_bytes);
    let text = format!("{available}; keys take up to {}, values up to {}", size(sizes.index_bytes), size(values));
    if sizes.index_bytes > index_max {
        findings.warn(format!("{text}: allow more memory, or compact first"));
    } else if sizes.index_bytes.saturating_add(values) > limit {
        findings.warn(format!("{text}: allow more memory, or lower --value-budget-bytes"));
    } else {
        findings.confirm(text);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Report;
    use super::*;

    fn first_line(check: impl FnOnce(&mut Findings<'_>)) -> String {
        let mut report = Report::default();
        check(&mut report.about("subject"));
        report.to_string().lines().next().expect("a finding").to_owned()
    }

    #[test]
    fn a_copy_that_does_not_fit_on_the_disk_is_refused() {
        let folder = kvorum_testkit::Folder::new();
        let config = Config::default().with(|config| config.files.data_dir = folder.join("missing/data"));
        let line = |sizes| first_line(|findings| check_disk(&config, Some(sizes), findings));
        let huge = 1 << 62;
        assert!(line(Sizes { copy_bytes: huge, ..Sizes::default() }).starts_with("REFUSED"));
        assert!(line(Sizes::of_unread_file(huge)).starts_with("warning"), "most of the file may be free");
        assert!(line(Sizes::of_empty_file(huge)).starts_with("ok"));
    }

    #[test]
    fn memory_must_hold_the_keys_and_the_budgeted_values() {
        let sizes = Sizes { record_bytes: 2_000, index_bytes: 100, ..Sizes::default() };
        let line =
            |limit, budget| first_line(|findings| report_memory(limit, limit / 2, budget, Some(sizes), findings));
        assert!(line(500, 400).starts_with("ok") && line(3_000, 9_000).starts_with("ok"));
        assert!(line(500, 401).ends_with("lower --value-budget-bytes"));
        assert!(line(99, 0).ends_with("compact first"));
    }
}
