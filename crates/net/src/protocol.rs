//! Detects which protocol the client of a new connection speaks.

use std::io;

use rustix::net::RecvFlags;
use tokio::io::Interest;
use tokio::net::TcpStream;

/// The protocol that a connection's first bytes indicate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Http1,
    Http2,
    Tls,
}

/// Detects the protocol. HTTP/2 begins with "PRI", as no HTTP/1.1 method does; TLS begins with a handshake record.
pub async fn detect(stream: &TcpStream) -> io::Result<Protocol> {
    const HANDSHAKE_RECORD: u8 = 22;
    loop {
        let ready = stream.ready(Interest::READABLE).await?;
        let mut start = [0; 3];
        let mut count = 0;
        let peeked = stream.try_io(Interest::READABLE, || {
            (count, _) = rustix::net::recv(stream, &mut start, RecvFlags::PEEK)?;
            // Only a part of "PRI": report `WouldBlock`, so that new bytes wake this task, not the same ones again.
            let unclear = (1..start.len()).contains(&count) && start[..count] == b"PRI"[..count];
            if unclear { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        });
        match peeked {
            Ok(()) if count == 0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(()) if start[0] == HANDSHAKE_RECORD => return Ok(Protocol::Tls),
            Ok(()) if start == *b"PRI" => return Ok(Protocol::Http2),
            Ok(()) => return Ok(Protocol::Http1),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && !ready.is_read_closed() => {}
            Err(error) => return Err(error),
        }
    }
}
