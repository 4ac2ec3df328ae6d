//! The client side of the connections over which a machine joins a cluster, and members exchange its authority. They go
//! to the peer port, and [`PROTOCOL`] keeps them apart from all other traffic there.

use std::io;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};

use super::{OutgoingTls, TlsOptions};
use crate::certificate::Purpose;
use crate::certs_dir::MEMBER_MARK;
use crate::stream::{ReadAhead, Stream};
use crate::trust::{Trusted, check_server_name, explain};

/// The name in ALPN. A caller must offer no other.
pub const PROTOCOL: &[u8] = b"kvorum-enrollment";

/// Why a joiner tells the server at an address nothing.
#[derive(Debug, thiserror::Error)]
pub enum Stranger {
    /// The connection has ended during the handshake.
    #[error(transparent)]
    Unanswered(io::Error),
    #[error("it is no peer port of a cluster that `kvorum init` has made ({0})")]
    OtherProtocol(io::Error),
    #[error("it belongs to another cluster than the token")]
    OtherAuthority,
    #[error("its certificate is not valid: {0}")]
    Invalid(String),
}

/// Connects as a member to another member, which `tls` verifies.
pub async fn connect_as_member(tls: &OutgoingTls, socket: TcpStream) -> io::Result<Stream> {
    let stream = connector(tls).connect(member_name(), ReadAhead::new(socket)).await?;
    Ok(Stream::Secured(Box::new(stream.into())))
}

/// Connects without a certificate. Succeeds only if the server is a member of the authority for whose certificate, in
/// DER, `is_pinned` holds.
pub async fn connect_as_joiner(socket: TcpStream, is_pinned: impl Fn(&[u8]) -> bool) -> Result<Stream, Stranger> {
    // The handshake proves that the server has the key of its certificate. The authority is known only from its chain.
    let unverified = OutgoingTls::new(TlsOptions { self_signed: true, ..TlsOptions::default() });
    let connecting = connector(&unverified.expect("it reads no file")).connect(member_name(), ReadAhead::new(socket));
    let stream = connecting.await.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => Stranger::OtherProtocol(error),
        _ => Stranger::Unanswered(error),
    })?;

    let session = stream.get_ref().1;
    let (leaf, others) = session.peer_certificates().and_then(<[_]>::split_first).ok_or(Stranger::OtherAuthority)?;
    let pinned = others.iter().find(|der| is_pinned(der)).and_then(|der| Trusted::of_der(der).ok());
    let verdict = pinned.ok_or(Stranger::OtherAuthority)?.verify(leaf, others, Purpose::Server, UnixTime::now());
    verdict.and_then(|fields| check_server_name(&fields, &member_name())).map_err(|error| {
        Stranger::Invalid(explain(&error, Purpose::Server, "the token").unwrap_or_else(|| error.to_string()))
    })?;
    Ok(Stream::Secured(Box::new(stream.into())))
}

fn connector(tls: &OutgoingTls) -> TlsConnector {
    let mut config = ClientConfig::clone(&tls.config());
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    TlsConnector::from(Arc::new(config))
}

fn member_name() -> ServerName<'static> {
    ServerName::try_from(MEMBER_MARK).expect("the mark is a DNS name")
}
