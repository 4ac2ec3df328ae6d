//! How much address space to reserve for a file. A reservation allocates nothing, but the file cannot outgrow it while it
//! is open, and it counts towards the process's limit of address space (`ulimit -v`).

use std::io;

use heed::MdbError;
use rustix::process::{Resource, getrlimit};

use super::PAGE_BYTES_MAX;

/// The reservation if address space is not limited.
pub(super) const MAP_SIZE_BYTES_MAX: usize = 1 << 40;

/// The smallest reservation, and the least room for a file to grow.
const MAP_SIZE_BYTES_MIN: usize = 64 << 20;

/// Limited address space is divided between the live file, the one that replaces it, and the heap.
pub const ADDRESS_SPACE_SHARES: u64 = 3;

/// Calls `open` with the preferred size, and with smaller ones while the system has no room for it.
pub(super) fn with_largest<T>(file_bytes: u64, open: impl Fn(usize) -> heed::Result<T>) -> heed::Result<T> {
    let mut map_size = preferred(getrlimit(Resource::As).current, file_bytes);
    let smallest = usize::try_from(file_bytes).unwrap_or(usize::MAX).saturating_add(MAP_SIZE_BYTES_MIN);
    loop {
        match open(map_size.next_multiple_of(PAGE_BYTES_MAX)) {
            Err(error) if is_out_of_memory(&error) && map_size > smallest => map_size = (map_size / 2).max(smallest),
            result => return result,
        }
    }
}

/// A file that has outgrown its share gets room for another quarter.
fn preferred(address_space_bytes: Option<u64>, file_bytes: u64) -> usize {
    let share = address_space_bytes.map_or(u64::MAX, |bytes| bytes / ADDRESS_SPACE_SHARES);
    let bytes = share.max(file_bytes + (file_bytes / 4).max(MAP_SIZE_BYTES_MIN as u64));
    usize::try_from(bytes).unwrap_or(usize::MAX).min(MAP_SIZE_BYTES_MAX)
}

/// What to add to the text of an error.
pub(super) fn advice(error: &heed::Error) -> String {
    match getrlimit(Resource::As).current {
        Some(limit) if is_out_of_memory(error) || matches!(error, heed::Error::Mdb(MdbError::MapFull)) => format!(
            "; the address space of the process is limited to {limit} bytes: raise `ulimit -v` or `LimitAS=` to \
             {ADDRESS_SPACE_SHARES} times the size of the database file or more"
        ),
        _ => String::new(),
    }
}

fn is_out_of_memory(error: &heed::Error) -> bool {
    matches!(error, heed::Error::Io(error) if error.kind() == io::ErrorKind::OutOfMemory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_leaves_room_for_another_and_for_the_heap() {
        assert_eq!(preferred(None, 8 << 30), 1 << 40);
        assert_eq!(preferred(Some(18 << 30), 0), 6 << 30);
        assert_eq!(preferred(Some(18 << 30), 8 << 30), 10 << 30);
        assert_eq!(preferred(Some(1), 0), 64 << 20);
    }
}
