//! The client: one connection, and the six API modules that share it.

use std::time::Duration;

use crate::addresses::IntoAddresses;
use crate::auth::Auth;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::connection::Connection;
use crate::debug::debug_fields;
use crate::diagnostics::Diagnostics;
use crate::error::Result;
use crate::keys::IntoBytes;
use crate::kv::{Compact, Delete, Get, Kv, Put, Txn};
use crate::lease::Lease;
use crate::maintenance::Maintenance;
use crate::watcher::{WatchRequest, Watcher};

/// A client of a cluster. Cheap to clone: create one and share it within the whole program. All calls take `&self`.
///
/// The connections close once all clones of the client are dropped, together with all modules, watches and leases that
/// were created from them.
#[derive(Clone)]
pub struct Client {
    connection: Connection,
    cluster: Cluster,
    kv: Kv,
    lease: Lease,
    watcher: Watcher,
    auth: Auth,
    maintenance: Maintenance,
}

debug_fields!(Client: connection);

impl Client {
    /// Connects to a cluster with the default configuration, and waits until one endpoint answers. Takes one address,
    /// several separated by commas, or a list or iterator ([`IntoAddresses`]).
    ///
    /// # Errors
    /// Fails if an address is invalid, or if no endpoint answers within 5 s; the text gives the reason for each. Also
    /// fails if authentication is enabled, since this client has no user: use [`Self::connect_with`].
    pub async fn connect<M>(endpoints: impl IntoAddresses<M>) -> Result<Self> {
        Self::connect_with(Config::new(endpoints)).await
    }

    /// Connects, waits until one endpoint answers, and logs in. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, or if no endpoint answers within the dial timeout; the text gives the
    /// reason for each. [`crate::EtcdError::AuthFailed`] means a wrong password, [`crate::EtcdError::UserEmpty`] that
    /// the server requires a user.
    pub async fn connect_with(config: Config) -> Result<Self> {
        Ok(Self::over(&Connection::open(config).await?))
    }

    /// Connects in the background and returns at once: calls wait for a connection, and log in, within their timeout.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, or outside of a tokio runtime.
    pub fn lazy(config: Config) -> Result<Self> {
        Ok(Self::over(&Connection::lazy(config)?))
    }

    /// A client over an existing connection, such as one with its own [`crate::Transport`].
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn over(connection: &Connection) -> Self {
        Self {
            connection: connection.clone(),
            cluster: Cluster::new(connection),
            kv: Kv::new(connection),
            lease: Lease::new(connection),
            watcher: Watcher::new(connection),
            auth: Auth::new(connection),
            maintenance: Maintenance::new(connection),
        }
    }

    /// The same client with another timeout for each call. Watches and leases still share their streams.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        let connection = self.connection.with_timeout(timeout);
        Self {
            cluster: Cluster::new(&connection),
            kv: self.kv.with_connection(connection.clone()),
            lease: self.lease.with_connection(connection.clone()),
            watcher: self.watcher.with_connection(connection.clone()),
            auth: Auth::new(&connection),
            maintenance: Maintenance::new(&connection),
            connection,
        }
    }

    /// The same client, with `prefix` added to every key: see [`crate::recipes::namespace`].
    #[must_use]
    pub fn in_namespace(&self, prefix: impl IntoBytes) -> Self {
        let prefix = prefix.into_bytes();
        Self { kv: self.kv.in_namespace(&prefix), watcher: self.watcher.in_namespace(&prefix), ..self.clone() }
    }

    /// The connection that all modules share.
    #[must_use]
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// The endpoints in use.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.connection.endpoints()
    }

    /// Replaces the user and password for all later logins, of all clones of this client: see [`Connection::set_user`].
    #[doc(alias = "update_user", alias = "set_password")]
    pub fn set_user(&self, name: impl Into<String>, password: impl Into<String>) {
        self.connection.set_user(name, password);
    }

    /// The cluster's members: list, add, remove, promote.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Keys and values: get, put, delete, transactions.
    #[must_use]
    pub fn kv(&self) -> &Kv {
        &self.kv
    }

    /// Leases: grant, keep alive, revoke.
    #[must_use]
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Watches.
    #[must_use]
    pub fn watcher(&self) -> &Watcher {
        &self.watcher
    }

    /// Users, roles and permissions.
    #[must_use]
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Status, alarms, defragmentation, snapshots, leadership transfer.
    #[must_use]
    pub fn maintenance(&self) -> &Maintenance {
        &self.maintenance
    }

    /// What the members do, for whom, and why requests are slow. Only Kvorum answers this, not etcd.
    #[must_use]
    pub fn diagnostics(&self) -> Diagnostics {
        Diagnostics::new(&self.connection)
    }

    /// Reads a key or a range: see [`Kv::get`].
    pub fn get(&self, key: impl IntoBytes) -> Get<Kv> {
        self.kv.get(key)
    }

    /// Writes a key: see [`Kv::put`].
    pub fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Put<Kv> {
        self.kv.put(key, value)
    }

    /// Deletes a key or a range: see [`Kv::delete`].
    pub fn delete(&self, key: impl IntoBytes) -> Delete<Kv> {
        self.kv.delete(key)
    }

    /// Starts a transaction: see [`Kv::txn`].
    pub fn txn(&self) -> Txn<Kv> {
        self.kv.txn()
    }

    /// Compacts the history: see [`Kv::compact`].
    pub fn compact(&self, revision: i64) -> Compact {
        self.kv.compact(revision)
    }

    /// Watches a key or a range: see [`Watcher::watch`].
    pub fn watch(&self, key: impl IntoBytes) -> WatchRequest {
        self.watcher.watch(key)
    }
}
