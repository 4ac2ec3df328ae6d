//! Go's text formats for numbers, durations, quoted strings and JSON. Operators copy values between etcd and Kvorum,
//! and scripts parse the output of the tools, so `0x64`, `1_000`, `1h30m` and `T` mean the same as in etcd, and output
//! is identical to the byte.

pub mod json;
mod numbers;
mod quoting;

pub use numbers::{
    NumberError, NumberErrorReason, duration_text, out_of_range, parse_bool, parse_duration, parse_duration_with_days,
    parse_int, parse_uint,
};
pub use quoting::{UnquoteError, append_hex_escaped, append_quoted, printable, quote, unquote_first};

/// Formats an I/O error as Go does: in lower case, without the error number that Rust appends.
#[must_use]
pub fn io_error_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_lowercase()
}
