//! How a client says in its first bytes that it only wants a diagnosis. A member that serves nobody else yet, or has no
//! connections left, then answers it. The mark gives no permission, and means nothing to other servers.

/// With TLS: offered by ALPN after `h2`, and never chosen.
pub const PROTOCOL: &[u8] = b"kvorum-diagnosis";

/// Without TLS: this value of HTTP/2's SETTINGS_MAX_HEADER_LIST_SIZE.
pub const HEADER_LIST_BYTES: u32 = u32::from_be_bytes(*b"\0why");
const SETTING: &[u8] = b"\0\x06\0why";

/// The mark is within this many bytes.
pub const FIRST_BYTES: usize = 4096;

/// Whether the first bytes of a connection have the mark.
#[must_use]
pub fn is_in(first: &[u8]) -> bool {
    let mark = if first.starts_with(b"PRI") { SETTING } else { PROTOCOL };
    first.windows(mark.len()).any(|bytes| bytes == mark)
}
