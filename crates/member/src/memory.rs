//! Admission control: the member's memory budget, and the fair queues that apply backpressure to calls.
//! Nothing here knows what a call does.
//!
//! - [`budget`] adds up what the member holds, and says what is left.
//! - [`account`] counts what one connection holds, and decides whether it may take more.
//! - [`ledger`] belongs to one connection thread. It passes the thread's totals on in blocks, so that a small call
//!   touches no shared counter.
//! - [`waiting_line`] orders the calls that wait.
//! - [`log_window`] keeps the log short, so that writes wait where they can take turns.
//! - [`slices`] lets small calls pass between the slices of bulk work.
//! - [`turns`] limits work whose memory is not known in advance.
//! - [`wide_window`] lets large requests arrive in one round trip while memory is plentiful.
//! - [`reports`] tells `why` and the metrics who holds memory and who waits.
//! - [`stranded`] estimates the freed memory that the allocator cannot return.

mod account;
mod budget;
mod ledger;
mod log_window;
mod reports;
mod slices;
mod stranded;
#[cfg(test)]
mod tests;
mod turns;
mod waiting_line;
mod wide_window;

pub use account::{Account, Accounts, Charge, Closing, ClosingReason, Grant};
pub use budget::{Budget, Measurement, Pool, Purpose, danger};
pub use slices::end_slice;
pub use stranded::Stranded;
pub use turns::{Turn, Turns};
pub use wide_window::WideWindow;
