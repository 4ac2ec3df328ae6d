//! The wire format of writes that are executed exactly once. `docs/exactly-once.md` explains the protocol.
//!
//! Such a write is an ordinary request with a [`Ticket`] before its other fields. It goes to a method of its own,
//! because a program that does not know tickets must reject it instead of ignoring the ticket.

use std::fmt;

use crate::{GrpcMethod, HistoryName, LogIndex};

/// The header with which a client asks for a [`Floor`], and in which a member gives one.
pub const FLOOR_HEADER: &str = "kvorum-floor";

/// The header of each error that a member gives to a write with a ticket. It is `true` if the error is the outcome of
/// the write's log entry, and so the same for all attempts, and otherwise `false`.
pub const FINAL_HEADER: &str = "kvorum-final";

const PATHS: [(GrpcMethod, &str); 5] = [
    (GrpcMethod::Put, "/kvorumpb.ExactlyOnce/Put"),
    (GrpcMethod::DeleteRange, "/kvorumpb.ExactlyOnce/DeleteRange"),
    (GrpcMethod::Txn, "/kvorumpb.ExactlyOnce/Txn"),
    (GrpcMethod::LeaseGrant, "/kvorumpb.ExactlyOnce/LeaseGrant"),
    (GrpcMethod::LeaseRevoke, "/kvorumpb.ExactlyOnce/LeaseRevoke"),
];

/// A client calls this path with an empty request, to learn whether calls with tickets reach a member. Only a member
/// answers with [`FINAL_HEADER`].
pub const PROBE_PATH: &str = PATHS[0].1;

/// The path that takes the request of `ordinary_path` with a ticket, if there is one.
pub fn path_with_ticket(ordinary_path: &str) -> Option<&'static str> {
    PATHS.iter().find(|(method, _)| method.path() == ordinary_path).map(|(_, path)| *path)
}

/// The ordinary method behind a path for writes with tickets.
pub fn method_with_ticket(path: &str) -> Option<GrpcMethod> {
    PATHS.iter().find(|(_, known)| *known == path).map(|(method, _)| *method)
}

/// Names a write in all its attempts. The client draws it at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub [u64; 2]);

/// An entry that was committed before a write's first attempt, so that the write can only be in the log after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Floor {
    pub history: HistoryName,
    pub index: LogIndex,
}

impl Floor {
    /// Reads what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (history, index) = text.split_once('.')?;
        Some(Self { history: HistoryName::parse(history)?, index: LogIndex(index.parse().ok()?) })
    }
}

impl fmt::Display for Floor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.history, self.index)
    }
}

/// What lets a leader recognize a second attempt of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub id: WriteId,
    pub floor: Floor,
    /// Whether an earlier attempt may be executed.
    pub is_repetition: bool,
}

/// Protobuf's field 100,000, and the length of its content: four numbers in little-endian order, and a flag.
const FIELD_HEAD: [u8; 4] = [0x82, 0xea, 0x30, 4 * 8 + 1];

impl Ticket {
    pub const BYTES: usize = FIELD_HEAD.len() + FIELD_HEAD[3] as usize;

    /// Appends the ticket as the first field of a request or of a log entry.
    pub fn encode(self, out: &mut Vec<u8>) {
        let Self { id: WriteId([high, low]), floor, is_repetition } = self;
        out.extend_from_slice(&FIELD_HEAD);
        for number in [high, low, floor.history.0, floor.index.0] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.push(u8::from(is_repetition));
    }

    /// A copy of an encoded request with this ticket.
    pub fn before(self, request: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(Self::BYTES + request.len());
        self.encode(&mut out);
        out.extend_from_slice(request);
        out
    }

    /// The ticket with which a request or a log entry begins, if it does.
    #[inline]
    pub fn of(message: &[u8]) -> Option<Self> {
        let content = message.get(..Self::BYTES)?.strip_prefix(&FIELD_HEAD)?;
        let (&[high, low, history, index], &[flag]) = content.as_chunks() else { return None };
        let [high, low, history, index] = [high, low, history, index].map(u64::from_le_bytes);
        let floor = Floor { history: HistoryName(history), index: LogIndex(index) };
        Some(Self { id: WriteId([high, low]), floor, is_repetition: flag != 0 })
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::etcdserverpb::{InternalRaftRequest, PutRequest};

    const FLOOR: Floor = Floor { history: HistoryName(0xabc), index: LogIndex(17) };

    #[test]
    fn a_ticket_is_a_field_that_other_programs_skip() {
        let put = PutRequest { key: "a".into(), ..PutRequest::default() };
        let request = InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() };
        let ticket = Ticket { id: WriteId([u64::MAX, 2]), floor: FLOOR, is_repetition: true };
        let entry = ticket.before(&request.encode_to_vec());

        assert_eq!(InternalRaftRequest::decode(&entry[..]), Ok(request));
        assert_eq!(prost::encoding::decode_key(&mut &entry[..]).map(|(number, _)| number), Ok(100_000));
        assert_eq!(Ticket::of(&entry), Some(ticket));
        assert_eq!([&entry[..Ticket::BYTES - 1], &entry[Ticket::BYTES..]].map(Ticket::of), [None, None]);
    }

    #[test]
    fn a_floor_is_read_as_it_was_written() {
        assert_eq!(FLOOR.to_string(), "0000000000000abc.17");
        assert_eq!(["0000000000000abc.17", "abc", "abc.x"].map(Floor::parse), [Some(FLOOR), None, None]);
    }
}
