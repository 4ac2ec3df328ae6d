//! How the gRPC proxy serves each method. There is no default, so a new method does not compile until it has a route:
//! a method with keys that was simply forwarded would escape `--namespace`.

use kvorum_api::GrpcMethod;

/// How the proxy serves the calls of one method.
#[derive(Clone, Copy)]
pub enum Route {
    Unary(Unary),
    /// Watchers of the same keys share one watch at the cluster.
    Watch,
    /// The proxy renews its clients' leases at the cluster.
    KeepAlive,
    /// The request is passed on to the cluster and all responses are passed back, undecoded.
    ForwardedStream,
    /// The call is refused with UNIMPLEMENTED and this text.
    Refused(&'static str),
}

/// How the proxy answers a unary call.
#[derive(Clone, Copy)]
pub enum Unary {
    Kv(KvMethod),
    /// See [`crate::diagnostics`].
    Diagnostics,
    /// Answered with the list of proxies if this proxy keeps such a list, and otherwise forwarded.
    MemberList,
    /// Forwarded; the namespace is removed from the keys in the response.
    LeaseTimeToLive,
    /// The request is passed on to the cluster and the response is passed back, undecoded.
    Forwarded,
}

/// The unary methods of the KV service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KvMethod {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
}

impl Route {
    /// Returns `None` for the methods of services that a member has and the proxy lacks.
    pub fn of(method: GrpcMethod) -> Option<Route> {
        use GrpcMethod as M;
        let unary = Route::Unary;
        let forwarded = unary(Unary::Forwarded);
        Some(match method {
            M::Range => unary(Unary::Kv(KvMethod::Range)),
            M::Put => unary(Unary::Kv(KvMethod::Put)),
            M::DeleteRange => unary(Unary::Kv(KvMethod::DeleteRange)),
            M::Txn => unary(Unary::Kv(KvMethod::Txn)),
            M::Compact => unary(Unary::Kv(KvMethod::Compact)),
            M::RangeStream => Route::Refused("RangeStream is not supported by the gRPC proxy"),
            M::Watch => Route::Watch,
            M::LeaseKeepAlive => Route::KeepAlive,
            M::LeaseTimeToLive => unary(Unary::LeaseTimeToLive),
            M::MemberList => unary(Unary::MemberList),
            M::Activity | M::SlowRequests | M::Diagnose | M::Examine | M::Report => unary(Unary::Diagnostics),
            M::Snapshot | M::Observe => Route::ForwardedStream,

            M::Authenticate | M::AuthStatus | M::AuthEnable | M::AuthDisable => forwarded,
            M::UserAdd | M::UserChangePassword | M::UserDelete | M::UserGet | M::UserList => forwarded,
            M::UserGrantRole | M::UserRevokeRole | M::RoleGrantPermission | M::RoleRevokePermission => forwarded,
            M::RoleAdd | M::RoleDelete | M::RoleGet | M::RoleList => forwarded,
            M::MemberAdd | M::MemberPromote | M::MemberRemove | M::MemberUpdate => forwarded,
            M::LeaseGrant | M::LeaseLeases | M::LeaseRevoke => forwarded,
            M::Alarm | M::Defragment | M::Downgrade | M::Hash | M::HashKv | M::MoveLeader | M::Status => forwarded,
            M::Campaign | M::Leader | M::Proclaim | M::Resign | M::Lock | M::Unlock => forwarded,

            M::HealthCheck | M::HealthList | M::HealthWatch => return None,
            M::ListFolder | M::ListRevisions | M::FirstLeases | M::FirstLeaseKeys | M::LogOut => return None,
        })
    }
}
