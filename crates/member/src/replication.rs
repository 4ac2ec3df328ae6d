//! The connection to the other members.
//!
//! - [`peer_bridge`] connects raft with the transport.
//! - [`snapshot_transfer`] sends and installs databases.

mod peer_bridge;
mod snapshot_transfer;

pub use peer_bridge::PeerBridge;
pub use snapshot_transfer::Snapshots;
