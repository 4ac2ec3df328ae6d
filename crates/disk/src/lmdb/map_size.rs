//! Decides how much address space to reserve for an LMDB file. A reservation allocates no memory, but it counts towards
//! the process's limit of address space (`ulimit -v`). The file cannot outgrow its reservation while it is open.

use std::io;

use heed::MdbError;
use rustix::process::{Resource, getrlimit};

use super::PAGE_BYTES_MAX;

/// The reservation if address space is not limited.
pub(super) const MAP_SIZE_BYTES_MAX: usize = 1 << 40;

/// The smallest reservation, and the least room for a file to grow.
const MAP_SIZE_BYTES_MIN: usize = 64 << 20;

/// If address space is limited, it is divided into this many equal shares: for the live LMDB file, for the file that
/// replaces it, and for the heap.
pub const ADDRESS_SPACE_SHARES: u64 = 3;

/// Calls `open` with the preferred map size. While `open` fails for lack of address space, retries with half the size,
/// down to the file's size plus a minimum of room to grow.
pub(super) fn with_largest<T>(file_bytes: u64, open: impl Fn(usize) -> heed::Result<T>) -> heed::Result<T> {
    let mut map_size = preferred(getrlimit(Resource::As).current, file_bytes);
    let smallest = usize::try_from(file_bytes).unwrap_or(usize::MAX).saturating_add(MAP_SIZE_BYTES_MIN);
    loop {
        match open(map_size.next_multiple_of(PAGE_BYTES_MAX)) {
            Err(error) if is_map_too_large(&error) && map_size > smallest => map_size = (map_size / 2).max(smallest),
            result => return result,
        }
    }
}

/// The map size to try first: the file's share of the address space. A file that fills or exceeds its share still gets
/// room to grow by a quarter.
fn preferred(address_space_bytes: Option<u64>, file_bytes: u64) -> usize {
    let share = address_space_bytes.map_or(u64::MAX, |bytes| bytes / ADDRESS_SPACE_SHARES);
    let bytes = share.max(file_bytes + (file_bytes / 4).max(MAP_SIZE_BYTES_MIN as u64));
    usize::try_from(bytes).unwrap_or(usize::MAX).min(MAP_SIZE_BYTES_MAX)
}

/// Advice to append to the error's message if a limit on the address space may have caused the error; otherwise empty.
pub(super) fn advice(error: &heed::Error) -> String {
    match getrlimit(Resource::As).current {
        Some(limit) if is_out_of_memory(error) || matches!(error, heed::Error::Mdb(MdbError::MapFull)) => format!(
            "; the address space of the process is limited to {limit} bytes: raise `ulimit -v` or `LimitAS=` to \
             {ADDRESS_SPACE_SHARES} times the size of the database file or more"
        ),
        _ => String::new(),
    }
}

/// The kernel rejects a map that is too large with ENOMEM, and valgrind with EINVAL.
fn is_map_too_large(error: &heed::Error) -> bool {
    is_out_of_memory(error) || matches!(error, heed::Error::Io(error) if error.kind() == io::ErrorKind::InvalidInput)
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

    #[test]
    fn a_rejected_map_is_halved_until_it_fits() {
        for kind in [io::ErrorKind::OutOfMemory, io::ErrorKind::InvalidInput] {
            let open = |bytes| if bytes <= 100 << 20 { Ok(bytes) } else { Err(heed::Error::Io(kind.into())) };
            assert!(with_largest(0, open).is_ok_and(|bytes| bytes >= MAP_SIZE_BYTES_MIN), "{kind}");
        }
    }
}
