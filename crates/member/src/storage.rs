//! The member's work on its database and its other files.
//!
//! - [`background`] runs the [`commits`] to the backend, and takes snapshots. It holds the [`folder_lock`].
//! - [`values`] loads the current values into memory.
//! - [`database_copies`] streams the database, and [`hashes`] hashes it. `growth` ends a slow reader before it fills
//!   the disk.
//! - [`history`] saves the file `member/history`, with which members detect lost or foreign data.
//! - [`give_back`] converts the data directory back to etcd's format during a downgrade.

pub mod background;
pub mod commits;
pub mod database_copies;
pub mod folder_lock;
pub mod give_back;
pub(crate) mod growth;
pub mod hashes;
pub mod history;
pub mod values;
