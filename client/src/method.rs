//! Every method of etcd's gRPC API with its retry rule. The rules are clientv3's (`client/v3/retry.go`).

/// When a failed call is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// The call is retried after any transient failure, because executing it twice does no harm.
    Always,
    /// The call is retried only if it was certainly not executed.
    WhenNotExecuted,
}

/// One method of the API.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    pub path: &'static str,
    pub repeat: Repeat,
    /// Whether a member without a leader should refuse the call.
    pub needs_leader: bool,
}

const fn read(path: &'static str) -> Method {
    Method { path, repeat: Repeat::Always, needs_leader: true }
}

const fn write(path: &'static str) -> Method {
    Method { path, repeat: Repeat::WhenNotExecuted, needs_leader: true }
}

const fn local(path: &'static str) -> Method {
    Method { path, repeat: Repeat::Always, needs_leader: false }
}

const fn local_write(path: &'static str) -> Method {
    Method { path, repeat: Repeat::WhenNotExecuted, needs_leader: false }
}

impl Method {
    /// The same method, answered also by a member without a leader.
    pub const fn without_leader(self) -> Self {
        Self { needs_leader: false, ..self }
    }

    /// Whether a successful answer proves that the member has verified the token. For some other methods, such as
    /// `Status`, older versions of etcd ignore the token.
    pub fn verifies_token(self) -> bool {
        [RANGE, PUT, DELETE_RANGE, TXN].iter().any(|method| method.path == self.path)
    }

    /// The same method with another retry rule.
    pub const fn repeated(self, repeat: Repeat) -> Self {
        Self { repeat, ..self }
    }
}

pub const RANGE: Method = read("/etcdserverpb.KV/Range");
pub const RANGE_STREAM: Method = read("/etcdserverpb.KV/RangeStream");
pub const PUT: Method = write("/etcdserverpb.KV/Put");
pub const DELETE_RANGE: Method = write("/etcdserverpb.KV/DeleteRange");
pub const TXN: Method = write("/etcdserverpb.KV/Txn");
pub const COMPACT: Method = write("/etcdserverpb.KV/Compact");

pub const WATCH: Method = read("/etcdserverpb.Watch/Watch");

pub const LEASE_GRANT: Method = read("/etcdserverpb.Lease/LeaseGrant");
pub const LEASE_REVOKE: Method = read("/etcdserverpb.Lease/LeaseRevoke");
pub const LEASE_KEEP_ALIVE: Method = read("/etcdserverpb.Lease/LeaseKeepAlive");
pub const LEASE_TIME_TO_LIVE: Method = read("/etcdserverpb.Lease/LeaseTimeToLive");
pub const LEASE_LEASES: Method = read("/etcdserverpb.Lease/LeaseLeases");

pub const MEMBER_ADD: Method = write("/etcdserverpb.Cluster/MemberAdd");
pub const MEMBER_REMOVE: Method = write("/etcdserverpb.Cluster/MemberRemove");
pub const MEMBER_UPDATE: Method = write("/etcdserverpb.Cluster/MemberUpdate");
pub const MEMBER_LIST: Method = read("/etcdserverpb.Cluster/MemberList");
pub const MEMBER_PROMOTE: Method = write("/etcdserverpb.Cluster/MemberPromote");

pub const ALARM_GET: Method = read("/etcdserverpb.Maintenance/Alarm");
pub const ALARM_SET: Method = read("/etcdserverpb.Maintenance/Alarm");
pub const STATUS: Method = local("/etcdserverpb.Maintenance/Status");
pub const DEFRAGMENT: Method = local_write("/etcdserverpb.Maintenance/Defragment");
pub const HASH: Method = local("/etcdserverpb.Maintenance/Hash");
pub const HASH_KV: Method = local("/etcdserverpb.Maintenance/HashKV");
pub const SNAPSHOT: Method = local("/etcdserverpb.Maintenance/Snapshot");
pub const MOVE_LEADER: Method = local("/etcdserverpb.Maintenance/MoveLeader");
pub const DOWNGRADE: Method = write("/etcdserverpb.Maintenance/Downgrade");

pub const ACTIVITY: Method = local("/kvorumpb.Diagnostics/Activity");
pub const SLOW_REQUESTS: Method = local("/kvorumpb.Diagnostics/SlowRequests");
pub const DIAGNOSE: Method = local("/kvorumpb.Diagnostics/Diagnose");
pub const EXAMINE: Method = local("/kvorumpb.Diagnostics/Examine");
pub const REPORT: Method = local("/kvorumpb.Diagnostics/Report");

/// gRPC's own health check, with which the client probes a member.
pub const HEALTH_CHECK: Method = read("/grpc.health.v1.Health/Check");

pub const AUTH_ENABLE: Method = write("/etcdserverpb.Auth/AuthEnable");
pub const AUTH_DISABLE: Method = write("/etcdserverpb.Auth/AuthDisable");
pub const AUTH_STATUS: Method = read("/etcdserverpb.Auth/AuthStatus");
pub const AUTHENTICATE: Method = read("/etcdserverpb.Auth/Authenticate");
pub const USER_ADD: Method = write("/etcdserverpb.Auth/UserAdd");
pub const USER_GET: Method = read("/etcdserverpb.Auth/UserGet");
pub const USER_LIST: Method = read("/etcdserverpb.Auth/UserList");
pub const USER_DELETE: Method = write("/etcdserverpb.Auth/UserDelete");
pub const USER_CHANGE_PASSWORD: Method = write("/etcdserverpb.Auth/UserChangePassword");
pub const USER_GRANT_ROLE: Method = write("/etcdserverpb.Auth/UserGrantRole");
pub const USER_REVOKE_ROLE: Method = write("/etcdserverpb.Auth/UserRevokeRole");
pub const ROLE_ADD: Method = write("/etcdserverpb.Auth/RoleAdd");
pub const ROLE_GET: Method = read("/etcdserverpb.Auth/RoleGet");
pub const ROLE_LIST: Method = read("/etcdserverpb.Auth/RoleList");
pub const ROLE_DELETE: Method = write("/etcdserverpb.Auth/RoleDelete");
pub const ROLE_GRANT_PERMISSION: Method = write("/etcdserverpb.Auth/RoleGrantPermission");
pub const ROLE_REVOKE_PERMISSION: Method = write("/etcdserverpb.Auth/RoleRevokePermission");

/// The methods that [`of_path`] knows, each path once.
const ALL: &[Method] = &[
    RANGE,
    RANGE_STREAM,
    PUT,
    DELETE_RANGE,
    TXN,
    COMPACT,
    WATCH,
    LEASE_GRANT,
    LEASE_REVOKE,
    LEASE_KEEP_ALIVE,
    LEASE_TIME_TO_LIVE,
    LEASE_LEASES,
    MEMBER_ADD,
    MEMBER_REMOVE,
    MEMBER_UPDATE,
    MEMBER_LIST,
    MEMBER_PROMOTE,
    ALARM_GET,
    STATUS,
    ACTIVITY,
    SLOW_REQUESTS,
    DIAGNOSE,
    EXAMINE,
    REPORT,
    DEFRAGMENT,
    HASH,
    HASH_KV,
    SNAPSHOT,
    MOVE_LEADER,
    DOWNGRADE,
    AUTH_ENABLE,
    AUTH_DISABLE,
    AUTH_STATUS,
    AUTHENTICATE,
    USER_ADD,
    USER_GET,
    USER_LIST,
    USER_DELETE,
    USER_CHANGE_PASSWORD,
    USER_GRANT_ROLE,
    USER_REVOKE_ROLE,
    ROLE_ADD,
    ROLE_GET,
    ROLE_LIST,
    ROLE_DELETE,
    ROLE_GRANT_PERMISSION,
    ROLE_REVOKE_PERMISSION,
];

/// The method with this path, for a proxy. An unknown path, such as those of the lock and election services, counts as
/// a write.
pub fn of_path(path: &'static str) -> Method {
    let method = ALL.iter().copied().find(|method| method.path == path).unwrap_or(write(path));
    // Only the proxy's client may repeat these calls. If the proxy repeated one, its client would mistake the refusal
    // of the second attempt, such as "lease already exists", for proof that nothing was executed.
    let changes_state = [LEASE_GRANT.path, LEASE_REVOKE.path, ALARM_SET.path, MOVE_LEADER.path].contains(&path);
    if changes_state { method.repeated(Repeat::WhenNotExecuted) } else { method }
}
