//! The table of gRPC methods.

macro_rules! methods {
    ($( $variant:ident = $service:literal / $method:literal $kind:literal ; )+) => {
        /// Every method that etcd 3.7 serves on its client port, and our own.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum GrpcMethod { $( $variant, )+ }

        const METHODS: &[(&str, &str, &str)] = &[ $( ($service, $method, $kind), )+ ];

        #[allow(unreachable_patterns)] // Services are listed once for each of their methods.
        impl GrpcMethod {
            /// All methods, in the order in which the metrics page lists them.
            pub const ALL: &'static [GrpcMethod] = &[ $( GrpcMethod::$variant, )+ ];

            /// Finds the method for a request path such as `/etcdserverpb.KV/Put`.
            pub fn from_path(path: &str) -> Option<GrpcMethod> {
                match path {
                    $( concat!("/", $service, "/", $method) => Some(GrpcMethod::$variant), )+
                    _ => None,
                }
            }

            /// Whether a service with this name exists.
            pub fn has_service(service: &str) -> bool {
                matches!(service, $( $service )|+)
            }

            /// Whether a client may send several messages in one call.
            pub fn has_request_stream(self) -> bool {
                METHODS[self as usize].2 == "bidi_stream"
            }

            /// Whether a call may have several requests or responses.
            pub fn is_streaming(self) -> bool {
                METHODS[self as usize].2 != "unary"
            }

            /// The labels of the method in metrics.
            pub fn labels(self) -> [(&'static str, &'static str); 3] {
                let (service, method, kind) = METHODS[self as usize];
                [("grpc_method", method), ("grpc_service", service), ("grpc_type", kind)]
            }

            /// The request path of the method.
            pub fn path(self) -> &'static str {
                match self {
                    $( GrpcMethod::$variant => concat!("/", $service, "/", $method), )+
                }
            }
        }
    };
}

methods! {
    AuthDisable = "etcdserverpb.Auth" / "AuthDisable" "unary";
    AuthEnable = "etcdserverpb.Auth" / "AuthEnable" "unary";
    AuthStatus = "etcdserverpb.Auth" / "AuthStatus" "unary";
    Authenticate = "etcdserverpb.Auth" / "Authenticate" "unary";
    RoleAdd = "etcdserverpb.Auth" / "RoleAdd" "unary";
    RoleDelete = "etcdserverpb.Auth" / "RoleDelete" "unary";
    RoleGet = "etcdserverpb.Auth" / "RoleGet" "unary";
    RoleGrantPermission = "etcdserverpb.Auth" / "RoleGrantPermission" "unary";
    RoleList = "etcdserverpb.Auth" / "RoleList" "unary";
    RoleRevokePermission = "etcdserverpb.Auth" / "RoleRevokePermission" "unary";
    UserAdd = "etcdserverpb.Auth" / "UserAdd" "unary";
    UserChangePassword = "etcdserverpb.Auth" / "UserChangePassword" "unary";
    UserDelete = "etcdserverpb.Auth" / "UserDelete" "unary";
    UserGet = "etcdserverpb.Auth" / "UserGet" "unary";
    UserGrantRole = "etcdserverpb.Auth" / "UserGrantRole" "unary";
    UserList = "etcdserverpb.Auth" / "UserList" "unary";
    UserRevokeRole = "etcdserverpb.Auth" / "UserRevokeRole" "unary";
    MemberAdd = "etcdserverpb.Cluster" / "MemberAdd" "unary";
    MemberList = "etcdserverpb.Cluster" / "MemberList" "unary";
    MemberPromote = "etcdserverpb.Cluster" / "MemberPromote" "unary";
    MemberRemove = "etcdserverpb.Cluster" / "MemberRemove" "unary";
    MemberUpdate = "etcdserverpb.Cluster" / "MemberUpdate" "unary";
    Compact = "etcdserverpb.KV" / "Compact" "unary";
    DeleteRange = "etcdserverpb.KV" / "DeleteRange" "unary";
    Put = "etcdserverpb.KV" / "Put" "unary";
    Range = "etcdserverpb.KV" / "Range" "unary";
    RangeStream = "etcdserverpb.KV" / "RangeStream" "server_stream";
    Txn = "etcdserverpb.KV" / "Txn" "unary";
    LeaseGrant = "etcdserverpb.Lease" / "LeaseGrant" "unary";
    LeaseKeepAlive = "etcdserverpb.Lease" / "LeaseKeepAlive" "bidi_stream";
    LeaseLeases = "etcdserverpb.Lease" / "LeaseLeases" "unary";
    LeaseRevoke = "etcdserverpb.Lease" / "LeaseRevoke" "unary";
    LeaseTimeToLive = "etcdserverpb.Lease" / "LeaseTimeToLive" "unary";
    Alarm = "etcdserverpb.Maintenance" / "Alarm" "unary";
    Defragment = "etcdserverpb.Maintenance" / "Defragment" "unary";
    Downgrade = "etcdserverpb.Maintenance" / "Downgrade" "unary";
    Hash = "etcdserverpb.Maintenance" / "Hash" "unary";
    HashKv = "etcdserverpb.Maintenance" / "HashKV" "unary";
    MoveLeader = "etcdserverpb.Maintenance" / "MoveLeader" "unary";
    Snapshot = "etcdserverpb.Maintenance" / "Snapshot" "server_stream";
    Status = "etcdserverpb.Maintenance" / "Status" "unary";
    Watch = "etcdserverpb.Watch" / "Watch" "bidi_stream";
    HealthCheck = "grpc.health.v1.Health" / "Check" "unary";
    HealthList = "grpc.health.v1.Health" / "List" "unary";
    HealthWatch = "grpc.health.v1.Health" / "Watch" "server_stream";
    Campaign = "v3electionpb.Election" / "Campaign" "unary";
    Leader = "v3electionpb.Election" / "Leader" "unary";
    Observe = "v3electionpb.Election" / "Observe" "server_stream";
    Proclaim = "v3electionpb.Election" / "Proclaim" "unary";
    Resign = "v3electionpb.Election" / "Resign" "unary";
    Lock = "v3lockpb.Lock" / "Lock" "unary";
    Unlock = "v3lockpb.Lock" / "Unlock" "unary";
    ListFolder = "kvorumpb.Keys" / "ListFolder" "unary";
    ListRevisions = "kvorumpb.Keys" / "ListRevisions" "unary";
    FirstLeases = "kvorumpb.Keys" / "FirstLeases" "unary";
    FirstLeaseKeys = "kvorumpb.Keys" / "FirstLeaseKeys" "unary";
    LogOut = "kvorumpb.Sessions" / "LogOut" "unary";
    Activity = "kvorumpb.Diagnostics" / "Activity" "unary";
    SlowRequests = "kvorumpb.Diagnostics" / "SlowRequests" "unary";
    Diagnose = "kvorumpb.Diagnostics" / "Diagnose" "unary";
    Examine = "kvorumpb.Diagnostics" / "Examine" "unary";
    Report = "kvorumpb.Diagnostics" / "Report" "unary";
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The server answers UNIMPLEMENTED for an RPC that is in a `.proto` file but not in the table.
    #[test]
    fn the_table_has_every_rpc_of_the_proto_files() {
        for method in crate::descriptors::METHODS {
            assert!(GrpcMethod::from_path(method.path).is_some(), "{} is missing from the table", method.path);
        }
    }
}
