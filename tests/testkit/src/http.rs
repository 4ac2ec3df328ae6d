//! Plain HTTP requests. Each uses its own connection. Except for [`Chunks`], it uses an old version of HTTP, in which a
//! response ends with the connection.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;

use crate::wait::LONG;

/// Sends a request with exactly these headers and the body's length. `url` may lack its scheme, and `target` is method
/// and path. Returns the status code, and the rest of the response with its headers.
pub fn send(url: &str, target: &str, headers: &[&str], body: &str) -> io::Result<(u16, BufReader<TcpStream>)> {
    let mut socket = TcpStream::connect(url.trim_start_matches("http://"))?;
    socket.set_read_timeout(Some(LONG))?;
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    socket
        .write_all(format!("{target} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    let mut response = BufReader::new(socket);
    let mut status = String::new();
    response.read_line(&mut status)?;
    let code = status.split(' ').nth(1).and_then(|code| code.parse().ok());
    Ok((code.ok_or_else(|| io::Error::other(format!("no status code in {status:?}")))?, response))
}

/// Starts a request and returns the status code; the body can be read from the response.
pub fn try_begin(url: &str, method: &str, path: &str, body: &str) -> io::Result<(u16, BufReader<TcpStream>)> {
    let host = format!("Host: {}", url.trim_start_matches("http://"));
    let (code, mut response) = send(url, &format!("{method} {path}"), &[&host], body)?;
    let mut line = String::new();
    while line != "\r\n" {
        line.clear();
        if response.read_line(&mut line)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok((code, response))
}

/// Like [`try_begin`].
///
/// # Panics
/// If there is no response.
pub fn begin(url: &str, method: &str, path: &str, body: &str) -> (u16, BufReader<TcpStream>) {
    try_begin(url, method, path, body).unwrap_or_else(|error| panic!("{method} {url}{path}: {error}"))
}

/// The value of a series, such as `name{label="value"}`, on the page `/metrics`.
///
/// # Panics
/// If there is no response.
pub fn metric(url: &str, series: &str) -> Option<f64> {
    metric_in(&get(url, "/metrics").1, series)
}

/// The value of a series on a page of metrics.
pub fn metric_in(page: &str, series: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

/// Status code and body of the response to a GET request.
///
/// # Panics
/// If there is no response.
pub fn get(url: &str, path: &str) -> (u16, String) {
    finish(begin(url, "GET", path, ""))
}

/// Status code and body of the response to a POST request.
///
/// # Panics
/// If there is no response.
pub fn post(url: &str, path: &str, body: &str) -> (u16, String) {
    finish(begin(url, "POST", path, body))
}

fn finish((code, mut response): (u16, BufReader<TcpStream>)) -> (u16, String) {
    (code, read_body(&mut response))
}

/// The rest of a response.
///
/// # Panics
/// If it cannot be read.
pub fn read_body(response: &mut impl Read) -> String {
    let mut body = String::new();
    match response.read_to_string(&mut body) {
        // Go's server sometimes resets a connection after the end of the response.
        Err(error) if error.kind() != ErrorKind::ConnectionReset => panic!("cannot read the response: {error}"),
        _ => body,
    }
}

/// The chunks of a response in HTTP/1.1, as they were on the wire. The iterator ends with the last chunk, and panics if
/// the connection ends before it.
#[derive(Debug)]
pub struct Chunks<R = BufReader<TcpStream>> {
    pub code: u16,
    body: R,
}

impl Chunks {
    /// Sends a POST request.
    ///
    /// # Panics
    /// If there is no response with chunks.
    pub fn post(url: &str, path: &str, body: &str) -> Self {
        let mut socket = TcpStream::connect(url.trim_start_matches("http://")).expect("the port is open");
        socket.set_read_timeout(Some(LONG)).expect("a socket has a timeout");
        // On a connection that stays open, etcd discards the requests that it has not read when its response begins.
        let headers = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
        let request = format!("POST {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
        socket.write_all(request.as_bytes()).expect("the request is sent");
        Self::of(BufReader::new(socket))
    }
}

impl<R: BufRead> Chunks<R> {
    /// Reads the head of a response.
    ///
    /// # Panics
    /// If the response has no chunks.
    pub fn of(mut response: R) -> Self {
        let lines = response.by_ref().lines().map(|line| line.expect("a response"));
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert!(head.iter().any(|line| line == "Transfer-Encoding: chunked"), "{head:?}");
        let code = head[0].split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status code");
        Self { code, body: response }
    }
}

impl<R: BufRead> Iterator for Chunks<R> {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        let mut line = String::new();
        self.body.read_line(&mut line).expect("a further chunk");
        let length = usize::from_str_radix(line.trim_end(), 16).expect("the length of a chunk");
        let mut chunk = vec![0; length + "\r\n".len()];
        self.body.read_exact(&mut chunk).expect("the whole chunk");
        chunk.truncate(length);
        (length > 0).then(|| String::from_utf8(chunk).expect("a chunk is text"))
    }
}
