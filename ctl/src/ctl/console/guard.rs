//! Decides who may use the console. The link's secret is exchanged once for a session, which the page sends in a
//! header.
//!
//! The session is no cookie, because a browser sends cookies to all ports of a host, and also for pages of other
//! origins.

use std::cell::Cell;
use std::net::IpAddr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{AUTHORIZATION, HOST};
use http::request::Parts;
use http::uri::Authority;
use kvorum_api::Code;
use kvorum_api::status::Status;
use kvorum_net::origins::ForeignPage;

use crate::command::{EXIT_ERROR, Failure};

const USED: &str = "This link has been used already, and works only once. If that was not you, stop kvorumctl console \
    now. Start it again for a new link.";
const UNKNOWN: &str = "Open the link that kvorumctl console printed when it started. Start it again for a new link.";

pub struct Guard {
    secret: String,
    session: String,
    is_opened: Cell<bool>,
}

impl Guard {
    /// Also returns the secret for the link.
    pub fn new() -> Result<(Self, String), Failure> {
        let secret = random_text()?;
        Ok((Self { secret: secret.clone(), session: random_text()?, is_opened: Cell::new(false) }, secret))
    }

    /// Exchanges the secret for the session.
    pub fn open(&self, head: &Parts) -> Result<&str, Status> {
        if !shows(head, &self.secret) {
            return Err(Status::new(Code::Unauthenticated, UNKNOWN));
        }
        if self.is_opened.replace(true) {
            return Err(Status::new(Code::Unauthenticated, USED));
        }
        Ok(&self.session)
    }

    pub fn check_session(&self, head: &Parts) -> Result<(), Status> {
        if shows(head, &self.session) { Ok(()) } else { Err(Status::new(Code::Unauthenticated, UNKNOWN)) }
    }
}

/// Refuses pages of other origins, also those whose name resolves to this machine (DNS rebinding). Any port is
/// accepted, because `ssh -L` may change it.
pub fn check_origin(head: &Parts) -> Result<(), Status> {
    let mut hosts = head.headers.get_all(HOST).iter().map(|host| Authority::try_from(host.as_bytes()));
    let is_local = matches!((hosts.next(), hosts.next()), (Some(Ok(host)), None) if is_loopback(&host));
    if !is_local || !head.uri.authority().is_none_or(is_loopback) {
        return Err(Status::new(Code::PermissionDenied, "the console answers only as localhost, 127.0.0.1 or [::1]"));
    }
    match ForeignPage::of(&head.method, &head.uri, &head.headers, false) {
        Some(page) => Err(page.refuse("only the console's own page may use kvorumctl console")),
        None => Ok(()),
    }
}

fn is_loopback(authority: &Authority) -> bool {
    let host = authority.host();
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    !authority.as_str().contains('@')
        && (host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback()))
}

fn shows(head: &Parts, expected: &str) -> bool {
    let shown = head.headers.get(AUTHORIZATION);
    shown.is_some_and(|shown| verify_slices_are_equal(shown.as_bytes(), expected.as_bytes()).is_ok())
}

fn random_text() -> Result<String, Failure> {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| Failure::new(EXIT_ERROR, "the system has no random numbers"))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}
