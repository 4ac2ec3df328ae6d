//! Gives a stream of the JSON gateway etcd's chunks in HTTP/1.1: one for each message. Clients such as etcd3gw parse
//! each chunk by itself, and stop silently at one that holds more or less.
//!
//! A chunk begins with its length, so a message that arrives in pieces is collected first. That needs a grant. Only a
//! watch sends pieces, and it holds no grant itself.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use kvorum_gateway::reply::Json;

use crate::limits::JSON_CHUNK_BYTES_FLOOR;
use crate::memory::{Account, Charge, Grant, Pool, Purpose};

/// The buffer of Go's HTTP server. etcd writes a message and then its newline, which share a chunk if both fit.
const GO_BUFFER_BYTES: usize = 2048;

/// How the transport of a response divides it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// Each piece of the body becomes a chunk of HTTP/1.1.
    Chunks,
    /// The pieces of a long message do not matter: a WebSocket joins them, and HTTP/2 and HTTP/1.0 have no chunks.
    Other,
}

/// What happens to the message of which only a part is converted.
#[derive(Default)]
pub enum Collection {
    #[default]
    Undecided,
    /// The converted part counts as the state of a waiting call, because only the grant can free it.
    Waiting {
        grant: Grant,
        _converted: Charge,
    },
    Collecting {
        held: Charge,
        bytes_max: usize,
    },
    /// The message is too large for the member's memory, and is sent in several chunks.
    Cutting,
}

impl Collection {
    /// Whether the unfinished message in `json` must wait for its rest, of about `expected_bytes`. Pending until there
    /// is memory for that.
    pub fn poll_keep(
        &mut self,
        json: &mut Json,
        expected_bytes: usize,
        account: &Rc<Account>,
        context: &mut Context<'_>,
    ) -> Poll<bool> {
        let converted_bytes = json.unfinished_bytes();
        loop {
            *self = match self {
                Self::Undecided if converted_bytes + expected_bytes > chunk_bytes_max(account) => Self::cut(),
                Self::Undecided => Self::Waiting {
                    grant: account.grant(Pool::Memory, converted_bytes + expected_bytes),
                    _converted: account.charge(Purpose::Call, converted_bytes),
                },
                Self::Waiting { grant, .. } => {
                    let granted = ready!(Pin::new(grant).poll(context));
                    json.reserve(expected_bytes);
                    // The client has nothing to read meanwhile, so it must not count as stalled.
                    let held = account.charge(Purpose::Served, granted.bytes());
                    Self::Collecting { bytes_max: chunk_bytes_max(account).max(held.bytes()), held }
                }
                Self::Collecting { bytes_max, .. } if converted_bytes > *bytes_max => Self::cut(),
                Self::Collecting { held, .. } => {
                    held.set(held.bytes().max(converted_bytes));
                    return Poll::Ready(true);
                }
                Self::Cutting => return Poll::Ready(false),
            };
        }
    }

    fn cut() -> Self {
        tracing::warn!(
            hint = "some clients, such as etcd3gw, cannot read it; change fewer keys in one request, watch with \
                    fragment, or give the member more memory",
            "sending a watch response of the JSON gateway in several HTTP chunks, because it does not fit into memory"
        );
        Self::Cutting
    }
}

/// Removes the newline from a message after which etcd sends it as a chunk of its own, and returns that chunk.
pub fn split_newline(line: &mut Bytes) -> Option<Bytes> {
    (line.len() > GO_BUFFER_BYTES && line.ends_with(b"\n")).then(|| {
        line.truncate(line.len() - 1);
        Bytes::from_static(b"\n")
    })
}

fn chunk_bytes_max(account: &Account) -> usize {
    account.budget().room_per_thread(Pool::Memory).max(JSON_CHUNK_BYTES_FLOOR)
}
