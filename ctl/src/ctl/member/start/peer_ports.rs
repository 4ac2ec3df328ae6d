//! Asks the peer ports of other members before the server runs, with the server's own certificate.
//!
//! A member answers there while its client port is still closed. And it answers only if it would accept the server: in
//! Kubernetes, that is not before DNS has the address of a new pod.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kvorum_cluster::verdict::Answer;
use kvorum_net::certs_dir::{CertsDir, Holder};
use kvorum_net::tls::TlsOptions;
use kvorum_peer::{Dialer, questions};

use crate::ctl::member::server_flags::ServerFlags;

pub struct PeerPorts(TlsOptions);

impl PeerPorts {
    pub fn new(name: &str, server: &ServerFlags) -> Self {
        let folder = server.own_value("certs-dir").map(CertsDir::new);
        let holder = Holder::Member(name.to_owned());
        let file = |flags: &[&str]| flags.iter().find_map(|flag| server.value(flag)).map(PathBuf::from);
        Self(TlsOptions {
            cert_file: file(&["peer-client-cert-file", "peer-cert-file"])
                .or_else(|| Some(folder.as_ref()?.certificate(&holder))),
            key_file: file(&["peer-client-key-file", "peer-key-file"]).or_else(|| Some(folder.as_ref()?.key(&holder))),
            trusted_ca_file: file(&["peer-trusted-ca-file"]).or_else(|| Some(folder.as_ref()?.authorities())),
            self_signed: server.is_on("peer-auto-tls"),
            ..TlsOptions::default()
        })
    }

    /// The answer at each URL.
    ///
    /// # Errors
    /// If the server's TLS files cannot be used.
    pub async fn ask(&self, urls: impl IntoIterator<Item = &str>) -> Result<BTreeMap<String, Answer>, String> {
        let dialer = Dialer::new(self.0.clone())?;
        Ok(questions::ask_for_evidence(&dialer, urls, dialer.answer_time_max()).await)
    }
}
