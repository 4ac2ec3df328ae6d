//! Encodes watch responses. An event's `KeyValue` is already encoded and shared by all its watchers; only the few bytes
//! around it are written here. The output is byte for byte what a protobuf library writes for `WatchResponse`.

pub(crate) mod streamed;

use kvorum_api::etcdserverpb::{ResponseHeader, WatchResponse};
use kvorum_api::prost::Message;
use kvorum_api::prost::length_delimiter_len;
use kvorum_store::{Event, EventKind, KvBytes, Previous};

use super::HeaderSource;
use super::outbox::{OutboxHandle, SHARE_BYTES_MIN, Sink};

/// The maximum size of a response that combines several revisions. gRPC clients accept 4 MiB by default; the margin
/// lets a proxy replace the watch id with a longer one.
const RESPONSE_BYTES_MAX: usize = 4 * 1024 * 1024 - 16;

/// What is left of that size for events, after the longest header and the longest watch id (a tag and ten bytes).
pub(super) const RESPONSE_EVENT_BYTES_MAX: usize = RESPONSE_BYTES_MAX - HEADER_BYTES_MAX - 11;

const HEADER_BYTES_MAX: usize = 56;

const TAG_HEADER: u8 = 1 << 3 | 2;
const TAG_WATCH_ID: u8 = 2 << 3;
const TAG_FRAGMENT: u8 = 7 << 3;
const TAG_EVENTS: u8 = 11 << 3 | 2;
const TAG_EVENT_TYPE: u8 = 1 << 3;
const TAG_EVENT_KV: u8 = 2 << 3 | 2;
const TAG_EVENT_PREVIOUS: u8 = 3 << 3 | 2;

/// The field which says that a further fragment follows.
pub(super) const FRAGMENT_FLAG: &[u8] = &[TAG_FRAGMENT, 1];

/// A small buffer that needs no allocation. It is large enough for an encoded response header.
#[derive(Clone, Copy)]
pub(super) struct SmallBuffer {
    bytes: [u8; HEADER_BYTES_MAX],
    length: usize,
}

impl SmallBuffer {
    fn new() -> Self {
        Self { bytes: [0; HEADER_BYTES_MAX], length: 0 }
    }

    fn push(&mut self, byte: u8) {
        self.bytes[self.length] = byte;
        self.length += 1;
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// Writes a tag and a varint: a numeric field, or the beginning of a field with that length.
#[inline(always)]
fn write_number(tag: u8, mut number: u64, mut put: impl FnMut(u8)) {
    put(tag);
    while number >= 0x80 {
        put(number as u8 | 0x80);
        number >>= 7;
    }
    put(number as u8);
}

pub(super) fn header(source: &dyn HeaderSource, revision: i64) -> ResponseHeader {
    ResponseHeader {
        cluster_id: source.cluster_id(),
        member_id: source.member_id(),
        revision,
        raft_term: source.raft_term(),
    }
}

/// The encoded header field, which all responses of one batch share.
pub(super) fn header_field(source: &dyn HeaderSource, revision: i64) -> SmallBuffer {
    let fields = [source.cluster_id(), source.member_id(), revision as u64, source.raft_term()];
    let mut inner = SmallBuffer::new();
    for (number, value) in (1u8..).zip(fields) {
        if value != 0 {
            write_number(number << 3, value, |byte| inner.push(byte));
        }
    }

    let mut field = SmallBuffer::new();
    write_number(TAG_HEADER, inner.length as u64, |byte| field.push(byte));
    for byte in inner.as_slice() {
        field.push(*byte);
    }
    field
}

/// One event as a watcher receives it.
#[derive(Clone, Copy)]
pub(super) struct EventRef<'a> {
    pub(super) event: &'a Event,
    pub(super) previous: Option<&'a KvBytes>,
}

impl<'a> EventRef<'a> {
    /// For an event that carries its previous value, if it has one.
    pub(super) fn of(event: &'a Event, wants_previous: bool) -> Self {
        let previous = match &event.previous {
            Previous::Known(kv) if wants_previous && !event.created => Some(kv),
            _ => None,
        };
        Self { event, previous }
    }

    /// The length of the `Event` message.
    fn message_length(&self) -> usize {
        let kind = if self.event.kind == EventKind::Delete { 2 } else { 0 };
        let field = |kv: &KvBytes| 1 + length_delimiter_len(kv.len()) + kv.len();
        kind + field(&self.event.kv) + self.previous.map_or(0, field)
    }

    /// The length of the event's field in the response.
    pub(super) fn field_length(&self) -> usize {
        let inner = self.message_length();
        1 + length_delimiter_len(inner) + inner
    }

    /// How much of that field each watcher needs a copy of.
    pub(super) fn copied_length(&self) -> usize {
        let values = self.previous.into_iter().chain([&self.event.kv]).map(|kv| kv.len());
        self.field_length() - values.filter(|length| *length >= SHARE_BYTES_MIN).sum::<usize>()
    }

    #[inline]
    pub(super) fn write(&self, sink: &mut impl Sink) {
        write_number(TAG_EVENTS, self.message_length() as u64, |byte| sink.put(&[byte]));
        if self.event.kind == EventKind::Delete {
            sink.put(&[TAG_EVENT_TYPE, 1]);
        }
        write_number(TAG_EVENT_KV, self.event.kv.len() as u64, |byte| sink.put(&[byte]));
        sink.put_shared(&self.event.kv);

        if let Some(previous) = self.previous {
            write_number(TAG_EVENT_PREVIOUS, previous.len() as u64, |byte| sink.put(&[byte]));
            sink.put_shared(previous);
        }
    }
}

/// What all responses to one watcher have in common.
#[derive(Clone, Copy)]
pub(super) struct ResponseShape<'a> {
    pub(super) header_field: &'a SmallBuffer,
    pub(super) watch_id: i64,
    /// Split responses at this encoded size; `None` if the watcher did not request fragments.
    pub(super) fragment_bytes: Option<usize>,
}

impl ResponseShape<'_> {
    #[inline]
    pub(super) fn write_watch_id(&self, put: impl FnMut(u8)) {
        if self.watch_id != 0 {
            write_number(TAG_WATCH_ID, self.watch_id as u64, put);
        }
    }

    /// The length of the header and the watch id, with which every response begins.
    fn base_length(&self) -> usize {
        let mut length = self.header_field.length;
        self.write_watch_id(|_| length += 1);
        length
    }
}

/// Appends the events as one response, or as several fragments. Returns the number of bytes appended.
pub(super) fn append_events(outbox: &OutboxHandle, shape: ResponseShape<'_>, events: &[EventRef<'_>]) -> usize {
    let base = shape.base_length();
    let whole = base + events.iter().map(EventRef::field_length).sum::<usize>();

    let frame = |events: &[EventRef<'_>], length: usize, more: bool| {
        outbox.append(length, events.len(), |writer| {
            writer.put(shape.header_field.as_slice());
            shape.write_watch_id(|byte| writer.put(&[byte]));
            if more {
                writer.put(FRAGMENT_FLAG);
            }
            for entry in events {
                entry.write(writer);
            }
        });
        length
    };

    let limit = match shape.fragment_bytes {
        Some(limit) if whole >= limit && events.len() > 1 => limit,
        _ => return frame(events, whole, false),
    };

    let mut rest = events;
    let mut appended = 0;
    while !rest.is_empty() {
        // As in etcd: a fragment always contains one event, and more while it stays below the limit.
        let mut length = base + 2 + rest[0].field_length();
        let mut count = 1;
        while count < rest.len() && length + rest[count].field_length() < limit {
            length += rest[count].field_length();
            count += 1;
        }
        let more = count < rest.len();
        appended += frame(&rest[..count], if more { length } else { length - 2 }, more);
        rest = &rest[count..];
    }
    appended
}

/// Appends a response without events.
pub(super) fn append_control(outbox: &OutboxHandle, response: &WatchResponse) {
    let bytes = response.encode_to_vec();
    outbox.append(bytes.len(), 0, |writer| writer.put(&bytes));
}
