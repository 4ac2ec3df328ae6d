//! A member's way from its disk to its vote. [`Start`] is a state machine that decides whether the member restarts,
//! founds or joins a cluster, repairs itself, waits, or exits. Its *host*, the server or the simulator, carries out the
//! actions, and reports what has happened.
//!
//! This crate has no clock, socket or thread. It reaches files only through [`kvorum_disk::FileSystem`], and the
//! database through [`reading::Database`].
//!
//! In reading order:
//!
//! - [`settings`] has what the operator has configured.
//! - [`reading`] reads the disk into one value, in which damage is a fact and no error. [`log`] checks that the log
//!   fits the database, [`replay`] whether it can rebuild the database, and [`notes`] gives the marker files their
//!   types.
//! - [`actions`] lists what the machine asks of its host, and what the host answers.
//! - [`machine`] chooses the next action. The rules that it connects are in `kvorum_cluster`.
//! - [`changes`] has all that a start writes before the member may run.
//! - `recover_request` has the files through which `kvorumutl recover` talks to a member.

#![deny(clippy::disallowed_methods)]

pub mod actions;
pub mod changes;
pub mod log;
pub mod machine;
pub mod notes;
pub mod reading;
pub mod recover_request;
pub mod replay;
pub mod settings;

pub use actions::{Action, Event};
pub use machine::Start;
pub use settings::Settings;
