//! Opens a socket to an endpoint, with TLS if the endpoint requires it. Callers must set a timeout.

use std::io;

use tokio::net::UnixStream;

use super::endpoint::{Address, Endpoint};
use super::io::Duplex;
use crate::config::Config;

/// Connects. The error names what failed, not the endpoint.
pub async fn dial(endpoint: &Endpoint, config: &Config) -> io::Result<Box<dyn Duplex>> {
    let stream: Box<dyn Duplex> = match endpoint.address() {
        Address::Tcp(host, port) => {
            let stream = kvorum_net::lookup::connect(host, *port).await?;
            stream.set_nodelay(true)?;
            Box::new(stream)
        }
        Address::Unix(path) => match path.strip_prefix('@') {
            // An abstract name, as in Go. The system marks it with a zero byte.
            Some(name) => Box::new(UnixStream::connect(format!("\0{name}")).await?),
            None => Box::new(UnixStream::connect(path).await?),
        },
    };
    if endpoint.is_secure() { secure(stream, endpoint, config).await } else { Ok(stream) }
}

#[cfg(feature = "tls")]
async fn secure(stream: Box<dyn Duplex>, endpoint: &Endpoint, config: &Config) -> io::Result<Box<dyn Duplex>> {
    let tls = config.tls.as_ref().ok_or_else(|| io::Error::other("TLS is not configured"))?;
    Ok(Box::new(crate::tls::handshake(tls, stream, endpoint.host()).await?))
}

#[cfg(not(feature = "tls"))]
async fn secure(_stream: Box<dyn Duplex>, _endpoint: &Endpoint, _config: &Config) -> io::Result<Box<dyn Duplex>> {
    Err(io::Error::other("this build has no TLS: enable the feature `tls` of kvorum-client"))
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixListener};

    use super::*;

    /// As in Go, such a name is no file.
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
