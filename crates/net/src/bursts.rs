//! Lets a connection survive bursts of small frames and of canceled calls, with bounded memory.
//!
//! h2 reads a socket until it is empty, and closes the connection if too many DATA frames or canceled calls then wait
//! for its user. Ordinary clients reach both limits: they send one frame for each keep-alive, and all calls that timed
//! out during a pause arrive together. Higher limits would not do, because h2 never refunds the frames that it
//! discards.
//!
//! So both limits are off, and nothing accumulates instead. The [socket](crate::client_socket) pauses after
//! [`BURST_FRAMES_MAX`] frames. The connection's task then accepts all calls,
//! [compacts](crate::bodies::Bodies::compact) unread frames, and lets other tasks run before it reads on. Flow control
//! bounds the compacted bytes.

use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Buf;
use h2::server::{Builder, SendResponse};

use crate::authority::HEADER_LIST_BYTES_MAX;

/// RST_STREAM frames, and DATA frames that do not end their stream, after which a socket pauses. The read that reaches
/// this number is delivered as a whole.
pub const BURST_FRAMES_MAX: usize = 1024;

/// Streams that h2 resets because of client errors (CVE-2025-8671); when there are more, the connection gets a GOAWAY.
const ERROR_RESETS_MAX: usize = 1024;

/// Calls that were answered before their request ended, and how long h2 remembers them. The rest of such a request may
/// be on its way; for a forgotten call it counts towards [`ERROR_RESETS_MAX`].
const ENDED_CALLS_REMEMBERED: usize = 16_384;
const ENDED_CALL_MEMORY: Duration = Duration::from_secs(30);

/// h2's limits for a connection over a [`crate::client_socket::ClientSocket`].
#[must_use]
pub fn server_builder() -> Builder {
    let mut builder = Builder::new();
    builder
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_local_error_reset_streams(Some(ERROR_RESETS_MAX))
        .max_concurrent_reset_streams(ENDED_CALLS_REMEMBERED)
        .reset_stream_duration(ENDED_CALL_MEMORY)
        .max_pending_accept_reset_streams(usize::MAX)
        .data_frame_budget(usize::MAX);
    builder
}

/// Whether a call that was just accepted is canceled already. It must not be started: it no longer counts towards the
/// limit of concurrent calls (CVE-2023-44487), and its client may have sent a newer write elsewhere.
pub fn is_canceled<B: Buf>(respond: &mut SendResponse<B>) -> bool {
    respond.poll_reset(&mut Context::from_waker(Waker::noop())).is_ready()
}
