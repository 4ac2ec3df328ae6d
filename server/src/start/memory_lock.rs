//! `--memory-mlock`.

use crate::start::StartError;

/// Keeps all memory that the process uses, now or later, from being swapped out. Address space that is not used costs
/// nothing.
pub fn lock() -> Result<(), StartError> {
    #[cfg(target_os = "linux")]
    {
        use rustix::mm::{MlockAllFlags, mlockall};
        let failed = "--memory-mlock: cannot lock memory; run with CAP_IPC_LOCK or `ulimit -l unlimited`";
        mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)
            .map_err(|error| StartError::new(failed, error))
    }
    #[cfg(not(target_os = "linux"))]
    Err(StartError::of("--memory-mlock is only supported on Linux"))
}

/// Undoes [`lock`]. The error is ignored: `munlockall` fails only where locking would have failed too.
pub fn unlock() {
    #[cfg(target_os = "linux")]
    rustix::mm::munlockall().ok();
}
