//! Tells from a peer's headers whether it runs a supported release of Kvorum.

use http::HeaderMap;

use crate::identity::INDEX_BYTES;

/// What a peer ran when it last opened a stream, from the least to the most reason for caution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerRelease {
    /// Kvorum 0.4 or later.
    Recent,
    /// The peer has not answered since this member started.
    Unknown,
    /// etcd. An unsupported release of Kvorum gets the same caution.
    Older,
}

impl PeerRelease {
    /// No header has Kvorum's version, but 0.4 is the first release that opens its streams with [`INDEX_BYTES`].
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        if headers.contains_key(INDEX_BYTES) { Self::Recent } else { Self::Older }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::EXTENSIONS;

    #[test]
    fn only_kvorum_from_0_4_on_is_recent() {
        for (names, release) in [
            (&[][..], PeerRelease::Older),
            (&[EXTENSIONS], PeerRelease::Older),
            (&[EXTENSIONS, INDEX_BYTES], PeerRelease::Recent),
        ] {
            let headers = HeaderMap::from_iter(names.iter().map(|name| (name.clone(), 1.into())));
            assert_eq!(PeerRelease::of(&headers), release, "{names:?}");
        }
    }
}
