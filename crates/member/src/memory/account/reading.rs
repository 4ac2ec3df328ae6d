//! Keeps requests that need no memory grant from filling the process.
//!
//! If thousands of clients send at once, one round of a thread's tasks reads hundreds of megabytes, before the member
//! measures its memory again. So a thread measures the process itself once it has read much. After an overrun, it reads
//! nothing more until it has closed some connections. That pause depends on no client, so it cannot last.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use kvorum_config::memory::anonymous_bytes;
use tokio::io::{AsyncRead, ReadBuf};

use super::Account;
use crate::limits::{CONNECTION_BYTES, WAITING_CALL_BYTES};

/// The approximate size of the smallest gRPC request on the wire. It bounds how many calls one socket read can start.
const REQUEST_BYTES_MIN: usize = 32;

impl Account {
    /// Reads from the connection's socket, unless an eviction is due.
    #[inline]
    pub fn poll_read(
        &self,
        socket: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.all.is_overrun() {
            self.all.paused_readers.borrow_mut().push(context.waker().clone());
            return Poll::Pending;
        }

        let filled = buffer.filled().len();
        ready!(Pin::new(socket).poll_read(context, buffer))?;
        self.record_read(buffer.filled().len() - filled);
        Poll::Ready(Ok(()))
    }

    #[inline]
    fn record_read(&self, bytes: usize) {
        self.active_at_sweep.set(self.all.sweeps.get());

        // Reading even a few bytes from the socket can make h2 or hyper enlarge the connection's buffers.
        let taken_bytes = CONNECTION_BYTES as usize + bytes * (WAITING_CALL_BYTES / REQUEST_BYTES_MIN);
        let unmeasured_bytes = self.all.unmeasured_bytes.get() + taken_bytes;
        if unmeasured_bytes < self.budget().unmeasured_bytes_max() {
            return self.all.unmeasured_bytes.set(unmeasured_bytes);
        }

        self.all.unmeasured_bytes.set(0);
        if let Some(bytes) = anonymous_bytes() {
            self.budget().guard_process(bytes + self.budget().socket_bytes());
        }
    }
}
