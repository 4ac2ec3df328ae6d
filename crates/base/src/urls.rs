//! URLs as etcd's flags and member records contain them: one of four schemes, `host:port`, no path. Error texts are
//! those of etcd, which come from Go's URL parser and etcd's own checks.
//!
//! This module never resolves names and never opens a socket.

use std::fmt;
use std::net::IpAddr;

use crate::golang::quote;

/// The four schemes that etcd accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scheme {
    Http,
    Https,
    Unix,
    Unixs,
}

impl Scheme {
    pub fn as_str(self) -> &'static str {
        match self {
            Scheme::Http => "http",
            Scheme::Https => "https",
            Scheme::Unix => "unix",
            Scheme::Unixs => "unixs",
        }
    }
}

/// A URL. URLs are compared and sorted by their text; member identifiers depend on that order (see `ids`).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Url {
    text: String,
    scheme: Scheme,
    host: String,
    port: String,
}

/// Why etcd rejects a URL. `Display` gives etcd's message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UrlError(String);

impl fmt::Display for Url {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

impl Url {
    /// Parses a URL, ignoring surrounding white space.
    pub fn parse(input: &str) -> Result<Url, UrlError> {
        let input = input.trim();
        let fail = |reason: &str| Err(UrlError(format!("parse {}: {reason}", quote(input))));
        if input.chars().any(|c| c.is_ascii_control()) {
            return fail("net/url: invalid control character in URL");
        }
        let (scheme, rest) = match split_scheme(input) {
            Ok(parts) => parts,
            Err(reason) => return fail(reason),
        };
        // Order matters: Go's parser checks the authority before etcd checks the scheme.
        let authority = match rest.strip_prefix("//") {
            Some(after) if scheme.is_some() => {
                let end = after.find(['/', '?', '#']).unwrap_or(after.len());
                Some((&after[..end], &after[end..]))
            }
            _ => None,
        };
        let (host_and_port, tail) = authority.map_or(("", rest), |(authority, tail)| {
            (authority.rsplit_once('@').map_or(authority, |(_, host)| host), tail)
        });
        if scheme.is_none() && !rest.starts_with('/') {
            let segment = rest.split(['/', '?', '#']).next().unwrap_or_default();
            if segment.contains(':') {
                return fail("first path segment in URL cannot contain colon");
            }
        }
        if let Some(reason) = invalid_host(host_and_port) {
            return fail(&reason);
        }
        if let Some(port) = invalid_port(host_and_port) {
            return fail(&format!("invalid port {} after host", quote(port)));
        }
        let lowered = scheme.map(str::to_ascii_lowercase);
        let scheme = match lowered.as_deref() {
            Some("http") => Scheme::Http,
            Some("https") => Scheme::Https,
            Some("unix") => Scheme::Unix,
            Some("unixs") => Scheme::Unixs,
            _ => return Err(UrlError(format!("URL scheme must be http, https, unix, or unixs: {input}"))),
        };
        let (host, port) = match split_host_port(host_and_port) {
            Some(parts) => parts,
            None if matches!(scheme, Scheme::Unix | Scheme::Unixs) => (host_and_port, ""),
            None => return Err(UrlError(format!(r#"URL address does not have the form "host:port": {input}"#))),
        };
        if matches!(scheme, Scheme::Http | Scheme::Https) && tail.starts_with('/') {
            return Err(UrlError(format!("URL must not contain a path: {input}")));
        }
        // A URL escapes the percent sign before the zone of an IPv6 address.
        let host = host.replacen("%25", "%", 1);
        Ok(Url { text: format!("{}:{rest}", scheme.as_str()), scheme, host, port: port.to_owned() })
    }

    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// The host name or address, without the brackets of an IPv6 address but with its zone (`fe80::1%eth0`). May be
    /// empty (`http://:2379`).
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port as a number; `None` if it is empty or above 65535. A port above 65535 is a valid URL that fails only
    /// when a listener binds to it.
    pub fn port(&self) -> Option<u16> {
        self.port.parse().ok()
    }

    /// The port as written.
    pub fn port_text(&self) -> &str {
        &self.port
    }

    /// `host:port` for a listener, with brackets around an IPv6 address.
    pub fn host_port(&self) -> String {
        join_host_port(&self.host, &self.port)
    }

    /// For `unix://` and `unixs://`, the path of the socket, as etcd reads it: `unix:///run/x` is absolute,
    /// `unix://x:1` names the file `x:1` in the working directory. So does `unix:x`, where etcd listens at a random
    /// address instead.
    pub fn socket_path(&self) -> Option<String> {
        if matches!(self.scheme, Scheme::Http | Scheme::Https) {
            return None;
        }
        let rest = self.text.split_once(':').map_or("", |(_, rest)| rest);
        let end = rest.find(['?', '#']).unwrap_or(rest.len());
        let Some(local) = rest[..end].strip_prefix("//") else { return Some(unescape(&rest[..end])) };
        let (host, path) = local.split_at(local.find('/').unwrap_or(local.len()));
        Some(format!("{}{}", host.rsplit_once('@').map_or(host, |(_, host)| host), unescape(path)))
    }

    /// Where a listener is: the path of a socket, or `host:port`.
    pub fn address(&self) -> String {
        self.socket_path().unwrap_or_else(|| self.host_port())
    }

    /// This URL with another port, for a listener on port 0 that advertises the port the system chose.
    pub fn with_port(&self, port: u16) -> Url {
        let host = self.host.clone();
        let mut url = Url { text: String::new(), scheme: self.scheme, host, port: port.to_string() };
        url.text = format!("{}://{}", url.scheme.as_str(), url.host_port().replacen('%', "%25", 1));
        url
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether a listener may bind to this URL: etcd accepts IP addresses and `localhost`, but no other names.
    pub fn is_bindable(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok()
    }
}

/// Decodes `%20` and other escaped bytes. What is no escape stays as it is.
fn unescape(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Parses a query string as Go does: skips pairs that do not decode or contain a semicolon.
pub fn parse_query(query: &str) -> Vec<(String, String)> {
    let is_escape = |after: &str| after.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let is_valid = |pair: &&str| !pair.is_empty() && !pair.contains(';') && pair.split('%').skip(1).all(is_escape);
    let decode = |text: &str| unescape(&text.replace('+', " "));
    let pairs = query.split('&').filter(is_valid).map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.map(|(name, value)| (decode(name), decode(value))).collect()
}

/// Parses a comma-separated list as etcd's URL flags do: sorted, without duplicates.
pub fn parse_list(list: &str) -> Result<Vec<Url>, UrlError> {
    parse_many(list.split(','))
}

/// Like [`parse_list`], for URLs that are already separated.
pub fn parse_many<'a>(parts: impl IntoIterator<Item = &'a str>) -> Result<Vec<Url>, UrlError> {
    let mut urls = parts.into_iter().map(Url::parse).collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    urls.dedup();
    Ok(urls)
}

/// Joins URLs with commas.
pub fn join(urls: &[Url]) -> String {
    urls.iter().map(Url::as_str).collect::<Vec<_>>().join(",")
}

/// Splits off `scheme:`. Returns `Ok(None, text)` if there is no scheme.
fn split_scheme(text: &str) -> Result<(Option<&str>, &str), &'static str> {
    // RFC 3986, section 3.1.
    let is_scheme = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    };
    match text.split_once(':') {
        Some(("", _)) => Err("missing protocol scheme"),
        Some((name, rest)) if is_scheme(name) => Ok((Some(name), rest)),
        _ => Ok((None, text)),
    }
}

/// Why Go's parser would reject the host, if it would.
fn invalid_host(host_and_port: &str) -> Option<String> {
    if host_and_port.starts_with('[') && !host_and_port.contains(']') {
        return Some("missing ']' in host".to_owned());
    }
    if let Some(index) = host_and_port.find('%').filter(|_| !host_and_port.starts_with('[')) {
        let escape: String = host_and_port[index..].chars().take(3).collect();
        return Some(format!("invalid URL escape {}", quote(&escape)));
    }
    let allowed = |c: char| !c.is_ascii() || c.is_ascii_alphanumeric() || "-_.~!$&'()*+,;=:[]<>\"%".contains(c);
    let wrong = host_and_port.chars().find(|c| !allowed(*c))?;
    Some(format!("invalid character {} in host name", quote(wrong.to_string())))
}

/// The invalid port, with its colon, if there is one.
fn invalid_port(host_and_port: &str) -> Option<&str> {
    let from = match host_and_port.rfind(']') {
        Some(bracket) => bracket + 1,
        None => host_and_port.find(':')?,
    };
    let port = &host_and_port[from..];
    if port.is_empty() {
        return None;
    }
    match port.strip_prefix(':') {
        Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => None,
        _ => Some(port),
    }
}

/// `host:port`, with brackets around an IPv6 address.
pub fn join_host_port(host: &str, port: impl std::fmt::Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Splits `host:port` and removes brackets; `None` if the port is missing or there are too many colons.
pub fn split_host_port(text: &str) -> Option<(&str, &str)> {
    if let Some(after) = text.strip_prefix('[') {
        let (host, rest) = after.split_once(']')?;
        return rest.strip_prefix(':').map(|port| (host, port));
    }
    let (host, port) = text.rsplit_once(':')?;
    (!host.contains([':', '[', ']'])).then_some((host, port))
}

/// Any text, such as a sentence or a list, with `***` in the place of the user and password of each URL in it.
pub fn without_credentials(text: &str) -> String {
    let parts = text.split_inclusive(char::is_whitespace).flat_map(|word| word.split_inclusive("://"));
    parts.map(|part| part.rsplit_once('@').map_or_else(|| part.to_owned(), |(_, rest)| format!("***@{rest}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_hexadecimal_digits_are_an_escape() {
        assert_eq!(unescape("a%20b%+1%2"), "a b%+1%2");
    }

    #[test]
    fn accepted_urls() {
        for (input, text, host, port) in [
            ("http://localhost:2379", "http://localhost:2379", "localhost", Some(2379)),
            ("  http://127.0.0.1:0 ", "http://127.0.0.1:0", "127.0.0.1", Some(0)),
            ("HTTP://127.0.0.1:1", "http://127.0.0.1:1", "127.0.0.1", Some(1)),
            ("http://[::1]:2379", "http://[::1]:2379", "::1", Some(2379)),
            ("http://[fe80::1%25eth0]:1", "http://[fe80::1%25eth0]:1", "fe80::1%eth0", Some(1)),
            ("http://:2379", "http://:2379", "", Some(2379)),
            ("http://a:", "http://a:", "a", None),
            ("http://1.2.3.4:99999", "http://1.2.3.4:99999", "1.2.3.4", None),
            ("http://user@a:1?q=1", "http://user@a:1?q=1", "a", Some(1)),
            ("unix:///tmp/x", "unix:///tmp/x", "", None),
        ] {
            let url = Url::parse(input).expect(input);
            assert_eq!((url.as_str(), url.host(), url.port()), (text, host, port), "{input}");
        }
    }

    /// Each text was printed by etcd 3.7.1 for `--listen-client-urls`.
    #[test]
    fn rejected_urls_have_etcds_error_texts() {
        for (input, text) in [
            ("2379", "URL scheme must be http, https, unix, or unixs: 2379"),
            ("", "URL scheme must be http, https, unix, or unixs: "),
            ("foo://127.0.0.1:2379", "URL scheme must be http, https, unix, or unixs: foo://127.0.0.1:2379"),
            ("localhost:2379", "URL scheme must be http, https, unix, or unixs: localhost:2379"),
            ("127.0.0.1:2379", r#"parse "127.0.0.1:2379": first path segment in URL cannot contain colon"#),
            ("http://a:b", r#"parse "http://a:b": invalid port ":b" after host"#),
            ("http://a b:1", r#"parse "http://a b:1": invalid character " " in host name"#),
            ("http://[::1:1", r#"parse "http://[::1:1": missing ']' in host"#),
            ("http://::1:1", r#"parse "http://::1:1": invalid port "::1:1" after host"#),
            ("http://%zz:1", r#"parse "http://%zz:1": invalid URL escape "%zz""#),
            ("http://[::1]1", r#"parse "http://[::1]1": invalid port "1" after host"#),
            ("://x", r#"parse "://x": missing protocol scheme"#),
            ("http://127.0.0.1", r#"URL address does not have the form "host:port": http://127.0.0.1"#),
            ("http://127.0.0.1:2379/x", "URL must not contain a path: http://127.0.0.1:2379/x"),
            ("http://127.0.0.1:2379/", "URL must not contain a path: http://127.0.0.1:2379/"),
        ] {
            assert_eq!(Url::parse(input).expect_err(input).to_string(), text, "{input}");
        }
    }

    /// For all but the last three, etcd 3.7.1 listens at this path.
    #[test]
    fn paths_of_sockets() {
        for (input, path) in [
            ("unix://localhost:12345", "localhost:12345"),
            ("unixs:///run/x.sock", "/run/x.sock"),
            ("unix:/run/x.sock", "/run/x.sock"),
            ("unix://folder/x.sock", "folder/x.sock"),
            ("unix:///run/a%20b", "/run/a b"),
            ("unix://user@x?y=1#z", "x"),
            ("unix:x.sock", "x.sock"),
            ("unix:@abstract", "@abstract"),
            ("unix://", ""),
        ] {
            assert_eq!(Url::parse(input).expect(input).socket_path().as_deref(), Some(path), "{input}");
        }
        assert_eq!(Url::parse("http://a:1").expect("good").socket_path(), None);
    }

    #[test]
    fn lists_are_sorted_and_unique() {
        let urls = parse_list("http://b:1, http://a:2,http://b:1").expect("good list");
        assert_eq!(join(&urls), "http://a:2,http://b:1");
        assert!(parse_list("http://b:1,").is_err());
    }

    #[test]
    fn bindable_hosts_and_chosen_ports() {
        for (input, bindable) in [
            ("http://localhost:1", true),
            ("http://0.0.0.0:1", true),
            ("http://[::]:1", true),
            ("http://foo:1", false),
            ("http://:1", false),
        ] {
            assert_eq!(Url::parse(input).expect(input).is_bindable(), bindable, "{input}");
        }
        let url = Url::parse("http://[::1]:0").expect("good");
        assert_eq!(url.with_port(4567).as_str(), "http://[::1]:4567");
        assert_eq!(url.with_port(4567).host_port(), "[::1]:4567");
    }
}
