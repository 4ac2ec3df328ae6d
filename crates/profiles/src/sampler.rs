//! Records what the process's threads are doing, a hundred times in each second of CPU time, by the signal SIGPROF.
//!
//! The signal may interrupt a thread anywhere, also while it allocates memory or holds a lock. So its handler does
//! neither: it writes numbers into memory that exists already, and reads the stack with a system call that fails
//! instead of crashing. It follows frame pointers; code that is compiled without them appears with shortened stacks.

use std::time::Duration;

/// CPU time between two samples, as in Go.
pub const PERIOD: Duration = Duration::from_millis(10);

/// What one thread was doing at one moment.
pub struct Sample {
    pub thread_id: u64,
    /// Code addresses, innermost first.
    pub stack: Vec<u64>,
}

#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
pub use supported::Sampler;
#[cfg(not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))))]
pub use unsupported::Sampler;

#[cfg(not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))))]
mod unsupported {
    use super::Sample;

    pub struct Sampler;

    impl Sampler {
        pub fn start() -> Result<Sampler, crate::ProfileError> {
            Err(crate::ProfileError::Unsupported)
        }

        pub fn stop(self) -> Vec<Sample> {
            Vec::new()
        }
    }
}

#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
#[allow(unsafe_code)]
mod supported {
    use std::fs::File;
    use std::io;
    use std::os::fd::{AsRawFd, RawFd};
    use std::ptr::null_mut;
    use std::sync::atomic::{AtomicI32, AtomicU64, AtomicUsize, Ordering};
    use std::time::{Duration, Instant};

    use super::{PERIOD, Sample};
    use crate::limits::{PROFILE_FRAMES_MAX, PROFILE_SAMPLES_MAX};

    /// No thread's stack is larger.
    const STACK_BYTES_MAX: u64 = 64 * 1024 * 1024;
    /// How long to wait for handlers that still run after the last signal.
    const LAST_HANDLERS: Duration = Duration::from_secs(1);

    /// All samples, each with its thread and its frames. Unused words are 0, and cost no memory until the first
    /// profile.
    static FRAMES: [AtomicU64; PROFILE_SAMPLES_MAX * PROFILE_FRAMES_MAX] =
        [const { AtomicU64::new(0) }; PROFILE_SAMPLES_MAX * PROFILE_FRAMES_MAX];
    static SAMPLES: AtomicUsize = AtomicUsize::new(0);
    static HANDLERS: AtomicUsize = AtomicUsize::new(0);
    /// `/proc/self/mem`; -1 while there is no profile.
    static MEMORY: AtomicI32 = AtomicI32::new(-1);

    /// A running profile. There must be only one at a time.
    pub struct Sampler {
        memory: File,
    }

    impl Sampler {
        pub fn start() -> Result<Sampler, crate::ProfileError> {
            let memory =
                File::open("/proc/self/mem").map_err(|error| crate::ProfileError::Sampler("/proc/self/mem", error))?;
            used_frames().iter().for_each(|frame| frame.store(0, Ordering::Relaxed));
            SAMPLES.store(0, Ordering::Release);
            install_handler().map_err(|error| crate::ProfileError::Sampler("cannot handle SIGPROF", error))?;
            MEMORY.store(memory.as_raw_fd(), Ordering::Release);
            let sampler = Sampler { memory };
            set_timer(PERIOD).map_err(|error| crate::ProfileError::Sampler("cannot start a timer", error))?;
            Ok(sampler)
        }

        /// Ends the profile.
        pub fn stop(self) -> Vec<Sample> {
            drop(self);
            let sample = |words: &[AtomicU64]| {
                let mut words = words.iter().map(|word| word.load(Ordering::Relaxed));
                let thread_id = words.next().unwrap_or(0);
                Sample { thread_id, stack: words.take_while(|address| *address != 0).collect() }
            };
            used_frames().chunks(PROFILE_FRAMES_MAX).map(sample).filter(|sample| !sample.stack.is_empty()).collect()
        }
    }

    impl Drop for Sampler {
        fn drop(&mut self) {
            let _stopped = set_timer(Duration::ZERO);
            MEMORY.store(-1, Ordering::Release);
            // The file must stay open until no handler uses it.
            let began = Instant::now();
            while HANDLERS.load(Ordering::Acquire) > 0 && began.elapsed() < LAST_HANDLERS {
                std::thread::sleep(Duration::from_millis(1));
            }
            debug_assert!(self.memory.as_raw_fd() >= 0);
        }
    }

    fn used_frames() -> &'static [AtomicU64] {
        &FRAMES[..SAMPLES.load(Ordering::Acquire).min(PROFILE_SAMPLES_MAX) * PROFILE_FRAMES_MAX]
    }

    fn install_handler() -> io::Result<()> {
        // SAFETY: an action of zeros is valid, and `record` does only what a signal handler may do. The handler stays
        // installed, because a late signal without one would end the process.
        let result = unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = record as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART | libc::SA_ONSTACK;
            libc::sigaction(libc::SIGPROF, &raw const action, null_mut())
        };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Zero stops the timer.
    fn set_timer(period: Duration) -> io::Result<()> {
        let time = libc::timeval { tv_sec: 0, tv_usec: libc::suseconds_t::from(period.subsec_micros()) };
        let timer = libc::itimerval { it_interval: time, it_value: time };
        // SAFETY: the timer is valid, and the old one is not requested.
        let result = unsafe { libc::setitimer(libc::ITIMER_PROF, &raw const timer, null_mut()) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    extern "C" fn record(_: libc::c_int, _: *mut libc::siginfo_t, context: *mut libc::c_void) {
        HANDLERS.fetch_add(1, Ordering::AcqRel);
        let memory = MEMORY.load(Ordering::Acquire);
        if memory >= 0 {
            let first = SAMPLES.fetch_add(1, Ordering::AcqRel).saturating_mul(PROFILE_FRAMES_MAX);
            if let Some(sample) = FRAMES.get(first..first.saturating_add(PROFILE_FRAMES_MAX)) {
                // SAFETY: the kernel passes a valid context to a handler with SA_SIGINFO.
                let registers = unsafe { registers(context.cast()) };
                walk(memory, registers, sample);
            }
        }
        HANDLERS.fetch_sub(1, Ordering::AcqRel);
    }

    struct Registers {
        code: u64,
        stack: u64,
        frame: u64,
    }

    #[cfg(target_arch = "x86_64")]
    unsafe fn registers(context: *const libc::ucontext_t) -> Registers {
        // SAFETY: guaranteed by the caller.
        let registers = unsafe { &(*context).uc_mcontext.gregs };
        let register = |index: libc::c_int| registers[index as usize] as u64;
        Registers { code: register(libc::REG_RIP), stack: register(libc::REG_RSP), frame: register(libc::REG_RBP) }
    }

    #[cfg(target_arch = "aarch64")]
    unsafe fn registers(context: *const libc::ucontext_t) -> Registers {
        // SAFETY: guaranteed by the caller.
        let context = unsafe { &(*context).uc_mcontext };
        Registers { code: context.pc, stack: context.sp, frame: context.regs[29] }
    }

    fn walk(memory: RawFd, registers: Registers, sample: &[AtomicU64]) {
        let Registers { code, stack, mut frame } = registers;
        let [thread, innermost, callers @ ..] = sample else { return };
        // SAFETY: this call has no arguments and cannot fail.
        let thread_id = unsafe { libc::syscall(libc::SYS_gettid) };
        thread.store(thread_id as u64, Ordering::Relaxed);
        innermost.store(code, Ordering::Relaxed);
        let mut lowest = stack;
        for caller in callers {
            if frame % 8 != 0 || frame < lowest || frame - stack > STACK_BYTES_MAX {
                return;
            }
            let Some([next, address]) = read_pair(memory, frame) else { return };
            if address == 0 {
                return;
            }
            // The address after the call may belong to the next function.
            caller.store(address - 1, Ordering::Relaxed);
            lowest = frame + 16;
            frame = next;
        }
    }

    /// Reads two words of this process's memory. `None` if the address is not valid.
    fn read_pair(memory: RawFd, address: u64) -> Option<[u64; 2]> {
        let mut pair = [0_u64; 2];
        let size = size_of_val(&pair);
        let offset = libc::off_t::try_from(address).ok()?;
        // SAFETY: errno is a variable of this thread, and is restored because the interrupted code may be about to read
        // it. `pread` writes at most `size` bytes into `pair`.
        unsafe {
            let errno = libc::__errno_location();
            let before = *errno;
            let read = libc::pread(memory, pair.as_mut_ptr().cast(), size, offset);
            *errno = before;
            (usize::try_from(read) == Ok(size)).then_some(pair)
        }
    }
}

#[cfg(all(test, target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod tests {
    use super::*;
    use crate::symbols::Symbols;
    use std::hint::black_box;

    /// Calls no other function, so that samples name this one.
    #[inline(never)]
    fn busy(rounds: u64) -> u64 {
        let mut sum = 0;
        let mut round = 0;
        while round < rounds {
            sum ^= round << 1;
            round += 1;
        }
        sum
    }

    /// Other tests of this process appear in the samples too, so one profile may not be enough.
    #[test]
    fn a_busy_function_is_found() {
        let mut symbols = Symbols::of_this_process();
        let mut finds_it = || {
            let sampler = Sampler::start().expect("profiles are supported here");
            black_box(busy(black_box(20_000_000)));
            let samples = sampler.stop();
            samples.iter().any(|sample| symbols.symbol(sample.stack[0]).is_some_and(|symbol| symbol.contains("4busy")))
        };
        // Twice, because the second profile reuses the memory of the first.
        for _ in 0..2 {
            while !finds_it() {}
        }
    }
}
