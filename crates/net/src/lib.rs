//! The connection layer, shared by client, server and load generator, so that all of them check certificates
//! and parse input alike.
//!
//! In reading order: name lookups and TCP connections ([`lookup`]), Unix sockets (`local`), why they fail
//! ([`failure`]), the marks of tools that examine a member ([`diagnosis_mark`]), write batching ([`gathering`]) and
//! header compression ([`hpack`]). With the feature `tls`: files of certificates and keys (`pem`, `keys`,
//! `certificate`, `identity`) and their verification (`trust`, `signatures`), all over calls to AWS-LC (`aws_lc`), and
//! a byte stream with or without TLS (`stream`), whose alerts have Go's texts (`alerts`). With the feature `member`,
//! for the ports that others connect to: the ports themselves (`listener`), which protocol a client speaks
//! (`protocol`), where h2 differs from Go's server (`authority`, `bursts`, `bodies`, `pings`, `pinger`), a client's
//! socket with all of that (`client_socket`), TLS for them and for connections to other members (`tls`), the files of
//! `--certs-dir` (`certs_dir`), which requests come from web pages (`origins`), what all answers have in common
//! (`grpc`, `headers`, `pages`), and the TCP gateway's probe (`serving`). With the feature `dns`: SRV and PTR records
//! (`dns`). With the feature `provider`: a client's TLS without AWS-LC (`provider`).
//!
//! This crate connects only to addresses that its callers name and to the system's name servers. It opens no files
//! except those that the TLS options name, and the system's for authorities and names, such as `/etc/hosts`. It knows
//! no service or method. All its input comes from the network, so it must never panic.

#[cfg(feature = "tls")]
pub mod alerts;
#[cfg(feature = "member")]
pub mod authority;
#[cfg(feature = "tls")]
mod aws_lc;
#[cfg(feature = "member")]
pub mod bodies;
#[cfg(feature = "member")]
pub mod bursts;
#[cfg(feature = "tls")]
pub mod certificate;
#[cfg(feature = "member")]
pub mod certs_dir;
#[cfg(feature = "member")]
pub mod client_socket;
pub mod diagnosis_mark;
#[cfg(feature = "dns")]
pub mod dns;
pub mod failure;
pub mod gathering;
#[cfg(feature = "member")]
pub mod grpc;
#[cfg(feature = "member")]
pub mod headers;
pub mod hpack;
#[cfg(feature = "tls")]
pub mod identity;
#[cfg(feature = "tls")]
pub mod keys;
#[cfg(feature = "member")]
pub mod listener;
#[cfg(unix)]
pub mod local;
pub mod lookup;
#[cfg(feature = "member")]
pub mod origins;
#[cfg(feature = "member")]
pub mod pages;
#[cfg(feature = "tls")]
pub mod pem;
#[cfg(feature = "member")]
pub mod pinger;
#[cfg(feature = "member")]
pub mod pings;
#[cfg(feature = "member")]
pub mod protocol;
#[cfg(feature = "provider")]
pub mod provider;
#[cfg(feature = "member")]
pub mod serving;
#[cfg(feature = "tls")]
mod signatures;
#[cfg(feature = "tls")]
pub mod stream;
#[cfg(feature = "member")]
pub mod tls;
#[cfg(feature = "tls")]
pub mod trust;

/// Pause before the next accept when accepting a connection failed, usually for lack of file descriptors.
pub const ACCEPT_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);
