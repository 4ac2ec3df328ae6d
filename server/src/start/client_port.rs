//! The settings of the connection threads, and the moment at which a member begins to serve clients.

use std::sync::Arc;

use kvorum_base::urls::{Scheme, Url};
use kvorum_config::Config;
use kvorum_disk::{Marker, MemberFiles};
use kvorum_front::transport::{Access, ConnectionConfig};
use kvorum_front::worker_thread::WorkerOptions;
use kvorum_member::core::Core;
use kvorum_member::core::outages::Outage;
use kvorum_net::pings::KeepaliveConfig;
use kvorum_watch::{FRAGMENT_OVERHEAD_BYTES, WatchConfig, WatchLimits};
use tokio::sync::Semaphore;
use tracing::info;

use crate::descriptor_shares;
use crate::limits::GRPC_OVERHEAD_BYTES;
use crate::start::ports::PortUrls;

/// Client ports that are bound, but whose clients are not served until `start_serving` is called.
pub struct PendingClientPort {
    pub core: Arc<Core>,
    pub urls: PortUrls,
    pub files: MemberFiles,
}

impl PendingClientPort {
    /// Starts to serve client connections.
    pub fn start_serving(self) {
        // The log now shows the member's cluster, and etcd's tools restore only into an empty data directory.
        if let Err(error) = self.files.remove(Marker::ClusterExists) {
            tracing::warn!(
                %error,
                "cannot remove the file cluster-exists from the data directory; delete it before you restore a \
                 snapshot there"
            );
        }

        self.core.quota_alarm.set_serving();
        self.core.authenticator.record_serving(&self.core.reader);

        // A member that is stopping has no thread that would accept connections, so it must not report that it is
        // ready.
        if self.core.lifecycle.is_stopping() {
            return;
        }
        self.core.lifecycle.outages.end(Outage::Starting);

        info!("ready to serve client requests");
        let endpoints = self.urls.clients.iter().map(Url::to_string).collect::<Vec<_>>().join(",");
        info!(
            example = %format!("kvorumctl --endpoints {} put greeting hello", kvorum_base::shell::word(&endpoints)),
            "any etcd client can use this member"
        );

        let calls = if self.urls.client_http.is_empty() { "grpc+http" } else { "grpc" };
        let traffic = self.urls.clients.iter().map(|url| (calls, url));
        for (traffic, url) in traffic.chain(self.urls.client_http.iter().map(|url| ("http", url))) {
            let address = url.address();
            if matches!(url.scheme(), Scheme::Https | Scheme::Unixs) {
                info!(traffic, address, "serving client traffic securely");
            } else {
                info!(traffic, address, "serving client traffic insecurely; this is strongly discouraged!");
            }
        }

        self.core.lifecycle.set_ready();
    }
}

/// The settings of the connection threads. `connections_max` is the clients' share of the process's file descriptors.
pub fn worker_options(config: &Config, core: &Core, connections_max: usize) -> WorkerOptions {
    let request_bytes = usize::try_from(config.requests.max_request_bytes).unwrap_or(usize::MAX);
    let fitting_bytes = config.requests.max_request_bytes.min(core.budget.plan().request_bytes_max());
    if fitting_bytes < config.requests.max_request_bytes {
        tracing::warn!(
            request_bytes_max = fitting_bytes,
            hint = "give this member more memory, or lower --max-request-bytes",
            "--max-request-bytes does not fit into the memory limit; this member rejects larger requests"
        );
    }
    let message_bytes = fitting_bytes.saturating_add(GRPC_OVERHEAD_BYTES);
    WorkerOptions {
        connection: ConnectionConfig {
            message_bytes_max: usize::try_from(message_bytes).unwrap_or(usize::MAX),
            concurrent_streams_max: config.requests.max_concurrent_streams,
            keepalive: KeepaliveConfig::new(
                config.requests.grpc_keepalive_min_time,
                config.requests.grpc_keepalive_interval,
                config.requests.grpc_keepalive_timeout,
            ),
            limits: config.requests.connection_limits,
            access: Access::of(config),
            gateway_calls: config.requests.enable_grpc_gateway.then(|| {
                let calls = usize::try_from(config.requests.max_concurrent_streams).unwrap_or(usize::MAX);
                Arc::new(Semaphore::new(calls.min(Semaphore::MAX_PERMITS)))
            }),
            has_console: config.requests.has_console(),
            has_profiles: config.requests.enable_pprof,
        },
        watch: WatchConfig {
            progress_interval: config.requests.watch_progress_notify_interval,
            fragment_bytes: request_bytes.saturating_add(FRAGMENT_OVERHEAD_BYTES),
            limits: WatchLimits::default(),
        },
        connections_max: config
            .requests
            .connection_limits
            .client_connections
            .unwrap_or_else(|| descriptor_shares::clients_beside(core.connection_threads(), connections_max)),
    }
}

/// The number of connection threads. The default is one for each core, as far as memory and file descriptors allow.
///
/// On two cores that also ran the load generator, two threads had up to 1.6 times the throughput of one, for the same
/// CPU time per request.
pub fn worker_count(config: &Config) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    config.effective_connection_threads(descriptor_shares::default_threads(cores))
}

/// Says so if `--connection-threads` asks for more threads than the memory plan allows for.
pub fn excess_threads(config: &Config) -> Option<String> {
    let (threads, fitting) = (config.requests.connection_threads, config.store.memory_plan().threads_max());
    (threads > fitting).then(|| {
        format!(
            "--connection-threads is {threads}, but the memory limit allows for {fitting}, so the member starts only \
             {fitting}: for more threads, allow more memory"
        )
    })
}
