//! Detects wrong data in a running member.
//!
//! - [`corruption`] compares hashes with the other members, and raises the CORRUPT alarm. [`replay_check`] makes that
//!   comparison for a new member, before it serves.
//! - [`self_check`] makes it after a migration and at intervals, and decides whether the member trusts its own keys.
//! - [`damage`] scrubs the database, and withdraws the member if a checksum does not match. [`repair`] then asks for
//!   the restart that repairs it.
//! - [`data_loss`] stops a member whose data are not those of its cluster.
//! - `split_brain` reports a forced new cluster that lacks writes of this one.

pub(crate) mod corruption;
mod damage;
pub(crate) mod data_loss;
pub(crate) mod repair;
pub(crate) mod replay_check;
pub(crate) mod self_check;
pub(crate) mod split_brain;

pub use corruption::{CoreView, check_at_start};
pub use damage::watch_for_damage;
pub use repair::{RepairFiles, awaits_promotion, room_in, unix_seconds};
pub use replay_check::{UNCONFIRMED_TEXT, is_unconfirmed, warn_if_unconfirmed};
pub use self_check::{COMPARISON_PENDING_TEXT, is_comparison_pending};
