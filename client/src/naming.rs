//! Service discovery: servers [`register`] their addresses, and their clients [`watch`] them. Needs the feature
//! `serde`.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::naming::{self, Change, Endpoint};
//!
//! // In each server. The endpoint is registered until `registration` is dropped.
//! let registration = naming::register(&client, "search", Endpoint::new("10.0.0.1:80"), 10).await?;
//!
//! // In each of its clients.
//! let mut changes = naming::watch(&client, "search").await?;
//! while let Some(changes) = changes.next().await {
//!     for change in changes? {
//!         match change {
//!             Change::Insert { key, endpoint } => println!("{key:?} is at {}", endpoint.address),
//!             Change::Remove { key, .. } => println!("{key:?} is gone"),
//!         }
//!     }
//!     # break;
//! }
//! registration.deregister().await?;
//! # assert!(naming::list(&client, "search").await?.is_empty());
//! # Ok(()) }
//! ```
//!
//! Keys and values are those of Go's `naming` (etcd 3.4) and `naming/endpoints` (3.5 and later), so programs in both
//! languages find each other: the key `search/10.0.0.1:80` has the value
//! `{"Op":0,"Addr":"10.0.0.1:80","Metadata":null}`. Any key below `search/` counts, unless its value is not a JSON
//! object with an address.

mod changes;
mod registration;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::Value;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::response::KeyValue;

pub use changes::{Change, Changes, watch};
pub use registration::{Registration, register};

/// A server of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Endpoint {
    /// The address that the service's clients connect to. Go's gRPC expects `host:port`.
    pub address: String,
    /// Further information for the service's clients, such as a zone or a weight; null if there is none.
    pub metadata: Value,
}

impl Endpoint {
    /// An endpoint without metadata.
    pub fn new(address: impl Into<String>) -> Self {
        Self { address: address.into(), metadata: Value::Null }
    }

    /// The same endpoint with this metadata.
    #[must_use]
    pub fn with_metadata(self, metadata: impl Into<Value>) -> Self {
        Self { metadata: metadata.into(), ..self }
    }

    fn encode(&self) -> String {
        // Formatted by hand to keep Go's order of the fields, which is not alphabetical.
        format!(r#"{{"Op":0,"Addr":{},"Metadata":{}}}"#, Value::from(self.address.as_str()), self.metadata)
    }

    /// Decodes a key's value; None unless it is a JSON object with an address. Like Go, ignores `Op` and the case of
    /// field names.
    fn decode(value: &[u8]) -> Option<Self> {
        let mut endpoint = Self::new("");
        for (name, field) in serde_json::from_slice::<BTreeMap<String, Value>>(value).ok()? {
            if name.eq_ignore_ascii_case("Addr") {
                field.as_str()?.clone_into(&mut endpoint.address);
            } else if name.eq_ignore_ascii_case("Metadata") {
                endpoint.metadata = field;
            }
        }
        (!endpoint.address.is_empty()).then_some(endpoint)
    }
}

/// The endpoints of a service, by their keys.
///
/// # Errors
/// Fails if `service` is empty, and with the errors of reads.
pub async fn list(client: &Client, service: &str) -> Result<BTreeMap<Bytes, Endpoint>> {
    Ok(decode_all(client.get(prefix(service)?).prefix().await?.kvs))
}

fn decode_all(kvs: Vec<KeyValue>) -> BTreeMap<Bytes, Endpoint> {
    kvs.into_iter().filter_map(|kv| Some((Bytes::copy_from_slice(&kv.key), Endpoint::decode(&kv.value)?))).collect()
}

fn prefix(service: &str) -> Result<String> {
    if service.is_empty() {
        return Err(Error::configuration("the name of the service is empty"));
    }
    Ok(format!("{service}/"))
}
