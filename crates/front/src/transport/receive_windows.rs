//! The HTTP/2 flow-control windows for the requests of one connection.
//!
//! A stream's window is narrow, so that a burst of large requests stays in its clients until memory is granted. But a
//! put of 1.4 MB needs 22 round trips through a window of 64 KiB. So while a granted request arrives, the window is
//! wide, and the rest of the request takes one round trip. The window is also wide after a burst of small messages on
//! streams, such as creations of watches.
//!
//! h2 can only change the windows of all streams together. The connection's window then bounds what its other streams
//! send unasked, and the budget limits how many connections are wide.

use std::pin::Pin;
use std::task::Context;

use bytes::Buf;
use h2::server::Connection;
use kvorum_admission::parameters::BURST_TIME;
use kvorum_admission::{Account, WideWindow};
use kvorum_net::bodies::Bodies;
use tokio::time::Sleep;

use super::{Flusher, GatheringSocket};
use crate::limits::CONNECTION_WINDOW_BYTES;

/// Keeps the connection's window below HTTP/2's maximum of 2 GiB.
const PAUSED_BYTES_MAX: u32 = 1 << 30;

pub struct ReceiveWindows {
    width: Width,
    /// Kept until the member has read what the client has sent through wide windows.
    permit: Option<WideWindow>,
    /// Runs for [`BURST_TIME`] after each burst.
    burst: Option<Pin<Box<Sleep>>>,
    /// [`Bodies::unread_bytes`], as far as wide windows may have let them in.
    unread_bytes: usize,
    /// [`Flusher::received_bytes`] when `unread_bytes` was counted.
    counted_at_bytes: u64,
    /// The SETTINGS frames that the member has sent, including that of the handshake.
    sent_settings: u64,
    connection_bytes: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Width {
    Narrow,
    Wide,
    /// The member has sent SETTINGS with the narrow window. Streams stay wide until the client acknowledges that frame.
    Narrowing,
}

impl Default for ReceiveWindows {
    fn default() -> Self {
        Self {
            width: Width::Narrow,
            permit: None,
            burst: None,
            unread_bytes: 0,
            counted_at_bytes: 0,
            sent_settings: 1,
            connection_bytes: CONNECTION_WINDOW_BYTES,
        }
    }
}

impl ReceiveWindows {
    /// Adapts the windows to the connection's requests. Returns whether h2 has a new frame to send.
    ///
    /// Call this after each poll of the connection. h2 rejects a setting while the last one is unacknowledged, and the
    /// acknowledgement leads to another poll.
    #[inline]
    pub fn adapt(
        &mut self,
        connection: &mut Connection<GatheringSocket, impl Buf>,
        socket: &Flusher,
        account: &Account,
        bodies: &Bodies,
        context: &mut Context<'_>,
    ) -> bool {
        if self.width == Width::Narrowing
            && socket.acknowledged_settings() >= self.sent_settings
            && bodies.reopen_windows(account.stream_window)
        {
            self.width = Width::Narrow;
        }

        // The member stops reading a stream whose client takes no responses. While that stream is wide, it can fill the
        // connection's whole window.
        self.count_unread(socket, account, bodies);
        let is_clogged = self.unread_bytes >= CONNECTION_WINDOW_BYTES as usize / 2;

        let paused_bytes = account.paused_window().min(PAUSED_BYTES_MAX);
        let is_in_burst = self.is_in_burst(account, context);
        let wants_wide = (account.has_arriving_request() || is_in_burst) && paused_bytes == 0 && !is_clogged;
        if wants_wide && self.permit.is_none() {
            self.permit = account.widen(CONNECTION_WINDOW_BYTES as usize);
        }

        let change = match (self.width, wants_wide && self.permit.is_some()) {
            (Width::Narrow | Width::Narrowing, true) => Some((Width::Wide, CONNECTION_WINDOW_BYTES)),
            (Width::Wide, false) => Some((Width::Narrowing, account.stream_window)),
            _ => None,
        };
        let mut has_changed = false;
        if let Some((width, bytes)) = change
            && connection.set_initial_window_size(bytes).is_ok()
        {
            self.width = width;
            self.sent_settings += 1;
            has_changed = true;
        }
        if self.width == Width::Narrow && paused_bytes == 0 && self.unread_bytes <= account.stream_window as usize {
            self.permit = None;
        }

        // Requests that are not being read must not take the window of the others. With wide windows, they would take
        // the addition too.
        let added_bytes = match self.width {
            Width::Wide => 0,
            Width::Narrow if is_clogged => paused_bytes + CONNECTION_WINDOW_BYTES,
            Width::Narrow | Width::Narrowing => paused_bytes,
        };
        let connection_bytes = CONNECTION_WINDOW_BYTES + added_bytes;
        if std::mem::replace(&mut self.connection_bytes, connection_bytes) != connection_bytes {
            connection.set_target_window_size(connection_bytes);
        }
        has_changed
    }

    /// Updates `unread_bytes`. That visits every stream of the connection, so a connection with wide windows does it
    /// only once for each `stream_window` bytes that it receives.
    #[inline]
    fn count_unread(&mut self, socket: &Flusher, account: &Account, bodies: &Bodies) {
        if self.permit.is_none() {
            return;
        }
        let received_bytes = socket.received_bytes();
        if self.width == Width::Narrow || received_bytes - self.counted_at_bytes >= account.stream_window.into() {
            (self.unread_bytes, self.counted_at_bytes) = (bodies.unread_bytes(), received_bytes);
        }
    }

    /// Whether the client's last burst of requests was less than [`BURST_TIME`] ago.
    /// The connection's task is woken after that time, so that it narrows the windows.
    #[inline]
    fn is_in_burst(&mut self, account: &Account, context: &mut Context<'_>) -> bool {
        if account.take_burst() {
            self.burst = Some(Box::pin(tokio::time::sleep(BURST_TIME)));
        }
        self.burst = self.burst.take().and_then(|mut end| end.as_mut().poll(context).is_pending().then_some(end));
        self.burst.is_some()
    }
}
