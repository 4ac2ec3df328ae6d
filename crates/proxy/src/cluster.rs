//! What the proxy answers instead of the list of members: itself, or all proxies that are registered under the same
//! prefix (`--resolver-prefix`). Clients that update their endpoints then stay on the proxies.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvorum_api::etcdserverpb::{Member, MemberListResponse};
use kvorum_client::naming::{self, Endpoint};
use kvorum_client::{Client, EventExt as _};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::limits::{REGISTERED_PROXIES_MAX, REGISTRATION_PAUSE};

/// How this proxy registers itself.
#[derive(Clone, Debug)]
pub struct Registration {
    pub prefix: String,
    /// `--advertise-client-url`.
    pub address: String,
    pub ttl_seconds: i64,
}

/// The proxies that clients can use.
pub struct Proxies {
    /// `--advertise-client-url`; if it is empty, the members of the cluster are listed.
    address: String,
    host_name: String,
    registered: Arc<Mutex<BTreeMap<Vec<u8>, Member>>>,
}

impl Proxies {
    /// Registers this proxy if that is configured, and follows the other registrations.
    pub fn start(address: &str, registration: Option<Registration>, client: &Client) -> Self {
        let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let registered = Arc::default();
        if let Some(registration) = registration.filter(|_| !address.is_empty()) {
            let prefix = format!("{}/", registration.prefix);
            tokio::spawn(follow(client.clone(), prefix, Arc::clone(&registered)));
            tokio::spawn(stay_registered(client.clone(), registration, host_name.clone()));
        }
        Self { address: address.to_owned(), host_name, registered }
    }

    /// The answer to `MemberList`; None if the cluster should answer.
    pub fn list(&self) -> Option<MemberListResponse> {
        if self.address.is_empty() {
            return None;
        }
        let mut members: Vec<Member> = self.registered.lock().values().cloned().collect();
        if members.is_empty() {
            let client_urls = vec![self.address.clone()];
            members.push(Member { name: self.host_name.clone(), client_urls, ..Member::default() });
        }
        Some(MemberListResponse { header: None, members })
    }
}

/// Registers as etcd's proxy does, so that proxies and clients of both kinds find each other.
async fn stay_registered(client: Client, registration: Registration, host_name: String) {
    let Registration { prefix, address, ttl_seconds } = &registration;
    let endpoint = Endpoint::new(address).with_metadata(json!({ "name": host_name }).to_string());
    let _registered = loop {
        match naming::register(&client, prefix, endpoint.clone(), *ttl_seconds).await {
            Ok(registered) => break registered,
            Err(error) => tracing::warn!(%error, "failed to create a session"),
        }
        tokio::time::sleep(REGISTRATION_PAUSE).await;
    };
    tracing::info!(addr = address.as_str(), lease_ttl = ttl_seconds, "registered session with lease");
    std::future::pending().await
}

fn member(value: &[u8]) -> Option<Member> {
    let entry: Value = serde_json::from_slice(value).ok()?;
    let address = entry.get("Addr")?.as_str()?.to_owned();
    let metadata: Value = serde_json::from_str(entry.get("Metadata")?.as_str()?).ok()?;
    let name = metadata.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
    Some(Member { name, client_urls: vec![address], ..Member::default() })
}

/// Keeps the list of registered proxies up to date.
async fn follow(client: Client, prefix: String, registered: Arc<Mutex<BTreeMap<Vec<u8>, Member>>>) {
    loop {
        if let Err(error) = follow_once(&client, &prefix, &registered).await {
            tracing::warn!(prefix = prefix.as_str(), %error, "failed to establish endpoint watch");
        }
        tokio::time::sleep(REGISTRATION_PAUSE).await;
    }
}

async fn follow_once(
    client: &Client,
    prefix: &str,
    registered: &Mutex<BTreeMap<Vec<u8>, Member>>,
) -> Result<(), kvorum_client::Error> {
    let limit = i64::try_from(REGISTERED_PROXIES_MAX).unwrap_or(i64::MAX);
    let found = client.get(prefix).prefix().limit(limit).await?;
    let members = found.kvs.iter().filter_map(|kv| Some((kv.key.to_vec(), member(&kv.value)?)));
    *registered.lock() = members.collect();
    let next_revision = found.header.unwrap_or_default().revision + 1;
    let mut watch = client.watch(prefix).prefix().from_revision(next_revision).await?;
    while let Some(response) = watch.next().await {
        for event in response?.events {
            let mut registered = registered.lock();
            match member(event.value()).filter(|_| !event.is_delete()) {
                Some(member) if registered.len() < REGISTERED_PROXIES_MAX => {
                    registered.insert(event.key().to_vec(), member);
                }
                _ => drop(registered.remove(event.key())),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registrations_have_the_form_of_etcd() {
        let written = r#"{"Op":0,"Addr":"127.0.0.1:23790","Metadata":"{\"name\":\"host\"}"}"#;
        let member = member(written.as_bytes()).expect("valid");
        assert_eq!((member.name.as_str(), member.client_urls), ("host", vec!["127.0.0.1:23790".to_owned()]));
        assert_eq!(super::member(b"{}"), None);
    }
}
