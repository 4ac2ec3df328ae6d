//! An in-memory disk with the failures of real disks: a crash loses unsynced writes, wholly or sector by sector, and
//! unsynced file names; any call can be made to fail; space can run out.
//!
//! The disk has no clock, and no randomness except the seed of [`SimulatedFileSystem::crash`]. It counts the calls that
//! change something, so that a test can make each of them fail in turn.

use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Result};
use std::path::{Component, Path};
use std::sync::Arc;
use std::time::Duration;

use kvorum_base::random::Random;
use parking_lot::Mutex;

use super::{File, FileSystem, OpenMode};

/// The unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;

/// A failed write ends at a multiple of this size.
const PAGE_BYTES: u64 = 4096;

/// Pseudo-sector that represents the file's length when a crash chooses which sectors survive.
const LENGTH_SECTOR: u64 = u64::MAX;

/// Reported duration of every sync.
const SYNC_DURATION: Duration = Duration::from_micros(100);

const ROOT: usize = 0;

/// A simulated disk. Clones share its contents.
#[derive(Clone)]
pub struct SimulatedFileSystem {
    state: Arc<Mutex<DiskState>>,
}

impl Default for SimulatedFileSystem {
    fn default() -> Self {
        Self::new()
    }
}

impl SimulatedFileSystem {
    /// Creates an empty disk.
    pub fn new() -> Self {
        Self::from_nodes(vec![Node::Directory(DirectoryNode::default())])
    }

    fn from_nodes(nodes: Vec<Node>) -> Self {
        let state = DiskState {
            nodes,
            calls: 0,
            longest_read: 0,
            has_bad_blocks: false,
            fault: None,
            fault_lasts: false,
            capacity_bytes: None,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Number of calls so far that changed something, or tried to.
    pub fn calls(&self) -> u64 {
        self.state.lock().calls
    }

    /// The size of the largest buffer that was read into so far.
    pub fn longest_read(&self) -> usize {
        self.state.lock().longest_read
    }

    /// Lets the next `after` calls that change the disk succeed, and makes the following one fail with `kind`. A
    /// failing write still writes about half of its bytes, up to a page boundary. A failing sync makes nothing durable.
    pub fn fail_call(&self, after: u64, kind: ErrorKind) {
        let mut state = self.state.lock();
        state.fault = Some(Fault { call: state.calls + after, kind });
    }

    /// Simulates a power failure: the next `after` calls that change the disk succeed, and all later ones fail.
    pub fn power_off_at(&self, after: u64) {
        self.fail_call(after, ErrorKind::BrokenPipe);
        self.state.lock().fault_lasts = true;
    }

    /// Makes every read fail as a bad block does.
    pub fn fail_reads(&self) {
        self.state.lock().has_bad_blocks = true;
    }

    /// Removes all injected faults. Calls may still fail for lack of space.
    pub fn forget_faults(&self) {
        let mut state = self.state.lock();
        state.fault = None;
        state.fault_lasts = false;
        state.has_bad_blocks = false;
    }

    /// Limits the total size of all files; `None` removes the limit.
    pub fn limit_capacity(&self, bytes: Option<u64>) {
        self.state.lock().capacity_bytes = bytes;
    }

    /// Returns a new disk with the contents after a power failure: everything that was synced, and those unsynced
    /// changes that `seed` selects.
    pub fn crash(&self, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let state = self.state.lock();
        let survivors = state.nodes.iter().map(|node| node.after_crash(&mut random)).collect();
        Self::from_nodes(survivors)
    }

    /// Changes a file durably, to simulate corruption.
    ///
    /// # Panics
    /// If the file does not exist.
    pub fn tamper(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state.lock();
        let node = state.find(path).expect("the file to tamper with exists");
        let file = state.file(node).expect("only files are tampered with");
        change(&mut file.current);
        file.durable = file.current.clone();
        file.pending.clear();
    }
}

struct Fault {
    call: u64,
    kind: ErrorKind,
}

struct DiskState {
    /// All files and folders. A node is never removed, since an open file outlives its name.
    nodes: Vec<Node>,
    calls: u64,
    longest_read: usize,
    has_bad_blocks: bool,
    fault: Option<Fault>,
    /// Whether all calls after the first failed call fail as well, as after a power failure.
    fault_lasts: bool,
    capacity_bytes: Option<u64>,
}

enum Node {
    File(FileNode),
    Directory(DirectoryNode),
}

#[derive(Default)]
struct FileNode {
    current: Vec<u8>,
    durable: Vec<u8>,
    /// The changes that lead from `durable` to `current`, in order.
    pending: Vec<Change>,
    is_locked: bool,
}

enum Change {
    Write { offset: u64, bytes: Vec<u8> },
    Length(u64),
}

#[derive(Default)]
struct DirectoryNode {
    current: BTreeMap<String, usize>,
    durable: BTreeMap<String, usize>,
    /// The states between `durable` and `current`, in order. A crash leaves one of these states, since a file system's
    /// journal preserves the order of changes to names.
    history: Vec<BTreeMap<String, usize>>,
}

impl Node {
    fn after_crash(&self, random: &mut Random) -> Self {
        match self {
            Self::File(file) => {
                let contents = file.after_crash(random);
                Self::File(FileNode { current: contents.clone(), durable: contents, ..FileNode::default() })
            }
            Self::Directory(directory) => {
                let chosen = random.below(directory.history.len() as u64 + 1) as usize;
                let names = chosen.checked_sub(1).map_or(&directory.durable, |chosen| &directory.history[chosen]);
                Self::Directory(DirectoryNode { current: names.clone(), durable: names.clone(), history: Vec::new() })
            }
        }
    }
}

impl FileNode {
    fn after_crash(&self, random: &mut Random) -> Vec<u8> {
        let mut contents = self.durable.clone();
        match random.below(4) {
            // No unsynced change reached the disk.
            0 => {}
            // All unsynced changes reached the disk.
            1 => contents = self.current.clone(),
            // The first few unsynced changes reached the disk, the last of them only in part.
            2 => {
                let kept = random.below(self.pending.len() as u64 + 1) as usize;
                for (position, change) in self.pending[..kept].iter().enumerate() {
                    change.apply(&mut contents, |_| position + 1 < kept || random.below(2) == 0);
                }
            }
            // Each sector reached the disk at a random moment of its own, with the changes made up to then.
            _ => {
                let mut moments = BTreeMap::new();
                for (position, change) in self.pending.iter().enumerate() {
                    change.apply(&mut contents, |sector| {
                        let moment =
                            moments.entry(sector).or_insert_with(|| random.below(self.pending.len() as u64 + 1));
                        (position as u64) < *moment
                    });
                }
            }
        }
        contents
    }

    fn change(&mut self, change: Change) {
        change.apply(&mut self.current, |_| true);
        self.pending.push(change);
    }
}

impl Change {
    /// Applies the change to those sectors for which `keeps` returns true.
    fn apply(&self, contents: &mut Vec<u8>, mut keeps: impl FnMut(u64) -> bool) {
        match self {
            Self::Length(length) => {
                if keeps(LENGTH_SECTOR) {
                    contents.resize(*length as usize, 0);
                }
            }
            Self::Write { offset, bytes } => {
                let end = offset + bytes.len() as u64;
                let mut begin = *offset;
                while begin < end {
                    let part_end = (begin + 1).next_multiple_of(SECTOR_BYTES).min(end);
                    if keeps(begin / SECTOR_BYTES) {
                        let part = &bytes[(begin - offset) as usize..(part_end - offset) as usize];
                        if contents.len() < part_end as usize {
                            contents.resize(part_end as usize, 0);
                        }
                        contents[begin as usize..part_end as usize].copy_from_slice(part);
                    }
                    begin = part_end;
                }
            }
        }
    }
}

impl DirectoryNode {
    fn change(&mut self, change: impl FnOnce(&mut BTreeMap<String, usize>)) {
        change(&mut self.current);
        self.history.push(self.current.clone());
    }

    fn sync(&mut self) {
        self.durable = self.current.clone();
        self.history.clear();
    }
}

impl DiskState {
    /// Counts a call that changes the disk, and fails it if an injected fault is due.
    fn count_call(&mut self) -> Result<()> {
        let call = self.calls;
        self.calls += 1;
        match &self.fault {
            Some(fault) if fault.call == call || (self.fault_lasts && call > fault.call) => {
                Err(Error::new(fault.kind, "simulated failure"))
            }
            _ => Ok(()),
        }
    }

    fn find(&self, path: &Path) -> Result<usize> {
        let mut node = ROOT;
        for name in names(path) {
            node = *self.directory_ref(node)?.current.get(name).ok_or(ErrorKind::NotFound)?;
        }
        Ok(node)
    }

    /// Returns the node of a path's parent folder, and the path's last component.
    fn parent<'p>(&self, path: &'p Path) -> Result<(usize, &'p str)> {
        let name = names(path).last().ok_or(ErrorKind::InvalidInput)?;
        Ok((self.find(path.parent().unwrap_or(Path::new("")))?, name))
    }

    fn directory_ref(&self, node: usize) -> Result<&DirectoryNode> {
        match &self.nodes[node] {
            Node::Directory(directory) => Ok(directory),
            Node::File(_) => Err(ErrorKind::NotADirectory.into()),
        }
    }

    fn directory(&mut self, node: usize) -> Result<&mut DirectoryNode> {
        match &mut self.nodes[node] {
            Node::Directory(directory) => Ok(directory),
            Node::File(_) => Err(ErrorKind::NotADirectory.into()),
        }
    }

    fn file(&mut self, node: usize) -> Result<&mut FileNode> {
        match &mut self.nodes[node] {
            Node::File(file) => Ok(file),
            Node::Directory(_) => Err(ErrorKind::IsADirectory.into()),
        }
    }

    fn add(&mut self, parent: usize, name: &str, node: Node) -> Result<usize> {
        let id = self.nodes.len();
        self.nodes.push(node);
        self.directory(parent)?.change(|names| {
            names.insert(name.to_owned(), id);
        });
        Ok(id)
    }

    /// How far a write to the file `node` gets before the disk is full: `end`, or a lower offset.
    fn writable_end(&mut self, node: usize, end: u64) -> Result<u64> {
        let Some(capacity) = self.capacity_bytes else { return Ok(end) };
        let mut used = 0;
        for other in &self.nodes {
            if let Node::File(file) = other {
                used += file.current.len() as u64;
            }
        }
        let length = self.file(node)?.current.len() as u64;
        Ok(end.min(length + capacity.saturating_sub(used)))
    }
}

fn names(path: &Path) -> impl Iterator<Item = &str> {
    path.components().filter_map(|component| match component {
        Component::Normal(name) => name.to_str(),
        _ => None,
    })
}

impl FileSystem for SimulatedFileSystem {
    fn open(&self, path: &Path, mode: OpenMode) -> Result<Box<dyn File>> {
        let mut state = self.state.lock();
        if mode == OpenMode::CreateEmpty {
            state.count_call()?;
            let (parent, name) = state.parent(path)?;
            match state.find(path) {
                Ok(node) => state.file(node)?.change(Change::Length(0)),
                Err(_) => drop(state.add(parent, name, Node::File(FileNode::default()))?),
            }
        }
        let node = state.find(path)?;
        state.file(node)?;
        drop(state);
        Ok(Box::new(SimulatedFile { state: self.state.clone(), node, holds_lock: Mutex::new(false) }))
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        Ok(self.state.lock().find(path).is_ok())
    }

    fn list(&self, directory: &Path) -> Result<Vec<String>> {
        let state = self.state.lock();
        let node = state.find(directory)?;
        Ok(state.directory_ref(node)?.current.keys().cloned().collect())
    }

    fn create_directories(&self, path: &Path) -> Result<()> {
        let mut state = self.state.lock();
        state.count_call()?;
        let mut node = ROOT;
        for name in names(path) {
            node = match state.directory(node)?.current.get(name) {
                Some(child) => *child,
                None => state.add(node, name, Node::Directory(DirectoryNode::default()))?,
            };
        }
        state.directory(node).map(drop)
    }

    fn rename(&self, source: &Path, target: &Path) -> Result<()> {
        let mut state = self.state.lock();
        state.count_call()?;
        let node = state.find(source)?;
        let (source_parent, source_name) = state.parent(source)?;
        let (target_parent, target_name) = state.parent(target)?;
        if source_parent != target_parent {
            // A crash treats each folder by itself, so only a move that is durable at once stays atomic.
            state.directory(source_parent)?.change(|names| _ = names.remove(source_name));
            state.directory(target_parent)?.change(|names| _ = names.insert(target_name.to_owned(), node));
            state.directory(source_parent)?.sync();
            state.directory(target_parent)?.sync();
            return Ok(());
        }
        state.directory(source_parent)?.change(|names| {
            names.remove(source_name);
            names.insert(target_name.to_owned(), node);
        });
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> Result<()> {
        let mut state = self.state.lock();
        state.count_call()?;
        let node = state.find(path)?;
        state.file(node)?;
        let (parent, name) = state.parent(path)?;
        state.directory(parent)?.change(|names| {
            names.remove(name);
        });
        Ok(())
    }

    fn remove_directory(&self, path: &Path) -> Result<()> {
        let mut state = self.state.lock();
        state.count_call()?;
        let node = state.find(path)?;
        state.directory(node)?;
        let (parent, name) = state.parent(path)?;
        state.directory(parent)?.change(|names| {
            names.remove(name);
        });
        Ok(())
    }

    fn sync_directory(&self, path: &Path) -> Result<()> {
        let mut state = self.state.lock();
        state.count_call()?;
        let node = state.find(path)?;
        state.directory(node)?.sync();
        Ok(())
    }
}

/// The number of bytes written if a write of `length` bytes must end at a page boundary, as it does when the kernel
/// runs out of space or is interrupted.
fn bytes_up_to_page_boundary(offset: u64, length: usize) -> usize {
    ((offset + length as u64) / PAGE_BYTES * PAGE_BYTES).saturating_sub(offset) as usize
}

struct SimulatedFile {
    state: Arc<Mutex<DiskState>>,
    node: usize,
    holds_lock: Mutex<bool>,
}

impl File for SimulatedFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        let mut state = self.state.lock();
        let call_result = state.count_call();
        let end = offset + bytes.len() as u64;
        let writable_bytes = state.writable_end(self.node, end)?.saturating_sub(offset) as usize;

        let (written, result) = match call_result {
            // After a power failure nothing is written. A write that fails by a single injected fault is written in
            // part.
            Err(error) if state.fault_lasts => return Err(error),
            Err(error) => (bytes_up_to_page_boundary(offset, bytes.len() / 2), Err(error)),
            Ok(()) if writable_bytes < bytes.len() => {
                (bytes_up_to_page_boundary(offset, writable_bytes), Err(ErrorKind::StorageFull.into()))
            }
            Ok(()) => (bytes.len(), Ok(())),
        };

        if written > 0 {
            state.file(self.node)?.change(Change::Write { offset, bytes: bytes[..written].to_vec() });
        }
        result
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize> {
        let mut state = self.state.lock();
        if state.has_bad_blocks {
            return Err(std::io::Error::from_raw_os_error(libc::EIO));
        }
        state.longest_read = state.longest_read.max(buffer.len());
        let contents = &state.file(self.node)?.current;
        let begin = (offset as usize).min(contents.len());
        let length = buffer.len().min(contents.len() - begin);
        buffer[..length].copy_from_slice(&contents[begin..begin + length]);
        Ok(length)
    }

    fn length(&self) -> Result<u64> {
        Ok(self.state.lock().file(self.node)?.current.len() as u64)
    }

    fn set_length(&self, length: u64) -> Result<()> {
        let mut state = self.state.lock();
        state.count_call()?;
        state.file(self.node)?.change(Change::Length(length));
        Ok(())
    }

    fn sync_data(&self) -> Result<Duration> {
        let mut state = self.state.lock();
        let call_result = state.count_call();
        let fault_lasts = state.fault_lasts;
        let file = state.file(self.node)?;
        match call_result {
            Ok(()) => file.durable = file.current.clone(),
            Err(error) if fault_lasts => return Err(error),
            Err(error) => {
                file.pending.clear();
                return Err(error);
            }
        }
        file.pending.clear();
        Ok(SYNC_DURATION)
    }

    fn sync_all(&self) -> Result<Duration> {
        self.sync_data()
    }

    fn try_lock(&self) -> Result<bool> {
        let mut held = self.holds_lock.lock();
        let mut state = self.state.lock();
        let file = state.file(self.node)?;
        if file.is_locked && !*held {
            return Ok(false);
        }
        file.is_locked = true;
        *held = true;
        Ok(true)
    }
}

impl Drop for SimulatedFile {
    fn drop(&mut self) {
        if *self.holds_lock.lock()
            && let Ok(file) = self.state.lock().file(self.node)
        {
            file.is_locked = false;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::BTreeSet;
    use std::path::Path;

    use super::SimulatedFileSystem;
    use crate::file::read_whole;
    use crate::{FileSystem, OpenMode};

    const PATH: &str = "/folder/file";

    fn read(disk: &SimulatedFileSystem) -> Option<Vec<u8>> {
        let file = disk.open(Path::new(PATH), OpenMode::Read).ok()?;
        Some(read_whole(&*file).unwrap())
    }

    #[test]
    fn unsynced_writes_may_be_lost_sector_by_sector() {
        let disk = SimulatedFileSystem::new();
        disk.create_directories(Path::new("/folder")).unwrap();
        let file = disk.open(Path::new(PATH), OpenMode::CreateEmpty).unwrap();
        assert!((0..50).any(|seed| read(&disk.crash(seed)).is_none()), "the name is not durable");
        disk.sync_directory(Path::new("/")).unwrap();
        disk.sync_directory(Path::new("/folder")).unwrap();
        file.write_at(0, &[1; 1024]).unwrap();
        file.sync_data().unwrap();
        file.write_at(0, &[2; 1024]).unwrap();
        let found: BTreeSet<_> = (0..100)
            .map(|seed| {
                let found = read(&disk.crash(seed)).unwrap();
                assert!(found[..512].iter().all(|byte| *byte == found[0]), "a sector is whole");
                (found.len(), found[0], found[512])
            })
            .collect();
        assert_eq!(found, BTreeSet::from([(1024, 1, 1), (1024, 1, 2), (1024, 2, 1), (1024, 2, 2)]));
        file.sync_data().unwrap();
        assert!((0..100).all(|seed| read(&disk.crash(seed)).unwrap() == [2; 1024]));
    }

    #[test]
    fn the_same_seed_gives_the_same_disk() {
        let disk = SimulatedFileSystem::new();
        disk.create_directories(Path::new("/folder")).unwrap();
        let file = disk.open(Path::new(PATH), OpenMode::CreateEmpty).unwrap();
        file.write_at(100, &[3; 5000]).unwrap();
        for seed in 0..20 {
            assert_eq!(read(&disk.crash(seed)), read(&disk.crash(seed)));
        }
    }
}
