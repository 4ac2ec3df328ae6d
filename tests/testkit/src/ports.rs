//! Free ports for members whose addresses must be known before they listen. No other process may take such a port, not
//! even while its member is stopped. So the ports are below the system's range for outgoing connections, and test
//! processes that run at the same time use different ones.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicUsize, Ordering};

const PORT_MIN: usize = 10_000;

/// Distance between the first ports of processes with consecutive process IDs.
const PORTS_PER_PROCESS: usize = 311;

/// A port of 127.0.0.1 that is not in use and that this process has not returned before.
pub fn free_port() -> u16 {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let ephemeral = range.split_whitespace().next().and_then(|low| low.parse().ok()).unwrap_or(32_768);
    let begin = std::process::id() as usize * PORTS_PER_PROCESS;
    loop {
        let number = begin + NEXT.fetch_add(1, Ordering::Relaxed);
        let port = (PORT_MIN + number % (ephemeral - PORT_MIN)) as u16;
        if claim(port) && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return port;
        }
    }
}

/// Reserves the port against other test processes until this one exits, even while nothing listens on it. If the lock
/// file cannot be created, only [`PORTS_PER_PROCESS`] keeps the processes apart.
fn claim(port: u16) -> bool {
    use rustix::fs::{FlockOperation, flock};
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    // The tests of one program may claim more ports than the usual soft limit of 1,024 files allows.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).ok();
    let folder = std::env::temp_dir().join("kvorum-test-ports");
    drop(std::fs::create_dir(&folder));
    let Ok(file) = std::fs::File::create(folder.join(port.to_string())) else { return true };
    let is_locked = flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok();
    // The file stays open, and thereby locked, until the process exits.
    std::mem::forget(file);
    is_locked
}

/// A free port as a socket address.
pub fn free_address() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()))
}

/// A free port as an `http://` URL.
pub fn free_url() -> String {
    format!("http://{}", free_address())
}

/// `url`, changed to https if these flags include a certificate for clients.
pub fn client_url<'a>(url: &str, mut flags: impl Iterator<Item = &'a str>) -> String {
    secured(
        url,
        flags.any(|flag| flag.starts_with("--cert-file") || flag == "--auto-tls" || flag.starts_with("--certs-dir")),
    )
}

/// `url`, changed to https if these flags include a certificate for peers.
pub fn peer_url<'a>(url: &str, mut flags: impl Iterator<Item = &'a str>) -> String {
    secured(
        url,
        flags.any(|flag| {
            flag.starts_with("--peer-cert-file") || flag == "--peer-auto-tls" || flag.starts_with("--certs-dir")
        }),
    )
}

fn secured(url: &str, is_secure: bool) -> String {
    if is_secure { url.replace("http://", "https://") } else { url.to_owned() }
}
