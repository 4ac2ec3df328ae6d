//! Lets a member ask the program's allocator for the memory that it keeps for reuse. The budget follows the measured
//! memory of the process, and would otherwise count that memory as used.

use std::sync::OnceLock;

static RETURN_FREED_MEMORY: OnceLock<fn()> = OnceLock::new();

/// Names the function that returns freed memory to the system. Only the first call has an effect.
pub fn return_freed_memory_with(function: fn()) {
    RETURN_FREED_MEMORY.get_or_init(|| function);
}

/// Does nothing in a program that embeds a member.
pub(crate) fn return_freed_memory() {
    if let Some(function) = RETURN_FREED_MEMORY.get() {
        function();
    }
}
