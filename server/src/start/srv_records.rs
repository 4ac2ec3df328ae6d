//! `--discovery-srv`: finds the members of a new cluster in SRV records, with etcd's log lines and errors.

use tracing::{info, warn};

use super::StartError;
use super::blocking::wait_for;
use kvorum_base::golang::quote;
use kvorum_base::urls::Scheme;
use kvorum_cluster::addresses::SystemResolver;
use kvorum_cluster::srv::{NoMembers, OwnAddresses};
use kvorum_config::Config;
use kvorum_net::dns::records::{record_name, service_name};
use kvorum_net::dns::{LookupError, NameServers, Service};

/// Returns the configuration with the initial cluster from the SRV records of `--discovery-srv`; `None` without that
/// flag.
pub fn find_members(config: &Config) -> Result<Option<Config>, StartError> {
    if config.discovery.srv_domain.is_empty() {
        return Ok(None);
    }
    let failed = |reason: String| StartError::new("error setting up initial cluster", reason);

    // Collect the members of both services, with and without TLS. One of the two lookups may fail.
    let mut members = Vec::new();
    let mut errors = Vec::new();
    let own = OwnAddresses::resolve(&config.name, &config.listen.initial_advertise_peer_urls, &SystemResolver);
    for (scheme, records) in look_up(config).map_err(|error| failed(error.to_string()))? {
        let service = service_name("etcd-server", scheme == Scheme::Https, &config.discovery.srv_name);
        let unusable = |reason: String| format!("error querying DNS SRV records for _{service} {reason}");
        let found = match (&own, records) {
            (Err(error), _) => Err(error.to_string()),
            (_, Err(error)) => Err(unusable(error.to_string())),
            (Ok(own), Ok(records)) => {
                let hosts: Vec<_> = records.into_iter().map(|record| (record.target, record.port)).collect();
                match own.members(&service, scheme, &hosts, &SystemResolver) {
                    Ok(named) => Ok(named),
                    Err(error @ NoMembers::TooSlow { .. }) => return Err(failed(error.to_string())),
                    Err(error) => Err(unusable(error.to_string())),
                }
            }
        };
        let error = found.as_ref().err().cloned();
        members.extend(found.unwrap_or_default());
        log_found(config, scheme, &service, &members, error.as_deref());
        errors.extend(error);
    }

    let errors = errors.join("\n");
    if !errors.is_empty() {
        warn!(error = errors.as_str(), "failed to resolve during SRV discovery");
    }
    if members.is_empty() {
        return Err(failed(errors));
    }
    for node in &members {
        info!(node = node.as_str(), "got bootstrap from DNS for etcd-server");
    }

    let mut config = config.clone();
    config.cluster.initial_cluster = members.join(",");
    let named = config.initial_cluster().named_members().map_err(StartError::of)?;
    if !named.iter().any(|(name, _)| *name == config.name) {
        return Err(failed(format!("cannot find local etcd member {} in SRV records", quote(&config.name))));
    }
    Ok(Some(config))
}

type Found = (Scheme, Result<Vec<Service>, LookupError>);

/// Looks up the records of both services: with TLS, and without.
fn look_up(config: &Config) -> std::io::Result<[Found; 2]> {
    let discovery = &config.discovery;
    wait_for(async || {
        let servers = discovery.name_servers.clone().map_or_else(NameServers::system, NameServers::new);
        let service = |has_tls| service_name("etcd-server", has_tls, &discovery.srv_name);
        let record = |has_tls| record_name(&service(has_tls), &discovery.srv_domain);
        [(Scheme::Https, servers.services(&record(true)).await), (Scheme::Http, servers.services(&record(false)).await)]
    })
}

fn log_found(config: &Config, scheme: Scheme, service: &str, members: &[String], error: Option<&str>) {
    let urls: Vec<String> = config.listen.initial_advertise_peer_urls.iter().map(ToString::to_string).collect();
    info!(
        "service-scheme" = scheme.as_str(),
        "service-name" = service,
        "server-name" = config.name.as_str(),
        "discovery-srv" = config.discovery.srv_domain.as_str(),
        "advertise-peer-urls" = ?urls,
        "found-cluster" = ?members,
        error,
        "get cluster for {} SRV",
        service_name("etcd-server", scheme == Scheme::Https, "")
    );
}
