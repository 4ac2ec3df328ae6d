//! The write-ahead log. The first byte says what the rest of the input is:
//!
//! - 0: the bytes of a segment, unchanged;
//! - 1: records, each a type and its data, which get their length words and checksums here, so that the code behind
//!   these checks is reached. A type of 9 or more begins the next segment;
//! - 2: a member's writes to its log, then damage in one place;
//! - 3: a member's writes to its log, then a power loss.
//!
//! For every log, whatever its contents: reading it changes nothing. Opening it changes nothing either, except that a
//! torn tail is cut off and so is what follows a clean end, as described in `wal/scan.rs`. A refused log stays
//! unchanged. An opened log is valid, has the same contents when it is opened again, and can be appended to. Of a log
//! that was damaged or lost power, either nothing or the first part of what was written is read; that part includes all
//! that was synced, or all entries before the damage.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use kvorum_api::raftpb::{ConfState, EntryType};
use kvorum_api::walpb;
use kvorum_api::{LogEntry, LogIndex, MemberId, Term};
use kvorum_disk::wal::{Recovered, first_index, read_entries, segment_name, valid_snapshot_entries};
use kvorum_disk::{FileSystem, HardState, OpenMode, Wal, WalMetadata, WalOptions, WalSnapshot};
use kvorum_disk::{file::SimulatedFileSystem, file::read_whole};
use prost::Message;

use crate::input::Input;

const FOLDER: &str = "/wal";
const METADATA: WalMetadata = WalMetadata { node_id: MemberId(1), cluster_id: 2 };

/// The size of the segments that a script writes: small, so that there are several.
const SEGMENT_BYTES: u64 = 3000;
const STEPS_MAX: usize = 24;
const ENTRY_BYTES_MAX: usize = 1500;
const SECTOR_BYTES: usize = 512;

/// A record of this type or above begins the next segment.
const NEXT_SEGMENT: u8 = 9;
const SEGMENTS_MAX: u64 = 6;

pub fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    match input.byte() % 4 {
        0 => {
            let disk = empty_disk();
            write_file(&disk, &segment_name(0, LogIndex(0)), input.rest());
            drop(check_any(&disk));
        }
        1 => drop(check_any(&composed(&mut input))),
        2 => damaged(&mut input),
        _ => lose_power(&mut input),
    }
}

/// The input chooses the limits for large and small batches, since they decide where a tail may be torn.
fn options(choice: u8) -> WalOptions {
    WalOptions {
        segment_size_bytes: SEGMENT_BYTES,
        unsafe_no_fsync: false,
        large_batch_bytes_min: if choice & 1 == 0 { 600 } else { 1 << 20 },
        small_batches_min: u32::from(choice >> 1 & 3),
    }
}

fn empty_disk() -> SimulatedFileSystem {
    let disk = SimulatedFileSystem::new();
    disk.create_directories(Path::new(FOLDER)).expect("an empty disk has room for a folder");
    disk
}

fn write_file(disk: &SimulatedFileSystem, name: &str, contents: &[u8]) {
    let file = disk.open(&Path::new(FOLDER).join(name), OpenMode::CreateEmpty).expect("the folder exists");
    file.write_at(0, contents).expect("the disk has room");
}

/// All files of the log's folder.
fn files(disk: &SimulatedFileSystem) -> BTreeMap<String, Vec<u8>> {
    let names = disk.list(Path::new(FOLDER)).expect("the folder exists");
    let read = |name: &String| {
        let file = disk.open(&Path::new(FOLDER).join(name), OpenMode::Read).expect("the file was listed");
        read_whole(&*file).expect("no disk fault is injected")
    };
    names.iter().map(|name| (name.clone(), read(name))).collect()
}

/// Segments of records with valid length words and checksums.
fn composed(input: &mut Input<'_>) -> SimulatedFileSystem {
    let disk = empty_disk();
    let mut segment = Vec::new();
    let mut chain = 0;
    let mut sequence = 0;
    push(&mut segment, &mut chain, 4, &[]);
    push(&mut segment, &mut chain, 1, &[0x08, 1, 0x10, 2]);
    if input.byte() & 1 == 0 {
        push(&mut segment, &mut chain, 5, &[0x08, 0, 0x10, 0]);
    }
    let mut first_index = 0;
    while !input.is_empty() {
        let kind = input.byte();
        if kind < NEXT_SEGMENT {
            push(&mut segment, &mut chain, kind, input.piece());
        } else if sequence < SEGMENTS_MAX {
            write_file(&disk, &segment_name(sequence, LogIndex(first_index)), &std::mem::take(&mut segment));
            sequence += 1;
            first_index = u64::from(input.byte());
            push(&mut segment, &mut chain, 4, &[]);
            push(&mut segment, &mut chain, 1, &[0x08, 1, 0x10, 2]);
        }
    }
    write_file(&disk, &segment_name(sequence, LogIndex(first_index)), &segment);
    disk
}

/// Encodes a record independently of the log's own encoder, as `crates/disk/src/wal/record.rs` shows it.
fn push(segment: &mut Vec<u8>, chain: &mut u32, kind: u8, data: &[u8]) {
    *chain = crc32c::crc32c_append(*chain, data);
    let data = (kind != 4 && !data.is_empty()).then(|| data.to_vec().into());
    let record = walpb::Record { r#type: Some(i64::from(kind)), crc: Some(*chain), data }.encode_to_vec();
    let padding = record.len().wrapping_neg() % 8;
    let mark = if padding == 0 { 0 } else { 0x80 | padding as u64 };
    segment.extend((record.len() as u64 | mark << 56).to_le_bytes());
    segment.extend(&record);
    segment.extend(&[0; 8][..padding]);
}

fn open(disk: &SimulatedFileSystem, from: &WalSnapshot, options: WalOptions) -> Option<(Wal, Recovered)> {
    Wal::open(Arc::new(disk.clone()), Path::new(FOLDER), from, options).ok()
}

/// Checks what must hold for every log. Returns what was recovered when the log was opened from its beginning.
fn check_any(disk: &SimulatedFileSystem) -> Option<Recovered> {
    let before = files(disk);
    let folder = Path::new(FOLDER);
    let snapshots = valid_snapshot_entries(disk, folder);
    drop(first_index(disk, folder));
    let older = read_entries(disk, folder, LogIndex(1), LogIndex::MAX, usize::MAX).unwrap_or_default();
    for (position, entry) in older.iter().enumerate() {
        assert_eq!(entry.index(), position as u64 + 1, "older entries are read without a gap");
    }
    assert!(files(disk) == before, "reading changes nothing");

    // Open the log from each snapshot that a start could use, on a separate disk.
    for snapshot in snapshots.iter().flatten().filter(|snapshot| snapshot.index > LogIndex(0)).take(3) {
        check_opened(&copy_of(&before), snapshot);
    }
    check_opened(disk, &WalSnapshot::default())
}

fn copy_of(files: &BTreeMap<String, Vec<u8>>) -> SimulatedFileSystem {
    let disk = empty_disk();
    for (name, contents) in files {
        write_file(&disk, name, contents);
    }
    disk
}

fn check_opened(disk: &SimulatedFileSystem, from: &WalSnapshot) -> Option<Recovered> {
    let before = files(disk);
    let Some((wal, recovered)) = open(disk, from, options(0)) else {
        assert!(files(disk) == before, "a refused log stays unchanged");
        return None;
    };
    check_changes(&before, &files(disk), &recovered);
    check_sound(&recovered, from);
    drop(wal);

    let settled = files(disk);
    let (mut wal, again) = open(disk, from, options(1)).expect("an opened log can be opened again");
    assert!(again.repair.is_none() && files(disk) == settled, "a tail is repaired once");
    check_same(&recovered, &again);

    let last = recovered.entries.last().map_or(from.index, |entry| LogIndex(entry.index()));
    let term = recovered.entries.last().map_or(from.term, |entry| Term(entry.term())).max(Term(1));
    let Some(index) = last.0.checked_add(1).filter(|index| *index < u64::MAX / 2) else { return Some(recovered) };
    let entry = LogEntry { kind: EntryType::EntryNormal, term, index: LogIndex(index), data: "appended".into() };
    let state = HardState { term, vote: Some(MemberId(7)), commit: last };
    wal.append(&[entry], Some(&state)).expect("no disk fault is injected");
    wal.sync().expect("no disk fault is injected");
    drop(wal);
    let (_, longer) = open(disk, from, options(0)).expect("a log that was written to can be opened");
    assert_eq!(longer.entries.len(), recovered.entries.len() + 1);
    assert_eq!(longer.entries[..recovered.entries.len()], recovered.entries[..]);
    assert_eq!(longer.entries.last().map(|entry| entry.data()), Some(&b"appended"[..]));
    assert_eq!(longer.hard_state, state);
    Some(recovered)
}

/// Checks the changes that opening made: it may only cut the last segment where the log ends, and keeps a copy.
fn check_changes(before: &BTreeMap<String, Vec<u8>>, after: &BTreeMap<String, Vec<u8>>, recovered: &Recovered) {
    let last = before.keys().rfind(|name| name.ends_with(".wal")).expect("an opened log has a segment");
    for (name, contents) in before.iter().filter(|(name, _)| *name != last) {
        assert!(after.get(name) == Some(contents), "{name} is not the last segment");
    }
    let old = &before[last];
    let new = &after[last];
    assert!(old.starts_with(new), "the last segment is only cut");
    let cut = &old[new.len()..];
    match &recovered.repair {
        Some(repair) => {
            assert_eq!((repair.offset as usize, file_name(&repair.path)), (new.len(), last.clone()));
            assert!(after.get(&file_name(&repair.broken_copy)) == Some(old), "the copy has the old contents");
            assert_eq!(after.len(), before.len() + 1);
        }
        None => {
            assert!(cut.is_empty(), "nothing is cut without a copy");
            assert_eq!(after.len(), before.len());
        }
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}

fn check_sound(recovered: &Recovered, from: &WalSnapshot) {
    let mut term = 0;
    for (position, entry) in recovered.entries.iter().enumerate() {
        assert_eq!(entry.index(), from.index.0 + 1 + position as u64, "indexes rise by one");
        assert!(entry.term() > 0 && entry.term() >= term, "terms do not fall");
        assert!(entry.r#type.is_some_and(|kind| EntryType::try_from(kind).is_ok()), "the type is valid");
        term = entry.term();
    }
}

fn check_same(one: &Recovered, other: &Recovered) {
    assert_eq!(one.metadata, other.metadata);
    assert_eq!(one.hard_state, other.hard_state);
    assert_eq!(one.entries, other.entries);
}

/// A record that a member wrote.
#[derive(Clone)]
enum Written {
    Entry { term: u64, index: u64, data: Vec<u8> },
    State(HardState),
    Snapshot { index: u64 },
}

/// What a reader recovers after reading some of the records.
#[derive(Clone, Debug, Default, PartialEq)]
struct Expected {
    entries: Vec<(u64, u64, Vec<u8>)>,
    hard_state: HardState,
}

impl Expected {
    fn add(&mut self, written: &Written) {
        match written {
            Written::Entry { term, index, data } => {
                self.entries.truncate(*index as usize - 1);
                self.entries.push((*term, *index, data.clone()));
            }
            Written::State(state) => self.hard_state = *state,
            Written::Snapshot { .. } => {}
        }
    }

    fn of(recovered: &Recovered) -> Self {
        let parts = |entry: &kvorum_api::raftpb::Entry| (entry.term(), entry.index(), entry.data().to_vec());
        Self { entries: recovered.entries.iter().map(parts).collect(), hard_state: recovered.hard_state }
    }
}

/// The records that a script wrote, and how many of them must survive.
#[derive(Default)]
struct Script {
    written: Vec<Written>,
    synced: usize,
    term: u64,
    last_index: u64,
    state: HardState,
}

impl Script {
    /// Appends what the input describes. Each step is one write.
    fn play(&mut self, wal: &mut Wal, input: &mut Input<'_>) {
        for _ in 0..STEPS_MAX {
            let step = input.byte();
            if step == 0 {
                break;
            }
            match step % 8 {
                7 => self.save_snapshot(wal),
                _ => self.append(wal, step, input),
            }
            if step & 0x80 != 0 {
                wal.sync().expect("no disk fault is injected");
                self.synced = self.written.len();
            }
        }
    }

    fn append(&mut self, wal: &mut Wal, step: u8, input: &mut Input<'_>) {
        let replaced =
            if step & 0x40 != 0 { u64::from(input.byte()).min(self.last_index - self.state.commit.0) } else { 0 };
        let count = usize::from(step % 8 % 4);
        if count > 0 {
            self.term += u64::from(replaced > 0 || self.term == 0);
            self.last_index -= replaced;
        }
        let payloads: Vec<Vec<u8>> = (0..count).map(|_| payload(input)).collect();
        let mut entries = Vec::new();
        for data in &payloads {
            self.last_index += 1;
            entries.push(LogEntry {
                kind: EntryType::EntryNormal,
                term: Term(self.term),
                index: LogIndex(self.last_index),
                data: data.clone().into(),
            });
            self.written.push(Written::Entry { term: self.term, index: self.last_index, data: data.clone() });
        }
        let with_state = step & 0x20 != 0 && self.term > 0;
        let commit = if step & 0x10 != 0 { self.last_index } else { self.state.commit.0 };
        let state = HardState {
            term: Term(self.term),
            vote: MemberId::from_wire(u64::from(step & 0x08)),
            commit: LogIndex(commit),
        };
        if with_state {
            self.state = state;
            self.written.push(Written::State(state));
        }
        let cuts = wal.statistics().cuts;
        wal.append(&entries, with_state.then_some(&state)).expect("no disk fault is injected");
        if wal.statistics().cuts > cuts {
            self.synced = self.written.len();
        }
    }

    fn save_snapshot(&mut self, wal: &mut Wal) {
        let index = self.state.commit;
        if index == LogIndex(0) {
            return;
        }
        let conf_state = Some(ConfState { voters: vec![1], auto_leave: Some(false), ..ConfState::default() });
        self.written.push(Written::Snapshot { index: index.0 });
        wal.save_snapshot(&WalSnapshot { index, term: Term(self.term), conf_state })
            .expect("no disk fault is injected");
        self.synced = self.written.len();
    }

    /// The number of records that were recovered, if they are the first ones written and at least `least`.
    fn recovered_count(&self, recovered: &Recovered, least: usize) -> Option<usize> {
        let found = Expected::of(recovered);
        let mut expected = Expected::default();
        let mut best = None;
        for count in 0..=self.written.len() {
            if count > 0 {
                expected.add(&self.written[count - 1]);
            }
            if count >= least && expected == found {
                best = Some(count);
            }
        }
        best
    }
}

/// A few bytes of the input, or many equal bytes, also zeros: torn writes are recognized by zeros.
fn payload(input: &mut Input<'_>) -> Vec<u8> {
    let shape = input.byte();
    if shape & 1 == 0 {
        return input.take(usize::from(shape >> 1)).to_vec();
    }
    let length = usize::from(input.short()) % (ENTRY_BYTES_MAX + 1);
    vec![input.byte(); length]
}

fn write(input: &mut Input<'_>) -> (SimulatedFileSystem, Script) {
    let disk = SimulatedFileSystem::new();
    let mut script = Script::default();
    let options = options(input.byte());
    let mut wal =
        Wal::create(Arc::new(disk.clone()), Path::new(FOLDER), METADATA, options).expect("no disk fault is injected");
    script.play(&mut wal, input);
    (disk, script)
}

/// Damages one place of a completely written log.
fn damaged(input: &mut Input<'_>) {
    let (disk, script) = write(input);
    let (wal, whole) = open(&disk, &WalSnapshot::default(), options(0)).expect("a written log can be read");
    drop(wal);
    assert_eq!(
        script.recovered_count(&whole, script.written.len()),
        Some(script.written.len()),
        "all records are recovered"
    );
    let older = read_entries(&disk, Path::new(FOLDER), LogIndex(1), LogIndex::MAX, usize::MAX)
        .expect("a written log can be read");
    assert_eq!(older, whole.entries);
    check_snapshots(&disk, &script);

    let whole_files = files(&disk);
    let names: Vec<&String> = whole_files.keys().filter(|name| name.ends_with(".wal")).collect();
    let name = names[usize::from(input.byte()) % names.len()];
    let path = Path::new(FOLDER).join(name);
    let kind = input.byte();
    let position = usize::from(input.short());
    let burst = input.take(4).to_vec();
    let earlier: usize =
        names.iter().take_while(|other| **other != name).map(|name| entries_in(&whole_files[*name])).sum();
    let mut entries_before = 0;
    disk.tamper(&path, |contents| {
        let place = damage(contents, kind, position, &burst);
        entries_before = earlier + entries_in(&whole_files[name][..place]);
    });
    if let Some(recovered) = check_any(&disk) {
        let is_entry = |written: &Written| matches!(written, Written::Entry { .. });
        let entries = script.written.iter().enumerate().filter(|(_, written)| is_entry(written));
        let least =
            entries_before.checked_sub(1).and_then(|last| entries.map(|(place, _)| place + 1).nth(last)).unwrap_or(0);
        assert!(
            script.recovered_count(&recovered, least).is_some(),
            "all entries before the damage are recovered, or nothing"
        );
    }
}

/// The number of entries whose records are completely in these bytes, which begin like a segment.
fn entries_in(contents: &[u8]) -> usize {
    let mut rest = contents;
    let mut entries = 0;
    while let Some((word, after)) = rest.split_first_chunk::<8>() {
        let length = (u64::from_le_bytes(*word) & (u64::MAX >> 8)) as usize;
        let Some(end) = after.get(length.next_multiple_of(8)..).filter(|_| length > 0) else { break };
        entries += usize::from(after[1] == 2);
        rest = end;
    }
    entries
}

/// Changes the contents at one place and returns the position: flips at most 32 bits in a row, which the checksum
/// always detects, fills with zeros up to the end of a sector, or cuts off the rest.
fn damage(contents: &mut Vec<u8>, kind: u8, position: usize, burst: &[u8]) -> usize {
    if contents.is_empty() {
        return 0;
    }
    let position = position % contents.len();
    match kind % 3 {
        0 => contents[position..].iter_mut().zip(burst).for_each(|(byte, mask)| *byte ^= mask),
        1 => {
            let end = (position + 1).next_multiple_of(SECTOR_BYTES).min(contents.len());
            contents[position..end].fill(0);
        }
        _ => contents.truncate(position),
    }
    position
}

fn check_snapshots(disk: &SimulatedFileSystem, script: &Script) {
    let valid = valid_snapshot_entries(disk, Path::new(FOLDER)).expect("a written log can be read");
    let indexes: Vec<u64> = valid.iter().map(|snapshot| snapshot.index.0).filter(|index| *index > 0).collect();
    let commit = script.state.commit;
    let written = script.written.iter().filter_map(|written| match written {
        Written::Snapshot { index } if *index <= commit.0 => Some(*index),
        _ => None,
    });
    assert_eq!(indexes, written.collect::<Vec<_>>());
}

/// The power fails, perhaps during a write. Everything synced must survive, and the member continues with what is left.
fn lose_power(input: &mut Input<'_>) {
    let (disk, mut script) = write(input);
    let disk = disk.crash(input.long());
    let Some((mut wal, recovered)) = open(&disk, &WalSnapshot::default(), options(0)) else {
        panic!("a log can be opened after a power loss");
    };
    let count = script
        .recovered_count(&recovered, script.synced)
        .expect("all synced records are recovered, and the first of the others");
    script.written.truncate(count);
    script.synced = count;
    script.last_index = recovered.entries.last().map_or(0, |entry| entry.index());
    script.term = recovered.entries.last().map_or(0, |entry| entry.term()).max(recovered.hard_state.term.0) + 1;
    script.state = recovered.hard_state;
    script.state.commit = script.state.commit.min(LogIndex(script.last_index));
    script.play(&mut wal, input);
    drop(wal);
    let disk = disk.crash(input.long());
    let (_, recovered) =
        open(&disk, &WalSnapshot::default(), options(2)).expect("a log can be opened after a power loss");
    script
        .recovered_count(&recovered, script.synced)
        .expect("all synced records are recovered, and the first of the others");
}
