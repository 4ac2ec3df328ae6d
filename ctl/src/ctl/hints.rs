//! Hints: what an operator can do about an error from the cluster. They are printed to standard error after etcdctl's
//! error text, which scripts may match.

use kvorum_base::golang::printable;
use kvorum_base::shell;
use kvorum_client::EtcdError;
use kvorum_net::certificate::CertificateFields;

/// For a request that a member accepted but did not answer in time.
pub const NO_ANSWER: &str = "the member took the request and did not answer in time: a majority of the members may be \
    down or unreachable. `endpoint status` with all --endpoints shows which ones answer";

/// For a login that fails with none of etcd's known errors.
pub const NO_PASSWORD: &str = "a user without a password logs in with its client certificate: leave out --user";

/// None if etcd's text already says what to do.
pub fn hint(error: EtcdError) -> Option<&'static str> {
    Some(match error {
        EtcdError::NoSpace => {
            "`endpoint status` names the prefixes that use most. To make room: `del`, then `compaction`; the alarm \
             then ends by itself. etcd also needs `defrag` and `alarm disarm`"
        }
        EtcdError::UserEmpty => "authentication is on: log in with --user name[:password]",
        EtcdError::PermissionDenied => {
            "no role of this user allows it: root sees them with `user get NAME --detail`, and adds to them with \
             `role grant-permission`. Backups, users and members need the role root"
        }
        EtcdError::RootUserNotExist => "add it first: `user add root`",
        EtcdError::AuthFailed => {
            "check the name and password in --user, --password and their variables; root sets a new password with \
             `user passwd NAME`"
        }
        EtcdError::InvalidAuthToken => "the token has expired or is for another cluster: log in again, with --user",
        EtcdError::UserNotFound => "`user list` shows the users, and `user add` adds one",
        EtcdError::RoleNotFound => "`role list` shows the roles, and `role add` adds one",
        EtcdError::UserAlreadyExist => {
            "choose another name, or change this user with `user passwd` and `user grant-role`"
        }
        EtcdError::RoleAlreadyExist => "choose another name, or change this role with `role grant-permission`",
        EtcdError::RoleNotGranted => "`user get NAME` shows its roles",
        EtcdError::PermissionNotGranted => "`role get NAME` shows its permissions; give the same key and range",
        EtcdError::InvalidAuthMgmt => {
            "the user root and its role must stay until `auth disable`, and a permission's range must end after its key"
        }
        EtcdError::NoLeader
        | EtcdError::Timeout
        | EtcdError::TimeoutDueToLeaderFail
        | EtcdError::TimeoutDueToConnectionLost => {
            "there is no leader without a majority of the members: `endpoint status` with all --endpoints shows which \
             ones answer; the others' logs say why they do not"
        }
        EtcdError::Unhealthy => {
            "a member can be added only while all are connected, and removed only if a connected majority remains: see \
             `endpoint health --cluster`, and try again in a few seconds. For a member that is gone for good, use \
             `member replace`"
        }
        EtcdError::MemberNotEnoughStarted => {
            "a majority of the members would not be running: start those that `member list` shows as unstarted, or \
             remove them"
        }
        EtcdError::MemberNotFound => "`member list` shows the names and ids",
        EtcdError::LearnerNotReady => {
            "it is still copying data: wait until its raft index in `endpoint status --cluster` is near the leader's"
        }
        EtcdError::TooManyLearners => {
            "`member list` shows the learners: promote or remove one. The members' flag --max-learners sets the limit"
        }
        EtcdError::InvalidDowngradeTargetVersion => {
            "the target must be one minor version below the cluster version, which is 3.6 as long as a member runs \
             etcd 3.6. Such a cluster needs no downgrade: to take a member back from Kvorum to etcd 3.6, stop it, run \
             `kvorumutl export`, and start etcd on the exported directory"
        }
        EtcdError::RequestTooLarge => "the member's flag --max-request-bytes sets the limit",
        _ => return None,
    })
}

/// Replaces the `general` hint if the client has no other login than the certificate in this file.
pub fn hint_for_certificate(error: EtcdError, general: &str, path: &str) -> Option<String> {
    if !matches!(error, EtcdError::PermissionDenied | EtcdError::UserEmpty | EtcdError::UserNotFound) {
        return None;
    }
    let chain = kvorum_net::identity::chain(&std::fs::read(path).ok()?).ok()?;
    let name = CertificateFields::parse(chain.first()?).ok()?.common_name;
    Some(match error {
        _ if name.is_empty() => format!(
            "the client certificate {path} has no common name, so it logs nobody in: add --user, or use a user's \
             certificate, as `kvorumutl certs create --users NAME` makes it"
        ),
        EtcdError::UserEmpty => format!("{general}. A certificate logs in only at members with --client-cert-auth"),
        _ => format!(
            "the client certificate logs in as {name:?}. If that user is missing, root adds it with `user add {} \
             --no-password`; otherwise {general}",
            printable(&shell::word(&name))
        ),
    })
}
