//! The errors that say by themselves what is wrong, and what to tell the operator about each.

use kvorum_api::EtcdError as E;
use kvorum_telemetry::activity::failures::{
    API_V2, AT_PEER_PORT, CANCELED, COMPACTED_WATCH, GATEWAY_OFF, MESSAGE_TOO_LARGE, REFUSED_HTTP, TOO_MANY_PINGS,
    UNIMPLEMENTED, UNKNOWN_RENEWAL, UNKNOWN_ROUTE,
};

pub struct RefusalRule {
    pub errors: &'static [&'static str],
    pub kind: Kind,
    pub what: &'static str,
    pub advice: &'static str,
}

/// How many of these errors are worth a finding.
pub enum Kind {
    /// No client that works gets it, so this many in a minute count, however many requests others send.
    Abnormal { calls_min: u64 },
    /// Normal in small numbers.
    Ordinary,
    /// Clients get it once, and then succeed in another way.
    Retried,
}

const fn ordinary(errors: &'static [&'static str], what: &'static str, advice: &'static str) -> RefusalRule {
    RefusalRule { errors, kind: Kind::Ordinary, what, advice }
}

const fn over_http(errors: &'static [&'static str], what: &'static str, advice: &'static str) -> RefusalRule {
    RefusalRule { errors, kind: Kind::Abnormal { calls_min: 5 }, what, advice }
}

/// Unlike the others, this may be the consequence of a slow cluster.
pub const GIVEN_UP: RefusalRule = ordinary(
    &[CANCELED, E::Canceled.text()],
    "Clients give up their requests",
    "Compare the client's timeout with how long its requests take (`kvorumctl top`), and check that it does not crash.",
);

pub const REFUSALS: &[RefusalRule] = &[
    RefusalRule {
        errors: &[E::AuthFailed.text()],
        kind: Kind::Abnormal { calls_min: 5 },
        what: "Logins fail",
        advice: "A client has a wrong or old password, or somebody guesses passwords. The lines \"invalid \
            authentication was requested\" in the log have the names of unknown users too.",
    },
    RefusalRule {
        errors: &[E::PermissionDenied.text()],
        kind: Kind::Abnormal { calls_min: 10 },
        what: "Requests lack a permission",
        advice: "Compare the keys that it uses with its roles in `kvorumctl user get NAME --detail`; `kvorumctl role \
                 grant-permission` adds to them. Requests for administration need the role root.",
    },
    RefusalRule {
        errors: &[E::UserEmpty.text()],
        kind: Kind::Abnormal { calls_min: 10 },
        what: "Clients do not log in",
        advice: "Authentication is enabled: let the client log in, or give it a certificate with the name of a user.",
    },
    // Each client gets this once when its token expires.
    RefusalRule {
        errors: &[E::InvalidAuthToken.text()],
        kind: Kind::Retried,
        what: "Tokens are refused",
        advice: "A client does not log in again after its token has expired, or the members differ in --auth-token or \
            its keys.",
    },
    RefusalRule {
        errors: &[E::Compacted.text(), COMPACTED_WATCH],
        kind: Kind::Abnormal { calls_min: 10 },
        what: "Clients ask for compacted revisions",
        advice: "A client that gets this error must read its keys again, and continue from the revision of that reply. \
            After a restore or a recovery, that is all. Otherwise whatever compacts must keep more history: let a job \
            that calls Compact choose an older revision, or stop it; for automatic compaction, raise \
            --auto-compaction-retention.",
    },
    RefusalRule {
        errors: &[E::RequestTooLarge.text(), MESSAGE_TOO_LARGE],
        kind: Kind::Abnormal { calls_min: 3 },
        what: "Requests are too large",
        advice: "Store large objects elsewhere, or raise --max-request-bytes on all members.",
    },
    RefusalRule {
        errors: &[E::TooManyOps.text()],
        kind: Kind::Abnormal { calls_min: 3 },
        what: "Transactions have too many operations",
        advice: "Split them, or raise --max-txn-ops on all members.",
    },
    RefusalRule {
        errors: &[E::RequestTooManyRequests.text()],
        kind: Kind::Abnormal { calls_min: 10 },
        what: "A queue is full",
        advice: "Let clients pause before they try again, read their replies, and keep their tokens. `kvorumctl top` \
            shows who sends the requests.",
    },
    over_http(
        &[API_V2],
        "Clients use etcd's API v2",
        "Only v3 is served, as by etcd 3.6 and later: switch the client to it (`etcd3:` in Patroni, ETCDCTL_API=3).",
    ),
    over_http(
        &[GATEWAY_OFF],
        "Clients call the JSON gateway, which is off",
        "Set --enable-grpc-gateway=true on these members, or let the client use gRPC.",
    ),
    over_http(
        &[UNKNOWN_ROUTE],
        "Clients call routes that the JSON gateway does not have",
        "The routes begin with /v3/, such as /v3/kv/range: correct the client's prefix, or update it.",
    ),
    over_http(
        &[AT_PEER_PORT],
        "Clients use the peer port",
        "Give them the client URLs in `kvorumctl member list`: by default, port 2379 instead of 2380.",
    ),
    RefusalRule {
        errors: &[TOO_MANY_PINGS],
        kind: Kind::Abnormal { calls_min: 3 },
        what: "Connections are closed because clients ping too often",
        advice: "Their watches and keep-alives end with them. Raise the client's keepalive time above \
            --grpc-keepalive-min-time, or lower that, and let it ping only while it has calls.",
    },
    over_http(
        &[REFUSED_HTTP],
        "HTTP requests are refused",
        "The reply that the client gets says which it is. Add a web page's origin to --cors, or the host name to \
         --host-whitelist. With authentication, a client certificate for the JSON gateway must have no common name.",
    ),
    // Clients with several endpoints try the next one.
    RefusalRule {
        errors: &[E::NotSupportedForLearner.text()],
        kind: Kind::Retried,
        what: "Clients use a learner",
        advice: "A learner serves only serializable reads: take it out of the clients' endpoints until it is promoted.",
    },
    ordinary(
        &[E::LeaseNotFound.text(), UNKNOWN_RENEWAL],
        "Clients use leases that do not exist",
        "The lease has expired or was revoked, and its keys are deleted. The client must grant a new one and write its \
         keys again. If leases expire too early, renew them more often or give them a longer TTL.",
    ),
    ordinary(
        &[E::LeaseExist.text(), E::LeaseTTLTooLarge.text()],
        "Leases cannot be granted",
        "Let the server choose the id (0), and ask for a TTL in seconds, of at most 9,000,000,000.",
    ),
    ordinary(
        &[E::FutureRev.text()],
        "Clients ask for revisions that do not exist yet",
        "The client has its revision from another cluster, or from before a restore: restart it, so that it reads its \
         keys again.",
    ),
    ordinary(
        &[E::KeyNotFound.text()],
        "Clients update keys that do not exist",
        "A put with ignore_value or ignore_lease needs an existing key: let the client create it again.",
    ),
    ordinary(
        &[
            E::EmptyKey.text(),
            E::ValueProvided.text(),
            E::LeaseProvided.text(),
            E::DuplicateKey.text(),
            E::InvalidSortOption.text(),
            E::InvalidClientAPIVersion.text(),
            E::RoleEmpty.text(),
            E::PermissionNotGiven.text(),
            E::MemberBadURLs.text(),
        ],
        "Requests are invalid",
        "Correct the client or its settings: such a request fails however often it is sent. A key or name must not be \
         empty, and a transaction may change each key only once.",
    ),
    ordinary(
        &[
            E::UserAlreadyExist.text(),
            E::UserNotFound.text(),
            E::RoleAlreadyExist.text(),
            E::RoleNotFound.text(),
            E::RoleNotGranted.text(),
            E::PermissionNotGranted.text(),
            E::RootUserNotExist.text(),
            E::RootRoleNotExist.text(),
            E::InvalidAuthMgmt.text(),
        ],
        "Requests about users and roles fail",
        "Compare what the client expects with `kvorumctl user list` and `kvorumctl role list`. Authentication needs \
         the user root with the role root.",
    ),
    ordinary(
        &[E::AuthNotEnabled.text()],
        "Clients log in although authentication is disabled",
        "Everybody may read and write all keys. If that is not intended, run `kvorumctl auth enable`.",
    ),
    ordinary(
        &[E::AuthOldRevision.text()],
        "Tokens are older than the users and roles",
        "Each change of a user or role outdates all JWT tokens: let the client log in again, and make such changes \
         less often.",
    ),
    ordinary(
        &[
            E::MemberExist.text(),
            E::PeerURLExist.text(),
            E::MemberNotFound.text(),
            E::MemberNotLearner.text(),
            E::TooManyLearners.text(),
            E::BadLeaderTransferee.text(),
        ],
        "Requests about members fail",
        "Compare what the client expects with `kvorumctl member list`. --max-learners limits the learners.",
    ),
    ordinary(
        &[E::LearnerNotReady.text(), E::Unhealthy.text(), E::MemberNotEnoughStarted.text()],
        "Changes of the members have to wait",
        "They succeed once the members have been connected for a few seconds, and a learner has caught up.",
    ),
    ordinary(
        &[E::NotLeader.text()],
        "Requests for the leader go to another member",
        "Give the client the endpoints of all members; `kvorumctl endpoint status --cluster` shows the leader.",
    ),
    ordinary(
        &[
            E::WrongDowngradeVersionFormat.text(),
            E::InvalidDowngradeTargetVersion.text(),
            E::DowngradeInProcess.text(),
            E::NoInflightDowngrade.text(),
        ],
        "Requests about a downgrade fail",
        "`kvorumctl endpoint status --cluster -w table` shows the versions, and whether a downgrade is under way.",
    ),
    ordinary(
        &[UNIMPLEMENTED, E::NotCapable.text()],
        "Clients call methods that the cluster does not offer",
        "Check that the client is meant for etcd's API v3, and for the version of these members.",
    ),
];
