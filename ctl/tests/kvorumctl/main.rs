//! Runs `kvorumctl` against a member in the test's process, and checks results, waiting, signals and exit codes. Tests
//! in `interop` compare its output with etcdctl's.

mod concurrency;
mod keys;
mod lease;
mod maintenance;
mod mirror;
mod operations;
mod server;
mod terminal;
mod tls;
mod tool;
mod txn;
mod watch;
mod why;
