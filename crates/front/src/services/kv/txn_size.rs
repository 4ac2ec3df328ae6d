//! Estimates the memory of a transaction, which can be far more than its encoded size.
//!
//! A transaction must be refused before it enters the log. Afterwards every member has to apply it, also after a
//! restart.

use bytes::Bytes;
use kvorum_admission::parameters::LARGE_MESSAGE_BYTES_MIN;
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::TxnRequest;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_member::core::Core;
use kvorum_store::{decode_txn, decoded_operations_max, has_too_many_ops, sum_over_puts};

use crate::limits::COUNTED_REQUEST_BYTES_MIN;
use crate::thread::on_reader_pool;
use crate::transport::Status;

/// About what one operation takes once it is decoded.
const OPERATION_BYTES: usize = 200;

/// What one operation takes until its entry is applied, with its key in the index, its event and its reply. Measured
/// with puts.
const APPLIED_OPERATION_BYTES: usize = 700;

/// Checks a transaction before it is decoded, and returns the memory that decoding it takes.
pub fn check_encoded(core: &Core, message: &[u8]) -> Result<usize, EtcdError> {
    if message.len() < COUNTED_REQUEST_BYTES_MIN {
        return Ok(0);
    }
    if message.len() >= LARGE_MESSAGE_BYTES_MIN && has_too_many_ops(message, ops_max(core)) {
        return Err(EtcdError::TooManyOps);
    }

    let operations = decoded_operations_max(message);
    if (operations * APPLIED_OPERATION_BYTES) as u64 > core.budget.applying_bytes_max() {
        return Err(EtcdError::RequestTooLarge);
    }
    Ok(operations * OPERATION_BYTES)
}

/// The value of `--max-txn-ops`.
pub fn ops_max(core: &Core) -> usize {
    usize::try_from(core.config.requests.max_txn_ops).unwrap_or(usize::MAX)
}

/// The memory for the operations of a transaction, without those that are nested in them.
pub fn own_bytes(txn: &TxnRequest) -> usize {
    (txn.compare.len() + txn.success.len() + txn.failure.len()) * OPERATION_BYTES
}

/// The memory for the operations of nested transactions.
pub fn nested_bytes(txn: &TxnRequest) -> usize {
    let bytes = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
        Some(Request::RequestTxn(nested)) => own_bytes(nested) + nested_bytes(nested),
        _ => 0,
    });
    bytes.sum()
}

/// Whether the transaction would fail [`check_copies`] if each value was as large as a request can be.
pub fn may_copy_too_much(core: &Core, txn: &TxnRequest) -> bool {
    let copies = sum_over_puts(txn, &|put| put.ignore_value.into());
    copies.saturating_mul(core.config.requests.max_request_bytes) > core.budget.applying_bytes_max()
}

/// Fails with "request is too large" if the puts with `ignore_value` would copy too many bytes of stored values.
/// That cannot be done in slices.
pub async fn check_copies(core: &Core, txn: Bytes) -> Result<(), Status> {
    // Apply all committed writes first, or this member could measure outdated values.
    core.linearize().await?;

    // An unreadable value counts as empty, because a fault of this member's disk is no reason to refuse a write.
    let reader = core.reader.clone();
    let size = move |key: &[u8]| reader.current_size(key).unwrap_or(0) as u64;
    let sum = move || {
        let txn = decode_txn(&txn).expect("the transaction was decoded before");
        sum_over_puts(&txn, &|put| if put.ignore_value { size(&put.key) } else { 0 })
    };
    if on_reader_pool(sum).await? > core.budget.applying_bytes_max() {
        Err(EtcdError::RequestTooLarge.into())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kvorum_api::etcdserverpb::RequestOp;

    use super::*;

    #[test]
    fn nested_operations_of_both_branches_count() {
        let five_of = |request| {
            let op = RequestOp { request };
            TxnRequest { compare: Vec::new(), success: vec![op.clone(); 2], failure: vec![op; 3] }
        };
        let nest = |txn| five_of(Some(Request::RequestTxn(txn)));
        assert_eq!(nested_bytes(&five_of(None)), 0);
        assert_eq!(nested_bytes(&nest(nest(five_of(None)))), (25 + 125) * OPERATION_BYTES);
    }
}
