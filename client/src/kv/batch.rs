//! Batches: any number of operations, sent in order as transactions that the server accepts. Not atomic.

use std::collections::HashSet;
use std::fmt;

use kvorum_api::etcdserverpb::RequestOp;
use prost::Message;

use super::{Kv, Op, OpResponse};
use crate::error::{Error, ErrorKind, EtcdError, Result, Sent};
use crate::transport::BoxFuture;

/// Operations in one transaction of a batch: the default of the server's `--max-txn-ops`.
pub const BATCH_OPERATIONS_MAX: usize = 128;

/// Bytes of operations in one transaction of a batch; a larger operation is sent alone.
///
/// Servers read requests up to 512 KiB above their `--max-request-bytes`, and refuse those with etcd's own error, so
/// that a batch can retry with smaller parts. A still larger request gets gRPC's error, which is the same as for an
/// answer that is too large, and leaves open whether anything was executed.
pub const BATCH_BYTES_MAX: usize = 500 * 1024;

impl Kv {
    /// Executes any number of operations in order, and returns their answers. **A batch is not atomic**: other clients
    /// see its parts one after another, and it stops halfway after an error or when its future is dropped.
    ///
    /// Each part is a transaction with the timeout of a call. Parts get smaller if the server's limits are lower than
    /// [`BATCH_OPERATIONS_MAX`] and [`BATCH_BYTES_MAX`]. A key may be written more than once; the last write wins.
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use kvorum_client::Put;
    ///
    /// let answers = client.kv().batch((0..300).map(|number| Put::new(format!("jobs/{number}"), "new"))).await?;
    /// assert_eq!(answers.len(), 300);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The error of the first part that failed, and how far the batch got. No part is executed twice.
    pub fn batch(
        &self,
        operations: impl IntoIterator<Item: Into<Op>>,
    ) -> BoxFuture<'static, Result<Vec<OpResponse>, BatchError>> {
        let operations = operations.into_iter().map(Into::into).collect();
        Box::pin(self.clone().send_batch(operations))
    }

    async fn send_batch(self, operations: Vec<Op>) -> Result<Vec<OpResponse>, BatchError> {
        let mut done = Vec::with_capacity(operations.len());
        let mut operations_max = BATCH_OPERATIONS_MAX;
        let mut bytes_max = BATCH_BYTES_MAX;
        while done.len() < operations.len() {
            let rest = &operations[done.len()..];
            let (count, bytes) = self.first_part(&rest[..rest.len().min(operations_max)], bytes_max);
            let error = match self.send_part(&rest[..count]).await {
                Ok(answers) => {
                    done.extend(answers);
                    continue;
                }
                Err(error) => error,
            };

            let can_split = count > 1 && !error.maybe_applied();
            match error.kind() {
                ErrorKind::Etcd(EtcdError::TooManyOps) if can_split => operations_max = count / 2,
                ErrorKind::Etcd(EtcdError::RequestTooLarge) | ErrorKind::TooLarge if can_split => bytes_max = bytes / 2,
                _ => return Err(BatchError { done, in_doubt: if error.maybe_applied() { count } else { 0 }, error }),
            }
        }
        Ok(done)
    }

    /// How many of the operations make up the next transaction, at least one, and their size in bytes.
    fn first_part(&self, operations: &[Op], bytes_max: usize) -> (usize, usize) {
        let mut bytes = 0;
        let mut keys = HashSet::new();
        let mut puts = false;
        let mut deletes_range = false;
        for (index, operation) in operations.iter().enumerate() {
            // Servers refuse a transaction that puts a key and also writes it in another operation.
            let may_conflict = match operation {
                Op::Get(_) => false,
                Op::Put(put) => {
                    puts = true;
                    !keys.insert(&put.request.key)
                }
                Op::Delete(delete) => {
                    deletes_range |= !delete.request.range_end.is_empty();
                    !keys.insert(&delete.request.key)
                }
                // A transaction is sent alone: nested in another, it would be allowed fewer operations.
                Op::Txn(_) => return (index.max(1), bytes),
            };

            let mut request = RequestOp::from(operation.clone());
            self.enter_operation(&mut request);
            let with_this = bytes + request.encoded_len();
            if index > 0 && (may_conflict || (puts && deletes_range) || with_this > bytes_max) {
                return (index, bytes);
            }
            bytes = with_this;
        }
        (operations.len(), bytes)
    }

    async fn send_part(&self, part: &[Op]) -> Result<Vec<OpResponse>> {
        let answers = match part {
            [Op::Txn(txn)] => vec![self.perform(txn.clone()).await?],
            _ => self.txn().then(part.to_vec()).await?.responses,
        };
        if answers.len() != part.len() {
            return Err(Error::protocol("the answer to a transaction does not match its operations"));
        }
        Ok(answers)
    }
}

/// Why a batch stopped, and where: the first `done.len()` operations were executed, the next `in_doubt` may have been,
/// and the rest were not.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
#[error("{}: {error}", self.progress())]
pub struct BatchError {
    /// The answers to the operations that were executed.
    pub done: Vec<OpResponse>,
    /// How many further operations may have been executed, either all of them or none.
    pub in_doubt: usize,
    /// The error of the part that failed. Any of its operations may be the cause, not only the first.
    pub error: Error,
}

impl BatchError {
    fn progress(&self) -> String {
        let doubt = if self.in_doubt > 0 { format!(", with {} more in doubt", self.in_doubt) } else { String::new() };
        format!("the batch stopped after {} operations{doubt}", self.done.len())
    }
}

/// Leaves out the answers, which contain values.
impl fmt::Debug for BatchError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {:?}", self.progress(), self.error)
    }
}

/// The error of the batch as a whole: it is not safe to retry once any part was executed.
impl From<BatchError> for Error {
    fn from(stopped: BatchError) -> Self {
        let progress = stopped.progress();
        let error = stopped.error.prefixed(&progress);
        if stopped.done.is_empty() { error } else { error.with_sent(Sent::Maybe) }
    }
}
