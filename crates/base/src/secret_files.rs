//! The text of files with passwords and keys, as editors write them.

/// Some editors on Windows begin a file with this invisible character.
pub const BYTE_ORDER_MARK: char = '\u{feff}';

/// The text of a file without the byte order mark at its start.
#[must_use]
pub fn without_mark(content: &str) -> &str {
    content.strip_prefix(BYTE_ORDER_MARK).unwrap_or(content)
}

/// The password in a file: its text without a byte order mark, and without the line breaks at its end.
#[must_use]
pub fn password(content: &str) -> &str {
    without_mark(content).trim_end_matches(['\r', '\n'])
}
