//! The kinds of memory that connections hold.

use crate::parameters::{LARGE_MESSAGE_BYTES_MIN, SMALL_HOLDING_BYTES, SMALL_WRITE_BYTES};

/// Why a call holds memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Memory that needs no grant: what a client has sent unasked, the state of a waiting call, a sort, and unread
    /// watch events.
    Call,
    /// A reply or a large request that moves at the pace of its client.
    Transfer,
    /// Memory of a call that the member is working on: a large write until it is answered, or a part of a reply until
    /// it can be sent.
    Served,
    /// The copies of a write on its way through the log. The reserve covers them.
    Log,
    /// An open stream or its watchers, which stay for as long as the client likes.
    Stream,
}

impl Purpose {
    pub(crate) const COUNT: usize = Self::Stream as usize + 1;

    #[inline]
    pub(crate) fn pool(self) -> Option<Pool> {
        match self {
            Self::Call | Self::Stream => None,
            Self::Transfer | Self::Served => Some(Pool::Memory),
            Self::Log => Some(Pool::Log),
        }
    }
}

/// A number of bytes for each [`Purpose`].
pub(crate) type Holdings = [usize; Purpose::COUNT];

#[inline]
pub(crate) fn call_bytes([call, transfer, served, ..]: Holdings) -> usize {
    call + transfer + served
}

/// What calls wait for. Whoever has a grant of a pool frees it without a further grant of that pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    Memory,
    Log,
}

impl Pool {
    pub(crate) const ALL: [Self; 2] = [Self::Memory, Self::Log];

    #[inline]
    pub(crate) fn granted(self, [_, transfer, served, log, _]: Holdings) -> usize {
        if self == Self::Log { log } else { transfer + served }
    }

    /// What a connection may hold without waiting.
    #[inline]
    pub(crate) fn small_holding_bytes(self) -> usize {
        if self == Self::Log { SMALL_WRITE_BYTES } else { SMALL_HOLDING_BYTES }
    }

    #[inline]
    pub(crate) fn purpose(self) -> Purpose {
        if self == Self::Log { Purpose::Log } else { Purpose::Transfer }
    }
}

/// A kind of holding that is added up for each [`SizeClass`] of connections. The totals tell a flood from the clients
/// beside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tally {
    Granted(Pool),
    /// The memory of calls that no grant covers.
    Ungranted,
    Streams,
}

impl Tally {
    pub(crate) const COUNT: usize = Self::Streams.index() + 1;

    #[inline]
    pub(crate) const fn index(self) -> usize {
        match self {
            Self::Granted(pool) => pool as usize,
            Self::Ungranted => Pool::ALL.len(),
            Self::Streams => Pool::ALL.len() + 1,
        }
    }

    /// The smallest holding that counts. A connection that holds less neither waits nor is rejected.
    #[inline]
    pub(crate) fn counted_bytes_min(self) -> usize {
        if let Self::Granted(pool) = self { pool.small_holding_bytes() + 1 } else { LARGE_MESSAGE_BYTES_MIN }
    }
}

/// The sizes above one power of two, up to and including the next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SizeClass(pub(crate) usize);

impl SizeClass {
    /// A set of classes fits into a `u32`.
    pub(crate) const COUNT: usize = u32::BITS as usize;

    #[inline]
    pub(crate) fn of(bytes: usize) -> Self {
        Self((bytes.saturating_sub(1).max(1).ilog2() as usize).min(Self::COUNT - 1))
    }

    #[inline]
    pub(crate) fn bit(self) -> u32 {
        1 << self.0
    }
}
