//! Compares the settings that were given with the values in effect, and lists the misconfigurations.
//!
//! The readers of flags, variables and files only record what they did not apply. One rule here judges all of that: a
//! setting is a misconfiguration if it asks for a protection, and its flag ends up with another value. If that
//! leaves the member without authentication, TLS or encryption, the misconfiguration stops the start. So does a
//! setting of the archive or the audit log with etcd's prefix, such as `ETCD_ARCHIVE` for `KVORUM_ARCHIVE`.

use std::path::{Path, PathBuf};

use kvorum_base::shell::unquoted;
use kvorum_net::certs_dir::CertsDir;

use super::arguments::Values;
use super::flags::{self, Flag, Group, Kind, Value};
use super::misconfiguration::flaws::Flaw;
use super::misconfiguration::guards::{Content, meant_bool};
use super::misconfiguration::{Misconfiguration, Reason, Source};
use super::packages::names_package;
use super::setting::{Setting, Unused};
use super::tls::{CLIENT_FLAGS, PEER_FLAGS, TlsFlags};
use super::variable_names::{etcd_name, variable_of};
use super::{Notice, certs_dir};

/// Lists the misconfigurations, and removes the ordinary warnings that they replace from `notices`. Turns the archive
/// off if it would be created in the wrong place.
pub(super) fn misconfigurations(values: &mut Values, notices: &mut Vec<Notice>) -> Vec<Misconfiguration> {
    let mut found = Vec::new();
    for Unused { setting, reason, notice } in std::mem::take(&mut values.unused) {
        if is_missed(&setting, &reason, values) {
            notices.retain(|other| Some(other) != notice.as_ref());
            let stops_start = leaves_unprotected(&setting, &reason, values) || is_lost_by_prefix(&setting, values);
            found.push(Misconfiguration { flag: setting.flag.name, source: setting.source, reason, stops_start });
        }
    }

    for flag in flags::FLAGS.iter().filter(|flag| flag.is_guard() && values.is_given(flag)) {
        let Some(reason) = doubt(flag, values) else { continue };
        let stops_start = reason == Reason::Empty && needs_value(flag, values) && is_unprovided(flag, values);
        found.push(Misconfiguration { stops_start, ..Misconfiguration::of(flag.name, reason) });
    }
    if found.iter().any(Misconfiguration::turns_archive_off) {
        values.replace_default(&flags::ARCHIVE, "");
    }
    found.dedup();
    found
}

/// Whether a protection is missing because a setting was not applied.
fn is_missed(setting: &Setting, reason: &Reason, values: &Values) -> bool {
    let Setting { flag, text, source } = setting;
    let is_lost = match reason {
        Reason::Empty if matches!(source, Source::Variable(_)) && leaves_port_open(flag, values) => true,
        // Files for etcd often list all its settings without values, but none of ours.
        Reason::Empty => {
            flag.group == Group::Own && flag.is_guard() && !values.is_given(flag) && lacking(flag, values).is_none()
        }
        _ => flag.asks_for_protection(text) && !is_in_effect(flag, text, values),
    };
    is_lost && !is_replaced_preset(setting, reason, values) && !belongs_to_script(setting, values)
}

/// Whether a missed setting asks for authentication, TLS or encryption, and nothing else provides it.
fn leaves_unprotected(Setting { flag, source, .. }: &Setting, reason: &Reason, values: &Values) -> bool {
    // Scripts keep the files of their clients in names such as `ETCD_CA_FILE`.
    let is_foreign =
        matches!(source, Source::Variable(name) if name.starts_with("ETCD_") && *name != variable_of(flag.name));
    let may_be_of_script = flag.kind == Kind::Text && is_foreign;
    let is_asked_for = match reason {
        Reason::Empty => (!is_foreign || flag.is(&flags::ARCHIVE_RECIPIENT)) && needs_value(flag, values),
        // A later flag is how an operator takes a setting back.
        Reason::OverriddenByFlag => false,
        Reason::Repeated => *source != Source::Flag,
        _ => !may_be_of_script,
    };
    is_asked_for && is_unprovided(flag, values)
}

/// Whether a missed setting is a protection of Kvorum's own with etcd's prefix, and nothing else sets its flag.
fn is_lost_by_prefix(Setting { flag, text, source }: &Setting, values: &Values) -> bool {
    let has_wrong_prefix = flag.rejects_etcd_prefix() && *source == Source::Variable(etcd_name(flag.name));
    has_wrong_prefix && !text.is_empty() && !values.is_given(flag) && !is_needless(flag, values)
}

/// Whether `flag` asks for its protection even with an empty value, which usually comes from a variable that was not
/// set. etcd's own flags do not: its sample file and many templates list the unused ones with empty values.
fn needs_value(flag: &Flag, values: &Values) -> bool {
    flag.is_in(&[flags::REQUIRE_AUTH.flag, flags::ARCHIVE_RECIPIENT.flag])
        || (flag.is(&flags::CERTS_DIR) && !certs_dir::has_other_tls(values))
}

/// Whether `flag` is a protection that the member would lack.
fn is_unprovided(flag: &Flag, values: &Values) -> bool {
    flag.is_protection() && values.is_default(flag) && !is_needless(flag, values)
}

/// Whether other flags give the protection of `flag`, or there is nothing that it could protect.
fn is_needless(flag: &Flag, values: &Values) -> bool {
    let is_replaced = |side: &TlsFlags| {
        (flag.is(&side.auto_tls) && side.has_certificate(values))
            || (flag.is(&side.client_cert_auth) && !values.get(&side.trusted_ca_file).is_empty())
    };
    let has_no_discovery =
        flag.is(&flags::DISCOVERY_INSECURE_TRANSPORT) && values.is_default(&flags::DISCOVERY_ENDPOINTS);
    let is_auth_decided = flag.is(&flags::ROOT_PASSWORD_FILE) && values.is_given(&flags::REQUIRE_AUTH.flag);
    [CLIENT_FLAGS, PEER_FLAGS].iter().any(is_replaced)
        || lacking(flag, values).is_some()
        || has_no_discovery
        || is_auth_decided
}

/// Whether `flag` names the authorities whose certificates a port with TLS would demand, and nothing else makes the
/// port demand any. An empty switch is not meant here: that is how NixOS writes "false".
fn leaves_port_open(flag: &Flag, values: &Values) -> bool {
    [CLIENT_FLAGS, PEER_FLAGS].iter().any(|side| {
        let is_open = values.get(&side.trusted_ca_file).is_empty() && !values.is_given(&side.client_cert_auth.flag);
        flag.is(&side.trusted_ca_file) && side.has_certificate(values) && is_open
    })
}

/// The missing flag without which `flag` has no effect.
fn lacking(flag: &Flag, values: &Values) -> Option<Flag> {
    flag.guard().needs.filter(|needed| values.is_default(needed))
}

fn is_in_effect(flag: &Flag, text: &str, values: &Values) -> bool {
    let text = unquoted(text.trim());
    match values.value(flag) {
        // As in etcd, a peer port with trusted authorities always demands certificates.
        _ if flag.is(&flags::PEER_CLIENT_CERT_AUTH) && !values.get(&flags::PEER_TRUSTED_CA_FILE).is_empty() => true,
        Value::Bool(is_on) => meant_bool(text) == Some(*is_on),
        Value::Gates(gates) => gates.resolve().initial_corrupt_check,
        _ if flag.is(&flags::DATA_DIR) => resolved(&values.data_dir()) == resolved(text),
        Value::Text(actual) => resolved(actual) == resolved(text),
        actual => Value::parse(flag, text, actual).is_ok_and(|asked| asked == *actual),
    }
}

/// The absolute form of a path, without links in the part that exists.
fn resolved(path: &str) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    path.ancestors().find_map(|start| Some(start.canonicalize().ok()?.join(path.strip_prefix(start).ok()?)))
}

fn is_replaced_preset(Setting { flag, text, source }: &Setting, reason: &Reason, values: &Values) -> bool {
    let is_replaced = match reason {
        Reason::Repeated => *source == Source::Flag,
        Reason::BesideFile | Reason::OverriddenByFile | Reason::OverriddenByFlag => values.is_given(flag),
        _ => false,
    };
    let is_preset = flag.guard().preset == Some(text);
    let leaves_data_behind = || flag.is(&flags::DATA_DIR) && Path::new(text).join("member").exists();
    is_preset && is_replaced && !leaves_data_behind()
}

/// Whether a variable only resembles a setting. Scripts keep the name of a download in `ETCD_ARCHIVE`, and the paths of
/// certificates in names such as `ETCD_CERTS_DIR` and `ETCD_CA_FILE`, beside the flags that give the member its TLS.
/// They keep root's password in `ETCD_ROOT_PASSWORD` for their clients, beside the member's password file.
fn belongs_to_script(setting: &Setting, values: &Values) -> bool {
    let Setting { flag, text, source: Source::Variable(name) } = setting else { return false };
    let has_own_files = match flag.is(&flags::CERTS_DIR) {
        true => certs_dir::has_other_tls(values) || values.is_given(flag) || CertsDir::new(text).is_of_other_program(),
        false => flag.group == Group::Security && flag.kind == Kind::Text && !values.is_default(flag),
    };
    let is_for_clients = name.ends_with("_ROOT_PASSWORD") && values.is_given(flag);
    names_package(flag, text)
        || is_for_clients
        || (has_own_files && name.starts_with("ETCD_") && *name != variable_of(flag.name))
}

/// Why the value of a flag that was given is plainly not what was meant.
fn doubt(flag: &Flag, values: &Values) -> Option<Reason> {
    if flag.guard().needs.is_some() {
        // Generated files spell out every default.
        return lacking(flag, values).filter(|_| !values.is_default(flag)).map(|needed| Reason::Needs(needed.name));
    }

    match values.value(flag) {
        _ if sets_lifetime_of_other_tokens(flag, values) => Some(Reason::LifetimeOfOtherTokens),
        Value::Duration(time) if flag.is(&flags::SCRUB_INTERVAL) && time.non_negative().is_none() => {
            Some(Reason::Flawed(Flaw::Negative))
        }
        Value::Text(text) if text.is_empty() => is_meant_to_have_value(flag, values).then_some(Reason::Empty),
        Value::Texts(texts) if texts.is_empty() => is_meant_to_have_value(flag, values).then_some(Reason::Empty),
        Value::Text(location) if flag.is(&flags::ARCHIVE) => Flaw::of_location(location)
            .map(|flaw| if flaw.misplaces_archive(location) { Reason::ArchiveOff(flaw) } else { Reason::Flawed(flaw) }),
        // The data directories of several members may be numbered.
        Value::Text(path) if flag.group != Group::Own && path.parse::<u8>().is_ok() => None,
        Value::Text(path) if flag.is_created_path() => Flaw::of_path(path).map(Reason::Flawed),
        Value::Texts(names) => names.iter().find_map(|name| Flaw::of_name(name)).map(Reason::Flawed),
        _ => None,
    }
}

/// Whether `flag` gives tokens a lifetime, but only in the way that the other kind of token reads.
fn sets_lifetime_of_other_tokens(flag: &Flag, values: &Values) -> bool {
    let token = values.get(&flags::AUTH_TOKEN);
    let has_option = token.split(',').any(|option| option.starts_with("ttl="));
    let has_flag = !values.is_default(&flags::AUTH_TOKEN_TTL.flag);
    match token.split(',').next() {
        Some("simple") => flag.is(&flags::AUTH_TOKEN) && has_option && !has_flag,
        Some("jwt") => flag.is(&flags::AUTH_TOKEN_TTL) && has_flag && !has_option,
        _ => false,
    }
}

/// An empty value usually comes from a variable that was not set. But files for etcd often list all its settings, with
/// empty values for those that are not used.
fn is_meant_to_have_value(flag: &Flag, values: &Values) -> bool {
    let is_argument = values.arguments.iter().any(|argument| argument.flag.is(flag));
    match flag.guard().content {
        _ if flag.group == Group::Own => true,
        Content::AllowedNames => is_argument || allows_every_name(flag, values),
        Content::AllowedPages => is_argument,
        Content::CertificateCheck => is_argument && certs_dir::has_other_tls(values),
        Content::CreatedPath | Content::Other => is_argument && flag.is(&flags::CONFIG_FILE),
    }
}

/// Whether the port that a list of allowed names belongs to has TLS, and no other such list.
fn allows_every_name(list: &Flag, values: &Values) -> bool {
    let is_for_peers = !list.is(&flags::CLIENT_CERT_ALLOWED_HOSTNAME);
    let side = if is_for_peers { PEER_FLAGS } else { CLIENT_FLAGS };
    let has_common_names = is_for_peers && !values.get(&flags::PEER_CERT_ALLOWED_CN).is_empty();
    side.has_certificate(values) && values.get(&side.allowed_hostnames).is_empty() && !has_common_names
}
