//! What one client can make the program do.

use std::time::Duration;

/// Longest CPU profile that a client may request.
pub const PROFILE_SECONDS_MAX: u64 = 120;

/// Samples in a CPU profile; further ones are dropped.
#[allow(dead_code, reason = "not every platform has the sampler")]
pub const PROFILE_SAMPLES_MAX: usize = 65_536;

/// Functions in one sample of a CPU profile, and its thread; the outermost functions are dropped.
#[allow(dead_code, reason = "not every platform has the sampler")]
pub const PROFILE_FRAMES_MAX: usize = 48;

/// Largest request for names of functions, and the longest time it may take to arrive; the rest is ignored.
pub const SYMBOL_REQUEST_BYTES_MAX: usize = 64 * 1024;
pub const SYMBOL_REQUEST_TIME: Duration = Duration::from_secs(10);
