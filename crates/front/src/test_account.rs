//! A connection's memory account for unit tests.

use std::rc::Rc;
use std::sync::Arc;

use kvorum_admission::{Account, Accounts, Budget, MemoryPlan, StoreMemory};
use kvorum_config::limits::BufferLimits;

/// Leaves 176 MiB for calls.
const PLAN: MemoryPlan = MemoryPlan { limit: (240_u64 << 20).div_ceil(7) * 8 };

/// The accounts of one thread, with a budget of their own.
pub fn thread() -> Rc<Accounts> {
    let budget = Arc::new(Budget::new(PLAN, StoreMemory::default(), 2));
    Accounts::new(&budget, 0, BufferLimits::default())
}

/// An account with a budget of its own.
pub fn open() -> Rc<Account> {
    thread().open(None)
}
