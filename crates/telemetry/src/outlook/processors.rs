//! When the processors of a member are busy.

use kvorum_api::kvorumpb::Condition;

/// Threads that wait longer for a processor than this share of the time during which they want to run, and at least so
/// much of the last minute, slow down requests.
const WAITING_PERCENT: u64 = 25;
const WAITING_OF_MINUTE_PERCENT: u64 = 10;
const USED_PERCENT: u64 = 85;
/// Every process is busy while it starts.
const BUSY_MILLISECONDS_MIN: u32 = 3_000;

/// How much of the last minute was measured, in microseconds; never 0.
pub fn measured(condition: &Condition) -> u64 {
    u64::from(condition.milliseconds.max(1)) * 1000
}

pub fn uses_all_processors(condition: &Condition) -> bool {
    let available = measured(condition) * u64::from(condition.processors.max(1));
    condition.processor_microseconds * 100 >= available * USED_PERCENT
}

/// Whether the member uses all its processors, or its threads often have to wait for one.
pub fn is_busy(condition: &Condition) -> bool {
    let waited = condition.processor_wait_microseconds;
    let wanted = waited + condition.processor_microseconds;
    let waits_often =
        waited * 100 >= wanted * WAITING_PERCENT && waited * 100 >= measured(condition) * WAITING_OF_MINUTE_PERCENT;
    condition.milliseconds >= BUSY_MILLISECONDS_MIN && (uses_all_processors(condition) || waits_often)
}
