//! Limits of a start and of the process's file descriptors, and what happens when each is reached.

/// Added to `--max-request-bytes` for the largest gRPC message accepted, as in etcd.
pub const GRPC_OVERHEAD_BYTES: u64 = 512 * 1024;

/// File descriptors reserved for files and connections to members (etcd's `reservedInternalFDNum`): without them the
/// log could not be written. A process whose limit is not higher does not start.
pub const RESERVED_DESCRIPTORS: usize = 150;

/// Connections that each port accepts during a long start. Further ones wait in the system's queue.
pub const STARTING_CONNECTIONS_MAX: usize = 256;

/// File descriptors of one connection thread's runtime.
pub const THREAD_DESCRIPTORS: usize = 4;

/// Connection threads that [`RESERVED_DESCRIPTORS`] covers. Further ones take descriptors from the clients.
pub const RESERVED_THREADS: usize = 8;

/// Further threads take at most one in this many of the clients' descriptors, unless `--connection-threads` asks for
/// more.
pub const THREAD_DESCRIPTORS_DIVISOR: usize = 8;

/// One in this many of the other descriptors is for connections on the peer ports, up to `PEER_CONNECTIONS_MAX`.
pub const PEER_DESCRIPTORS_DIVISOR: usize = 4;

/// Largest answer that is accepted from a discovery service. A cluster's members register a few hundred bytes each.
pub const DISCOVERY_ANSWER_BYTES_MAX: usize = 2 * 1024 * 1024;
