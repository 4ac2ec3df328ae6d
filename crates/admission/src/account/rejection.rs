//! When a call gets "too many requests" instead of waiting. The rule is that of grants, but for single connections and
//! for the memory that no grant covers: **the less is free, the less a connection may hold**.

use std::sync::atomic::Ordering::Relaxed;

use super::{Account, Charge};
use crate::holdings::{Pool, Purpose, SizeClass, Tally};
use crate::parameters::{
    CONNECTION_BYTES_MAX, HOLDING_PER_FREE_BYTE, LARGE_MESSAGE_BYTES_MIN, MODEST_BYTES, SMALL_HOLDING_BYTES,
};
use crate::rules::Rule;

/// Fixed limits for buffered bytes, which apply however large the memory is: replies that clients do not read, and
/// messages that they do not finish. At a limit, further calls on the connection get "too many requests".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BufferLimits {
    pub connection_bytes: usize,
    /// The limit for all connections of one thread together. Above it, the limit of each connection falls to
    /// `connection_bytes_floor`. At twice as much, it falls to one large message (64 KiB).
    pub thread_bytes: usize,
    pub connection_bytes_floor: usize,
}

impl Default for BufferLimits {
    /// The memory budget limits a thread. A fixed limit would reject calls for which a smaller member waits.
    fn default() -> Self {
        Self {
            connection_bytes: CONNECTION_BYTES_MAX,
            thread_bytes: usize::MAX,
            connection_bytes_floor: 4 * 1024 * 1024,
        }
    }
}

/// Why a sort must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortRejection {
    /// Other calls hold much memory, which they will free.
    Busy { bytes_max: usize },
    /// The sort has taken over half of what it could get alone, so a retry is unlikely to help.
    TooLarge { bytes_max: usize },
}

impl Account {
    /// Whether the connection holds so much memory that its further calls are rejected.
    ///
    /// As in an eviction, a flood pays for itself: the size classes that hold least are spared, up to a small part of
    /// the memory for calls.
    #[inline]
    pub fn is_full(&self) -> bool {
        let ((class, bytes), budget) = (self.counted[Tally::Ungranted.index()].get(), self.budget());
        let is_to_blame = is_too_much(bytes, || budget.free_for_calls()) && {
            let totals = budget.by_class(Tally::Ungranted).each_ref().map(|total| total.load(Relaxed));
            let up_to_own: usize = totals.iter().filter(|total| **total <= totals[class.0]).sum();
            up_to_own >= budget.shares.calls.bytes() / HOLDING_PER_FREE_BYTE
        };
        self.is_at_cap() || (is_to_blame && Rule::FullConnectionsAreRejected.is_on())
    }

    #[inline]
    pub(super) fn count_ungranted(&self) {
        // What the member has granted or is working on is not the client's fault.
        let [call, transfer, ..] = self.held();
        let bytes = call + transfer.saturating_sub(self.granted_bytes[Pool::Memory as usize].get());

        // A waiting request holds one HTTP/2 window, however large it is. So the size class also includes the bytes
        // that the connection waits for, which tells clients with large requests from those with smaller ones.
        self.count(Tally::Ungranted, bytes, || SizeClass::of(bytes + self.awaited_bytes.get()));
    }

    pub(super) fn count_streams(&self) {
        let bytes = self.held()[Purpose::Stream as usize];
        self.count(Tally::Streams, bytes, || SizeClass::of(bytes));
    }

    /// Whether a request that has arrived without a grant must be dropped, although the connection may not be full.
    #[inline]
    pub fn must_drop_request(&self) -> bool {
        self.bytes() > SMALL_HOLDING_BYTES && self.budget().have_evictions_failed()
    }

    /// Whether the connection may open another stream, or create another watcher.
    pub fn has_room_for_streams(&self) -> bool {
        let bytes = self.held()[Purpose::Stream as usize];
        if self.budget().is_kill_near() {
            return bytes < LARGE_MESSAGE_BYTES_MIN;
        }
        let has_too_many = is_too_much(bytes, || self.budget().free_for_streams()) && Rule::StreamsAreLimited.is_on();
        !has_too_many || self.is_spared_with(bytes)
    }

    /// Whether a connection whose streams take `bytes` may have more, although their share is used up. That share
    /// shrinks as the index grows, so a flood can hold all of it. Ordinary programs then still get their watches.
    fn is_spared_with(&self, bytes: usize) -> bool {
        // The connections that have just reached their limit are in the next class, and must count too.
        let of_similar_size = &self.budget().by_class(Tally::Streams)[..=SizeClass::of(2 * MODEST_BYTES).0];
        let total_bytes: usize = of_similar_size.iter().map(|total| total.load(Relaxed)).sum();
        bytes < MODEST_BYTES && (total_bytes as u64) < self.budget().plan().spared()
    }

    /// Whether the connection has reached one of the [`BufferLimits`].
    #[inline]
    pub fn is_at_cap(&self) -> bool {
        let BufferLimits { connection_bytes, thread_bytes, connection_bytes_floor } = self.all.caps;
        let cap = match self.all.bytes() {
            total if total < thread_bytes => connection_bytes,
            total if total / 2 < thread_bytes => connection_bytes_floor,
            _ => connection_bytes_floor.min(LARGE_MESSAGE_BYTES_MIN),
        };
        self.bytes() >= cap
    }
}

impl Charge {
    /// Decides whether a sort may go on. This charge counts all memory of its call, including `sort_bytes`.
    ///
    /// A sort cannot wait or go on with less memory, so it may hold only half as much again as is free: three fifths of
    /// the memory for calls, if it is alone. The measurement includes freed memory that a sort would reuse, so it is
    /// only a last limit.
    pub fn check_sort(&self, sort_bytes: usize) -> Result<(), SortRejection> {
        if sort_bytes <= MODEST_BYTES || !Rule::SortsAreLimited.is_on() {
            return Ok(());
        }

        let budget = self.account.budget();
        let planned_bytes = budget.shares.planned_calls.bytes();
        let sorted_per_free_byte = 1.0 + 0.5;
        let lone_bytes = (planned_bytes as f64 * sorted_per_free_byte / (sorted_per_free_byte + 1.0)) as usize;
        let bytes_max = lone_bytes.min(budget.shares.calls.bytes());

        let free_bytes = planned_bytes.saturating_sub(budget.call_bytes());
        let fits = self.bytes as f64 <= free_bytes as f64 * sorted_per_free_byte && budget.free_for_calls() > 0;
        let are_others_at_cap = self.account.all.bytes() - self.bytes >= self.account.all.caps.connection_bytes;
        match fits {
            _ if are_others_at_cap && self.account.is_full() => Err(SortRejection::Busy { bytes_max }),
            true => Ok(()),
            false if self.bytes <= bytes_max / 2 => Err(SortRejection::Busy { bytes_max }),
            false => Err(SortRejection::TooLarge { bytes_max }),
        }
    }
}

/// A connection that holds little is never rejected for what others hold.
#[inline]
fn is_too_much(held_bytes: usize, free_bytes: impl FnOnce() -> usize) -> bool {
    held_bytes >= LARGE_MESSAGE_BYTES_MIN && held_bytes / HOLDING_PER_FREE_BYTE > free_bytes()
}
