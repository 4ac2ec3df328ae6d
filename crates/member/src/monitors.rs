//! Threads that watch the member's resources.
//!
//! - [`outlook`] monitors resources that may run out, and records incidents.
//! - [`memory_watch`] measures the memory of the process, and [`files_in_memory`] that of its files in a tmpfs.

mod files_in_memory;
mod memory_watch;
mod outlook;

pub use files_in_memory::MemoryDirectories;
pub use memory_watch::watch_memory;
pub use outlook::{DATA_DISK, Files, Limits, Observer, Seen};
