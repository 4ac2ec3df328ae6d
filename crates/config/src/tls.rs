//! The TLS flags: converts them into options, refuses invalid combinations, and warns about questionable ones. Texts
//! are etcd's where etcd has one. A combination that etcd accepts but does not enforce on a port with TLS is refused.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use super::arguments::Values;
use super::flags::{self, TypedFlag};
use super::misconfiguration::{Misconfiguration, Reason};
use super::{Config, ConfigError, Mistake, Notice, error};
use kvorum_base::urls::{Scheme, Url};
use kvorum_net::tls::{TlsOptions, TlsVersion, Versions};
use kvorum_telemetry::log::{Level, Value as LogValue};

/// The TLS flags that exist twice: for the client ports and for the peer ports.
pub(super) struct TlsFlags {
    pub cert_file: TypedFlag<String>,
    pub key_file: TypedFlag<String>,
    pub client_cert_file: TypedFlag<String>,
    pub client_key_file: TypedFlag<String>,
    pub trusted_ca_file: TypedFlag<String>,
    pub crl_file: TypedFlag<String>,
    pub client_cert_auth: TypedFlag<bool>,
    pub auto_tls: TypedFlag<bool>,
    pub allowed_hostnames: TypedFlag<Vec<String>>,
}

impl TlsFlags {
    /// Whether the port has a certificate, from a file or generated.
    pub fn has_certificate(&self, values: &Values) -> bool {
        !values.get(&self.cert_file).is_empty() || values.get(&self.auto_tls)
    }
}

pub(super) const CLIENT_FLAGS: TlsFlags = TlsFlags {
    cert_file: flags::CERT_FILE,
    key_file: flags::KEY_FILE,
    client_cert_file: flags::CLIENT_CERT_FILE,
    client_key_file: flags::CLIENT_KEY_FILE,
    trusted_ca_file: flags::TRUSTED_CA_FILE,
    crl_file: flags::CLIENT_CRL_FILE,
    client_cert_auth: flags::CLIENT_CERT_AUTH,
    auto_tls: flags::AUTO_TLS,
    allowed_hostnames: flags::CLIENT_CERT_ALLOWED_HOSTNAME,
};

pub(super) const PEER_FLAGS: TlsFlags = TlsFlags {
    cert_file: flags::PEER_CERT_FILE,
    key_file: flags::PEER_KEY_FILE,
    client_cert_file: flags::PEER_CLIENT_CERT_FILE,
    client_key_file: flags::PEER_CLIENT_KEY_FILE,
    trusted_ca_file: flags::PEER_TRUSTED_CA_FILE,
    crl_file: flags::PEER_CRL_FILE,
    client_cert_auth: flags::PEER_CLIENT_CERT_AUTH,
    auto_tls: flags::PEER_AUTO_TLS,
    allowed_hostnames: flags::PEER_CERT_ALLOWED_HOSTNAME,
};

pub(super) fn client_options(values: &Values) -> Result<TlsOptions, ConfigError> {
    options(values, &CLIENT_FLAGS)
}

pub(super) fn peer_options(values: &Values) -> Result<TlsOptions, ConfigError> {
    Ok(TlsOptions {
        allowed_cns: values.get(&flags::PEER_CERT_ALLOWED_CN),
        skip_client_san_verification: values.get(&flags::PEER_SKIP_CLIENT_SAN_VERIFICATION),
        ..options(values, &PEER_FLAGS)?
    })
}

fn options(values: &Values, side: &TlsFlags) -> Result<TlsOptions, ConfigError> {
    let path = |flag: &TypedFlag<String>| Some(values.get(flag)).filter(|path| !path.is_empty()).map(PathBuf::from);
    Ok(TlsOptions {
        cert_file: path(&side.cert_file),
        key_file: path(&side.key_file),
        client_cert_file: path(&side.client_cert_file),
        client_key_file: path(&side.client_key_file),
        trusted_ca_file: path(&side.trusted_ca_file),
        client_cert_auth: values.get(&side.client_cert_auth),
        crl_file: path(&side.crl_file),
        allowed_cns: Vec::new(),
        allowed_hostnames: values.get(&side.allowed_hostnames),
        skip_client_san_verification: false,
        self_signed: false,
        domain: None,
        versions: versions(values)?,
    })
}

fn versions(values: &Values) -> Result<Versions, ConfigError> {
    let min = TlsVersion::parse(&values.get(&flags::TLS_MIN_VERSION)).map_err(ConfigError::new)?;
    let max = TlsVersion::parse(&values.get(&flags::TLS_MAX_VERSION)).map_err(ConfigError::new)?;
    Ok(Versions { min, max, cipher_suites: values.get(&flags::CIPHER_SUITES) })
}

/// The TLS options of the client ports or of the peer ports, with what is needed to name their flags in messages.
struct Side<'a> {
    options: &'a TlsOptions,
    auto: bool,
    prefix: &'static str,
    flags: TlsFlags,
    listen_flag: &'static str,
    urls: Vec<&'a Url>,
    /// Whether a caller can write through these ports. The peer port of a member without peers takes no write.
    takes_writes: bool,
}

impl Config {
    fn tls_sides(&self) -> [Side<'_>; 2] {
        let metrics = self.listen.listen_metrics_urls.iter().filter(|url| is_secure(url));
        [
            Side {
                options: &self.listen.peer_tls,
                auto: self.listen.peer_auto_tls,
                prefix: "peer-",
                flags: PEER_FLAGS,
                listen_flag: flags::LISTEN_PEER_URLS.name,
                urls: self.listen.listen_peer_urls.iter().collect(),
                takes_writes: self.lists_several_members(),
            },
            Side {
                options: &self.listen.client_tls,
                auto: self.listen.client_auto_tls,
                prefix: "",
                flags: CLIENT_FLAGS,
                listen_flag: flags::LISTEN_CLIENT_URLS.name,
                urls: self
                    .listen
                    .listen_client_urls
                    .iter()
                    .chain(&self.listen.listen_client_http_urls)
                    .chain(metrics)
                    .collect(),
                takes_writes: true,
            },
        ]
    }

    fn lists_several_members(&self) -> bool {
        let entries = self.cluster.initial_cluster.split(',').filter_map(|entry| entry.split_once('='));
        BTreeSet::from_iter(entries.map(|(name, _)| name)).len() > 1
    }

    pub(super) fn validate_tls(&self) -> Result<(), ConfigError> {
        for side in self.tls_sides() {
            side.options.versions.check().map_err(ConfigError::new)?;
            if side.is_used() {
                side.check_enforced()?;
            }
            side.check_files()?;
            side.misconfiguration().as_ref().map_or(Ok(()), Misconfiguration::check)?;
        }
        let has_certificate = |options: &TlsOptions, auto| auto || !options.is_empty();
        if let Some(url) = self.listen.listen_peer_urls.iter().find(|url| is_secure(url))
            && !has_certificate(&self.listen.peer_tls, self.listen.peer_auto_tls)
        {
            return file_missing(format!(
                "cannot listen on TLS for {}: KeyFile and CertFile are not presented",
                url.host_port()
            ));
        }
        if has_certificate(&self.listen.client_tls, self.listen.client_auto_tls) {
            return Ok(());
        }
        let mut client_urls = self.listen.listen_client_urls.iter().chain(&self.listen.listen_client_http_urls);
        if let Some(url) = client_urls.find(|url| is_secure(url)) {
            return file_missing(format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
            ));
        }
        if self.listen.listen_metrics_urls.iter().any(is_secure) {
            return file_missing(
                "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
            );
        }
        Ok(())
    }

    /// Found in the settings rather than in the flags, because a program that embeds a member may set the fields.
    pub(super) fn tls_misconfigurations(&self) -> impl Iterator<Item = Misconfiguration> {
        self.tls_sides().map(|side| side.misconfiguration()).into_iter().flatten()
    }

    pub(super) fn tls_notices(&self) -> Vec<Notice> {
        let mut notices = Vec::new();
        for side in self.tls_sides() {
            let of_peers = side.prefix == "peer-";
            let (scheme, field) = if of_peers { ("HTTP", "peer-url") } else { ("http or unix", "client-url") };
            let mut warn = |message: String, url: &Url| {
                let hint = "for TLS, write https:// in the URLs that this member listens on and advertises".to_owned();
                let fields = vec![(field, LogValue::Text(url.to_string())), ("hint", LogValue::Text(hint))];
                notices.push(Notice::new(Level::Warn, &message, fields));
            };
            for url in side.urls.iter().filter(|url| !is_secure(url)) {
                if !side.options.is_empty() {
                    warn(
                        format!("scheme is {scheme} while key and cert files are present; ignoring key and cert files"),
                        url,
                    );
                }
                if side.options.client_cert_auth {
                    let flag = format!("--{}client-cert-auth", side.prefix);
                    warn(
                        format!("scheme is {scheme} while {flag} is enabled; ignoring client cert auth for this URL"),
                        url,
                    );
                }
            }
            if side.auto && !side.options.is_empty() {
                let whose = if of_peers { "peer" } else { "client" };
                let message = format!("ignoring {whose} auto TLS since certs given");
                notices.push(Notice::new(Level::Warn, &message, Vec::new()));
            }
        }
        // Both sides share the cipher suites, and `validate` has checked that they are usable.
        let left = self.listen.client_tls.versions.check().unwrap_or_default();
        if !left.is_empty() {
            let message = "ignored cipher suites without forward secrecy, or with CBC or RC4: they are not supported";
            notices.push(Notice::new(Level::Warn, message, vec![("cipher-suites", LogValue::List(left))]));
        }
        notices
    }
}

impl Side<'_> {
    /// Whether a port of this side has TLS.
    fn is_used(&self) -> bool {
        self.urls.iter().any(|url| is_secure(url))
    }

    /// The first given flag that restricts which certificates are accepted: a revocation list, or allowed names. Such a
    /// flag has an effect only if the port asks for certificates.
    fn certificate_rule(&self) -> Option<&'static str> {
        let Side { options, prefix, flags: side, .. } = self;
        if options.crl_file.is_some() {
            return Some(side.crl_file.name);
        }
        if !options.allowed_cns.is_empty() {
            return Some(if prefix.is_empty() { "client-cert-allowed-cn" } else { flags::PEER_CERT_ALLOWED_CN.name });
        }
        (!options.allowed_hostnames.is_empty()).then_some(side.allowed_hostnames.name)
    }

    /// Reports TLS settings without a port that uses them, or a port that lets other machines bypass the certificates.
    fn misconfiguration(&self) -> Option<Misconfiguration> {
        let Side { options, flags: side, .. } = self;
        let demand = (options.client_cert_auth.then_some(side.client_cert_auth.name))
            .or(options.trusted_ca_file.as_ref().map(|_| side.trusted_ca_file.name));
        if self.is_used() {
            let open = self.urls.iter().find(|url| !is_secure(url) && !is_local(url))?;
            return Some(Misconfiguration::of(demand?, Reason::OpenPort(open.host_port())));
        }

        let certificate = (!options.is_empty()).then_some(side.cert_file.name);
        let flag = self.certificate_rule().or(demand).or(certificate).or(self.auto.then_some(side.auto_tls.name))?;
        // While a cluster changes to TLS, a member needs its certificate and authorities to call the others.
        let is_for_calling = self.prefix == "peer-" && !options.client_cert_auth && self.certificate_rule().is_none();
        // Local connections need no encryption, but a demand for certificates also keeps out this machine's users.
        let is_exposed = !self.urls.iter().all(|url| is_local(url)) || (demand.is_some() && self.takes_writes);
        let stops_start = is_exposed && !is_for_calling;
        Some(Misconfiguration { stops_start, ..Misconfiguration::of(flag, Reason::NoTls(self.listen_flag)) })
    }

    /// Refuses options that etcd accepts but does not enforce.
    fn check_enforced(&self) -> Result<(), ConfigError> {
        let Side { options, prefix, .. } = self;
        if !options.allowed_cns.is_empty() && !options.allowed_hostnames.is_empty() {
            return error(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns={:?}, hostnames={:?})",
                options.allowed_cns, options.allowed_hostnames
            ));
        }
        if let Some(flag) = self.certificate_rule()
            && !options.demands_certificates()
        {
            return error(format!(
                "--{flag} needs --{prefix}trusted-ca-file or --{prefix}client-cert-auth: \
                 without them no certificate is asked for"
            ));
        }
        if self.auto && options.is_empty() && options.demands_certificates() {
            return error(format!(
                "--{prefix}auto-tls does not ask for certificates: it cannot be used with --{prefix}trusted-ca-file or \
                 --{prefix}client-cert-auth. Remove these, or give --{prefix}cert-file and --{prefix}key-file"
            ));
        }
        if options.is_empty() && (options.client_cert_file.is_some() || options.client_key_file.is_some()) {
            return error(format!(
                "--{prefix}client-cert-file and --{prefix}client-key-file need --{prefix}cert-file and \
                 --{prefix}key-file"
            ));
        }
        Ok(())
    }

    /// Checks that certificate and key files come in pairs, if they are used. Peer certificates always are, since a
    /// member also connects to others.
    fn check_files(&self) -> Result<(), ConfigError> {
        let is_used = self.prefix == "peer-" || self.is_used();
        if self.options.is_empty() || !is_used {
            return Ok(());
        }
        self.options.check_pairs().or_else(file_missing)
    }
}

fn file_missing(message: impl Into<String>) -> Result<(), ConfigError> {
    Err(ConfigError { message: message.into(), mistake: Some(Mistake::TlsFileMissing) })
}

/// Whether any peer port (if `is_for_peers`) or any client port (otherwise) has TLS.
pub(super) fn is_used(config: &Config, is_for_peers: bool) -> bool {
    let [peers, clients] = config.tls_sides();
    if is_for_peers { peers.is_used() } else { clients.is_used() }
}

/// Whether only programs on this machine can connect to a listen URL.
fn is_local(url: &Url) -> bool {
    let address = url.host().trim_matches(['[', ']']).parse::<IpAddr>();
    url.socket_path().is_some() || url.host() == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

pub fn is_secure(url: &Url) -> bool {
    matches!(url.scheme(), Scheme::Https | Scheme::Unixs)
}
