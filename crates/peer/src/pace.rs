//! Slows down the stream of appends to a follower that catches up.
//!
//! A leader sends old entries as fast as the follower's log takes them, which is faster than they are applied. They
//! would pile up in memory, so a restarted member would need many times the memory of a running one. Instead, the
//! follower reads no further appends while it has much to do. Heartbeats have another stream.
//!
//! The store delays only entries that are already committed, and a stalled store does so only briefly, because the
//! leader may need this follower's log for a majority.

use std::time::Duration;

use kvorum_api::raftpb::Message;
use tokio::time::Instant;

/// By how much catching up may raise the bytes that wait for the follower's log, store or database.
const ALLOWANCE_BYTES: usize = 4 * 1024 * 1024;

/// After a pause of this length, the limit doubles: a slow disk needs larger batches.
const PAUSE_MAX: Duration = Duration::from_millis(200);

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The longest pause of one batch for a follower that is out of memory.
const ROOM_PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct CatchUpPace {
    /// How many bytes of log entries may queue in the follower; `None` unless it is catching up.
    bytes_max: Option<usize>,
}

impl CatchUpPace {
    /// Waits until the follower should get `appends`. `waiting_bytes` tells how much it has still to do.
    pub(crate) async fn admit(&mut self, appends: &[Message], waiting_bytes: impl Fn() -> usize) {
        let Some(last) = appends.iter().rfind(|append| !append.entries.is_empty()) else { return };
        if last.entries.last().is_some_and(|entry| entry.index() > last.commit()) {
            self.bytes_max = None;
            return;
        }

        let bytes_max = self.bytes_max.get_or_insert_with(|| waiting_bytes() + ALLOWANCE_BYTES);
        let began = Instant::now();
        while waiting_bytes() > *bytes_max {
            if began.elapsed() >= PAUSE_MAX {
                *bytes_max = bytes_max.saturating_mul(2);
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Delays any appends while the follower's log has more to write than its memory allows. The follower could
    /// not have acknowledged them before its log has written the rest.
    pub(crate) async fn wait_for_log(is_log_full: impl Fn() -> bool) {
        pause_while(is_log_full).await;
    }

    /// Delays committed log entries while the follower's index has no memory for their keys.
    pub(crate) async fn wait_for_room(&self, is_making_room: impl Fn() -> bool) {
        pause_while(|| self.bytes_max.is_some() && is_making_room()).await;
    }
}

async fn pause_while(condition: impl Fn() -> bool) {
    if condition() {
        let began = Instant::now();
        while condition() && began.elapsed() < ROOM_PAUSE_MAX {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_api::raftpb::Entry;

    use super::*;

    const MIB: usize = 1 << 20;

    /// Passes 250 entries of 1 MiB to a follower that applies one in `time_per_entry`. Returns how many have waited at
    /// most, and how long the stream was delayed.
    async fn catch_up(commit: u64, time_per_entry: Duration) -> (usize, Duration) {
        let (mut pace, began, mut most_waiting) = (CatchUpPace::default(), Instant::now(), 0);
        for received in 0..250_usize {
            let waiting = || received.saturating_sub(began.elapsed().div_duration_f64(time_per_entry) as usize);
            let entries = vec![Entry { index: Some(received as u64 + 1), ..Entry::default() }];
            pace.admit(&[Message { entries, commit: Some(commit), ..Message::default() }], || waiting() * MIB).await;
            most_waiting = most_waiting.max(waiting());
        }
        (most_waiting, began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn committed_entries_arrive_as_fast_as_they_are_applied() {
        let time_per_entry = Duration::from_millis(10);
        let (most_waiting, delay) = catch_up(250, time_per_entry).await;
        assert!(most_waiting == 4 && delay <= 250 * time_per_entry, "{most_waiting} entries, {delay:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_follower_that_catches_up_waits_for_room() {
        for (bytes_max, delay) in [(Some(MIB), ROOM_PAUSE_MAX), (None, Duration::ZERO)] {
            let began = Instant::now();
            CatchUpPace { bytes_max }.wait_for_room(|| true).await;
            assert_eq!(began.elapsed(), delay);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_store_delays_committed_entries_briefly_and_others_not_at_all() {
        assert_eq!(catch_up(250, Duration::MAX).await.1, 6 * PAUSE_MAX);
        assert_eq!(catch_up(0, Duration::MAX).await.1, Duration::ZERO);
    }
}
