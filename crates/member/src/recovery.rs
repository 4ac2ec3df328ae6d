//! What a running member does when its files, or its majority, are gone.
//!
//! - [`lost_files`] pauses a member whose open files were deleted or moved.
//! - [`misplaced_data`] checks that the member has the right data directory.
//! - `lost_majority` answers `kvorumutl recover`.
//! - `revision_gaps` keeps the revisions of a lost history unreadable beside etcd.

mod lost_files;
pub(crate) mod lost_majority;
mod misplaced_data;
pub(crate) mod revision_gaps;

pub use lost_files::watch_own_files;
pub use misplaced_data::{Inquiry, MisplacedDataCheck};
