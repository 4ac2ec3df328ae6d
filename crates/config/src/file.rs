//! Reads a configuration file, which replaces etcd's flags and their variables. The names are etcd's, in any
//! letter case: the names of the flags, and sections for TLS, sockets and discovery. Where etcd silently ignores a part
//! of the file, Kvorum warns: about an unknown name, the first of two equal names, and a second YAML document.

mod misplaced;
mod unread;

use std::collections::HashMap;

use super::Notice;
use super::arguments::Values;
use super::discovery::FileOnlyDiscovery;
use super::file_names::{DISCOVERY_AUTH, DISCOVERY_CLIENT, DISCOVERY_SECURE, NOT_IN_FILES, SECURITY};
use super::flags::{self, Flag, Kind};
use super::misconfiguration::{Reason, Source};
use super::old_names::{self, OldName};
use super::setting::Setting;
use super::value_error::ValueError;
use super::yaml::{self, Entries, Node, Type, Value, YamlError};
use kvorum_base::golang::{self, quote};
use kvorum_net::tls::TlsOptions;
use kvorum_telemetry::log::{Level, Value as LogValue};
use misplaced::{Misplaced, is_off};
use unread::Unread;

/// The settings that a configuration file can have but that have no flag.
#[derive(Clone, Default)]
pub(super) struct FileOnlySettings {
    pub client_allowed_cns: Vec<String>,
    pub client_skip_san_verification: bool,
    pub discovery: FileOnlyDiscovery,
    pub misplaced: Vec<Misplaced>,
}

impl FileOnlySettings {
    /// Copies the TLS settings that have no flag into the TLS options of the client ports.
    pub fn apply(&self, client_tls: &mut TlsOptions) {
        client_tls.allowed_cns.clone_from(&self.client_allowed_cns);
        client_tls.skip_client_san_verification = self.client_skip_san_verification;
    }
}

/// Fields of etcd's `TLSInfo` that a file can set, and that have no equivalent here.
const UNSUPPORTED_TLS_FIELDS: &[&str] =
    &["allowedcn", "allowedhostname", "ciphersuites", "emptycn", "insecureskipverify", "servername"];

/// Why a file is refused. The text mentions the line, but not the file.
#[derive(Debug, thiserror::Error)]
pub(super) enum FileError {
    #[error(transparent)]
    Yaml(#[from] YamlError),
    #[error("line {line}: {name} must be {wanted}")]
    WrongType { line: usize, name: String, wanted: String },
    #[error("line {line}: invalid value {} of {name}: {error}", quote(.text))]
    InvalidValue { line: usize, name: &'static str, text: String, error: ValueError },
    #[error(
        "line {line}: {name} is a field of etcd's Go code that Kvorum does not have; remove it, and use the settings \
         of {side}-transport-security"
    )]
    UnsupportedField { line: usize, name: String, side: &'static str },
}

/// Reads the file into `values`, which contain the defaults.
pub(super) fn read(
    bytes: &[u8],
    values: &mut Values,
    notices: &mut Vec<Notice>,
) -> Result<FileOnlySettings, FileError> {
    let document = yaml::parse(bytes)?;
    let mut reader = Reader {
        values,
        notices,
        extras: FileOnlySettings::default(),
        section: String::new(),
        unread: Unread::default(),
    };
    for repeat in &document.repeats {
        reader.warn_of_repeat(&repeat.section, &repeat.name, &repeat.ignored, repeat.used_line);
    }
    if document.entries.is_empty() {
        reader.notices.push(Notice::new(
            Level::Warn,
            "the configuration file has no settings; using the defaults",
            Vec::new(),
        ));
    }
    if let Some(line) = document.ignored_from {
        let message = "ignored the rest of the configuration file: only its first YAML document is read";
        let notice = Notice::new(Level::Warn, message, vec![line_field("line", line)]);
        for node in &document.ignored {
            reader.unread.add("", "", node, &Reason::InLaterDocument, &notice);
        }
        reader.notices.push(notice);
    }
    reader.each(&document.entries, Reader::setting)?;
    let Reader { extras, unread, .. } = reader;
    values.unused.extend(unread.found);
    values.apply_rules_of_files();
    Ok(extras)
}

struct Reader<'a> {
    values: &'a mut Values,
    notices: &'a mut Vec<Notice>,
    extras: FileOnlySettings,
    /// The top-level section that is being read; empty outside of sections.
    section: String,
    unread: Unread,
}

impl Reader<'_> {
    fn setting(&mut self, name: &str, node: &Node) -> Result<(), FileError> {
        match name {
            "client-transport-security" => self.section(name, node, |this, name, node| this.tls(name, node, false)),
            "peer-transport-security" => self.section(name, node, |this, name, node| this.tls(name, node, true)),
            "clienttlsinfo" => self.section(name, node, |this, name, node| this.tls_info(name, node, "client")),
            "peertlsinfo" => self.section(name, node, |this, name, node| this.tls_info(name, node, "peer")),
            "socket-options" => self.section(name, node, |this, name, node| match name {
                "reuse-port" => this.set(&flags::SOCKET_REUSE_PORT, node),
                "reuse-address" => this.set(&flags::SOCKET_REUSE_ADDRESS, node),
                _ => this.ignore(name, node, "socket-options has reuse-port and reuse-address"),
            }),
            "discovery-config" => self.section(name, node, Self::discovery),
            // etcd replaces any value of this setting by its default, so the value is not read.
            _ if name == flags::V2_DEPRECATION.name => {
                self.values.keep_default(&flags::V2_DEPRECATION);
                Ok(())
            }
            _ if is_tls_setting(name) => {
                self.extras.misplaced.extend(Misplaced::of(name, node, name.starts_with("peer-")));
                self.ignore(name, node, "TLS settings belong in client-transport-security or peer-transport-security")
            }
            _ if NOT_IN_FILES.iter().any(|flag| flag.name == name) => {
                self.ignore(name, node, "as in etcd, a file cannot set this flag here")
            }
            _ => match flags::find(name).filter(|flag| flag.kind != Kind::Ignored) {
                Some(flag) => self.set(flag, node),
                None => self.unknown_setting(name, node),
            },
        }
    }

    /// Handles a top-level name that sets no flag of etcd 3.7: a name of an older etcd, or a mistake.
    fn unknown_setting(&mut self, name: &str, node: &Node) -> Result<(), FileError> {
        match (old_names::find(name), flags::find(&name.replace('_', "-"))) {
            (Some(old), _) => {
                self.values.tentative_old_names.extend(text_of_old_name(old, node).map(|text| (old, text)));
                Ok(())
            }
            (None, Some(flag)) if flag.name != name => self.ignore(name, node, &format!("write {}", flag.name)),
            _ => self.ignore(name, node, "correct its name, or remove it"),
        }
    }

    fn tls(&mut self, name: &str, node: &Node, is_for_peers: bool) -> Result<(), FileError> {
        let Some((_, clients, peers)) = SECURITY.iter().find(|(known, _, _)| *known == name) else {
            self.extras.misplaced.extend(Misplaced::of(name, node, is_for_peers));
            let known: Vec<&str> = SECURITY.iter().map(|(known, _, _)| *known).collect();
            return self.ignore(name, node, &format!("a TLS section has {}", known.join(", ")));
        };
        match clients {
            _ if is_for_peers => self.set(peers, node)?,
            Some(flag) => self.set(flag, node)?,
            None if name == "allowed-cn" => self.extras.client_allowed_cns = texts(name, node)?,
            None => self.extras.client_skip_san_verification = bool(name, node)?,
        }
        Ok(())
    }

    /// Reads a setting of the sections `ClientTLSInfo` and `PeerTLSInfo`. etcd fills its Go struct `TLSInfo` from them,
    /// by the names of the struct's fields. These sections are the only way to name a revocation list in a file.
    fn tls_info(&mut self, name: &str, node: &Node, side: &'static str) -> Result<(), FileError> {
        match name {
            "crlfile" if side == "peer" => self.set(&flags::PEER_CRL_FILE, node),
            "crlfile" => self.set(&flags::CLIENT_CRL_FILE, node),
            _ if is_off(node) => Ok(()),
            _ if UNSUPPORTED_TLS_FIELDS.contains(&name) => {
                Err(FileError::UnsupportedField { line: node.line, name: name.to_owned(), side })
            }
            _ => self.ignore(name, node, &format!("use the section {side}-transport-security")),
        }
    }

    fn discovery(&mut self, name: &str, node: &Node) -> Result<(), FileError> {
        let size = |name: &str, node: &Node| match node.value {
            Value::Null => Ok(0),
            _ => integer(name, node).map(|bytes| u64::try_from(bytes).unwrap_or(0)),
        };
        match name {
            "token" => self.set(&flags::DISCOVERY_TOKEN, node),
            "client" => self.section(name, node, |this, name, node| match name {
                "secure" => this.section(name, node, |this, name, node| match name {
                    "server-name" => text(name, node).map(|text| this.extras.discovery.server_name = text),
                    _ => this.set_listed(DISCOVERY_SECURE, name, node),
                }),
                "auth" => this.section(name, node, |this, name, node| match name {
                    "token" => text(name, node).map(|text| this.extras.discovery.auth_token = text),
                    _ => this.set_listed(DISCOVERY_AUTH, name, node),
                }),
                "max-request-bytes" => size(name, node).map(|bytes| this.extras.discovery.max_request_bytes = bytes),
                "max-recv-bytes" => size(name, node).map(|bytes| this.extras.discovery.max_recv_bytes = bytes),
                _ => this.set_listed(DISCOVERY_CLIENT, name, node),
            }),
            _ => self.ignore(name, node, "discovery-config has token and client"),
        }
    }

    fn set_listed(&mut self, table: &[(&str, Flag)], name: &str, node: &Node) -> Result<(), FileError> {
        match table.iter().find(|(known, _)| *known == name) {
            Some((_, flag)) => self.set(flag, node),
            None => self.ignore(name, node, "correct its name, or remove it"),
        }
    }

    fn section(
        &mut self,
        name: &str,
        node: &Node,
        read: impl FnMut(&mut Self, &str, &Node) -> Result<(), FileError>,
    ) -> Result<(), FileError> {
        match &node.value {
            Value::Null => Ok(()),
            Value::Map(entries) if self.section.is_empty() => {
                name.clone_into(&mut self.section);
                self.each(entries, read).map(|()| self.section.clear())
            }
            Value::Map(entries) => self.each(entries, read),
            _ => Err(wrong(name, node, "a section with settings of its own")),
        }
    }

    /// Calls `read` for each entry, with the name in lower case. If a name occurs in two spellings, such as `Name` and
    /// `name`, the spelling that sorts last takes effect.
    fn each(
        &mut self,
        entries: &Entries,
        mut read: impl FnMut(&mut Self, &str, &Node) -> Result<(), FileError>,
    ) -> Result<(), FileError> {
        let mut earlier = HashMap::new();
        for (name, node) in entries {
            let name = name.to_lowercase();
            if matches!(node.value, Value::Scalar(..) | Value::List(_))
                && let Some(ignored) = earlier.insert(name.clone(), node)
            {
                self.warn_of_repeat(&self.section.clone(), &name, ignored, node.line);
            }
            read(self, &name, node)?;
        }
        Ok(())
    }

    /// Sets a flag from a node, which must have the right type, as Go's decoder requires.
    fn set(&mut self, flag: &Flag, node: &Node) -> Result<(), FileError> {
        let name = flag.name;
        let text = match flag.kind {
            _ if matches!(node.value, Value::Null) => {
                let source = Source::File { name: name.to_owned(), line: node.line };
                let setting = Setting { flag: *flag, text: String::new(), source };
                self.values.unused.push(setting.unused(Reason::Empty, None));
                return Ok(());
            }
            Kind::Bool => bool(name, node)?.to_string(),
            Kind::Unsigned | Kind::Unsigned32 | Kind::Signed => integer(name, node)?.to_string(),
            Kind::Duration if flag.group == flags::Group::Own && integer(name, node).is_err() => text(name, node)?,
            Kind::Duration => format!("{}ns", nanoseconds(name, node)?),
            Kind::TextSet if !flag.is(&flags::CORS) && !flag.is(&flags::HOST_WHITELIST) => {
                return texts(name, node).map(|texts| self.values.set_texts(flag, texts));
            }
            _ => text(name, node)?,
        };

        // In a file, Go's zero value leaves these two flags at their defaults.
        if (flag.is(&flags::INITIAL_CLUSTER_STATE) && text.is_empty())
            || (flag.is(&flags::SELF_SIGNED_CERT_VALIDITY) && text == "0")
        {
            return Ok(());
        }
        self.values.set(flag, &text).map_err(|error| FileError::InvalidValue {
            line: node.line,
            name: flag.name,
            text,
            error,
        })
    }

    #[expect(clippy::unnecessary_wraps, reason = "it ends the functions that read a setting")]
    fn ignore(&mut self, name: &str, node: &Node, advice: &str) -> Result<(), FileError> {
        let fields =
            vec![("name", LogValue::text(name)), line_field("line", node.line), ("advice", LogValue::text(advice))];
        let notice = Notice::new(Level::Warn, "ignored an unknown setting in the configuration file", fields);
        self.unread.add(&self.section, name, node, &Reason::WrongName, &notice);
        self.notices.push(notice);
        Ok(())
    }

    fn warn_of_repeat(&mut self, section: &str, name: &str, ignored: &Node, used_line: usize) {
        let lines = [line_field("ignored-line", ignored.line), line_field("used-line", used_line)];
        let fields = std::iter::once(("name", LogValue::text(name))).chain(lines).collect();
        let notice = Notice::new(Level::Warn, "a setting is in the configuration file twice", fields);
        self.unread.add(section, name, ignored, &Reason::Repeated, &notice);
        self.notices.push(notice);
    }
}

fn line_field(name: &'static str, line: usize) -> (&'static str, LogValue) {
    (name, LogValue::Unsigned(line as u64))
}

fn is_tls_setting(name: &str) -> bool {
    ["client-crl-file", "peer-crl-file", "crl-file", "ca-file", "peer-ca-file"].contains(&name)
        || SECURITY.iter().any(|(entry, clients, peers)| {
            *entry == name || clients.is_some_and(|flag| flag.name == name) || peers.name == name
        })
}

/// Converts the value of a setting with an older etcd's name to the text that a command line would have. A value of any
/// type is accepted, because etcd 3.7 ignores the setting and so refuses no type.
fn text_of_old_name(old: OldName, node: &Node) -> Option<String> {
    match &node.value {
        Value::Null => None,
        Value::Scalar(_, Type::Bool(value)) if old.is_switch() => Some(value.to_string()),
        Value::Scalar(_, Type::Integer(value)) if old.is_duration() => Some(format!("{value}ns")),
        Value::Scalar(_, Type::Integer(value)) => Some(value.to_string()),
        Value::Scalar(text, _) => Some(text.to_string()),
        Value::List(_) | Value::Map(_) => Some(texts(old.name, node).unwrap_or_default().join(",")),
    }
}

fn wrong(name: &str, node: &Node, wanted: &str) -> FileError {
    FileError::WrongType { line: node.line, name: name.to_owned(), wanted: wanted.to_owned() }
}

/// Reads a node as text. A number or a boolean is accepted too, exactly as it is written in the file.
fn text(name: &str, node: &Node) -> Result<String, FileError> {
    match &node.value {
        Value::Null => Ok(String::new()),
        Value::Scalar(text, _) => Ok(text.to_string()),
        Value::List(_) => Err(wrong(name, node, "text, with commas between several values, not a list")),
        Value::Map(_) => Err(wrong(name, node, "text")),
    }
}

fn texts(name: &str, node: &Node) -> Result<Vec<String>, FileError> {
    match &node.value {
        Value::Null => Ok(Vec::new()),
        Value::List(items) => items.iter().map(|item| text(name, item)).collect(),
        _ => Err(wrong(name, node, "a list, such as [a, b]")),
    }
}

fn integer(name: &str, node: &Node) -> Result<i128, FileError> {
    match node.value {
        Value::Scalar(_, Type::Integer(value)) => Ok(value),
        _ => Err(wrong(name, node, "a whole number, without quotes or a unit")),
    }
}

fn nanoseconds(name: &str, node: &Node) -> Result<i128, FileError> {
    integer(name, node).map_err(|_| {
        let written = text(name, node).unwrap_or_default();
        let example = golang::parse_duration(&written).map(|value| format!(": write {value} for {written}"));
        wrong(name, node, &format!("a whole number of nanoseconds{}", example.unwrap_or_default()))
    })
}

fn bool(name: &str, node: &Node) -> Result<bool, FileError> {
    match node.value {
        Value::Null => Ok(false),
        Value::Scalar(_, Type::Bool(value)) => Ok(value),
        _ => Err(wrong(name, node, "true or false, without quotes")),
    }
}
