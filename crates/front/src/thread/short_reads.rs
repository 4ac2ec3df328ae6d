//! Short reads of the database, such as a get at an old revision. Handing such a read to the reader pool costs more
//! than the read itself, so a reader thread does as many as are waiting, and returns their results together.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use kvorum_admission::Account;
use kvorum_api::Code;
use kvorum_base::fair_queue::{Choice, FairQueue};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::on_reader_pool;
use crate::limits::{READER_THREADS_PER_WORKER, SHORT_READS_BYTES_MAX, SHORT_READS_TIME_MAX};
use crate::transport::Status;

/// Runs on a reader thread, and returns the size of its result.
type Read = Box<dyn FnOnce() -> (usize, Delivery) + Send>;

/// Passes a result to its call. It runs on the connection thread, where waking the call needs no system call.
type Delivery = Box<dyn FnOnce() + Send>;

type Waiting = Mutex<FairQueue<Option<IpAddr>, Read>>;

#[derive(Default)]
pub struct ShortReads {
    waiting: Arc<Waiting>,
    /// How many tasks run [`Self::serve`].
    servers: Cell<usize>,
}

impl ShortReads {
    /// Runs `read` on the reader pool. It returns its result, and the bytes that the result holds.
    pub fn read<T: Send + 'static, R: FnOnce() -> (T, usize) + Send + 'static>(
        self: &Rc<Self>,
        account: &Account,
        read: R,
    ) -> impl Future<Output = Result<T, Status>> + use<T, R> {
        let (sender, result) = oneshot::channel();
        let read: Read = Box::new(move || {
            let (found, bytes) = read();
            (bytes, Box::new(move || drop(sender.send(found))))
        });
        self.waiting.lock().push(account.caller.address, account.caller.connection, read);

        if self.servers.get() < READER_THREADS_PER_WORKER {
            self.servers.update(|servers| servers + 1);
            tokio::task::spawn_local(Rc::clone(self).serve());
        }
        async { result.await.map_err(|_| Status::new(Code::Internal, "cannot read the database: a read has panicked")) }
    }

    async fn serve(self: Rc<Self>) {
        while !self.waiting.lock().is_empty() {
            let waiting = Arc::clone(&self.waiting);
            let deliveries = on_reader_pool(move || read_batch(&waiting)).await;
            deliveries.into_iter().flatten().for_each(|deliver| deliver());
        }
        self.servers.update(|servers| servers - 1);
    }
}

/// A batch is limited in size, because nobody counts its memory, and in time, because its first result waits for its
/// last one.
fn read_batch(waiting: &Waiting) -> Vec<Delivery> {
    let began = Instant::now();
    let mut deliveries = Vec::new();
    let mut batch_bytes = 0;
    for read in std::iter::from_fn(|| waiting.lock().take(|_| Choice::Take)) {
        let (bytes, delivery) = read();
        deliveries.push(delivery);
        batch_bytes += bytes;
        if batch_bytes >= SHORT_READS_BYTES_MAX || began.elapsed() >= SHORT_READS_TIME_MAX {
            break;
        }
    }
    deliveries
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue_of(reads: impl IntoIterator<Item = fn() -> usize>) -> Waiting {
        let waiting = Waiting::default();
        reads.into_iter().for_each(|read| waiting.lock().push(None, 0, Box::new(move || (read(), Box::new(|| ())))));
        waiting
    }

    #[test]
    fn a_large_or_slow_read_ends_its_batch() {
        let large: fn() -> usize = || SHORT_READS_BYTES_MAX;
        let slow = || {
            std::thread::sleep(SHORT_READS_TIME_MAX);
            0
        };
        let waiting = queue_of([large, slow, || 0]);
        assert_eq!([(); 4].map(|()| read_batch(&waiting).len()), [1, 1, 1, 0]);
    }
}
