//! Decides which web pages may make requests. A browser sends any request that a web page tells it to, even to a member
//! on the same host, and presents its user's client certificate.
//!
//! - `--cors` lists the origins whose pages may make requests, besides the member's own. Without TLS, a page is the
//!   member's own only under a host name that cannot have been rebound (CVE-2018-5702, "DNS rebinding").
//! - `--host-whitelist` limits the host names of all HTTP requests without TLS, also those of programs.

use bytes::Bytes;
use http::header::{ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use kvorum_base::golang::quote;
use kvorum_config::Config;
use kvorum_net::origins::{CONSOLE_HEADER, ForeignPage};
use kvorum_net::pages::failure;

/// Why a web page is refused.
pub const NOT_LISTED: &str = "--cors does not list this origin, and the member does not know it as its own; add it \
                              to --cors if you trust its pages";
pub const NOT_LOGGED_IN: &str = "it must not use the browser's client certificate. List its origin by name in --cors, \
                                 or enable authentication and let the page send a token";

/// What a request may do, by the web page that makes it.
#[derive(Clone, Copy)]
pub enum Admission<'a> {
    Full,
    /// The browser's certificate opened the connection, and is not the page's to use. The page may only log in and make
    /// calls with a token.
    TokenOnly(ForeignPage<'a>),
    Unlisted(ForeignPage<'a>),
}

/// The origins and hosts that the operator allows. A `*` allows all, and so does an empty list of hosts.
#[derive(Clone, Debug, Default)]
pub struct Access {
    origins: Vec<String>,
    hosts: Vec<String>,
    /// The host names that the member's settings give it.
    own_names: Vec<String>,
}

/// What [`Access::admission`] must know about a connection.
#[derive(Clone, Copy)]
pub struct Arrival {
    pub is_secure: bool,
    /// The client has presented a certificate, which was verified.
    pub has_certificate: bool,
    /// The member's port; 0 for a Unix socket.
    pub port: u16,
}

/// Whether a request can reveal no data, and may look foreign although it is not. A browser names an origin when it
/// loads the console's scripts, which is not ours behind a reverse proxy. And some programs' probes look like those of
/// a rebound page.
fn is_public(head: &Parts) -> bool {
    let is_probe = matches!(head.uri.path(), "/health" | "/livez" | "/readyz" | "/version")
        && !head.headers.contains_key(http::header::ORIGIN);
    matches!(head.method, Method::GET | Method::HEAD) && (is_probe || kvorum_console::has_page(head.uri.path()))
}

impl Access {
    pub fn of(config: &Config) -> Self {
        let listen = &config.listen;
        let urls = listen.advertise_client_urls.iter().chain(&listen.initial_advertise_peer_urls);
        let mut access = Self::new(&config.requests.cors, &config.requests.host_whitelist);
        access.own_names.extend(urls.map(|url| url.host().to_owned()));
        access
    }

    fn new(cors: &[String], host_whitelist: &[String]) -> Self {
        Self { origins: cors.to_vec(), hosts: host_whitelist.to_vec(), own_names: host_whitelist.to_vec() }
    }

    /// What a request may do.
    pub fn admission<'a>(&self, head: &'a Parts, arrival: Arrival) -> Admission<'a> {
        let Parts { method, uri, headers, .. } = head;
        if is_public(head) {
            return Admission::Full;
        }

        // Behind a reverse proxy that has no TLS and replaces `Host`, only its header shows the console as our own.
        let is_console = headers.contains_key(CONSOLE_HEADER) && !headers.contains_key("sec-fetch-site");
        let foreign = ForeignPage::of(method, uri, headers, arrival.is_secure).filter(|_| !is_console);
        let rebound = || match arrival.is_secure {
            true => None,
            false => ForeignPage::rebound(method, uri, headers, &self.own_names, Some(arrival.port)),
        };
        let Some(page) = foreign.or_else(rebound) else { return Admission::Full };

        // A page that was loaded from a listed origin names none in a GET request to that origin.
        let host = headers.get(http::header::HOST).filter(|_| foreign.is_none() && page.origin.is_none());
        let own_origin = host.and_then(|host| Some(format!("http://{}", host.to_str().ok()?)));
        if page.origin.or(own_origin.as_deref()).is_some_and(|origin| origin != "*" && self.lists(origin)) {
            Admission::Full
        } else if !self.lists("*") {
            Admission::Unlisted(page)
        } else if arrival.has_certificate {
            Admission::TokenOnly(page)
        } else {
            Admission::Full
        }
    }

    fn lists(&self, origin: &str) -> bool {
        self.origins.iter().any(|listed| listed == origin)
    }

    /// etcd's error response if the request's host is not allowed.
    pub fn refuse(&self, uri: &Uri, headers: &HeaderMap) -> Option<Response<Bytes>> {
        let named = headers.get(http::header::HOST).map_or("".into(), |host| String::from_utf8_lossy(host.as_bytes()));
        // As in Go, a full URL in the request line takes precedence over the header.
        let host = hostname(uri.authority().map_or(&named, |authority| authority.as_str()));
        if self.hosts.is_empty() || self.hosts.iter().any(|allowed| allowed == "*" || allowed == host) {
            return None;
        }
        // No name in the DNS is longer.
        tracing::warn!(
            for_why = false,
            host = format!("{host:.255}"),
            "rejecting HTTP request to prevent DNS rebinding attacks"
        );
        let text = format!(
            "\netcd received your request, but does not know the host that it names.\n\n\
             Either use TLS, where every host is allowed, or allow the host:\n\
             \x20 --host-whitelist {}\n\n\
             This prevents \"DNS Rebinding\" attacks (CVE-2018-5702).\n",
            quote(host)
        );
        Some(failure(StatusCode::MISDIRECTED_REQUEST, &text))
    }

    /// The value of `Access-Control-Allow-Origin`; `None` if the request's origin is not allowed.
    pub fn allowed_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        if self.lists("*") {
            return Some(HeaderValue::from_static("*"));
        }
        let origin = headers.get(http::header::ORIGIN)?;
        origin.to_str().is_ok_and(|text| self.lists(text)).then(|| origin.clone())
    }
}

/// Adds the CORS headers that let web pages of this origin read the response.
pub fn allow_origin(headers: &mut HeaderMap, origin: HeaderValue) {
    for (name, value) in [
        (ACCESS_CONTROL_ALLOW_HEADERS, "accept, content-type, authorization"),
        (ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS, PUT, DELETE"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
}

/// The host without its port, and without the brackets of an IPv6 address that has a port.
fn hostname(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, _)) if name.starts_with('[') && name.ends_with(']') => &name[1..name.len() - 1],
        Some((name, _)) if !name.contains([':', '[', ']']) => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(http::HeaderName, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn cve_2018_5702_hosts() {
        let access = Access::new(&[], &["localhost".to_owned(), "::1".to_owned(), "[::2]".to_owned()]);
        for (host, allowed) in [
            ("localhost", true),
            ("localhost:2379", true),
            ("[::1]:2379", true),
            ("[::2]", true),
            ("evil.example:2379", false),
            ("localhost.evil.example", false),
            ("", false),
        ] {
            let refused = access.refuse(&Uri::from_static("/health"), &headers(&[(http::header::HOST, host)]));
            assert_eq!(refused.is_none(), allowed, "{host}");
        }
        // The request line takes precedence.
        let asked = headers(&[(http::header::HOST, "localhost")]);
        assert!(access.refuse(&Uri::from_static("http://evil.example/health"), &asked).is_some());
        let refused =
            access.refuse(&Uri::from_static("/health"), &HeaderMap::new()).expect("a missing host is not allowed");
        assert_eq!(refused.status(), StatusCode::MISDIRECTED_REQUEST);
        for everything in [&[][..], &["*".to_owned()], &["a".to_owned(), "*".to_owned()]] {
            assert!(Access::new(&[], everything).refuse(&Uri::from_static("/"), &HeaderMap::new()).is_none());
        }
    }

    #[test]
    fn cve_2018_5702_origins() {
        let access = Access::new(&["https://good.example:8443".to_owned()], &[]);
        let of = |origin| access.allowed_origin(&headers(&[(http::header::ORIGIN, origin)]));
        assert_eq!(of("https://good.example:8443"), Some(HeaderValue::from_static("https://good.example:8443")));
        assert_eq!(of("https://evil.example"), None);
        assert_eq!(access.allowed_origin(&HeaderMap::new()), None);
        assert_eq!(Access::default().allowed_origin(&HeaderMap::new()), None);
        let open = Access::new(&["*".to_owned()], &[]);
        assert_eq!(open.allowed_origin(&HeaderMap::new()), Some(HeaderValue::from_static("*")));
    }
}
