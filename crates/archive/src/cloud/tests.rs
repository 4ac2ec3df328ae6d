//! Buckets behind a dialer that opens no socket: whatever host is asked for, a function of the test answers. Time is
//! simulated.

#![allow(clippy::unwrap_used)]

mod credentials;
mod requests;

use std::io;

use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;

use super::dial::{Duplex, Origin, Trust};
use super::*;

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "KEY-ID"), ("AWS_SECRET_ACCESS_KEY", "SECRET")];

fn below(folder: &str) -> ListRequest<'_> {
    ListRequest { folder, after: "", token: None, count_max: 1_000 }
}

enum Answer {
    Page(u16, String),
    Response(Response<Full<Bytes>>),
    Silence,
    HangUp,
}

fn page(status: u16, body: &str) -> Answer {
    Answer::Page(status, body.to_owned())
}

fn refusal(status: u16, code: &str) -> Answer {
    page(status, &format!("<Error><Code>{code}</Code><Message>SECRET</Message><Token-0>SECRET</Token-0></Error>"))
}

#[derive(Clone)]
struct FakeNetwork {
    /// Gets the number of the request and its text: origin, method and path, headers, body.
    answer: Arc<dyn Fn(usize, &str) -> Answer + Send + Sync>,
    dialed: Arc<Mutex<Vec<String>>>,
    requests: Arc<Mutex<Vec<String>>>,
}

impl FakeNetwork {
    fn new(answer: impl Fn(usize, &str) -> Answer + Send + Sync + 'static) -> Self {
        Self { answer: Arc::new(answer), dialed: Arc::default(), requests: Arc::default() }
    }

    fn open(&self, url: &str, variables: &[(&str, &str)], instance_credentials: bool) -> Result<Bucket, String> {
        let (scheme, rest) = url.split_once("://").unwrap();
        let variables = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        let access = Access { instance_credentials, variables };
        let address = Address::parse(scheme, rest).map_err(|error| error.to_string())?;
        Bucket::open_with(&address, &access, Arc::new(self.clone())).map_err(|error| error.to_string())
    }

    fn s3(&self) -> Bucket {
        self.open("s3://b/p?endpoint=http://store.test", &KEYS, false).unwrap()
    }

    async fn serve(self, origin: String, request: Request<Incoming>) -> io::Result<Response<Full<Bytes>>> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        let headers = head.headers.iter().map(|(name, value)| format!("{name}: {}\n", value.to_str().unwrap()));
        let headers = headers.collect::<String>();
        let body = String::from_utf8_lossy(&body);
        let text = format!("{} {origin}{}\n{headers}\n{body}", head.method, head.uri);
        let answer = (self.answer)(self.requests.lock().len(), &text);
        self.requests.lock().push(text);
        match answer {
            Answer::Page(status, body) => {
                Ok(Response::builder().status(status).header("etag", "1").body(body.into()).unwrap())
            }
            Answer::Response(response) => Ok(response),
            Answer::Silence => std::future::pending().await,
            Answer::HangUp => Err(io::Error::other("the server hangs up")),
        }
    }
}

impl Dial for FakeNetwork {
    fn dial<'a>(&'a self, origin: &'a Origin, _trust: &'a Trust) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>> {
        self.dialed.lock().push(origin.to_string());
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let network = self.clone();
        let origin = origin.to_string();
        let service = hyper::service::service_fn(move |request| network.clone().serve(origin.clone(), request));
        tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(theirs), service));
        Box::pin(async { Ok(Box::new(ours) as _) })
    }
}

/// An error with the expected text and no secret. The names of variables may have the word.
#[track_caller]
fn assert_error<T>(outcome: Result<T, impl ToString>, expected: &str) {
    let Err(error) = outcome.map_err(|error| error.to_string()) else { panic!("no error, instead of {expected:?}") };
    assert!(
        error.contains(expected) && !error.replace("_SECRET", "").contains("SECRET"),
        "{error:?}, instead of {expected:?}"
    );
}
