//! Reads from a client's socket as far as the memory budget allows.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use kvorum_admission::{Account, Budget};
use kvorum_member::process::allocator;
use tokio::io::{AsyncRead, ReadBuf};

/// Reads from the connection's socket, unless an eviction is due.
#[inline]
pub fn poll_counted_read(
    account: &Account,
    socket: &mut (impl AsyncRead + Unpin),
    context: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    ready!(account.poll_may_read(context));
    let filled = buffer.filled().len();
    ready!(Pin::new(socket).poll_read(context, buffer))?;

    if account.record_read(buffer.filled().len() - filled) {
        measure_process(account.budget());
    }
    Poll::Ready(Ok(()))
}

/// Runs a step of a new connection that reads the socket by itself, such as a TLS handshake. Hundreds of them can end
/// in one round of the thread, and each connection then allocates its buffers.
pub async fn count_as_reads<T>(account: &Account, mut step: impl Future<Output = T> + Unpin) -> T {
    poll_fn(|context| {
        ready!(account.poll_may_read(context));
        if account.record_read(0) {
            measure_process(account.budget());
        }
        Pin::new(&mut step).poll(context)
    })
    .await
}

/// Tells the budget the memory of the process.
pub fn measure_process(budget: &Budget) {
    if let Some(bytes) = allocator::bytes_in_use(budget.plan().ceiling()) {
        budget.record_process(bytes);
    }
}
