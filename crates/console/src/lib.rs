//! The console: a web page at `/console` that shows the cluster and its keys. It is a program of its own that runs in
//! the browser and calls the JSON gateway as the user who logs in, so the server only hands out its files and gives the
//! console no rights. `kvorumctl console` serves the same files, and makes the calls as its own user. The files are in
//! the folder `page`; `main.js` is where to start reading.
//! `npx prettier --print-width 130` formats them.

use std::hash::{DefaultHasher, Hasher};
use std::sync::LazyLock;

use bytes::Bytes;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH, LOCATION, VARY};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode};
use kvorum_net::pages::{compress, failure, gzip};

const PATH: &str = "/console";

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const PICTURE: &str = "image/svg+xml";

struct File {
    name: &'static str,
    content_type: &'static str,
    content: &'static str,
    /// Browsers ask whether their copy is still valid, so that nobody sees a page of two versions after an update.
    tag: HeaderValue,
    compressed: Bytes,
}

impl File {
    fn new(name: &'static str, content_type: &'static str, content: &'static str) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(content.as_bytes());
        let tag =
            HeaderValue::try_from(format!("W/\"{:016x}\"", hasher.finish())).expect("these characters are allowed");
        Self { name, content_type, content, tag, compressed: gzip(content.as_bytes()) }
    }
}

/// Copies a file without the spaces and comments at the beginning of its lines, and returns the length of the copy. So
/// no string in a script may have a line that begins with these.
const fn copy_stripped(mut file: &[u8], copy: &mut [u8]) -> usize {
    #[derive(Clone, Copy)]
    enum Place {
        LineStart,
        Code,
        LineComment,
        BlockComment,
    }

    let mut written = 0;
    let mut place = Place::LineStart;
    loop {
        (place, file) = match (place, file) {
            (_, []) => return written,
            (Place::LineStart, [b' ', rest @ ..]) | (Place::LineComment, [b'\n', rest @ ..]) => {
                (Place::LineStart, rest)
            }
            (Place::LineStart, [b'/', b'/', rest @ ..]) => (Place::LineComment, rest),
            (Place::LineStart, [b'/', b'*', rest @ ..]) => (Place::BlockComment, rest),
            (Place::BlockComment, [b'*', b'/', rest @ ..]) => (Place::LineStart, rest),
            (Place::LineComment | Place::BlockComment, [_, rest @ ..]) => (place, rest),
            (Place::LineStart | Place::Code, [byte, rest @ ..]) => {
                copy[written] = *byte;
                written += 1;
                (if *byte == b'\n' { Place::LineStart } else { Place::Code }, rest)
            }
        };
    }
}

/// The text of a file of the page. The compiler removes its indentation and most comments.
macro_rules! stripped {
    ($name:literal) => {{
        const FILE: &[u8] = include_bytes!(concat!("page/", $name));
        const LENGTH: usize = copy_stripped(FILE, &mut [0; FILE.len()]);
        static COPY: [u8; LENGTH] = {
            let mut copy = [0; LENGTH];
            copy_stripped(FILE, &mut copy);
            copy
        };
        std::str::from_utf8(&COPY).expect("the files are UTF-8")
    }};
}

macro_rules! files {
    ($($content_type:ident $name:literal,)*) => {
        LazyLock::new(|| vec![$(File::new($name, $content_type, stripped!($name)),)*])
    };
}

static PAGE: LazyLock<File> = LazyLock::new(|| File::new("", HTML, include_str!("page/index.html")));

/// The attribute tells the page to ask for the link's secret instead of a password.
static TOOL_PAGE: LazyLock<File> =
    LazyLock::new(|| File::new("", HTML, PAGE.content.replacen("<html ", "<html data-tool ", 1).leak()));

/// What the page loads, from the folder `/console/`.
static FILES: LazyLock<Vec<File>> = files![
    PICTURE "icon.svg",
    STYLE "style.css",
    SCRIPT "actions.js",
    SCRIPT "api.js",
    SCRIPT "bytes.js",
    SCRIPT "change.js",
    SCRIPT "chart.js",
    SCRIPT "diff.js",
    SCRIPT "dom.js",
    SCRIPT "editor.js",
    SCRIPT "field.js",
    SCRIPT "findings.js",
    SCRIPT "folder.js",
    SCRIPT "follow.js",
    SCRIPT "format.js",
    SCRIPT "health.js",
    SCRIPT "key.js",
    SCRIPT "keys.js",
    SCRIPT "kubernetes.js",
    SCRIPT "leases.js",
    SCRIPT "login.js",
    SCRIPT "main.js",
    SCRIPT "members.js",
    SCRIPT "now.js",
    SCRIPT "poll.js",
    SCRIPT "protobuf.js",
    SCRIPT "reach.js",
    SCRIPT "rights.js",
    SCRIPT "scan.js",
    SCRIPT "screen.js",
    SCRIPT "search.js",
    SCRIPT "secrets.js",
    SCRIPT "sizes.js",
    SCRIPT "stages.js",
    SCRIPT "syntax.js",
    SCRIPT "transfer.js",
    SCRIPT "tree.js",
    SCRIPT "users.js",
    SCRIPT "values.js",
    SCRIPT "vitals.js",
    SCRIPT "watch.js",
    SCRIPT "yaml-check.js",
    SCRIPT "yaml-text.js",
];

/// A browser that obeys these headers runs no script but the console's files, even if a key or value got into the page
/// as HTML, and the page can neither talk to another server nor be shown within another page.
const HEADERS: [(HeaderName, &str); 5] = [
    (
        http::header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    (http::header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (http::header::REFERRER_POLICY, "no-referrer"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

/// Whether [`respond`] answers requests for this path.
pub fn has_page(path: &str) -> bool {
    path.strip_prefix(PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Answers one request for a path of which [`has_page`] is true.
pub fn respond(head: &Parts) -> Response<Bytes> {
    respond_with(&PAGE, head)
}

/// The same for `kvorumctl console`.
pub fn respond_in_tool(head: &Parts) -> Response<Bytes> {
    respond_with(&TOOL_PAGE, head)
}

fn respond_with(page: &File, head: &Parts) -> Response<Bytes> {
    let name = head.uri.path().strip_prefix(PATH).unwrap_or_default();
    let file = match name.strip_prefix('/') {
        None => page,
        // The page's links are relative to the path without the slash.
        Some("") => return redirect(),
        Some(name) => match FILES.iter().find(|file| file.name == name) {
            Some(file) => file,
            None => return failure(StatusCode::NOT_FOUND, "404 page not found"),
        },
    };
    if head.method != Method::GET && head.method != Method::HEAD {
        let mut response = failure(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    let is_known = head.headers.get(IF_NONE_MATCH) == Some(&file.tag);
    let content = if is_known { "" } else { file.content };
    let mut response = Response::new(Bytes::from_static(content.as_bytes()));
    if is_known {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    }
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(file.content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(ETAG, file.tag.clone());
    headers.insert(VARY, HeaderValue::from_static("accept-encoding"));
    headers.extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    compress(head, response, |_| file.compressed.clone())
}

fn redirect() -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
    response.headers_mut().insert(LOCATION, HeaderValue::from_static("../console"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a browser receives. The page must load quickly over a bad connection, too.
    const COMPRESSED_BYTES_MAX: usize = 120_000;

    /// What it parses, and what every program that serves the page contains.
    const BYTES_MAX: usize = 220_000;

    fn get(path: &str, known: Option<HeaderValue>) -> Response<Bytes> {
        let mut request = http::Request::get(path).header(http::header::ACCEPT_ENCODING, "gzip, deflate");
        if let Some(known) = known {
            request = request.header(IF_NONE_MATCH, known);
        }
        respond(&request.body(()).expect("a valid request").into_parts().0)
    }

    #[test]
    fn the_page_is_small_and_loads_nothing_that_is_missing() {
        let bytes: usize = FILES.iter().map(|file| get(&format!("/console/{}", file.name), None).body().len()).sum();
        assert!(bytes + get(PATH, None).body().len() < COMPRESSED_BYTES_MAX, "{bytes}");
        let bytes: usize = FILES.iter().map(|file| file.content.len()).sum();
        assert!(bytes + PAGE.content.len() < BYTES_MAX, "{bytes}");
        let page = PAGE.content;
        let linked: Vec<&str> = page.split('"').filter_map(|text| text.strip_prefix("console/")).collect();
        for file in FILES.iter() {
            assert!(linked.contains(&file.name), "index.html does not load {} in advance", file.name);
        }
        for name in linked {
            assert_eq!(get(&format!("/console/{name}"), None).status(), StatusCode::OK, "{name}");
        }
        assert!(!page.contains("<style") && !page.contains(" style=") && !page.contains("<script>"), "inline code");
    }

    #[test]
    fn a_file_is_compressed_once() {
        for path in ["/console", "/console/main.js"] {
            let [first, second] = [get(path, None), get(path, None)];
            assert_eq!(first.headers()[http::header::CONTENT_ENCODING], "gzip");
            assert_eq!(first.body().as_ptr(), second.body().as_ptr(), "{path}");
        }
    }

    #[test]
    fn every_file_has_the_policy_and_is_sent_once() {
        for path in ["/console", "/console/main.js", "/console/style.css"] {
            let response = get(path, None);
            for (name, value) in HEADERS {
                assert_eq!(response.headers().get(&name).and_then(|found| found.to_str().ok()), Some(value), "{path}");
            }
            let tag = response.headers()[ETAG].clone();
            let again = get(path, Some(tag));
            assert_eq!((again.status(), again.body().len()), (StatusCode::NOT_MODIFIED, 0));
            assert_eq!(get(path, Some(HeaderValue::from_static("\"old\""))).status(), StatusCode::OK);
        }
        assert_eq!(get("/console/", None).headers()[LOCATION], "../console");
        assert_eq!(get("/console/../Cargo.toml", None).status(), StatusCode::NOT_FOUND);
        assert!(has_page("/console/x") && !has_page("/consoles"));
    }
}
