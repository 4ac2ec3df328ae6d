//! The headers that identify the sender of a request between members. This module adds them to outgoing requests, and
//! checks them in incoming requests. The headers and the checks of version and cluster id are compatible with etcd's.

use std::path::PathBuf;

use http::{HeaderMap, HeaderName, HeaderValue};

use kvorum_store::Version;
use kvorum_store::version::CLUSTER_VERSION_MAX;

use super::PeerConfig;
use kvorum_api::{ETCD_VERSION, MemberId};
use kvorum_api::{Fork, HistoryName, LogIndex, Position, Term};
use kvorum_base::ids::to_hex;
use kvorum_base::repeats::RepeatLimits;
use kvorum_base::urls::join;
use kvorum_cluster::versions::CLUSTER_VERSION_MIN;

pub const SERVER_FROM: HeaderName = HeaderName::from_static("x-server-from");
pub const SERVER_VERSION: HeaderName = HeaderName::from_static("x-server-version");
pub const MIN_CLUSTER_VERSION: HeaderName = HeaderName::from_static("x-min-cluster-version");
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
pub const RAFT_TO: HeaderName = HeaderName::from_static("x-raft-to");
pub const PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");

/// Announces Kvorum's extensions of the protocol; see [`Dialect`]. Sent with the value 1 in every raft request and in
/// the response that opens a stream.
pub const EXTENSIONS: HeaderName = HeaderName::from_static("x-kvorum-extensions");

/// A header of the response that opens a stream: the responding member's [`PeerConfig::write_bytes_max`].
pub const WRITE_BYTES: HeaderName = HeaderName::from_static("x-kvorum-write-bytes");

/// A header of the responses that open a stream or answer a probe: the size of index that the responding member can
/// hold. Probes carry it because a member's memory can change while its streams stay open. Its presence also
/// tells the [release](crate::PeerRelease).
pub const INDEX_BYTES: HeaderName = HeaderName::from_static("x-kvorum-index-bytes");

/// A header of the response to `/members`: the name of the responding member's history, an id that changes with a
/// restore or a forced new cluster.
pub const HISTORY: HeaderName = HeaderName::from_static("x-kvorum-history");
/// A header of the response to `/members`: the random nonce that the cluster's first leader chose for its term.
pub const FIRST_ELECTION: HeaderName = HeaderName::from_static("x-kvorum-first-election");
/// A header of the response to `/members`: the ids of the members that are known to have acknowledged log entries.
pub const LOG_HOLDERS: HeaderName = HeaderName::from_static("x-kvorum-log-holders");

/// A header of the response to `/members`, and of the notice that the caller was removed: the responding member's
/// [`Fork`], as hexadecimal numbers that are separated by commas.
const FORK: HeaderName = HeaderName::from_static("x-kvorum-fork");

/// Says that the responding member is starting with an empty disk. That member sends it, with the value 1, in its
/// responses on the peer port.
pub const EMPTY_DISK: HeaderName = HeaderName::from_static("x-kvorum-empty-disk");

/// The ALPN protocol with which a member says the same as with [`EMPTY_DISK`] to a peer whose request cannot succeed,
/// because one of the two rejects the other's certificate.
pub const EMPTY_DISK_PROTOCOL: &[u8] = b"kvorum-empty-disk";

/// Says that the responding member has no member list to give, but knows that its cluster exists.
pub const CLUSTER_EXISTS: HeaderName = HeaderName::from_static("x-kvorum-cluster-exists");

/// [`CLUSTER_VERSION_MIN`] as a header value.
const MIN_CLUSTER: &str = "3.0.0";

pub const INCOMPATIBLE_VERSION: &str = "incompatible version";
pub const CLUSTER_ID_MISMATCH: &str = "cluster ID mismatch";
pub const OTHER_RECIPIENT: &str = "to field mismatch";

/// The version that is assumed for a member that sends no version header, as etcd before 2.1 does.
const VERSION_DEFAULT: &str = "2.0.0";

/// A caller's peer URLs are truncated to this many characters for log messages.
const URLS_CHARACTERS_MAX: usize = 200;

/// The first version of etcd that supports both streams.
const STREAMS_SINCE: Version = Version::of(2, 1);

/// Whether a peer supports Kvorum's extensions of etcd's peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// The peer speaks only etcd's protocol.
    Etcd,
    /// The peer's messages have the field `history`, which helps to detect lost data and data from before a restore.
    /// The peer accepts snapshots as compressed records. If its store is large, it expects hashes for only some
    /// compactions.
    Kvorum,
}

impl Dialect {
    pub fn of(headers: &HeaderMap) -> Self {
        if headers.contains_key(EXTENSIONS) { Self::Kvorum } else { Self::Etcd }
    }
}

/// Adds the headers without which a member refuses a raft request.
pub fn add_sender(headers: &mut HeaderMap, cluster_id: u64, member_id: MemberId) {
    headers.insert(SERVER_FROM, hex_value(member_id));
    headers.insert(SERVER_VERSION, HeaderValue::from_static(ETCD_VERSION));
    headers.insert(MIN_CLUSTER_VERSION, HeaderValue::from_static(MIN_CLUSTER));
    headers.insert(CLUSTER_ID, hex_value(cluster_id));
    headers.insert(EXTENSIONS, 1.into());
}

pub struct Identity {
    member_id: MemberId,
    cluster_id: u64,
    urls: Option<HeaderValue>,
    cluster_hex: String,
    member_hex: String,
    data_dir: PathBuf,
    refusals: RepeatLimits,
}

impl Identity {
    pub fn of(config: &PeerConfig) -> Identity {
        let member_hex = to_hex(config.member_id);
        let cluster_hex = to_hex(config.cluster_id);
        Identity {
            member_id: config.member_id,
            cluster_id: config.cluster_id,
            // A URL that is not a valid header value could not be dialed either.
            urls: HeaderValue::from_bytes(join(&config.urls).as_bytes()).ok().filter(|urls| !urls.is_empty()),
            cluster_hex,
            member_hex,
            data_dir: config.data_dir.clone(),
            refusals: RepeatLimits::per_minute(1),
        }
    }

    pub fn cluster_id(&self) -> HeaderValue {
        hex_value(self.cluster_id)
    }

    /// Adds the headers that every raft request carries.
    pub fn add_identity(&self, headers: &mut HeaderMap) {
        add_sender(headers, self.cluster_id, self.member_id);
        if let Some(urls) = &self.urls {
            headers.insert(PEER_URLS, urls.clone());
        }
    }

    /// Words the error for a request between members of different clusters, with the likeliest cause: a wrong data
    /// directory.
    pub fn describe_mismatch(&self, member: &str, cluster_id: &str) -> String {
        let directory = self.data_dir.display();
        format!(
            "data directory {directory} belongs to cluster {}, but member {member} is of cluster {cluster_id}: wrong \
             --data-dir? In a new cluster, all members need the same --initial-cluster and --initial-cluster-token",
            self.cluster_hex
        )
    }

    /// Checks that a request comes from a member of this cluster with a compatible version. The error is etcd's text
    /// for a response with status 412.
    pub fn check(&self, headers: &HeaderMap) -> Result<(), &'static str> {
        let name = text(headers, &SERVER_FROM).unwrap_or_default();
        let server = version_or_default(headers, &SERVER_VERSION);
        let min_cluster = version_or_default(headers, &MIN_CLUSTER_VERSION);

        let warn = |message: &str, reason: &str, cluster: &str| {
            // Rate-limit the warning, because a refused member retries every 100 ms.
            self.refusals.report(&format!("{name} {message}"), |repeated| {
                tracing::warn!(
                    for_why = false,
                    local_member_id = self.member_hex.as_str(),
                    local_member_cluster_id = self.cluster_hex.as_str(),
                    local_member_server_version = ETCD_VERSION,
                    local_member_server_minimum_cluster_version = MIN_CLUSTER,
                    remote_peer_server_name = name,
                    remote_peer_server_version = server,
                    remote_peer_server_minimum_cluster_version = min_cluster,
                    remote_peer_cluster_id = cluster,
                    error = reason,
                    repeated,
                    "{message}"
                );
            });
        };

        let reason = match (major_minor(server), major_minor(min_cluster)) {
            (Some(remote), _) if remote < CLUSTER_VERSION_MIN => Some("remote version is too low"),
            (_, Some(needed)) if needed > CLUSTER_VERSION_MAX => Some("local version is too low"),
            (Some(_), Some(_)) => None,
            _ => Some("not a version"),
        };
        let cluster = text(headers, &CLUSTER_ID).unwrap_or_default();
        if let Some(reason) = reason {
            let error = format!("{reason}: remote[{name}]={server}, local={ETCD_VERSION}");
            warn("failed version compatibility check", &error, cluster);
            return Err(INCOMPATIBLE_VERSION);
        }

        if cluster != self.cluster_hex {
            let error = self.describe_mismatch(&format!("{name} ({})", caller_urls(headers)), cluster);
            warn("request cluster ID mismatch", &error, cluster);
            return Err(CLUSTER_ID_MISMATCH);
        }
        Ok(())
    }
}

/// Formats a member or cluster id as a hexadecimal header value.
pub fn hex_value(id: impl std::fmt::LowerHex) -> HeaderValue {
    HeaderValue::try_from(to_hex(id)).expect("hexadecimal digits are a header value")
}

/// The ids in hexadecimal, separated by commas.
pub fn hex_list<'a>(ids: impl IntoIterator<Item = &'a MemberId>) -> HeaderValue {
    let ids: Vec<String> = ids.into_iter().map(to_hex).collect();
    HeaderValue::try_from(ids.join(",")).expect("hexadecimal digits and commas are a header value")
}

/// Parses a hexadecimal id. Like Go's parser, refuses a leading sign.
pub fn parse_id(text: &str) -> Option<u64> {
    // Check the digits first, because `from_str_radix` would also accept a sign.
    let plain = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    plain.then(|| u64::from_str_radix(text, 16).ok()).flatten()
}

pub fn add_fork(headers: &mut HeaderMap, fork: Option<Fork>) {
    let Some(Fork { history, parent, shared, shared_with_all: first }) = fork else { return };
    let parent = parent.map_or_else(String::new, |name| to_hex(name.0));
    let numbers = [history.0, shared.index.0, shared.term.0, first.index.0, first.term.0].map(to_hex).join(",");
    let value = HeaderValue::try_from(format!("{numbers},{parent}"));
    headers.insert(FORK, value.expect("hexadecimal digits and commas are a header value"));
}

/// Reads what [`add_fork`] writes.
pub fn fork(headers: &HeaderMap) -> Option<Fork> {
    let mut numbers = text(headers, &FORK)?.split(',').map(parse_id);
    let history = HistoryName(numbers.next()??);
    let mut position = || Some(Position { index: LogIndex(numbers.next()??), term: Term(numbers.next()??) });
    let (shared, shared_with_all) = (position()?, position()?);
    Some(Fork { history, parent: numbers.next()?.map(HistoryName), shared, shared_with_all })
}

/// Whether the member that sent these response headers supports streams.
pub fn offers_streams(headers: &HeaderMap) -> bool {
    major_minor(version_or_default(headers, &SERVER_VERSION)).is_some_and(|version| version >= STREAMS_SINCE)
}

/// The peer URLs that the sender of a request claims, truncated for log messages.
pub fn caller_urls(headers: &HeaderMap) -> String {
    text(headers, &PEER_URLS).unwrap_or_default().chars().take(URLS_CHARACTERS_MAX).collect()
}

pub fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn version_or_default<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    text(headers, name).filter(|version| !version.is_empty()).unwrap_or(VERSION_DEFAULT)
}

/// Parses a version and keeps its major and minor number, the only parts that compatibility checks compare.
fn major_minor(version: &str) -> Option<Version> {
    version.parse::<Version>().ok().map(|version| version.cluster())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_are_hexadecimal_without_a_sign() {
        assert_eq!(parse_id("8e9e05c52164694d"), Some(0x8e9e_05c5_2164_694d));
        assert_eq!(parse_id("00FF"), Some(255));
        for wrong in ["", "+1", "-1", "0x1", "g", "8e9e05c52164694d0"] {
            assert_eq!(parse_id(wrong), None, "{wrong}");
        }
    }
}
