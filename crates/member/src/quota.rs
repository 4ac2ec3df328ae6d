//! The rules and the state of the quota. The tasks that act on them are in [`crate::space`] and [`crate::reclaim`].
//!
//! - [`quota_alarm`] tracks this member's NOSPACE alarm.
//! - `reclaim_plan` decides how much history to drop, and `reclaim_state` keeps the inputs of that decision.

pub mod quota_alarm;
pub(crate) mod reclaim_plan;
pub(crate) mod reclaim_state;
