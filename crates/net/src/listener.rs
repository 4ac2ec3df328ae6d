//! Ports that accept connections: TCP, or a socket in the file system (`unix://` URLs).
//!
//! Connections of both kinds are a [`TcpStream`]: the system reads and writes them by the same calls, so what happens
//! for each byte needs no distinction. Only addresses and options of TCP differ, see [`remote_address`].

use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::net::{AddressFamily, SocketAddrUnix, SocketType, connect, socket, sockopt};
use tokio::net::TcpSocket;

/// Connections that the kernel queues before they are accepted; it lowers this to its own maximum.
const LISTEN_BACKLOG: i32 = 4096;

/// How a TCP port is opened.
#[derive(Clone, Copy, Debug, Default)]
pub struct BindOptions {
    /// Other processes may listen on the same port.
    pub reuse_port: bool,
    /// `0.0.0.0` means only the addresses of IPv4, because another socket has the port on an address of IPv6.
    pub leaves_ipv6: bool,
}

/// The address to listen on, as in Go: without a host all addresses, and of a name the first one of IPv4. Blocks.
pub fn listen_address(host: &str, port: u16) -> io::Result<SocketAddr> {
    if host.is_empty() {
        return Ok((Ipv6Addr::UNSPECIFIED, port).into());
    }
    let found: Vec<SocketAddr> = (host, port).to_socket_addrs()?.map(canonical).collect();
    let address = found.iter().find(|address| address.is_ipv4()).or(found.first());
    address.copied().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such host"))
}

/// Opens a TCP port that does not block. As in Go, `0.0.0.0` and `::` both mean all addresses of both families,
/// whatever the system's default is, and those of IPv4 on a system without IPv6.
pub fn bind_tcp(mut address: SocketAddr, options: BindOptions) -> io::Result<TcpListener> {
    let is_wildcard = address.ip().is_unspecified();
    let dual_stack = || {
        let socket = TcpSocket::new_v6().ok()?;
        sockopt::set_ipv6_v6only(&socket, false).ok().map(|()| socket)
    };
    let socket = match (is_wildcard && (address.is_ipv6() || !options.leaves_ipv6)).then(dual_stack).flatten() {
        Some(socket) => {
            address.set_ip(Ipv6Addr::UNSPECIFIED.into());
            socket
        }
        None if is_wildcard => {
            address.set_ip(Ipv4Addr::UNSPECIFIED.into());
            TcpSocket::new_v4()?
        }
        None if address.is_ipv4() => TcpSocket::new_v4()?,
        None => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    if options.reuse_port {
        socket.set_reuseport(true)?;
    }
    socket.bind(address)?;
    // Tokio's own `listen` would tie the port to the current runtime.
    rustix::net::listen(&socket, LISTEN_BACKLOG)?;
    Ok(socket.as_fd().try_clone_to_owned()?.into())
}

/// Turns `[::ffff:192.0.2.1]:1`, as which a socket of both families sees a client of IPv4, into `192.0.2.1:1`.
#[must_use]
pub fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// A bound port.
pub enum Listener {
    Tcp(TcpListener),
    Local(LocalListener),
}

/// A socket in the file system. Its file is removed when this is dropped.
pub struct LocalListener {
    socket: UnixListener,
    file: Option<SocketFile>,
}

/// The file of a socket, which is removed when this is dropped.
pub struct SocketFile {
    path: PathBuf,
    /// Device and inode, because another program may have replaced the file.
    identity: (u64, u64),
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if fs::symlink_metadata(&self.path).is_ok_and(|file| (file.dev(), file.ino()) == self.identity) {
            // At worst the file stays; the next start removes it.
            drop(fs::remove_file(&self.path));
        }
    }
}

impl Listener {
    /// Opens a socket at a path, or with an abstract name (see [`crate::local`]). A file that an
    /// earlier run left is replaced; one that is in use, or no socket, is an error. The umask decides who may connect.
    pub fn bind_local(path: &str) -> io::Result<Listener> {
        let address = crate::local::address(path)?;
        let path = address.as_pathname();
        path.map_or(Ok(()), remove_stale)?;
        let socket = UnixListener::bind_addr(&address)?;
        socket.set_nonblocking(true)?;
        let identify = |path: &Path| {
            let file = fs::symlink_metadata(path)?;
            Ok::<_, io::Error>(SocketFile { path: path.to_owned(), identity: (file.dev(), file.ino()) })
        };
        Ok(Listener::Local(LocalListener { socket, file: path.map(identify).transpose()? }))
    }

    /// Another handle of the same port, which leaves a socket's file alone.
    pub fn duplicate(&self) -> io::Result<Listener> {
        Ok(match self {
            Listener::Tcp(socket) => Listener::Tcp(socket.try_clone()?),
            Listener::Local(local) => Listener::Local(LocalListener { socket: local.socket.try_clone()?, file: None }),
        })
    }

    /// Prepares the port for the async runtime on which this is called.
    pub fn into_acceptor(self) -> io::Result<Acceptor> {
        match self {
            Listener::Tcp(socket) => {
                socket.set_nonblocking(true)?;
                Ok(Acceptor::Tcp(tokio::net::TcpListener::from_std(socket)?))
            }
            Listener::Local(LocalListener { socket, file }) => {
                Ok(Acceptor::Local(tokio::net::UnixListener::from_std(socket)?, file))
            }
        }
    }
}

impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Self {
        Listener::Tcp(socket)
    }
}

/// A port that accepts connections on an async runtime.
pub enum Acceptor {
    Tcp(tokio::net::TcpListener),
    Local(tokio::net::UnixListener, Option<SocketFile>),
}

impl Acceptor {
    /// Waits for a connection. It does not block, and may be used on any runtime.
    pub async fn accept(&self) -> io::Result<TcpStream> {
        match self {
            Acceptor::Tcp(socket) => socket.accept().await?.0.into_std(),
            Acceptor::Local(socket, _) => Ok(OwnedFd::from(socket.accept().await?.0.into_std()?).into()),
        }
    }
}

/// Connects to a socket in the file system, or with an abstract name, see [`Listener::bind_local`].
pub async fn connect_local(path: &str) -> io::Result<tokio::net::TcpStream> {
    let stream = crate::local::connect(path).await?;
    tokio::net::TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())
}

/// The address of the other side. That of a socket in the file system is this machine.
pub fn remote_address(socket: &tokio::net::TcpStream) -> io::Result<SocketAddr> {
    if is_local(socket) { Ok((Ipv4Addr::LOCALHOST, 0).into()) } else { socket.peer_addr().map(canonical) }
}

/// Sends small writes at once. Sockets in the file system always do.
pub fn set_nodelay(socket: &tokio::net::TcpStream) -> io::Result<()> {
    if is_local(socket) { Ok(()) } else { socket.set_nodelay(true) }
}

/// Sets the options of a connection that a client may leave idle. If the machine at its other end disappears, an idle
/// connection ends after about `timeout`. Zero is the system's time.
///
/// Unacknowledged data have the system's timeout, as in etcd. Linux would apply a shorter one also to a client that is
/// alive and only reads nothing, and HTTP/1.1 has no other way to pause.
pub fn set_client_options(socket: &tokio::net::TcpStream, timeout: Duration) -> io::Result<()> {
    /// As on etcd's client port.
    const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(30);
    set_options(socket, timeout, PROBE_INTERVAL_MAX)
}

/// Makes writes wait while the kernel has about `bytes` that it cannot send yet. By default, it takes megabytes for a
/// client that reads nothing. Bytes on their way do not count, so a distant client is not slowed down.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn limit_unsent_bytes(socket: &tokio::net::TcpStream, bytes: u32) {
    // A socket in the file system lacks this option, and has a small buffer anyway.
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(socket).set_tcp_notsent_lowat(bytes).ok();
}

/// Like [`set_client_options`], for a connection between members, whether it was dialed or accepted. The system's
/// timeout also ends a connection whose other side is alive but reads nothing, so it is never shorter than
/// `write_timeout`.
pub fn set_peer_options(socket: &tokio::net::TcpStream, write_timeout: Duration) -> io::Result<()> {
    const TIMEOUT_MIN: Duration = Duration::from_secs(20);
    /// A machine that has rebooted answers the next probe with a reset, long before the timeout.
    const PROBE_INTERVAL: Duration = Duration::from_secs(5);
    let timeout = write_timeout.max(TIMEOUT_MIN);
    // A sandbox or a socket in the file system may lack this option. The probes then end a dead connection, only later.
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(socket, timeout.as_millis().min(i32::MAX as u128) as u32).ok();
    set_options(socket, timeout, PROBE_INTERVAL)
}

fn set_options(socket: &tokio::net::TcpStream, timeout: Duration, probe_interval_max: Duration) -> io::Result<()> {
    /// With a timeout of four seconds or more, a connection survives two lost probes in a row.
    const INTERVALS_PER_TIMEOUT: u32 = 4;
    /// The most that Linux accepts.
    const PROBES_MAX: u64 = 127;
    if is_local(socket) {
        return Ok(());
    }
    let interval = match timeout {
        Duration::ZERO => probe_interval_max,
        _ => (timeout / INTERVALS_PER_TIMEOUT).clamp(Duration::from_secs(1), probe_interval_max),
    };
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, interval)?;
    sockopt::set_tcp_keepintvl(socket, interval)?;
    if !timeout.is_zero() {
        // The first interval passes before the first probe. A sandbox may lack this option.
        let probes = (timeout.as_secs() / interval.as_secs()).saturating_sub(1).clamp(1, PROBES_MAX);
        sockopt::set_tcp_keepcnt(socket, probes as u32).ok();
    }
    socket.set_nodelay(true)
}

/// Whether a connection goes through a socket in the file system.
pub fn is_local(socket: &tokio::net::TcpStream) -> bool {
    rustix::net::getsockname(socket).is_ok_and(|address| address.address_family() == AddressFamily::UNIX)
}

/// Fails as [`Listener::bind_local`] would, unless the reason is a socket in use. Changes nothing.
pub fn check_local(path: &str) -> io::Result<()> {
    crate::local::address(path)?.as_pathname().map_or(Ok(()), |path| has_socket(path).map(drop))
}

/// Whether there is a socket file. Any other file is an error.
fn has_socket(path: &Path) -> io::Result<bool> {
    let file = match fs::symlink_metadata(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    if !file.file_type().is_socket() {
        let text = "a file that is no socket is in the way: remove it or choose another path";
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
    }
    Ok(true)
}

/// Removes a socket file to which nobody listens.
fn remove_stale(path: &Path) -> io::Result<()> {
    if !has_socket(path)? {
        return Ok(());
    }
    let socket = socket(AddressFamily::UNIX, SocketType::STREAM, None)?;
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    rustix::io::ioctl_fionbio(&socket, true)?;
    match connect(&socket, &SocketAddrUnix::new(path)?) {
        Err(rustix::io::Errno::CONNREFUSED) => fs::remove_file(path),
        // Connected, or the queue of a busy listener is full.
        Ok(()) | Err(rustix::io::Errno::AGAIN) => Err(rustix::io::Errno::ADDRINUSE.into()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn idle_connections_of_clients_are_probed_and_paused_ones_have_no_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let socket = tokio::net::TcpStream::connect(listener.local_addr().expect("an address")).await.expect("open");
        set_client_options(&socket, Duration::from_secs(20)).expect("options of TCP");
        assert_eq!((sockopt::socket_keepalive(&socket), sockopt::tcp_user_timeout(&socket)), (Ok(true), Ok(0)));
        let times = [sockopt::tcp_keepidle(&socket), sockopt::tcp_keepintvl(&socket)];
        let [idle, interval] = times.map(|time| time.expect("an option of TCP"));
        assert_eq!((sockopt::tcp_keepcnt(&socket), idle + 3 * interval), (Ok(3), Duration::from_secs(20)));
    }

    fn bind(path: &Path) -> io::Result<Listener> {
        Listener::bind_local(path.to_str().expect("UTF-8"))
    }

    #[tokio::test]
    async fn connections_carry_bytes_and_the_file_is_removed() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("socket");
        for name in [path.to_str().expect("UTF-8").to_owned(), format!("@{}", path.display())] {
            let acceptor = Listener::bind_local(&name).and_then(Listener::into_acceptor).expect("a free path");
            assert_eq!(path.exists(), !name.starts_with('@'));
            let mut near = connect_local(&name).await.expect("connected");
            let far = acceptor.accept().await.expect("a connection");
            let mut far = tokio::net::TcpStream::from_std(far).expect("registered");
            assert!(is_local(&near) && set_nodelay(&near).is_ok());
            assert_eq!(remote_address(&far).expect("an address").to_string(), "127.0.0.1:0");
            near.write_all(b"hello").await.expect("sent");
            near.shutdown().await.expect("closed");
            let mut received = Vec::new();
            far.read_to_end(&mut received).await.expect("received");
            assert_eq!(received, b"hello");
            drop(acceptor);
            assert!(!path.exists());
        }
    }

    #[test]
    fn only_a_socket_that_nobody_uses_is_replaced() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("socket");
        let first = bind(&path).expect("a free path");
        assert_eq!(bind(&path).err().expect("in use").kind(), io::ErrorKind::AddrInUse);
        drop(first);
        // What a killed process leaves.
        drop(UnixListener::bind(&path).expect("a free path"));
        assert!(path.exists());
        let listener = bind(&path).expect("the file is stale");
        // Another program's file is not removed with the listener.
        fs::remove_file(&path).expect("removed");
        fs::write(&path, "precious").expect("written");
        drop(listener);
        assert_eq!(bind(&path).err().expect("no socket").kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).expect("still there"), b"precious");
    }
}
