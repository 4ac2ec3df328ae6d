//! Which keys are counted together.

/// Parts of a key that its prefix has at most.
const PARTS_MAX: usize = 2;

/// The prefix under which a key is counted: its first two parts, but never the last one. Parts end with `/`; in a key
/// without one with `:`, or else with `.`. A key of a single part is counted without the number at its end.
pub fn key_prefix(key: &[u8]) -> &[u8] {
    let Some(separator) = b"/:.".iter().copied().find(|separator| key.contains(separator)) else {
        let name = key.iter().rposition(|byte| !byte.is_ascii_digit()).map_or(0, |last| last + 1);
        return &key[..name];
    };
    // A separator at the beginning ends no part.
    let ends = key.iter().enumerate().skip(1).filter(|(_, byte)| **byte == separator);
    let end = ends.take(PARTS_MAX).last().map_or(1, |(end, _)| end + 1);
    &key[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_counted_by_their_first_two_parts() {
        for (key, prefix) in [
            ("/registry/pods/default/web-1", "/registry/pods/"),
            ("/registry/pods/", "/registry/pods/"),
            ("/registry/masterleases/10.0.0.1", "/registry/masterleases/"),
            ("/registry/health", "/registry/"),
            ("/service/main/leader", "/service/main/"),
            ("service/main/leader", "service/main/"),
            ("/leader", "/"),
            ("users:17:name", "users:17:"),
            ("app.settings", "app."),
            ("counter", "counter"),
            ("key000017", "key"),
            ("17", ""),
            ("", ""),
        ] {
            assert_eq!(str::from_utf8(key_prefix(key.as_bytes())), Ok(prefix), "{key}");
        }
    }
}
