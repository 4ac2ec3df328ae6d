//! Loads the TLS files as a start does, and runs a TLS handshake of the member with itself, inside this process. Other
//! members with the same settings would judge its certificate in the same way.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvorum_authority::folder::Folder;
use kvorum_base::calendar::utc_text;
use kvorum_base::urls::Url;
use kvorum_net::certificate::CertificateFields;
use kvorum_net::certs_dir::CertsDir;
use kvorum_net::identity;
use kvorum_net::tls::{Checks, IncomingTls, OutgoingTls, TlsOptions, is_unknown_authority, self_signed};
use tokio::io::AsyncReadExt;

use super::{Findings, Severity};
use crate::start::blocking::wait_for;
use kvorum_config::{Config, is_secure};

/// A start also checks a peer's certificate against the address that the peer connects from. `--check` cannot know that
/// address, and skips this check.
const CHECKS: Checks = Checks { endpoint: "peer", addresses: false, protocols: &[] };

/// Checks the TLS files for clients and for peers. `members` is the size of the cluster in the member's data, if known.
pub(super) fn check(config: &Config, members: Option<usize>, findings: &mut Findings<'_>) {
    let listen = &config.listen;
    match listen.certs_dir.as_ref().map(|path| Folder(CertsDir::new(path)).keyring()) {
        Some(Ok(Some(_))) => return findings.confirm("the member issues and renews its own certificates"),
        Some(Err(error)) => return findings.refuse(error.to_string()),
        Some(Ok(None)) | None => {}
    }

    let client_urls = [&listen.listen_client_urls, &listen.listen_client_http_urls, &listen.listen_metrics_urls];
    if client_urls.into_iter().flatten().any(is_secure) {
        let options = effective(config, &listen.client_tls, listen.client_auto_tls, "client");
        match options.and_then(|options| options.map(|options| load(&options, findings).map(drop)).transpose()) {
            Ok(_) if listen.client_tls.demands_certificates() => {
                findings.confirm("the files for clients are usable; the clients' own certificates are not known here");
            }
            Ok(_) => findings.confirm("the files for clients are usable"),
            Err(error) => findings.refuse(format!("for clients: {error:#}")),
        }
    } else {
        findings.confirm("no port for clients has TLS");
    }

    let is_alone = members.map_or_else(|| config.cluster.initial_cluster == config.named_urls(), |count| count <= 1);
    if let Err(error) = check_peers(config, is_alone, findings) {
        findings.refuse(format!("for members: {error:#}"));
    }
}

fn check_peers(config: &Config, is_alone: bool, findings: &mut Findings<'_>) -> anyhow::Result<()> {
    let listen = &config.listen;
    let Some(mut options) = effective(config, &listen.peer_tls, listen.peer_auto_tls, "peer")? else {
        findings.confirm("the certificate for members will be generated");
        return Ok(());
    };

    let domain = config.discovery.srv_domain.trim_end_matches('.');
    options.domain = (!domain.is_empty() && options.trusted_ca_file.is_none()).then(|| domain.to_owned());
    OutgoingTls::new(options.clone())?;
    if !listen.listen_peer_urls.iter().any(is_secure) {
        findings.confirm("no port for members has TLS");
        return Ok(());
    }

    // Take the lists of allowed names out of the handshake: a member may list the other members and not itself.
    let allowed = [std::mem::take(&mut options.allowed_cns), std::mem::take(&mut options.allowed_hostnames)].concat();
    if !allowed.is_empty() && !is_alone {
        findings.warn(format!(
            "only {} may connect to this member; whether its own name is allowed is not known here: the others must \
             list it",
            allowed.join(", ")
        ));
    }

    let outgoing = OutgoingTls::new(options.clone())?;
    let incoming = load(&options, findings)?;
    for url in listen.initial_advertise_peer_urls.iter().filter(|url| is_secure(url) && !url.host().is_empty()) {
        if let Err(error) = wait_for(async || shake_hands(&incoming, &outgoing, url).await)? {
            let text = format!("a member with the same settings cannot connect to this one at {url}: {error}");
            // An unknown authority is only a warning: a member may trust the other members' authorities and not its
            // own.
            let severity = if is_alone || is_unknown_authority(&error) { Severity::Warning } else { Severity::Refused };
            findings.add(severity, text);
            return Ok(());
        }
    }
    findings.confirm("members with the same settings accept this member's certificate");
    Ok(())
}

/// The TLS options that a start would use, including a certificate that `--auto-tls` or `--peer-auto-tls` generated
/// earlier. `None` if the start has yet to generate the certificate.
fn effective(config: &Config, options: &TlsOptions, is_auto: bool, side: &str) -> anyhow::Result<Option<TlsOptions>> {
    if !is_auto || !options.is_empty() {
        return Ok(Some(options.clone()));
    }

    let folder = config.files.data_dir.join("fixtures").join(side);
    let years = config.listen.self_signed_cert_validity_years;
    if years == 0 {
        anyhow::bail!("--self-signed-cert-validity must be at least 1");
    }
    // `self_signed` writes files unless both exist, and `--check` must write nothing.
    let exists = folder.join("cert.pem").exists() && folder.join("key.pem").exists();
    exists.then(|| self_signed(&folder, &[], years, options)).transpose().map_err(anyhow::Error::msg)
}

/// Loads all TLS files, and warns if the certificate has expired or is not valid yet.
fn load(options: &TlsOptions, findings: &mut Findings<'_>) -> anyhow::Result<IncomingTls> {
    let incoming = IncomingTls::new(options.clone(), CHECKS)?;
    incoming.check_revocation_lists().map_err(|error| anyhow::anyhow!("{error}; every connection would be refused"))?;

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    if let Some(path) = options.cert_file.as_ref().filter(|_| !options.self_signed)
        && let Ok(Ok(chain)) = std::fs::read(path).map(|file| identity::chain(&file))
        && let Some(Ok(fields)) = chain.first().map(|der| CertificateFields::parse(der))
        && !fields.is_valid_at(i64::try_from(now).unwrap_or(i64::MAX))
    {
        let day =
            |seconds: i64| utc_text(UNIX_EPOCH + Duration::from_secs(seconds.max(0).unsigned_abs()))[..10].to_owned();
        let from = day(fields.valid.0);
        let until = day(fields.valid.1);
        findings.warn(format!("{} has expired or is not yet valid ({from} to {until}): renew it", path.display()));
    }
    Ok(incoming)
}

/// Runs a TLS handshake between `outgoing` and `incoming` over a socket pair, as if a peer connected to `url`.
async fn shake_hands(incoming: &IncomingTls, outgoing: &OutgoingTls, url: &Url) -> io::Result<()> {
    let (near, far) = UnixStream::pair()?;
    let stream = |socket: UnixStream| {
        socket.set_nonblocking(true)?;
        tokio::net::TcpStream::from_std(OwnedFd::from(socket).into())
    };

    let (accepted, connected) =
        tokio::join!(incoming.accept(stream(near)?), outgoing.connect(stream(far)?, url.host()));
    let mut connected = connected?;
    if accepted.is_some() {
        return Ok(());
    }

    // In TLS 1.3 the client finishes its handshake first, and learns of the refusal only from its next read.
    let alert = connected.read(&mut [0]).await.err().map(|error| format!(" ({error})")).unwrap_or_default();
    Err(io::Error::other(format!(
        "its certificate is refused as that of a client{alert}; check its authority, its allowed names, and that its \
         extended key usage includes clientAuth"
    )))
}
