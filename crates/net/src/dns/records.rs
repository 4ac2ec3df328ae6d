//! The names of etcd's SRV records and of PTR records, and what an answer contains. Opens no socket.

use std::net::IpAddr;

use simple_dns::Packet;
use simple_dns::rdata::RData;

/// The most records that an answer may have. A cluster has few members, and each record costs a lookup of its host.
pub const RECORDS_MAX: usize = 64;

/// One SRV record: where a service runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// Lower values come first.
    pub priority: u16,
    /// Among records of equal priority, the share of clients that should use this one.
    pub weight: u16,
    pub port: u16,
    /// The host name, without a dot at its end.
    pub target: String,
}

/// Why a lookup has no result. `Display` has the form of Go's resolver, which users of etcd know.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lookup {name}{}{server}: {reason}", if .server.is_empty() { "" } else { " on " })]
pub struct LookupError {
    pub(crate) name: String,
    /// The name server that answered last; empty if none was asked.
    pub(crate) server: String,
    pub(crate) reason: QueryError,
}

/// Why one name server gave no records, in Go's words where it has them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum QueryError {
    #[error("no such host")]
    NoSuchHost,
    #[error("no name servers")]
    NoServers,
    /// The query could not be sent, or was not answered.
    #[error("{0}")]
    Unanswered(String),
    #[error("cannot unmarshal DNS message")]
    Malformed,
    #[error("server misbehaving")]
    ServerFailed,
    #[error("the answer has more than {RECORDS_MAX} SRV records")]
    TooManyRecords,
    #[error("DNS response contained records which contain invalid names")]
    InvalidName,
}

/// The name of a service in its records, such as `etcd-server-ssl-blue`. `suffix` is `--discovery-srv-name`; it may be
/// empty.
#[must_use]
pub fn service_name(service: &str, has_tls: bool, suffix: &str) -> String {
    let tls = if has_tls { "-ssl" } else { "" };
    let dash = if suffix.is_empty() { "" } else { "-" };
    format!("{service}{tls}{dash}{suffix}")
}

/// The domain name at which the records of a service are.
#[must_use]
pub fn record_name(service: &str, domain: &str) -> String {
    format!("_{service}._tcp.{domain}")
}

/// Reads the SRV records of an answer, by priority, and within it by weight, the largest first. A target that is no
/// host name is an error: it could otherwise bring separators into a list of members.
pub(crate) fn services(answer: &Packet<'_>) -> Result<Vec<Service>, QueryError> {
    let mut services = Vec::new();
    for record in &answer.answers {
        let RData::SRV(service) = &record.rdata else { continue };
        if services.len() == RECORDS_MAX {
            return Err(QueryError::TooManyRecords);
        }
        let target = service.target.to_string();
        if !is_host_name(&target) {
            return Err(QueryError::InvalidName);
        }
        services.push(Service { priority: service.priority, weight: service.weight, port: service.port, target });
    }
    services.sort_by_key(|service| (service.priority, std::cmp::Reverse(service.weight)));
    Ok(services)
}

/// The domain name at which the PTR records of an address are.
pub(crate) fn pointer_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            address.octets().iter().rev().map(|byte| format!("{byte}.")).collect::<String>() + "in-addr.arpa"
        }
        IpAddr::V6(address) => {
            address.octets().iter().rev().map(|byte| format!("{:x}.{:x}.", byte & 0xf, byte >> 4)).collect::<String>()
                + "ip6.arpa"
        }
    }
}

/// Reads the PTR records of an answer. As in Go, those that are no host name are skipped.
pub(crate) fn pointers(answer: &Packet<'_>) -> Result<Vec<String>, QueryError> {
    let names = answer.answers.iter().filter_map(|record| match &record.rdata {
        RData::PTR(pointer) => Some(pointer.0.to_string()),
        _ => None,
    });
    Ok(names.filter(|name| is_host_name(name)).collect())
}

fn is_host_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}
