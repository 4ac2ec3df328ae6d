//! Divides the process's file descriptors between client connections, peer connections and connection threads.
//!
//! The member must be able to open a log segment even while clients hold all the connections they can get. So, as in
//! etcd, the limit for connections is below the process's limit.

use kvorum_peer::limits::PEER_CONNECTIONS_MAX;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::limits::{
    PEER_DESCRIPTORS_DIVISOR, RESERVED_DESCRIPTORS, RESERVED_THREADS, THREAD_DESCRIPTORS, THREAD_DESCRIPTORS_DIVISOR,
};

/// The numbers of connections that may be open at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionShares {
    /// The limit for clients, before [`clients_beside`] subtracts the descriptors of the connection threads.
    pub clients: usize,
    /// The limit for all peer ports together.
    pub peers: usize,
}

/// Computes the limits from the process's current limit of file descriptors. The error is etcd's text.
pub fn shares() -> Result<ConnectionShares, String> {
    let limit = getrlimit(Resource::Nofile).current;
    share(limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX)))
}

fn share(limit: usize) -> Result<ConnectionShares, String> {
    let left = limit.saturating_sub(RESERVED_DESCRIPTORS);
    if left == 0 {
        return Err(format!(
            "file descriptor limit of etcd process is too low; please set higher (limit {limit}, recommended-limit \
             {RESERVED_DESCRIPTORS})"
        ));
    }
    let peers = (left / PEER_DESCRIPTORS_DIVISOR).clamp(1, PEER_CONNECTIONS_MAX);
    Ok(ConnectionShares { clients: (left - peers).max(1), peers })
}

/// How many client connections fit into `share` descriptors, after `threads` connection threads have taken theirs. The
/// first `RESERVED_THREADS` threads take none from the share.
pub fn clients_beside(threads: usize, share: usize) -> usize {
    share.saturating_sub(threads.saturating_sub(RESERVED_THREADS).saturating_mul(THREAD_DESCRIPTORS))
}

/// The default number of connection threads: one for each core, unless they would take too many descriptors.
pub fn default_threads(cores: usize) -> usize {
    cores.min(default_threads_max(shares().map_or(0, |shares| shares.clients)))
}

fn default_threads_max(share: usize) -> usize {
    RESERVED_THREADS + share / THREAD_DESCRIPTORS_DIVISOR / THREAD_DESCRIPTORS
}

/// Refuses a value of `--connection-threads` that leaves no descriptor for a client.
pub fn check_threads(threads: usize) -> Result<(), String> {
    if clients_beside(threads, shares()?.clients) > 0 {
        return Ok(());
    }
    Err(format!(
        "--connection-threads {threads} leaves no file descriptors for clients, since each thread needs \
         {THREAD_DESCRIPTORS}: use fewer threads, or raise the limit of open files (ulimit -n)"
    ))
}

/// Raises the process's limit to the highest value that the system allows, as Go programs do automatically.
pub fn raise() {
    let limit = getrlimit(Resource::Nofile);
    // Only macOS reports no hard limit. It still refuses more than its `OPEN_MAX`, which is 10,240.
    let highest = limit.maximum.unwrap_or(10_240);
    if limit.current.is_some_and(|current| current < highest) {
        // A failure is ignored, because the member can run with the current limit.
        let raised = setrlimit(Resource::Nofile, Rlimit { current: Some(highest), maximum: limit.maximum });
        raised.unwrap_or(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_for_files_and_members() {
        assert_eq!(share(1024), Ok(ConnectionShares { clients: 656, peers: 218 }));
        assert_eq!(share(1 << 20), Ok(ConnectionShares { clients: (1 << 20) - 150 - 1024, peers: 1024 }));
        assert_eq!(share(151), Ok(ConnectionShares { clients: 1, peers: 1 }));
        assert!(share(150).is_err_and(|text| text.starts_with("file descriptor limit of etcd process is too low")));
        assert!(share(usize::MAX).is_ok());
    }

    #[test]
    fn threads_of_many_cores_leave_most_descriptors_to_clients() {
        assert_eq!([2, 8, 96, usize::MAX].map(|threads| clients_beside(threads, 656)), [656, 656, 304, 0]);
        assert_eq!([1, 656, 65_536].map(default_threads_max), [8, 28, 2056]);
    }
}
