//! The id of a lease, and the outcome of its renewal.

use crate::EtcdError;

/// The id of a lease. Messages and stored records have it as an `int64`, which a client may choose, also a negative
/// one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

impl LeaseId {
    /// The lease of a key that is attached to no lease. No lease has this id.
    pub const NONE: Self = Self(0);
}

/// What the leader answers to the renewal of one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalOutcome {
    /// The lease lives for at least this TTL after the renewal arrived.
    Renewed { ttl_seconds: i64 },
    /// The lease was never granted, or has been revoked.
    NotFound,
    /// The outcome depends on a log entry that is not committed or applied yet, such as the lease's grant or its
    /// revocation. The sender must ask again.
    Undecided,
}

impl RenewalOutcome {
    /// Reads a TTL in a response from another member, where 0 means "not found" and -1 "undecided".
    pub const fn from_wire(ttl_seconds: i64) -> Self {
        match ttl_seconds {
            1.. => Self::Renewed { ttl_seconds },
            -1 => Self::Undecided,
            _ => Self::NotFound,
        }
    }

    pub const fn to_wire(self) -> i64 {
        match self {
            Self::Renewed { ttl_seconds } => ttl_seconds,
            Self::NotFound => 0,
            Self::Undecided => -1,
        }
    }

    /// The answer for the lease's holder: the TTL in seconds, or `LeaseNotFound`. An undecided renewal has no answer
    /// yet.
    pub const fn answer(self) -> Option<Result<i64, EtcdError>> {
        match self {
            Self::Renewed { ttl_seconds } => Some(Ok(ttl_seconds)),
            Self::NotFound => Some(Err(EtcdError::LeaseNotFound)),
            Self::Undecided => None,
        }
    }

    pub const fn is_renewed(&self) -> bool {
        matches!(self, Self::Renewed { .. })
    }
}

/// What the sender of a renewal request does while one of its leases is [undecided](RenewalOutcome::Undecided).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhileUndecided {
    /// The sender continues with other renewals, and asks again for the undecided lease.
    Continues,
    /// The sender waits for the decision, which blocks the later renewals of the same client stream. Members of etcd
    /// do this.
    Blocks,
}
