//! Every limit of authentication, and what happens when it is reached.

/// The most simple tokens that a member stores. A member with little memory stores fewer. At its limit, a member
/// rejects logins.
pub const SIMPLE_TOKENS_MAX: usize = 1_000_000;

/// The memory of a simple token: its text, its session, and its place in a hash table that is growing.
pub const SIMPLE_TOKEN_BYTES: u64 = 200;

/// There is one password thread for this many cores, and at least one.
pub const PASSWORD_THREADS_PER_CORE_DIVISOR: usize = 2;

/// Log lines per second about refused logins and tokens; the next line shows how many were suppressed.
pub const REFUSAL_LINES_PER_SECOND_MAX: u32 = 10;
