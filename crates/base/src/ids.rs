//! Member and cluster identifiers, computed as etcd computes them, so that data directories and mixed clusters agree on
//! identities. Pure functions without a clock: callers pass in the time at which a member was added.

use std::fmt::LowerHex;

use sha1::{Digest, Sha1};

/// The identifier of a member. A bootstrap member has `token`, the initial cluster token, and no `added_unix_seconds`;
/// a member added later has an empty `token` and the time of its addition.
///
/// The first 8 bytes, big-endian, of SHA-1 over the sorted peer URLs without separators, the token, and the time in
/// decimal.
pub fn member_id<S: AsRef<str>>(peer_urls: &[S], token: &str, added_unix_seconds: Option<i64>) -> u64 {
    let mut sorted: Vec<&str> = peer_urls.iter().map(AsRef::as_ref).collect();
    sorted.sort_unstable();
    let mut hasher = Sha1::new();
    for url in sorted {
        hasher.update(url.as_bytes());
    }
    hasher.update(token.as_bytes());
    if let Some(seconds) = added_unix_seconds {
        hasher.update(seconds.to_string().as_bytes());
    }
    first_eight_bytes(hasher)
}

/// The identifier of a cluster, from its bootstrap members: SHA-1 over their sorted identifiers, 8 bytes each.
pub fn cluster_id(member_ids: &[u64]) -> u64 {
    let mut sorted = member_ids.to_vec();
    sorted.sort_unstable();
    let mut hasher = Sha1::new();
    for id in sorted {
        hasher.update(id.to_be_bytes());
    }
    first_eight_bytes(hasher)
}

/// Formats an identifier as etcd's logs and metrics do: hexadecimal without leading zeros.
pub fn to_hex(id: impl LowerHex) -> String {
    format!("{id:x}")
}

fn first_eight_bytes(hasher: Sha1) -> u64 {
    let digest = hasher.finalize();
    u64::from_be_bytes(digest[..8].try_into().expect("a SHA-1 digest has 20 bytes"))
}

/// Two hexadecimal digits for each byte.
pub fn bytes_to_hex(bytes: &[u8]) -> String {
    let digits: Vec<u8> = bytes.iter().flat_map(|byte| hex_digits(*byte)).collect();
    String::from_utf8(digits).expect("digits are ASCII")
}

#[inline]
pub(crate) fn hex_digits(byte: u8) -> [u8; 2] {
    [byte >> 4, byte & 0xf].map(|digit| b"0123456789abcdef"[usize::from(digit)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_of_the_default_single_member_cluster() {
        let member = member_id(&["http://localhost:2380"], "etcd-cluster", None);
        assert_eq!(member, 10276657743932975437);
        assert_eq!(to_hex(member), "8e9e05c52164694d");
        assert_eq!(cluster_id(&[member]), 14841639068965178418);
    }

    #[test]
    fn ids_of_a_three_member_cluster() {
        let ids: Vec<u64> = ["http://127.0.0.1:12380", "http://127.0.0.1:22380", "http://127.0.0.1:32380"]
            .iter()
            .map(|url| member_id(&[url], "etcd-cluster-1", None))
            .collect();
        assert_eq!(ids, [0x8211f1d0f64f3269, 0x91bc3c398fb3c146, 0xfd422379fda50e48]);
        assert_eq!(cluster_id(&ids), 0xef37ad9dc622a7c4);
        assert_eq!(cluster_id(&[ids[2], ids[0], ids[1]]), 0xef37ad9dc622a7c4);
    }

    /// Observed in the log of etcd 3.7.1.
    #[test]
    fn ids_with_a_different_port() {
        let member = member_id(&["http://127.0.0.1:42380"], "etcd-cluster", None);
        assert_eq!((member, cluster_id(&[member])), (0x667880157b8812c8, 0xdc50b8daae93b3e0));
    }

    #[test]
    fn url_order_does_not_matter_but_time_does() {
        let forward = member_id(&["http://a:1", "http://b:2"], "", Some(7));
        assert_eq!(forward, member_id(&["http://b:2", "http://a:1"], "", Some(7)));
        assert_ne!(forward, member_id(&["http://a:1", "http://b:2"], "", Some(8)));
    }
}
