//! Decides which web pages may make requests. A browser sends any request that a web page tells it to, even to a member
//! on the same host, and presents its user's client certificate.
//!
//! - `--cors` is about the page's origin, and covers every request.
//! - `--host-whitelist` is about the host name that the page was loaded from (CVE-2018-5702, "DNS rebinding"). Over TLS
//!   the host is not checked: no certificate would match it. Nor is it for gRPC: browsers do not speak HTTP/2 without
//!   TLS.

use bytes::Bytes;
use http::header::{ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, StatusCode, Uri};
use kvorum_base::golang::quote;
use kvorum_net::origins::ForeignPage;
use kvorum_net::pages::failure;

/// Why a web page is refused.
pub const NOT_LISTED: &str = "--cors does not list this origin; add it if you trust its pages";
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

/// The origins and hosts that the operator allows. An empty list or a `*` allows all.
#[derive(Clone, Debug, Default)]
pub struct Access {
    origins: Vec<String>,
    hosts: Vec<String>,
}

impl Access {
    pub fn new(cors: &[String], host_whitelist: &[String]) -> Self {
        Self { origins: cors.to_vec(), hosts: host_whitelist.to_vec() }
    }

    /// What a request may do on a connection with or without TLS and a verified client certificate.
    pub fn admission<'a>(&self, head: &'a Parts, is_secure: bool, has_certificate: bool) -> Admission<'a> {
        let Some(page) = ForeignPage::of(&head.method, &head.uri, &head.headers, is_secure) else {
            return Admission::Full;
        };
        if self.origins.iter().any(|listed| listed != "*" && Some(listed.as_str()) == page.origin) {
            Admission::Full
        } else if !allows(&self.origins, "*") {
            Admission::Unlisted(page)
        } else if has_certificate {
            Admission::TokenOnly(page)
        } else {
            Admission::Full
        }
    }

    /// etcd's error response if the request's host is not allowed.
    pub fn refuse(&self, uri: &Uri, headers: &HeaderMap) -> Option<Response<Bytes>> {
        let named = headers.get(http::header::HOST).map_or("".into(), |host| String::from_utf8_lossy(host.as_bytes()));
        // As in Go, a full URL in the request line takes precedence over the header.
        let host = hostname(uri.authority().map_or(&named, |authority| authority.as_str()));
        if allows(&self.hosts, host) {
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
        if allows(&self.origins, "*") {
            return Some(HeaderValue::from_static("*"));
        }
        let origin = headers.get(http::header::ORIGIN)?;
        origin.to_str().is_ok_and(|text| allows(&self.origins, text)).then(|| origin.clone())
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

fn allows(listed: &[String], name: &str) -> bool {
    listed.is_empty() || listed.iter().any(|allowed| allowed == "*" || allowed == name)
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
        assert_eq!(Access::default().allowed_origin(&HeaderMap::new()), Some(HeaderValue::from_static("*")));
    }
}
