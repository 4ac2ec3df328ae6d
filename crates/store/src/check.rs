//! The checks that etcd's gRPC layer makes before a request is proposed, and the cost of requests against the quota.
//! Pure functions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

/// Quota cost of a key on top of its key and value bytes.
const KEY_COST_BYTES: u64 = 256;

/// Quota cost of a lease.
pub(crate) const LEASE_COST_BYTES: u64 = 64;

pub fn check_range(request: &RangeRequest) -> Result<(), EtcdError> {
    check_key(&request.key)?;
    if SortOrder::try_from(request.sort_order).is_err() || SortTarget::try_from(request.sort_target).is_err() {
        return Err(EtcdError::InvalidSortOption);
    }
    Ok(())
}

pub fn check_put(request: &PutRequest) -> Result<(), EtcdError> {
    check_key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(EtcdError::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(EtcdError::LeaseProvided);
    }
    Ok(())
}

pub fn check_delete_range(request: &DeleteRangeRequest) -> Result<(), EtcdError> {
    check_key(&request.key)
}

/// Validates a transaction: each operation, the number of operations, and that no branch puts a key twice, or both puts
/// and deletes it.
///
/// A nested transaction may have only as many operations as its parents have left of `max_txn_ops`.
pub fn check_txn(request: &TxnRequest, max_txn_ops: usize) -> Result<(), EtcdError> {
    check_ops(request, max_txn_ops)?;
    for branch in [&request.success, &request.failure] {
        // Most branches have a single operation, which cannot conflict with itself.
        if branch.len() > 1 || branch.iter().any(|op| matches!(op.request, Some(Request::RequestTxn(_)))) {
            Written::collect(branch)?;
        }
    }
    Ok(())
}

/// Whether the transaction only reads, and so needs no log entry. A transaction with nested transactions never counts
/// as read-only.
pub fn is_read_only(request: &TxnRequest) -> bool {
    all_ranges(request, |_| true)
}

/// Whether the transaction consists only of serializable ranges, so that a member may answer it from its local state.
pub fn is_serializable_txn(request: &TxnRequest) -> bool {
    all_ranges(request, |range| range.serializable)
}

/// The bytes that a request is charged against the quota; 0 if the request stores nothing.
pub fn quota_cost(request: &InternalRaftRequest) -> u64 {
    if let Some(put) = &request.put {
        put_cost(put)
    } else if let Some(txn) = &request.txn {
        txn_cost(txn)
    } else if request.lease_grant.is_some() {
        LEASE_COST_BYTES
    } else {
        0
    }
}

pub fn put_cost(request: &PutRequest) -> u64 {
    KEY_COST_BYTES + request.key.len() as u64 + request.value.len() as u64
}

/// The quota cost of a transaction: that of its more expensive branch, including nested transactions.
pub fn txn_cost(request: &TxnRequest) -> u64 {
    sum_over_puts(request, &put_cost)
}

/// The highest sum of `size` over the puts that a transaction can execute, whichever branches it takes.
pub fn sum_over_puts(request: &TxnRequest, size: &impl Fn(&PutRequest) -> u64) -> u64 {
    let sum = |ops: &[RequestOp]| -> u64 {
        let sizes = ops.iter().map(|op| match &op.request {
            Some(Request::RequestPut(put)) => size(put),
            Some(Request::RequestTxn(txn)) => sum_over_puts(txn, size),
            _ => 0,
        });
        sizes.sum()
    };
    sum(&request.success).max(sum(&request.failure))
}

fn check_key(key: &[u8]) -> Result<(), EtcdError> {
    if key.is_empty() { Err(EtcdError::EmptyKey) } else { Ok(()) }
}

fn check_ops(request: &TxnRequest, max_txn_ops: usize) -> Result<(), EtcdError> {
    let count = request.compare.len().max(request.success.len()).max(request.failure.len());
    let Some(left) = max_txn_ops.checked_sub(count) else { return Err(EtcdError::TooManyOps) };
    for compare in &request.compare {
        check_key(&compare.key)?;
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(range)) => check_range(range)?,
            Some(Request::RequestPut(put)) => check_put(put)?,
            Some(Request::RequestDeleteRange(delete)) => check_delete_range(delete)?,
            Some(Request::RequestTxn(txn)) => check_ops(txn, left)?,
            None => return Err(EtcdError::KeyNotFound),
        }
    }
    Ok(())
}

fn all_ranges(request: &TxnRequest, accept: impl Fn(&RangeRequest) -> bool) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match &op.request {
        Some(Request::RequestRange(range)) => accept(range),
        _ => false,
    })
}

/// The keys and intervals that a branch writes, nested transactions included.
///
/// As in etcd, the `range_end` "\0" is taken literally here, as an end before every key. So a deletion of everything
/// from a key on never conflicts with a put.
#[derive(Default)]
struct Written<'a> {
    puts: BTreeSet<&'a [u8]>,
    deleted_keys: BTreeSet<&'a [u8]>,
    /// Disjoint intervals: start → end.
    deleted_intervals: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> Written<'a> {
    fn collect(ops: &'a [RequestOp]) -> Result<Self, EtcdError> {
        let mut written = Self::default();
        for op in ops {
            if let Some(Request::RequestDeleteRange(delete)) = &op.request {
                written.delete(&delete.key, &delete.range_end);
            }
        }

        for op in ops {
            if let Some(Request::RequestTxn(txn)) = &op.request {
                written.add_nested(Self::collect(&txn.success)?, Self::collect(&txn.failure)?)?;
            }
        }

        for op in ops {
            if let Some(Request::RequestPut(put)) = &op.request
                && (written.deletes(&put.key) || !written.puts.insert(&put.key))
            {
                return Err(EtcdError::DuplicateKey);
            }
        }
        Ok(written)
    }

    /// Adds the writes of a nested transaction, and fails if its puts conflict with earlier writes. Its two branches
    /// may write the same key, because only one of them is executed.
    fn add_nested(&mut self, success: Self, failure: Self) -> Result<(), EtcdError> {
        for nested in [&success, &failure] {
            if !self.puts.is_disjoint(&nested.puts) || self.deletes_any(&nested.puts) {
                return Err(EtcdError::DuplicateKey);
            }
        }
        self.absorb(success);
        self.absorb(failure);
        Ok(())
    }

    /// Adds the keys and intervals of `other`. The smaller set is always moved into the larger set, so that a key is
    /// moved only a logarithmic number of times, and not once per level of nesting.
    fn absorb(&mut self, mut other: Self) {
        for (own, others) in [(&mut self.puts, &mut other.puts), (&mut self.deleted_keys, &mut other.deleted_keys)] {
            if own.len() < others.len() {
                std::mem::swap(own, others);
            }
            #[cfg(test)]
            MOVED.set(MOVED.get() + others.len());
            // `append` walks through both sets; if there are few keys to add, inserting each is cheaper.
            if others.len() > own.len() / 16 { own.append(others) } else { own.extend(std::mem::take(others)) }
        }

        if self.deleted_intervals.len() < other.deleted_intervals.len() {
            std::mem::swap(&mut self.deleted_intervals, &mut other.deleted_intervals);
        }
        #[cfg(test)]
        MOVED.set(MOVED.get() + other.deleted_intervals.len());
        for (begin, end) in other.deleted_intervals {
            self.delete_interval(begin, end);
        }
    }

    fn delete(&mut self, key: &'a [u8], range_end: &'a [u8]) {
        if range_end.is_empty() {
            self.deleted_keys.insert(key);
        } else if key < range_end {
            self.delete_interval(key, range_end);
        }
    }

    /// Adds a deleted interval, and merges it with the intervals that it touches or overlaps.
    fn delete_interval(&mut self, mut begin: &'a [u8], mut end: &'a [u8]) {
        if let Some((&before, &before_end)) = self.deleted_intervals.range(..=begin).next_back()
            && before_end >= begin
        {
            begin = before;
            end = end.max(before_end);
        }
        let touching = |intervals: &BTreeMap<&'a [u8], &'a [u8]>, end: &[u8]| {
            let within = (Bound::Included(begin), Bound::Included(end));
            intervals.range::<[u8], _>(within).next().map(|(&after, &after_end)| (after, after_end))
        };
        while let Some((after, after_end)) = touching(&self.deleted_intervals, end) {
            end = end.max(after_end);
            self.deleted_intervals.remove(after);
        }
        self.deleted_intervals.insert(begin, end);
    }

    fn deletes(&self, key: &[u8]) -> bool {
        let upto_key = (Bound::Unbounded, Bound::Included(key));
        let interval = self.deleted_intervals.range::<[u8], _>(upto_key).next_back();
        self.deleted_keys.contains(key) || interval.is_some_and(|(_, end)| key < *end)
    }

    /// Whether this branch deletes any of `keys`. Iterates over the smaller collection and searches in the larger one.
    fn deletes_any(&self, keys: &BTreeSet<&[u8]>) -> bool {
        if keys.len() < self.deleted_intervals.len() {
            return keys.iter().any(|key| self.deletes(key));
        }
        let has_any = |(begin, end): (&&[u8], &&[u8])| {
            keys.range::<[u8], _>((Bound::Included(*begin), Bound::Excluded(*end))).next().is_some()
        };
        !self.deleted_keys.is_disjoint(keys) || self.deleted_intervals.iter().any(has_any)
    }
}

#[cfg(test)]
thread_local! {
    /// Number of keys and intervals that were moved between levels of a transaction.
    static MOVED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nest(levels: usize, innermost: Vec<RequestOp>, beside: impl Fn(usize) -> Option<RequestOp>) -> TxnRequest {
        let mut txn = TxnRequest { success: innermost, ..TxnRequest::default() };
        for level in 0..levels {
            let nested = RequestOp { request: Some(Request::RequestTxn(txn)) };
            txn = TxnRequest { success: beside(level).into_iter().chain([nested]).collect(), ..TxnRequest::default() };
        }
        txn
    }

    fn put(number: usize) -> RequestOp {
        let key = format!("{number:08}").into();
        RequestOp { request: Some(Request::RequestPut(PutRequest { key, ..PutRequest::default() })) }
    }

    fn delete(number: usize) -> RequestOp {
        let key = format!("{number:08}").into();
        let range_end = format!("{number:08}x").into();
        let delete = DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() };
        RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
    }

    /// Each level above many keys used to cost as much as the keys themselves.
    #[test]
    fn levels_do_not_multiply_the_work() {
        for operation in [put, delete] {
            MOVED.set(0);
            let txn = nest(70, (0..50).map(operation).collect(), |level| Some(operation(1000 + level)));
            assert_eq!(check_txn(&txn, 200), Ok(()));
            assert!(MOVED.get() <= 70 + 50, "{} keys moved", MOVED.get());
        }
    }

    /// However transactions are nested, a key is moved at most as often as the number of keys can be halved.
    #[test]
    fn even_nesting_moves_each_key_a_few_times() {
        fn even(first: usize, count: usize, operation: fn(usize) -> RequestOp) -> TxnRequest {
            let half = count / 2;
            let success = match half {
                0 => vec![operation(first)],
                _ => [even(first, half, operation), even(first + half, half, operation)]
                    .map(|txn| RequestOp { request: Some(Request::RequestTxn(txn)) })
                    .into(),
            };
            TxnRequest { success, ..TxnRequest::default() }
        }
        for operation in [put, delete] {
            MOVED.set(0);
            assert_eq!(check_txn(&even(0, 1024, operation), 200), Ok(()));
            assert!(MOVED.get() <= 1024 * 10 / 2, "{} keys moved", MOVED.get());
        }
    }
}
