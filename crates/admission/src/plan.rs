//! How a member divides its memory limit, before anything is measured. From the top, with 256 MiB:
//!
//! ```text
//! 256  limit
//! 240  danger           connections are closed
//! 232  ceiling          calls and the index stop growing
//! 208  lasting ceiling  connections, streams and files in memory stop growing
//! 160  shared           what keys, values, connections, watches and calls are planned to take
//! ```

use std::time::Duration;

use crate::parameters::{
    CONNECTIONS_MIN, DANGER_PARTS, FLOOR_PARTS, GROWTH_BYTES_PER_MILLISECOND, LARGE_MESSAGE_BYTES_MIN,
    LIMIT_BYTES_PER_THREAD, LOG_STAGES, MARGIN_PARTS, PROGRAM_BYTES, SMALL_HOLDING_BYTES, STAGE_BYTES_MAX,
    STAGE_BYTES_MIN, STAGE_PARTS,
};

/// The sizes that follow from a memory limit alone. `docs/memory.md` has examples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    pub limit: u64,
}

impl MemoryPlan {
    /// Memory that clients and keys do not get. Below the recommended limit, the program gets at most half.
    pub fn reserve(self) -> u64 {
        PROGRAM_BYTES.min(self.limit / 2) + self.log_bytes()
    }

    /// The reserve's term for the queues of the log, or for its replay during a start.
    pub fn log_bytes(self) -> u64 {
        self.limit / STAGE_PARTS * LOG_STAGES
    }

    /// The writes that may be in the log but not applied, and again those that may be applied but not committed.
    pub fn write_stage(self) -> usize {
        (self.limit / STAGE_PARTS).clamp(STAGE_BYTES_MIN, STAGE_BYTES_MAX) as usize
    }

    /// The writes of its clients that a member lets into the log at a time. Half of the largest stage keeps a distant
    /// majority busy.
    pub fn log_window_max(self) -> usize {
        self.write_stage().min(STAGE_BYTES_MAX as usize / 2)
    }

    /// The largest request, whatever `--max-request-bytes` allows. A write is in memory several times on its way
    /// through the log, and neither a grant nor a stage divides it.
    pub fn request_bytes_max(self) -> u64 {
        (self.log_bytes() / 2).max(STAGE_BYTES_MIN)
    }

    /// What keys, values, connections, watches and calls share.
    pub fn shared(self) -> u64 {
        self.limit - self.reserve()
    }

    /// What each share gets even if nothing is left.
    pub fn floor(self) -> u64 {
        self.limit / FLOOR_PARTS
    }

    /// What calls may hold beside `resident` bytes of keys, values, connections and watches.
    pub fn calls(self, resident: u64) -> u64 {
        self.shared().saturating_sub(resident).max(self.floor())
    }

    /// What cached values may take beside `resident` bytes of keys, connections and watches.
    pub(crate) fn values(self, resident: u64) -> u64 {
        self.shared().saturating_sub(resident + 2 * self.floor())
    }

    /// What the index and the streams may take together. They may borrow up to half of the program's term, most of
    /// which an idle member does not use.
    pub(crate) fn lasting_max(self) -> u64 {
        self.shared() + self.margin().min(PROGRAM_BYTES / 2)
    }

    /// The size of the index at which writes are rejected, if the member has started with an index of `found_bytes`.
    ///
    /// A store that is nearly full at the start, such as one from a release without a budget, gets a floor of room to
    /// work in. That ends where the next start could no longer replay its log.
    pub fn index_max(self, found_bytes: u64) -> u64 {
        let restartable = self.ceiling() - self.log_bytes();
        (self.lasting_max() - self.floor()).max((found_bytes + self.floor()).min(restartable))
    }

    /// The memory for simple auth tokens: an eighth of the limit, so that they fit even when the index is full.
    pub fn token_bytes_max(self) -> u64 {
        2 * self.floor()
    }

    /// How many connection threads fit. The program's term of the reserve covers two.
    pub fn threads_max(self) -> usize {
        usize::try_from(self.limit / LIMIT_BYTES_PER_THREAD).unwrap_or(usize::MAX).max(2)
    }

    /// HTTP/2's window of a stream: how much of a request its client sends before the member has granted memory for it.
    /// Two floors hold one window of each connection that is always accepted.
    pub fn stream_window(self) -> u32 {
        (2 * self.floor() / CONNECTIONS_MIN).clamp(LARGE_MESSAGE_BYTES_MIN as u64, STAGE_BYTES_MIN / 2) as u32
    }

    /// What the kernel may keep for a client that reads nothing. No account counts that, so it is no more than a
    /// connection may hold without waiting, in proportion to the limit.
    pub fn unsent_bytes_max(self) -> u32 {
        self.stream_window() / (LARGE_MESSAGE_BYTES_MIN / SMALL_HOLDING_BYTES) as u32
    }

    /// How long a process that uses `used_bytes` may go unmeasured.
    pub fn measuring_pause(self, used_bytes: u64) -> Duration {
        let safe_bytes = self.danger().saturating_sub(used_bytes).max(self.limit - self.danger());
        Duration::from_millis((safe_bytes / GROWTH_BYTES_PER_MILLISECOND).max(1))
    }

    pub fn margin(self) -> u64 {
        self.reserve() / MARGIN_PARTS
    }

    /// The measured memory up to which whatever stays may grow. It leaves room for a burst of writes.
    pub(crate) fn lasting_ceiling(self) -> u64 {
        self.ceiling() - self.margin()
    }

    /// The measured memory up to which calls and the index may grow.
    pub fn ceiling(self) -> u64 {
        self.limit - self.margin()
    }

    /// The measured memory beyond which the member closes connections, to avoid an OOM kill.
    pub(crate) fn danger(self) -> u64 {
        self.limit - self.reserve() / DANGER_PARTS
    }

    /// What clients may hold together without losing a connection, however short the memory is.
    pub(crate) fn spared(self) -> u64 {
        self.floor() / 2
    }

    /// The smallest change of the measured memory that matters.
    pub(crate) fn grain(self) -> u64 {
        self.floor() / FLOOR_PARTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_plan_is_that_of_the_manual() {
        let plans = [256, 512, 1024, 4096].map(|limit| MemoryPlan { limit: limit * MIB });
        assert_eq!(plans.map(|plan| plan.reserve() / MIB), [96, 128, 192, 576]);
        assert_eq!(plans.map(|plan| plan.index_max(0) / MIB), [168, 384, 800, 3296]);
        assert_eq!(plans.map(MemoryPlan::threads_max), [2, 4, 8, 32]);
        assert_eq!(plans.map(|plan| plan.stream_window() >> 10), [64, 128, 256, 1024]);
        assert_eq!(plans.map(|plan| plan.unsent_bytes_max() >> 10), [16, 32, 64, 256]);
    }

    #[test]
    fn the_defaults_fit_into_every_recommended_limit() {
        for limit in (256..=4096).step_by(64).chain([1 << 16, 1 << 20]) {
            let plan = MemoryPlan { limit: limit * MIB };
            assert!(LOG_STAGES * plan.write_stage() as u64 <= plan.log_bytes());
            assert!(CONNECTIONS_MIN * crate::parameters::CONNECTION_BYTES <= plan.margin());
            assert!(plan.index_max(0) + plan.floor() + plan.log_bytes() + PROGRAM_BYTES / 2 <= plan.limit);
            assert!(plan.index_max(plan.limit) + plan.log_bytes() <= plan.ceiling());

            for index in [0, plan.shared() / 2, plan.shared() - plan.floor()] {
                let resident = index + plan.values(index);
                assert_eq!(plan.reserve() + resident + plan.calls(resident), plan.limit);
            }
        }
    }

    #[test]
    fn a_store_that_is_full_at_the_start_gets_room_as_long_as_it_can_restart() {
        let plan = MemoryPlan { limit: 256 * MIB };
        assert_eq!([100, 164, 180, 190, 220].map(|found| plan.index_max(found * MIB) / MIB), [168, 180, 196, 200, 200]);
    }
}
