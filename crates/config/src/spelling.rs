//! Finds the flag that a misspelled name stands for. Letter case and punctuation do not count.

use std::sync::LazyLock;

use super::flags::{self, FLAGS, Flag, Kind};

/// Names that are no typing errors: those of etcd 2, of a file's TLS sections, of Bitnami's image, and
/// plausible guesses.
const OTHER_NAMES: &[(&str, Flag)] = &[
    ("ca-file", flags::TRUSTED_CA_FILE.flag),
    ("client-trusted-ca-file", flags::TRUSTED_CA_FILE.flag),
    ("peer-ca-file", flags::PEER_TRUSTED_CA_FILE.flag),
    ("crl-file", flags::CLIENT_CRL_FILE.flag),
    ("allowed-hostname", flags::CLIENT_CERT_ALLOWED_HOSTNAME.flag),
    ("peer-allowed-hostname", flags::PEER_CERT_ALLOWED_HOSTNAME.flag),
    ("peer-allowed-cn", flags::PEER_CERT_ALLOWED_CN.flag),
    ("peer-cert-auth", flags::PEER_CLIENT_CERT_AUTH.flag),
    ("auth-required", flags::REQUIRE_AUTH.flag),
    ("require-authentication", flags::REQUIRE_AUTH.flag),
    ("enable-auth", flags::REQUIRE_AUTH.flag),
    ("auth-enabled", flags::REQUIRE_AUTH.flag),
    ("root-password", flags::ROOT_PASSWORD_FILE.flag),
    ("archive-url", flags::ARCHIVE.flag),
    ("archive-dir", flags::ARCHIVE.flag),
    ("archive-path", flags::ARCHIVE.flag),
    ("audit-log-file", flags::AUDIT_LOG.flag),
    ("audit-log-path", flags::AUDIT_LOG.flag),
];

/// The letters of all names, with their flags.
static NAMES: LazyLock<Vec<(Vec<u8>, Flag)>> = LazyLock::new(|| {
    let own_names = FLAGS.iter().filter(|flag| flag.kind != Kind::Ignored).map(|flag| (flag.name, *flag));
    own_names.chain(OTHER_NAMES.iter().copied()).map(|(name, flag)| (letters(name), flag)).collect()
});

/// The name of the flag to suggest for an unknown one, if at least half of the letters fit.
pub fn similar_flag(typed: &str) -> Option<&'static str> {
    let typed = letters(typed);
    nearest(&typed, typed.len() / 2).map(|(_, flag)| flag.name)
}

/// The flag that a name in a file almost certainly stands for. `prefix` begins the flags of the name's section, such as
/// `peer`.
pub(super) fn flag_of_key(prefix: &str, name: &str) -> Option<Flag> {
    let candidates = [letters(&format!("{prefix}{name}")), letters(name)];
    let found = candidates.iter().filter_map(|typed| nearest(typed, typing_errors_max(typed)));
    found.min_by_key(|(errors, _)| *errors).map(|(_, flag)| flag).or_else(|| flag_of_variable(name))
}

/// The flag that a variable almost certainly stands for, whether it begins with `ETCD_` or with `KVORUM_`.
pub(super) fn flag_of_variable(name: &str) -> Option<Flag> {
    // An environment file that is not read by a shell leaves `export` in the name.
    let name = name.trim_start_matches(|character: char| !character.is_alphanumeric());
    let (prefix, rest) = name.strip_prefix("export ").unwrap_or(name).split_once(['_', '-'])?;
    let prefix = letters(prefix);
    if !["etcd", "kvorum"].iter().any(|known| distance(&prefix, known.as_bytes()) <= 1) {
        return None;
    }
    let typed = letters(rest);
    nearest(&typed, typing_errors_max(&typed)).map(|(_, flag)| flag)
}

/// Few enough that the variables of other programs, such as `ETCD_PORT` and `ETCD_CONF_FILE`, match no flag.
fn typing_errors_max(typed: &[u8]) -> usize {
    (typed.len() / 6).min(2)
}

/// The most similar flag, and the number of typing errors.
fn nearest(typed: &[u8], errors_max: usize) -> Option<(usize, Flag)> {
    NAMES
        .iter()
        .filter(|(name, _)| name.len().abs_diff(typed.len()) <= errors_max)
        .map(|(name, flag)| (distance(typed, name), *flag))
        .filter(|(errors, _)| *errors <= errors_max)
        .min_by_key(|(errors, _)| *errors)
}

fn letters(name: &str) -> Vec<u8> {
    name.bytes().filter(u8::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}

/// The edit distance: how many letters must be added, removed, replaced, or swapped with their neighbour.
fn distance(one: &[u8], other: &[u8]) -> usize {
    let mut before_last = Vec::new();
    let mut last: Vec<usize> = (0..=other.len()).collect();
    for (row, letter) in one.iter().enumerate() {
        let mut current = vec![row + 1];
        for (column, wanted) in other.iter().enumerate() {
            let replaced = last[column] + usize::from(letter != wanted);
            let is_swap = row > 0 && column > 0 && *letter == other[column - 1] && one[row - 1] == *wanted;
            let swapped = if is_swap { before_last[column - 1] + 1 } else { usize::MAX };
            current.push(replaced.min(swapped).min(last[column + 1] + 1).min(current[column] + 1));
        }
        before_last = std::mem::replace(&mut last, current);
    }
    last[other.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelt_flags_are_recognised() {
        for (typed, flag) in [
            ("data-dri", Some("data-dir")),
            ("data_dir", Some("data-dir")),
            ("advertise-client-url", Some("advertise-client-urls")),
            ("quota-backend", Some("quota-backend-bytes")),
            ("foo", None),
            ("", None),
        ] {
            assert_eq!(similar_flag(typed), flag, "{typed}");
        }
    }
}
