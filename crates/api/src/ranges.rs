//! Ranges of keys, as requests name them.

/// The end of the range of all keys with this prefix, in etcd's notation: one zero byte if there is no last one.
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let Some(last) = prefix.iter().rposition(|byte| *byte < 0xff) else { return vec![0] };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end
}
