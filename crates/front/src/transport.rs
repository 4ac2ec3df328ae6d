//! How the bytes of a call come and go. Nothing here knows the member's state or a service.
//!
//! - [`port`] is what is known about a connection before its first byte; [`browser_access`] decides which web pages may
//!   make requests.
//! - [`grpc`] reads the messages of a [`call`] and sends its responses: over HTTP/2, or over a [`reply_channel`] if the
//!   member calls its own services. [`call_record`] and [`stream_meter`] collect what the log and the metrics learn of
//!   it.
//! - [`socket`] gathers writes into few system calls. [`payload`] and [`incomplete_message`] count the memory of
//!   a slow client, and [`inflate_turns`] limits how much time its compressed requests take.
//! - [`receive_windows`] decides how much a client may send before the member reads it.

mod browser_access;
mod call;
mod call_record;
mod counted_read;
mod grpc;
mod incomplete_message;
mod inflate_turns;
mod message_boundaries;
mod payload;
mod port;
mod receive_windows;
mod reply_channel;
mod shared_blocks;
mod socket;
mod stream_meter;

pub use browser_access::{Access, Admission, Arrival, NOT_LISTED, NOT_LOGGED_IN, allow_origin};
pub use call::{Call, deadline_reached};
pub use call_record::{CallRecord, add_wait};
pub use counted_read::{count_as_reads, measure_process, poll_counted_read};
pub use grpc::{
    HEAD_BYTES, MESSAGE_BYTES_MAX, MessageReader, Messages, Responder, Status, StreamResponder, begin_frame, decode,
    decode_streamed, finish_frame, finish_head, frame_of, frame_of_reply, malformed, until_capacity,
};
pub use incomplete_message::IncompleteMessage;
pub use inflate_turns::InflateTurns;
pub use payload::Payload;
pub use port::{ConnectionConfig, ConnectionInfo, Port, PortContent};
pub use receive_windows::{ConnectionWindow, StreamWindows, WideningBody};
pub use reply_channel::{ReplyPart, ReplyReceiver};
pub use shared_blocks::{Block, PRIVATE_BYTES_MAX, Share};
pub use socket::{Flusher, GatheringSocket, gather};
pub use stream_meter::StreamMeter;
