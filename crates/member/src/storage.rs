//! The member's work on its database and its other files.
//!
//! - [`background`] runs the [`commits`] to the backend, and takes snapshots. It holds the [`folder_lock`].
//! - [`values`] loads the current values into memory.
//! - [`database_copies`] streams the database, and [`hashes`] hashes it. `growth` ends a slow reader before it fills
//!   the disk.
//! - [`history`] saves the file `member/history`, with which members detect lost or foreign data.
//! - [`give_back`] converts the data directory back to etcd's format during a downgrade.

mod background;
mod commits;
pub(crate) mod database_copies;
mod folder_lock;
mod give_back;
pub(crate) mod growth;
mod hashes;
mod history;
mod values;

pub use background::{BackendThread, SnapshotPolicy};
pub use commits::run_until_applied;
pub use database_copies::{CopyEvent, Databases};
pub use folder_lock::{FolderLock, LockError};
pub use hashes::HashLimiter;
pub use history::HistoryKeeper;
pub use values::load_values;
