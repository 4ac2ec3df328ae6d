//! The certificates and revocation lists of a member's ports, as reserves of time.

use std::cmp::Reverse;
use std::sync::Arc;

use kvorum_api::kvorumpb::Reserve;
use kvorum_api::kvorumpb::reserve::Kind;
use kvorum_net::tls::{CertificateSource, Lifetime, Lifetimes};

use super::reserves;

/// The ports that have TLS.
#[derive(Clone, Default)]
pub struct SecurePorts {
    /// For clients and for metrics, which share their files.
    pub clients: Vec<Arc<Lifetimes>>,
    pub peers: Option<Arc<Lifetimes>>,
}

impl SecurePorts {
    /// For each flag, the certificate that needs attention first. `now` is in Unix time. May wait for a disk.
    pub fn measure(&self, now: i64) -> Vec<Reserve> {
        let mut all = Vec::new();
        for (port, is_peer) in
            self.clients.iter().map(|port| (port, false)).chain(self.peers.iter().map(|port| (port, true)))
        {
            match port.list(now) {
                Ok(lifetimes) => all.extend(lifetimes.into_iter().filter_map(|lifetime| dated(lifetime, is_peer, now))),
                Err(error) => {
                    let detail = error.to_string();
                    let name = if is_peer { "peers" } else { "clients" };
                    all.push(Reserve { detail, has_end: true, ..reserves::reserve(Kind::TlsFiles, name, 0, 0) });
                }
            }
        }
        all.sort_by_cached_key(|one| (one.kind, one.name.clone(), Reverse(reserves::severity(one)), one.seconds_left));
        all.dedup_by(|one, other| one.kind == other.kind && one.name == other.name);
        all
    }
}

/// The reserve for the time that a certificate, or a revocation list, has left.
pub fn dated(lifetime: Lifetime, is_peer: bool, now: i64) -> Option<Reserve> {
    let flag = |for_clients, for_peers| if is_peer { for_peers } else { for_clients };
    let (kind, name, at) = match lifetime.origin {
        CertificateSource::CertFile => (Kind::Certificate, flag("--cert-file", "--peer-cert-file"), now),
        CertificateSource::ClientCertFile if is_peer => (Kind::Certificate, "--peer-client-cert-file", now),
        CertificateSource::TrustedCaFile => {
            (Kind::Certificate, flag("--trusted-ca-file", "--peer-trusted-ca-file"), now)
        }
        CertificateSource::SelfSigned => (Kind::AutomaticCertificate, flag("--auto-tls", "--peer-auto-tls"), now),
        CertificateSource::CrlFile => (Kind::RevocationList, flag("--client-crl-file", "--peer-crl-file"), now),
        // The client may have renewed it since, without connecting again.
        CertificateSource::Presented(at) if !is_peer => (Kind::ClientCertificate, "client port", at),
        // Other members report their own, and no connection uses --client-cert-file.
        CertificateSource::Presented(_) | CertificateSource::ClientCertFile => return None,
    };
    let (start, end) = lifetime.valid;
    Some(Reserve {
        detail: lifetime.description,
        used: at - start,
        limit: end - start,
        has_end: true,
        seconds_left: end - now,
        ..reserves::reserve(kind, name, 0, 0)
    })
}
