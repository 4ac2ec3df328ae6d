//! Tells from a peer's headers whether it applies grants of permissions as this member does.

use http::HeaderMap;
use kvorum_store::Version;

use crate::identity::{Dialect, SERVER_VERSION, text};

/// What a peer ran when it last opened a stream, from the least to the most reason for caution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerRelease {
    /// Kvorum 0.2 or later.
    Recent,
    /// The peer has not answered since this member started.
    Unknown,
    /// etcd, or Kvorum before 0.2.
    Older,
}

impl PeerRelease {
    /// Kvorum 0.2 has no header of its own in streams, but it is the first release that reports etcd's version 3.7.4.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let version = text(headers, &SERVER_VERSION).and_then(|version| version.parse::<Version>().ok());
        let is_recent = version.is_some_and(|version| (version.major, version.minor, version.patch) >= (3, 7, 4));
        if is_recent && Dialect::of(headers) == Dialect::Kvorum { Self::Recent } else { Self::Older }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;
    use crate::identity::EXTENSIONS;

    #[test]
    fn only_kvorum_from_0_2_on_is_recent() {
        for (version, has_extensions, release) in [
            ("3.7.5", false, PeerRelease::Older),
            ("3.7.1", true, PeerRelease::Older),
            ("3.7.4", true, PeerRelease::Recent),
            (kvorum_api::ETCD_VERSION, true, PeerRelease::Recent),
        ] {
            let mut headers = HeaderMap::from_iter([(SERVER_VERSION, HeaderValue::from_static(version))]);
            headers.extend(has_extensions.then(|| (EXTENSIONS, HeaderValue::from(1))));
            assert_eq!(PeerRelease::of(&headers), release, "{version}");
        }
    }
}
