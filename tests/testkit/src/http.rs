//! Plain HTTP requests. Each uses its own connection, and an old version of HTTP, in which a response ends with it.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;

/// Starts a request and returns the status code; the body can be read from the response.
///
/// # Panics
/// If there is no response.
pub fn begin(url: &str, method: &str, path: &str, body: &str) -> (u16, BufReader<TcpStream>) {
    let address = url.trim_start_matches("http://");
    let mut socket = TcpStream::connect(address).expect("the port is open");
    let length = body.len();
    write!(socket, "{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {length}\r\n\r\n{body}")
        .expect("the request is sent");
    let mut response = BufReader::new(socket);
    let mut status = String::new();
    response.read_line(&mut status).expect("a response");
    let mut line = String::new();
    while line != "\r\n" {
        line.clear();
        assert_ne!(response.read_line(&mut line).expect("a header"), 0, "the response ended");
    }
    let code = status.split(' ').nth(1).and_then(|code| code.parse().ok());
    (code.expect("a status code"), response)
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
