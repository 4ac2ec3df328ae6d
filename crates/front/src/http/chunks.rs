//! Gives a stream of the JSON gateway etcd's chunks in HTTP/1.1: one for each message. Clients such as etcd3gw parse
//! each chunk by itself, and stop silently at one that holds more or less. The frames of a WebSocket are made alike.
//!
//! A chunk begins with its length, so a message that arrives in pieces is collected first. That needs a grant. Only a
//! watch sends pieces, and it holds no grant itself. The grant ends with the collection, and what then waits for the
//! client is [shared](Share) with other watchers.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use kvorum_admission::{Account, Charge, Grant, Pool, Purpose};

use super::body::Chunk;
use crate::limits::JSON_CHUNK_BYTES_FLOOR;
use crate::transport::{Block, PRIVATE_BYTES_MAX, Share};

/// The buffer of Go's HTTP server. etcd writes a message and then its newline, which share a chunk if both fit.
const GO_BUFFER_BYTES: usize = 2048;

/// How the transport of a response divides it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// Each piece of the body becomes a chunk of HTTP/1.1.
    Chunks,
    /// Each piece of a stream becomes a frame of a WebSocket.
    Frames,
    /// The pieces of a long message do not matter: HTTP/2 and HTTP/1.0 have no chunks.
    Other,
}

/// The part of a message that is converted and not sent yet.
#[derive(Default)]
pub struct Collector {
    collection: Collection,
    blocks: Vec<Rc<Block>>,
    /// What follows the blocks.
    end: Vec<u8>,
    /// The length of the blocks and the end together.
    bytes: usize,
}

impl Collector {
    /// Adds the next piece of a message, and returns the message once it is complete.
    pub fn add(&mut self, json: Bytes, account: &Rc<Account>) -> Option<Chunk> {
        let is_complete = json.ends_with(b"\n");
        let chunk = if is_complete && self.bytes == 0 && json.len() <= PRIVATE_BYTES_MAX {
            Chunk::new(json, account)
        } else {
            self.append(&json);
            is_complete.then(|| self.take(account))?
        };
        self.collection = Collection::Undecided;
        Some(chunk)
    }

    /// Waits for the memory to collect the rest of the message, of about `expected_bytes`. If the message is too large
    /// for that, returns the part that has arrived.
    pub fn poll_room(
        &mut self,
        expected_bytes: usize,
        account: &Rc<Account>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Chunk>> {
        if self.bytes == 0 || ready!(self.collection.poll_keep(self.bytes, expected_bytes, account, context)) {
            return Poll::Ready(None);
        }
        Poll::Ready(Some(self.take(account)))
    }

    fn append(&mut self, json: &[u8]) {
        self.bytes += json.len();
        self.end.extend_from_slice(json);

        let mut start = 0;
        while let Some(block) = Block::first_of(&self.end[start..]) {
            start += block.bytes().len();
            self.blocks.push(block);
        }
        self.end.drain(..start);
    }

    fn take(&mut self, account: &Rc<Account>) -> Chunk {
        self.bytes = 0;
        let shares = std::mem::take(&mut self.blocks).into_iter().map(|block| Share::new(block, account)).collect();
        // The copy leaves out the buffer's spare capacity, which is not counted.
        Chunk::with_shares(shares, Bytes::copy_from_slice(&std::mem::take(&mut self.end)), account)
    }
}

/// What happens to the message of which only a part is converted.
#[derive(Default)]
enum Collection {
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
    /// Whether the converted part must wait for the rest of its message. Pending until there is memory for that.
    fn poll_keep(
        &mut self,
        converted_bytes: usize,
        expected_bytes: usize,
        account: &Rc<Account>,
        context: &mut Context<'_>,
    ) -> Poll<bool> {
        loop {
            *self = match self {
                Self::Undecided if converted_bytes + expected_bytes > chunk_bytes_max(account) => Self::cut(),
                Self::Undecided => Self::Waiting {
                    grant: account.grant(Pool::Memory, converted_bytes + expected_bytes),
                    _converted: account.charge(Purpose::Call, converted_bytes),
                },
                Self::Waiting { grant, .. } => {
                    let granted = ready!(Pin::new(grant).poll(context));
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
            "sending a watch response of the JSON gateway in several HTTP chunks or WebSocket frames, because it does \
             not fit into memory"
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
