//! Counts the bytes that reach a block device. `/proc/PID/io` cannot: it counts pages when they become dirty, whether
//! or not all of them are written, and leaves out the file system's journal.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_testkit::{Folder, tools};

/// The unit of the kernel's block device counters, whatever the device's own sector size.
const SECTOR_BYTES: u64 = 512;

/// The image is sparse: it takes only the space that is written.
const IMAGE_BYTES: u64 = 32 << 30;

/// An ext4 file system on a loop device, to which only the measured servers write. Drop it after them. If the system
/// allows none, it is a plain folder that counts nothing.
pub struct Device {
    folder: Folder,
    is_mounted: bool,
}

/// The bytes that a device has written since a moment.
pub struct Counter(Option<(PathBuf, u64)>);

impl Device {
    pub fn below(parent: &Path) -> Result<Device, String> {
        let folder = Folder::below(parent).map_err(|error| format!("{}: {error}", parent.display()))?;
        let mounted = mount(&folder).inspect_err(|error| {
            eprintln!("bytes written are not counted, which needs root, mkfs.ext4 and a free loop device: {error}");
        });
        Ok(Device { folder, is_mounted: mounted.is_ok() })
    }

    pub fn path(&self) -> &Path {
        &self.folder
    }

    pub fn counter(&self) -> Counter {
        if self.is_mounted { Counter::start(&self.folder) } else { Counter(None) }
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        if self.is_mounted
            && let Err(error) = tools::run(Command::new("umount").arg("--lazy").arg(self.path()))
        {
            eprintln!("{error}");
        }
    }
}

impl Counter {
    /// Counts at the device of `folder`, with the writes of all other programs to it.
    pub fn start(folder: &Path) -> Counter {
        Counter(written_bytes(folder).map(|bytes| (folder.to_owned(), bytes)))
    }

    /// Includes what was still in the kernel's cache. `None` without a block device.
    pub fn bytes(&self) -> Option<f64> {
        let (folder, before) = self.0.as_ref()?;
        Some((written_bytes(folder)? - before) as f64)
    }
}

fn mount(folder: &Path) -> Result<(), String> {
    if !rustix::process::geteuid().is_root() {
        return Err("this is not root".to_owned());
    }
    // The loop device keeps the file open, so its name can go at once.
    let image = tempfile::NamedTempFile::new_in(folder.with_file_name("")).map_err(|error| error.to_string())?;
    image.as_file().set_len(IMAGE_BYTES).map_err(|error| error.to_string())?;
    // By default, the kernel would initialize the inode tables while the servers are measured.
    let options = ["-q", "-T", "largefile4", "-E", "lazy_itable_init=0,lazy_journal_init=0"];
    tools::run(Command::new("mkfs.ext4").args(options).arg(image.path()))?;
    tools::run(Command::new("mount").args(["-o", "loop"]).arg(image.path()).arg(folder)).map(drop)
}

/// Syncs the file system of `folder`, and returns all bytes that its device has written.
fn written_bytes(folder: &Path) -> Option<u64> {
    rustix::fs::syncfs(File::open(folder).ok()?).ok()?;
    let device = fs::metadata(folder).ok()?.dev();
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    parse_written_bytes(&fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?)
}

/// The sectors written are the 7th field.
fn parse_written_bytes(stat: &str) -> Option<u64> {
    Some(stat.split_whitespace().nth(6)?.parse::<u64>().ok()? * SECTOR_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sectors_written_of_a_device() {
        let stat =
            "    8377     4019   735366     2633   179054   164520  9437184   127113        0    37612   131523\n";
        assert_eq!(parse_written_bytes(stat), Some(9_437_184 * 512));
        assert_eq!(parse_written_bytes("1 2 3"), None);
    }
}
