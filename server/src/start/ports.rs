//! Opens the ports of a member: binds their sockets and sets up TLS. Serves no requests.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use kvorum_base::urls::{Scheme, Url};
use kvorum_config::Config;
use kvorum_front::accepting::{Listeners, OpenPort};
use kvorum_front::connection::PROTOCOLS;
use kvorum_front::transport::{Port, PortContent};
use kvorum_net::listener::{BindOptions, Listener, bind_tcp, listen_address};
use kvorum_net::tls::{Checks, IncomingTls, TlsOptions, self_signed};
use kvorum_peer::Dialer;
use kvorum_telemetry::outlook::certificates::SecurePorts;
use tracing::info;

use crate::enrollment::Enrollment;
use crate::start::StartError;

/// The TLS checks of the peer port: a member's certificate must be valid for the address it connects from, and members
/// use HTTP/1.1.
const PEER_CHECKS: Checks = Checks { endpoint: "peer", addresses: true, protocols: &[b"http/1.1"] };
const CLIENT_CHECKS: Checks = Checks { endpoint: "client", addresses: false, protocols: PROTOCOLS };
const METRICS_CHECKS: Checks = Checks { endpoint: "client", addresses: true, protocols: PROTOCOLS };

/// The URLs that clients use. Port 0 is replaced by the port that the system chose.
#[derive(Clone)]
pub struct PortUrls {
    pub clients: Vec<Url>,
    /// `--listen-client-http-urls`. If there are any, they serve the HTTP pages, and `clients` only gRPC.
    pub client_http: Vec<Url>,
    pub metrics: Vec<Url>,
}

/// All ports on which a member listens, and the dialer for connections to other members.
pub struct Ports {
    pub urls: PortUrls,
    /// The sockets of `--listen-client-urls` and `--listen-client-http-urls`.
    pub clients: Listeners,
    pub metrics: Listeners,
    pub peers: Vec<(Option<Arc<IncomingTls>>, Listener)>,
    pub dialer: Dialer,
    pub secure: SecurePorts,
}

impl Ports {
    /// Binds every URL and reads the TLS files. Generates certificates if configured.
    pub fn open(config: &Config, enrollment: Option<&Enrollment>) -> Result<Self, StartError> {
        let client_listeners = listen(&config.listen.listen_client_urls, config)?;
        let peer_listeners = listen(&config.listen.listen_peer_urls, config)?;
        let http_listeners = listen(&config.listen.listen_client_http_urls, config)?;
        let metrics_listeners = listen(&config.listen.listen_metrics_urls, config)?;

        let client_options = client_options(config)?;
        let peer_options = peer_options(config)?;
        let client_tls =
            incoming_tls(&client_options, CLIENT_CHECKS, &[&client_listeners, &http_listeners])?.map(Arc::new);
        let metrics_tls = incoming_tls(&client_options, METRICS_CHECKS, &[&metrics_listeners])?.map(Arc::new);
        let peer_tls = incoming_tls(&peer_options, PEER_CHECKS, &[&peer_listeners])?.map(|tls| match enrollment {
            Some(enrollment) => Arc::new(tls.with_enrollment(enrollment.connections.clone())),
            None => Arc::new(tls),
        });

        let urls = |listeners: &[BoundPort]| listeners.iter().flat_map(|listener| listener.urls.clone()).collect();
        let urls = PortUrls {
            clients: urls(&client_listeners),
            client_http: urls(&http_listeners),
            metrics: urls(&metrics_listeners),
        };

        let calls = if http_listeners.is_empty() { PortContent::Everything } else { PortContent::Calls };
        let clients = client_listeners.into_iter().map(|listener| listener.serving(calls, client_tls.as_ref()));
        let http = http_listeners.into_iter().map(|listener| listener.serving(PortContent::Pages, client_tls.as_ref()));
        let metrics =
            metrics_listeners.into_iter().map(|listener| listener.serving(PortContent::Metrics, metrics_tls.as_ref()));
        let peers = peer_listeners.into_iter();
        let dialer = Dialer::new(peer_options).map_err(StartError::of)?;
        let election_timeout = config.cluster.election_timeout;
        Ok(Self {
            urls,
            secure: SecurePorts {
                clients: client_tls.iter().chain(&metrics_tls).map(|tls| tls.lifetimes()).collect(),
                peers: peer_tls.as_ref().map(|tls| tls.lifetimes()),
            },
            clients: clients.chain(http).collect(),
            metrics: metrics.collect(),
            peers: peers.map(|peer| (peer_tls.clone().filter(|_| peer.secure), peer.socket)).collect(),
            dialer: dialer.from_address(config.local_peer_address()).with_election_timeout(election_timeout),
        })
    }
}

/// A dialer with which a failed member can still reach its peers. It generates no certificate for `--peer-auto-tls`,
/// because the data directory may belong to another member.
pub fn dialer_without_files(config: &Config) -> Option<Dialer> {
    Some(Dialer::new(config.listen.peer_tls.clone()).ok()?.from_address(config.local_peer_address()))
}

/// Loads the TLS files for incoming connections. Returns `None`, without reading a file, if none of `listeners` uses
/// TLS.
fn incoming_tls(
    options: &TlsOptions,
    checks: Checks,
    listeners: &[&[BoundPort]],
) -> Result<Option<IncomingTls>, StartError> {
    let is_used = listeners.iter().any(|listeners| listeners.iter().any(|listener| listener.secure));
    is_used.then(|| IncomingTls::new(options.clone(), checks)).transpose().map_err(StartError::of)
}

fn client_options(config: &Config) -> Result<TlsOptions, StartError> {
    let options = &config.listen.client_tls;
    let options = match config.listen.client_auto_tls && options.is_empty() {
        true => {
            let folder = config.files.data_dir.join("fixtures").join("client");
            let years = config.listen.self_signed_cert_validity_years;
            let urls = [&config.listen.listen_client_urls[..], &config.listen.listen_client_http_urls].concat();
            self_signed(&folder, &urls, years, options).map_err(StartError::of)?
        }
        false => options.clone(),
    };
    if !options.is_empty() {
        announce("client", &options);
    }
    Ok(options)
}

fn peer_options(config: &Config) -> Result<TlsOptions, StartError> {
    let options = &config.listen.peer_tls;
    let options = match config.listen.peer_auto_tls && options.is_empty() {
        true => {
            let folder = config.files.data_dir.join("fixtures").join("peer");
            let years = config.listen.self_signed_cert_validity_years;
            self_signed(&folder, &config.listen.listen_peer_urls, years, options).map_err(StartError::of)?
        }
        false => options.clone(),
    };
    if !options.is_empty() {
        announce("peer", &options);
    }

    // As in etcd, one certificate for the domain of the SRV records is enough for all members.
    let domain = config.discovery.srv_domain.trim_end_matches('.');
    let domain = (!domain.is_empty() && options.trusted_ca_file.is_none()).then(|| domain.to_owned());
    Ok(TlsOptions { domain, ..options })
}

fn announce(whose: &str, options: &TlsOptions) {
    let suites = &options.versions.cipher_suites;
    info!("tls-info" = options.describe().as_str(), "cipher-suites" = ?suites, "starting with {whose} TLS");
}

/// A listening socket and the URLs it serves.
struct BoundPort {
    urls: Vec<Url>,
    plain: bool,
    secure: bool,
    socket: Listener,
}

impl BoundPort {
    fn serving(self, serves: PortContent, tls: Option<&Arc<IncomingTls>>) -> OpenPort {
        let tls = tls.filter(|_| self.secure).cloned();
        OpenPort {
            port: Arc::new(Port { serves, plain: self.plain, tls }),
            listener: self.socket,
            accepted: Vec::new(),
        }
    }
}

/// Binds every URL. Two URLs with the same address share a port, which accepts both plain and TLS connections if their
/// schemes differ.
fn listen(urls: &[Url], config: &Config) -> Result<Vec<BoundPort>, StartError> {
    let mut listeners: Vec<BoundPort> = Vec::with_capacity(urls.len());
    for url in urls {
        let secure = matches!(url.scheme(), Scheme::Https | Scheme::Unixs);
        let shared = listeners
            .iter_mut()
            .find(|listener| url.port() != Some(0) && listener.urls.iter().any(|other| is_same_address(other, url)));
        if let Some(listener) = shared {
            listener.secure |= secure;
            listener.plain |= !secure;
            listener.urls.push(url.clone());
            continue;
        }

        let (url, socket) = bind(url, config)?;
        listeners.push(BoundPort { urls: vec![url], plain: !secure, secure, socket });
    }
    Ok(listeners)
}

fn is_same_address(one: &Url, other: &Url) -> bool {
    let is_wildcard = |url| ip_address(url).is_some_and(|address| address.is_unspecified());
    let resolve_alike = || socket_address(one).is_some_and(|address| socket_address(other) == Some(address));
    one.address() == other.address()
        || (one.port() == other.port() && ((is_wildcard(one) && is_wildcard(other)) || resolve_alike()))
}

fn socket_address(url: &Url) -> Option<SocketAddr> {
    listen_address(url.host(), url.port().filter(|_| url.socket_path().is_none())?).ok()
}

/// The error for a URL that the member cannot bind because another of its own URLs takes the address.
fn own_collision(url: &Url, address: SocketAddr, config: &Config) -> Option<StartError> {
    let covers = |all: IpAddr, one: IpAddr| all.is_unspecified() && (all.is_ipv6() == one.is_ipv6() || one.is_ipv4());
    let overlaps =
        |other: SocketAddr| other == address || covers(other.ip(), address.ip()) || covers(address.ip(), other.ip());
    let mut others = listen_urls(config).filter(|other| other.port() == url.port() && !std::ptr::eq(*other, url));
    let other = others.find(|other| socket_address(other).is_some_and(overlaps))?;
    Some(StartError::of(format_args!(
        "listen tcp {}: bind: address already in use: this member's own listen URLs {url} and {other} need the same \
         address; remove one of them, or give it another port",
        url.host_port()
    )))
}

fn listen_urls(config: &Config) -> impl Iterator<Item = &Url> {
    let listen = &config.listen;
    let lists = [
        &listen.listen_client_urls,
        &listen.listen_client_http_urls,
        &listen.listen_peer_urls,
        &listen.listen_metrics_urls,
    ];
    lists.into_iter().flatten()
}

fn ip_address(url: &Url) -> Option<IpAddr> {
    url.host().parse().ok().filter(|_| url.socket_path().is_none()).map(|address: IpAddr| address.to_canonical())
}

/// Whether any listen URL of the member has this port on a specific IPv6 address, as opposed to `[::]`.
fn has_ipv6_listener(port: u16, config: &Config) -> bool {
    let urls = listen_urls(config).filter(|url| port != 0 && url.port() == Some(port));
    urls.filter_map(ip_address).any(|address| address.is_ipv6() && !address.is_unspecified())
}

/// Opens the port of a URL. Returns the URL with the port that the system chose, if it was 0.
fn bind(url: &Url, config: &Config) -> Result<(Url, Listener), StartError> {
    if let Some(path) = url.socket_path() {
        let listener = Listener::bind_local(&path).map_err(|error| StartError::bind("unix", &path, &error))?;
        return Ok((url.clone(), listener));
    }

    let what = format!("listen tcp {}", url.host_port());
    let port = url.port().unwrap_or(0);
    let address = listen_address(url.host(), port).map_err(|error| StartError::new(&what, error))?;
    let options =
        BindOptions { reuse_port: config.listen.socket_reuse_port, leaves_ipv6: has_ipv6_listener(port, config) };
    let listener = bind_tcp(address, options).map_err(|error| {
        let collision = (error.kind() == ErrorKind::AddrInUse).then(|| own_collision(url, address, config));
        collision.flatten().unwrap_or_else(|| StartError::bind("tcp", &url.host_port(), &error))
    })?;
    let port = listener.local_addr().map_err(|error| StartError::new(&what, error))?.port();
    Ok((url.with_port(port), listener.into()))
}
