//! Recognizes requests that a browser sends for a web page of another origin. Such a page can make the browser send
//! nearly any request, with the user's client certificate, but it can neither set nor remove `Origin` and
//! `Sec-Fetch-*`.

use std::sync::LazyLock;

use bytes::Bytes;
use http::header::{HOST, ORIGIN};
use http::{HeaderMap, Method, Response, StatusCode, Uri};
use kvorum_api::Code;
use kvorum_api::status::Status;
use kvorum_base::golang::quote;
use kvorum_base::repeats::RepeatLimit;

use crate::pages::failure;

/// Characters of an origin that a refusal shows: a scheme, the longest name in the DNS, and a port.
const SHOWN_ORIGIN_MAX: usize = 270;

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

/// Whether `origin` is that of `host`. A connection without TLS may come from a reverse proxy that has it.
fn is_own(origin: &str, host: &str, is_secure: bool) -> bool {
    let (authority, default_port) = match origin.split_once("://") {
        Some(("https", authority)) => (authority, ":443"),
        Some(("http", authority)) if !is_secure => (authority, ":80"),
        _ => return false,
    };
    let [authority, host] = [authority, host].map(|name| name.strip_suffix(default_port).unwrap_or(name));
    !host.is_empty() && authority.eq_ignore_ascii_case(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `request` has the method, the target and headers, separated by spaces.
    fn is_foreign(request: &str, is_secure: bool) -> bool {
        let mut parts = request.split(' ');
        let builder = http::Request::builder().method(parts.next().expect("a method"));
        let builder = builder.uri(parts.next().expect("a target"));
        let headers = parts.map(|header| header.split_once('=').expect("a header"));
        let request = headers.fold(builder, |builder, (name, value)| builder.header(name, value));
        let request = request.body(()).expect("a request");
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
