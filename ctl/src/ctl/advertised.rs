//! Which of the client URLs that members advertise a command may use besides its endpoints.

use kvorum_base::urls::{Scheme, Url};

use super::global::{Settings, with_host};

/// Whether an advertised URL is not among the endpoints, can be used from here, and may be given the credentials.
pub fn is_worth_asking(settings: &Settings, text: &str) -> bool {
    let Ok(url) = Url::parse(text) else { return false };
    matches!(url.scheme(), Scheme::Https | Scheme::Http)
        && may_follow(settings, text)
        && (!is_local(&url) || is_on_this_machine(settings))
        && !settings.endpoints.iter().any(|endpoint| is_same(endpoint, text))
}

/// Whether an advertised URL is protected as well as the endpoints are.
pub fn may_follow(settings: &Settings, url: &str) -> bool {
    kvorum_client::transport::may_follow(&settings.endpoints, settings.tls.is_for_all(), url)
}

pub fn wants_tls(settings: &Settings) -> bool {
    let is_secure = |endpoint: &String| endpoint.to_ascii_lowercase().starts_with("https://");
    settings.tls.is_for_all() || settings.endpoints.iter().any(is_secure)
}

pub fn is_on_this_machine(settings: &Settings) -> bool {
    settings.endpoints.iter().any(|endpoint| url_of(endpoint).is_some_and(|url| is_local(&url)))
}

pub fn url_of(endpoint: &str) -> Option<Url> {
    let scheme = if endpoint.contains("://") { "" } else { "http://" };
    Url::parse(&format!("{scheme}{}", with_host(endpoint))).ok()
}

/// An endpoint may lack the scheme.
pub fn is_same(endpoint: &str, url: &str) -> bool {
    url == endpoint || url.split_once("://").is_some_and(|(_, address)| address == endpoint)
}

pub fn is_local(url: &Url) -> bool {
    let is_local = |address: std::net::IpAddr| address.is_loopback() || address.is_unspecified();
    url.host() == "localhost" || url.host().parse().is_ok_and(is_local)
}
