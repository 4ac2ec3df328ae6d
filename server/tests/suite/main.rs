//! Tests of whole members. Those in `../http2` are a program of their own, because they use up the process's sockets.

mod audit;
mod chunks;
mod command_line;
#[cfg(debug_assertions)]
mod core_locks;
mod embed;
mod failure;
mod findings;
mod grpc_options;
mod image;
mod limits;
mod log_lines;
mod memory;
mod outlook;
#[cfg(debug_assertions)]
mod panics;
mod tls;
