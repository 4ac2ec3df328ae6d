//! `--discovery-endpoints`: registers this member at a discovery service and waits for the other members, with etcd's
//! requests, log lines and errors. [`kvorum_cluster::registry`] has the rules.
//!
//! The service is another cluster, which may be slow, wrong or hostile. Each request has a timeout, and answers have a
//! limited size. Waiting for the other members has no limit: an operator may start them much later.

use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_base::repeats::RepeatLimit;
use kvorum_client::kv::SortBy;
use kvorum_client::{Client, Config as ClientConfig, Tls};
use kvorum_cluster::registry::{ENTRIES_MAX, Keys, Registered, RegistryError, read_size};
use kvorum_config::{Config, DiscoveryService};

use super::StartError;
use super::blocking::wait_for;
use crate::limits::DISCOVERY_ANSWER_BYTES_MAX;

/// The backoff before a retry doubles at most this many times, which gives 256 s.
const DOUBLINGS_MAX: u32 = 8;

/// Logs a line with the fields that etcd's lines about discovery have.
macro_rules! report {
    ($level:ident, $registration:expr, $($rest:tt)+) => {
        tracing::$level!(
            "discovery-token" = $registration.service.token.as_str(),
            "discovery-endpoints" = $registration.service.endpoints.join(","),
            $($rest)+
        )
    };
}

/// Registers the member at the discovery service, and blocks until enough members have registered.
///
/// Returns all members of the new cluster in the form of `--initial-cluster`. `own` is this member in that form.
pub fn join(config: &Config, member_id: MemberId, own: &str) -> Result<String, StartError> {
    let service = &config.discovery.service;
    let joined = wait_for(async || {
        let registration = Registration::new(service, member_id).map_err(Stop::Unusable)?;
        let joined = registration.join(own).await;
        match &joined {
            Ok(cluster) => report!(info, registration, cluster, "discovery joined cluster successfully"),
            Err(error) => {
                report!(error, registration, cluster = "", error = %error, "discovery failed to join cluster");
            }
        }
        if matches!(joined, Err(Stop::Registry(RegistryError::Full))) {
            report!(warn, registration, "failed to bootstrap; discovery token was already used");
            tracing::warn!("do not reuse discovery token; generate a new one to bootstrap a cluster");
        }
        joined
    });
    let failed = |reason: String| StartError::of(format!("failed to join discovery cluster ({reason})"));
    joined.map_err(|error| failed(error.to_string()))?.map_err(|error| failed(error.to_string()))
}

/// Why a member gives up discovery. All other failures are retried.
#[derive(Debug, thiserror::Error)]
enum Stop {
    #[error(transparent)]
    Registry(RegistryError),
    /// The client's configuration is unusable, or the service refuses user and password.
    #[error(transparent)]
    Unusable(kvorum_client::Error),
}

/// What the discovery service holds: the intended size of the cluster, and the members that have registered so far.
struct Status {
    size: usize,
    members: Registered,
    revision: i64,
}

struct Registration<'a> {
    service: &'a DiscoveryService,
    client: Client,
    keys: Keys,
    own_key: String,
    /// Limits the log lines about ignored entries, because anybody with write access to the service can cause them.
    ignored: RepeatLimit,
}

impl<'a> Registration<'a> {
    fn new(service: &'a DiscoveryService, member_id: MemberId) -> Result<Self, kvorum_client::Error> {
        let keys = Keys::new(&service.token);
        let own_key = keys.member(member_id);
        let client = Client::lazy(client_config(service)?)?;
        Ok(Self { service, client, keys, own_key, ignored: RepeatLimit::per_minute(10) })
    }

    async fn join(&self, own: &str) -> Result<String, Stop> {
        if has_password(self.service) {
            self.log_in().await?;
        }

        self.check_room().await?;
        self.register(own).await;

        let mut status = self.check_room().await?;
        while status.members.len() < status.size {
            if self.wait_for_members(&mut status).await.is_err() {
                status = self.check_room().await?;
            }
        }
        status.members.initial_cluster(status.size).map_err(Stop::Registry)
    }

    /// Logs in once, so that a wrong password is an error and not a reason to retry.
    async fn log_in(&self) -> Result<(), Stop> {
        let mut retries = 0;
        while let Err(error) = self.client.connection().log_in().await {
            if !error.is_transient() {
                return Err(Stop::Unusable(error));
            }
            self.pause(&mut retries, "log in").await;
        }
        Ok(())
    }

    /// Reads the cluster's size and the registered members, with retries. Fails if the cluster is full without this
    /// member.
    async fn check_room(&self) -> Result<Status, Stop> {
        let mut retries = 0;
        let status = loop {
            match self.read().await {
                Ok(status) => break status.map_err(Stop::Registry)?,
                Err(()) => self.pause(&mut retries, "cluster status check").await,
            }
        };
        status.members.check_room(status.size, &self.own_key).map_err(Stop::Registry)?;
        Ok(status)
    }

    /// Reads the cluster's size and the registered members once. The outer error is a failed request, which is logged
    /// and may be retried. The inner error is a missing or invalid size.
    async fn read(&self) -> Result<Result<Status, RegistryError>, ()> {
        let answer = self.client.get(self.keys.size.as_str()).await.map_err(|error| {
            let key = self.keys.size.as_str();
            report!(warn, self, clusterSizeKey = key, error = %error,
                "failed to get cluster size from discovery service");
        })?;
        let size = match read_size(answer.kvs.first().map(|pair| &pair.value[..])) {
            Ok(size) => size,
            Err(error) => return Ok(Err(error)),
        };

        // The members that registered first form the cluster, so a limit on the oldest keys loses none of them.
        let first = self.client.get(self.keys.members.as_str()).prefix().ascending_by(SortBy::CreateRevision);
        let answer = first.limit(ENTRIES_MAX as i64).await.map_err(|error| {
            let prefix = self.keys.members.as_str();
            let message = "failed to get cluster members from discovery service";
            report!(warn, self, membersKeyPrefix = prefix, error = %error, "{message}");
        })?;

        let mut members = Registered::default();
        for pair in answer.kvs.iter().take(ENTRIES_MAX) {
            self.add(&mut members, &pair.key, &pair.value, pair.create_revision);
        }
        let revision = answer.header.map_or(0, |header| header.revision);
        Ok(Ok(Status { size, members, revision }))
    }

    fn add(&self, members: &mut Registered, key: &[u8], value: &[u8], create_revision: i64) {
        let [key, value] = [key, value].map(|bytes| String::from_utf8_lossy(bytes).trim().to_owned());
        let added = members.add(&key, &value, create_revision);
        let key = key.as_str();
        let shown = value.chars().take(SHOWN_CHARACTERS_MAX).collect::<String>();
        match added {
            Ok(()) => report!(info, self, memberKey = key, memberInfo = shown, "found peer from discovery service"),
            Err(reason) => self.ignored.report(|repeated| {
                report!(warn, self, memberKey = key, memberInfo = shown, repeated, "{reason}");
            }),
        }
    }

    async fn register(&self, own: &str) {
        let mut retries = 0;
        let key = self.own_key.as_str();
        // The put may be retried even if it was executed: writing the same value twice does no harm.
        while let Err(error) = self.client.put(key, own.to_owned()).at_least_once().await {
            let message = "failed to register members itself to the discovery service";
            report!(warn, self, memberKey = key, error = %error, "{message}");
            self.pause(&mut retries, "register member itself").await;
        }
        report!(info, self, memberKey = key, memberInfo = own, "register member itself successfully");
    }

    /// Waits until enough members have registered. If the watch fails or ends, backs off and returns an error.
    async fn wait_for_members(&self, status: &mut Status) -> Result<(), ()> {
        let size = status.size;
        let found = status.members.len();
        report!(info, self, clusterSize = size, "found-peers" = found, "waiting for peers from discovery service");

        let watch = self.client.watch(self.keys.members.as_str()).prefix().from_revision(status.revision + 1);
        let failed = |error: String| {
            report!(warn, self, error, "failed to watch the discovery service");
        };
        let mut retries = 0;
        let mut watch = match watch.await {
            Ok(watch) => watch,
            Err(error) => {
                failed(error.to_string());
                self.pause(&mut retries, "watch members").await;
                return Err(());
            }
        };

        while status.members.len() < status.size {
            match watch.next().await {
                Some(Ok(answer)) => answer.events.iter().filter_map(|event| event.kv.as_ref()).for_each(|pair| {
                    self.add(&mut status.members, &pair.key, &pair.value, pair.create_revision);
                }),
                ended => {
                    failed(
                        ended.and_then(Result::err).map_or_else(|| "it ended".to_owned(), |error| error.to_string()),
                    );
                    self.pause(&mut retries, "watch members").await;
                    return Err(());
                }
            }
        }

        let found = status.members.len();
        report!(info, self, clusterSize = size, "found-peers" = found, "found all needed peers from discovery service");
        Ok(())
    }

    async fn pause(&self, retries: &mut u32, step: &str) {
        *retries = (*retries + 1).min(DOUBLINGS_MAX);
        let pause = Duration::from_secs(1 << *retries);
        report!(warn, self, reason = step, backoff = ?pause, "retry connecting to discovery service");
        tokio::time::sleep(pause).await;
    }
}

/// How much of a member's entry a log line shows.
const SHOWN_CHARACTERS_MAX: usize = 1000;

fn has_password(service: &DiscoveryService) -> bool {
    !service.user.is_empty() && !service.password.is_empty()
}

/// The configuration of the client for the discovery service. As in etcd, an `https://` endpoint always uses TLS and an
/// `http://` endpoint never does. An endpoint without a scheme uses TLS if any TLS flag of the discovery asks for it.
fn client_config(service: &DiscoveryService) -> Result<ClientConfig, kvorum_client::Error> {
    let tls = &service.tls;
    let is_tls_configured =
        tls.cert.is_some() || tls.key.is_some() || tls.cacert.is_some() || tls.server_name.is_some();
    let is_tls_for_all = is_tls_configured || !tls.insecure_transport || tls.insecure_skip_verify;
    let has_scheme = |endpoint: &str| endpoint.contains("://") || endpoint.starts_with("unix");
    let endpoints: Vec<String> =
        service
            .endpoints
            .iter()
            .map(|endpoint| endpoint.trim())
            .map(|endpoint| {
                if is_tls_for_all || has_scheme(endpoint) { endpoint.to_owned() } else { format!("http://{endpoint}") }
            })
            .collect();
    let is_secure = |endpoint: &String| endpoint.starts_with("https://") || endpoint.starts_with("unixs:");
    let needs_tls = is_tls_for_all || endpoints.iter().any(is_secure);

    let size = |configured: u64| usize::try_from(configured).ok().filter(|bytes| *bytes > 0);
    let mut config = ClientConfig::new(endpoints)
        .proxy_from_environment(true)
        .dial_timeout(service.dial_timeout)
        .request_timeout(service.dial_timeout.saturating_add(service.request_timeout))
        .keepalive(service.keepalive_time, service.keepalive_timeout)
        .max_receive_bytes(size(service.max_recv_bytes).unwrap_or(DISCOVERY_ANSWER_BYTES_MAX));
    if let Some(bytes) = size(service.max_request_bytes) {
        config = config.max_send_bytes(bytes);
    }
    if has_password(service) {
        config = config.user(&service.user, &service.password);
    } else if !service.auth_token.is_empty() {
        config = config.token(&service.auth_token);
    }

    if !needs_tls {
        return Ok(config);
    }

    let mut options = Tls::new();
    if let Some(file) = &tls.cacert {
        options = options.ca_file(file);
    }
    if tls.cert.is_some() || tls.key.is_some() {
        options = options.identity_files(tls.cert.clone().unwrap_or_default(), tls.key.clone().unwrap_or_default());
    }
    if let Some(name) = &tls.server_name {
        options = options.server_name(name);
    }
    if tls.insecure_skip_verify {
        options = options.insecure_skip_verify();
    }
    config.tls(options)
}
