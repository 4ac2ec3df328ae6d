//! The keys that an earlier process has left on a session's lease, and which of them a call continues with.
//!
//! Example: a leader crashes while a second task of it waits in the same election. The program restarts with its saved
//! lease, which has both keys. A new key would wait behind them forever, since the session keeps them alive. So the
//! first campaign continues with the older key, and leads at once. The other key is a *leftover*: a second campaign may
//! continue with it, and otherwise it is deleted when the first campaign ends.
//!
//! An heir shares the fencing token of the earlier process. So locks and elections inherit keys only after
//! `Session::regain`, with which the program states that the process has ended. No session inherits a key of its own
//! process ([`super::key_names`]).

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::claim::{Claim, Leftovers, Request};
use super::key_names::{Reservation, next_number, split_foreign};
use super::waiting::through_outages;
use crate::client::Client;
use crate::error::Result;
use crate::lease::Liveness;
use crate::response::{KeyValue, LeaseId};

/// The keys that a session may inherit.
pub struct Inheritance {
    lease: LeaseId,
    state: Mutex<State>,
}

/// The keys of these maps are key prefixes that end with a slash, and include their namespace.
#[derive(Default)]
struct State {
    /// The names of the lease's keys, for each prefix that no call has used yet.
    unread: HashMap<Bytes, HashSet<String>>,
    /// The leftovers of each lock, election or barrier, by the smallest of its [`Request::prefixes`].
    leftovers: HashMap<Bytes, Weak<Leftovers>>,
    /// The name of the key that the session's calls share, where inheriting has changed it.
    shared_names: HashMap<Bytes, String>,
}

impl Inheritance {
    pub fn new(lease: LeaseId) -> Self {
        Self { lease, state: Mutex::default() }
    }

    /// Lets later calls inherit those of these keys that may be from another process. They include their namespace.
    pub fn add(&self, keys: &[Bytes]) {
        let mut state = self.state.lock();
        for (prefix, name) in keys.iter().filter_map(|key| split_foreign(key, self.lease)) {
            state.unread.entry(prefix).or_default().insert(name);
        }
    }

    /// Whether this key of the lease is from another process, and no call will inherit it.
    pub fn is_foreign(&self, client: &Client, key: &[u8]) -> bool {
        let Some((prefix, name)) = split_foreign(&client.kv().entered_key(key), self.lease) else { return false };
        !self.state.lock().unread.get(&prefix).is_some_and(|names| names.contains(&name))
    }

    /// Reads the keys of the request's recipe, if some may be inherited and no call has taken them yet.
    pub async fn read(&self, client: &Client, request: &Request, liveness: &Liveness) -> Result<Vec<KeyValue>> {
        let mut found = Vec::new();
        for prefix in request.prefixes() {
            if self.state.lock().unread.contains_key(&full(client, prefix)) {
                let read = || client.get(prefix).prefix().keys_only().into_future();
                let read = if request.waits { through_outages(client, liveness, read).await } else { read().await };
                found.extend(read?.kvs);
            }
        }
        Ok(found)
    }

    /// Returns the claim on the key that a call continues with, if there is one, and the remaining leftovers. Deletes
    /// the leftovers that the call would wait for. `found` is the result of [`Self::read`], and `claim` claims an
    /// existing key with its create revision.
    pub fn take(
        &self,
        client: &Client,
        request: &Request,
        found: &[KeyValue],
        mut claim: impl FnMut(String, i64, Reservation) -> Claim,
    ) -> Option<(Claim, Arc<Leftovers>)> {
        let mut state = self.state.lock();
        let recipe = full(client, request.prefixes().min()?);
        let leftovers = state.leftovers.get(&recipe).and_then(Weak::upgrade).unwrap_or_default();
        let mut keys = leftovers.0.lock();

        for prefix in request.prefixes() {
            let Some(names) = state.unread.remove(&full(client, prefix)) else { continue };
            for kv in found {
                let key = String::from_utf8_lossy(&kv.key);
                if key.strip_prefix(prefix).is_some_and(|name| names.contains(name))
                    && let Some(reservation) = Reservation::inherited(self.lease, full(client, &key))
                {
                    keys.push((kv.create_revision, claim(key.into_owned(), kv.create_revision, reservation)));
                }
            }
        }
        keys.sort_by_key(|(revision, _)| *revision);

        let full_prefix = full(client, &request.prefix);
        let has_key = request.is_shared && state.shared_names.contains_key(&full_prefix);
        let oldest = keys.iter().position(|(_, claim)| !has_key && claim.key.starts_with(&request.prefix));
        let own = oldest.map(|position| keys.remove(position));
        let own_revision = own.as_ref().map_or(i64::MAX, |(revision, _)| *revision);
        keys.retain(|(revision, claim)| *revision > own_revision || !claim.key.starts_with(&request.competitors));
        drop(keys);

        let (_, own) = own?;
        let name = &own.key[request.prefix.len()..];
        if request.is_shared {
            state.shared_names.insert(full_prefix, name.to_owned());
        } else if name == self.lease.to_string() {
            // A `Mutex` of this session would use the same name, and so share the key with this call.
            state.shared_names.insert(full_prefix, new_shared_name());
        }
        state.leftovers.insert(recipe, Arc::downgrade(&leftovers));
        Some((own, leftovers))
    }

    /// The name of the key with this prefix that the session's calls share. None if it is the session's usual name.
    pub fn shared_name(&self, client: &Client, prefix: &str) -> Option<String> {
        self.state.lock().shared_names.get(&full(client, prefix)).cloned()
    }

    /// Gives the shared key with this prefix a new name, because another session has inherited a key of its name.
    pub fn rename_shared(&self, client: &Client, prefix: &str) {
        self.state.lock().shared_names.insert(full(client, prefix), new_shared_name());
    }
}

fn new_shared_name() -> String {
    format!("{:020}", next_number())
}

/// A key or prefix with the client's namespace.
fn full(client: &Client, key: &str) -> Bytes {
    client.kv().entered_key(key.as_bytes())
}
