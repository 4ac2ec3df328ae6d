//! Finds out how far a damaged log was committed, so that a repair does not give up the only copy of an entry.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use kvorum_api::{LogIndex, Position};

use super::open::{decode_entry, decode_state, segment_files};
use super::record::{RawRecord, TYPE_ENTRY, TYPE_STATE};
use super::segment_reader::{Cursor, visit_records};
use crate::{File, FileSystem, OpenMode};

/// The commit index in the last WAL segment can refer to entries in the previous segment, so both are read.
const SEGMENTS_READ: usize = 2;

/// The last entry that the readable beginnings of the last segments prove to be committed. Records behind damage prove
/// nothing, because a stale block may hold those of another log.
pub fn last_committed(file_system: &dyn FileSystem, directory: &Path) -> Option<Position> {
    let segments = segment_files(file_system, directory).ok()?;
    let mut proof = Proof::default();
    for segment in &segments[segments.len().saturating_sub(SEGMENTS_READ)..] {
        // The records before an unreadable block still count.
        drop(file_system.open(&segment.path, OpenMode::Read).and_then(|file| proof.read_segment(&*file)));
    }
    proof.committed
}

#[derive(Default)]
struct Proof {
    /// The first and the last entry that were read of the latest term.
    entries: Option<(LogIndex, Position)>,
    committed: Option<Position>,
}

impl Proof {
    fn read_segment(&mut self, file: &dyn File) -> io::Result<()> {
        let visit = |record: &RawRecord<'_>, _| {
            self.accept(record);
            ControlFlow::<()>::Continue(())
        };
        visit_records(file, &mut Cursor::default(), visit).map(drop)
    }

    fn accept(&mut self, record: &RawRecord<'_>) {
        if record.record_type == TYPE_ENTRY
            && let Some(entry) = decode_entry(record.data)
        {
            let of_term = self.entries.filter(|(_, last)| last.term == entry.term);
            let first = of_term.map_or(entry.index, |(first, _)| first);
            self.entries = Some((first, Position { index: entry.index, term: entry.term }));
        }

        // An entry of an earlier term proves nothing: a damaged record may have replaced it.
        if record.record_type == TYPE_STATE
            && let Some((state, (first, last))) = decode_state(record.data).zip(self.entries)
            && state.term == last.term
            && state.commit >= first
        {
            let proven = Position { index: state.commit.min(last.index), ..last };
            self.committed = self.committed.filter(|known| known.index >= proven.index).or(Some(proven));
        }
    }
}
