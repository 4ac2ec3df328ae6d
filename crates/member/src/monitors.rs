//! Threads that watch the member's resources.
//!
//! - [`outlook`] monitors resources that may run out, and records incidents.
//! - [`memory_watch`] measures the memory of the process.

pub mod memory_watch;
pub mod outlook;
