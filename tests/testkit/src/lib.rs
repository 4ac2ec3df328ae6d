//! Members and clusters for tests, and what they need: free ports, certificates, temporary folders, programs, helpers
//! that wait.
//!
//! [`process::Member`] and [`process::Cluster`] start processes of any program that takes etcd's flags. The crate
//! `kvorum_embedded` has members inside the test's own process.
//!
//! Dropping a value stops its members and removes its folders. After a failure folders are kept and their paths
//! printed. Nothing here judges a server; the tests do.
//!
//! Modules in reading order: [`process`] starts members, [`client`], [`http`](mod@http) and [`command`]
//! send requests to them, [`wait`] waits for results,
//! [`folder`], [`ports`], [`certificates`], [`name_server`] and [`s3`] provide what members need, [`tools`] finds
//! programs. [`slow_disk`] and [`network`] delay or stall the syncs and the peer traffic of processes; [`profile`] has
//! typical times. [`frames`] builds HTTP/2 frames, [`usage`] tells what a process costs, [`reference`](mod@reference)
//! compares generated pages. With the feature `traces`, `traces::Collector` takes the traces of members.
//! [`builds`] keeps long builds out of the quick level of CI.
//!
//! `refused_call` lets one system call of a process fail.

pub mod builds;
pub mod certificates;
pub mod client;
pub mod command;
pub mod damage;
pub mod folder;
pub mod frames;
pub mod http;
pub mod name_server;
pub mod network;
pub mod ports;
pub mod process;
pub mod profile;
pub mod reference;
pub mod refused_call;
pub mod s3;
pub mod slow_disk;
pub mod tools;
#[cfg(feature = "traces")]
pub mod traces;
pub mod usage;
pub mod wait;

pub use client::Client;
pub use folder::Folder;
pub use wait::run;
