//! The endpoints for clients of a domain, as in etcdctl and in etcd's gateway.

use crate::dns::name_servers::NameServers;
use crate::dns::records::{LookupError, Service, record_name, service_name};

/// A member that accepts clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientService {
    pub has_tls: bool,
    pub service: Service,
}

impl ClientService {
    /// The endpoint as a URL.
    #[must_use]
    pub fn endpoint(&self) -> String {
        let scheme = if self.has_tls { "https" } else { "http" };
        format!("{scheme}://{}:{}", self.service.target, self.service.port)
    }
}

/// Both lookups failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("dns lookup errors: {secure} and {insecure}")]
pub struct NoServices {
    secure: Box<LookupError>,
    insecure: Box<LookupError>,
}

/// Looks up `_etcd-client-ssl._tcp.DOMAIN` and `_etcd-client._tcp.DOMAIN`. Those with TLS come first.
pub async fn find(servers: &NameServers, domain: &str, suffix: &str) -> Result<Vec<ClientService>, NoServices> {
    let secure = look_up(servers, true, domain, suffix).await;
    let insecure = look_up(servers, false, domain, suffix).await;
    match (secure, insecure) {
        (Err(secure), Err(insecure)) => Err(NoServices { secure: secure.into(), insecure: insecure.into() }),
        (secure, insecure) => Ok([secure.unwrap_or_default(), insecure.unwrap_or_default()].concat()),
    }
}

async fn look_up(
    servers: &NameServers,
    has_tls: bool,
    domain: &str,
    suffix: &str,
) -> Result<Vec<ClientService>, LookupError> {
    let name = record_name(&service_name("etcd-client", has_tls, suffix), domain);
    let services = servers.services(&name).await?;
    Ok(services.into_iter().map(|service| ClientService { has_tls, service }).collect())
}
