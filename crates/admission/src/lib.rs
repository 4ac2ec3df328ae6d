//! Admission control: decides which calls of a member go on, wait or are rejected, and which connections are closed,
//! so that the process stays within its memory. `docs/memory.md` has the rules as an operator sees them.
//!
//! This crate has no clock, socket or thread, and does not know what a call does. Its host, the server or the
//! simulator, reports events, and learns of effects through results and [`Waker`](std::task::Waker)s:
//!
//! | event | how it is reported | effect |
//! |---|---|---|
//! | measured | [`Budget::update`] | new shares, grants, [`Accounts::until_alert`] |
//! | arrived | [`Account::is_full`], [`Account::grant`] | reject, grant or wait |
//! | progressed | [`Account::record_moved`], [`Budget::record_applied`] | the size of the log's window |
//! | freed | a [`Charge`] is dropped | grants |
//! | time has passed | [`Accounts::sweep`] | [`Account::until_closed`] |
//!
//! In reading order:
//!
//! - [`parameters`] is the table of all numbers, and `rules` the list of all rules.
//! - `plan` divides a memory limit. `shares` corrects that division by a `measurement`.
//! - `budget` is what all threads share. Each thread's `ledger` passes its `holdings` on to the budget in blocks, so
//!   that a small call touches no shared counter.
//! - `budget::grants` decides who must wait, and `waiting_line` who is next.
//! - `account` counts what one connection holds, and rejects its calls or closes it. `budget::overrun` says when.
//! - `log_window` keeps the log short.
//! - `budget::reports` tells `why` and the metrics who holds memory and who waits.

#![deny(clippy::disallowed_methods)]

mod account;
mod budget;
mod holdings;
mod ledger;
mod log_window;
mod measurement;
pub mod parameters;
mod plan;
mod rules;
mod shares;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
mod waiting_line;

pub use account::{
    Account, Accounts, Alert, BufferLimits, Charge, Closing, ClosingReason, Eviction, Grant, SortRejection, Wait,
};
pub use budget::{Budget, ThreadReport};
pub use holdings::{Pool, Purpose};
pub use measurement::{FilesInMemory, Measurement, PeerLimits, StoreMemory, Stranded};
pub use plan::MemoryPlan;
pub use waiting_line::Caller;
