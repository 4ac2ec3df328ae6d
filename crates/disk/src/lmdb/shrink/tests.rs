//! The copy equals the source whatever is committed meanwhile, and a crash at any step leaves the old or the new
//! environment.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use kvorum_api::{LogIndex, MemberId, Term};
use kvorum_base::random::Random;
use kvorum_store::backend::{Backend, Bucket, CommitBatch, Operation};
use kvorum_store::revision::Revision;

use super::Shrink;
use crate::lmdb::generations::UNCONFIRMED_MARK;
use crate::lmdb::tests::put;
use crate::lmdb::{LmdbBackend, LmdbOptions, ReclaimStatus, Scrubbed};

const SLICE_BYTES: usize = 20_000;

fn open(folder: &Path) -> Arc<LmdbBackend> {
    Arc::new(LmdbBackend::open(&folder.join("backend"), LmdbOptions::default()).unwrap())
}

/// A key that is longer than LMDB allows.
fn long_name(number: u8) -> Vec<u8> {
    [vec![b'n'; 5_000], vec![number]].concat()
}

fn append(main: i64, length: usize) -> Operation {
    Operation::AppendRevision {
        revision: Revision::new(main, 0),
        tombstone: main % 11 == 0,
        value: vec![main as u8; length].into(),
    }
}

fn remove(main: i64) -> Operation {
    Operation::RemoveRevision { revision: Revision::new(main, 0), tombstone: main % 11 == 0 }
}

fn commit(backend: &LmdbBackend, operations: Vec<Operation>) {
    backend.commit(&CommitBatch { sequence: 1, operations }).unwrap();
}

/// Fills the backend with mostly free pages, and a few records in buckets before and after the history.
fn fill(backend: &LmdbBackend) {
    let mut operations: Vec<Operation> = (2..1_000).map(|main| append(main, 1_000)).collect();
    for number in 0..400_u64 {
        operations.push(put(Bucket::Lease, &number.to_be_bytes(), &[7; 100]));
        operations.push(put(Bucket::AuthUsers, &number.to_be_bytes(), &[8; 100]));
    }
    for number in 0..5 {
        operations.push(put(Bucket::AuthRoles, &long_name(number), b"1"));
    }
    operations.push(put(Bucket::Meta, b"consistent_index", &1_u64.to_be_bytes()));
    commit(backend, operations);
    commit(backend, (2..700).map(remove).collect());
}

/// Everything in the live environment, as the bytes of a bbolt file.
fn content(backend: &LmdbBackend) -> Vec<u8> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("content.db");
    backend.generation().write_bolt(&path, false).unwrap();
    fs::read(path).unwrap()
}

/// The content that a start would find if the process crashed now.
fn content_after_crash(member: &Path) -> Vec<u8> {
    let folder = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(member).unwrap().map(Result::unwrap) {
        let target = folder.path().join(entry.file_name());
        fs::create_dir(&target).unwrap();
        for file in fs::read_dir(entry.path()).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), target.join(file.file_name())).unwrap();
        }
    }
    let found = content(&open(folder.path()));
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "what is left over is removed");
    found
}

fn run(mut shrink: Shrink, backend: &LmdbBackend) {
    while !shrink.step(SLICE_BYTES).unwrap() {}
    shrink.write_out().unwrap();
    shrink.sync().unwrap();
    let prepared = shrink.seal(LmdbOptions::default()).unwrap();
    backend.switch(prepared).unwrap().remove().unwrap();
}

#[test]
fn packed_tombstones_are_stored_like_single_ones_also_during_a_shrink() {
    use kvorum_api::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest};
    use kvorum_store::{BulkLimits, Effects, Position, ReplyTo, StoreConfig};

    let stored = |after_changes| {
        let folder = tempfile::tempdir().unwrap();
        let backend = open(folder.path());
        let config = StoreConfig {
            member_id: MemberId(1),
            value_budget_bytes: 0,
            quota_bytes: None,
            lease_ttl_seconds_min: 1,
            lease_checkpoint_persist: false,
            learners_max: 1,
        };
        let (mut writer, _, _) = kvorum_store::open(config, backend.clone()).unwrap();
        writer.set_bulk_limits(BulkLimits { after_changes, step_keys: 4 });
        let puts = (0..10u8).map(|key| PutRequest { key: vec![key + 1].into(), ..Default::default() });
        let puts = puts.map(|put| InternalRaftRequest { put: Some(put), ..Default::default() });
        let delete = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
        let delete = InternalRaftRequest { delete_range: Some(delete), ..Default::default() };
        for (index, request) in (1..).zip(puts.chain([delete])) {
            writer
                .apply(
                    Position { index: LogIndex(index), term: Term(1) },
                    &request,
                    ReplyTo::Nobody,
                    &mut Effects::default(),
                )
                .unwrap()
                .unwrap();
        }
        let batch = writer.take_commit().unwrap();
        let packed = batch.operations.iter().filter(|operation| matches!(operation, Operation::AppendTombstones(_)));
        assert_eq!(packed.count(), if after_changes == 0 { 3 } else { 0 });

        let mut shrink = Shrink::begin(&backend).unwrap();
        while !shrink.step(SLICE_BYTES).unwrap() {}
        backend.commit(&batch).unwrap();
        let source = (content(&backend), backend.size_in_use_bytes());
        run(shrink, &backend);
        assert!(content(&backend) == source.0, "the copy has the same records");
        source
    };
    assert!(stored(0) == stored(usize::MAX));
}

#[test]
fn a_shrink_removes_free_pages() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(folder.path());
    fill(&backend);
    let before = content(&backend);
    let size = backend.size_bytes();
    let in_use = backend.size_in_use_bytes();
    run(Shrink::begin(&backend).unwrap(), &backend);
    assert!(content(&backend) == before, "the same records");
    assert!(backend.size_bytes() < size / 2, "{} of {size}", backend.size_bytes());
    assert_eq!(backend.size_in_use_bytes(), in_use);
    // The new environment works like any other: durable commits, and another shrink.
    commit(&backend, vec![append(2_000, 10)]);
    assert!(content_after_crash(folder.path()) == content(&backend));
    run(Shrink::begin(&backend).unwrap(), &backend);
    let before = content(&backend);
    drop(backend);
    assert!(content(&open(folder.path())) == before);
}

#[test]
fn commits_during_a_shrink_are_in_the_copy() {
    for seed in 0..20 {
        let folder = tempfile::tempdir().unwrap();
        let backend = open(folder.path());
        fill(&backend);
        let mut numbers = Random::new(seed);
        let mut newest = 1_000;
        let mut change = |backend: &LmdbBackend| {
            let mut operations = Vec::new();
            for _ in 0..numbers.below(4) {
                operations.push(append(newest, numbers.below(9_000) as usize));
                newest += 1;
            }
            for _ in 0..numbers.below(10) {
                let key = numbers.below(450).to_be_bytes();
                let bucket =
                    [Bucket::Alarm, Bucket::Lease, Bucket::AuthUsers, Bucket::AuthRoles][numbers.below(4) as usize];
                let key = if bucket == Bucket::AuthRoles { long_name(key[7]).into() } else { Box::from(key) };
                operations.push(match numbers.below(3) {
                    0 => Operation::Delete { bucket, key },
                    1 => put(bucket, &key, &[numbers.below(256) as u8; 300]),
                    _ => remove(700 + numbers.below(newest as u64 - 700) as i64),
                });
            }
            operations.push(put(Bucket::Meta, b"consistent_index", &numbers.below(u64::MAX).to_be_bytes()));
            commit(backend, operations);
        };
        let mut shrink = Shrink::begin(&backend).unwrap();
        change(&backend);
        while !shrink.step(SLICE_BYTES).unwrap() {
            change(&backend);
        }
        change(&backend);
        let before = content(&backend);
        let prepared = shrink.seal(LmdbOptions::default()).unwrap();
        let retired = backend.switch(prepared).unwrap();
        assert!(content(&backend) == before, "seed {seed}");
        drop(retired.remove().unwrap());
        change(&backend);
        assert!(content_after_crash(folder.path()) == content(&backend), "seed {seed}");
    }
}

#[test]
fn a_crash_at_any_step_leaves_the_old_or_the_new_environment() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(folder.path());
    fill(&backend);
    let mut steps = 0;
    let mut crash = |number: u64| {
        steps += 1;
        commit(&backend, vec![append(1_000 + number as i64, 5_000), put(Bucket::Meta, b"term", &number.to_be_bytes())]);
        assert!(content_after_crash(folder.path()) == content(&backend), "step {number}");
    };
    let mut shrink = Shrink::begin(&backend).unwrap();
    crash(0);
    let mut number = 1;
    while !shrink.step(SLICE_BYTES).unwrap() {
        crash(number);
        number += 1;
        shrink.sync().unwrap();
    }
    crash(number);
    let prepared = shrink.seal(LmdbOptions::default()).unwrap();
    let expected = content(&backend);
    assert!(content_after_crash(folder.path()) == expected, "sealed");
    let retired = backend.switch(prepared).unwrap();
    assert!(content_after_crash(folder.path()) == expected, "switched");
    crash(number + 1);
    // The removal of the old environment is interrupted.
    fs::write(retired.generation().directory().join("data.mdb"), b"cut").unwrap();
    crash(number + 2);
    let mut removed = retired.remove().unwrap();
    crash(number + 3);
    while removed.free(64 << 10).unwrap() != ReclaimStatus::Done {
        crash(number + 4);
    }
    assert!(steps > 10, "{steps} steps");
}

#[test]
fn an_abandoned_shrink_leaves_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(folder.path());
    fill(&backend);
    let mut shrink = Shrink::begin(&backend).unwrap();
    shrink.step(SLICE_BYTES).unwrap();
    assert!(Shrink::begin(&backend).is_err(), "one at a time");
    drop(shrink);
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    commit(&backend, vec![append(1_000, 10)]);
    run(Shrink::begin(&backend).unwrap(), &backend);
}

#[test]
fn a_received_database_makes_a_running_shrink_obsolete() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(folder.path());
    fill(&backend);
    let mut shrink = Shrink::begin(&backend).unwrap();
    shrink.step(SLICE_BYTES).unwrap();
    let file = folder.path().join("received.db");
    backend.generation().write_bolt(&file, false).unwrap();
    let prepared =
        backend.prepare(&crate::bolt::BoltFile::open(&crate::RealFileSystem, &file).unwrap(), &mut |_| {}).unwrap();
    backend.switch(prepared).unwrap().remove().unwrap();
    commit(&backend, vec![append(1_000, 10)]);
    assert!(shrink.is_source_replaced());
    while !shrink.step(SLICE_BYTES).unwrap() {}
    let expected = content(&backend);
    assert!(shrink.seal(LmdbOptions::default()).is_err());
    assert!(content(&backend) == expected);
    fs::remove_file(file).unwrap();
    assert!(content_after_crash(folder.path()) == expected);
}

#[test]
fn space_with_readers_is_not_freed() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(folder.path());
    fill(&backend);
    let mut shrink = Shrink::begin(&backend).unwrap();
    while !shrink.step(SLICE_BYTES).unwrap() {}
    let prepared = shrink.seal(LmdbOptions::default()).unwrap();
    let before = backend.generation();
    let mut removed = backend.switch(prepared).unwrap().remove().unwrap();
    assert_eq!(removed.free(u64::MAX).unwrap(), ReclaimStatus::HasReaders);
    let mut found = false;
    let read = before.read(&mut |transaction| {
        transaction.fetch(Bucket::Meta, b"consistent_index", &mut |_| found = true)?;
        Ok(())
    });
    read.unwrap();
    assert!(found);
    drop(before);
    assert_eq!(removed.free(4096).unwrap(), ReclaimStatus::More);
    assert_eq!(removed.free(u64::MAX).unwrap(), ReclaimStatus::Done);
}

#[test]
fn a_copy_ends_although_each_pause_brings_more_than_a_slice() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(folder.path());
    commit(&backend, (2..100).map(|main| append(main, SLICE_BYTES)).collect());
    let mut shrink = Shrink::begin(&backend).unwrap();
    let mut next = 100;
    while !shrink.step(SLICE_BYTES).unwrap() {
        if shrink.outruns_writes() {
            commit(&backend, (next..next + 5).map(|main| append(main, SLICE_BYTES)).collect());
            next += 5;
        }
        assert!(next <= 205, "writes have added more than the copy had to read");
    }
    assert!(next > 100);
}

#[test]
fn damage_in_the_copy_is_found_before_the_switch() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(folder.path());
    fill(&backend);
    let mut shrink = Shrink::begin(&backend).unwrap();
    while !shrink.step(SLICE_BYTES).unwrap() {}
    shrink.sync().unwrap();

    let next = std::cell::Cell::new(1_000);
    let keep_committing = |_| {
        commit(&backend, vec![append(next.replace(next.get() + 1), 10)]);
        ControlFlow::Continue(())
    };
    assert_eq!(shrink.verify(&keep_committing).unwrap(), Scrubbed::Intact);

    let path = shrink.mirror.target.path();
    let value = [800_i64 as u8; 1_000];
    let place = fs::read(&path).unwrap().windows(value.len()).position(|window| window == value).unwrap();
    fs::File::options().write(true).open(&path).unwrap().write_all_at(b"?", place as u64 + 500).unwrap();
    let error = shrink.verify(&|_| ControlFlow::Continue(())).unwrap_err();
    assert!(error.0.contains("revision 800_0 does not match its checksum"), "{error}");
    assert_eq!(backend.generation().damage(), None);
}

#[test]
fn a_copy_of_an_unconfirmed_database_is_unconfirmed() {
    let folder = tempfile::tempdir().unwrap();
    let backend = open(folder.path());
    fill(&backend);
    fs::write(backend.generation().directory().join(UNCONFIRMED_MARK), "").unwrap();
    run(Shrink::begin(&backend).unwrap(), &backend);
    assert!(backend.generation().is_in_doubt());
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "the old folder is gone with its mark");

    backend.generation().record_confirmed().unwrap();
    assert!(!backend.generation().is_in_doubt());
}
