//! The connection to the other members.
//!
//! - [`peer_bridge`] connects raft with the transport.
//! - [`snapshot_transfer`] sends and installs databases.

pub mod peer_bridge;
pub mod snapshot_transfer;
