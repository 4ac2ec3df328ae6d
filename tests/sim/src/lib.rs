//! Deterministic simulation: whole clusters of the real `node`, `store` and write-ahead log in one thread, on a
//! network, disks and clocks that are simulated from one seed. [`kvorum_history`] checks what their clients saw.
//!
//! `disk`'s own code writes and reads log segments, older entries for peers, `.snap` files and the databases sent
//! between members, all over the simulated disk. Not covered are LMDB and its conversion to and from bbolt's format
//! (`MemoryBackend` replaces both), the order in which the server runs its steps, and the bytes of the streams between
//! members.
//!
//! Nothing here reads a clock, starts a thread or touches a file, and all randomness comes from the seed.
//!
//! In reading order: [`options`] is what a seed decides;
//! [`world`] runs a cluster and checks its progress; [`invariants`] hold at
//! every moment; [`bug`] lists the bugs that tests plant to see that they are found.
//!
//! In `world`, `starts` runs the server's start machine on simulated files. `bad_disks` empties and damages those,
//! `rollbacks` and `older_copies` roll them back, and `restores` starts members on disks of other histories. `archives`
//! restores a destroyed cluster, and `recovery` checks what a recovery costs. `Machine` and `Running` are large structs
//! because they are all that a simulated computer and its process own.
//!
//! The simulated backend has no checksums, so only tests on real files cover the detection of damage.

#![deny(clippy::disallowed_methods)]

pub mod bug;
pub mod invariants;
pub mod options;
pub mod world;

pub use bug::Bug;
pub use options::Options;
pub use world::{Report, run};
