//! Databases with flipped bits and random bytes.

#![allow(clippy::unwrap_used)]

use std::ops::ControlFlow;
use std::path::Path;

use kvorum_store::backend::{Backend, BackendError, Bucket, CommitBatch, Operation};

use super::*;
use crate::lmdb::truncation::tests::{append, remove};
use crate::lmdb::{DATA_FILE, Damage, Flaw, LmdbBackend, LmdbOptions, find_damage};

fn commit(backend: &LmdbBackend, operations: Vec<Operation>) -> Result<(), BackendError> {
    backend.commit(&CommitBatch { sequence: 0, operations })
}

/// A database with trees of all kinds, with overflow values, and with lists of free pages of which one is long.
fn filled(directory: &Path) -> Vec<u8> {
    let backend = LmdbBackend::open(directory, LmdbOptions::default()).unwrap();
    commit(&backend, (2..2_400).map(|main| append(main, if main % 50 == 0 { 9_000 } else { 300 })).collect()).unwrap();
    let put = |number: usize| Operation::Put {
        bucket: Bucket::Lease,
        key: format!("lease {number}").into_bytes().into(),
        value: vec![number as u8; 16].into(),
    };
    commit(&backend, (0..300).map(put).collect()).unwrap();
    commit(&backend, (10..2_300).filter(|main| main % 7 != 0).map(remove).collect()).unwrap();
    commit(&backend, (9_000..9_100).map(|main| append(main, 300)).collect()).unwrap();
    drop(backend);
    std::fs::read(directory.join(DATA_FILE)).unwrap()
}

/// Reads everything and writes a little. Damage that passes the check must not kill the process here.
fn use_all(directory: &Path) -> Result<(), BackendError> {
    let backend = LmdbBackend::open(directory, LmdbOptions { unsafe_no_fsync: true })?;
    for bucket in Bucket::ALL {
        let mut check_record = |key: &[u8], value: &[u8]| {
            assert!(key.len() + value.len() < 1 << 20);
            ControlFlow::Continue(())
        };
        backend.read(&mut |transaction| transaction.scan(bucket, b"", None, &mut check_record))?;
    }
    commit(&backend, (2_350..2_390).map(remove).chain((20_000..20_060).map(|main| append(main, 5_000))).collect())
}

/// A generator of numbers below a bound, the same in every run.
fn random() -> impl FnMut(u64) -> u64 {
    let mut random = kvorum_base::random::Random::new(1);
    move |bound| random.below(bound)
}

#[test]
fn flipped_bits_in_page_structures_are_found_and_the_file_is_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backend");
    let path = directory.join(DATA_FILE);
    let whole = filled(&directory);
    assert_eq!(find_damage(&directory).unwrap(), None);
    let page_bytes = 4096;
    let flip_bit = |at: usize, bit: u32| {
        let mut changed = whole.clone();
        changed[at] ^= 1 << bit;
        std::fs::write(&path, &changed).unwrap();
        (find_damage(&directory).unwrap(), changed)
    };
    let mut kinds = std::collections::BTreeMap::<u16, (u32, u32)>::new();
    for (number, page) in whole.chunks_exact(page_bytes).enumerate().skip(2) {
        let (changed, found) = kinds.entry(u16_at(page, PAGE_FLAGS_AT).unwrap()).or_default();
        // A free page has no structure, and neither has a page in the middle of an overflow value.
        if *changed > 150 || !matches!(flip_bit(number * page_bytes, 0).0, Some(Damage { flaw: Flaw::Page { .. }, .. }))
        {
            continue;
        }
        for at in (0..8).chain(PAGE_FLAGS_AT..PAGE_HEADER_BYTES) {
            *changed += 1;
            let (damage, bytes) = flip_bit(number * page_bytes + at, u32::try_from(at % 3).unwrap());
            let Some(damage) = damage else {
                // LMDB ignores this bit.
                use_all(&directory).unwrap();
                continue;
            };
            *found += 1;
            assert!(damage.to_string().contains("backend/data.mdb is damaged: page "), "{damage}");
            assert!(use_all(&directory).is_err());
            assert_eq!(std::fs::read(&path).unwrap(), bytes);
        }
    }
    for kind in [IS_BRANCH, IS_LEAF, IS_OVERFLOW] {
        let (changed, found) = kinds[&kind];
        assert!(changed > 20 && found > changed * 3 / 4, "{kinds:?}");
    }
}

/// Without the check, some of these bits would kill the process, since LMDB trusts what it reads.
#[test]
#[ignore = "long"]
fn a_flipped_bit_in_a_meta_page_is_found_or_harmless() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backend");
    let path = directory.join(DATA_FILE);
    let whole = filled(&directory);
    let mut found = 0;
    for page in [0, 4096] {
        for at in (0..META_BYTES).flat_map(|at| [(at, 0), (at, 3), (at, 7)]) {
            let mut changed = whole.clone();
            changed[page + at.0] ^= 1 << at.1;
            std::fs::write(&path, &changed).unwrap();
            match use_all(&directory) {
                Err(_) => {
                    found += 1;
                    assert_eq!(std::fs::read(&path).unwrap(), changed);
                }
                Ok(()) => assert_eq!(find_damage(&directory).unwrap(), None),
            }
        }
    }
    assert!(found > 100, "{found}");
}

/// A file that LMDB wrote is never reported as damaged, whatever was committed.
#[test]
fn files_written_by_lmdb_are_never_reported_as_damaged() {
    let rounds = std::env::var("KVORUM_DAMAGE_ROUNDS").map_or(120, |rounds| rounds.parse().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backend");
    let backend = LmdbBackend::open(&directory, LmdbOptions { unsafe_no_fsync: true }).unwrap();
    let mut random = random();
    let mut newest = 1_i64;
    let mut live = Vec::new();
    for round in 0..rounds {
        let mut operations = Vec::new();
        for _ in 0..random(400) {
            let length = match random(10) {
                0 => random(30_000),
                1 => 1_900 + random(300),
                _ => random(600),
            };
            match random(8) {
                0..3 if live.len() < 1_500 => {
                    newest += 1;
                    live.push(newest);
                    operations.push(append(newest, length as usize));
                }
                0..5 if !live.is_empty() => {
                    operations.push(remove(live.swap_remove(random(live.len() as u64) as usize)));
                }
                5 if random(40) == 0 => operations.extend(live.drain(..).map(remove)),
                6 => {
                    let key = format!("{:0width$}", random(900), width = random(60) as usize).into_bytes().into();
                    operations.push(Operation::Delete { bucket: Bucket::AuthUsers, key });
                }
                _ => {
                    let key = format!("{:0width$}", random(900), width = random(60) as usize).into_bytes().into();
                    let value = vec![1; length as usize].into();
                    operations.push(Operation::Put { bucket: Bucket::AuthUsers, key, value });
                }
            }
        }
        commit(&backend, operations).unwrap();
        assert_eq!(find_damage(&directory).unwrap(), None, "round {round}");
    }
}

/// The check ends with any file contents, and files that pass it can be used.
#[test]
fn random_bytes_never_hang_or_crash() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backend");
    let path = directory.join(DATA_FILE);
    let whole = filled(&directory);
    let mut random = random();
    for _ in 0..400 {
        let mut changed = whole.clone();
        for _ in 0..=random(4) {
            let page = random(whole.len() as u64 / 4096);
            let at = page * 4096 + if random(2) == 0 { random(64) } else { random(4096) };
            changed[at as usize] =
                [0, 0xff, changed[at as usize].wrapping_add(1), random(256) as u8][random(4) as usize];
        }
        std::fs::write(&path, &changed).unwrap();
        drop(use_all(&directory));
    }
}

#[test]
fn a_file_that_lmdb_refuses_gets_the_same_advice() {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join(crate::lmdb::DATA_FILE), [7; 65_536]).expect("a file");
    let error = crate::lmdb::Generation::open(folder.path(), LmdbOptions::default()).err().expect("it is refused");
    assert!(error.0.contains("MDB_INVALID") && error.0.ends_with(crate::REPLACE), "{error}");
}
