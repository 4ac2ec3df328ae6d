//! Connections to the cluster. All callers share them, but each keeps its own identity: the token of a client goes with
//! its calls and with no others.

use std::sync::Arc;
use std::time::Duration;

use kvorum_client::transport::Http2;
use kvorum_client::{Config, Connection, Result, Transport as _};

/// Longest time until new endpoints are logged.
const ENDPOINTS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Who makes a call, as its headers say.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Caller {
    /// Must never be logged.
    pub token: Option<Arc<str>>,
    /// Members without a leader refuse the call.
    pub require_leader: bool,
}

/// The cluster behind the proxy.
pub struct Upstream {
    transport: Http2,
    config: Config,
    auto_sync: Option<Duration>,
    /// Connections for callers without a token: the one that does not require a leader, and the one that does.
    anonymous: [Connection; 2],
    /// Updates the endpoints while it exists, if that is configured.
    _synced: Option<Connection>,
}

impl Upstream {
    /// Begins to connect. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// If an endpoint is invalid.
    pub fn new(config: Config, auto_sync: Option<Duration>) -> Result<Self> {
        let transport = Http2::start(&config)?;
        let anonymous =
            [false, true].map(|require| Connection::over(transport.clone(), config.clone().require_leader(require)));
        let synced = auto_sync.map(|interval| Connection::over(transport.clone(), config.clone().auto_sync(interval)));
        Ok(Self { transport, config, auto_sync, anonymous, _synced: synced })
    }

    /// A connection for calls with the identity of this caller. They have no time limit unless the caller sets one.
    pub fn connection(&self, caller: &Caller) -> Connection {
        let connection = match &caller.token {
            None => self.anonymous[usize::from(caller.require_leader)].clone(),
            Some(token) => {
                let config = self.config.clone().token(&**token).require_leader(caller.require_leader);
                Connection::over(self.transport.clone(), config)
            }
        };
        connection.with_timeout(Duration::MAX)
    }

    /// Separate connections to the same cluster.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn separate(&self) -> Result<Self> {
        Self::new(self.config.clone(), self.auto_sync)
    }

    /// Logs each change of the endpoints, which are updated at this interval. Scripts for etcd's proxy wait for the
    /// first words of the line, and for the address of a new member.
    pub async fn log_new_endpoints(self: Arc<Self>, interval: Duration) {
        let mut logged = self.endpoints();
        loop {
            tokio::time::sleep(interval.min(ENDPOINTS_CHECK_INTERVAL)).await;
            let endpoints = self.endpoints();
            if endpoints != logged {
                tracing::info!(?endpoints, "Resolver state updated: the proxy uses new endpoints");
                logged = endpoints;
            }
        }
    }

    /// The endpoints in use.
    pub fn endpoints(&self) -> Vec<String> {
        self.transport.endpoints()
    }
}
