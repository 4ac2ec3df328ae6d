//! The objects of an archive. The input is a list of changes to the example of format 1. Each removes or renames an
//! object, or replaces some bytes of it; or of a header or an unpacked body, which then get the right checksums and
//! links.
//!
//! Nothing panics. If no checksum was corrected, a restore gives the example's state or an error. `verify` fails if a
//! restore of the last point does. Pruning keeps that point, and a dry run changes nothing.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use futures_util::FutureExt;
use kvorum_api::LogIndex;
use kvorum_archive::{Archive, At, Error, MemoryObjects, Point, Step, remove_compacted};
use kvorum_base::ids::bytes_to_hex;
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{Backend, CommitBatch, Operation};
use lz4_flex::frame::{FrameDecoder, FrameEncoder};

use crate::input::Input;

const CHANGES_MAX: usize = 8;

/// A time in the middle of the example, in seconds since 1970.
const EXAMPLE_SECONDS: u64 = 1_800_000_003;

macro_rules! objects {
    ($($name:literal,)*) => {
        [$((
            concat!("000001/", $name),
            include_bytes!(concat!("../../../crates/archive/tests/format-1/000001/", $name)),
        ),)*]
    };
}

/// An object has the hashes only of those before it.
const EXAMPLE: [(&str, &[u8]); 10] = objects![
    "merged/000000000000-000000000003",
    "merged/000000000004-000000000007",
    "segments/000000000008",
    "segments/000000000009",
    "copies/000000000000-f18d6ce93d6cf1ee/000000",
    "copies/000000000000-f18d6ce93d6cf1ee/000001",
    "copies/000000000000-f18d6ce93d6cf1ee/manifest",
    "copies/000000000008-5dd9add5e84d1856/000000",
    "copies/000000000008-5dd9add5e84d1856/000001",
    "copies/000000000008-5dd9add5e84d1856/manifest",
];

pub fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let example: Vec<Object> = EXAMPLE.iter().map(|(name, bytes)| Object::parse(name, bytes)).collect();
    let mut objects = example.clone();
    let mut is_forged = false;
    for _ in 0..CHANGES_MAX {
        if !input.is_empty() {
            is_forged |= objects[usize::from(input.byte()) % EXAMPLE.len()].change(&mut input);
        }
    }
    let stored = Arc::new(MemoryObjects::new(store(objects)));
    let archive = Archive::new(stored.clone(), None);
    let sound = Archive::new(Arc::new(MemoryObjects::new(store(example))), None);
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(EXAMPLE_SECONDS);
    for at in [At::Latest, At::Time(time), At::Revision(12), At::Entry(LogIndex(11))] {
        match restore_at(&archive, at) {
            Ok((point, operations)) if !is_forged => {
                let expected = restore(&sound, &point).expect("the example has the point");
                assert_eq!(finish(operations).expect("it opens"), finish(expected).expect("it opens"), "{at:?}");
            }
            Ok(_) => {}
            Err(error) => drop(error.to_string()),
        }
    }

    let latest = || restore_at(&archive, At::Latest).and_then(|(_, operations)| finish(operations));
    let before = latest();
    let mut scratch = || Ok(Arc::new(MemoryBackend::new()) as Arc<dyn Backend>);
    let verified = ready(archive.verify(1, &mut scratch, &mut |_| {}));
    let is_verified = verified.is_ok_and(|verified| verified.problems.is_empty() && verified.last.is_some());
    assert!(before.is_ok() || !is_verified, "verify accepts what a restore refuses: {before:?}");

    let contents = stored.contents();
    let planned = ready(archive.prune(1, time + Duration::from_secs(60), true));
    assert!(stored.contents() == contents, "a dry run changes nothing");
    assert_eq!(ready(archive.prune(1, time + Duration::from_secs(60), false)), planned);
    assert!(is_forged || before.is_err() || latest() == before, "pruning keeps the last point");
}

#[derive(Clone)]
struct Object {
    /// `None` if it is removed.
    name: Option<String>,
    frames: Vec<Frame>,
    /// Changes to the finished bytes.
    damage: Vec<Splice>,
}

#[derive(Clone)]
struct Frame {
    /// By which the example's other frames refer to it.
    hash: String,
    header: Vec<u8>,
    body: Vec<u8>,
}

#[derive(Clone)]
struct Splice {
    position: usize,
    length: usize,
    bytes: Vec<u8>,
}

impl Object {
    fn parse(name: &str, mut bytes: &[u8]) -> Self {
        let mut frames = Vec::new();
        while !bytes.is_empty() {
            let (line, rest) = split_line(bytes);
            let words: Vec<&str> = str::from_utf8(line).expect("the example is sound").split(' ').collect();
            let (content, rest) = rest.split_at(words[2].parse().expect("the example is sound"));
            let (header, body) = split_line(content);
            frames.push(Frame { hash: words[3].to_owned(), header: header.to_vec(), body: body.to_vec() });
            bytes = rest;
        }
        Self { name: Some(name.to_owned()), frames, damage: Vec::new() }
    }

    /// Whether the change will have the right checksum.
    fn change(&mut self, input: &mut Input<'_>) -> bool {
        let kind = input.byte() % 5;
        let place = usize::from(input.byte()) % self.frames.len();
        let frame = &mut self.frames[place];
        let splice =
            Splice { position: input.short().into(), length: input.byte().into(), bytes: input.piece().to_vec() };
        match kind {
            0 => self.name = None,
            1 => {
                let mut name = self.name.take().unwrap_or_default().into_bytes();
                splice.apply(&mut name);
                self.name = String::from_utf8(name).ok();
            }
            2 => self.damage.push(splice),
            3 => splice.apply(&mut frame.header),
            _ => {
                let mut records = Vec::new();
                FrameDecoder::new(&frame.body[..]).read_to_end(&mut records).expect("the body was packed");
                splice.apply(&mut records);
                let mut encoder = FrameEncoder::new(Vec::new());
                encoder.write_all(&records).expect("a vector takes every byte");
                frame.body = encoder.finish().expect("a vector takes every byte");
            }
        }
        kind >= 3
    }
}

impl Splice {
    fn apply(&self, bytes: &mut Vec<u8>) {
        let start = self.position % (bytes.len() + 1);
        bytes.splice(start..bytes.len().min(start + self.length), self.bytes.iter().copied());
    }
}

fn split_line(bytes: &[u8]) -> (&[u8], &[u8]) {
    let end = bytes.iter().position(|byte| *byte == b'\n').expect("the example is sound");
    (&bytes[..end], &bytes[end + 1..])
}

fn store(objects: Vec<Object>) -> BTreeMap<String, Bytes> {
    let mut stored = BTreeMap::new();
    let mut new_hashes: Vec<(String, String)> = Vec::new();
    for Object { name, frames, damage } in objects {
        let mut bytes = Vec::new();
        for Frame { hash, header, body } in frames {
            let header = String::from_utf8_lossy(&header).into_owned();
            let header = new_hashes.iter().fold(header, |header, (old, new)| header.replace(old, new));
            let content = [header.as_bytes(), b"\n", &body].concat();
            let new_hash = bytes_to_hex(digest(&SHA256, &content).as_ref());
            bytes.extend([format!("kvorum-archive 1 {} {new_hash}\n", content.len()).as_bytes(), &content].concat());
            new_hashes.extend((hash != new_hash).then_some((hash, new_hash)));
        }
        damage.iter().for_each(|splice| splice.apply(&mut bytes));
        stored.extend(name.map(|name| (name, bytes.into())));
    }
    stored
}

fn ready<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("nothing in memory waits")
}

fn restore_at(archive: &Archive, at: At) -> Result<(Point, Vec<Operation>), Error> {
    let chosen = ready(archive.choose(at, Some(1)))?;
    chosen.doubts.iter().for_each(|doubt| drop(doubt.to_string()));
    Ok((chosen.point, restore(archive, &chosen.point)?))
}

fn restore(archive: &Archive, point: &Point) -> Result<Vec<Operation>, Error> {
    let mut all = Vec::new();
    ready(archive.restore(point, &mut |step| {
        match step {
            Step::Operations(operations) => all.extend(operations),
            Step::Restart(_) => all.clear(),
            Step::Progress(progress) => assert!(progress.done_bytes <= progress.total_bytes),
        }
        Ok(())
    }))?;
    Ok(all)
}

/// The records of the database that the tool would write.
fn finish(operations: Vec<Operation>) -> Result<impl PartialEq + std::fmt::Debug, Error> {
    let backend = Arc::new(MemoryBackend::new());
    backend.commit(&CommitBatch { sequence: 0, operations }).map_err(|error| Error::Receiver(error.to_string()))?;
    remove_compacted(backend.clone())?;
    Ok(kvorum_store::Bucket::ALL.map(|bucket| backend.records(bucket)))
}
