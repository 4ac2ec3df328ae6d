//! Opens a socket to an endpoint, with TLS if the endpoint requires it. Callers must set a timeout.

mod http_proxy;

use std::io;

use super::endpoint::{Address, Endpoint};
use super::io::Duplex;
use crate::config::Config;
use crate::debug::debug_fields;
use http_proxy::HttpProxy;

/// A connection on which nothing was sent yet, for the HTTP pages of a member.
pub struct Socket {
    /// The bytes in both directions.
    pub stream: Box<dyn Duplex>,
    /// Whether the caller must begin TLS.
    pub is_secure: bool,
    /// The name that the member's certificate must be for.
    pub host: String,
    /// The value of the header `Host`.
    pub authority: String,
}

debug_fields!(Socket: is_secure, host, authority);

/// Connects to an endpoint by the same route as calls with [`Config::proxy_from_environment`], but never begins TLS.
/// `is_secure` applies to an endpoint without a scheme.
///
/// # Errors
/// If the endpoint is invalid or cannot be reached.
pub async fn open_socket(endpoint: &str, is_secure: bool) -> io::Result<Socket> {
    let endpoint = Endpoint::parse(endpoint, is_secure).or_else(|_| Endpoint::parse(endpoint, true));
    let endpoint = endpoint.map_err(io::Error::other)?;
    let stream = open(&endpoint, true).await?;
    Ok(Socket {
        stream,
        is_secure: endpoint.is_secure(),
        host: endpoint.host().to_owned(),
        authority: endpoint.authority().to_string(),
    })
}

/// Connects to an endpoint, with TLS if it requires that. The error says what failed, but does not name the endpoint.
pub async fn dial(endpoint: &Endpoint, config: &Config) -> io::Result<Box<dyn Duplex>> {
    #[cfg(test)]
    if let Some(stream) = crate::simulation::network::dial() {
        return Ok(Box::new(stream));
    }
    let stream = open(endpoint, config.proxy_from_environment).await?;
    match endpoint.address() {
        Address::Unix(path) if config.has_tls() => secure_socket(stream, endpoint, path, config).await,
        _ if endpoint.is_secure() => secure(stream, endpoint.host(), config).await,
        _ => Ok(stream),
    }
}

/// Begins TLS on a Unix socket. As in clientv3, TLS settings apply to `unix:` too, and the server's certificate may
/// name the socket's file. Unlike in clientv3, the certificate may also name `localhost`, and `unix:` falls back to
/// plain text if the server speaks no TLS.
async fn secure_socket(
    stream: Box<dyn Duplex>,
    endpoint: &Endpoint,
    path: &str,
    config: &Config,
) -> io::Result<Box<dyn Duplex>> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof, Unsupported};
    let error = match secure(stream, endpoint.host(), config).await {
        Ok(secured) => return Ok(secured),
        Err(error) => error,
    };
    let stream = open(endpoint, false).await?;
    if !endpoint.is_secure() && matches!(error.kind(), Unsupported | UnexpectedEof | ConnectionReset | BrokenPipe) {
        return Ok(stream);
    }
    let file = path.rsplit('/').next().unwrap_or(path);
    secure(stream, file.rsplit_once(':').map_or(file, |(name, _port)| name), config).await.map_err(|_| error)
}

async fn open(endpoint: &Endpoint, may_use_proxy: bool) -> io::Result<Box<dyn Duplex>> {
    Ok(match endpoint.address() {
        Address::Tcp(host, port) => {
            let proxy = if may_use_proxy { HttpProxy::from_environment(host, *port)? } else { None };
            let stream = match proxy {
                Some(proxy) => proxy.connect(host, *port).await?,
                None => kvorum_net::lookup::connect(host, *port).await?,
            };
            stream.set_nodelay(true)?;
            Box::new(stream)
        }
        #[cfg(unix)]
        Address::Unix(path) => Box::new(kvorum_net::local::connect(path).await?),
        #[cfg(not(unix))]
        Address::Unix(path) => {
            let text = format!("cannot connect to {path}: this system has no Unix sockets; use a host and a port");
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }
    })
}

#[cfg(feature = "tls-no-provider")]
async fn secure(stream: Box<dyn Duplex>, host: &str, config: &Config) -> io::Result<Box<dyn Duplex>> {
    let tls = config.tls.as_ref().ok_or_else(|| io::Error::other("TLS is not configured"))?;
    let secured = crate::tls::handshake(tls, stream, host, config.mark).await;
    Ok(Box::new(secured.map_err(kvorum_net::failure::of_handshake)?))
}

#[cfg(not(feature = "tls-no-provider"))]
async fn secure(_stream: Box<dyn Duplex>, _host: &str, _config: &Config) -> io::Result<Box<dyn Duplex>> {
    Err(io::Error::other("this build has no TLS: enable the feature `tls` of kvorum-client"))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixListener};

    use super::*;

    /// As in Go, a socket name that begins with `@` is in Linux's abstract namespace, and is not a file.
    #[tokio::test]
    async fn a_name_that_begins_with_an_at_sign_is_abstract() {
        let name = format!("kvorum-client-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).expect("a valid name");
        let listener = UnixListener::bind_addr(&address).expect("a free name");
        let endpoint = Endpoint::parse(&format!("unix:@{name}"), false).expect("a valid endpoint");
        dial(&endpoint, &Config::new("unused")).await.expect("connected");
        listener.accept().expect("a connection");
    }
}
