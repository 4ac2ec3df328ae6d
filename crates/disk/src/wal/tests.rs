//! Tests the log against etcd's bytes, on a disk that loses unsynced data, and with damaged files.

#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use kvorum_api::{MemberId, Term};
use kvorum_base::ids::bytes_to_hex;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvorum_api::raftpb::{ConfState, Entry, EntryType};
use proptest::prelude::*;

use super::*;
use crate::file::SimulatedFileSystem;
use crate::{DiskError, File, FileSystem, OpenMode, RealFileSystem};

const METADATA: WalMetadata = WalMetadata { node_id: MemberId(0x1234_5678_9abc_def0), cluster_id: 77 };

/// The log of a member of etcd 3.7.1 that started, was elected, and stored `foo` = `bar`.
const ETCD_LOG: &str = include_str!("etcd_3_7_log.hex");

fn directory() -> PathBuf {
    PathBuf::from("/data/member/wal")
}

fn etcd_log() -> Vec<u8> {
    let digits: String = ETCD_LOG.split_whitespace().collect();
    digits
        .as_bytes()
        .chunks(2)
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap())
        .collect()
}

fn small_segments() -> WalOptions {
    WalOptions { segment_size_bytes: 4096, large_batch_bytes_min: 600, small_batches_min: 1, ..WalOptions::default() }
}

fn create(disk: &SimulatedFileSystem, options: WalOptions) -> Wal {
    Wal::create(Arc::new(disk.clone()), &directory(), METADATA, options).unwrap()
}

fn open(disk: &SimulatedFileSystem, options: WalOptions) -> Result<(Wal, Recovered), WalOpenError> {
    Wal::open(Arc::new(disk.clone()), &directory(), &WalSnapshot::default(), options)
}

fn entry(term: Term, index: LogIndex, data: &[u8]) -> LogEntry {
    LogEntry { kind: EntryType::EntryNormal, term, index, data: Bytes::copy_from_slice(data) }
}

fn contents(recovered: &Recovered) -> Vec<(u64, u64, Vec<u8>)> {
    recovered.entries.iter().map(|entry| (entry.term(), entry.index(), entry.data().to_vec())).collect()
}

fn names(disk: &SimulatedFileSystem) -> Vec<String> {
    disk.list(&directory()).unwrap()
}

fn conf_state() -> ConfState {
    ConfState { voters: vec![1], ..ConfState::default() }
}

#[test]
fn a_damaged_log_still_shows_what_was_committed_and_nothing_else() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, WalOptions::default());
    // The leader of term 3 replaces the second entry.
    for (term, index, commit) in [(2, 1, 1), (2, 2, 1), (3, 2, 2), (3, 3, 3), (3, 4, 3)] {
        let state = HardState { term: Term(term), vote: None, commit: LogIndex(commit) };
        wal.append(&[entry(Term(term), LogIndex(index), b"data")], Some(&state)).unwrap();
        wal.sync().unwrap();
    }
    let found = || last_committed(&disk, &directory()).map(|at| (at.term.0, at.index.0));
    assert_eq!(found(), Some((3, 3)));

    let length = read(&disk, wal.segment_path()).iter().rposition(|byte| *byte != 0).unwrap();
    let mut proven = Vec::new();
    for place in 0..length {
        let flip = || disk.tamper(wal.segment_path(), |bytes| bytes[place] ^= 1);
        flip();
        proven.push(found());
        flip();
    }
    assert_eq!(proven.last(), Some(&Some((3, 3))));
    proven.sort();
    proven.dedup();
    assert_eq!(proven, [None, Some((2, 1)), Some((3, 2)), Some((3, 3))]);
}

#[test]
fn records_match_etcds_bytes() {
    let golden = etcd_log();
    let disk = SimulatedFileSystem::new();
    install(&disk, &segment_name(0, LogIndex(0)), &golden);
    let (wal, recovered) = open(&disk, WalOptions::default()).unwrap();
    drop(wal);

    // etcd writes two more hard states before its second term; up to there both logs are identical.
    let vote = recovered.hard_state.vote;
    let other = SimulatedFileSystem::new();
    let mut wal =
        Wal::create(Arc::new(other.clone()), &directory(), recovered.metadata, WalOptions::default()).unwrap();
    let first = &recovered.entries[0];
    let conf_change = LogEntry::from_message(first.clone()).unwrap();
    wal.append(&[conf_change], Some(&HardState { term: Term(1), vote: None, commit: LogIndex(1) })).unwrap();
    wal.append(&[], Some(&HardState { term: Term(2), vote, commit: LogIndex(1) })).unwrap();
    wal.sync().unwrap();
    let written = read(&other, &directory().join(segment_name(0, LogIndex(0))));
    assert_eq!(&written[..0x110], &golden[..0x110]);

    // A normal entry has an explicit type of zero, which etcd 3.7 omits and every older etcd writes.
    wal.append(&[entry(Term(2), LogIndex(2), b""), entry(Term(2), LogIndex(3), b"data")], None).unwrap();
    let written = read(&other, &directory().join(segment_name(0, LogIndex(0))));
    let holds = |data: &[u8]| written.windows(data.len()).any(|window| window == data);
    assert!(holds(b"\x1a\x06\x08\0\x10\x02\x18\x02"), "without data the field is absent");
    assert!(holds(b"\x1a\x0c\x08\0\x10\x02\x18\x03\x22\x04data"));
}

/// Compares every kind of record in docs/formats.md with its bytes: crc, metadata, the empty first snapshot, an entry,
/// its state, a snapshot, and the state whose commit index covers that snapshot.
#[test]
fn records_match_the_documented_bytes() {
    let disk = SimulatedFileSystem::new();
    let metadata = WalMetadata { node_id: MemberId(1), cluster_id: 2 };
    let mut wal = Wal::create(Arc::new(disk.clone()), &directory(), metadata, WalOptions::default()).unwrap();
    wal.append(
        &[entry(Term(1), LogIndex(1), b"data")],
        Some(&HardState { term: Term(1), vote: Some(MemberId(1)), commit: LogIndex(0) }),
    )
    .unwrap();
    // A snapshot is valid only with a commit index that covers it, so a hard state follows.
    wal.save_snapshot(&WalSnapshot { index: LogIndex(1), term: Term(1), conf_state: Some(conf_state()) }).unwrap();
    let written = read(&disk, wal.segment_path());
    let documented = [
        "0400000000000084 0804100000000000",
        "0e00000000000082 080110a9f6f0ac0c1a04080110020000",
        "0e00000000000082 08051099cffffd0d1a04080010000000",
        "1600000000000082 080210d7abf1cd021a0c0800100118012204646174610000",
        "1000000000000000 080310bf93d2c3041a06080110011800",
        "1400000000000084 080510a8e4b7fa021a0a080110011a040801280000000000",
        "1000000000000000 0803108ecaaceb011a06080110011801",
    ];
    let documented: String = documented.concat().split_whitespace().collect();
    let digits: String = bytes_to_hex(&written[..wal.tail as usize]);
    assert_eq!(digits, documented);
}

#[test]
fn reads_a_log_written_by_etcd() {
    let disk = SimulatedFileSystem::new();
    let mut preallocated = etcd_log();
    preallocated.resize(200_000, 0);
    install(&disk, &segment_name(0, LogIndex(0)), &preallocated);
    let (mut wal, recovered) = open(&disk, WalOptions::default()).unwrap();
    let terms: Vec<_> = recovered.entries.iter().map(|entry| (entry.term(), entry.index())).collect();
    assert_eq!(terms, [(1, 1), (2, 2), (2, 3), (2, 4), (2, 5)]);
    assert_eq!(recovered.entries[0].r#type, Some(EntryType::EntryConfChange as i32));
    assert_eq!(recovered.entries[1].r#type, Some(EntryType::EntryNormal as i32));
    assert_eq!((recovered.hard_state.term, recovered.hard_state.commit), (Term(2), LogIndex(5)));
    assert_eq!(recovered.repair, None);
    assert_eq!(Some(recovered.metadata.node_id), recovered.hard_state.vote);

    wal.append(&[entry(Term(2), LogIndex(6), b"six")], None).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let (_, again) = open(&disk, WalOptions::default()).unwrap();
    assert_eq!(again.entries[..5], recovered.entries[..]);
    assert_eq!(again.entries[5].data(), b"six");
}

#[test]
fn appended_entries_are_recovered() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, WalOptions::default());
    let state = HardState { term: Term(3), vote: Some(MemberId(9)), commit: LogIndex(1) };
    let appended = wal
        .append(
            &[
                entry(Term(3), LogIndex(1), b""),
                entry(Term(3), LogIndex(2), b"two"),
                entry(Term(3), LogIndex(3), &[7; 5000]),
            ],
            Some(&state),
        )
        .unwrap();
    assert!(appended.must_sync);
    assert_eq!(wal.sync().unwrap().as_micros(), 100);
    assert_eq!(wal.sync().unwrap().as_micros(), 0, "nothing new to sync");
    // A replaced entry also removes the entries after it.
    wal.append(&[entry(Term(4), LogIndex(2), b"other")], None).unwrap();
    drop(wal);

    let (wal, recovered) = open(&disk, WalOptions::default()).unwrap();
    assert_eq!(contents(&recovered), [(3, 1, vec![]), (4, 2, b"other".to_vec())]);
    assert_eq!(recovered.hard_state, state);
    assert_eq!(recovered.metadata, METADATA);
    assert_eq!((wal.last_index(), wal.hard_state()), (LogIndex(2), state));
}

#[test]
fn a_segment_is_read_in_pieces_that_grow_only_for_a_longer_record() {
    let piece = segment_reader::PIECE_BYTES;
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, WalOptions::default());
    let sizes = [piece / 3, piece - 40, 1, 2 * piece, piece / 2, piece / 2, piece, 9, piece, piece];
    let written: Vec<_> = (1..).zip(sizes).map(|(index, size)| (1, index, vec![index as u8; size])).collect();
    for (_, index, data) in &written {
        wal.append(&[entry(Term(1), LogIndex(*index), data)], None).unwrap();
    }
    let path = wal.segment_path().to_owned();
    drop(wal);

    let (wal, recovered) = open(&disk, WalOptions::default()).unwrap();
    assert!(contents(&recovered) == written && recovered.repair.is_none());
    assert!(disk.longest_read() < 2 * piece + 100, "{}", disk.longest_read());
    drop(wal);

    // A length word that points beyond the end of the file must not size the buffer, nor pass for a torn tail.
    let first_entry = read(&disk, &path).windows(64).position(|bytes| bytes == [1; 64]).unwrap();
    let word = (0..first_entry - 8).step_by(8).rfind(|at| read(&disk, &path)[at + 3..at + 7] == [0; 4]).unwrap();
    disk.tamper(&path, |bytes| bytes[word + 5] = 1);
    assert!(matches!(open(&disk, WalOptions::default()), Err(WalOpenError::Corrupt { .. })));
}

#[test]
fn applied_entries_keep_only_the_data_of_membership_changes() {
    let disk = SimulatedFileSystem::new();
    let mut entries = [1, 2, 3, 4].map(|index| entry(Term(1), LogIndex(index), b"data"));
    entries[1].kind = EntryType::EntryConfChange;
    create(&disk, WalOptions::default()).append(&entries, None).unwrap();

    let from = WalSnapshot::default();
    let (_, recovered) = Wal::examine(Arc::new(disk), &directory(), &from, LogIndex(3), WalOptions::default()).unwrap();
    assert_eq!(contents(&recovered), [(1, 1, vec![]), (1, 2, b"data".into()), (1, 3, vec![]), (1, 4, b"data".into())]);
}

#[test]
fn only_what_raft_needs_must_be_synced() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, WalOptions::default());
    let mut must_sync = |entries: &[LogEntry], state: HardState| wal.append(entries, Some(&state)).unwrap().must_sync;
    let state = HardState { term: Term(1), vote: None, commit: LogIndex(0) };
    assert!(!must_sync(&[], HardState::default()), "an empty state is not written");
    assert!(must_sync(&[], state), "term");
    assert!(!must_sync(&[], state), "the same");
    assert!(!must_sync(&[], HardState { commit: LogIndex(1), ..state }), "commit");
    assert!(must_sync(&[], HardState { vote: Some(MemberId(1)), ..state }), "vote");
    assert!(must_sync(&[entry(Term(1), LogIndex(1), b"")], HardState { vote: Some(MemberId(1)), ..state }), "entries");
}

/// Even a busy log has some small batches. Space is zeroed ahead again only when it is no longer busy.
#[test]
fn no_space_is_zeroed_ahead_while_batches_are_large() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, WalOptions::default());
    let small = vec![1; 1000];
    let large = vec![2; 100_000];
    let mut index = 0;
    let mut append = |wal: &mut Wal, data: &[u8]| {
        index += 1;
        wal.append(&[entry(Term(1), LogIndex(index), data)], None).unwrap();
        wal.sync().unwrap();
        wal.statistics().zeroed_bytes
    };
    let idle = append(&mut wal, &small);
    assert!(idle > 0);
    for _ in 0..20 {
        for data in [&large, &small, &small] {
            assert_eq!(append(&mut wal, data), idle);
        }
    }
    let busy = (2..SMALL_BATCHES_MIN - 1).map(|_| append(&mut wal, &small)).max();
    assert_eq!(busy, Some(idle));
    assert!(append(&mut wal, &small) > idle);
    drop(wal);
    let (_, recovered) = open(&disk, WalOptions::default()).unwrap();
    assert_eq!(recovered.entries.len() as u64, index);
}

#[test]
fn full_segments_are_closed_and_purged() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, small_segments());
    let state = HardState { term: Term(1), vote: Some(MemberId(1)), commit: LogIndex(40) };
    for index in 1..=40 {
        let appended = wal.append(&[entry(Term(1), LogIndex(index), &[index as u8; 500])], Some(&state)).unwrap();
        assert_eq!(appended.must_sync, appended.sync_time.is_none(), "every sync is reported");
        assert_eq!(appended.must_sync, !names(&disk).last().unwrap().ends_with(&format!("{:016x}.wal", index + 1)));
        wal.sync().unwrap();
    }
    assert_eq!(names(&disk).len(), 6);
    assert_eq!(wal.statistics().cuts, 5);
    let first_index = parse_segment_name(&names(&disk)[3]).unwrap().1;

    assert_eq!(purge(&disk, &directory(), 2).unwrap(), Vec::<PathBuf>::new(), "all are in use");
    wal.save_snapshot(&WalSnapshot { index: first_index + 2, term: Term(1), conf_state: Some(conf_state()) }).unwrap();
    wal.release_to(first_index + 2);
    assert_eq!(purge(&disk, &directory(), 4).unwrap().len(), 2);
    assert_eq!(purge(&disk, &directory(), 1).unwrap().len(), 1, "segments from the snapshot on are in use");
    drop(wal);

    let from = WalSnapshot { index: first_index + 2, term: Term(1), conf_state: None };
    let disk: Arc<dyn FileSystem> = Arc::new(disk);
    let (_, recovered) = Wal::open(disk.clone(), &directory(), &from, small_segments()).unwrap();
    let indexes: Vec<_> = recovered.entries.iter().map(Entry::index).collect();
    assert_eq!(indexes, (first_index.0 + 3..=40).collect::<Vec<_>>());
    assert_eq!(recovered.hard_state, state);

    let known = valid_snapshot_entries(&*disk, &directory()).unwrap();
    let with_leave = ConfState { auto_leave: Some(false), ..conf_state() };
    assert_eq!(known, [WalSnapshot { conf_state: Some(with_leave), ..from.clone() }]);

    let wrong_term = WalSnapshot { term: Term(2), ..from };
    let error = Wal::open(disk.clone(), &directory(), &wrong_term, small_segments()).err().unwrap();
    assert!(matches!(error, WalOpenError::SnapshotMismatch { recorded_term: Term(1), .. }), "{error}");
    let error = Wal::open(disk, &directory(), &WalSnapshot::default(), small_segments()).err().unwrap();
    assert!(matches!(error, WalOpenError::NoSegmentFor { index: LogIndex(0), .. }), "{error}");
}

#[test]
fn older_entries_are_read_while_the_log_is_written() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, small_segments());
    for index in 1..=200 {
        wal.append(&[entry(Term(1), LogIndex(index), &[7; 100])], None).expect("room");
    }
    wal.append(&[entry(Term(2), LogIndex(150), &[8; 100])], None).expect("room");
    wal.sync().expect("a working disk");
    let read = |low, high, bytes| {
        let entries = read_entries(&disk, &directory(), low, high, bytes).expect("readable");
        entries.iter().map(|entry| (entry.index(), entry.term())).collect::<Vec<_>>()
    };
    assert_eq!(read(LogIndex(40), LogIndex(43), usize::MAX), [(40, 1), (41, 1), (42, 1)]);
    assert_eq!(read(LogIndex(40), LogIndex(100), 250).len(), 3, "the entry that reaches the limit is still returned");
    assert_eq!(
        read(LogIndex(148), LogIndex(200), usize::MAX),
        [(148, 1), (149, 1), (150, 2)],
        "overwritten entries are not returned"
    );
    assert!(names(&disk).len() > 2, "there are several segments");
    wal.save_snapshot(&WalSnapshot { index: LogIndex(149), term: Term(1), conf_state: Some(conf_state()) })
        .expect("a working disk");
    wal.release_to(LogIndex(149));
    purge(&disk, &directory(), 1).expect("a working disk");
    let first = first_index(&disk, &directory()).expect("segments");
    assert!(first > LogIndex(40));
    assert!(read(LogIndex(40), LogIndex(43), usize::MAX).is_empty());
    assert_eq!(read(LogIndex(149), LogIndex(300), usize::MAX), [(149, 1), (150, 2)]);
}

#[test]
fn a_snapshot_beyond_the_commit_index_is_not_valid() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, WalOptions::default());
    // There is no hard state whose commit index could be updated.
    wal.save_snapshot(&WalSnapshot { index: LogIndex(5), term: Term(1), conf_state: Some(conf_state()) }).unwrap();
    let known = valid_snapshot_entries(&disk, &directory()).unwrap();
    assert_eq!(known, [WalSnapshot::default()]);
}

#[test]
fn saving_a_snapshot_also_records_a_commit_index_that_covers_it() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, small_segments());
    let mut index = 0;
    // The recorded commit index lags behind, as when it is only written with later entries.
    while names(&disk).len() < 4 {
        index += 1;
        let state = HardState { term: Term(1), vote: Some(MemberId(1)), commit: LogIndex(1) };
        wal.append(&[entry(Term(1), LogIndex(index), &[1; 500])], (index == 1).then_some(&state)).unwrap();
        wal.sync().unwrap();
    }
    let snapshot = WalSnapshot { index: LogIndex(index), term: Term(1), conf_state: Some(conf_state()) };
    wal.save_snapshot(&snapshot).unwrap();
    wal.release_to(LogIndex(index));
    purge(&disk, &directory(), 1).unwrap();
    drop(wal);
    let disk = disk.crash(1);
    let known = valid_snapshot_entries(&disk, &directory()).unwrap();
    assert_eq!(known.last().map(|known| (known.index.0, known.term.0)), Some((index, 1)));
    let (_, recovered) = Wal::open(Arc::new(disk), &directory(), &snapshot, small_segments()).unwrap();
    assert_eq!(recovered.hard_state, HardState { term: Term(1), vote: Some(MemberId(1)), commit: LogIndex(index) });
}

#[test]
fn a_gap_between_segments_is_refused() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, small_segments());
    for index in 1..=20 {
        wal.append(&[entry(Term(1), LogIndex(index), &[1; 1000])], None).unwrap();
    }
    drop(wal);
    let name = names(&disk)[1].clone();
    disk.remove_file(&directory().join(name)).unwrap();
    assert!(matches!(open(&disk, small_segments()), Err(WalOpenError::MissingSegment { .. })));
}

#[test]
fn a_log_can_move_to_another_thread() {
    fn is_send<T: Send>() {}
    is_send::<Wal>();
}

#[test]
fn one_writer_at_a_time() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("member/wal");
    let disk: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
    let wal = Wal::create(disk.clone(), &path, METADATA, WalOptions::default()).unwrap();
    let open = || Wal::open(disk.clone(), &path, &WalSnapshot::default(), WalOptions::default());
    assert!(matches!(open(), Err(WalOpenError::Locked { .. })));
    assert!(matches!(
        Wal::create(disk.clone(), &path, METADATA, WalOptions::default()),
        Err(WalOpenError::Exists { .. })
    ));
    drop(wal);
    open().unwrap();
}

#[test]
fn the_log_works_on_the_real_file_system() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("member/wal");
    let disk: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
    let mut wal = Wal::create(disk.clone(), &path, METADATA, small_segments()).unwrap();
    for index in 1..=30 {
        wal.append(
            &[entry(Term(1), LogIndex(index), &[index as u8; 700])],
            Some(&HardState { term: Term(1), vote: Some(MemberId(1)), commit: LogIndex(index) }),
        )
        .unwrap();
        wal.sync().unwrap();
    }
    drop(wal);
    let (_, recovered) = Wal::open(disk, &path, &WalSnapshot::default(), small_segments()).unwrap();
    assert_eq!(recovered.entries.len(), 30);
    assert_eq!(recovered.hard_state.commit, LogIndex(30));
}

#[test]
fn a_failed_sync_is_final_and_names_the_file() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, WalOptions::default());
    wal.append(&[entry(Term(1), LogIndex(1), b"one")], None).unwrap();
    disk.fail_call(0, ErrorKind::Other);
    let error = wal.sync().unwrap_err().to_string();
    assert_eq!(
        error,
        format!("cannot sync {}: simulated failure", directory().join(segment_name(0, LogIndex(0))).display())
    );
    assert_eq!(wal.sync().unwrap_err().to_string(), error);
    assert_eq!(wal.append(&[entry(Term(1), LogIndex(2), b"two")], None).unwrap_err().to_string(), error);
    let snapshot = WalSnapshot { index: LogIndex(1), term: Term(1), conf_state: Some(conf_state()) };
    assert_eq!(wal.save_snapshot(&snapshot).unwrap_err().to_string(), error);
}

#[test]
fn a_log_on_a_full_disk_works_again_after_reopening_with_free_space() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, WalOptions::default());
    disk.limit_capacity(Some(150_000));
    let mut synced = 0;
    let error = loop {
        match wal.append(&[entry(Term(1), LogIndex(synced + 1), &[5; 3000])], None) {
            Ok(_) => wal.sync().unwrap(),
            Err(error) => break error,
        };
        synced += 1;
    };
    assert!(error.is_full(), "{error}");
    assert!(
        wal.append(&[], Some(&HardState { term: Term(1), vote: Some(MemberId(1)), commit: LogIndex(1) }))
            .unwrap_err()
            .is_full()
    );
    drop(wal);
    disk.limit_capacity(None);
    let (mut wal, recovered) = open(&disk, WalOptions::default()).unwrap();
    assert_eq!(recovered.entries.len() as u64, synced);
    wal.append(&[entry(Term(1), LogIndex(synced + 1), b"room again")], None).unwrap();
    wal.sync().unwrap();
}

/// A killed process leaves records and file names that exist only in the page cache. The next process reads them and
/// acts on them, so they must survive a crash of the machine.
#[test]
fn records_read_at_open_survive_a_crash() {
    for failing_call in 0.. {
        let disk = SimulatedFileSystem::new();
        let mut wal = create(&disk, small_segments());
        let calls_before = disk.calls();
        disk.fail_call(failing_call, ErrorKind::Other);
        let data = [7; 1000];
        for index in 1..=6 {
            if wal.append(&[entry(Term(1), LogIndex(index), &data)], None).is_err() {
                break;
            }
        }
        drop(wal);
        if disk.calls() <= calls_before + failing_call {
            assert!(failing_call > 10, "a segment was cut");
            return;
        }
        let (wal, read) = open(&disk, small_segments()).unwrap();
        drop(wal);
        for seed in 0..5 {
            let after = disk.crash(seed);
            let (_wal, recovered) = open(&after, small_segments()).unwrap();
            assert_eq!(contents(&recovered).len(), contents(&read).len(), "call {failing_call}, seed {seed}");
        }
    }
}

#[test]
fn a_torn_tail_is_truncated_and_a_copy_is_kept() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, WalOptions::default());
    wal.append(&[entry(Term(1), LogIndex(1), &[1; 300])], None).unwrap();
    let torn_at = read(&disk, wal.segment_path()).iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let torn_at = torn_at.next_multiple_of(8) as u64;
    wal.append(&[entry(Term(1), LogIndex(2), &[2; 3000])], None).unwrap();
    let path = wal.segment_path().to_owned();
    drop(wal);
    disk.tamper(&path, |bytes| bytes[1024..1536].fill(0));
    let found = read(&disk, &path);

    let (mut wal, recovered) = open(&disk, WalOptions::default()).unwrap();
    assert_eq!(contents(&recovered), [(1, 1, vec![1; 300])]);
    let repair = recovered.repair.unwrap();
    assert_eq!((repair.path, repair.offset), (path, torn_at));
    assert_eq!(read(&disk, &repair.broken_copy), found);
    wal.append(&[entry(Term(1), LogIndex(2), b"again")], None).unwrap();
    drop(wal);
    let (_, recovered) = open(&disk, WalOptions::default()).unwrap();
    assert_eq!(recovered.entries[1].data(), b"again");
    assert_eq!(recovered.repair, None);
}

/// The first sector of a torn batch may be missing while later ones were written. None of the batch may reappear.
#[test]
fn leftovers_after_the_end_are_truncated() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, WalOptions::default());
    wal.append(&[entry(Term(1), LogIndex(1), b"one")], None).unwrap();
    let path = wal.segment_path().to_owned();
    let end = wal.tail;
    drop(wal);
    disk.tamper(&path, |bytes| {
        bytes.resize(300_000, 0);
        bytes[299_000..].fill(7);
    });
    let found = read(&disk, &path);
    let (_, recovered) = open(&disk, WalOptions::default()).unwrap();
    assert_eq!(contents(&recovered), [(1, 1, b"one".to_vec())]);
    assert_eq!(read(&disk, &recovered.repair.unwrap().broken_copy), found);
    assert_eq!(read(&disk, &path).len() as u64, end);
}

#[test]
fn examining_a_log_with_lost_sectors_changes_nothing_and_finds_the_commits_behind_them() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, WalOptions::default());
    for index in 1..=100 {
        let state = HardState { term: Term(1), vote: None, commit: LogIndex(index - 1) };
        wal.append(&[entry(Term(1), LogIndex(index), &[7; 100])], Some(&state)).unwrap();
    }
    let path = wal.segment_path().to_owned();
    drop(wal);
    disk.tamper(&path, |bytes| {
        bytes[2048..2560].fill(0);
        bytes[8192..8704].fill(0);
    });

    let found = read(&disk, &path);
    let directory = path.parent().unwrap();
    let examined =
        Wal::examine(Arc::new(disk.clone()), directory, &WalSnapshot::default(), LogIndex(0), WalOptions::default());
    let (_, recovered) = examined.unwrap();
    assert!(recovered.entries.len() < 20, "{}", recovered.entries.len());
    assert_eq!(recovered.commit_after_end, LogIndex(99));
    assert_eq!(read(&disk, &path), found);
}

/// A follower's commit indexes prove nothing: it may learn of a commit before it has synced the entry.
#[test]
fn only_a_later_sync_tells_a_lost_sector_from_a_torn_write() {
    for (syncs_each, unsafe_no_fsync, synced) in [(true, false, 19), (false, false, 0), (true, true, 0)] {
        let disk = SimulatedFileSystem::new();
        let mut wal = create(&disk, WalOptions { unsafe_no_fsync, ..WalOptions::default() });
        for index in 1..=20 {
            let state = HardState { term: Term(1), vote: None, commit: LogIndex(index) };
            wal.append(&[entry(Term(1), LogIndex(index), &[7; 100])], Some(&state)).unwrap();
            wal.append(&[], Some(&state)).unwrap();
            if syncs_each {
                wal.sync().unwrap();
            }
        }
        let path = wal.segment_path().to_owned();
        drop(wal);
        disk.tamper(&path, |bytes| bytes[1024..1536].fill(0));

        let (_, recovered) = open(&disk, WalOptions::default()).unwrap();
        assert!(recovered.entries.len() < 10, "{}", recovered.entries.len());
        assert_eq!(recovered.synced_index(false), LogIndex(synced), "{syncs_each} {unsafe_no_fsync}");
    }
}

#[test]
fn a_sync_mark_directly_after_the_lost_sectors_counts() {
    let state = HardState { term: Term(1), vote: None, commit: LogIndex(0) };
    // One of these sizes makes the mark begin a sector.
    for value_bytes in 1_500..2_100 {
        let disk = SimulatedFileSystem::new();
        let mut wal = create(&disk, WalOptions::default());
        wal.append(&[entry(Term(1), LogIndex(1), &vec![7; value_bytes])], Some(&state)).unwrap();
        wal.sync().unwrap();
        let path = wal.segment_path().to_owned();
        let used_bytes = read(&disk, &path).iter().rposition(|byte| *byte != 0).unwrap() + 1;
        let lost_until = used_bytes.next_multiple_of(8) / 512 * 512;
        wal.append(&[entry(Term(1), LogIndex(2), b"later")], None).unwrap();
        drop(wal);
        disk.tamper(&path, |bytes| bytes[512..lost_until].fill(0));

        let (_, recovered) = open(&disk, WalOptions::default()).unwrap();
        assert_eq!(recovered.synced_index(false), LogIndex(1), "{value_bytes}");
    }
}

#[test]
fn a_log_inside_a_torn_value_proves_nothing() {
    let state = |index| HardState { term: Term(1), vote: None, commit: LogIndex(index) };
    let other_disk = SimulatedFileSystem::new();
    let mut other = create(&other_disk, WalOptions::default());
    for index in 1..=40 {
        other.append(&[entry(Term(1), LogIndex(index), &[7; 100])], Some(&state(index))).unwrap();
        other.sync().unwrap();
    }
    let other_log = read(&other_disk, other.segment_path());

    // Records are aligned to 8 bytes, which one of these shifts achieves.
    for shift in 0..8 {
        let disk = SimulatedFileSystem::new();
        let mut wal = create(&disk, WalOptions::default());
        let value = [&vec![7; shift], &other_log[..4_096]].concat();
        wal.append(&[entry(Term(1), LogIndex(1), &value)], Some(&state(0))).unwrap();
        let path = wal.segment_path().to_owned();
        drop(wal);
        disk.tamper(&path, |bytes| bytes[512..1_024].fill(0));

        let (_, recovered) = open(&disk, WalOptions::default()).unwrap();
        assert_eq!(recovered.synced_index(true), LogIndex(0), "{shift}");
    }
}

#[test]
fn a_damaged_length_word_does_not_hide_later_records() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, WalOptions::default());
    let offset = wal.tail;
    wal.append(
        &[
            entry(Term(1), LogIndex(1), b"one"),
            entry(Term(1), LogIndex(2), b"two"),
            entry(Term(1), LogIndex(3), b"three"),
        ],
        None,
    )
    .unwrap();
    let path = wal.segment_path().to_owned();
    drop(wal);
    // etcd treats a length beyond the end of the file as a torn tail, and would lose all three entries.
    disk.tamper(&path, |bytes| bytes[offset as usize + 5] ^= 0x40);
    let error = open(&disk, WalOptions::default()).err().unwrap();
    assert_eq!(
        error.to_string(),
        format!("wal: the length word is damaged in file '{}' at position: {offset}", path.display())
    );
}

/// etcd trusted a length beyond the end of the file: it allocated that much memory, or panicked. Here it is a torn tail
/// or an error, and nothing is allocated for it.
#[test]
fn cve_2020_15106_cve_2020_15112_lengths_beyond_the_file() {
    for length in [0xff, 1 << 20, 1 << 31, 1 << 40, (1 << 55) - 1, 1 << 55, 1 << 63, u64::MAX, u64::MAX >> 8] {
        for has_more in [true, false] {
            let disk = SimulatedFileSystem::new();
            let mut wal = create(&disk, WalOptions::default());
            wal.append(&[entry(Term(1), LogIndex(1), b"one")], None).unwrap();
            let offset = wal.tail as usize;
            if has_more {
                wal.append(&[entry(Term(1), LogIndex(2), b"two"), entry(Term(1), LogIndex(3), b"three")], None)
                    .unwrap();
            }
            let path = wal.segment_path().to_owned();
            drop(wal);
            disk.tamper(&path, |bytes| bytes[offset..offset + 8].copy_from_slice(&u64::to_le_bytes(length)));
            match open(&disk, WalOptions::default()) {
                Ok((_, recovered)) => assert_eq!(contents(&recovered), [(1, 1, b"one".to_vec())], "length {length:x}"),
                Err(error) => assert!(error.to_string().contains(&path.display().to_string()), "{length:x}: {error}"),
            }
        }
    }
}

/// Flips every bit of a small log in turn: either the log is rejected, or all its contents are intact.
#[test]
fn no_flipped_bit_goes_unnoticed() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, small_segments());
    let state = HardState { term: Term(1), vote: Some(MemberId(0x1234_5678_9abc_def0)), commit: LogIndex(2) };
    let change =
        LogEntry { kind: EntryType::EntryConfChange, term: Term(1), index: LogIndex(1), data: "conf change".into() };
    wal.append(&[change, entry(Term(1), LogIndex(2), b"")], Some(&state)).unwrap();
    wal.append(&[entry(Term(1), LogIndex(3), &[3; 4200])], None).unwrap();
    wal.append(
        &[entry(Term(2), LogIndex(4), b"four"), entry(Term(2), LogIndex(5), &[5; 700])],
        Some(&HardState { term: Term(2), ..state }),
    )
    .unwrap();
    wal.save_snapshot(&WalSnapshot { index: LogIndex(4), term: Term(2), conf_state: Some(conf_state()) }).unwrap();
    wal.append(&[entry(Term(2), LogIndex(6), b"")], Some(&HardState { term: Term(2), commit: LogIndex(5), ..state }))
        .unwrap();
    wal.sync().unwrap();
    let end = wal.tail;
    drop(wal);
    let (wal, intact) = open(&disk, small_segments()).unwrap();
    drop(wal);

    let segments = names(&disk);
    assert_eq!(segments.len(), 2);
    let mut refused = 0;
    for (name, length) in [(&segments[0], None), (&segments[1], Some(end as usize + 600))] {
        let path = directory().join(name);
        let original = read(&disk, &path);
        for position in 0..length.unwrap_or(original.len()) * 8 {
            disk.tamper(&path, |bytes| {
                *bytes = original.clone();
                bytes[position / 8] ^= 1 << (position % 8);
            });
            match open(&disk, small_segments()) {
                Err(_) => refused += 1,
                Ok((_, found)) => {
                    assert_eq!(contents(&found), contents(&intact), "bit {position} of {name}");
                    assert_eq!(found.hard_state, intact.hard_state, "bit {position} of {name}");
                    assert_eq!(found.metadata, intact.metadata, "bit {position} of {name}");
                    assert!(length.is_some() && position as u64 / 8 >= end, "bit {position} of {name} does not matter");
                }
            }
        }
        disk.tamper(&path, |bytes| *bytes = original);
    }
    assert!(refused > 40_000);
}

/// A record in the model of the log.
#[derive(Clone, Debug)]
enum Written {
    Entry(u64, u64, Vec<u8>),
    State(HardState),
}

/// The state that recovery should return after some number of records.
#[derive(Clone, Debug, Default, PartialEq)]
struct Expected {
    entries: Vec<(u64, u64, Vec<u8>)>,
    hard_state: HardState,
}

impl Expected {
    fn add(&mut self, written: &Written) {
        match written {
            Written::Entry(term, index, data) => {
                self.entries.truncate(*index as usize - 1);
                self.entries.push((*term, *index, data.clone()));
            }
            Written::State(state) => self.hard_state = *state,
        }
    }
}

/// A batch: how many entries it replaces, the sizes of the new ones, whether it contains a hard state, and whether it
/// is synced.
#[derive(Clone, Debug)]
struct Batch {
    replaced: u64,
    sizes: Vec<usize>,
    with_state: bool,
    is_synced: bool,
}

fn batch() -> impl Strategy<Value = Batch> {
    let size = prop_oneof![0..40usize, 300..1500usize, Just(0), 2000..6000usize];
    (0..3u64, prop::collection::vec(size, 0..5), any::<bool>(), any::<bool>())
        .prop_map(|(replaced, sizes, with_state, is_synced)| Batch { replaced, sizes, with_state, is_synced })
}

/// Records everything that was appended, to check what is recovered.
#[derive(Default)]
struct Model {
    written: Vec<Written>,
    /// Number of records in `written` that are durable.
    synced: usize,
    last_index: LogIndex,
    term: Term,
}

impl Model {
    /// Appends batches until the disk fails.
    fn drive(&mut self, wal: &mut Wal, batches: &[Batch]) -> Result<(), DiskError> {
        for batch in batches {
            let step_back = batch.replaced.min(self.last_index.0);
            self.term.0 += u64::from(step_back > 0 || self.term == Term(0));
            self.last_index.0 -= step_back;
            let payloads: Vec<Vec<u8>> = batch
                .sizes
                .iter()
                .enumerate()
                .map(|(position, size)| vec![(self.written.len() + position) as u8; *size])
                .collect();
            let mut entries = Vec::new();
            for data in &payloads {
                self.last_index += 1;
                entries.push(entry(self.term, self.last_index, data));
                self.written.push(Written::Entry(self.term.0, self.last_index.0, data.clone()));
            }
            let state = HardState { term: self.term, vote: Some(MemberId(1)), commit: self.last_index };
            if batch.with_state {
                self.written.push(Written::State(state));
            }
            let appended = wal.append(&entries, batch.with_state.then_some(&state))?;
            if batch.is_synced {
                wal.sync()?;
                self.synced = self.written.len();
            } else if !entries.is_empty() && !appended.must_sync {
                self.synced = self.written.len();
            }
            if step_back > 0 && entries.is_empty() {
                self.last_index += step_back;
            }
        }
        Ok(())
    }

    /// The recovered state must equal some prefix of the written records that includes all synced ones. Returns the
    /// prefix's length.
    fn check(&self, recovered: &Recovered) -> Result<usize, String> {
        let found = Expected { entries: contents(recovered), hard_state: recovered.hard_state };
        let mut expected = Expected::default();
        let mut best = None;
        for count in 0..=self.written.len() {
            if count > 0 {
                expected.add(&self.written[count - 1]);
            }
            if count >= self.synced && expected == found {
                best = Some(count);
            }
        }
        best.ok_or_else(|| format!("matches no prefix of at least {} of {} records", self.synced, self.written.len()))
    }
}

/// Appends batches on a disk that loses power at call `dies_at`, and checks what is recovered. Returns false if all
/// batches were written before that.
fn crash_once(batches: &[Batch], later: &[Batch], dies_at: u64, seed: u64) -> Result<bool, TestCaseError> {
    let disk = SimulatedFileSystem::new();
    disk.power_off_at(dies_at);
    let mut model = Model::default();
    let created = Wal::create(Arc::new(disk.clone()), &directory(), METADATA, small_segments());
    let was_created = created.is_ok();
    let died = match created {
        Ok(mut wal) => model.drive(&mut wal, batches).is_err(),
        Err(_) => true,
    };

    let disk = disk.crash(seed);
    if !Wal::exists(&disk, &directory()).unwrap() {
        prop_assert!(!was_created, "a created log is there");
        create(&disk, small_segments());
        return Ok(died);
    }
    let (mut wal, recovered) =
        open(&disk, small_segments()).map_err(|error| TestCaseError::fail(format!("call {dies_at}: {error}")))?;
    let count = model.check(&recovered).map_err(|reason| TestCaseError::fail(format!("call {dies_at}: {reason}")))?;
    prop_assert_eq!(recovered.synced_after_end, LogIndex(0), "a torn write passes for a lost block");

    // The recovered log is written further, and crashes again.
    let mut model = Model { written: model.written[..count].to_vec(), synced: count, ..Model::default() };
    model.last_index = recovered.entries.last().map_or(LogIndex(0), |entry| LogIndex(entry.index()));
    model.term = Term(recovered.entries.last().map_or(0, Entry::term).max(recovered.hard_state.term.0) + 1);
    model.drive(&mut wal, later).unwrap();
    drop(wal);
    let disk = disk.crash(seed ^ 1);
    let (_, recovered) = open(&disk, small_segments())
        .map_err(|error| TestCaseError::fail(format!("second, call {dies_at}: {error}")))?;
    model.check(&recovered).map_err(|reason| TestCaseError::fail(format!("second, call {dies_at}: {reason}")))?;
    Ok(died)
}

/// Each disk call in turn fails once. The log is then reopened, both without and after a crash.
#[test]
fn any_failing_call_is_final_and_loses_nothing_synced() {
    let batch = |sizes: &[usize], is_synced| Batch { replaced: 1, sizes: sizes.to_vec(), with_state: true, is_synced };
    let batches = [
        batch(&[10, 3000], true),
        batch(&[700], false),
        batch(&[2000, 0], true),
        batch(&[], false),
        batch(&[4000], true),
    ];
    for kind in [ErrorKind::StorageFull, ErrorKind::Other] {
        for call in 0.. {
            let disk = SimulatedFileSystem::new();
            let mut wal = create(&disk, small_segments());
            disk.fail_call(call, kind);
            let mut model = Model::default();
            if model.drive(&mut wal, &batches).is_ok() {
                assert!(call > 20, "all calls were tried");
                break;
            }
            assert!(wal.append(&[entry(Term(9), LogIndex(9), b"later")], None).is_err());
            drop(wal);
            let crashed = disk.crash(call);
            for disk in [disk, crashed] {
                let (_, recovered) = open(&disk, small_segments()).unwrap();
                model.check(&recovered).unwrap();
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    #[test]
    fn synced_records_survive_a_crash_at_any_disk_call(
        batches in prop::collection::vec(batch(), 1..12),
        later in prop::collection::vec(batch(), 0..4),
        seed in any::<u64>(),
    ) {
        let mut dies_at = 0;
        while crash_once(&batches, &later, dies_at, seed.wrapping_add(dies_at * 977))? {
            dies_at += 1;
        }
    }

    #[test]
    fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..2000), keep in 0..400usize) {
        let disk = SimulatedFileSystem::new();
        let mut content = etcd_log();
        content.truncate(keep);
        content.extend(bytes);
        install(&disk, &segment_name(0, LogIndex(0)), &content);
        let _ = open(&disk, WalOptions::default());
    }
}

fn install(disk: &SimulatedFileSystem, name: &str, content: &[u8]) {
    disk.create_directories(&directory()).unwrap();
    let file = disk.open(&directory().join(name), OpenMode::CreateEmpty).unwrap();
    file.write_at(0, content).unwrap();
}

fn read(disk: &SimulatedFileSystem, path: &Path) -> Vec<u8> {
    let file: Box<dyn File> = disk.open(path, OpenMode::Read).unwrap();
    crate::file::read_whole(&*file).unwrap()
}

#[test]
fn a_new_log_removes_nothing_in_or_beside_its_folder() {
    let disk = tempfile::tempdir().unwrap();
    let kept = ["wal/lost+found", "wal/notes", "wal.tmp/old"].map(|name| disk.path().join(name));
    kept.iter().for_each(|path| std::fs::create_dir_all(path).unwrap());
    let directory = disk.path().join("wal");
    drop(Wal::create(Arc::new(RealFileSystem), &directory, METADATA, WalOptions::default()).unwrap());
    assert!(kept.iter().all(|path| path.exists()));
    assert_eq!(valid_snapshot_entries(&RealFileSystem, &directory).unwrap(), [WalSnapshot::default()]);
}

/// The new versions of the entries 20 to 200 are several segments after the old ones, and one is longer than a piece.
#[test]
fn a_member_that_catches_up_gets_the_entries_that_overwrote_others() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, small_segments());
    let term_of = |index| Term(if index < LogIndex(20) { 1 } else { 2 });
    let content = |index| vec![index as u8; if index == 30 { 3 << 20 } else { 100 }];
    for index in 1..=200 {
        wal.append(&[entry(Term(1), LogIndex(index), &content(index))], None).expect("room");
    }
    for index in 20..=210 {
        wal.append(&[entry(Term(2), LogIndex(index), &content(index))], None).expect("room");
    }
    let mut reader = EntryReader::default();
    let mut read = Vec::new();
    while read.len() < 205 {
        let entries = reader
            .read(&disk, &directory(), LogIndex(read.len() as u64 + 1)..LogIndex(206), 500, term_of)
            .expect("readable");
        assert!((1..=4).contains(&entries.len()), "{} after {}", entries.len(), read.len());
        read.extend(entries);
    }
    assert!(read.into_iter().eq((1..206).map(|index| entry(
        term_of(LogIndex(index)),
        LogIndex(index),
        &content(index)
    ))));
    assert_eq!(reader.read(&disk, &directory(), LogIndex(211)..LogIndex(300), 500, term_of).expect("readable"), []);
}

#[test]
fn a_read_for_a_member_that_catches_up_reports_a_damaged_entry() {
    let disk = SimulatedFileSystem::new();
    let mut wal = create(&disk, small_segments());
    for index in 1..=200 {
        wal.append(&[entry(Term(1), LogIndex(index), &[index as u8; 100])], None).expect("room");
    }
    let file =
        disk.open(&directory().join(segment_name(0, LogIndex(0))), crate::OpenMode::ReadWrite).expect("it exists");
    let mut bytes = vec![0; 1_000];
    file.read_at(0, &mut bytes).expect("readable");
    let offset = bytes.windows(100).position(|window| window == [2; 100]).expect("the second entry");
    file.write_at(offset as u64, &[3]).expect("writable");

    let read = EntryReader::default().read(&disk, &directory(), LogIndex(2)..LogIndex(9), 500, |_| Term(1));
    assert!(matches!(read, Err(WalOpenError::Corrupt { .. })), "{read:?}");
}
