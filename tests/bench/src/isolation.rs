//! Runs work on a thread with a network or a core of its own. The threads and processes that it starts inherit them.

#![allow(unsafe_code)] // rustix has these calls only with a further feature, and `unshare` is unsafe there too.

use std::io::Error;
use std::process::Command;

use kvorum_testkit::tools;

/// In a new network namespace, which has only loopback.
pub fn in_own_network<Done: Send>(work: impl FnOnce() -> Result<Done, String> + Send) -> Result<Done, String> {
    on_own_thread(|| {
        // SAFETY: it takes no pointer, and changes only which network this thread's new sockets belong to.
        if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
            return Err(format!("a network namespace needs root: {}", Error::last_os_error()));
        }
        tools::run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        work()
    })
}

/// On the core on which it begins.
pub fn on_one_core<Done: Send>(work: impl FnOnce() -> Result<Done, String> + Send) -> Result<Done, String> {
    on_own_thread(|| {
        // SAFETY: zeros are the empty set, and the size is that of the set.
        let failed = unsafe {
            let mut cores: libc::cpu_set_t = std::mem::zeroed();
            libc::CPU_SET(libc::sched_getcpu().max(0) as usize, &mut cores);
            libc::sched_setaffinity(0, size_of_val(&cores), &cores) != 0
        };
        if failed { Err(format!("cannot keep to one core: {}", Error::last_os_error())) } else { work() }
    })
}

/// A panic becomes an error.
pub fn on_own_thread<Done: Send>(work: impl FnOnce() -> Result<Done, String> + Send) -> Result<Done, String> {
    std::thread::scope(|scope| scope.spawn(work).join().map_err(|_| "the case panicked".to_owned())?)
}
