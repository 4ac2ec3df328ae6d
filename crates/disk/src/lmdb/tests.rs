//! The backend in a real folder.

#![allow(clippy::unwrap_used)]

use std::ops::ControlFlow;
use std::sync::Arc;

use kvorum_store::backend::{Backend, Bucket, CommitBatch, Operation};
use kvorum_store::revision::Revision;

use super::{Generation, LmdbBackend, LmdbOptions};

fn open(folder: &tempfile::TempDir) -> LmdbBackend {
    LmdbBackend::open(&folder.path().join("member/snap/kvorum.lmdb"), LmdbOptions::default()).unwrap()
}

pub(super) fn commit(backend: &LmdbBackend, operations: Vec<Operation>) {
    backend.commit(&CommitBatch { sequence: 0, operations }).unwrap();
}

fn append(main: i64, tombstone: bool, value: &[u8]) -> Operation {
    Operation::AppendRevision { revision: Revision::new(main, 0), tombstone, value: value.into() }
}

pub(super) fn put(bucket: Bucket, key: &[u8], value: &[u8]) -> Operation {
    Operation::Put { bucket, key: key.into(), value: value.into() }
}

fn fetch(backend: &LmdbBackend, bucket: Bucket, key: &[u8]) -> Option<Vec<u8>> {
    let mut found = None;
    backend
        .read(&mut |transaction| {
            let exists = transaction.fetch(bucket, key, &mut |value| found = Some(value.to_vec()))?;
            assert_eq!(exists, found.is_some());
            Ok(())
        })
        .unwrap();
    found
}

fn scan(backend: &LmdbBackend, bucket: Bucket, from: &[u8], until: Option<&[u8]>) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found = Vec::new();
    backend
        .read(&mut |transaction| {
            transaction.scan(bucket, from, until, &mut |key, value| {
                found.push((key.to_vec(), value.to_vec()));
                ControlFlow::Continue(())
            })
        })
        .unwrap();
    found
}

/// User and role names may be longer than LMDB's keys.
#[test]
fn long_keys_work_like_others() {
    let folder = tempfile::tempdir().unwrap();
    let name = |length: usize, last: u8| [vec![b'n'; length - 1], vec![last]].concat();
    let mut keys: Vec<Vec<u8>> = [500, 1_949, 1_982, 1_983, 5_000, 32_768]
        .iter()
        .flat_map(|length| b"azn".map(|last| name(*length, last)))
        .collect();
    let backend = open(&folder);
    commit(&backend, keys.iter().map(|key| put(Bucket::AuthRoles, key, &key[key.len() - 1..])).collect());
    let gone = keys.swap_remove(13);
    commit(&backend, vec![delete_from(Bucket::AuthRoles, &gone), put(Bucket::AuthRoles, &keys[12], b"new")]);
    drop(backend);
    let backend = open(&folder);
    keys.sort();
    let found = scan(&backend, Bucket::AuthRoles, &[], None);
    assert!(found.iter().map(|(key, _)| key).eq(&keys), "all but one, in their order");
    assert_eq!(found.iter().filter(|(_, value)| value == b"new").count(), 1);
    assert_eq!(fetch(&backend, Bucket::AuthRoles, &gone), None);
    assert!(found.iter().all(|(key, value)| fetch(&backend, Bucket::AuthRoles, key).as_ref() == Some(value)));
}

fn delete_from(bucket: Bucket, key: &[u8]) -> Operation {
    Operation::Delete { bucket, key: key.into() }
}

#[test]
fn committed_records_survive_reopening() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(&folder);
    commit(
        &backend,
        vec![append(2, false, b"two"), append(3, true, b"three"), put(Bucket::Meta, b"consistent_index", b"7")],
    );
    commit(&backend, vec![put(Bucket::Meta, b"consistent_index", b"8"), put(Bucket::Alarm, b"alarm", b"")]);
    drop(backend);

    let backend = open(&folder);
    assert_eq!(fetch(&backend, Bucket::Key, &Revision::new(2, 0).to_key()), Some(b"two".to_vec()));
    assert_eq!(fetch(&backend, Bucket::Key, &Revision::new(3, 0).to_key()), None);
    assert_eq!(fetch(&backend, Bucket::Key, &Revision::new(3, 0).to_tombstone_key()), Some(b"three".to_vec()));
    assert_eq!(fetch(&backend, Bucket::Meta, b"consistent_index"), Some(b"8".to_vec()));
    assert_eq!(fetch(&backend, Bucket::Alarm, b"alarm"), Some(vec![]));
    assert_eq!(fetch(&backend, Bucket::Lease, b"alarm"), None);
    assert_eq!(fetch(&backend, Bucket::Lease, b""), None);
    assert_eq!(fetch(&backend, Bucket::Lease, &[1; 10_000]), None);
}

#[test]
fn removed_records_are_gone_and_absent_ones_are_ignored() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(&folder);
    commit(&backend, vec![append(2, false, b"two"), append(3, true, b"three"), put(Bucket::Lease, b"id", b"lease")]);
    let remove = |main, tombstone| Operation::RemoveRevision { revision: Revision::new(main, 0), tombstone };
    let delete = |key: &[u8]| Operation::Delete { bucket: Bucket::Lease, key: key.into() };
    commit(&backend, vec![remove(2, false), remove(3, true), remove(3, false), delete(b"id"), delete(b"other")]);
    assert_eq!(scan(&backend, Bucket::Key, b"", None), []);
    assert_eq!(scan(&backend, Bucket::Lease, b"", None), []);
}

#[test]
fn a_replayed_revision_is_stored_at_its_place() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(&folder);
    commit(&backend, vec![append(2, false, b"two"), append(4, false, b"four")]);
    commit(&backend, vec![append(4, false, b"four again"), append(3, false, b"three"), append(5, false, b"five")]);
    let values: Vec<_> = scan(&backend, Bucket::Key, b"", None).into_iter().map(|(_, value)| value).collect();
    assert_eq!(values, [b"two".as_slice(), b"three", b"four again", b"five"]);
}

#[test]
fn a_scan_respects_its_bounds() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(&folder);
    commit(&backend, [b"a", b"b", b"c", b"d"].map(|key| put(Bucket::AuthUsers, key, key)).to_vec());
    let keys = |from: &[u8], until: Option<&[u8]>| {
        let keys: Vec<u8> = scan(&backend, Bucket::AuthUsers, from, until).into_iter().map(|(key, _)| key[0]).collect();
        String::from_utf8(keys).unwrap()
    };
    assert_eq!(keys(b"", None), "abcd");
    assert_eq!(keys(b"b", Some(b"d")), "bc");
    assert_eq!(keys(b"aa", Some(b"bb")), "b");
    assert_eq!(keys(b"c", None), "cd");
    assert_eq!(keys(b"", Some(b"")), "");
    assert_eq!(keys(b"d", Some(b"b")), "");
    assert_eq!(keys(b"b", Some(b"b")), "");

    let mut visited = 0;
    backend
        .read(&mut |transaction| {
            transaction.scan(Bucket::AuthUsers, b"", None, &mut |_, _| {
                visited += 1;
                if visited == 2 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })
        })
        .unwrap();
    assert_eq!(visited, 2);
}

#[test]
fn a_reader_sees_a_consistent_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(&folder);
    commit(&backend, vec![put(Bucket::Meta, b"term", b"1")]);
    backend
        .read(&mut |transaction| {
            commit(&backend, vec![put(Bucket::Meta, b"term", b"2")]);
            let mut seen = Vec::new();
            transaction.fetch(Bucket::Meta, b"term", &mut |value| seen = value.to_vec())?;
            assert_eq!(seen, b"1");
            Ok(())
        })
        .unwrap();
    assert_eq!(fetch(&backend, Bucket::Meta, b"term"), Some(b"2".to_vec()));
}

#[test]
fn sizes_follow_the_content() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(&folder);
    let empty = backend.size_in_use_bytes();
    assert!(empty > 0 && empty <= 64 * 1024, "{empty}");
    commit(&backend, (2..2002).map(|main| append(main, false, &[0; 1000])).collect());
    let full = backend.size_in_use_bytes();
    assert!(full > 2_000_000 && backend.size_bytes() >= full, "{full} of {}", backend.size_bytes());
    let revision = |main| Operation::RemoveRevision { revision: Revision::new(main, 0), tombstone: false };
    commit(&backend, (2..2002).map(revision).collect());
    assert!(backend.size_in_use_bytes() < 100_000, "{}", backend.size_in_use_bytes());
    assert!(backend.size_bytes() >= full, "the file keeps its size");
    drop(backend);
    let backend = open(&folder);
    assert!(backend.size_in_use_bytes() < 100_000);
    assert!(backend.size_bytes() >= full);
}

#[test]
fn the_size_in_use_counts_records_and_not_pages() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(&folder);
    let size = |count: u64, key: u64, value: u64| count * (16 + key + value);
    commit(&backend, (2..102).map(|main| append(main, false, &[0; 5000])).collect());
    assert_eq!(backend.size_in_use_bytes(), 8192 + size(100, 17, 5000));
    assert!(backend.generation().page_bytes() > 100 * 8192);
    let long_name = [b'n'; 3000];
    let remove = |main| Operation::RemoveRevision { revision: Revision::new(main, 0), tombstone: false };
    commit(
        &backend,
        vec![
            put(Bucket::Meta, b"a", b"12345"),
            put(Bucket::Meta, b"b", b"1"),
            put(Bucket::AuthUsers, &long_name, b"1"),
        ],
    );
    // A replaced record, a replayed revision, and removals of what exists and what does not.
    let delete = |key: &[u8]| Operation::Delete { bucket: Bucket::Meta, key: key.into() };
    commit(
        &backend,
        vec![
            put(Bucket::Meta, b"a", b"12"),
            append(3, false, &[0; 5000]),
            remove(2),
            remove(500),
            delete(b"b"),
            delete(b"c"),
        ],
    );
    let expected = 8192 + size(99, 17, 5000) + size(1, 1, 2) + size(1, 3000, 1);
    assert_eq!(backend.size_in_use_bytes(), expected);
    drop(backend);
    let backend = open(&folder);
    assert_eq!(backend.size_in_use_bytes(), expected, "after a restart");
    let exported = backend.generation().write_bolt(&folder.path().join("db"), false).unwrap();
    assert!((expected..expected * 5 / 4).contains(&exported.file_bytes), "etcd's file has {}", exported.file_bytes);
}

#[test]
fn a_generation_can_be_replaced_during_a_read() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(&folder);
    commit(&backend, vec![put(Bucket::Meta, b"term", b"old")]);
    let next = Generation::open(&folder.path().join("next.lmdb"), LmdbOptions::default()).unwrap();
    next.commit(&CommitBatch { sequence: 1, operations: vec![put(Bucket::Meta, b"term", b"new")] }).unwrap();
    let mut next = Some(next);
    backend
        .read(&mut |transaction| {
            if let Some(next) = next.take() {
                drop(backend.replace(next));
            }
            let mut seen = Vec::new();
            transaction.fetch(Bucket::Meta, b"term", &mut |value| seen = value.to_vec())?;
            assert_eq!(seen, b"old");
            Ok(())
        })
        .unwrap();
    assert_eq!(fetch(&backend, Bucket::Meta, b"term"), Some(b"new".to_vec()));
}

#[test]
fn a_failed_commit_is_final_and_names_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(&folder);
    let no_key = put(Bucket::AuthUsers, b"", b"");
    let error = backend.commit(&CommitBatch { sequence: 1, operations: vec![no_key] }).unwrap_err().to_string();
    assert!(error.contains("kvorum.lmdb/data.mdb"), "{error}");
    let later = CommitBatch { sequence: 2, operations: vec![put(Bucket::Meta, b"term", b"1")] };
    assert_eq!(backend.commit(&later).unwrap_err().to_string(), error);
    drop(backend);
    commit(&open(&folder), vec![put(Bucket::Meta, b"term", b"1")]);
}

#[test]
fn a_folder_that_cannot_be_created_is_an_error() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("member"), b"a file").unwrap();
    let error = LmdbBackend::open(&folder.path().join("member/snap"), LmdbOptions::default()).err().unwrap();
    assert!(error.to_string().contains("member"), "{error}");
}

#[test]
fn readers_work_alongside_a_writer() {
    let folder = tempfile::tempdir().unwrap();
    let backend = Arc::new(open(&folder));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..50 {
                    let found = scan(&backend, Bucket::Key, b"", None);
                    assert_eq!(found.len() % 10, 0, "a batch is seen whole");
                }
            });
        }
        for batch in 0..20 {
            commit(&backend, (1..=10).map(|main| append(batch * 10 + main, false, b"value")).collect());
        }
    });
}

/// A program that restarts a member can reopen the database, even if a reader of the old member finishes late.
#[test]
fn a_database_can_be_reopened_while_its_last_owner_closes_it() {
    let folder = tempfile::tempdir().unwrap();
    for _ in 0..20 {
        let backend = LmdbBackend::open(folder.path(), LmdbOptions::default()).unwrap();
        let closing = std::thread::spawn(move || drop(backend));
        let again = LmdbBackend::open(folder.path(), LmdbOptions::default());
        closing.join().unwrap();
        assert!(again.is_ok(), "{:?}", again.err());
    }
}

#[test]
fn opening_passes_on_each_revision_once_and_counts_all_records() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(&folder);
    let value = |main: i64| {
        vec![main as u8; [0, 300, 3_000, 9_000, 300_000][if main % 500 == 0 { 4 } else { main as usize % 4 }]]
    };
    // The second half takes pages that the first has freed.
    commit(&backend, (2..2_000).map(|main| append(main, false, &value(main))).collect());
    let remove = |main| Operation::RemoveRevision { revision: Revision::new(main, 0), tombstone: false };
    commit(&backend, (2..1_000).map(remove).collect());
    commit(&backend, vec![put(Bucket::AuthUsers, &[b'u'; 5_000], b"long")]);
    commit(&backend, (2_000..3_000).map(|main| append(main, false, &value(main))).collect());
    let in_use = backend.size_in_use_bytes();
    drop(backend);
    let mut revisions = Vec::new();
    let mut progress = Vec::new();
    let directory = folder.path().join("member/snap/kvorum.lmdb");
    let examined = LmdbBackend::examine(&directory, &mut |step| match step {
        super::OpenStep::Revision { key, value } => revisions.push((key.to_vec(), value.to_vec())),
        super::OpenStep::Progress { done_bytes, total_bytes } => progress.push(done_bytes * 100 / total_bytes),
    });
    let backend = LmdbBackend::open_examined(examined.unwrap(), LmdbOptions::default());
    assert_eq!(backend.unwrap().size_in_use_bytes(), in_use);
    assert!(
        !progress.is_empty() && progress.is_sorted() && progress.iter().all(|percent| *percent <= 100),
        "{progress:?}"
    );
    revisions.sort();
    assert!(
        revisions.into_iter().eq((1_000..3_000).map(|main| (Revision::new(main, 0).to_key().to_vec(), value(main))))
    );
}

/// How many bytes of the backend's file count as resident memory of this process.
#[cfg(target_os = "linux")]
fn mapped_bytes(backend: &LmdbBackend) -> usize {
    let path = backend.generation().path().canonicalize().unwrap();
    let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
    let (_, mapping) = maps.split_once(path.to_str().unwrap()).unwrap();
    let kibibytes = mapping.split_whitespace().skip_while(|word| *word != "Rss:").nth(1).unwrap();
    kibibytes.parse::<usize>().unwrap() * 1024
}

#[cfg(target_os = "linux")]
#[test]
fn reading_all_revisions_does_not_keep_the_whole_file_mapped() {
    const VALUES: i64 = 80;
    let folder = tempfile::tempdir().unwrap();
    let backend = open(&folder);
    commit(&backend, (1..=VALUES).map(|main| append(main, false, &vec![7; 1 << 20])).collect());

    let mut scan_peak = 0;
    let mut load_peak = 0;
    let read = backend.read(&mut |transaction| {
        transaction.scan(Bucket::Key, &[], None, &mut |_, _| {
            scan_peak = scan_peak.max(mapped_bytes(&backend));
            ControlFlow::Continue(())
        })?;
        for main in (1..=VALUES).rev() {
            transaction.fetch_revisions_to_keep(&[Revision::new(main, 0)], usize::MAX)?;
            load_peak = load_peak.max(mapped_bytes(&backend));
        }
        Ok(())
    });
    read.unwrap();
    assert!(scan_peak.max(load_peak) < 40 << 20, "a scan maps {scan_peak} bytes, and loading values {load_peak}");
}

/// LMDB writes some pages of such a transaction early, and reads them back if they change again.
#[test]
fn a_commit_may_change_more_pages_than_lmdb_keeps_in_memory() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(&folder);
    let keys = || (0..10_000_u32).map(u32::to_be_bytes);
    let large = keys().map(|key| put(Bucket::Lease, &key, &key.repeat(600)));
    let replaced = keys().step_by(3).map(|key| put(Bucket::Lease, &key, &key));
    commit(&backend, large.chain(replaced).collect());
    drop(backend);

    let expected = keys().zip([1, 600, 600].into_iter().cycle()).map(|(key, times)| (key.to_vec(), key.repeat(times)));
    assert!(scan(&open(&folder), Bucket::Lease, &[], None).into_iter().eq(expected));
}
