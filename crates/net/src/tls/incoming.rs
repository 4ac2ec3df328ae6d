//! The server side of a TLS handshake.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::alerts::received;
use crate::certificate::{Certificate, CertificateFields, Purpose};
use crate::listener::remote_address;
use crate::stream::{ReadAhead, Stream};
use crate::trust::explain;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::{Acceptor, NoServerSessionStorage};
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, Error as TlsError, InvalidMessage, PeerIncompatible, PeerMisbehaved,
    ServerConfig,
};

use super::files::{FileReader, LastGood, load_certified_key};
use super::lifetimes::Lifetimes;
use super::names::check_address;
use super::options::TlsOptions;
use super::own_certificate::OwnCertificate;
use super::revocation::Revocations;
use super::verify::{ClientVerifier, load_trusted, name_not_allowed};
use super::{HANDSHAKE_TIMEOUT, SetupError, enrollment};
use kvorum_base::repeats::RepeatLimits;

/// Settings that differ between ports.
#[derive(Clone, Copy, Debug)]
pub struct Checks {
    /// "client" or "peer", for the log.
    pub endpoint: &'static str,
    /// Whether a client's certificate must match the address it connects from, unless the options disable that. Set for
    /// the peer and metrics ports.
    pub addresses: bool,
    /// ALPN protocols in order of preference; empty to negotiate none.
    pub protocols: &'static [&'static [u8]],
}

/// TLS for the incoming connections of a port.
pub struct IncomingTls {
    options: TlsOptions,
    checks: Checks,
    revocations: Option<Arc<Revocations>>,
    refused: Arc<super::verify::LastRefused>,
    certificate_failure: parking_lot::Mutex<Option<String>>,
    certificate: Arc<OwnCertificate>,
    /// Holds the authorities.
    config: LastGood<ServerConfig>,
    /// Who gets the connections of the [`enrollment`] protocol, and their configuration.
    enrollment: Option<(mpsc::Sender<Accepted>, LastGood<ServerConfig>)>,
    rejection_log_limits: RepeatLimits,
    lifetimes: Arc<Lifetimes>,
}

/// Who serves a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Audience {
    Regular,
    Enrollment,
}

/// Why a connection was rejected.
struct Rejection {
    error: io::Error,
    certificate: Option<Box<CertificateFields>>,
}

/// A connection after a successful handshake.
pub struct Accepted {
    pub stream: Stream,
    /// The ALPN protocol that was negotiated.
    pub protocol: Option<Vec<u8>>,
    /// The client's certificate, already verified.
    pub certificate: Option<CertificateFields>,
}

impl IncomingTls {
    /// Reads all files once, so that startup fails if they are unusable.
    pub fn new(options: TlsOptions, checks: Checks) -> Result<Self, SetupError> {
        let revocations = Revocations::of(&options);
        let tls = Self {
            lifetimes: Arc::new(Lifetimes::new(options.clone())),
            certificate: Arc::new(OwnCertificate::new(options.server_certificate_files()?)?),
            options,
            checks,
            revocations,
            refused: Arc::default(),
            certificate_failure: parking_lot::Mutex::default(),
            config: LastGood::new(),
            enrollment: None,
            rejection_log_limits: RepeatLimits::per_minute(1),
        };
        tls.current()?;
        if let Some(files) = tls.options.client_certificate_files()? {
            let mut reader = FileReader::default();
            load_certified_key(&mut reader, files)?;
        }
        Ok(tls)
    }

    /// Hands the connections that ask for the [`enrollment`] protocol to `receiver`, with or without a certificate.
    /// [`Self::accept`] never returns such a connection.
    #[must_use]
    pub fn with_enrollment(self, receiver: mpsc::Sender<Accepted>) -> Self {
        Self { enrollment: Some((receiver, LastGood::new())), ..self }
    }

    /// Checks that the revocation lists are usable. As in etcd, a port opens without them, but refuses every handshake.
    pub fn check_revocation_lists(&self) -> Result<(), SetupError> {
        self.revocations.iter().try_for_each(|revocations| revocations.serials().map(drop))?;
        Ok(())
    }

    /// Whether a certificate's common name authenticates an etcd user.
    pub fn names_users(&self) -> bool {
        self.options.client_cert_auth
    }

    /// When the certificates end, and which handshakes have failed.
    pub fn lifetimes(&self) -> Arc<Lifetimes> {
        Arc::clone(&self.lifetimes)
    }

    fn current(&self) -> Result<Arc<ServerConfig>, SetupError> {
        self.config.get(|reader| self.load(reader, Audience::Regular))
    }

    fn load(&self, reader: &mut FileReader, audience: Audience) -> Result<ServerConfig, SetupError> {
        let options = &self.options;
        let builder = ServerConfig::builder_with_provider(options.versions.provider())
            .with_protocol_versions(&options.versions.protocols())?;
        let builder = if options.demands_certificates() {
            let trusted = load_trusted(reader, options.trusted_ca_file.as_deref())?;
            let mut verifier = ClientVerifier::new(
                trusted,
                options.allowed_names(),
                self.revocations.clone(),
                Arc::clone(&self.refused),
            );
            verifier.is_mandatory = audience == Audience::Regular;
            builder.with_client_cert_verifier(Arc::new(verifier))
        } else {
            builder.with_no_client_auth()
        };
        let mut config = builder.with_cert_resolver(Arc::<OwnCertificate>::clone(&self.certificate));
        let protocols = if audience == Audience::Regular { self.checks.protocols } else { &[enrollment::PROTOCOL] };
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        // A resumed session would rely on earlier certificates, authorities and revocation lists.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// Performs the handshake within [`HANDSHAKE_TIMEOUT`]. Logs the reason if the connection is rejected.
    pub async fn accept(&self, socket: TcpStream) -> Option<Accepted> {
        self.accept_preferring(socket, None).await
    }

    /// Like [`Self::accept`], but chooses the protocol `preferred` if the client offers it.
    pub async fn accept_preferring(&self, socket: TcpStream, preferred: Option<&[u8]>) -> Option<Accepted> {
        let address = remote_address(&socket).ok()?;
        let result = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.handshake(socket, address, preferred)).await;
        let timed_out = || Rejection::new(io::Error::new(io::ErrorKind::TimedOut, "TLS handshake: i/o timeout"));
        match result.unwrap_or_else(|_| Err(timed_out())) {
            Ok((accepted, Audience::Regular)) => Some(accepted),
            Ok((accepted, Audience::Enrollment)) => {
                // A receiver that is busy or gone closes the connection, and the caller tries again.
                drop(self.enrollment.as_ref()?.0.try_send(accepted));
                None
            }
            Err(rejection) => {
                self.log_rejection(address, &rejection);
                None
            }
        }
    }

    /// Takes the description of the last handshake in which one side rejected the other's certificate. Probes that
    /// bring no certificate, or speak no TLS, do not count.
    pub fn take_certificate_failure(&self) -> Option<String> {
        self.certificate_failure.lock().take()
    }

    async fn handshake(
        &self,
        socket: TcpStream,
        address: SocketAddr,
        preferred: Option<&[u8]>,
    ) -> Result<(Accepted, Audience), Rejection> {
        let hello =
            LazyConfigAcceptor::new(Acceptor::default(), ReadAhead::new(socket)).await.map_err(Rejection::new)?;
        let asks_to_enroll = hello.client_hello().alpn().is_some_and(|offers| offers.eq([enrollment::PROTOCOL]));
        let (config, audience) = match self.enrollment.as_ref().filter(|_| asks_to_enroll) {
            Some((_, config)) => (config.get(|reader| self.load(reader, Audience::Enrollment)), Audience::Enrollment),
            None => (self.current(), Audience::Regular),
        };
        let mut config = config.map_err(|error| Rejection::new(io::Error::other(error)))?;
        if let Some(preferred) = preferred {
            Arc::make_mut(&mut config).alpn_protocols.insert(0, preferred.to_vec());
        }

        let mut stream = hello.into_stream(config).await.map_err(Rejection::new)?;
        let (socket, session) = stream.get_mut();
        if let Some(revocations) = &self.revocations {
            revocations.enforce_on(socket, session);
        }
        let protocol = session.alpn_protocol().map(<[u8]>::to_vec);
        let certificate = match session.peer_certificates().and_then(<[_]>::split_first) {
            None => None,
            Some((leaf, intermediates)) => {
                let leaf =
                    Certificate::parse(leaf).map_err(|error| Rejection::new(io::Error::other(error.to_string())))?;
                self.lifetimes.record_presented(&leaf, intermediates);
                Some(leaf.fields)
            }
        };
        if let Some(fields) = &certificate
            && self.checks.addresses
            && !self.options.skip_client_san_verification
            && let Err(reason) = check_address(fields, address.ip()).await
        {
            let flag = if self.checks.endpoint == "peer" { ", or set --peer-skip-client-san-verification" } else { "" };
            let reason = format!("{reason}: add the address that it connects from to the client's certificate{flag}");
            return Err(Rejection { error: io::Error::other(reason), certificate: certificate.map(Box::new) });
        }
        Ok((Accepted { stream: Stream::Secured(Box::new(stream.into())), protocol, certificate }, audience))
    }

    fn log_rejection(&self, address: SocketAddr, rejection: &Rejection) {
        let endpoint = self.checks.endpoint;
        let host = address.ip();
        let address = address.to_string();
        let error = explain_handshake_error(&rejection.error, endpoint).unwrap_or_else(|| rejection.to_string());
        // A connection closed before any handshake, as by a port scan or a health check, does not deserve a warning.
        if rejection.error.kind() == io::ErrorKind::UnexpectedEof {
            return tracing::debug!("remote-addr" = address, error, "rejected connection on {endpoint} endpoint");
        }
        // The other kinds mean that the client has gone, or is silent.
        if matches!(rejection.error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::Other) {
            let cause = rejection.error.get_ref().and_then(|cause| cause.downcast_ref());
            let refused = self.refused.lock().take_if(|_| matches!(cause, Some(TlsError::InvalidCertificate(_))));
            let with = refused.map_or(String::new(), |certificate| format!(", with {certificate}"));
            let reason = format!("from {host}{with}: {error}");
            let is_about_certificate = rejection.certificate.is_some()
                || matches!(cause, Some(TlsError::InvalidCertificate(_) | TlsError::AlertReceived(_)));
            if is_about_certificate {
                *self.certificate_failure.lock() = Some(reason.clone());
            }
            self.lifetimes.record_failure(reason);
        }
        // Quoted names, which the client chooses, and the time must not make a repeated rejection a new one.
        let cause = error.split('"').next().and_then(|text| text.split("current time").next()).unwrap_or_default();
        self.rejection_log_limits.report(&format!("{host} {cause}"), |repeated| match &rejection.certificate {
            None => {
                tracing::warn!(
                    for_why = false,
                    "remote-addr" = address,
                    error,
                    repeated,
                    "rejected connection on {endpoint} endpoint"
                );
            }
            Some(fields) => tracing::warn!(
                for_why = false,
                "remote-addr" = address,
                "ip-addresses" = ?fields.ip_addresses,
                "dns-names" = ?fields.dns_names,
                error,
                repeated,
                "rejected connection on {endpoint} endpoint"
            ),
        });
    }
}

/// Explains common handshake failures for which rustls's text does not say what to change. Begins with Go's error text,
/// which people search for.
fn explain_handshake_error(error: &io::Error, endpoint: &str) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<TlsError>()?;
    let authorities = if endpoint == "peer" { "--peer-trusted-ca-file" } else { "--trusted-ca-file" };
    Some(match error {
        TlsError::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "tls: first record does not look like a TLS handshake: a client speaks plain http to this https port; \
             give it a URL with https://"
                .to_owned()
        }
        TlsError::NoCertificatesPresented => {
            format!("tls: client didn't provide a certificate: give it one that is signed by {authorities}")
        }
        TlsError::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
            "tls: invalid server name (SNI): set the client, or the proxy in between, to send a host without port or \
             brackets, or no name"
                .to_owned()
        }
        TlsError::PeerIncompatible(
            PeerIncompatible::SignatureAlgorithmsExtensionRequired
            | PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled,
        ) => format!(
            "tls: client offered only unsupported versions ({error}): let it use TLS 1.2 or 1.3, within \
             --tls-min-version and --tls-max-version"
        ),
        TlsError::InvalidCertificate(CertificateError::NotValidForName) => name_not_allowed(endpoint),
        TlsError::InvalidCertificate(CertificateError::Revoked) => {
            let list = if endpoint == "peer" { "--peer-crl-file" } else { "--client-crl-file" };
            format!(
                "transport: certificate revoked: {list} or ca.crl lists a serial number of its chain; issue a new \
                 certificate"
            )
        }
        TlsError::InvalidCertificate(error) => explain(error, Purpose::Client, authorities)?,
        TlsError::AlertReceived(alert) => {
            let reason = match alert {
                AlertDescription::BadCertificate => {
                    ": the client does not accept this server's certificate; check that it trusts the authority, and \
                     connects to a name in the certificate's subjectAltName"
                }
                AlertDescription::UnknownCA => {
                    ": the client does not trust who signed this server's certificate; give it that authority, as with \
                     --cacert"
                }
                AlertDescription::CertificateExpired => {
                    ": renew this server's certificate, or correct the client's clock"
                }
                _ => ": the client's error says why",
            };
            received(*alert) + reason
        }
        _ => return None,
    })
}

impl Rejection {
    fn new(error: io::Error) -> Self {
        Self { error, certificate: None }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.error.kind() == io::ErrorKind::UnexpectedEof {
            formatter.write_str("EOF")
        } else {
            self.error.fmt(formatter)
        }
    }
}
