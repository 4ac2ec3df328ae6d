//! What a member asks of its process, and of the program that runs it.
//!
//! - [`allocator`] returns freed memory, and [`huge_pages`] turns on transparent huge pages for a large store.
//! - [`index_workers`] are the threads that build a large index.
//! - [`service_manager`] sends notifications to systemd.

pub mod allocator;
pub mod huge_pages;
mod index_workers;
pub mod service_manager;

pub use index_workers::IndexWorkers;
