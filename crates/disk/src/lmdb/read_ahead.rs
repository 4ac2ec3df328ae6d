//! Suspends the kernel's read-ahead while values are fetched from all over the file.
//!
//! Hashes and copies need the read-ahead. But a list of keys that were written in no order would load a whole window
//! for each small value, and push the pages that it needs next out of a small page cache.

use std::ops::Range;
use std::sync::OnceLock;

use parking_lot::Mutex;

/// Values that lie this far apart share no read-ahead window, and belong to a file that may exceed the page cache.
const JUMP_BYTES_MIN: usize = 16 << 20;

/// The read-ahead of one memory map.
#[derive(Default)]
pub(super) struct ReadAhead {
    map: OnceLock<Option<Range<usize>>>,
    /// How many fetches have suspended it.
    suspensions: Mutex<usize>,
}

impl ReadAhead {
    pub(super) fn begin_fetch(&self) -> Fetch<'_> {
        Fetch { read_ahead: self, previous_address: None, is_scattered: false }
    }

    /// The advice is for the whole map, because the kernel would otherwise split it.
    #[allow(unsafe_code)]
    fn advise(&self, advice: libc::c_int) {
        if let Some(Some(map)) = self.map.get() {
            // SAFETY: advice about the order of reads changes no memory. Without it, reads are only slower.
            unsafe { libc::madvise(std::ptr::without_provenance_mut(map.start), map.len(), advice) };
        }
    }
}

/// One fetch of several values. The read-ahead is off from its first long jump until it is dropped.
pub(super) struct Fetch<'a> {
    read_ahead: &'a ReadAhead,
    previous_address: Option<usize>,
    pub(super) is_scattered: bool,
}

impl Fetch<'_> {
    /// Records where a value was found, which must be in the memory map.
    pub(super) fn record(&mut self, value: &[u8]) {
        let address = value.as_ptr().addr();
        let jump_bytes = self.previous_address.replace(address).map_or(0, |previous| previous.abs_diff(address));
        if self.is_scattered || jump_bytes < JUMP_BYTES_MIN {
            return;
        }

        self.is_scattered = true;
        self.read_ahead.map.get_or_init(|| mapping_around(address));
        let mut suspensions = self.read_ahead.suspensions.lock();
        *suspensions += 1;
        if *suspensions == 1 {
            self.read_ahead.advise(libc::MADV_RANDOM);
        }
    }
}

impl Drop for Fetch<'_> {
    fn drop(&mut self) {
        if self.is_scattered {
            let mut suspensions = self.read_ahead.suspensions.lock();
            *suspensions -= 1;
            if *suspensions == 0 {
                self.read_ahead.advise(libc::MADV_NORMAL);
            }
        }
    }
}

/// LMDB does not tell where it has mapped its file. `None` on a system without `/proc`.
fn mapping_around(address: usize) -> Option<Range<usize>> {
    let maps = std::fs::read("/proc/self/maps").ok()?;
    String::from_utf8_lossy(&maps).lines().filter_map(addresses_of).find(|mapping| mapping.contains(&address))
}

/// Parses the beginning of a line such as `7eef78000000-7fef78000000 r--s …`.
fn addresses_of(line: &str) -> Option<Range<usize>> {
    let (start, end) = line.split(' ').next()?.split_once('-')?;
    Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_read_ahead_is_off_only_while_a_fetch_jumps() {
        let map = vec![0; 4 * JUMP_BYTES_MIN];
        let is_off = || {
            let mappings = std::fs::read_to_string("/proc/self/smaps").expect("Linux has it");
            let is_other = |line: &&str| addresses_of(line).is_none_or(|all| !all.contains(&map.as_ptr().addr()));
            let flags = mappings.lines().skip_while(is_other).find(|line| line.starts_with("VmFlags:"));
            flags.expect("every mapping has flags").contains(" rr")
        };
        let read_ahead = ReadAhead::default();
        let fetch = |offsets: [usize; 2]| {
            let mut fetch = read_ahead.begin_fetch();
            offsets.into_iter().for_each(|offset| fetch.record(&map[offset..]));
            fetch
        };

        let _near = fetch([0, 100_000]);
        assert!(!is_off());
        let [first, second] = [[0, JUMP_BYTES_MIN], [JUMP_BYTES_MIN, 0]].map(fetch);
        drop(first);
        assert!(is_off());
        drop(second);
        assert!(!is_off());
    }
}
