//! Checks a [`Config`], however it was made. Reads no files.

use std::time::Duration;

use kvorum_base::golang::quote;
use kvorum_base::urls::{self, Scheme, Url};

use super::memory::GIVEN_LIMIT_BYTES_MIN;
use super::types::Config;
use super::{ConfigError, Mistake, error, flags};

/// The longest election timeout that etcd accepts.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(50_000);

impl Config {
    /// Makes the checks that etcd makes before it starts, in its order and with its messages. Reads no files.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let listeners = [
            (flags::LISTEN_PEER_URLS.name, &self.listen.listen_peer_urls),
            (flags::LISTEN_CLIENT_URLS.name, &self.listen.listen_client_urls),
        ];
        for (flag, listen_urls) in listeners {
            if listen_urls.is_empty() {
                return error(format!("--{flag} must not be empty"));
            }
            check_listen_urls(flag, listen_urls)?;
        }
        check_listen_urls(flags::LISTEN_CLIENT_HTTP_URLS.name, &self.listen.listen_client_http_urls)?;
        check_listen_urls(flags::LISTEN_METRICS_URLS.name, &self.listen.listen_metrics_urls)?;
        let is_for_calls = |url: &&Url| {
            url.port() != Some(0) && self.listen.listen_client_urls.iter().any(|other| other.address() == url.address())
        };
        if let Some(url) = self.listen.listen_client_http_urls.iter().find(is_for_calls) {
            return error(format!(
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
            ));
        }

        if let Some(url) = self.listen.initial_advertise_peer_urls.iter().find(|url| hostless(url)) {
            let all = quote(urls::join(&self.listen.initial_advertise_peer_urls));
            return error(format!(
                r#"--initial-advertise-peer-urls {all} must be "host:port" (unexpected empty host ({url}))"#
            ));
        }
        if let Some(url) = self.listen.advertise_client_urls.iter().find(|url| hostless(url)) {
            let all = quote(urls::join(&self.listen.advertise_client_urls));
            return error(format!(
                "--advertise-client-urls {all} must be in the format \"host:port\", \"unix:/path/to/socket\" or \
                 \"unixs:/path/to/socket\" (unexpected empty host ({url}))"
            ));
        }

        self.discovery.validate(&self.cluster.initial_cluster)?;

        let heartbeat = self.cluster.heartbeat_interval.as_millis();
        let election = self.cluster.election_timeout.as_millis();
        if heartbeat == 0 {
            return error("--heartbeat-interval must be >0 (set to 0ms)");
        }
        if election == 0 {
            return error("--election-timeout must be >0 (set to 0ms)");
        }
        if 5 * heartbeat > election {
            return error(format!(
                "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
            ));
        }
        if self.cluster.election_timeout > ELECTION_TIMEOUT_MAX {
            return error(format!(
                "--election-timeout[{election}ms] is too long, and should be set less than {}ms",
                ELECTION_TIMEOUT_MAX.as_millis()
            ));
        }

        if self.listen.advertise_client_urls.is_empty() {
            let message = "--advertise-client-urls is required when --listen-client-urls is set explicitly".to_owned();
            return Err(ConfigError { message, mistake: Some(Mistake::ClientUrlNotAdvertised) });
        }
        if let Some(bytes) = self.store.memory_limit_bytes.filter(|bytes| *bytes < GIVEN_LIMIT_BYTES_MIN) {
            return error(format!(
                "--memory-limit-bytes {bytes} is too low: give bytes, such as 268435456 for 256 MiB"
            ));
        }
        if let Some(traces) = &self.traces {
            traces.check_sampling_rate().map_err(|reason| {
                ConfigError::new(format!("distributed tracing configurition is not valid: ({reason})"))
            })?;
        }
        if self.feature_gates.lease_checkpoint_persist && !self.feature_gates.lease_checkpoint {
            return error(
                "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
            );
        }
        self.validate_tls()
    }
}

fn hostless(url: &Url) -> bool {
    matches!(url.scheme(), Scheme::Http | Scheme::Https) && url.host().is_empty()
}

fn check_listen_urls(flag: &str, listen_urls: &[Url]) -> Result<(), ConfigError> {
    for url in listen_urls {
        if let Some(path) = url.socket_path() {
            if path.is_empty() {
                return error(format!(
                    "--{flag} {url}: the path of the socket is missing, as in unix:///run/kvorum.sock"
                ));
            }
            continue;
        }
        if !url.is_bindable() {
            let message = format!("expected IP in URL for binding ({url})");
            return Err(ConfigError { message, mistake: Some(Mistake::ForeignListenHost) });
        }
        if url.port().is_none() && !url.port_text().is_empty() {
            return error(format!("listen tcp: address {}: invalid port", url.port_text()));
        }
    }
    Ok(())
}
