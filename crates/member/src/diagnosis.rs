//! What a member tells `kvorumctl why` and the console.
//!
//! - [`diagnostics`] describes this member, and [`role_risks`] the roles about which a mixed cluster may disagree.
//! - [`space_use`] estimates what fills the database.
//! - [`metrics_page`] reads the gauges of `/metrics`.
//! - [`reports`] collects the reports of all members.

pub mod diagnostics;
mod metrics_page;
pub mod reports;
mod role_risks;
pub(crate) mod space_use;

pub use metrics_page::render_metrics;
pub use role_risks::{grant_refusal, may_be_mixed};
