//! `grpc-proxy start`: turns the flags into a running proxy.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use kvorum_base::flags::Parsed;
use kvorum_base::urls::{Scheme, Url};
use kvorum_client::{Client, Config, Tls};
use kvorum_net::certificate::CertificateFields;
use kvorum_net::pings::KeepaliveConfig;
use kvorum_net::tls::{Checks, IncomingTls, OutgoingTls, SetupError, TlsOptions, TlsVersion, Versions, self_signed};
use tokio::sync::Semaphore;

use crate::cluster::{Proxies, Registration};
use crate::connection::{PAGE_PROTOCOLS, PROTOCOLS, Port, serve};
use crate::flags::{self, list, optional};
use crate::ineffective;
use crate::kv::Kv;
use crate::lease::KeepAlives;
use crate::metrics::Metrics;
use crate::ownership::Ownership;
use crate::pages::Pages;
use crate::ports::{accept, connections_max, listen};
use crate::services::Services;
use crate::upstream::{Caller, Upstream};
use crate::watch::Feeds;

/// Timeout of connections, and of the proxy's own calls.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The shortest interval between pings to members, as in Go's gRPC.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

const CLIENT_CHECKS: Checks = Checks { endpoint: "client", addresses: false, protocols: PROTOCOLS };

/// As in etcd, only here must a client's certificate match its address.
const METRICS_CHECKS: Checks = Checks { endpoint: "metrics", addresses: true, protocols: PAGE_PROTOCOLS };

/// Runs the proxy as long as the process runs. `start_log` sets up logging, with the level debug or without; `announce`
/// is called once clients are served.
pub async fn run(parsed: &Parsed, start_log: fn(bool), announce: fn()) -> anyhow::Result<()> {
    check(parsed)?;
    let options = listen_tls(parsed)?;
    start_log(parsed.is_set(&flags::DEBUG));
    ineffective::warn_for_grpc_proxy(parsed);
    let options = with_generated_certificate(parsed, options)?;
    if let Some(options) = &options {
        tracing::info!(tls_info = options.describe(), "gRPC proxy server TLS");
    }
    let address = parsed.value(&flags::LISTEN_ADDR);
    let listener = listen(address).await?;
    tracing::info!(address, "listening for gRPC proxy client requests");

    let cluster_tls = cluster_tls(parsed)?;
    let serves_calls = may_serve_calls(parsed)?;
    let found = flags::discovered(parsed, &flags::CA_CERT).await?;
    let mut endpoints: Vec<String> = found.into_iter().map(|found| found.endpoint).collect();
    if endpoints.is_empty() {
        endpoints = list(parsed, &flags::ENDPOINTS);
    }
    let auto_sync = Some(parsed.duration(&flags::AUTO_SYNC)).filter(|interval| !interval.is_zero());
    let upstream = Upstream::new(cluster_config(parsed, &cluster_tls, endpoints)?, auto_sync)?;
    let upstream = Arc::new(upstream);
    if let Some(interval) = auto_sync {
        tokio::spawn(Arc::clone(&upstream).log_new_endpoints(interval));
    }
    let namespace: Bytes = parsed.value(&flags::NAMESPACE).to_owned().into();
    let own_connection = upstream.connection(&Caller::default()).with_timeout(DIAL_TIMEOUT);
    let own_client = Client::over(&own_connection).in_namespace(&namespace);
    let metrics = Arc::new(Metrics::default());
    // Each token has streams of its own, which must not use up those for reads and writes.
    let separate = || upstream.separate().map(Arc::new);
    let feeds = Feeds::new(separate()?, namespace.clone(), Arc::clone(&metrics));
    let ownership = Ownership::new(parsed.value(&flags::LEASING_PREFIX).to_owned().into());
    if ownership.is_some() {
        tracing::warn!(
            "--experimental-leasing-prefix: writes respect the keys that leasing clients own, but this proxy owns \
             none; linearizable reads are always answered by the cluster"
        );
    }
    let advertised = parsed.value(&flags::ADVERTISE_CLIENT_URL);
    let services = Services {
        upstream: Arc::clone(&upstream),
        slow_upstreams: Default::default(),
        namespace: namespace.clone(),
        kv: Kv::new(namespace, parsed.is_set(&flags::ORDERING), ownership, Arc::clone(&metrics)),
        feeds: Arc::clone(&feeds),
        keep_alives: KeepAlives::new(separate()?),
        proxies: Proxies::start(advertised, registration(parsed), &own_client),
        logs_calls: parsed.is_set(&flags::GRPC_LOGGING),
    };
    let proxy = own_proxy(advertised, options.as_ref())?;
    let pages =
        Arc::new(Pages { upstream, metrics, feeds, cluster: own_client, proxy, tls: cluster_tls.unwrap_or_default() });
    if parsed.is_set(&flags::ENABLE_PPROF) {
        tracing::info!(path = "/debug/pprof", "gRPC proxy enabled pprof");
    }
    let connections = Arc::new(Semaphore::new(connections_max(1)));
    let checks = if serves_calls { CLIENT_CHECKS } else { Checks { protocols: PAGE_PROTOCOLS, ..CLIENT_CHECKS } };
    let clients = port(parsed, &pages, incoming(options.clone(), checks)?, serves_calls.then(|| Arc::new(services)));
    let serving =
        tokio::spawn(accept(listener, Arc::clone(&connections), move |socket| serve(socket, Arc::clone(&clients))));
    if let Some((url, listener)) = metrics_listener(parsed).await? {
        let options = options.filter(|_| url.scheme() == Scheme::Https);
        let metrics = port(parsed, &pages, incoming(options, METRICS_CHECKS)?, None);
        tokio::spawn(accept(listener, connections, move |socket| serve(socket, Arc::clone(&metrics))));
        tracing::info!("gRPC proxy server metrics URL serving");
    }
    tracing::info!(address, "started gRPC proxy");
    announce();
    Ok(serving.await?)
}

fn port(parsed: &Parsed, pages: &Arc<Pages>, tls: Option<IncomingTls>, services: Option<Arc<Services>>) -> Arc<Port> {
    Arc::new(Port {
        tls,
        // As in etcd, the port for metrics has none.
        has_profiles: parsed.is_set(&flags::ENABLE_PPROF) && services.is_some(),
        services,
        pages: Arc::clone(pages),
        keepalive: KeepaliveConfig::new(
            parsed.duration(&flags::KEEPALIVE_MIN_TIME),
            parsed.duration(&flags::KEEPALIVE_INTERVAL),
            parsed.duration(&flags::KEEPALIVE_TIMEOUT),
        ),
        concurrent_streams_max: u32::try_from(parsed.count(&flags::MAX_CONCURRENT_STREAMS)).unwrap_or(u32::MAX),
        unread: Arc::default(),
        clients: AtomicUsize::new(0),
    })
}

/// Checks what can be checked before anything is started. Most texts are etcd's.
fn check(parsed: &Parsed) -> anyhow::Result<()> {
    let prefix = parsed.value(&flags::RESOLVER_PREFIX);
    let ttl = parsed.number(&flags::RESOLVER_TTL);
    if !prefix.is_empty() && ttl < 1 {
        bail!("invalid resolver-ttl {ttl}");
    }
    if prefix.is_empty() && ttl > 0 {
        bail!("invalid resolver-prefix \"\"");
    }
    if !prefix.is_empty() && parsed.value(&flags::ADVERTISE_CLIENT_URL).is_empty() {
        bail!("invalid advertise-client-url \"\"");
    }
    if parsed.is_set(&flags::AUTO_TLS) && parsed.count(&flags::SELF_SIGNED_VALIDITY) == 0 {
        bail!("selfSignedCertValidity is invalid,it should be greater than 0");
    }
    Ok(())
}

/// TLS for clients; None if no file is given.
fn listen_tls(parsed: &Parsed) -> anyhow::Result<Option<TlsOptions>> {
    let version =
        |flag, name| TlsVersion::parse(parsed.value(flag)).map_err(|error| anyhow!("{name} is invalid: {error}"));
    let versions = Versions {
        min: version(&flags::TLS_MIN_VERSION, "tls-min-version")?,
        max: version(&flags::TLS_MAX_VERSION, "tls-max-version")?,
        cipher_suites: list(parsed, &flags::CIPHER_SUITES),
    };
    let unsupported = versions.check().map_err(anyhow::Error::msg)?;
    if !unsupported.is_empty() {
        // Logging has not started yet.
        eprintln!("warning: cipher suites that Kvorum does not support are ignored: {}", unsupported.join(", "));
    }
    let options = TlsOptions {
        cert_file: optional(parsed, &flags::CERT_FILE),
        key_file: optional(parsed, &flags::KEY_FILE),
        trusted_ca_file: optional(parsed, &flags::CA_FILE),
        crl_file: optional(parsed, &flags::CRL_FILE),
        versions,
        ..TlsOptions::default()
    };
    let is_given = !options.is_empty() || options.trusted_ca_file.is_some();
    Ok((is_given || parsed.is_set(&flags::AUTO_TLS)).then_some(options))
}

/// With `--auto-tls` and no certificate, uses a generated one.
fn with_generated_certificate(parsed: &Parsed, options: Option<TlsOptions>) -> anyhow::Result<Option<TlsOptions>> {
    let Some(options) = options else { return Ok(None) };
    let is_given = !options.is_empty() || options.trusted_ca_file.is_some();
    if is_given || !parsed.is_set(&flags::AUTO_TLS) {
        return Ok(Some(options));
    }
    let folder = Path::new(parsed.value(&flags::DATA_DIR)).join("fixtures").join("proxy");
    let url = Url::parse(&format!("https://{}", parsed.value(&flags::LISTEN_ADDR)))?;
    let years = parsed.count(&flags::SELF_SIGNED_VALIDITY);
    let generated = self_signed(&folder, &[url], years, &options).map_err(anyhow::Error::msg)?;
    Ok(Some(TlsOptions { crl_file: options.crl_file, ..generated }))
}

fn incoming(options: Option<TlsOptions>, checks: Checks) -> Result<Option<IncomingTls>, SetupError> {
    options.map(|options| IncomingTls::new(options, checks)).transpose()
}

/// Unlike the client's own options for files, this keeps the last good ones.
fn outgoing(options: TlsOptions) -> Result<Tls, SetupError> {
    Ok(Tls::new().rustls(OutgoingTls::new(options)?.config()))
}

/// TLS for the cluster; None if no flag asks for it.
fn cluster_tls(parsed: &Parsed) -> anyhow::Result<Option<Tls>> {
    let [ca, certificate, key] =
        [&flags::CA_CERT, &flags::CERT, &flags::KEY].map(|flag| optional::<PathBuf>(parsed, flag));
    let is_unchecked = parsed.is_set(&flags::INSECURE_SKIP_TLS_VERIFY);
    if ca.is_none() && certificate.is_none() && key.is_none() && !is_unchecked {
        return Ok(None);
    }
    if certificate.is_some() != key.is_some() {
        bail!("--cert and --key must be given together");
    }
    let files = TlsOptions { trusted_ca_file: ca, cert_file: certificate, key_file: key, ..TlsOptions::default() };
    let tls = outgoing(TlsOptions { self_signed: is_unchecked, ..files })?;
    if is_unchecked {
        tracing::warn!(
            "--insecure-skip-tls-verify was given, this grpc proxy process skips authentication of etcd server TLS \
             certificates. This option should be enabled only for testing purposes."
        );
    }
    tracing::info!("gRPC proxy client TLS");
    Ok(Some(tls))
}

/// Not if its certificate has a common name: members would take it for a user, and every client of the proxy for that
/// user. That is an error, unless the proxy is there for metrics, as in OpenShift.
fn may_serve_calls(parsed: &Parsed) -> anyhow::Result<bool> {
    let Some(file) = &optional::<PathBuf>(parsed, &flags::CERT) else { return Ok(true) };
    let file_name = || file.display().to_string();
    let pem = std::fs::read(file).with_context(file_name)?;
    let chain = kvorum_net::identity::chain(&pem).with_context(file_name)?;
    let name = CertificateFields::parse(&chain[0]).with_context(file_name)?.common_name;
    match name.is_empty() {
        true => Ok(true),
        false if parsed.is_given(&flags::METRICS_ADDR) => {
            tracing::warn!(
                common_name = name,
                "serving only metrics and health, no gRPC: --cert has a common name, and every client would act as \
                 that user"
            );
            Ok(false)
        }
        false => bail!("cert has non empty Common Name ({name}): {}", file.display()),
    }
}

fn cluster_config(parsed: &Parsed, tls: &Option<Tls>, endpoints: Vec<String>) -> anyhow::Result<Config> {
    let bytes = |flag, default| usize::try_from(parsed.number(flag)).ok().filter(|bytes| *bytes > 0).unwrap_or(default);
    let keepalive_time = match parsed.duration(&flags::DIAL_KEEPALIVE_TIME) {
        Duration::ZERO => Duration::ZERO,
        time => time.max(KEEPALIVE_TIME_MIN),
    };
    let config = Config::new(endpoints)
        .proxy_from_environment(true)
        .dial_timeout(DIAL_TIMEOUT)
        .keepalive(keepalive_time, parsed.duration(&flags::DIAL_KEEPALIVE_TIMEOUT))
        .keepalive_when_idle(parsed.is_set(&flags::PERMIT_WITHOUT_STREAM))
        .max_send_bytes(bytes(&flags::MAX_SEND_BYTES, kvorum_client::config::DEFAULT_MAX_SEND_BYTES))
        .max_receive_bytes(bytes(&flags::MAX_RECV_BYTES, kvorum_client::config::DEFAULT_MAX_RECEIVE_BYTES));
    match tls {
        Some(tls) => Ok(config.tls(tls.clone())?),
        None => Ok(config),
    }
}

fn registration(parsed: &Parsed) -> Option<Registration> {
    let prefix: String = optional(parsed, &flags::RESOLVER_PREFIX)?;
    let address = parsed.value(&flags::ADVERTISE_CLIENT_URL).to_owned();
    Some(Registration { prefix, address, ttl_seconds: parsed.number(&flags::RESOLVER_TTL) })
}

/// A client of this proxy, for `/proxy/health`.
fn own_proxy(address: &str, options: Option<&TlsOptions>) -> anyhow::Result<Option<Client>> {
    if address.is_empty() {
        return Ok(None);
    }
    let mut config = Config::new(address).dial_timeout(DIAL_TIMEOUT);
    if let Some(options) = options {
        // The revocation list is for clients.
        let own = TlsOptions { crl_file: None, ..options.clone() };
        config = config.tls(outgoing(own)?)?;
    }
    Ok(Some(Client::lazy(config)?))
}

async fn metrics_listener(parsed: &Parsed) -> anyhow::Result<Option<(Url, tokio::net::TcpListener)>> {
    let Some(text) = optional::<String>(parsed, &flags::METRICS_ADDR) else { return Ok(None) };
    let url = Url::parse(&text).with_context(|| format!("cannot parse {text:?}"))?;
    let listener = listen(&url.host_port()).await?;
    tracing::info!(address = url.as_str(), "gRPC proxy listening for metrics");
    Ok(Some((url, listener)))
}
