//! Parses endpoints: `host:port`, `http://host:port`, `https://host:port` or `unix:path`, as in clientv3. Nothing here
//! connects.

use std::sync::Arc;

use http::uri::{Authority, Parts, PathAndQuery, Scheme};
use kvorum_net::lookup;

use crate::addresses::{password_pieces, without_password};
use crate::error::Error;

/// The port of an endpoint without one.
const DEFAULT_PORT: u16 = 2379;

/// A parsed endpoint.
pub struct Endpoint {
    text: String,
    name: Arc<str>,
    address: Address,
    /// The header `:authority`.
    authority: Authority,
    secure: bool,
}

/// Where to connect to.
#[derive(Debug, PartialEq, Eq)]
pub enum Address {
    /// Host without brackets, and port. The host may be empty, or have a zone.
    Tcp(String, u16),
    /// Path of a Unix socket.
    Unix(String),
}

const NO_TLS: &str = "requires TLS: enable the feature `tls` of kvorum-client, and pass `Tls::new()` to `Config::tls`";

/// Refuses a list of endpoints that seems to have been split at a comma inside a password, since error messages about
/// the single endpoints would show the pieces of the password.
///
/// # Errors
/// If one of the possible pieces is no valid endpoint.
pub fn refuse_split_password(texts: &[String]) -> Result<(), Error> {
    let Some(place) = password_pieces(texts).iter().position(|text| Endpoint::parse(text, true).is_err()) else {
        return Ok(());
    };
    let error = Error::configuration(format!("endpoint number {} is invalid", place + 1));
    Err(error.with_hint("if a password in a URL has a comma, write it as %2C"))
}

/// Whether a client with these endpoints may use a URL that a member advertises. It must never go from TLS to
/// plaintext, because its password, token and data would follow. `has_tls` says whether an address without a scheme
/// uses TLS.
#[must_use]
pub fn may_follow(endpoints: &[String], has_tls: bool, advertised: &str) -> bool {
    let is_secure = |text: &str| {
        let has_scheme = text.contains("://") || text.starts_with("unixs:");
        Endpoint::parse(text, has_tls || has_scheme).is_ok_and(|endpoint| endpoint.secure)
    };
    is_secure(advertised)
        || !endpoints.iter().any(|endpoint| is_secure(endpoint))
        || endpoints.iter().any(|endpoint| endpoint == advertised)
}

impl Endpoint {
    /// Parses a list of endpoints.
    pub fn parse_all(texts: &[String], has_tls: bool) -> Result<Vec<Self>, Error> {
        refuse_split_password(texts)?;
        texts.iter().map(|text| Self::parse(text, has_tls)).collect()
    }

    /// Parses an endpoint; one without a scheme is secure when TLS is configured (clientv3's `endpoint.go`).
    pub fn parse(text: &str, has_tls: bool) -> Result<Self, Error> {
        let name: Arc<str> = without_password(text).into();
        let invalid = |why: &str| Error::configuration(format!("endpoint {name:?}: {why}"));

        for (scheme, secure) in [("unix", false), ("unixs", true)] {
            if let Some(path) = text.strip_prefix(scheme).and_then(|rest| rest.strip_prefix(':')) {
                let path = path.strip_prefix("//").unwrap_or(path).to_owned();
                if secure && !has_tls {
                    return Err(invalid(NO_TLS));
                }
                let authority = Authority::from_static("localhost");
                return Ok(Self { text: text.to_owned(), name, address: Address::Unix(path), authority, secure });
            }
        }

        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let secure = match &*scheme.to_ascii_lowercase() {
            "" => has_tls,
            "http" => false,
            "https" if has_tls => true,
            "https" => return Err(invalid(NO_TLS)),
            _ => return Err(invalid("the scheme must be http, https, unix or unixs")),
        };

        // As in clientv3, only the host and port of a URL are used.
        let host_port = if scheme.is_empty() {
            rest.trim_end_matches('/').to_owned()
        } else {
            let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
            authority.rsplit('@').next().unwrap_or_default().replacen("%25", "%", 1)
        };
        let malformed = || invalid("not a valid host and port");
        let (host, port) = split_host_port(&host_port).filter(|_| !host_port.is_empty()).ok_or_else(malformed)?;
        let port = port.map_or(Some(DEFAULT_PORT), lookup::port).ok_or_else(|| invalid("the port is invalid"))?;

        let authority = match server_name(host) {
            name if name.contains(':') => format!("[{name}]:{port}"),
            name => format!("{name}:{port}"),
        };
        let authority = authority.parse().ok().filter(|_| !host.contains('@')).ok_or_else(malformed)?;
        Ok(Self { text: text.to_owned(), name, address: Address::Tcp(host.to_owned(), port), authority, secure })
    }

    /// The endpoint as written by the user. It may contain a password.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The endpoint for errors and log lines.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    pub fn address(&self) -> &Address {
        &self.address
    }

    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// The URI of a call, built without parsing or copying.
    pub fn uri(&self, path: &'static str) -> Result<http::Uri, http::Error> {
        let mut parts = Parts::default();
        parts.scheme = Some(if self.secure { Scheme::HTTPS } else { Scheme::HTTP });
        parts.authority = Some(self.authority.clone());
        parts.path_and_query = Some(PathAndQuery::from_maybe_shared(bytes::Bytes::from_static(path.as_bytes()))?);
        Ok(http::Uri::from_parts(parts)?)
    }

    pub fn is_secure(&self) -> bool {
        self.secure
    }

    /// The host name that the server's certificate must be for.
    pub fn host(&self) -> &str {
        match &self.address {
            Address::Tcp(host, _) => server_name(host),
            Address::Unix(_) => "localhost",
        }
    }
}

/// The server name for TLS and `:authority`: the host without its IPv6 zone, or `localhost` if the host is empty.
fn server_name(host: &str) -> &str {
    if host.is_empty() { "localhost" } else { lookup::without_zone(host) }
}

/// Splits `host`, `host:port` or `[host]:port`, and removes the brackets.
pub fn split_host_port(text: &str) -> Option<(&str, Option<&str>)> {
    let (host, rest) = match text.strip_prefix('[') {
        Some(inside) => inside.split_once(']')?,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    match rest {
        "" => Some((host, None)),
        _ => rest.strip_prefix(':').filter(|port| !port.contains(':')).map(|port| (host, Some(port))),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[tokio::test]
    async fn no_error_has_the_password_of_a_url() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let host = silent.local_addr().unwrap();
        for prefix in
            ["http://root:secret", "http://root:se@secret", "http://root:secret/", "ftp://:secret", "root:secret"]
        {
            let url = format!("{prefix}@{host}");
            let timeout = std::time::Duration::from_millis(10);
            let config = crate::Config::new(&url).dial_timeout(timeout).request_timeout(timeout);
            let connecting = crate::Client::connect_with(config.clone()).await.unwrap_err();
            let other = crate::Client::lazy(crate::Config::new(host.to_string()).dial_timeout(timeout)).unwrap();
            let calling = other.with_timeout(timeout * 5).maintenance().at(&url).status().await.unwrap_err();
            let text = format!("{config:?} {connecting:?} {calling:?}");
            assert!(!text.contains("secret") && connecting.text().contains(&host.to_string()), "{text}");
        }
    }

    #[tokio::test]
    async fn no_error_has_a_piece_of_a_password_with_commas() {
        for password in
            ["xyz,xyz", "98765,xyz", "xyz@xyz xyz,xyz", ",xyz,xyz,", "xyz,xyz://xyz", "xyz,http://xyz", "xyz,unix:xyz"]
        {
            for user in ["http://root", "https://root", "root", "http://127.0.0.1:1,http://root"] {
                let list = format!("{user}:{password}@127.0.0.1:1,127.0.0.1:2");
                for config in [crate::Config::new(&list), crate::Config::new(list.split(','))] {
                    let error = crate::Client::lazy(config.clone()).unwrap_err();
                    let text = format!("{config:?} {error:?}");
                    assert!(!text.contains("xyz") && !text.contains("98765"), "{text}");
                    assert!(error.to_string().contains("%2C"), "{text}");
                }
            }
        }
    }

    #[test]
    fn accepts_the_endpoints_that_clientv3_accepts() {
        let tcp = |host: &str, port| Address::Tcp(host.to_owned(), port);
        for (text, address, secure) in [
            ("localhost:2379", tcp("localhost", 2379), true),
            ("http://10.0.0.1:1", tcp("10.0.0.1", 1), false),
            ("https://[::1]:23790/", tcp("::1", 23790), true),
            ("etcd.example", tcp("etcd.example", 2379), true),
            (":1", tcp("", 1), true),
            ("HTTP://user:password@host:1/path?query", tcp("host", 1), false),
            ("[localhost]:1", tcp("localhost", 1), true),
            ("[fe80::1%eth0]:1", tcp("fe80::1%eth0", 1), true),
            ("http://[fe80::1%25eth0]:1", tcp("fe80::1%eth0", 1), false),
            ("unix:///run/etcd.sock", Address::Unix("/run/etcd.sock".to_owned()), false),
            ("unix:relative", Address::Unix("relative".to_owned()), false),
        ] {
            let endpoint = Endpoint::parse(text, true).unwrap();
            assert_eq!((endpoint.address(), endpoint.is_secure()), (&address, secure), "{text}");
        }
        assert!(!Endpoint::parse("localhost:2379", false).unwrap().is_secure());
        for text in [
            "",
            "https://localhost:1",
            "ftp://localhost:1",
            "localhost:x",
            "a b",
            "user@host:1",
            "http://",
            "::1",
            "a/b:1",
        ] {
            assert!(Endpoint::parse(text, false).is_err(), "{text}");
        }
    }
}
