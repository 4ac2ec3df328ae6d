//! Request ids in etcd's layout: two bytes of member id, five bytes of milliseconds, and a one-byte counter that
//! carries into the milliseconds. Members of etcd match waiting requests and read contexts by these ids, so an id must
//! not repeat after a restart.

use std::sync::atomic::{AtomicU64, Ordering};

use kvorum_api::{LeaseId, MemberId};

/// Generates the request ids of one member, for any thread.
#[derive(Debug)]
pub struct RequestIds {
    prefix: u64,
    suffix: AtomicU64,
}

const SUFFIX_BITS: u32 = 48;
const COUNTER_BITS: u32 = 8;

impl RequestIds {
    /// `unix_milliseconds` is the wall clock at start.
    pub fn new(member_id: MemberId, unix_milliseconds: u64) -> Self {
        let suffix = low_bits(unix_milliseconds, 40) << COUNTER_BITS;
        Self { prefix: member_id.0 << SUFFIX_BITS, suffix: AtomicU64::new(suffix) }
    }

    pub fn next_id(&self) -> u64 {
        let suffix = self.suffix.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        self.prefix | low_bits(suffix, SUFFIX_BITS)
    }

    /// A lease id for a grant request that does not choose one: positive, from the same sequence.
    pub fn next_lease_id(&self) -> LeaseId {
        let id = self.next_id() & (i64::MAX as u64);
        LeaseId(i64::try_from(id).expect("the sign bit was cleared"))
    }
}

const fn low_bits(value: u64, bits: u32) -> u64 {
    value & (u64::MAX >> (64 - bits))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_have_etcds_layout_and_rise() {
        let ids = RequestIds::new(MemberId(0x8e9e_05c5_2164_694d), 0x0123_4567_89ab);
        let first = ids.next_id();
        assert_eq!(first, 0x694d_2345_6789_ab01);
        assert_eq!(ids.next_id(), first + 1);
        assert!(ids.next_lease_id() > LeaseId::NONE);
        let negative = RequestIds::new(MemberId(u64::MAX), 1);
        assert!(negative.next_lease_id() > LeaseId::NONE);
    }
}
