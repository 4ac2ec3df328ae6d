//! The size of the steps in which reads go through the index.

/// How many keys are visited before the index lock is released.
pub(crate) const STEP_KEYS: usize = 100;

/// How many bytes are copied before the index lock is released; exceeded by at most about one value.
pub(super) const STEP_BYTES: usize = 64 * 1024;

/// What each visited key is charged to the byte budget of `advance`. This makes a range yield even if it only counts
/// keys and encodes nothing.
pub(crate) const VISIT_COST_BYTES: usize = 32;
