//! What a person at a terminal reads: how to use the server once it runs, and what to do if it does not start.

use std::io::IsTerminal;
use std::path::absolute;
use std::sync::Arc;

use kvorum_base::shell;
use kvorum_base::urls::{Scheme, Url};
use kvorum_config::{self as config, Config, Mistake};
use kvorum_net::certs_dir::{CertsDir, Holder};
use kvorum_server::log::{self, Style};
use kvorum_server::start::Running;

/// Says that the server is starting, which takes long if it waits for other members.
pub fn show_start(config: &Config) {
    let data_dir = absolute(&config.files.data_dir).unwrap_or_else(|_| config.files.data_dir.clone());
    let version = env!("CARGO_PKG_VERSION");
    log::show(|style| {
        format!("{} is starting. Its data are in {}\n", style.strong(&format!("Kvorum {version}")), data_dir.display())
    });
}

/// Shows how to use the server as soon as it serves clients.
pub fn show_when_ready(running: &Running, config: &Config) {
    if !log::is_shown() {
        return;
    }
    let Ok(url) = Url::parse(&running.client_url()) else { return };
    let tls_flags = tls_flags(config);
    let has_pages = config.listen.listen_client_http_urls.is_empty() && url.socket_path().is_none();
    let has_console = has_pages && config.requests.has_console();
    let lifecycle = Arc::clone(&running.core().lifecycle);
    let reader = running.core().reader.clone();
    let wait = move || {
        if lifecycle.wait_until_ready() {
            let has_users = reader.auth().is_enabled();
            log::show(|style| instructions(style, &url, &tls_flags, has_console) + &warning(style, &url, has_users));
        }
    };
    // Without the thread, the log says the same.
    drop(std::thread::Builder::new().name("greeting".to_owned()).spawn(wait));
}

/// The flags that kvorumctl needs for a port with TLS.
fn tls_flags(config: &Config) -> String {
    let tls = &config.listen.client_tls;
    let Some(certificate) = &tls.cert_file else { return "--insecure-skip-tls-verify".to_owned() };
    let folder = certificate.parent().map(CertsDir::new);
    match folder.filter(|folder| folder.certificate(&Holder::Member(config.name.clone())) == *certificate) {
        Some(folder) => {
            let path = absolute(folder.path()).unwrap_or_else(|_| ".".into());
            format!("--certs-dir {}", shell::word(&path.to_string_lossy()))
        }
        None if tls.demands_certificates() => "--cacert CA.pem --cert CLIENT.pem --key CLIENT-KEY.pem".to_owned(),
        None => "--cacert CA.pem".to_owned(),
    }
}

fn instructions(style: Style, url: &Url, tls_flags: &str, has_console: bool) -> String {
    let is_everywhere = matches!(url.host(), "0.0.0.0" | "[::]");
    let endpoint = match (is_everywhere, url.port()) {
        (true, Some(port)) => format!("{}://localhost:{port}", url.scheme().as_str()),
        _ => url.to_string(),
    };
    let flags = match is_secure(url) {
        false if matches!(&*endpoint, "http://localhost:2379" | "http://127.0.0.1:2379") => String::new(),
        false => format!("--endpoints {} ", shell::word(&endpoint)),
        true => format!("--endpoints {} {tls_flags} ", shell::word(&endpoint)),
    };
    let console =
        if has_console { format!("See it in a browser:         {endpoint}/console\n") } else { String::new() };
    format!(
        "{} at {url}\nTry it in another terminal:  {}\n{console}Ctrl-C stops the server and keeps the data.\n",
        style.strong("ready to serve client requests"),
        style.strong(&format!("kvorumctl {flags}put greeting hello")),
    )
}

/// Warns about a server that is open to other machines.
fn warning(style: Style, url: &Url, has_users: bool) -> String {
    let host = url.host();
    let is_local = url.socket_path().is_some() || host == "localhost" || host == "[::1]" || host.starts_with("127.");
    if is_secure(url) || is_local || has_users {
        return String::new();
    }
    let warning = style.warning("WARNING everyone who can reach this address can read and change all keys.");
    format!("{warning} Add users (`kvorumctl user --help`), or TLS (`kvorumutl certs --help`, then --certs-dir).\n")
}

fn is_secure(url: &Url) -> bool {
    matches!(url.scheme(), Scheme::Https | Scheme::Unixs)
}

/// What to do about an address that is in use.
pub fn hint_for_taken_address(address: &str, config: &Config) -> String {
    let is_peer_port = config.listen.listen_peer_urls.iter().any(|url| url.host_port() == address);
    let flags = if is_peer_port { "--listen-peer-urls" } else { "--listen-client-urls and --advertise-client-urls" };
    format!("stop the program that uses this port (`ss -tlnp` lists it), or choose another port with {flags}")
}

/// What to do about a mistake.
pub fn hint(mistake: &Mistake) -> &str {
    match mistake {
        Mistake::UnknownFlag(_) | Mistake::StrayArgument => {
            "`kvorum` alone starts a server; `kvorum --help` lists all flags, which begin with --"
        }
        Mistake::ClientUrlNotAdvertised => {
            "set it to the URL at which clients reach this machine, for example http://10.0.0.1:2379"
        }
        Mistake::PeerUrlNotAdvertised => {
            "set --initial-advertise-peer-urls to the URL that --initial-cluster has for this member"
        }
        Mistake::ForeignListenHost => {
            "a --listen- flag takes an IP address of this machine, or 0.0.0.0 for all of them. A host name or a public \
             address belongs in --initial-advertise-peer-urls and --advertise-client-urls"
        }
        Mistake::InitialCluster(remedy) => remedy,
        Mistake::TlsFileMissing => {
            "give each flag for a certificate together with that for its key: --cert-file and --key-file, for peers \
             --peer-cert-file and --peer-key-file. Or make both with `kvorumutl certs create`, and give --certs-dir"
        }
    }
}

/// Explains a command line that cannot be parsed. Programs get etcd's format, with the whole usage.
pub fn usage_error(message: &str, mistake: Option<&Mistake>) -> String {
    let meant = if let Some(Mistake::UnknownFlag(typed)) = mistake { config::similar_flag(typed) } else { None };
    let question = |style: Style| {
        meant.map(|flag| format!("Did you mean {}?\n", style.strong(&format!("--{flag}")))).unwrap_or_default()
    };
    if !std::io::stderr().is_terminal() || log::is_started_as_etcd() {
        return format!("{message}\n{}{}", config::USAGE, question(Style::plain()));
    }
    let style = Style::of_environment();
    format!("{}\n{}`kvorum --help` explains all flags.\n", style.error(message), question(style))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_reaches_the_server() {
        let plain = Style::plain();
        for (url, flags) in [
            ("http://localhost:2379", ""),
            ("http://0.0.0.0:2379", ""),
            ("http://10.0.0.1:2379", "--endpoints http://10.0.0.1:2379 "),
            ("https://127.0.0.1:2379", "--endpoints https://127.0.0.1:2379 --cacert CA.pem "),
            ("http://[::1]:2379", "--endpoints 'http://[::1]:2379' "),
            ("unix:///run/kvorum", "--endpoints unix:///run/kvorum "),
        ] {
            let url = Url::parse(url).expect("a valid URL");
            let text = instructions(plain, &url, "--cacert CA.pem", true);
            assert!(text.contains(&format!("kvorumctl {flags}put greeting hello\n")), "{text}");
            assert!(text.contains("/console\n"), "{text}");
        }
        let warns = |url, has_users| !warning(plain, &Url::parse(url).expect("a valid URL"), has_users).is_empty();
        assert!(warns("http://0.0.0.0:2379", false) && !warns("http://0.0.0.0:2379", true));
        assert!(!warns("http://127.0.0.1:2379", false) && !warns("https://10.0.0.1:2379", false));
    }

    #[test]
    fn the_command_has_the_tls_flags_that_the_port_needs() {
        let mut config = Config::default();
        assert_eq!(tls_flags(&config), "--insecure-skip-tls-verify");
        config.listen.client_tls.cert_file = Some("/certs/server.crt".into());
        assert_eq!(tls_flags(&config), "--cacert CA.pem");
        config.listen.client_tls.client_cert_auth = true;
        assert!(tls_flags(&config).contains(" --cert "));
        config.listen.client_tls.cert_file = Some("/certs/member-default.crt".into());
        assert_eq!(tls_flags(&config), "--certs-dir /certs");
        config.listen.client_tls.cert_file = Some("/my certs/member-default.crt".into());
        assert_eq!(tls_flags(&config), "--certs-dir '/my certs'");
    }

    #[test]
    fn the_port_in_use_names_its_flag() {
        let config = Config::default();
        let hint = |address| hint_for_taken_address(address, &config);
        assert!(hint("localhost:2379").ends_with("with --listen-client-urls and --advertise-client-urls"));
        assert!(hint("localhost:2380").ends_with("with --listen-peer-urls"));
    }
}
