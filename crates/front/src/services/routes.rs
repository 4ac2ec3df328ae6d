//! Which handler serves which gRPC method.
//!
//! Each handler matches on an enum of only its own methods, without a wildcard. So a new [`GrpcMethod`] does not
//! compile until the table below gives it a route, and then not until the handler of that route has an arm for it.

use kvorum_api::GrpcMethod;

macro_rules! routes {
    ($( $(#[$doc:meta])+ $route:ident($methods:ident) { $($method:ident),+ $(,)? } )+) => {
        /// The handler of a method, with the method as a variant of that handler's own enum.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Route {
            $( $(#[$doc])+ $route($methods), )+
        }

        $(
            $(#[$doc])+
            #[derive(Clone, Copy, Debug, PartialEq, Eq)]
            pub enum $methods { $($method),+ }
        )+

        impl Route {
            #[inline]
            pub fn of(method: GrpcMethod) -> Route {
                match method {
                    $($( GrpcMethod::$method => Route::$route($methods::$method), )+)+
                }
            }
        }
    };
}

routes! {
    /// The unary methods of the KV service. They begin on the connection thread, without a task of their own.
    Kv(KvMethod) { Range, Put, DeleteRange, Txn, Compact }

    /// The methods of the Auth service. Each call runs in a task of its own.
    Auth(AuthMethod) {
        Authenticate, LogOut, AuthStatus, AuthEnable, AuthDisable,
        UserAdd, UserChangePassword, UserDelete, UserGet, UserGrantRole, UserList, UserRevokeRole,
        RoleAdd, RoleDelete, RoleGet, RoleGrantPermission, RoleList, RoleRevokePermission,
    }

    /// The unary methods that are implemented with calls of other methods, their [parts](super::parts).
    Composite(CompositeMethod) { Lock, Unlock, Campaign, Proclaim, Leader, Resign }

    /// The writes of the Lease service. Thousands of them can wait for the log, and a task is as large as the largest
    /// handler of its route, so they have a route of their own.
    LeaseWrite(LeaseWriteMethod) { LeaseGrant, LeaseRevoke }

    /// All other unary methods. Each call runs in a task of its own.
    Task(TaskMethod) {
        LeaseTimeToLive, LeaseLeases,
        MemberAdd, MemberList, MemberPromote, MemberRemove, MemberUpdate,
        Alarm, Defragment, Downgrade, Hash, HashKv, MoveLeader, Status,
        HealthCheck, HealthList,
        ListFolder, ListRevisions, FirstLeases, FirstLeaseKeys,
        Activity, SlowRequests, Diagnose, Examine, Report,
    }

    /// The method of the Watch service, whose streams are served by the watch hub of the connection thread.
    Watch(WatchMethod) { Watch }

    /// All other streaming methods. Each stream runs in a task of its own.
    Stream(StreamMethod) { LeaseKeepAlive, HealthWatch, RangeStream, Snapshot, Observe }
}

#[cfg(test)]
mod tests {
    use kvorum_auth::matrix::{self, DeferredCheck};

    use super::*;

    /// The dispatcher answers UNIMPLEMENTED if a unary method has the route of a stream, or the reverse.
    #[test]
    fn routes_agree_with_the_tables_of_methods_and_permissions() {
        for &method in GrpcMethod::ALL {
            let route = Route::of(method);
            assert_eq!(matches!(route, Route::Watch(_) | Route::Stream(_)), method.is_streaming(), "{method:?}");
            let is_composite = matrix::row(method).1 == DeferredCheck::Parts && !method.is_streaming();
            assert_eq!(matches!(route, Route::Composite(_)), is_composite, "{method:?}");
        }
    }
}
