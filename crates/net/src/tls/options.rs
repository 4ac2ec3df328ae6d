//! TLS configuration of one port: etcd's `TLSInfo`.

use std::path::{Path, PathBuf};

use super::SetupError;
use super::names::AllowedNames;
use super::versions::Versions;

/// TLS files and rules for either clients or other members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// Certificate presented to connecting clients, and to the servers this member connects to unless
    /// `client_cert_file` is set.
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    /// Certificate presented when this member connects to another one.
    pub client_cert_file: Option<PathBuf>,
    pub client_key_file: Option<PathBuf>,
    /// The authorities that must have issued the other side's certificate; the system's if unset.
    pub trusted_ca_file: Option<PathBuf>,
    /// Connecting clients must present a certificate. Setting `trusted_ca_file` has the same effect.
    pub client_cert_auth: bool,
    /// Certificates with these serial numbers are refused.
    pub crl_file: Option<PathBuf>,
    /// If not empty, certificates must have one of these common names.
    pub allowed_cns: Vec<String>,
    /// If not empty, certificates must be valid for one of these hosts.
    pub allowed_hostnames: Vec<String>,
    /// Do not check whether a client's certificate matches the address it connects from.
    pub skip_client_san_verification: bool,
    /// The member generated its own certificate; such certificates of other members are accepted without verification.
    pub self_signed: bool,
    /// Members' certificates may be valid for this name instead of the host in their URL.
    pub domain: Option<String>,
    pub versions: Versions,
}

impl TlsOptions {
    /// Whether neither certificate nor key is set: etcd's `TLSInfo.Empty`.
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_none() && self.key_file.is_none()
    }

    /// Whether connecting clients must present a certificate, by etcd's rules.
    pub fn demands_certificates(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }

    pub(super) fn allowed_names(&self) -> AllowedNames {
        if !self.allowed_cns.is_empty() {
            return AllowedNames::CommonNames(self.allowed_cns.clone());
        }
        match self.allowed_hostnames.as_slice() {
            [] => AllowedNames::Any,
            names => AllowedNames::Hostnames(names.to_vec()),
        }
    }

    /// Certificate and key for incoming connections.
    pub(super) fn server_certificate_files(&self) -> Result<(&Path, &Path), SetupError> {
        match (&self.cert_file, &self.key_file) {
            (Some(certificate), Some(key)) => Ok((certificate, key)),
            _ => Err(SetupError::IncompletePair {
                key: path_text(self.key_file.as_deref()),
                certificate: path_text(self.cert_file.as_deref()),
            }),
        }
    }

    /// Separate certificate and key for outgoing connections, if configured.
    pub(super) fn client_certificate_files(&self) -> Result<Option<(&Path, &Path)>, SetupError> {
        match (&self.client_cert_file, &self.client_key_file) {
            (None, None) => Ok(None),
            (Some(certificate), Some(key)) => Ok(Some((certificate, key))),
            _ => Err(SetupError::IncompleteClientPair {
                key: path_text(self.client_key_file.as_deref()),
                certificate: path_text(self.client_cert_file.as_deref()),
            }),
        }
    }

    /// Checks that each certificate is configured together with its key.
    pub fn check_pairs(&self) -> Result<(), String> {
        self.server_certificate_files()
            .and(self.client_certificate_files())
            .map(drop)
            .map_err(|error| error.to_string())
    }

    /// Formats the options as in etcd's log.
    pub fn describe(&self) -> String {
        format!(
            "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
            path_text(self.cert_file.as_deref()),
            path_text(self.key_file.as_deref()),
            path_text(self.client_cert_file.as_deref()),
            path_text(self.client_key_file.as_deref()),
            path_text(self.trusted_ca_file.as_deref()),
            self.client_cert_auth,
            path_text(self.crl_file.as_deref()),
        )
    }
}

fn path_text(path: Option<&Path>) -> String {
    path.map_or_else(String::new, |path| path.display().to_string())
}
