//! Hints to the operating system's scheduler. They affect only the calling thread, and nothing relies on them.

/// The shortest time slice that Linux accepts.
#[cfg(target_os = "linux")]
const SLICE_NANOSECONDS: u64 = 100_000;

/// Requests short time slices, so that a thread that answers requests runs soon after a wake-up. From Linux 6.12 on,
/// such a thread runs before threads in the middle of a long slice (a backend commit, a compaction step) without
/// getting a larger share of the CPU. Older kernels ignore the request.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
pub fn prefer_short_slices() {
    let Ok(nice) = rustix::process::getpriority_process(None) else { return };
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: 0,
        sched_flags: libc::SCHED_FLAG_KEEP_POLICY as u64,
        sched_nice: nice,
        sched_priority: 0,
        sched_runtime: SLICE_NANOSECONDS,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: `size` is the structure's size, and the kernel only reads it. If the call fails, scheduling stays
    // unchanged.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
}

#[cfg(not(target_os = "linux"))]
pub fn prefer_short_slices() {}

/// Priority of background threads. The lowest (19) would get a sixtieth of the CPU time of another program's thread,
/// and stall for seconds on a busy machine; 10 gets a tenth.
#[cfg(target_os = "linux")]
const NICE: i32 = 10;

/// Lowers the priority of the calling thread, for background work.
#[cfg(target_os = "linux")]
pub fn prefer_others() {
    // On Linux, this call changes only the calling thread.
    if let Err(error) = rustix::process::setpriority_process(None, NICE) {
        tracing::debug!(error = %error, "could not lower a background thread's priority");
    }
}

#[cfg(not(target_os = "linux"))]
pub fn prefer_others() {}
