//! Reads the size of an etcd member's database from its metrics. Its peer port does not tell that size, and the
//! metrics on its client port need no password.

use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_base::urls::Url;

use crate::Dialer;
use crate::questions::{PeerRequest, send_request};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdSpace {
    /// `None` if the member has no quota.
    pub quota_bytes: Option<u64>,
    /// The size of all pages, which counts towards the quota.
    pub file_bytes: u64,
    /// The size of the pages that are not free.
    pub in_use_bytes: u64,
    pub revision: i64,
    /// How many compactions the member has finished since its start.
    pub finished_compactions: u64,
}

/// `None` if the member with this id does not show its metrics at `client_url`.
pub async fn ask(dialer: &Dialer, client_url: &Url, member_id: MemberId, deadline: Duration) -> Option<EtcdSpace> {
    parse(&send_request(dialer, client_url, PeerRequest::get("/metrics"), deadline).await.ok()?.text(), member_id)
}

fn parse(metrics: &str, member_id: MemberId) -> Option<EtcdSpace> {
    let value = |name: &str| -> Option<f64> {
        metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    };

    // A client URL such as `http://localhost:2379` may lead to another member.
    value(&format!("etcd_server_id{{server_id=\"{:x}\"}}", member_id.0))?;
    Some(EtcdSpace {
        quota_bytes: Some(value("etcd_server_quota_backend_bytes")? as u64).filter(|bytes| *bytes > 0),
        file_bytes: value("etcd_mvcc_db_total_size_in_bytes")? as u64,
        in_use_bytes: value("etcd_mvcc_db_total_size_in_use_in_bytes")? as u64,
        revision: value("etcd_debugging_mvcc_current_revision")? as i64,
        finished_compactions: value("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count")? as u64,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_metrics_of_the_wanted_member_count() {
        let metrics = "etcd_debugging_mvcc_current_revision 7\n\
            etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count 2\n\
            etcd_mvcc_db_total_size_in_bytes 2.048e+06\n\
            etcd_mvcc_db_total_size_in_use_in_bytes 1.6384e+06\n\
            etcd_server_id{server_id=\"a1\"} 1\n\
            etcd_server_quota_backend_bytes -1\n";
        let (file_bytes, in_use_bytes) = (2_048_000, 1_638_400);
        let expected = EtcdSpace { quota_bytes: None, file_bytes, in_use_bytes, revision: 7, finished_compactions: 2 };
        assert_eq!(parse(metrics, MemberId(0xa1)), Some(expected));
        assert_eq!(parse(metrics, MemberId(0xa2)), None);
    }
}
