//! Addresses of Unix sockets. As in Go, a path that begins with `@` is an abstract name on Linux, without a file.

use std::io;
use std::os::unix::net::SocketAddr;

use tokio::net::UnixStream;

/// The address of the socket with this path or name.
pub fn address(path: &str) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = path.strip_prefix('@') {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(path)
}

/// Connects to the socket with this path or name.
pub async fn connect(path: &str) -> io::Result<UnixStream> {
    match path.strip_prefix('@') {
        // The system marks an abstract name with a zero byte.
        Some(name) if cfg!(target_os = "linux") => UnixStream::connect(format!("\0{name}")).await,
        _ => UnixStream::connect(path).await,
    }
}
