//! Removes what a long command has half made when Ctrl-C or SIGTERM ends it.

use std::sync::{Arc, Mutex, PoisonError};

use crate::command::{EXIT_INTERRUPTED, Failure};
use crate::runtime;

/// Holds a value whose `Drop` removes files. A signal drops the value and ends the process.
pub(super) struct Unfinished<T>(Arc<Mutex<Option<T>>>);

impl<T: Send + 'static> Unfinished<T> {
    pub(super) fn new(files: T) -> Result<Self, Failure> {
        let runtime = runtime::new()?;
        let interrupted = {
            let _context = runtime.enter();
            runtime::interrupted()?
        };
        let shared = Arc::new(Mutex::new(Some(files)));
        let unfinished = Self(Arc::clone(&shared));
        // On a thread of its own, because the command blocks on the disk.
        std::thread::spawn(move || {
            runtime.block_on(interrupted);
            let mut files = shared.lock().unwrap_or_else(PoisonError::into_inner);
            if files.take().is_some() {
                eprintln!("\nError: interrupted; the incomplete files were removed");
                std::process::exit(EXIT_INTERRUPTED.into());
            }
        });
        Ok(unfinished)
    }

    /// The last step, which no signal interrupts.
    pub(super) fn finish<R>(self, finish: impl FnOnce(T) -> R) -> R {
        let files = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        finish(files.expect("a signal keeps the lock until the process has ended"))
    }
}

impl<T> Drop for Unfinished<T> {
    fn drop(&mut self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
    }
}
