//! How a tool says in its first bytes that it examines one particular member, so that no other member can take its
//! calls. A member may answer such a connection while it keeps other clients waiting or turns them away. A mark gives
//! no permission, and means nothing to other servers.

/// The mark is within this many bytes.
pub const FIRST_BYTES: usize = 4096;

/// The length of HTTP/2's preface, which the client's settings follow.
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const RECORD_HEADER_BYTES: usize = 5;

/// What a tool wants from the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// Only a diagnosis, which a member also gives while it starts or has no connections left.
    Diagnosis,
    /// Any call about this member, such as its status or a snapshot, even if the member cannot serve data.
    Inspection,
}

impl Mark {
    /// With TLS: offered by ALPN after `h2`, and never chosen.
    #[must_use]
    pub fn protocol(self) -> &'static [u8] {
        match self {
            Self::Diagnosis => b"kvorum-diagnosis",
            Self::Inspection => b"kvorum-inspection",
        }
    }

    /// Without TLS: the value of HTTP/2's SETTINGS_MAX_HEADER_LIST_SIZE.
    #[must_use]
    pub fn header_list_bytes(self) -> u32 {
        u32::from_be_bytes(match self {
            Self::Diagnosis => *b"\0why",
            Self::Inspection => *b"\0one",
        })
    }

    /// The mark in the first bytes of a connection.
    #[must_use]
    pub fn find_in(first: &[u8]) -> Option<Self> {
        [Self::Diagnosis, Self::Inspection].into_iter().find(|mark| {
            let setting = [&b"\0\x06"[..], &mark.header_list_bytes().to_be_bytes()].concat();
            let wanted = if first.starts_with(b"PRI") { &setting } else { mark.protocol() };
            first.windows(wanted.len()).any(|bytes| bytes == wanted)
        })
    }
}

/// Whether a client has sent all that can have a mark: the settings of HTTP/2, the first record of TLS, or the head of
/// an HTTP/1.1 request.
#[must_use]
pub fn is_complete(first: &[u8]) -> bool {
    let length = |high: u8, low: u8| usize::from(u16::from_be_bytes([high, low]));
    first.len() >= FIRST_BYTES
        || match first {
            [b'P', b'R', b'I', ..] => match first.get(PREFACE_BYTES..) {
                Some([_, high, low, ..]) => first.len() >= PREFACE_BYTES + FRAME_HEADER_BYTES + length(*high, *low),
                _ => false,
            },
            [22, _, _, high, low, ..] => first.len() >= RECORD_HEADER_BYTES + length(*high, *low),
            _ => first.windows(4).any(|bytes| bytes == b"\r\n\r\n"),
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_bytes_that_arrive_in_pieces_are_complete_only_with_their_mark() {
        let plain = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x06\x04\0\0\0\0\0\0\x06\0one";
        let secure = b"\x16\x03\x01\0\x10kvorum-diagnosis";
        let page = b"GET /livez HTTP/1.1\r\n\r\n";
        for (first, mark) in [(&plain[..], Some(Mark::Inspection)), (secure, Some(Mark::Diagnosis)), (page, None)] {
            assert!((0..first.len()).all(|count| !is_complete(&first[..count])) && is_complete(first));
            assert_eq!(Mark::find_in(first), mark);
        }
    }
}
