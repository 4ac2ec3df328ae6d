//! Compares two lists of URLs: they match if they name the same endpoints, by their text or after resolving host names.
//!
//! Names are resolved only through [`Resolve`].

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use kvorum_base::golang::quote;
use kvorum_base::urls::{Scheme, Url, UrlError, split_host_port};

/// How long resolving the names of one comparison may take, as in etcd.
const RESOLVE_TIME_MAX: Duration = Duration::from_secs(30);

/// Pause before a failed lookup is retried.
const RESOLVE_PAUSE: Duration = Duration::from_secs(1);

/// Why a host has no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    #[error("address {0}: invalid port")]
    InvalidPort(String),
    #[error("lookup {host_port}: {reason}")]
    Lookup { host_port: String, reason: String },
    /// The address that was found cannot be part of a URL.
    #[error(transparent)]
    InvalidAddress(UrlError),
}

/// Why two lists of URLs do not match, in etcd's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndpointMismatch {
    #[error("len({}) != len({})", quoted_list(.0), quoted_list(.1))]
    Count(Vec<String>, Vec<String>),
    #[error("failed to parse string to URL: {}", quote(.0))]
    InvalidUrl(String),
    #[error("failed to resolve {} ({error})", quote(.url))]
    Unresolved { url: String, error: ResolveError },
    #[error("resolved urls: {} != {}", quote(.0), quote(.1))]
    Different(String, String),
}

/// Resolves host names.
pub trait Resolve {
    /// The first address of `host:port`. Blocks, and may retry until `deadline`.
    fn resolve(&self, host_port: &str, deadline: Instant) -> Result<SocketAddr, ResolveError>;
}

/// Uses the system's resolver and retries every second until the deadline: when a whole cluster starts, the names of
/// members may appear late.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemResolver;

impl Resolve for SystemResolver {
    fn resolve(&self, host_port: &str, deadline: Instant) -> Result<SocketAddr, ResolveError> {
        let parts = split_host_port(host_port).and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
        let parts = parts.ok_or_else(|| ResolveError::InvalidPort(host_port.to_owned()))?;
        loop {
            let reason = match parts.to_socket_addrs().map(|mut addresses| addresses.next()) {
                Ok(Some(address)) => return Ok(address),
                Ok(None) => "no such host".to_owned(),
                Err(error) => error.to_string(),
            };
            tracing::warn!(host = host_port, error = %reason, "failed to resolve URL Host");
            if Instant::now() + RESOLVE_PAUSE > deadline {
                return Err(ResolveError::Lookup { host_port: host_port.to_owned(), reason });
            }
            std::thread::sleep(RESOLVE_PAUSE);
        }
    }
}

/// Checks that both lists name the same endpoints, in any order.
pub fn same_endpoints(left: &[String], right: &[String], resolver: &impl Resolve) -> Result<(), EndpointMismatch> {
    if left.len() != right.len() {
        return Err(EndpointMismatch::Count(left.to_vec(), right.to_vec()));
    }

    let left = parsed(left)?;
    let right = parsed(right)?;
    if are_equal(&left, &right) {
        return Ok(());
    }

    let deadline = Instant::now() + RESOLVE_TIME_MAX;
    let left = resolved(left, resolver, deadline)?;
    let right = resolved(right, resolver, deadline)?;
    match left.iter().zip(&right).find(|(left, right)| endpoint(left) != endpoint(right)) {
        None => Ok(()),
        Some((left, right)) => Err(EndpointMismatch::Different(left.to_string(), right.to_string())),
    }
}

/// Whether both lists name the same endpoints without resolving any name.
pub fn same_texts(left: &[String], right: &[String]) -> bool {
    matches!((parsed(left), parsed(right)), (Ok(left), Ok(right)) if are_equal(&left, &right))
}

fn are_equal(left: &[Url], right: &[Url]) -> bool {
    left.iter().map(endpoint).eq(right.iter().map(endpoint))
}

fn quoted_list(urls: &[String]) -> String {
    let quoted: Vec<String> = urls.iter().map(quote).collect();
    format!("[{}]", quoted.join(" "))
}

fn parsed(texts: &[String]) -> Result<Vec<Url>, EndpointMismatch> {
    let mut urls = texts
        .iter()
        .map(|text| Url::parse(text).map_err(|_| EndpointMismatch::InvalidUrl(text.clone())))
        .collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    Ok(urls)
}

/// The parts of a URL that are compared: scheme, host and port, with addresses in their shortest form, and for Unix
/// sockets the whole text.
fn endpoint(url: &Url) -> (Scheme, String, &str) {
    let host = match url.host().parse::<IpAddr>() {
        Ok(IpAddr::V6(address)) => format!("[{address}]"),
        Ok(IpAddr::V4(address)) => address.to_string(),
        Err(_) => url.host().to_owned(),
    };
    let path = match url.scheme() {
        Scheme::Unix | Scheme::Unixs => url.as_str(),
        Scheme::Http | Scheme::Https => "",
    };
    (url.scheme(), format!("{host}:{}", url.port_text()), path)
}

/// Replaces host names by their addresses, and sorts the URLs again. As in etcd, `localhost` and Unix sockets are not
/// resolved.
fn resolved(urls: Vec<Url>, resolver: &impl Resolve, deadline: Instant) -> Result<Vec<Url>, EndpointMismatch> {
    let mut resolved = Vec::with_capacity(urls.len());
    for url in urls {
        if url.host() == "localhost" || matches!(url.scheme(), Scheme::Unix | Scheme::Unixs) {
            resolved.push(url);
            continue;
        }

        let failed = |error| EndpointMismatch::Unresolved { url: url.to_string(), error };
        let address = resolver.resolve(&url.host_port(), deadline).map_err(failed)?;
        let text = format!("{}://{address}", url.scheme().as_str());
        resolved.push(Url::parse(&text).map_err(|error| failed(ResolveError::InvalidAddress(error)))?);
    }
    resolved.sort();
    Ok(resolved)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scripted::Names;

    #[test]
    fn lists_of_urls_are_compared_by_endpoint() {
        let names = Names(&[("a:1", "10.0.0.1:1"), ("b:1", "10.0.0.2:1"), ("c:1", "10.0.0.1:1")]);
        let list = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        for (left, right, expected) in [
            ("http://x:1", "http://x:1", Ok(())),
            ("http://x:1,http://y:1", "http://y:1,http://x:1", Ok(())),
            ("http://a:1", "http://c:1", Ok(())),
            ("http://a:1,http://b:1", "http://10.0.0.2:1,http://c:1", Ok(())),
            ("http://[::1]:1", "http://[0:0:0:0:0:0:0:1]:1", Ok(())),
            ("http://a:1", "http://b:1", Err(r#"resolved urls: "http://10.0.0.1:1" != "http://10.0.0.2:1""#)),
            ("http://a:1", "https://a:1", Err(r#"resolved urls: "http://10.0.0.1:1" != "https://10.0.0.1:1""#)),
            ("http://localhost:1", "http://a:1", Err(r#"resolved urls: "http://localhost:1" != "http://10.0.0.1:1""#)),
            ("http://a:1", "http://a:1,http://b:1", Err(r#"len(["http://a:1"]) != len(["http://a:1" "http://b:1"])"#)),
            ("http://a:1", "nothing", Err(r#"failed to parse string to URL: "nothing""#)),
            ("http://a:1", "http://zz:1", Err(r#"failed to resolve "http://zz:1" (lookup zz:1: no such host)"#)),
        ] {
            assert_eq!(
                same_endpoints(&list(left), &list(right), &names).map_err(|error| error.to_string()),
                expected.map_err(str::to_owned),
                "{left} {right}"
            );
        }
    }
}
