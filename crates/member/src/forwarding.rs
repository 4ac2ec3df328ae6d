//! Requests that only the leader can serve.
//!
//! - [`leader`] sends a request to whichever member leads.
//! - [`leases`] renews leases.
//! - [`membership_changes`] adds, removes and promotes members.

pub mod leader;
pub mod leases;
pub mod membership_changes;
