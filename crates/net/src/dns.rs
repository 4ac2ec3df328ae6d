//! SRV records of etcd's services, looked up at the system's name servers. Used by `--discovery-srv` of the server and
//! of the tools. Also all names of an address, for the certificates of members.
//!
//! In reading order: names and answers of lookups ([`records`]), how name servers are queried ([`NameServers`]), the
//! endpoints for clients ([`clients`]), reverse lookups ([`names_of`]), and a setting for the C library, which resolves
//! host names ([`look_up_without_libraries`]).
//!
//! This is the only module that queries name servers by itself. It decides nothing about clusters, and resolves no host
//! names. All answers come from the network, so it must never panic, and it bounds their size and the time of a lookup.

pub mod clients;
mod host_names;
mod name_servers;
pub mod records;
mod reverse;

pub use host_names::look_up_without_libraries;
pub use name_servers::NameServers;
pub use records::{LookupError, Service};
pub use reverse::names_of;
