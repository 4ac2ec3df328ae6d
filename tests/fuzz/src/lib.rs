//! The code of the fuzz targets: one module for each, with a function that takes any bytes and panics if a guarantee is
//! broken. The programs that call them are in `fuzz/`, which needs a nightly compiler. This crate's tests replay the
//! inputs kept there, so `cargo test` needs neither.
//!
//! Nothing here opens a socket or a file, waits, or depends on anything but its input. The first lines of each module
//! describe its inputs and guarantees.

pub mod archive;
pub mod bolt;
pub mod certificates;
pub mod command_line;
pub mod config;
pub mod headers;
mod input;
pub mod json;
mod memory_file;
pub mod peer_frames;
pub mod peer_messages;
pub mod requests;
pub mod snap;
pub mod tokens;
pub mod wal;

/// Runs a target with one input.
pub type Target = fn(&[u8]);

/// All targets. A test compares them with the files in `fuzz/`.
pub const TARGETS: [(&str, Target); 13] = [
    ("archive", archive::run),
    ("bolt", bolt::run),
    ("certificates", certificates::run),
    ("command_line", command_line::run),
    ("config", config::run),
    ("headers", headers::run),
    ("json", json::run),
    ("peer_frames", peer_frames::run),
    ("peer_messages", peer_messages::run),
    ("requests", requests::run),
    ("snap", snap::run),
    ("tokens", tokens::run),
    ("wal", wal::run),
];
