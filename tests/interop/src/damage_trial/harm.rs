//! What a disk does to a member's files in the damage trial: it flips a bit, loses a block, or returns an old one.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_testkit::process::{Member, Signal};
use kvorum_testkit::tools;

use crate::random::Random;

const BLOCK_BYTES: usize = 4096;

/// A copy of the member's data directory from an earlier time, as a snapshot of its volume would hold it.
pub struct OlderFiles(PathBuf);

impl OlderFiles {
    pub fn copy(member: &mut Member) -> Result<Self, String> {
        let copy = member.folder().join("older");
        member.signal(Signal::STOP);
        let copied = tools::run(Command::new("cp").arg("-R").args([&member.folder().join("data"), &copy]));
        member.signal(Signal::CONT);
        copied.map(|_| Self(copy))
    }

    /// Replaces the data directory `data` by this copy.
    pub fn put_back(&self, data: &Path) {
        std::fs::remove_dir_all(data).expect("the directory exists");
        std::fs::rename(&self.0, data).expect("the copy exists");
    }

    /// Damages the data directory `data`, and says how. With `may_lose_all`, the whole directory is sometimes lost, or
    /// replaced by the older copy.
    pub fn harm(&self, data: &Path, random: &mut Random, may_lose_all: bool) -> String {
        if may_lose_all && random.chance(20) {
            if random.chance(50) {
                std::fs::remove_dir_all(data).expect("the directory exists");
                return "the data directory was lost".to_owned();
            }
            self.put_back(data);
            return "the data directory was replaced by an older copy".to_owned();
        }
        // A running member may remove the chosen file at any time.
        std::iter::repeat_with(|| self.harm_block(data, random)).flatten().next().expect("the search has no end")
    }

    /// Changes one used block of one file. `None` if the chosen block cannot be changed in the chosen way.
    fn harm_block(&self, data: &Path, random: &mut Random) -> Option<String> {
        let extension = random.pick(&["mdb", "mdb", "mdb", "mdb", "mdb", "mdb", "wal", "wal", "wal", ""]);
        let is_chosen = |path: &PathBuf| match path.extension() {
            Some(found) if found == "mdb" || found == "wal" => found == extension && !path.ends_with("lock.mdb"),
            _ => extension.is_empty(),
        };
        let files: Vec<PathBuf> = files_in(data).into_iter().filter(is_chosen).collect();
        let path = (!files.is_empty()).then(|| random.pick(&files))?;
        let name = path.strip_prefix(data).expect("it is in the directory");

        let bytes = read_used(&path)?;
        let offset = random.below(bytes.len().div_ceil(BLOCK_BYTES)) * BLOCK_BYTES;
        let block = &bytes[offset..bytes.len().min(offset + BLOCK_BYTES)];
        let (what, offset, changed) = match random.below(3) {
            0 => {
                let place = random.below(block.len());
                ("a flipped bit", offset + place, vec![block[place] ^ (1 << random.below(8))])
            }
            1 => ("a block of zeros", offset, vec![0; block.len()]),
            _ => {
                let mut older = vec![0; block.len()];
                File::open(self.0.join(name)).ok()?.read_at(&mut older, offset as u64).ok()?;
                ("an older block", offset, older)
            }
        };
        if bytes[offset..].starts_with(&changed) {
            return None;
        }
        File::options().write(true).open(&path).ok()?.write_all_at(&changed, offset as u64).ok()?;
        Some(format!("{} got {what} at byte {offset}", name.display()))
    }
}

/// The file without the zeros at its end; `None` if that leaves nothing.
fn read_used(path: &Path) -> Option<Vec<u8>> {
    // Log segments are long, but a trial uses only their beginning.
    let mut bytes = vec![0; 2 << 20];
    let length = File::open(path).ok()?.read_at(&mut bytes, 0).ok()?;
    bytes.truncate(bytes[..length].iter().rposition(|byte| *byte != 0)? + 1);
    Some(bytes)
}

fn files_in(folder: &Path) -> Vec<PathBuf> {
    let mut children: Vec<PathBuf> =
        std::fs::read_dir(folder).into_iter().flatten().flatten().map(|child| child.path()).collect();
    children.sort();
    children.into_iter().flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}
