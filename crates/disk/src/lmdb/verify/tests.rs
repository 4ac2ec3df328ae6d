//! Databases with flipped bits, zeroed blocks and outdated blocks, stopped and running.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvorum_base::random::Random;
use kvorum_store::backend::{Backend, Bucket, CommitBatch, Operation};
use kvorum_store::revision::Revision;

use super::*;
use crate::bolt::Walk;
use crate::format::DataFormat;
use crate::lmdb::tests::put;
use crate::lmdb::{DATA_FILE, ExamineError, Generation, LmdbBackend, LmdbOptions, Records, Scrubbed, Shrink};

const BLOCK_BYTES: usize = 4096;
const UNSYNCED: LmdbOptions = LmdbOptions { unsafe_no_fsync: true };

type Contents = BTreeMap<(Vec<u8>, Vec<u8>), Vec<u8>>;

fn commit(backend: &dyn Backend, operations: Vec<Operation>) {
    backend.commit(&CommitBatch { sequence: 0, operations }).unwrap();
}

fn append(main: i64, value: &[u8]) -> Operation {
    Operation::AppendRevision { revision: Revision::new(main, 0), tombstone: false, value: value.into() }
}

/// Appends revisions, removes earlier ones, and replaces and deletes records of all other buckets.
fn random_commit(backend: &dyn Backend, round: i64, random: &mut Random) {
    let mut value = |length_max| vec![random.below(256) as u8; random.below(length_max) as usize];
    let mut operations = Vec::new();
    for main in round * 20..round * 20 + 20 {
        operations.push(append(main, &value(if main % 20 == 0 { 9_000 } else { 300 })));
        operations.push(Operation::RemoveRevision { revision: Revision::new(main / 3, 0), tombstone: false });
    }
    for bucket in Bucket::ALL.into_iter().filter(|bucket| *bucket != Bucket::Key) {
        let key = |number: i64| format!("record {}", number % 7).repeat(if number % 7 == 0 { 300 } else { 1 });
        operations.push(put(bucket, key(round).as_bytes(), &value(60)));
        operations.push(Operation::Delete { bucket, key: key(round + 2).into_bytes().into() });
    }
    commit(backend, operations);
}

/// What a copy of the database would contain.
fn contents(generation: &Generation) -> Result<Contents, String> {
    let mut contents = Contents::new();
    let mut bucket = Vec::new();
    let visited = generation.visit(&mut |step| {
        match step {
            Walk::Begin { name, .. } => bucket = name.to_vec(),
            Walk::Entry { key, value } => drop(contents.insert((bucket.clone(), key.to_vec()), value.to_vec())),
            Walk::End => {}
        }
        Ok(())
    });
    visited.map(|()| contents).map_err(|error| error.to_string())
}

/// Replaces every occurrence of `old` in the file, in place.
fn overwrite(path: &Path, old: &[u8], new: &[u8]) {
    let bytes = std::fs::read(path).unwrap();
    let file = File::options().write(true).open(path).unwrap();
    let places: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(old)).collect();
    assert!(!places.is_empty());
    places.into_iter().for_each(|at| file.write_all_at(new, at as u64).unwrap());
}

fn scrub(backend: &LmdbBackend) -> Result<Scrubbed, BackendError> {
    backend.generation().scrub(&|_| ControlFlow::Continue(()))
}

fn defragment(backend: &Arc<LmdbBackend>, format: DataFormat) -> Result<(), BackendError> {
    let mut shrink = Shrink::begin_at_least(backend, format)?;
    while !shrink.step(10_000)? {}
    backend.switch(shrink.seal(UNSYNCED)?)?.remove().map(drop)
}

/// A damaged meta page, or an outdated page with the trees' names, can lead to the whole state of an earlier commit. A
/// start then applies the missing entries from the log, or refuses the database as too old.
#[test]
fn a_stopped_database_with_any_damage_is_refused_or_has_the_data_of_a_commit() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backend");
    let path = directory.join(DATA_FILE);
    let backend = LmdbBackend::open(&directory, UNSYNCED).unwrap();
    let mut random = Random::new(1);
    let mut files = Vec::new();
    let mut commits = vec![Contents::new()];
    for round in 1..=12 {
        random_commit(&backend, round, &mut random);
        files.push(std::fs::read(&path).unwrap());
        commits.push(contents(&backend.generation()).unwrap());
    }
    drop(backend);

    let whole = files.pop().unwrap();
    let mut refused = [0; 3];
    for trial in 0..1_200 {
        let mut bytes = whole.clone();
        let older = &files[random.below(files.len() as u64) as usize];
        let at = random.below(if trial % 3 == 2 { older.len() } else { bytes.len() } as u64) as usize;
        let block = at - at % BLOCK_BYTES..at - at % BLOCK_BYTES + BLOCK_BYTES;
        match trial % 3 {
            0 => bytes[at] ^= 1 << random.below(8),
            1 => bytes[block].fill(0),
            _ => bytes[block.clone()].copy_from_slice(&older[block]),
        }
        let has_names =
            bytes[at - at % BLOCK_BYTES..][..BLOCK_BYTES].windows(TOTALS_KEY.len()).any(|key| key == TOTALS_KEY);
        let may_be_earlier = at < 2 * BLOCK_BYTES || (trial % 3 == 2 && has_names);
        std::fs::write(&path, bytes).unwrap();

        let Ok(backend) = LmdbBackend::open(&directory, UNSYNCED) else {
            refused[trial % 3] += 1;
            continue;
        };
        let found = contents(&backend.generation()).unwrap();
        let allowed = if may_be_earlier { &commits[..] } else { &commits[commits.len() - 1..] };
        assert!(allowed.contains(&found), "trial {trial}, byte {at}");
    }
    assert!(refused.iter().all(|count| *count > 40), "{refused:?}");
}

/// Where LMDB's own structure is: the meta pages, the records of the trees, and each page's header and first node.
fn bytes_of_structure(file: &[u8]) -> Vec<usize> {
    let number_at = |page: &[u8], at: usize| usize::from(u16::from_le_bytes([page[at], page[at + 1]]));
    let mut places = Vec::new();
    for (number, page) in file.as_chunks::<BLOCK_BYTES>().0.iter().enumerate() {
        let first_node = number_at(page, 16).min(BLOCK_BYTES - 8);
        let ranges = match page.windows(TOTALS_KEY.len()).any(|key| key == TOTALS_KEY) {
            _ if number < 2 => [0..152, 0..0],
            true => [0..number_at(page, 12), number_at(page, 14)..BLOCK_BYTES],
            false => [0..18, first_node..first_node + 8],
        };
        places.extend(ranges.into_iter().flatten().map(|at| number * BLOCK_BYTES + at));
    }
    places
}

/// Only damage lets a member repair itself, so no other error may keep it from starting.
#[test]
#[ignore = "long"]
fn each_flipped_bit_of_the_structure_is_damage_or_harmless() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backend");
    let path = directory.join(DATA_FILE);
    let revision = |main| Revision::new(main, 0);

    // The last commit is in each of the two meta pages in turn. Of the second file, only these pages are tried.
    for (commits, bytes_tried) in [(2, usize::MAX), (3, 2 * BLOCK_BYTES)] {
        std::fs::remove_dir_all(&directory).ok();
        let backend = LmdbBackend::open(&directory, UNSYNCED).unwrap();
        (1..=commits).for_each(|round| {
            let value = |main| vec![1; if main % 8 == 0 { 5_000 } else { 1_000 }];
            commit(&backend, (round * 8..round * 8 + 8).map(|main| append(main, &value(main))).collect());
        });
        drop(backend);
        let whole = std::fs::read(&path).unwrap();

        let places = bytes_of_structure(&whole).into_iter().filter(|at| *at < bytes_tried);
        for (at, bit) in places.flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut bytes = whole.clone();
            bytes[at] ^= 1 << bit;
            std::fs::write(&path, bytes).unwrap();
            let examined = match LmdbBackend::examine(&directory, &mut |_| {}) {
                Ok(examined) => examined,
                Err(ExamineError::Damaged(_)) => continue,
                // The server tells this from a later format by the file `data-format`.
                Err(_) if whole[..at].ends_with(format_record::KEY) => continue,
                Err(error) => panic!("byte {at}, bit {bit}: {error}"),
            };

            let checked = contents(&examined.read_only().unwrap().unwrap()).unwrap();
            let backend = LmdbBackend::open_examined(examined, UNSYNCED).unwrap();
            assert!(contents(&backend.generation()).unwrap() == checked, "byte {at}, bit {bit}");
            let remove = |main| Operation::RemoveRevision { revision: revision(main), tombstone: false };
            commit(&backend, (8..16).map(remove).chain([append(100, b"value")]).collect());
            assert_eq!(find_damage(&directory).unwrap(), None, "byte {at}, bit {bit}");
        }
    }
}

/// The log would be replayed onto a part of the keys, because the bucket with the applied index is copied last.
#[test]
fn a_copy_never_falls_back_to_a_part_of_its_data() {
    for is_import in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let mut directory = folder.path().join("backend");
        let backend = Arc::new(LmdbBackend::open(&directory, UNSYNCED).unwrap());
        (1..=10).for_each(|round| random_commit(&*backend, round, &mut Random::new(5)));
        let whole = contents(&backend.generation()).unwrap();
        if is_import {
            directory = folder.path().join("imported");
            crate::lmdb::import(&*backend.generation(), &directory, UNSYNCED).unwrap();
        } else {
            defragment(&backend, DataFormat::Checksums).unwrap();
        }
        drop(backend);

        // Make the older meta page the newer one. Byte 144 begins a meta page's commit number.
        let path = live_file(&directory).unwrap().unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        let older = [144, BLOCK_BYTES + 144].into_iter().min_by_key(|at| bytes[*at]).unwrap();
        bytes[older] += 2;
        std::fs::write(&path, bytes).unwrap();
        assert!(contents(&LmdbBackend::open(&directory, UNSYNCED).unwrap().generation()).unwrap() == whole);
    }
}

#[test]
fn an_unfinished_copy_is_damage() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backend");
    let generation = LmdbBackend::open(&directory, UNSYNCED).unwrap().generation();
    generation.trees.write(&generation.environment).unwrap().commit_part_of_copy(false).unwrap();
    assert_eq!(find_damage(&directory).unwrap().map(|damage| damage.flaw), Some(Flaw::Incomplete));
}

#[test]
fn a_start_does_not_run_on_another_commit_than_it_has_checked() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backend");
    commit(&LmdbBackend::open(&directory, UNSYNCED).unwrap(), vec![append(2, b"value")]);
    let examined = LmdbBackend::examine(&directory, &mut |_| {}).unwrap();
    commit(&LmdbBackend::open(&directory, UNSYNCED).unwrap(), vec![append(3, b"value")]);
    let error = LmdbBackend::open_examined(examined, UNSYNCED).err().unwrap();
    assert!(error.0.contains("has changed since the file was checked"), "{error}");
}

#[test]
fn a_flipped_bit_in_any_bucket_of_a_running_database_leaves_it_by_no_path() {
    for bucket in Bucket::ALL {
        for path in 0..5 {
            let folder = tempfile::tempdir().unwrap();
            let backend = Arc::new(LmdbBackend::open(&folder.path().join("backend"), UNSYNCED).unwrap());
            commit(&*backend, vec![put(bucket, b"account", b"balance=1000"), put(bucket, b"intact", b"value")]);
            overwrite(&backend.generation().path(), b"balance=1000", b"balance=9000");

            let mut fail = |_: &[u8]| panic!("the value has left the backend");
            let error = match path {
                0 => backend.read(&mut |reader| reader.fetch(bucket, b"account", &mut fail).map(drop)),
                1 => backend.read(&mut |reader| reader.scan(bucket, b"", None, &mut |_, _| panic!("it has left"))),
                2 => contents(&backend.generation()).map(drop).map_err(BackendError),
                3 => defragment(&backend, DataFormat::Plain),
                _ => scrub(&backend).map(drop),
            };
            let expected = format!("the record \"account\" in bucket {} does not match its checksum", bucket.name());
            assert!(error.unwrap_err().0.ends_with(&expected));
            assert_eq!(backend.generation().damage().unwrap().flaw.to_string(), expected);
            backend.read(&mut |reader| reader.fetch(bucket, b"intact", &mut |_| {}).map(drop)).unwrap();
        }
    }
}

/// The outdated page has the same keys and the same number of records, and each record matches its checksum.
#[test]
fn the_totals_reveal_an_outdated_page() {
    for path in 0..5 {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("backend");
        let backend = Arc::new(LmdbBackend::open(&directory, UNSYNCED).unwrap());
        let stored =
            |value: &[u8]| [&Checksum::of(Tree::Bucket(Bucket::Lease), b"7", value).to_bytes(), value].concat();
        commit(&*backend, vec![put(Bucket::Lease, b"7", b"new value")]);
        overwrite(&backend.generation().path(), &stored(b"new value"), &stored(b"old value"));

        let error = match path {
            0 => contents(&backend.generation()).unwrap_err(),
            1 => scrub(&backend).unwrap_err().0,
            2 => {
                defragment(&backend, DataFormat::Plain).unwrap_err();
                assert!(backend.generation().wants_scrub());
                scrub(&backend).unwrap_err().0
            }
            3 => {
                let mut visit = |_: &[u8], _: &[u8]| ControlFlow::Continue(());
                backend.read(&mut |reader| reader.scan(Bucket::Lease, b"", None, &mut visit)).unwrap_err().0
            }
            _ => {
                drop(backend);
                LmdbBackend::open(&directory, UNSYNCED).err().unwrap().0
            }
        };
        assert!(error.contains("bucket lease lacks records, or has outdated ones"), "{error}");
    }
}

/// LMDB continues from the commit that the outdated meta page describes, and that commit is valid in itself.
#[test]
fn nothing_builds_on_an_outdated_meta_page() {
    for path in 0..4 {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("backend");
        let file = directory.join(DATA_FILE);
        let backend = LmdbBackend::open(&directory, UNSYNCED).unwrap();
        (2..=3).for_each(|main| commit(&backend, vec![append(main, b"value")]));
        let earlier = std::fs::read(&file).unwrap();
        commit(&backend, vec![append(4, b"value")]);
        File::options().write(true).open(&file).unwrap().write_all_at(&earlier[..2 * BLOCK_BYTES], 0).unwrap();

        let result = match path {
            0 => backend.commit(&CommitBatch { sequence: 0, operations: vec![append(5, b"value")] }),
            1 => backend.read(&mut |_| Ok(())),
            2 => contents(&backend.generation()).map(drop).map_err(BackendError),
            _ => scrub(&backend).map(drop),
        };
        assert!(result.is_err() && backend.generation().damage().is_some(), "path {path}");

        // The file has the state of the previous commit, from which the log can continue.
        drop(backend);
        assert_eq!(contents(&LmdbBackend::open(&directory, UNSYNCED).unwrap().generation()).unwrap().len(), 2);
    }
}

#[test]
fn no_write_follows_a_damaged_branch_key_to_the_wrong_leaf() {
    for (shift, is_delete) in [(-2, true), (2, true), (-2, false), (2, false)] {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("backend");
        let backend = LmdbBackend::open(&directory, UNSYNCED).unwrap();
        let key = |number: i32| format!("user {number:03}").into_bytes();
        commit(&backend, (0..100).map(|number| put(Bucket::AuthUsers, &key(number), &[b'v'; 200])).collect());

        // Byte 10 of a page holds its kind.
        let path = directory.join(DATA_FILE);
        let bytes = std::fs::read(&path).unwrap();
        let is_branch_page = |at: usize| bytes[at / BLOCK_BYTES * BLOCK_BYTES + 10] == 1;
        let place = |number| (0..bytes.len()).find(|at| is_branch_page(*at) && bytes[*at..].starts_with(&key(number)));
        let (separator, at) = (5..95).find_map(|number| Some((number, place(number)?))).unwrap();
        File::options().write(true).open(&path).unwrap().write_all_at(&key(separator + shift), at as u64).unwrap();

        let hidden = key(separator + shift / 2);
        let operation = match is_delete {
            true => Operation::Delete { bucket: Bucket::AuthUsers, key: hidden.into() },
            false => put(Bucket::AuthUsers, &hidden, b"new"),
        };
        let result = backend.commit(&CommitBatch { sequence: 0, operations: vec![operation] });
        assert!(result.is_err() && backend.generation().damage().is_some(), "shift {shift}, delete: {is_delete}");
    }
}

/// A branch page that claims more children than it has may lead back to itself.
#[test]
fn a_read_that_goes_round_in_the_tree_is_damage() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backend");
    let backend = LmdbBackend::open(&directory, UNSYNCED).unwrap();
    commit(&backend, (1..100).map(|main| append(main, &[b'v'; 200])).collect());

    // Byte 10 of a page holds its kind, and byte 16 the offset of its first child's number.
    let path = directory.join(DATA_FILE);
    let bytes = std::fs::read(&path).unwrap();
    let (number, page) = bytes.chunks(BLOCK_BYTES).enumerate().find(|(_, page)| page[10] == 1).unwrap();
    let at = number * BLOCK_BYTES + usize::from(u16::from_le_bytes([page[16], page[17]]));
    File::options().write(true).open(&path).unwrap().write_all_at(&page[..4], at as u64).unwrap();

    let key = Revision::new(1, 0).to_key();
    let read = backend.read(&mut |transaction| transaction.fetch(Bucket::Key, &key, &mut |_| {}).map(drop));
    assert!(read.is_err() && backend.generation().damage().is_some(), "{read:?}");
}

/// The write would take the damaged record out of the totals, and leave a file that looks intact.
#[test]
fn no_write_removes_a_record_whose_damaged_key_is_that_of_another() {
    let revision = |main| Revision::new(main, 0);
    let remove = |main| Operation::RemoveRevision { revision: revision(main), tombstone: false };
    let delete = |key: &[u8]| Operation::Delete { bucket: Bucket::AuthUsers, key: key.into() };
    let revisions = |old, new| (revision(old).to_key().to_vec(), revision(new).to_key().to_vec());
    let users = |old: &str, new: &str| (old.as_bytes().to_vec(), new.as_bytes().to_vec());

    for value_bytes in [10, 20_000] {
        for (case, ((old, new), operation)) in [
            (revisions(1_006, 1_007), remove(1_007)),
            (revisions(1_007, 1_006), remove(1_006)),
            (revisions(1_006, 1_004), remove(1_004)),
            (revisions(1_008, 1_009), append(1_009, b"new")),
            (users("user 1", "user 0"), delete(b"user 0")),
            (users("user 2", "user 3"), delete(b"user 3")),
            (users("user 2", "user 3"), put(Bucket::AuthUsers, b"user 3", b"new")),
        ]
        .into_iter()
        .enumerate()
        {
            let folder = tempfile::tempdir().unwrap();
            let backend = LmdbBackend::open(&folder.path().join("backend"), UNSYNCED).unwrap();
            let value = vec![b'v'; value_bytes];
            let users = (0..3).map(|number| put(Bucket::AuthUsers, format!("user {number}").as_bytes(), &value));
            commit(&backend, (1_004..=1_008).map(|main| append(main, &value)).chain(users).collect());
            overwrite(&backend.generation().path(), &old, &new);

            backend.commit(&CommitBatch { sequence: 0, operations: vec![operation] }).ok();
            assert!(scrub(&backend).is_err(), "case {case}, values of {value_bytes} bytes");
        }
    }
}

/// If the disk returned a wrong page only during the delete, the record would be back, in a file that looks intact.
#[test]
fn a_record_that_a_delete_has_missed_does_not_return() {
    let folder = tempfile::tempdir().unwrap();
    let backend = LmdbBackend::open(&folder.path().join("backend"), UNSYNCED).unwrap();
    commit(&backend, vec![put(Bucket::AuthUsers, b"user 1", b"value"), put(Bucket::AuthUsers, b"user 4", b"value")]);
    let path = backend.generation().path();
    let place = std::fs::read(&path).unwrap().windows(6).position(|bytes| bytes == b"user 4").unwrap() as u64;
    let file = File::options().write(true).open(&path).unwrap();

    file.write_all_at(b"user 5", place).unwrap();
    commit(&backend, vec![Operation::Delete { bucket: Bucket::AuthUsers, key: b"user 4"[..].into() }]);
    file.write_all_at(b"user 4", place).unwrap();

    assert!(contents(&backend.generation()).is_err() && scrub(&backend).is_err());
}

#[test]
fn no_damaged_name_makes_a_database_pass_for_format_1() {
    for (old, new) in [("data-format", "data-formau"), ("totals", "totalr"), ("format2", "format1"), ("lease", "leasd")]
    {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("backend");
        commit(&LmdbBackend::open(&directory, UNSYNCED).unwrap(), vec![append(2, b"value")]);
        overwrite(&directory.join(DATA_FILE), old.as_bytes(), new.as_bytes());
        assert_eq!(find_damage(&directory).unwrap().map(|damage| damage.flaw), Some(Flaw::Names), "{new}");
    }
}

#[test]
fn a_scrub_beside_commits_finds_no_damage() {
    let folder = tempfile::tempdir().unwrap();
    let backend = LmdbBackend::open(&folder.path().join("backend"), UNSYNCED).unwrap();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut random = Random::new(2);
            (1..=200).for_each(|round| random_commit(&backend, round, &mut random));
            is_done.store(true, Ordering::Relaxed);
        });
        while !is_done.load(Ordering::Relaxed) {
            assert_eq!(scrub(&backend).unwrap(), Scrubbed::Intact);
        }
    });

    // Several commits before each read would reuse the pages that the scrub is about to read.
    let round = std::cell::Cell::new(200);
    let commit_thrice = |_| {
        (0..3).for_each(|_| random_commit(&backend, round.replace(round.get() + 1), &mut Random::new(3)));
        ControlFlow::Continue(())
    };
    assert_eq!(backend.generation().scrub(&commit_thrice).unwrap(), Scrubbed::Intact);
    assert_eq!(backend.generation().scrub(&|_| ControlFlow::Break(())).unwrap(), Scrubbed::Cancelled);
}

#[test]
fn every_missed_record_fails_its_read_and_asks_for_a_scrub() {
    let folder = tempfile::tempdir().unwrap();
    let backend = LmdbBackend::open(&folder.path().join("backend"), UNSYNCED).unwrap();
    assert_eq!(scrub(&backend).unwrap(), Scrubbed::Intact);
    assert!(backend.suspect_loss() && backend.generation().wants_scrub());
    assert_eq!(scrub(&backend).unwrap(), Scrubbed::Intact);
    assert!(!backend.generation().wants_scrub());
    assert!(backend.suspect_loss() && backend.generation().wants_scrub());
}

#[test]
fn a_database_of_format_1_is_converted_only_on_request() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backend");
    Generation::create_unsynced(&directory, DataFormat::Plain).unwrap().close();
    let backend = Arc::new(LmdbBackend::open(&directory, UNSYNCED).unwrap());
    let mut random = Random::new(4);
    (1..=10).for_each(|round| random_commit(&*backend, round, &mut random));
    let before = (contents(&backend.generation()), backend.size_in_use_bytes());

    for (format, number) in [(DataFormat::Plain, None), (DataFormat::Checksums, Some("2\n\n"))] {
        defragment(&backend, format).unwrap();
        assert_eq!(backend.generation().format(), format);
        assert_eq!(std::fs::read_to_string(folder.path().join("data-format")).ok().as_deref(), number);
        assert_eq!((contents(&backend.generation()), backend.size_in_use_bytes()), before);
        assert_eq!(scrub(&backend).unwrap(), Scrubbed::Intact);
    }

    defragment(&backend, DataFormat::Plain).unwrap();
    assert!(backend.generation().has_checksums(), "a copy never loses them");
}

#[test]
fn a_salvage_names_the_damaged_records_and_omits_only_those() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backend");
    let path = directory.join(DATA_FILE);
    let backend = LmdbBackend::open(&directory, UNSYNCED).unwrap();
    commit(&backend, vec![append(2, b"marked"), append(3, b"intact"), put(Bucket::AuthUsers, b"eve\n", b"marked")]);
    drop(backend);
    overwrite(&path, b"marked", b"markee");

    let mut flaws = Vec::new();
    let salvaged = Generation::open_for_salvage(&path, &mut |flaw| flaws.push(flaw.to_string())).unwrap();
    let expected = [
        "the record \"eve\\n\" in bucket authUsers does not match its checksum",
        "revision 2_0 does not match its checksum",
    ];
    assert_eq!(flaws, expected);
    assert_eq!(Vec::from_iter(contents(&salvaged).unwrap().into_values()), [b"intact"]);
}

#[test]
fn an_operators_copy_does_not_replace_a_damaged_database() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backend");
    let copy = folder.path().join("backend.20250131");
    commit(&LmdbBackend::open(&directory, UNSYNCED).unwrap(), vec![append(2, b"marked")]);
    std::fs::create_dir(&copy).unwrap();
    std::fs::copy(directory.join(DATA_FILE), copy.join(DATA_FILE)).unwrap();
    overwrite(&directory.join(DATA_FILE), b"marked", b"markee");

    let refusal = LmdbBackend::open(&directory, UNSYNCED).err().unwrap();
    assert!(refusal.0.contains("is not the successor of") && directory.join(DATA_FILE).exists(), "{refusal}");
}
