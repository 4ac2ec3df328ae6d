//! TLS settings that a file has in a place where they are not read: outside of the TLS sections, or under a wrong name
//! in these sections. For example, `client-cert-auth: true` at the top level looks as if clients needed a certificate,
//! but etcd ignores the line. Kvorum refuses such a file only if a port with TLS lacks the protection that the setting
//! asks for.

use super::super::yaml::{Node, Type, Value};
use super::super::{Config, ConfigError, error, tls};

/// A setting that asks for a check of certificates, and is not read.
#[derive(Clone)]
pub struct Misplaced {
    name: String,
    line: usize,
    is_for_peers: bool,
    protection: Protection,
}

#[derive(Clone, Copy)]
enum Protection {
    Certificates,
    AllowedNames,
    RevocationList,
}

impl Misplaced {
    /// Guesses from a setting's name, in lower case, and its value which protection the setting asks for. Returns
    /// `None` if it asks for none.
    pub fn of(name: &str, node: &Node, is_for_peers: bool) -> Option<Self> {
        if is_off(node) {
            return None;
        }
        let has = |words: &[&str]| name.split(['-', '_']).any(|word| words.contains(&word));
        let is_switch = matches!(node.value, Value::Scalar(_, Type::Bool(_)));
        let protection = if has(&["crl"]) {
            Protection::RevocationList
        } else if has(&["allowed"]) {
            Protection::AllowedNames
        } else if name.contains("auth") || has(&["ca", "cacert", "cafile", "trusted"]) || is_switch && has(&["cert"]) {
            Protection::Certificates
        } else {
            return None;
        };
        Some(Self { name: name.to_owned(), line: node.line, is_for_peers, protection })
    }

    pub fn check(&self, config: &Config) -> Result<(), ConfigError> {
        let (options, who, section, legacy) = match self.is_for_peers {
            true => (&config.listen.peer_tls, "members", "peer-transport-security", "PeerTLSInfo"),
            false => (&config.listen.client_tls, "clients", "client-transport-security", "ClientTLSInfo"),
        };
        let (is_present, effect, remedy) = match self.protection {
            Protection::Certificates => (
                options.demands_certificates(),
                "without a certificate",
                format!("trusted-ca-file and client-cert-auth in the section {section}"),
            ),
            Protection::AllowedNames => (
                !options.allowed_cns.is_empty() || !options.allowed_hostnames.is_empty(),
                "with any name",
                format!("allowed-cn or allowed-hostname in the section {section}"),
            ),
            Protection::RevocationList => {
                (options.crl_file.is_some(), "with a revoked certificate", format!("CRLFile in the section {legacy}"))
            }
        };
        if is_present || !tls::is_used(config, self.is_for_peers) {
            return Ok(());
        }
        let Self { name, line, .. } = self;
        error(format!(
            "line {line} of the configuration file: {name} is not read in this place, by etcd either, so {who} \
             {effect} would be accepted. Set {remedy}, or remove the line"
        ))
    }
}

/// Whether a value turns its setting off: null, false, 0, an empty text, list or mapping, or "false" in quotes.
pub fn is_off(node: &Node) -> bool {
    match &node.value {
        Value::Null | Value::Scalar(_, Type::Bool(false) | Type::Integer(0)) => true,
        Value::Scalar(text, _) => text.is_empty() || text.eq_ignore_ascii_case("false"),
        Value::List(items) => items.is_empty(),
        Value::Map(entries) => entries.is_empty(),
    }
}
