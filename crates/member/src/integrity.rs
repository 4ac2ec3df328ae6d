//! Detects wrong data in a running member.
//!
//! - [`corruption`] compares hashes with the other members, and raises the CORRUPT alarm. [`replay_check`] makes that
//!   comparison for a new member, before it serves.
//! - [`self_check`] makes it after a migration and at intervals, and decides whether the member trusts its own keys.
//! - [`damage`] scrubs the database, and withdraws the member if a checksum does not match. [`repair`] then asks for
//!   the restart that repairs it.
//! - [`data_loss`] stops a member whose data are not those of its cluster.
//! - `split_brain` reports a forced new cluster that lacks writes of this one.

pub mod corruption;
pub mod damage;
pub mod data_loss;
pub mod repair;
pub mod replay_check;
pub mod self_check;
pub(crate) mod split_brain;
