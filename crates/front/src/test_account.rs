//! A connection's memory account for unit tests.

use std::rc::Rc;
use std::sync::Arc;

use kvorum_config::limits::BufferLimits;
use kvorum_config::memory::MemoryPlan;
use kvorum_member::memory::{Account, Accounts, Budget};
use kvorum_store::Resident;

/// Leaves 176 MiB for calls.
const PLAN: MemoryPlan = MemoryPlan { limit: (240_u64 << 20).div_ceil(7) * 8 };

/// An account with a budget of its own.
pub fn open() -> Rc<Account> {
    let budget = Arc::new(Budget::new(PLAN, Resident::default(), 2));
    Accounts::new(&budget, 0, BufferLimits::default()).open(None)
}
