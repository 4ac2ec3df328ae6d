//! `.snap` files. The first byte says what the rest of the input is: 0, the bytes of a file; 1, its inner message,
//! which gets its checksum here; 2, parts of a snapshot, which is saved, loaded and damaged in one place.
//!
//! An unreadable file is set aside unchanged, never modified or removed. A loaded snapshot is valid by its checksum,
//! and is the same after it is saved and loaded again.

use std::path::Path;
use std::sync::Arc;

use kvorum_api::raftpb::ConfState;
use kvorum_api::snappb;
use kvorum_api::{LogIndex, Term};
use kvorum_disk::{FileSystem, OpenMode, SnapDirectory, SnapshotFile, WalSnapshot};
use prost::Message;

use crate::input::Input;
use crate::memory_file::MemoryFile;

const FOLDER: &str = "/snap";
const NAME: &str = "0000000000000002-0000000000000005.snap";

pub fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    match input.byte() % 3 {
        0 => drop(load(input.rest())),
        1 => {
            let inner = input.rest().to_vec();
            let crc = Some(crc32c::crc32c(&inner));
            drop(load(&snappb::Snapshot { crc, data: Some(inner.into()) }.encode_to_vec()));
        }
        _ => saved(&mut input),
    }
}

/// Loads a file with these bytes, for any position that it contains.
fn load(bytes: &[u8]) -> Option<SnapshotFile> {
    let disk = MemoryFile::default();
    let path = Path::new(FOLDER).join(NAME);
    let file = disk.open(&path, OpenMode::CreateEmpty).expect("the memory disk never fails");
    file.write_at(0, bytes).expect("the memory disk never fails");
    let folder = SnapDirectory::open(Arc::new(disk.clone()), Path::new(FOLDER)).expect("the memory disk never fails");
    // The log's known positions are taken from the file itself. They are read first, because loading sets a broken file
    // aside.
    let position = position_of(bytes);
    let known = WalSnapshot { index: LogIndex(position.0), term: Term(position.1), conf_state: None };
    let loaded = folder.load_newest(&[known]).expect("the memory disk never fails");
    match (&loaded.snapshot, &loaded.broken[..]) {
        (Some(snapshot), []) => {
            assert!(disk.contents(&path) == bytes, "reading changes nothing");
            assert_eq!((snapshot.index.0, snapshot.term.0), position);
            check_saved_again(snapshot);
        }
        (None, [(aside, _)]) => {
            assert!(disk.contents(aside) == bytes, "a file set aside is unchanged");
            assert!(!disk.exists(&path).expect("the memory disk never fails"));
        }
        other => panic!("neither loaded nor set aside: {other:?}"),
    }
    loaded.snapshot
}

/// The snapshot's position in the file, decoded by prost alone.
fn position_of(bytes: &[u8]) -> (u64, u64) {
    let outer = snappb::Snapshot::decode(bytes).unwrap_or_default();
    let inner = kvorum_api::raftpb::Snapshot::decode(outer.data()).unwrap_or_default();
    let metadata = inner.metadata.unwrap_or_default();
    (metadata.index(), metadata.term())
}

fn check_saved_again(snapshot: &SnapshotFile) {
    let disk = MemoryFile::default();
    let folder = SnapDirectory::open(Arc::new(disk.clone()), Path::new(FOLDER)).expect("the memory disk never fails");
    let Ok(path) = folder.save(snapshot) else {
        assert_eq!(snapshot.index, LogIndex(0), "only the empty snapshot has no file");
        return;
    };
    let known = WalSnapshot { index: snapshot.index, term: snapshot.term, conf_state: None };
    let mut again = folder
        .load_newest(&[known])
        .expect("the memory disk never fails")
        .snapshot
        .expect("the snapshot was just saved");
    let mut expected = snapshot.clone();
    expected.conf_state.auto_leave.get_or_insert(false);
    again.conf_state.auto_leave.get_or_insert(false);
    assert_eq!(again, expected);
    assert!(disk.length(&path) > 0);
}

fn saved(input: &mut Input<'_>) {
    let voters = (0..input.byte() % 4).map(u64::from).collect();
    let index = input.long().max(1);
    let term = input.long();
    let position = usize::from(input.short());
    let mask = input.byte();
    let conf_state = ConfState { voters, auto_leave: Some(false), ..ConfState::default() };
    let snapshot =
        SnapshotFile { index: LogIndex(index), term: Term(term), conf_state, data: input.rest().to_vec().into() };
    let disk = MemoryFile::default();
    let folder = SnapDirectory::open(Arc::new(disk.clone()), Path::new(FOLDER)).expect("the memory disk never fails");
    let path = folder.save(&snapshot).expect("the memory disk never fails");
    let mut bytes = disk.contents(&path);
    assert_eq!(load(&bytes).as_ref(), Some(&snapshot));
    let place = position % bytes.len();
    bytes[place] ^= mask;
    let found = load(&bytes);
    assert!(found.is_none() || found.as_ref() == Some(&snapshot), "damage is detected, or has no effect");
}
