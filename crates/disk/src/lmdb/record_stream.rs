//! A database as a stream of records, for a snapshot transfer between Kvorum members. Unlike a bbolt file, the stream
//! can be written in one pass, and imported while it arrives.
//!
//! The stream consists of [`super::blocks`]. The blocks contain the steps of a [`Walk`], and then [`FINISHED`]. Each
//! step is one byte for its kind, followed by its fields. Numbers are little-endian, and each byte string is preceded
//! by its length in four bytes.

use std::cell::RefCell;
use std::io::{self, BufRead, Read, Write};
use std::path::PathBuf;

use kvorum_store::backend::Backend;

use super::blocks::{BlockReader, BlockWriter};
use super::{ExchangeError, Exported, Generation, Records};
use crate::bolt::{BUCKET_DEPTH_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX, Walk};

/// Begins a bucket. The bucket's name and its sequence number of eight bytes follow.
const BEGIN: u8 = 1;
/// An entry of the open bucket. The entry's key and value follow.
const ENTRY: u8 = 2;
const END: u8 = 3;
const FINISHED: u8 = 4;

impl Generation {
    /// Like [`Self::stream_bolt`], but writes a stream of records. The stream's length is not known in advance, so
    /// [`Exported::file_bytes`] is the database's size in use.
    pub fn stream_records(&self, begin: &mut dyn FnMut(Exported), stream: &mut dyn Write) -> Result<(), ExchangeError> {
        let reader = self.reader()?;
        begin(Exported { file_bytes: self.size_in_use_bytes(), ..self.log_position(&reader)? });
        let mut blocks = BlockWriter::new(stream);
        self.visit_all(&reader.transaction, &mut |step| write_step(&mut blocks, step).map_err(broken))?;
        blocks.write(&[FINISHED]).map_err(broken)?;
        blocks.finish().map_err(broken)
    }
}

fn write_step(stream: &mut BlockWriter<'_>, step: Walk<'_>) -> io::Result<()> {
    match step {
        Walk::Begin { name, sequence } => {
            stream.write(&[BEGIN])?;
            write_string(stream, name)?;
            stream.write(&sequence.to_le_bytes())
        }
        Walk::Entry { key, value } => {
            stream.write(&[ENTRY])?;
            write_string(stream, key)?;
            write_string(stream, value)
        }
        Walk::End => stream.write(&[END]),
    }
}

fn write_string(stream: &mut BlockWriter<'_>, bytes: &[u8]) -> io::Result<()> {
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    stream.write(&length.to_le_bytes())?;
    stream.write(bytes)
}

fn broken(error: io::Error) -> ExchangeError {
    ExchangeError::Stream(error.to_string())
}

/// Reads a stream of records from another member. The stream can be visited only once, and is rejected if it contains
/// anything that a bbolt file could not hold.
pub struct RecordStream<'s>(RefCell<BlockReader<'s>>);

impl<'s> RecordStream<'s> {
    pub fn new(stream: &'s mut dyn Read) -> Self {
        Self(RefCell::new(BlockReader::new(stream)))
    }
}

impl Records for RecordStream<'_> {
    fn file(&self) -> PathBuf {
        PathBuf::from("the received database")
    }

    fn visit(&self, visit: &mut dyn FnMut(Walk<'_>) -> Result<(), ExchangeError>) -> Result<(), ExchangeError> {
        let mut stream = self.0.borrow_mut();
        let mut steps = Steps { stream: &mut *stream, last_keys: vec![Vec::new()], key: Vec::new(), value: Vec::new() };
        while let Some(step) = steps.read().map_err(broken)? {
            visit(step)?;
        }
        Ok(())
    }
}

struct Steps<'s> {
    stream: &'s mut dyn BufRead,
    /// A stack to check that keys ascend: the last bucket name at the top level, and then the last key in each open
    /// bucket.
    last_keys: Vec<Vec<u8>>,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Steps<'_> {
    /// Reads the next step. Returns `None` at the regular end of the stream.
    fn read(&mut self) -> io::Result<Option<Walk<'_>>> {
        let depth = self.last_keys.len() - 1;
        match read_array(self.stream)? {
            [BEGIN] if depth < BUCKET_DEPTH_MAX => {
                self.read_key()?;
                self.last_keys.push(Vec::new());
                Ok(Some(Walk::Begin { name: &self.key, sequence: u64::from_le_bytes(read_array(self.stream)?) }))
            }
            [ENTRY] if depth > 0 => {
                self.read_key()?;
                read_string(self.stream, &mut self.value, VALUE_BYTES_MAX)?;
                Ok(Some(Walk::Entry { key: &self.key, value: &self.value }))
            }
            [END] if depth > 0 => {
                self.last_keys.pop();
                Ok(Some(Walk::End))
            }
            [FINISHED] if depth == 0 && self.stream.fill_buf()?.is_empty() => Ok(None),
            _ => Err(io::Error::other("a record is in the wrong place")),
        }
    }

    fn read_key(&mut self) -> io::Result<()> {
        read_string(self.stream, &mut self.key, KEY_BYTES_MAX)?;
        let last = self.last_keys.last_mut().expect("the list of buckets is never closed");
        if self.key <= *last {
            return Err(io::Error::other("the keys do not ascend"));
        }
        last.clone_from(&self.key);
        Ok(())
    }
}

fn read_array<const LENGTH: usize>(stream: &mut dyn BufRead) -> io::Result<[u8; LENGTH]> {
    let mut bytes = [0; LENGTH];
    stream.read_exact(&mut bytes).map(|()| bytes)
}

/// Reads a length and that many bytes into `bytes`. The buffer grows only as data arrives, so a false length allocates
/// no memory.
fn read_string(stream: &mut dyn BufRead, bytes: &mut Vec<u8>, length_max: usize) -> io::Result<()> {
    let length = u32::from_le_bytes(read_array(stream)?) as usize;
    if length > length_max {
        return Err(io::Error::other("a key or value is too long"));
    }
    bytes.clear();
    while bytes.len() < length {
        let arrived = stream.fill_buf()?;
        let taken = arrived.len().min(length - bytes.len());
        if taken == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        bytes.extend_from_slice(&arrived[..taken]);
        stream.consume(taken);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kvorum_store::backend::{Bucket, CommitBatch, Operation};

    use super::*;
    use crate::lmdb::truncation::tests::append;
    use crate::lmdb::{LmdbBackend, LmdbOptions};

    fn steps_of(records: &dyn Records) -> Result<Vec<String>, ExchangeError> {
        let mut steps = Vec::new();
        let visited = records.visit(&mut |step| {
            steps.push(format!("{step:?}"));
            Ok(())
        });
        visited.map(|()| steps)
    }

    fn streamed(lengths: &[usize]) -> (Vec<u8>, Vec<String>) {
        let folder = tempfile::tempdir().expect("a folder");
        let backend = LmdbBackend::open(&folder.path().join("backend"), LmdbOptions { unsafe_no_fsync: true });
        let backend = backend.expect("it opens");
        let mut operations: Vec<_> = (2..).zip(lengths).map(|(main, length)| append(main, *length)).collect();
        let key = vec![b'u'; 3_000].into();
        operations.push(Operation::Put { bucket: Bucket::AuthRoles, key, value: Vec::new().into() });
        backend.commit(&CommitBatch { sequence: 1, operations }).expect("a commit");
        let mut stream = Vec::new();
        backend.generation().stream_records(&mut |_| {}, &mut stream).expect("it is written");
        (stream, steps_of(&*backend.generation()).expect("it is read"))
    }

    #[test]
    fn all_records_arrive_compressed() {
        let (stream, expected) = streamed(&[0, 300, 600_000, 9_000]);
        assert!(steps_of(&RecordStream::new(&mut &stream[..])).expect("it is valid") == expected);
        assert!(stream.len() < 60_000, "{}", stream.len());
    }

    #[test]
    fn a_cut_or_changed_stream_never_gives_other_records() {
        let (stream, expected) = streamed(&[300, 20]);
        for length in 0..stream.len() {
            assert!(steps_of(&RecordStream::new(&mut &stream[..length])).is_err(), "cut at {length}");
        }
        for position in 0..stream.len() {
            let mut changed = stream.clone();
            changed[position] ^= 4;
            let steps = steps_of(&RecordStream::new(&mut &changed[..]));
            assert!(steps.is_err() || steps.is_ok_and(|steps| steps == expected), "changed at {position}");
        }
    }

    #[test]
    fn what_a_bbolt_file_cannot_hold_is_refused() {
        let begin = |name| Walk::Begin { name, sequence: 0 };
        let entry = |key| Walk::Entry { key, value: b"" };
        let long = vec![1; KEY_BYTES_MAX + 1];
        let deep = [vec![begin(b"a"); BUCKET_DEPTH_MAX + 1], vec![Walk::End; BUCKET_DEPTH_MAX + 1]].concat();
        for (steps, is_valid) in [
            (vec![begin(b"a"), entry(b"x"), begin(b"y"), Walk::End, Walk::End], true),
            (vec![Walk::End], false),
            (vec![entry(b"x")], false),
            (vec![begin(b"a")], false),
            (vec![begin(b"a"), entry(b""), Walk::End], false),
            (vec![begin(b"a"), entry(b"x"), entry(b"x"), Walk::End], false),
            (vec![begin(b"b"), Walk::End, begin(b"a"), Walk::End], false),
            (vec![begin(b"a"), entry(&long), Walk::End], false),
            (deep, false),
        ] {
            let mut stream = Vec::new();
            let mut blocks = BlockWriter::new(&mut stream);
            steps.iter().for_each(|step| write_step(&mut blocks, *step).expect("it is written"));
            blocks.write(&[FINISHED]).expect("it is written");
            blocks.finish().expect("it is written");
            assert_eq!(steps_of(&RecordStream::new(&mut &stream[..])).is_ok(), is_valid, "{steps:?}");
        }
    }
}
