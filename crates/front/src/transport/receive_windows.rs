//! The HTTP/2 flow-control windows for the requests of one connection.
//!
//! A stream's window is narrow, so that a burst of large requests stays in its clients until memory is granted. But a
//! put of 1.4 MB needs 22 round trips through a window of 64 KiB. So while a granted request arrives, the window is
//! wide, and the rest of the request takes one round trip.
//!
//! h2 can only change the windows of all streams together. The connection's window then bounds what its other streams
//! send unasked, and the budget limits how many connections are wide.

use bytes::Buf;
use h2::server::Connection;
use kvorum_member::memory::{Account, WideWindow};
use kvorum_net::bursts::Bodies;

use super::GatheringSocket;
use crate::limits::CONNECTION_WINDOW_BYTES;

/// Keeps the connection's window below HTTP/2's maximum of 2 GiB.
const PAUSED_BYTES_MAX: u32 = 1 << 30;

pub struct ReceiveWindows {
    /// Set while the streams have wide windows.
    wide: Option<WideWindow>,
    /// Whether h2 has yet to narrow the windows. It does so when the client acknowledges the setting.
    is_narrowing: bool,
    connection_bytes: u32,
}

impl Default for ReceiveWindows {
    fn default() -> Self {
        Self { wide: None, is_narrowing: false, connection_bytes: CONNECTION_WINDOW_BYTES }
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
        account: &Account,
        bodies: &Bodies,
    ) -> bool {
        if self.is_narrowing {
            self.is_narrowing = !bodies.reopen_windows(account.stream_window);
        }

        let wants_wide = account.has_arriving_request() && account.paused_window() == 0;
        let mut has_changed = false;
        if wants_wide && self.wide.is_none() {
            self.wide = account.widen(CONNECTION_WINDOW_BYTES as usize);
            self.wide.take_if(|_| connection.set_initial_window_size(CONNECTION_WINDOW_BYTES).is_err());
            has_changed = self.wide.is_some();
        } else if !wants_wide && self.wide.is_some() {
            has_changed =
                self.wide.take_if(|_| connection.set_initial_window_size(account.stream_window).is_ok()).is_some();
            self.is_narrowing |= has_changed;
        }

        // Requests that wait for memory must not take the window of those that have it. With wide windows, they would
        // take the addition too.
        let paused_bytes = if self.wide.is_none() { account.paused_window().min(PAUSED_BYTES_MAX) } else { 0 };
        let connection_bytes = CONNECTION_WINDOW_BYTES + paused_bytes;
        if std::mem::replace(&mut self.connection_bytes, connection_bytes) != connection_bytes {
            connection.set_target_window_size(connection_bytes);
        }
        has_changed
    }
}
