//! Recognizes requests that a browser sends for a web page of another origin. Such a page can make the browser send
//! nearly any request, with the user's client certificate, but it can neither set nor remove `Origin` and
//! `Sec-Fetch-*`.
//!
//! With DNS rebinding, the browser takes the port for the page's own: the page comes from `http://site.example:2379`,
//! and then that name resolves to 127.0.0.1. Only the name in `Host` gives such a page away.

use std::net::IpAddr;
use std::sync::LazyLock;

use bytes::Bytes;
use http::header::{ACCEPT_LANGUAGE, CONNECTION, HOST, ORIGIN, REFERER, UPGRADE};
use http::uri::Authority;
use http::{HeaderMap, Method, Response, StatusCode, Uri};
use kvorum_api::Code;
use kvorum_api::status::Status;
use kvorum_base::golang::quote;
use kvorum_base::repeats::RepeatLimit;

use crate::pages::failure;

/// Characters of an origin that a refusal shows: a scheme, the longest name in the DNS, and a port.
const SHOWN_ORIGIN_MAX: usize = 270;

/// The console sends this header. A page of another origin cannot, because no preflight response allows it.
pub const CONSOLE_HEADER: &str = "kvorum-console";

/// Top-level domains that nobody can register in the public DNS. `svc` is how pods abbreviate a Kubernetes service.
const PRIVATE_DOMAINS: [&str; 5] = [".localhost", ".local", ".internal", ".home.arpa", ".svc"];

static REFUSALS: LazyLock<RepeatLimit> = LazyLock::new(|| RepeatLimit::per_minute(10));

/// A web page that the port itself did not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForeignPage<'a> {
    /// `None` if the request does not name exactly one.
    pub origin: Option<&'a str>,
}

impl<'a> ForeignPage<'a> {
    /// The page that makes a request; `None` for a program, a page of this port, and a link that the user follows.
    pub fn of(method: &Method, uri: &Uri, headers: &'a HeaderMap, is_secure: bool) -> Option<Self> {
        let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let mut origins = headers.get_all(ORIGIN).iter();
        let first = origins.next();
        let origin = first.filter(|_| origins.next().is_none()).and_then(|origin| origin.to_str().ok());
        let is_foreign = match text("sec-fetch-site") {
            // Also true behind a reverse proxy that changes the host.
            Some("same-origin") => false,
            // Browsers omit the header without TLS, and some do for WebSockets.
            None | Some("none") => {
                let host = uri.authority().map(|authority| authority.as_str()).or_else(|| text(HOST.as_str()));
                first.is_some() && !origin.zip(host).is_some_and(|(origin, host)| is_own(origin, host, is_secure))
            }
            Some(_) => {
                let is_link = matches!(*method, Method::GET | Method::HEAD)
                    && text("sec-fetch-mode") == Some("navigate")
                    && text("sec-fetch-dest").is_none_or(|destination| destination == "document");
                first.is_some() || !is_link
            }
        };
        is_foreign.then_some(Self { origin })
    }

    /// As [`Self::of`], for a port that serves no pages and that no program calls with a browser's headers.
    pub fn at_port_without_pages(method: &Method, uri: &Uri, headers: &'a HeaderMap) -> Option<Self> {
        // As if the port had TLS, so that a page with an `http` origin never counts as the port's own.
        Self::of(method, uri, headers, true).or_else(|| Self::rebound(method, uri, headers, &[], None))
    }

    /// The page that may have reached a port without TLS by DNS rebinding. `own_names` are host names that the operator
    /// has given. `own_port` is the port that the connection has reached; without it, no reverse proxy is recognized.
    pub fn rebound(
        method: &Method,
        uri: &Uri,
        headers: &'a HeaderMap,
        own_names: &[String],
        own_port: Option<u16>,
    ) -> Option<Self> {
        if !is_from_page_without_tls(method, headers) {
            return None;
        }
        let host = uri.authority().cloned().or_else(|| Authority::try_from(headers.get(HOST)?.as_bytes()).ok());
        let is_safe = host.is_some_and(|host| {
            is_private_name(host.host())
                || own_names.iter().any(|own| own.eq_ignore_ascii_case(host.host()))
                || own_port.is_some_and(|own| is_from_reverse_proxy(headers, &host, own))
        });
        (!is_safe).then(|| Self { origin: headers.get(ORIGIN).and_then(|origin| origin.to_str().ok()) })
    }

    /// Logs that the page is refused, and returns the status for a call. `reason` names cause and remedy.
    pub fn refuse(self, reason: &str) -> Status {
        let origin = format!("{:.SHOWN_ORIGIN_MAX$}", self.origin.unwrap_or("unknown"));
        REFUSALS.report(|repeated| {
            tracing::warn!(
                for_why = false,
                origin,
                error = reason,
                repeated,
                "refused a request from a web page of another origin"
            );
        });
        let text = format!("refused a request from a web page of the origin {}: {reason}", quote(&origin));
        Status::new(Code::PermissionDenied, text)
    }

    /// As [`Self::refuse`], for a plain HTTP request.
    pub fn forbid(self, reason: &str) -> Response<Bytes> {
        failure(StatusCode::FORBIDDEN, &self.refuse(reason).message)
    }
}

/// Whether a browser makes the request for a page without TLS. A page with TLS cannot be rebound, because no
/// certificate would match its name.
fn is_from_page_without_tls(method: &Method, headers: &HeaderMap) -> bool {
    // A browser names the origin with every other method.
    if !headers.contains_key(ORIGIN) && !matches!(*method, Method::GET | Method::HEAD) {
        return false;
    }
    match headers.get(ORIGIN).or_else(|| headers.get(REFERER)) {
        Some(page) => page.as_bytes().starts_with(b"http://") || page == "null",
        // A page's GET to its own origin names no origin, but the page cannot remove `Accept-Language`. Browsers send
        // `Sec-Fetch-Mode` only with TLS and to localhost. Node.js sends both headers.
        None => headers.contains_key(ACCEPT_LANGUAGE) && !headers.contains_key("sec-fetch-mode"),
    }
}

/// Whether no owner of a public domain can decide where this host is.
fn is_private_name(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
    host.parse::<IpAddr>().is_ok() || !host.contains('.') || PRIVATE_DOMAINS.iter().any(|end| host.ends_with(end))
}

/// Whether a reverse proxy has passed the request on with its own name in `Host`. A page can forge a proxy's headers,
/// but neither the port in `Host` nor `Connection`. Every browser sends `keep-alive` there, in lower case, or opens a
/// WebSocket, also through a forwarded port. A proxy removes that header, or writes its own.
fn is_from_reverse_proxy(headers: &HeaderMap, host: &Authority, own_port: u16) -> bool {
    const MARKS: [&str; 4] = [CONSOLE_HEADER, "forwarded", "x-forwarded-for", "x-forwarded-host"];
    host.port_u16().unwrap_or(80) != own_port
        && headers.get(CONNECTION).is_none_or(|options| options != "keep-alive" && !headers.contains_key(UPGRADE))
        && (!headers.contains_key(ORIGIN) || MARKS.iter().any(|name| headers.contains_key(*name)))
}

/// Whether `origin` is that of `host`. A connection without TLS may come from a reverse proxy that has it.
fn is_own(origin: &str, host: &str, is_secure: bool) -> bool {
    // Libraries for WebSockets derive an origin from the URL that they dial, also in forms that no browser sends.
    let (authority, default_port) = match origin.trim_end_matches('/').split_once("://") {
        Some(("https" | "wss", authority)) => (authority, ":443"),
        Some(("http" | "ws", authority)) if !is_secure => (authority, ":80"),
        None if origin != "null" => (origin, ""),
        _ => return false,
    };
    let [authority, host] = [authority, host].map(|name| name.strip_suffix(default_port).unwrap_or(name));
    !host.is_empty() && authority.eq_ignore_ascii_case(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `request` has the method, the target and headers, separated by spaces.
    fn request_of(request: &str) -> http::Request<()> {
        let mut parts = request.split(' ');
        let builder = http::Request::builder().method(parts.next().expect("a method"));
        let builder = builder.uri(parts.next().expect("a target"));
        let headers = parts.map(|header| header.split_once('=').expect("a header"));
        let request = headers.fold(builder, |builder, (name, value)| builder.header(name, value.as_bytes()));
        request.body(()).expect("a request")
    }

    fn is_foreign(request: &str, is_secure: bool) -> bool {
        let request = request_of(request);
        ForeignPage::of(request.method(), request.uri(), request.headers(), is_secure).is_some()
    }

    #[test]
    fn programs_own_pages_and_links_are_not_foreign() {
        for request in [
            "POST / host=m:1",
            "POST / host=m:1 origin=https://m:1",
            "POST / host=M:443 origin=https://m",
            "POST https://[::1]:1/ origin=https://[::1]:1",
            "POST / host=behind:1 origin=https://front sec-fetch-site=same-origin",
            "GET / host=m:1 sec-fetch-site=none",
            "GET / host=m:1 origin=wss://m:1/",
            "GET / host=m:1 origin=m:1",
            "GET / host=m:1 sec-fetch-site=cross-site sec-fetch-mode=navigate sec-fetch-dest=document",
        ] {
            assert!(!is_foreign(request, true) && !is_foreign(request, false), "{request}");
        }
    }

    #[test]
    fn all_other_pages_are() {
        for request in [
            "POST / host=m:1 origin=https://m:2",
            "POST / host=m:1 origin=https://m",
            "POST / host=m:1 origin=https://m:1.example",
            "POST / host=m:1 origin=https://a@m:1",
            "POST / host=m:1 origin=null",
            "POST / host=m:1 origin=",
            "POST / host=m:1 origin=https://\u{e4}",
            "POST / host=m:1 origin=https://m:1 origin=https://other",
            "POST / host=m:1 origin=https://m:1 sec-fetch-site=cross-site",
            "POST / host=m:1 origin=chrome-extension://m:1 sec-fetch-site=none",
            "POST / origin=https://",
            "POST https://m:1/ host=other origin=https://other",
            "GET / host=m:1 sec-fetch-site=same-site sec-fetch-mode=no-cors",
            "GET / host=m:1 sec-fetch-site=cross-site sec-fetch-mode=navigate sec-fetch-dest=iframe",
            "POST / host=m:1 sec-fetch-site=cross-site sec-fetch-mode=navigate sec-fetch-dest=document",
        ] {
            assert!(is_foreign(request, true) && is_foreign(request, false), "{request}");
        }
        let plain = "POST / host=m:1 origin=http://m:1";
        assert!(is_foreign(plain, true) && !is_foreign(plain, false));
    }
}
