//! Continuous backup. The core collects the changes in [`crate::core::archive_tap`].
//!
//! - [`archive_thread`] writes them to the archive. `archive_folder` moves its blocking file calls to other threads.
//! - [`archived_data`] asks whether the archive holds data before a cluster is founded.

mod archive_folder;
mod archive_thread;
mod archived_data;

pub use archive_thread::{ArchiveThread, Destination, flush};
pub use archived_data::ArchiveLookup;
