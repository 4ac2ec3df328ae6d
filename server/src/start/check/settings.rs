//! Checks the settings that parse but could still fail a start, such as listen addresses and log outputs. Also warns of
//! settings whose effect differs from etcd's.

use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener, UdpSocket};
use std::path::Path;

use kvorum_auth::Authenticator;
use kvorum_base::urls::Url;
use kvorum_cluster::addresses::SystemResolver;
use kvorum_cluster::bootstrap::{self, BootstrapError};
use kvorum_config::machine::{check_log_output, check_writable, folder_of};
use kvorum_config::{Config, Failure, Misconfiguration, Mistake, Notice, Rejection, similar_flag};
use kvorum_disk::{Marker, MemberFiles};
use kvorum_member::housekeeping::RequiredAuth;
use kvorum_telemetry::log::{Level, LogOutput, Value};

use super::{Findings, Severity};
use crate::archive_settings;
use crate::descriptor_shares;
use crate::start::is_first_start;

/// Adds the right spelling to the refusal of an unknown flag.
pub(super) fn with_similar_flag(Rejection { mut failure, mistake }: Rejection) -> Failure {
    if let (Failure::Usage { message }, Some(Mistake::UnknownFlag(typed))) = (&mut failure, mistake)
        && let Some(flag) = similar_flag(&typed)
    {
        *message = format!("{message}; did you mean --{flag}?");
    }
    failure
}

/// Reports what the start would log as warnings.
pub(super) fn report_notices(notices: &[Notice], findings: &mut Findings<'_>) {
    for notice in notices.iter().filter(|notice| notice.level >= Level::Warn) {
        // The message of a misconfiguration names the setting.
        let is_shown = |(name, _): &&(&str, Value)| !notice.is_misconfiguration() || *name == "hint";
        let fields: Vec<_> = notice.fields.iter().filter(is_shown).cloned().collect();
        findings.warn(with_fields(&notice.message, &fields));
    }
}

pub(super) fn with_fields(message: &str, fields: &[(&str, Value)]) -> String {
    let field = |(name, value): &(&str, Value)| match value {
        Value::Text(text) if *name == "environment-variable" => text.clone(),
        Value::Text(text) => format!("{name}: {text}"),
        Value::List(items) => format!("{name}: {}", items.join(",")),
        other => format!("{name}: {}", other.to_json()),
    };
    match fields {
        [] => message.to_owned(),
        _ => format!("{message} ({})", fields.iter().map(field).collect::<Vec<_>>().join("; ")),
    }
}

pub(super) fn check(config: &Config, findings: &mut Findings<'_>) {
    let auth = &config.auth;
    if let Err(error) = descriptor_shares::check_threads(config.requests.connection_threads) {
        findings.refuse(error);
    }
    let bytes_max = config.store.memory_plan().token_bytes_max();
    if let Err(error) = Authenticator::new(&auth.auth_token, auth.auth_token_ttl_seconds, auth.bcrypt_cost, bytes_max) {
        findings.refuse(error);
    }
    if let Err(error) = RequiredAuth::of(config) {
        findings.refuse(error);
    }
    if let Err(error) = check_initial_cluster(config) {
        findings.refuse(error);
    }
    check_addresses(config, findings);
    check_outputs(config, findings);

    if config.cluster.force_new_cluster {
        let is_leftover = MemberFiles::real(config.member_paths()).has(Marker::ForceUsed).unwrap_or(false);
        findings.warn(if is_leftover {
            "--force-new-cluster: the start would ignore the flag, because the last one had it too"
        } else {
            "--force-new-cluster: the start would remove all other members from this member's cluster, unless they \
             have a quorum"
        });
    }
    if config.requests.enable_pprof {
        findings.warn("--enable-pprof: there are CPU profiles and a list of threads, but no profiles of Go's runtime");
    }
    findings.confirm(format!("the settings of the member {} are valid", config.name));
}

pub(super) fn check_archive(config: &Config, findings: &mut Findings<'_>) {
    let location = match archive_settings::destination(config) {
        Ok(Some(destination)) => destination.location,
        Ok(None) if config.misconfigurations().iter().any(Misconfiguration::turns_archive_off) => {
            return findings.refuse("the member would start, but back up nothing: correct --archive");
        }
        Ok(None) => return,
        Err(error) => return findings.refuse(format_args!("{error:#}")),
    };
    match location.folder().map(check_writable) {
        None => findings.confirm(format!("there are credentials for {location}; it was not contacted")),
        Some(Ok(())) => findings.confirm(format!("{location} is writable; all members must share this folder")),
        Some(Err(reason)) => findings.warn(format!("--archive: {reason}")),
    }
}

/// Checks `--initial-cluster`, unless the start would not use it: at a restart, or with `--discovery-srv`.
fn check_initial_cluster(config: &Config) -> Result<(), BootstrapError> {
    if !is_first_start(config).unwrap_or(false) || !config.discovery.srv_domain.is_empty() {
        return Ok(());
    }
    bootstrap::configured_members(&config.initial_cluster(), &SystemResolver).map(drop)
}

/// Checks the listen URLs without binding their TCP ports, which a running etcd may hold. Each address must belong to
/// this machine, the user must be allowed to open the port, and no two URLs may need the same port.
fn check_addresses(config: &Config, findings: &mut Findings<'_>) {
    let listen = &config.listen;
    let lists = [
        &listen.listen_client_urls,
        &listen.listen_peer_urls,
        &listen.listen_client_http_urls,
        &listen.listen_metrics_urls,
    ];

    let mut taken: Vec<Socket<'_>> = Vec::new();
    for (list, url) in lists.into_iter().flat_map(|list| list.iter().map(move |url| (list, url))) {
        if let Some(path) = url.socket_path() {
            if !path.starts_with('@') && !folder_of(Path::new(&path)).is_dir() {
                findings.refuse(format!("cannot listen on {url}: its directory does not exist"));
            } else if let Err(error) = kvorum_net::listener::check_local(&path) {
                findings.refuse(format!("cannot listen on {url}: {error}"));
            }
            continue;
        }

        let host = if url.host() == "localhost" { "127.0.0.1" } else { url.host().trim_matches(['[', ']']) };
        let Ok(address) = host.parse().map(|address: IpAddr| address.to_canonical()) else { continue };
        if TcpListener::bind((address, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable) {
            findings.refuse(format!("cannot listen on {url}: {address} is no address of this machine"));
        }
        // Test the privilege with UDP: a low port needs it there too, and a UDP socket takes no port from a member.
        if UdpSocket::bind((address, url.port().unwrap_or(0)))
            .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
        {
            let remedy = "choose a higher one, or give Kvorum the capability CAP_NET_BIND_SERVICE";
            findings.refuse(format!("cannot listen on {url}: its port is privileged; {remedy}"));
        }

        let is_for_clients = std::ptr::eq(list, lists[0]) || std::ptr::eq(list, lists[2]);
        let socket = Socket { list, url, address, is_for_clients };
        if let Some(other) =
            taken.iter().find(|other| socket.collides_with(other)).filter(|_| !listen.socket_reuse_port)
        {
            let other = other.url;
            findings.refuse(format!("cannot listen on both {other} and {url}, which have the same port: remove one"));
        }
        taken.push(socket);
    }
}

/// A TCP socket that a start would open for `url`. `list` has all URLs of the same flag.
struct Socket<'a> {
    list: &'a [Url],
    url: &'a Url,
    address: IpAddr,
    is_for_clients: bool,
}

impl Socket<'_> {
    fn collides_with(&self, other: &Self) -> bool {
        // URLs of one flag with the same address share a socket. So do client URLs with the same host and port,
        // whichever of the two client flags has them.
        let is_same =
            self.address == other.address || (self.address.is_unspecified() && other.address.is_unspecified());
        let is_shared = (is_same && std::ptr::eq(self.list, other.list))
            || (self.is_for_clients && other.is_for_clients && other.url.host_port() == self.url.host_port());
        // `0.0.0.0` does not collide with a specific IPv6 address: a start then leaves IPv6 to that other URL.
        let covers = |one: IpAddr, other: IpAddr| one.is_unspecified() && (one.is_ipv6() || other.is_ipv4());
        let overlaps = is_same || covers(self.address, other.address) || covers(other.address, self.address);
        other.url.port() == self.url.port() && self.url.port() != Some(0) && overlaps && !is_shared
    }
}

fn check_outputs(config: &Config, findings: &mut Findings<'_>) {
    let is_rotated = config.log.rotation.is_some();
    for output in &config.log.outputs {
        let Err(reason) = check_log_output(output, is_rotated) else { continue };
        // With rotation, a log file that cannot be opened is tried again later, so it does not fail the start.
        let severity = if is_rotated && *output != LogOutput::Journal { Severity::Warning } else { Severity::Refused };
        findings.add(severity, format!("--log-outputs: {reason}"));
    }
    if let Some(Err(reason)) = config.audit.as_ref().map(|audit| check_writable(&audit.path)) {
        findings.warn(format!("--audit-log: {reason}"));
    }
}
