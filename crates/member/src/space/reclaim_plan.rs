//! Decides how much history to drop. The decision depends only on the present state, so a restart or an election
//! changes nothing, and members that decide at the same time choose the same revision.
//!
//! Live data leave some room below a limit. History may fill three quarters of that room, and is then cut to half of
//! it. With live data at 60 % of the quota, a compaction thus begins at 90 %, and ends at 80 %.

use kvorum_store::{Freed, Reclaimable};

use crate::core::reclaim_state::Resource;

/// History is dropped ahead of need when it is this many times larger than the free room.
const HISTORY_PER_FREE_MAX: i128 = 3;

/// A compaction must free at least the limit divided by this number (0.5 %), unless writes are waiting for room.
const WORTHWHILE_PARTS: i128 = 200;

/// etcd's figures are estimates, so it may have room although its live data seem to fill it. History may therefore
/// always take its limit divided by this number (5 %). Giving up would let the history fill whatever room there is.
const PAGES_HISTORY_PARTS: u64 = 20;

/// One limit of one member, and how much of it is used.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    pub resource: Resource,
    pub limit_bytes: u64,
    /// Includes the writes that wait for room.
    pub used_bytes: u64,
    /// Whether writes wait, or are refused, until `used_bytes` is below the limit.
    pub blocks_writes: bool,
}

impl Room {
    /// Whether the room is so full that history could be due, if there is enough of it.
    pub fn is_tight(&self) -> bool {
        i128::from(self.used_bytes) > HISTORY_PER_FREE_MAX * self.free_bytes()
    }

    fn free_bytes(&self) -> i128 {
        i128::from(self.limit_bytes) - i128::from(self.used_bytes)
    }

    fn is_blocked(&self) -> bool {
        self.blocks_writes && self.free_bytes() <= 0
    }

    /// Raises etcd's limit as far as [`PAGES_HISTORY_PARTS`] needs.
    fn with_room_for_history(self, reclaimable: &Reclaimable) -> Self {
        let Resource::Pages(_) = self.resource else { return self };
        let history_bytes = u64::try_from(self.gain(reclaimable.total())).unwrap_or(u64::MAX);
        let live_bytes = self.used_bytes.saturating_sub(history_bytes);
        let limit_min = live_bytes.saturating_add(self.limit_bytes / PAGES_HISTORY_PARTS);
        Self { limit_bytes: self.limit_bytes.max(limit_min), ..self }
    }

    /// Whether live data alone exceed the limit, so that no compaction helps.
    fn is_filled_by_live_data(&self, reclaimable: &Reclaimable) -> bool {
        self.gain(reclaimable.total()) + self.free_bytes() <= 0
    }

    fn gain(&self, freed: Freed) -> i128 {
        match self.resource {
            Resource::Records => freed.database_bytes.into(),
            Resource::Pages(scale) => (freed.database_bytes as f64 * scale) as i128,
            Resource::IndexMemory => freed.index_bytes.into(),
        }
    }

    /// The revision to which this room needs a compaction.
    fn target(&self, reclaimable: &Reclaimable) -> Option<i64> {
        let history = self.gain(reclaimable.total());
        let free = self.free_bytes();
        // Freeing this much leaves as much free room as history.
        let wanted = (history - free + 1) / 2;

        let is_worthwhile = wanted * WORTHWHILE_PARTS >= i128::from(self.limit_bytes);
        let is_due = self.is_blocked() || (history > HISTORY_PER_FREE_MAX * free && is_worthwhile);
        let (revision, _) = reclaimable.steps.iter().find(|(_, freed)| self.gain(*freed) >= wanted)?;
        is_due.then_some(*revision)
    }
}

/// The revision to compact to; `None` if no room is needed, or if no compaction would let the blocked writes proceed.
pub fn target(rooms: &[Room], reclaimable: &Reclaimable) -> Option<i64> {
    let rooms = rooms.iter().map(|room| room.with_room_for_history(reclaimable));
    let (hopeless, others): (Vec<Room>, _) = rooms.partition(|room| room.is_filled_by_live_data(reclaimable));
    if hopeless.iter().any(|room| room.blocks_writes) {
        return None;
    }
    others.iter().filter_map(|room| room.target(reclaimable)).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERCENT: u64 = 1_000_000;

    /// Runs of revisions from 1 on, each with its length and the bytes that one revision frees.
    fn history(runs: &[(usize, u64)]) -> Reclaimable {
        let sizes = runs.iter().flat_map(|(count, bytes)| std::iter::repeat_n(*bytes, *count));
        let sums = sizes.scan(0, |sum, bytes| {
            *sum += bytes;
            Some(Freed { database_bytes: *sum, index_bytes: *sum / 100 })
        });
        Reclaimable { steps: (1..).zip(sums).collect() }
    }

    fn quota(used_bytes: u64) -> Room {
        Room { resource: Resource::Records, limit_bytes: 100 * PERCENT, used_bytes, blocks_writes: true }
    }

    fn decide(live_percent: u64, runs: &[(usize, u64)]) -> Option<i64> {
        let history = history(runs);
        target(&[quota(live_percent * PERCENT + history.total().database_bytes)], &history)
    }

    #[test]
    fn little_history_stays_however_large_the_live_data_are() {
        for live in [0, 55, 85, 95, 99, 100, 120] {
            assert_eq!(decide(live, &[(400, 50)]), None, "{live} %");
        }
    }

    #[test]
    fn history_that_fills_three_quarters_of_the_room_is_cut_to_half_of_it() {
        for (live, kept_max, target) in [(0, 750, 251), (55, 337, 113), (85, 112, 38), (95, 37, 13)] {
            assert_eq!(decide(live, &[(kept_max, PERCENT / 10)]), None, "{live} %");
            assert_eq!(decide(live, &[(kept_max + 1, PERCENT / 10)]), Some(target), "{live} %");
            assert_eq!(decide(live, &[(kept_max + 1 - target as usize, PERCENT / 10)]), None, "{live} %");
        }
    }

    #[test]
    fn bytes_decide_and_not_revisions() {
        assert_eq!(decide(10, &[(8, 10 * PERCENT), (100_000, 1)]), Some(4));
        assert_eq!(decide(10, &[(100_000, 1), (8, 10 * PERCENT)]), Some(100_004));
        // A large deletion frees all at once.
        assert_eq!(decide(0, &[(10, 1), (1, 80 * PERCENT), (10, 1)]), Some(11));
    }

    #[test]
    fn a_blocked_write_gets_room_only_if_it_can_fit() {
        let history = history(&[(100, 1_000)]);
        assert_eq!(target(&[quota(100 * PERCENT - 1)], &history), None);
        assert_eq!(target(&[quota(100 * PERCENT)], &history), Some(50));
        assert_eq!(target(&[quota(100 * PERCENT + 99_999)], &history), Some(100));
        assert_eq!(target(&[quota(100 * PERCENT + 100_000)], &history), None);
    }

    #[test]
    fn history_stays_while_another_limit_would_still_stop_writes() {
        let history = history(&[(80, PERCENT)]);
        let index = Room { resource: Resource::IndexMemory, ..quota(110 * PERCENT) };
        assert_eq!(target(&[quota(80 * PERCENT)], &history), Some(30));
        assert_eq!(target(&[quota(80 * PERCENT), index], &history), None);
    }

    #[test]
    fn an_etcd_that_looks_full_of_live_data_keeps_a_short_history() {
        let etcd = |history: &Reclaimable| {
            let used_bytes = 2 * (55 * PERCENT + history.total().database_bytes);
            Room { resource: Resource::Pages(2.0), blocks_writes: false, ..quota(used_bytes) }
        };
        for (history, expected) in [(history(&[(18, PERCENT / 10)]), None), (history(&[(20, PERCENT / 10)]), Some(8))] {
            assert_eq!(target(&[etcd(&history)], &history), expected);
        }
    }

    #[test]
    fn the_fullest_member_decides() {
        let history = history(&[(40, PERCENT)]);
        let own = quota(40 * PERCENT);
        let etcd = Room { resource: Resource::Pages(2.0), blocks_writes: false, ..quota(80 * PERCENT) };
        let smaller = Room { limit_bytes: 44 * PERCENT, blocks_writes: false, ..own };
        assert_eq!(target(&[own], &history), None);
        assert_eq!(target(&[own, etcd], &history), Some(15));
        assert_eq!(target(&[own, etcd, smaller], &history), Some(18));
        assert_eq!(target(&[own, Room { used_bytes: 90 * PERCENT, ..smaller }], &history), None);
        assert!(!own.is_tight() && etcd.is_tight() && smaller.is_tight());
    }
}
