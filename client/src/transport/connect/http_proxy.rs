//! Connections through the proxy in `HTTPS_PROXY`, by the rules of Go and its gRPC. No error text contains the proxy's
//! password.
//!
//! hyper-util 0.1.23 cannot replace this module:
//!
//! - Its matcher has curl's rules. It sends `localhost` to the proxy, ignores `host:port` and `*.example.org` in
//!   `NO_PROXY`, and lets `.example.org` match `example.org`. It ends a password at its first `@`, so that the rest
//!   becomes a part of the proxy's address.
//! - Its tunnel drops the bytes that arrive together with the proxy's answer, and a member without TLS sends its HTTP/2
//!   settings at once.

use std::io;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum_api::framing::percent_decoded;
use kvorum_net::lookup::{self, without_zone};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::transport::endpoint::split_host_port;

/// The port of a proxy without one, whatever its scheme, as in grpc-go.
const DEFAULT_PORT: u16 = 443;

/// Longest status line and headers of the proxy's answer.
const ANSWER_BYTES_MAX: usize = 16 * 1024;

/// A proxy that opens tunnels with the method CONNECT.
#[derive(Debug, PartialEq, Eq)]
pub struct HttpProxy {
    host: String,
    port: u16,
    /// `user:password` in base64.
    credentials: Option<String>,
}

impl HttpProxy {
    /// The proxy for connections to this host, if there is one.
    pub fn from_environment(host: &str, port: u16) -> io::Result<Option<Self>> {
        let variable = |names: [&str; 2]| {
            names.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty())).unwrap_or_default()
        };
        if is_direct(host, port, &variable(["NO_PROXY", "no_proxy"])) {
            return Ok(None);
        }
        Self::parse(&variable(["HTTPS_PROXY", "https_proxy"])).map_err(|reason| {
            let text = format!("HTTPS_PROXY {reason}: set it to http://host:port, or add {host} to NO_PROXY");
            io::Error::new(io::ErrorKind::InvalidInput, text)
        })
    }

    /// Parses the value of `HTTPS_PROXY`. Like Go, ignores a value that is not a URL, even with `http://` before it. A
    /// value that has a scheme but an invalid host or port is an error, since Go fails with it too.
    fn parse(url: &str) -> Result<Option<Self>, &'static str> {
        let is_escape = |rest: &str| rest.get(..2).is_some_and(|hex| hex.bytes().all(|byte| byte.is_ascii_hexdigit()));
        if url.is_empty() || url.contains(|c: char| c <= ' ') || !url.split('%').skip(1).all(is_escape) {
            return Ok(None);
        }
        match url.split_once("://") {
            Some((scheme, rest)) => Self::parse_parts(scheme, rest).map(Some),
            None if url.contains(|c| "\"<>\\^`{|}".contains(c)) => Ok(None),
            None => Ok(Self::parse_parts("", url).ok()),
        }
    }

    /// Parses a proxy's URL after its scheme. `https` makes no difference: Go speaks plain HTTP to the proxy even then.
    fn parse_parts(scheme: &str, rest: &str) -> Result<Self, &'static str> {
        if scheme.to_ascii_lowercase().starts_with("socks") {
            return Err("names a SOCKS proxy, which is not supported");
        }
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let (user, address) = authority.rsplit_once('@').map_or((None, authority), |(user, rest)| (Some(user), rest));
        let credentials = user.map(|user| {
            let (name, password) = user.split_once(':').unwrap_or((user, ""));
            STANDARD.encode(percent_decoded(format!("{name}:{password}").as_bytes()))
        });
        let is_valid = |(host, _): &(&str, _)| host.contains(':') == address.starts_with('[');
        let (host, port) = split_host_port(address).filter(is_valid).ok_or("has no valid host and port")?;
        let port = port.map_or(Ok(DEFAULT_PORT), str::parse).map_err(|_| "has an invalid port")?;
        Ok(Self { host: host.replacen("%25", "%", 1), port, credentials })
    }

    /// Opens a tunnel. The proxy resolves the host's name. Callers must set a timeout.
    pub async fn connect(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        self.open_tunnel(&join(host, port)).await.map_err(|error| {
            let proxy = join(&self.host, self.port);
            let text = format!("proxy {proxy} of HTTPS_PROXY: {error}; to connect directly, add {host} to NO_PROXY");
            io::Error::new(error.kind(), text)
        })
    }

    async fn open_tunnel(&self, target: &str) -> io::Result<TcpStream> {
        let mut socket = lookup::connect(&self.host, self.port).await?;
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nUser-Agent: kvorum-client\r\n");
        if let Some(credentials) = &self.credentials {
            request.push_str(&format!("Proxy-Authorization: Basic {credentials}\r\n"));
        }
        request.push_str("\r\n");
        socket.write_all(request.as_bytes()).await?;

        // Read the proxy's answer byte by byte, because the member's first bytes may follow it at once, and must stay
        // in the socket.
        let mut answer = Vec::new();
        while !answer.ends_with(b"\n\r\n") && !answer.ends_with(b"\n\n") {
            if answer.len() == ANSWER_BYTES_MAX {
                return Err(io::Error::other("its answer to CONNECT is too long"));
            }
            answer.push(socket.read_u8().await.map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => io::Error::other("it closed the connection without answering CONNECT"),
                _ => error,
            })?);
        }

        let answer = String::from_utf8_lossy(&answer);
        let status: String = answer.lines().next().unwrap_or_default().chars().take(100).collect();
        if status.starts_with("HTTP/") && status.split_whitespace().nth(1) == Some("200") {
            return Ok(socket);
        }
        Err(io::Error::other(format!("it answered CONNECT with {status:?}")))
    }
}

fn join(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Whether a host is this machine, or matches an entry of `NO_PROXY`.
fn is_direct(host: &str, port: u16, no_proxy: &str) -> bool {
    let host = host.to_ascii_lowercase();
    let address = without_zone(&host).parse::<IpAddr>().ok().map(|address| address.to_canonical());
    if matches!(&*host, "" | "localhost") || address.is_some_and(|own| own.is_loopback() || own.is_unspecified()) {
        return true;
    }

    no_proxy.to_ascii_lowercase().split(',').map(str::trim).any(|entry| {
        if entry == "*" {
            return true;
        }
        if let Some((network, bits)) = entry.split_once('/') {
            return address.is_some_and(|address| is_in_network(address, network, bits));
        }
        let (pattern, only_port) = match split_host_port(entry) {
            Some((pattern, Some(only_port))) => (pattern, only_port),
            _ => (entry, ""),
        };
        let is_same_host = match address {
            Some(address) => pattern.parse::<IpAddr>().is_ok_and(|listed| listed.to_canonical() == address),
            None => is_in_domain(&host, pattern),
        };
        is_same_host && (only_port.is_empty() || only_port == port.to_string())
    })
}

/// Whether a host matches a domain in `NO_PROXY`. `example.org` matches itself and its subdomains; `.example.org` and
/// `*.example.org` match only the subdomains.
fn is_in_domain(host: &str, pattern: &str) -> bool {
    let (domain, matches_itself) = match pattern.strip_prefix("*.").or(pattern.strip_prefix('.')) {
        Some(domain) => (domain, false),
        None => (pattern, true),
    };
    let front = host.strip_suffix(domain).filter(|_| !pattern.is_empty());
    front.is_some_and(|front| front.ends_with('.') || (matches_itself && front.is_empty()))
}

fn is_in_network(address: IpAddr, network: &str, bits: &str) -> bool {
    let equal_bits = match (address, network.parse()) {
        (IpAddr::V4(address), Ok(IpAddr::V4(network))) => (address.to_bits() ^ network.to_bits()).leading_zeros(),
        (IpAddr::V6(address), Ok(IpAddr::V6(network))) => (address.to_bits() ^ network.to_bits()).leading_zeros(),
        _ => return false,
    };
    bits.parse::<u32>().is_ok_and(|bits| bits <= equal_bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_that_need_no_proxy() {
        for (host, no_proxy, expected) in [
            ("db.test", "", false),
            ("db.test.", ",", false),
            ("localhost", "", true),
            ("127.0.0.9", "", true),
            ("::1", "", true),
            ("db.test", "other, *", true),
            ("DB.test", " other , db.TEST ", true),
            ("db.test", "test", true),
            ("db.test", "b.test", false),
            ("db.test", ".test", true),
            ("db.test", "*.test", true),
            ("db.test", ".db.test", false),
            ("db.test", "*.db.test", false),
            ("db.test", "db*", false),
            ("db.test", "db.test:2379", true),
            ("db.test", "db.test:2380", false),
            ("db.test", ":2379", false),
            ("db.test", "0.0.0.0/0", false),
            ("192.0.2.1", "192.0.2.1", true),
            ("192.0.2.1", "2.1", false),
            ("192.0.2.1", "192.0.2.1:2380", false),
            ("192.0.2.130", "192.0.2.129/25", true),
            ("192.0.2.127", "192.0.2.129/25", false),
            ("192.0.2.1", "192.0.2.1/33", false),
            ("192.0.2.1", "::/0", false),
            ("2001:db8::1", "2001:db8:0::1", true),
            ("2001:db8::1", "[2001:db8::1]:2379", true),
            ("2001:db8::1", "2001:db8::/32", true),
            ("fe80::1%eth0", "fe80::/10", true),
        ] {
            assert_eq!(is_direct(host, 2379, no_proxy), expected, "{host} with NO_PROXY={no_proxy}");
        }
    }

    #[test]
    fn urls_of_proxies() {
        let proxy = |host: &str, port, credentials: Option<&str>| {
            Ok(Some(HttpProxy {
                host: host.to_owned(),
                port,
                credentials: credentials.map(|text| STANDARD.encode(text)),
            }))
        };
        for (url, expected) in [
            ("", Ok(None)),
            (" ", Ok(None)),
            ("proxy:3128", proxy("proxy", 3128, None)),
            ("http://proxy", proxy("proxy", 443, None)),
            ("https://[::1]:3128/", proxy("::1", 3128, None)),
            ("http://me:p%40ss@proxy:1", proxy("proxy", 1, Some("me:p@ss"))),
            ("me@proxy:1", proxy("proxy", 1, Some("me:"))),
            ("http://me:secret/x@proxy:1", Err("has an invalid port")),
            ("socks5://proxy:1080", Err("names a SOCKS proxy, which is not supported")),
        ] {
            assert_eq!(HttpProxy::parse(url), expected, "{url}");
        }
        // etcdctl 3.7.1 connects directly with each of these.
        for url in
            ["127.0.0.1:x", "::1", "[x]:1", "[::1", "a^b:1", "%zz", "http://me:%zz@a:1", "http://a:1/%zz", "a\x01"]
        {
            assert_eq!(HttpProxy::parse(url), Ok(None), "{url}");
        }
    }
}
