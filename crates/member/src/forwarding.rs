//! Requests that only the leader can serve.
//!
//! - [`leader`] sends a request to whichever member leads.
//! - [`leases`] renews leases.
//! - [`membership_changes`] adds, removes and promotes members.

mod leader;
mod leases;
pub mod membership_changes;

pub(crate) use leases::times_as_leader;
pub use leases::{RenewalForwarder, lease_times, renew_as_leader};
