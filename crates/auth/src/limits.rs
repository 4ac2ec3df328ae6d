//! Every limit of authentication, and what happens when it is reached.

/// Simple tokens that a member stores; while it stores this many, logins on it are refused.
pub const SIMPLE_TOKENS_MAX: usize = 1_000_000;

/// There is one password thread for this many cores, and at least one.
pub const PASSWORD_THREADS_PER_CORE_DIVISOR: usize = 2;

/// Log lines per second about refused logins and tokens; the next line shows how many were suppressed.
pub const REFUSAL_LINES_PER_SECOND_MAX: u32 = 10;
