//! A library for `LD_PRELOAD` that stops the monotonic clock of a process, as soon as the file exists that the variable
//! `CLOCK_STOP_FILE` names. From then on, no timer fires and no sleep ends.
//!
//! Under valgrind, a member is some fifty times slower. With a running clock it would explain each request as a slow
//! one, and its periodic work would grow with the load of the machine.

#![cfg(target_os = "linux")]
#![allow(unsafe_code)]
#![allow(clippy::missing_safety_doc, reason = "each function has the contract of the C function that it replaces")]

use std::ffi::{c_int, c_long, c_void};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI64, AtomicPtr};
use std::{io, mem, ptr};

use libc::{CLOCK_MONOTONIC, clockid_t, epoll_event, timespec};

const NANOSECONDS_PER_SECOND: i64 = 1_000_000_000;

/// The time in nanoseconds at which the clock has stopped; 0 while it runs.
static STOPPED_AT: AtomicI64 = AtomicI64::new(0);

#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    // The real time is read before the check, so that it is never later than the time of the stop.
    if clock != CLOCK_MONOTONIC || STOPPED_AT.load(SeqCst) == 0 {
        let result = unsafe { read_real_clock(clock, time) };
        if clock != CLOCK_MONOTONIC || !is_stopped() {
            return result;
        }
    }
    let now = STOPPED_AT.load(SeqCst);
    unsafe { *time = timespec { tv_sec: now / NANOSECONDS_PER_SECOND, tv_nsec: now % NANOSECONDS_PER_SECOND } };
    0
}

/// A wait that began before the stop may time out. tokio then runs only the timers that were due before the stop, and
/// these must not be left for a later wake-up.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn epoll_wait(epoll: c_int, events: *mut epoll_event, capacity: c_int, timeout: c_int) -> c_int {
    let timeout = if timeout > 0 && is_stopped() { -1 } else { timeout };
    unsafe { libc::epoll_pwait(epoll, events, capacity, timeout, ptr::null()) }
}

/// Rust's standard library and `parking_lot` wait on futexes through this function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long {
    let is_wait = number == libc::SYS_futex
        && matches!(b as c_int & !libc::FUTEX_PRIVATE_FLAG, libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET);
    loop {
        // The fourth argument of a wait points to its timeout.
        let d = if is_wait && is_stopped() { 0 } else { d };
        let result = unsafe { real_syscall()(number, a, b, c, d, e, f) };
        let has_timed_out = result == -1 && io::Error::last_os_error().raw_os_error() == Some(libc::ETIMEDOUT);
        if !(is_wait && has_timed_out && is_stopped()) {
            return result;
        }
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_nanosleep(
    clock: clockid_t,
    flags: c_int,
    time: *const timespec,
    left: *mut timespec,
) -> c_int {
    if unsafe { real_syscall()(libc::SYS_clock_nanosleep, clock, flags, time, left) } == -1 {
        return unsafe { *libc::__errno_location() };
    }
    while is_stopped() {
        unsafe { libc::pause() };
    }
    0
}

fn is_stopped() -> bool {
    if STOPPED_AT.load(SeqCst) != 0 {
        return true;
    }

    // SAFETY: both names end with a null byte. The caller's `errno` is restored.
    let must_stop = unsafe {
        let errno = *libc::__errno_location();
        let file = libc::getenv(c"CLOCK_STOP_FILE".as_ptr());
        let exists = !file.is_null() && libc::access(file, libc::F_OK) == 0;
        *libc::__errno_location() = errno;
        exists
    };
    if must_stop {
        let mut now = timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: the call only writes to `now`.
        unsafe { read_real_clock(CLOCK_MONOTONIC, &raw mut now) };
        // If another thread was first, its time counts.
        STOPPED_AT.compare_exchange(0, now.tv_sec * NANOSECONDS_PER_SECOND + now.tv_nsec, SeqCst, SeqCst).ok();
    }
    must_stop
}

unsafe fn read_real_clock(clock: clockid_t, time: *mut timespec) -> c_int {
    unsafe { real_syscall()(libc::SYS_clock_gettime, clock, time) as c_int }
}

/// The C library's `syscall`. A `OnceLock` would wait through ours.
fn real_syscall() -> unsafe extern "C" fn(c_long, ...) -> c_long {
    static ADDRESS: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
    if ADDRESS.load(SeqCst).is_null() {
        // SAFETY: the name ends with a null byte.
        ADDRESS.store(unsafe { libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()) }, SeqCst);
    }
    // SAFETY: the C library has that function, with this signature.
    unsafe { mem::transmute(ADDRESS.load(SeqCst)) }
}
