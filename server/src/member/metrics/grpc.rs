//! Metrics of gRPC calls by method, under the names of the common Prometheus interceptor for gRPC. As in etcd, every
//! method and code is listed from the start with value 0, so that alerts can compute rates from the first call on.

use kvorum_base::instruments::{Counter, Page, labels};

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
            pub(super) fn labels(self) -> [(&'static str, &'static str); 3] {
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
    Activity = "kvorumpb.Diagnostics" / "Activity" "unary";
    SlowRequests = "kvorumpb.Diagnostics" / "SlowRequests" "unary";
    Diagnose = "kvorumpb.Diagnostics" / "Diagnose" "unary";
}

/// gRPC's status codes, numbered as on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrpcCode(usize);

const CODE_NAMES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

const CANONICAL_NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

impl GrpcCode {
    pub const OK: GrpcCode = GrpcCode(0);
    pub const CANCELED: GrpcCode = GrpcCode(1);

    /// Converts the number used on the wire; numbers without a name become Unknown.
    pub fn from_number(number: i32) -> GrpcCode {
        let index = usize::try_from(number).ok().filter(|index| *index < CODE_NAMES.len());
        GrpcCode(index.unwrap_or(2))
    }

    pub fn as_str(self) -> &'static str {
        CODE_NAMES[self.0]
    }

    /// The name in gRPC's specification, which traces use: `DEADLINE_EXCEEDED`.
    pub fn canonical_name(self) -> &'static str {
        CANONICAL_NAMES[self.0]
    }

    /// Whether the code tells of a problem of the server and not of the request, by OpenTelemetry's conventions.
    pub fn is_server_failure(self) -> bool {
        ["Unknown", "DeadlineExceeded", "Unimplemented", "Internal", "Unavailable", "DataLoss"].contains(&self.as_str())
    }
}

/// The counters of all methods.
pub struct GrpcMetrics(Vec<MethodMetrics>);

#[derive(Default)]
struct MethodMetrics {
    started: Counter,
    handled: [Counter; CODE_NAMES.len()],
    /// Complete unary calls by code. They are counted once here instead of once in each other counter, because they are
    /// the most frequent calls.
    unary: [Counter; CODE_NAMES.len()],
    received: Counter,
    sent: Counter,
}

impl MethodMetrics {
    fn handled_by_code(&self) -> impl Iterator<Item = u64> {
        self.handled.iter().zip(&self.unary).map(|(streams, unary)| streams.value() + unary.value())
    }

    fn total_unary(&self) -> u64 {
        self.unary.iter().map(Counter::value).sum()
    }

    fn total_started(&self) -> u64 {
        self.started.value() + self.total_unary()
    }

    fn total_received(&self) -> u64 {
        self.received.value() + self.total_unary()
    }

    fn total_sent(&self) -> u64 {
        // As in etcd, failed calls count too.
        self.sent.value() + self.total_unary()
    }
}

impl GrpcMetrics {
    pub(super) fn new() -> GrpcMetrics {
        GrpcMetrics(METHODS.iter().map(|_| MethodMetrics::default()).collect())
    }

    /// Counts the start of a call.
    pub fn started(&self, method: GrpcMethod) {
        self.0[method as usize].started.increment();
    }

    /// Counts the end of a call, with its code.
    pub fn handled(&self, method: GrpcMethod, code: GrpcCode) {
        self.0[method as usize].handled[code.0].increment();
    }

    /// Counts a received message.
    pub fn received(&self, method: GrpcMethod) {
        self.0[method as usize].received.increment();
    }

    /// Counts sent messages.
    pub fn sent(&self, method: GrpcMethod, messages: u64) {
        self.0[method as usize].sent.add(messages);
    }

    /// Counts a complete unary call: its start, one message received, its end, and one message sent.
    /// This takes one atomic operation; a running call does not appear in the metrics.
    pub fn unary(&self, method: GrpcMethod, code: GrpcCode) {
        self.0[method as usize].unary[code.0].increment();
    }

    /// Range calls that read keys, as opposed to those that were refused before.
    pub fn ranges(&self) -> u64 {
        const OUT_OF_RANGE: usize = 11;
        let codes = &self.0[GrpcMethod::Range as usize].unary;
        codes[GrpcCode::OK.0].value() + codes[OUT_OF_RANGE].value()
    }

    pub(super) fn render(&self, page: &mut Page) {
        page.family("grpc_server_handled_total", "counter", "Finished calls, by code.");
        for (metrics, (service, method, kind)) in self.0.iter().zip(METHODS) {
            for (code, value) in CODE_NAMES.iter().zip(metrics.handled_by_code()) {
                let pairs =
                    [("grpc_code", *code), ("grpc_method", *method), ("grpc_service", *service), ("grpc_type", *kind)];
                page.sample("grpc_server_handled_total", &labels(&pairs), value as f64);
            }
        }
        let mut family = |name: &str, help: &str, value: fn(&MethodMetrics) -> u64| {
            page.family(name, "counter", help);
            for (metrics, method) in self.0.iter().zip(GrpcMethod::ALL) {
                page.sample(name, &labels(&method.labels()), value(metrics) as f64);
            }
        };
        family("grpc_server_msg_received_total", "Messages received.", MethodMetrics::total_received);
        family("grpc_server_msg_sent_total", "Messages sent.", MethodMetrics::total_sent);
        family("grpc_server_started_total", "Started calls.", MethodMetrics::total_started);
    }
}
