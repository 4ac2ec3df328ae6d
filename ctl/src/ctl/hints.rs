//! Hints: what an operator can do about an error from the cluster. They are printed to standard error after etcdctl's error
//! text, which scripts may match.

use kvorum_client::EtcdError;

/// For a request that a member accepted but did not answer in time.
pub const NO_ANSWER: &str = "the member took the request and did not answer in time: a majority of the members may be down or \
                             unreachable. `endpoint status` with all --endpoints shows which ones answer";

/// None if etcd's text already says what to do.
pub fn hint(error: EtcdError) -> Option<&'static str> {
    Some(match error {
        EtcdError::NoSpace => {
            "`endpoint status` names the prefixes that use most. To make room: `del`, then `compaction`; the alarm then ends by \
             itself. etcd also needs `defrag` and `alarm disarm`"
        }
        EtcdError::UserEmpty => "authentication is on: log in with --user name[:password]",
        EtcdError::PermissionDenied => {
            "no role of this user allows it: root sees them with `user get NAME --detail`, and adds to them with \
             `role grant-permission`"
        }
        EtcdError::RootUserNotExist => "add it first: `user add root`",
        EtcdError::NoLeader
        | EtcdError::Timeout
        | EtcdError::TimeoutDueToLeaderFail
        | EtcdError::TimeoutDueToConnectionLost => {
            "there is no leader without a majority of the members: `endpoint status` with all --endpoints shows which ones \
             answer; the others' logs say why they do not"
        }
        EtcdError::Unhealthy => {
            "a member can be added only while all are connected, and removed only if a connected majority remains: see `endpoint \
             health --cluster`, and try again in a few seconds. For a member that is gone for good, use `member replace`"
        }
        EtcdError::MemberNotEnoughStarted => {
            "a majority of the members would not be running: start those that `member list` shows as unstarted, or remove them"
        }
        EtcdError::MemberNotFound => "`member list` shows the names and ids",
        EtcdError::LearnerNotReady => {
            "it is still copying data: wait until its raft index in `endpoint status --cluster` is near the leader's"
        }
        EtcdError::RequestTooLarge => "the member's flag --max-request-bytes sets the limit",
        _ => return None,
    })
}
