//! Small helpers that several crates need and the standard library lacks. In reading order: text formats of Go's
//! standard library ([`golang`]) and dates ([`calendar`]), a member's [`clock`], member and cluster
//! identifiers ([`ids`]), URLs ([`urls`]),
//! flags of command lines ([`flags`]), quoting for a [`shell`], manual pages ([`manual`]), sizes and times for people
//! ([`units`]), metrics ([`instruments`]), thread priorities ([`scheduling`]), rate limits for repeated log lines
//! ([`repeats`]), the text of [`secret_files`], a [`fair_queue`], a tree of [`intervals`],
//! the [`quotation`] of errors, and a seeded random number generator ([`random`]).
//!
//! Nothing here opens a file or a socket, or depends on how a member works.

pub mod calendar;
pub mod clock;
pub mod fair_queue;
pub mod flags;
pub mod golang;
pub mod ids;
pub mod instruments;
pub mod intervals;
pub mod manual;
pub mod quotation;
pub mod random;
pub mod repeats;
pub mod scheduling;
pub mod secret_files;
pub mod shell;
pub mod units;
pub mod urls;

/// Kvorum's own version, which all its crates have.
pub const KVORUM_VERSION: &str = env!("CARGO_PKG_VERSION");
