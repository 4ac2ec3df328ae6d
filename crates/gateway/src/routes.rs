//! The paths of the gateway and their gRPC methods.

const ROUTES: &[(&str, &str)] = &[
    ("kv/range", "/etcdserverpb.KV/Range"),
    ("kv/put", "/etcdserverpb.KV/Put"),
    ("kv/deleterange", "/etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "/etcdserverpb.KV/Txn"),
    ("kv/compaction", "/etcdserverpb.KV/Compact"),
    ("watch", "/etcdserverpb.Watch/Watch"),
    ("lease/grant", "/etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "/etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("cluster/member/add", "/etcdserverpb.Cluster/MemberAdd"),
    ("cluster/member/remove", "/etcdserverpb.Cluster/MemberRemove"),
    ("cluster/member/update", "/etcdserverpb.Cluster/MemberUpdate"),
    ("cluster/member/list", "/etcdserverpb.Cluster/MemberList"),
    ("cluster/member/promote", "/etcdserverpb.Cluster/MemberPromote"),
    ("maintenance/alarm", "/etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "/etcdserverpb.Maintenance/Status"),
    ("maintenance/defragment", "/etcdserverpb.Maintenance/Defragment"),
    ("maintenance/hash", "/etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "/etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "/etcdserverpb.Maintenance/Snapshot"),
    ("maintenance/transfer-leadership", "/etcdserverpb.Maintenance/MoveLeader"),
    ("maintenance/downgrade", "/etcdserverpb.Maintenance/Downgrade"),
    ("auth/enable", "/etcdserverpb.Auth/AuthEnable"),
    ("auth/disable", "/etcdserverpb.Auth/AuthDisable"),
    ("auth/status", "/etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", "/etcdserverpb.Auth/Authenticate"),
    ("auth/user/add", "/etcdserverpb.Auth/UserAdd"),
    ("auth/user/get", "/etcdserverpb.Auth/UserGet"),
    ("auth/user/list", "/etcdserverpb.Auth/UserList"),
    ("auth/user/delete", "/etcdserverpb.Auth/UserDelete"),
    ("auth/user/changepw", "/etcdserverpb.Auth/UserChangePassword"),
    ("auth/user/grant", "/etcdserverpb.Auth/UserGrantRole"),
    ("auth/user/revoke", "/etcdserverpb.Auth/UserRevokeRole"),
    ("auth/role/add", "/etcdserverpb.Auth/RoleAdd"),
    ("auth/role/get", "/etcdserverpb.Auth/RoleGet"),
    ("auth/role/list", "/etcdserverpb.Auth/RoleList"),
    ("auth/role/delete", "/etcdserverpb.Auth/RoleDelete"),
    ("auth/role/grant", "/etcdserverpb.Auth/RoleGrantPermission"),
    ("auth/role/revoke", "/etcdserverpb.Auth/RoleRevokePermission"),
    ("lock/lock", "/v3lockpb.Lock/Lock"),
    ("lock/unlock", "/v3lockpb.Lock/Unlock"),
    ("election/campaign", "/v3electionpb.Election/Campaign"),
    ("election/proclaim", "/v3electionpb.Election/Proclaim"),
    ("election/leader", "/v3electionpb.Election/Leader"),
    ("election/observe", "/v3electionpb.Election/Observe"),
    ("election/resign", "/v3electionpb.Election/Resign"),
    // Kvorum's own.
    ("keys/folder", "/kvorumpb.Keys/ListFolder"),
    ("keys/revisions", "/kvorumpb.Keys/ListRevisions"),
    ("keys/leases", "/kvorumpb.Keys/FirstLeases"),
    ("keys/of-lease", "/kvorumpb.Keys/FirstLeaseKeys"),
    ("sessions/log-out", "/kvorumpb.Sessions/LogOut"),
    ("diagnostics/activity", "/kvorumpb.Diagnostics/Activity"),
    ("diagnostics/slow-requests", "/kvorumpb.Diagnostics/SlowRequests"),
    ("diagnostics/diagnose", "/kvorumpb.Diagnostics/Diagnose"),
    ("diagnostics/examine", "/kvorumpb.Diagnostics/Examine"),
    ("diagnostics/report", "/kvorumpb.Diagnostics/Report"),
];

/// All paths of the gateway start with this.
pub const PREFIX: &str = "/v3/";

/// Returns the gRPC path for an HTTP path.
#[must_use]
pub fn find(path: &str) -> Option<&'static str> {
    let route = path.strip_prefix(PREFIX)?;
    ROUTES.iter().find(|(own, _)| *own == route).map(|(_, method)| *method)
}

/// All paths of the gateway.
pub fn paths() -> impl Iterator<Item = String> {
    ROUTES.iter().map(|(route, _)| format!("{PREFIX}{route}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_has_a_method_and_every_method_a_route() {
        for (route, method) in ROUTES {
            assert!(kvorum_api::descriptors::method(method).is_some(), "{method}");
            assert_eq!(find(&format!("{PREFIX}{route}")), Some(*method));
        }
        let unreachable: Vec<&str> = kvorum_api::descriptors::METHODS
            .iter()
            .map(|method| method.path)
            .filter(|path| ROUTES.iter().all(|(_, method)| method != path))
            .collect();
        assert_eq!(unreachable, ["/etcdserverpb.KV/RangeStream"]);
        assert_eq!(find("/v3/kv"), None);
        assert_eq!(find("/v3/kv/range/"), None);
    }
}
