//! When the program `kvorum` uses Linux's transparent huge pages. Its allocator asks for them, and they save page faults
//! in a large store. But each takes 2 MiB however little of it is used, which doubles the memory of a small member. So
//! they are off until the database is large. The settings of a program that embeds a member are never changed.

use std::sync::atomic::{AtomicBool, Ordering};

/// From this size in use on, huge pages are allowed.
const DATABASE_BYTES_MIN: u64 = 32 * 1024 * 1024;

static IS_POSTPONED: AtomicBool = AtomicBool::new(false);

/// Turns huge pages off for this process, unless they are off already. To be called before anything is allocated.
pub fn postpone() {
    IS_POSTPONED.store(set_disabled(true), Ordering::Relaxed);
}

/// Undoes [`postpone`].
pub fn allow() {
    if IS_POSTPONED.swap(false, Ordering::Relaxed) {
        set_disabled(false);
    }
}

pub(crate) fn note_database_size(in_use_bytes: u64) {
    if in_use_bytes >= DATABASE_BYTES_MIN {
        allow();
    }
}

/// Returns whether the setting has changed.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn set_disabled(is_disabled: bool) -> bool {
    let (value, unused) = (libc::c_ulong::from(is_disabled), libc::c_ulong::MIN);
    // SAFETY: both calls take only numbers.
    unsafe {
        (libc::prctl(libc::PR_GET_THP_DISABLE, unused, unused, unused, unused) != 0) != is_disabled
            && libc::prctl(libc::PR_SET_THP_DISABLE, value, unused, unused, unused) == 0
    }
}

#[cfg(not(target_os = "linux"))]
fn set_disabled(_: bool) -> bool {
    false
}
