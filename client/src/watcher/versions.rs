//! Looks up a member's version, to learn whether it is free of certain watch bugs of older etcd.

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvorum_api::etcdserverpb::{StatusRequest, StatusResponse};

use crate::connection::Connection;
use crate::error::Result;
use crate::method;
use crate::response::Header as _;

/// Whether this member answers a progress request only after all earlier events.
pub(crate) async fn orders_progress(connection: &Connection, member_id: u64) -> bool {
    has_version(connection, member_id, version_orders_progress).await
}

/// Whether this member sends a deletion at exactly the compacted revision.
pub async fn keeps_compacted_deletions(connection: &Connection, member_id: u64) -> bool {
    has_version(connection, member_id, version_keeps_compacted_deletions).await
}

/// Whether `is_corrected` accepts the version of this member. If no endpoint answers as that member, as behind a proxy,
/// at least one endpoint must answer, and all that answer must have an accepted version.
async fn has_version(connection: &Connection, member_id: u64, is_corrected: fn(&str) -> bool) -> bool {
    let token = connection.login().valid_token().unwrap_or_default();
    let status = async |endpoint: String| -> Result<StatusResponse> {
        connection.call_once_at(&endpoint, method::STATUS, &StatusRequest {}, &token).await
    };

    let mut answers: FuturesUnordered<_> = connection.endpoints().into_iter().map(status).collect();
    let mut others = None;
    while let Some(answer) = answers.next().await {
        let is_accepted = match answer {
            Ok(status) if status.header().member_id == member_id => return is_corrected(&status.version),
            Ok(status) => is_corrected(&status.version),
            // No login is needed: the versions with these bugs tell their version to every caller.
            Err(error) if error.is_refused_caller() => true,
            Err(_) => continue,
        };
        others = Some(others.unwrap_or(true) && is_accepted);
    }
    others == Some(true)
}

fn version_orders_progress(version: &str) -> bool {
    has_correction(version, [3, 4, 31], [3, 5, 13])
}

fn version_keeps_compacted_deletions(version: &str) -> bool {
    has_correction(version, [3, 4, 34], [3, 5, 16])
}

/// Whether `version` has a correction that came with these releases of etcd 3.4 and 3.5.
fn has_correction(version: &str, in_3_4: [u64; 3], in_3_5: [u64; 3]) -> bool {
    let numbers = numbers(version);
    numbers.as_slice() >= if numbers.starts_with(&[3, 4]) { &in_3_4 } else { &in_3_5 }
}

fn numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-']).map_while(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::{version_keeps_compacted_deletions, version_orders_progress};

    #[test]
    fn deletions_are_trusted_from_the_corrected_versions_on() {
        assert!(["3.4.34", "3.5.16", "3.6.0"].into_iter().all(version_keeps_compacted_deletions));
        assert!(!["3.4.33", "3.5.15", ""].into_iter().any(version_keeps_compacted_deletions));
    }

    #[test]
    fn progress_is_trusted_from_the_corrected_versions_on() {
        assert!(["3.4.31", "3.5.13", "3.6.0-rc.1", "3.10.0", "4.0.0"].into_iter().all(version_orders_progress));
        assert!(!["3.3.40", "3.4.30", "3.5.12", "3.5", ""].into_iter().any(version_orders_progress));
    }
}
