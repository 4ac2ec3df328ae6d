//! The KV service: adds the namespace to requests, removes it from replies, and answers serializable reads from the
//! [cache](crate::cache). Without a namespace, replies are passed on undecoded.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use kvorum_api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, TxnRequest, TxnResponse, request_op,
};
use kvorum_api::fields::{Content, take_field};
use kvorum_api::{Code, EtcdError};
use kvorum_client::{Connection, namespace};
use parking_lot::Mutex;
use prost::Message;

use crate::cache::{Cache, CacheKey, Cached, Keys};
use crate::grpc::Status;
use crate::limits::{
    CACHE_INVALIDATED_KEYS_MAX, OWNER_PAUSE_MAX, OWNER_PAUSE_MIN, REWRITTEN_TXN_LEVELS_MAX, TXN_LEVELS_MAX,
    TXN_PARTS_MAX,
};
use crate::metrics::Metrics;
use crate::ownership::{self, Guarded, Ownership};
use crate::permission_checks::PermissionChecks;
use crate::routes::KvMethod;
use crate::upstream::Caller;

const TXN: &str = "/etcdserverpb.KV/Txn";

/// How often a read that must not return old data asks each member, as in clientv3's `ordering`.
const READS_PER_ENDPOINT_MAX: usize = 5;

/// The KV service for all clients.
pub struct Kv {
    /// The prefix of all keys; may be empty.
    namespace: Bytes,
    cache: Mutex<Cache>,
    checks: PermissionChecks,
    /// The highest revision that any read has returned, if reads must never return an older one
    /// (`--experimental-serializable-ordering`).
    highest_revision: Option<AtomicI64>,
    /// Who owns keys, if leasing clients may (`--experimental-leasing-prefix`).
    ownership: Option<Ownership>,
    metrics: Arc<Metrics>,
}

impl Kv {
    pub fn new(namespace: Bytes, is_ordered: bool, ownership: Option<Ownership>, metrics: Arc<Metrics>) -> Self {
        let highest_revision = is_ordered.then(AtomicI64::default);
        Self {
            namespace,
            cache: Mutex::default(),
            checks: PermissionChecks::default(),
            highest_revision,
            ownership,
            metrics,
        }
    }

    /// Answers one of the service's unary calls.
    pub async fn call(
        &self,
        method: KvMethod,
        path: &'static str,
        connection: &Connection,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let is_rewritten = !self.namespace.is_empty() || self.ownership.is_some();
        let levels_max = if is_rewritten { REWRITTEN_TXN_LEVELS_MAX } else { TXN_LEVELS_MAX };
        if method == KvMethod::Txn && count_parts(&message, levels_max).ok_or_else(malformed)? > TXN_PARTS_MAX {
            return Err(EtcdError::TooManyOps.into());
        }

        let has_owners = self.ownership.is_some();
        let outcome = match method {
            KvMethod::Range => self.range(path, connection, caller, message).await,
            KvMethod::Put if has_owners => {
                self.write_unowned(request_op::Request::RequestPut, path, connection, message).await
            }
            KvMethod::DeleteRange if has_owners => {
                self.write_unowned(request_op::Request::RequestDeleteRange, path, connection, message).await
            }
            KvMethod::Txn if has_owners => {
                self.write_unowned(request_op::Request::RequestTxn, path, connection, message).await
            }
            KvMethod::Put => self.put(path, connection, message).await,
            KvMethod::DeleteRange => self.delete_range(path, connection, message).await,
            KvMethod::Txn => self.txn(path, connection, message).await,
            KvMethod::Compact => self.compact(path, connection, message).await,
        };
        if outcome.as_ref().is_err_and(denies_access) {
            self.cache.lock().forget_token(caller.token.as_ref());
        }
        self.metrics.cached_replies.set(i64::try_from(self.cache.lock().count()).unwrap_or(i64::MAX));
        outcome
    }

    async fn range(
        &self,
        path: &'static str,
        connection: &Connection,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let mut request: RangeRequest = decode(message.clone())?;
        let cache_key = CacheKey::new(caller.token.as_ref(), &request);
        // With ordering, a cached reply would be older than others.
        if request.serializable && self.highest_revision.is_none() {
            let cached = self.cache.lock().find(&cache_key, request.revision, Instant::now());
            if let Some(Cached { reply, expires }) = cached {
                let mut keys = Keys { key: request.key.clone(), end: request.range_end.clone() };
                if !self.namespace.is_empty() {
                    self.enter(&mut keys.key, &mut keys.end)?;
                }
                // The reply ages while a stalled member does not answer.
                let check = tokio::time::timeout_at(expires.into(), self.checks.confirm(caller, keys, connection));
                if check.await == Ok(true) && Instant::now() <= expires {
                    self.metrics.cache_hits.add(1);
                    return Ok(reply);
                }
            }
            self.metrics.cache_misses.add(1);
        }
        let asked = self.cache.lock().asked(Instant::now());
        if self.namespace.is_empty() {
            let reply = self.read(path, connection, message).await?;
            self.cache.lock().add(cache_key, &request, &reply, asked);
            return Ok(reply);
        }
        let unchanged = request.clone();
        self.enter(&mut request.key, &mut request.range_end)?;
        let mut reply: RangeResponse = decode(self.read(path, connection, encode(&request)).await?)?;
        reply.kvs.iter_mut().for_each(|kv| namespace::leave(&self.namespace, kv));
        let reply = encode(&reply);
        self.cache.lock().add(cache_key, &unchanged, &reply, asked);
        Ok(reply)
    }

    /// Sends a range request, to several members if one is behind.
    async fn read(&self, path: &'static str, connection: &Connection, message: Bytes) -> Result<Bytes, Status> {
        let Some(highest) = &self.highest_revision else { return Ok(connection.forward(path, message).await?) };
        let before = highest.load(Ordering::Relaxed);
        for _ in 0..READS_PER_ENDPOINT_MAX * connection.endpoints().len() {
            let reply = connection.forward(path, message.clone()).await?;
            let revision = decode::<RangeResponse>(reply.clone())?.header.map_or(0, |header| header.revision);
            if revision >= before {
                highest.fetch_max(revision, Ordering::Relaxed);
                return Ok(reply);
            }
        }
        let text = "etcdclient: no cluster members have a revision higher than the previously received revision";
        Err(Status::new(Code::Unknown, text))
    }

    async fn put(&self, path: &'static str, connection: &Connection, message: Bytes) -> Result<Bytes, Status> {
        let mut request: PutRequest = decode(message.clone())?;
        let written = [Keys::new(&request.key, &Bytes::new())];
        if self.namespace.is_empty() {
            return self.write(&written, connection.forward(path, message)).await;
        }
        self.enter(&mut request.key, &mut Bytes::new())?;
        let reply = self.write(&written, connection.forward(path, encode(&request))).await?;
        let mut reply: PutResponse = decode(reply)?;
        reply.prev_kv.iter_mut().for_each(|kv| namespace::leave(&self.namespace, kv));
        Ok(encode(&reply))
    }

    async fn delete_range(&self, path: &'static str, connection: &Connection, message: Bytes) -> Result<Bytes, Status> {
        let mut request: DeleteRangeRequest = decode(message.clone())?;
        let written = [Keys::new(&request.key, &request.range_end)];
        if self.namespace.is_empty() {
            return self.write(&written, connection.forward(path, message)).await;
        }
        self.enter(&mut request.key, &mut request.range_end)?;
        let reply = self.write(&written, connection.forward(path, encode(&request))).await?;
        let mut reply: DeleteRangeResponse = decode(reply)?;
        reply.prev_kvs.iter_mut().for_each(|kv| namespace::leave(&self.namespace, kv));
        Ok(encode(&reply))
    }

    async fn txn(&self, path: &'static str, connection: &Connection, message: Bytes) -> Result<Bytes, Status> {
        let request: TxnRequest = decode(message.clone())?;
        let mut written = Vec::new();
        collect_writes(&request, false, &mut written, TXN_LEVELS_MAX)?;
        let is_read = written.is_empty();
        let forward = async |message| match is_read {
            true => connection.forward_read(path, message).await,
            false => connection.forward(path, message).await,
        };

        written.clear();
        collect_writes(&request, true, &mut written, TXN_LEVELS_MAX)?;
        let written = all_if_many(written);
        if self.namespace.is_empty() {
            drop(request);
            return self.write(&written, forward(message)).await;
        }
        if !has_keys(&request) {
            return Err(EtcdError::EmptyKey.into());
        }
        let mut whole = RequestOp { request: Some(request_op::Request::RequestTxn(request)) };
        namespace::enter_operation(&self.namespace, &mut whole);
        let Some(request_op::Request::RequestTxn(request)) = whole.request else { return Err(malformed()) };
        let message = encode(&request);
        drop(request);
        let reply = self.write(&written, forward(message)).await?;
        let mut reply: TxnResponse = decode(reply)?;
        reply.responses.iter_mut().for_each(|response| namespace::leave_operation(&self.namespace, response));
        Ok(encode(&reply))
    }

    /// Makes a write as soon as no leasing client owns its keys. `as_operation` turns the decoded request into an
    /// operation of a transaction.
    async fn write_unowned<R: Message + Default>(
        &self,
        as_operation: fn(R) -> request_op::Request,
        path: &'static str,
        connection: &Connection,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let write = as_operation(decode(message.clone())?);
        let whole = TxnRequest { success: vec![RequestOp { request: Some(write.clone()) }], ..TxnRequest::default() };
        let mut written = Vec::new();
        collect_writes(&whole, false, &mut written, TXN_LEVELS_MAX)?;
        drop(whole);
        let Some(ownership) = self.ownership.as_ref().filter(|_| !written.is_empty()) else {
            // A transaction that only reads.
            drop(write);
            return self.txn(path, connection, message).await;
        };
        let guarded = encode(&ownership.guard(write, &written));
        drop(written);
        let mut pause = OWNER_PAUSE_MIN;
        loop {
            let owners = match ownership::outcome(decode(self.txn(TXN, connection, guarded.clone()).await?)?) {
                Guarded::Written(reply) => return Ok(reply),
                Guarded::Owned(owners) => owners,
            };
            for revocation in owners.into_iter().filter_map(ownership::revoke) {
                self.txn(TXN, connection, encode(&revocation)).await?;
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(OWNER_PAUSE_MAX);
        }
    }

    async fn compact(&self, path: &'static str, connection: &Connection, message: Bytes) -> Result<Bytes, Status> {
        let request: CompactionRequest = decode(message.clone())?;
        let reply = connection.forward(path, message).await?;
        self.cache.lock().compact(request.revision);
        Ok(reply)
    }

    /// Sends a write. Its keys leave the cache before it and after it, even if it fails or is canceled: it may have
    /// been executed.
    async fn write(
        &self,
        written: &[Keys],
        call: impl Future<Output = kvorum_client::Result<Bytes>>,
    ) -> Result<Bytes, Status> {
        let invalidation = Invalidation { cache: &self.cache, written };
        invalidation.run();
        let outcome = call.await;
        drop(invalidation);
        Ok(outcome?)
    }

    /// Adds the namespace. An empty key would become the namespace itself.
    fn enter(&self, key: &mut Bytes, end: &mut Bytes) -> Result<(), Status> {
        if key.is_empty() {
            return Err(EtcdError::EmptyKey.into());
        }
        namespace::enter(&self.namespace, key, end);
        Ok(())
    }
}

struct Invalidation<'a> {
    cache: &'a Mutex<Cache>,
    written: &'a [Keys],
}

impl Invalidation<'_> {
    fn run(&self) {
        let mut cache = self.cache.lock();
        self.written.iter().for_each(|keys| cache.invalidate(keys));
    }
}

impl Drop for Invalidation<'_> {
    fn drop(&mut self) {
        self.run();
    }
}

/// Replaces a long list of keys by the range of all keys. The list would be kept while the cluster works, and takes
/// many times the size of its request, which is all that the connection counts.
fn all_if_many(written: Vec<Keys>) -> Vec<Keys> {
    if written.len() > CACHE_INVALIDATED_KEYS_MAX { vec![Keys::ALL] } else { written }
}

/// The keys that a transaction may write, and `with_compared` those that it compares. etcd's proxy drops compared keys
/// from its cache too: that the caller compares them may mean that they have changed.
fn collect_writes(
    txn: &TxnRequest,
    with_compared: bool,
    written: &mut Vec<Keys>,
    nesting_left: usize,
) -> Result<(), Status> {
    if nesting_left == 0 {
        return Err(malformed());
    }
    if with_compared {
        written.extend(txn.compare.iter().map(|compare| Keys::new(&compare.key, &compare.range_end)));
    }
    for operation in txn.success.iter().chain(&txn.failure) {
        match &operation.request {
            Some(request_op::Request::RequestPut(put)) => written.push(Keys::new(&put.key, &Bytes::new())),
            Some(request_op::Request::RequestDeleteRange(range)) => {
                written.push(Keys::new(&range.key, &range.range_end));
            }
            Some(request_op::Request::RequestTxn(txn)) => {
                collect_writes(txn, with_compared, written, nesting_left - 1)?
            }
            Some(request_op::Request::RequestRange(_)) | None => {}
        }
    }
    Ok(())
}

/// The comparisons and operations of an encoded transaction, at all depths; `None` if it is malformed. Too many levels
/// count as too many parts.
fn count_parts(txn: &[u8], nesting_left: usize) -> Option<usize> {
    const BRANCHES: [u64; 2] = [2, 3];
    const NESTED_TXN: u64 = 4;
    let Some(nesting_left) = nesting_left.checked_sub(1) else { return Some(TXN_PARTS_MAX + 1) };
    let nested = |field, txn: &[u8]| if field == NESTED_TXN { count_parts(txn, nesting_left) } else { Some(0) };
    sum_over_fields(txn, &|field, part| {
        Some(1 + if BRANCHES.contains(&field) { sum_over_fields(part, &nested)? } else { 0 })
    })
}

/// Sums up `count` for the number and content of each field that has a length, until there are too many.
fn sum_over_fields(mut message: &[u8], count: &dyn Fn(u64, &[u8]) -> Option<usize>) -> Option<usize> {
    let mut sum = 0;
    while !message.is_empty() && sum <= TXN_PARTS_MAX {
        match take_field(&mut message)? {
            (field, Content::Bytes(content)) => sum += count(field, content)?,
            (_, Content::Truncated(_)) => return None,
            _ => {}
        }
    }
    Some(sum)
}

/// Whether no key of a transaction is empty.
fn has_keys(txn: &TxnRequest) -> bool {
    let mut operations = txn.success.iter().chain(&txn.failure);
    txn.compare.iter().all(|compare| !compare.key.is_empty())
        && operations.all(|operation| match &operation.request {
            Some(request_op::Request::RequestRange(range)) => !range.key.is_empty(),
            Some(request_op::Request::RequestPut(put)) => !put.key.is_empty(),
            Some(request_op::Request::RequestDeleteRange(range)) => !range.key.is_empty(),
            Some(request_op::Request::RequestTxn(txn)) => has_keys(txn),
            None => true,
        })
}

/// Whether a caller lost, or never had, the right to read what it may have read before.
fn denies_access(status: &Status) -> bool {
    [EtcdError::UserEmpty, EtcdError::PermissionDenied, EtcdError::InvalidAuthToken, EtcdError::AuthOldRevision]
        .iter()
        .any(|error| error.text() == status.message)
}

pub fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|_| malformed())
}

pub fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

fn malformed() -> Status {
    Status::new(Code::Internal, "grpc: error unmarshalling request: invalid protobuf message")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str) -> RequestOp {
        let put = PutRequest { key: key.into(), ..PutRequest::default() };
        RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    }

    fn nested(txn: TxnRequest) -> RequestOp {
        RequestOp { request: Some(request_op::Request::RequestTxn(txn)) }
    }

    #[test]
    fn all_keys_that_a_transaction_may_write_are_found() {
        let inner = TxnRequest { failure: vec![put("c")], ..TxnRequest::default() };
        let txn =
            TxnRequest { success: vec![put("a"), nested(inner)], failure: vec![put("b")], ..TxnRequest::default() };
        let mut written = Vec::new();
        assert_eq!(collect_writes(&txn, true, &mut written, TXN_LEVELS_MAX), Ok(()));
        assert_eq!(written.iter().map(|keys| keys.key.clone()).collect::<Vec<_>>(), ["a", "c", "b"]);
        assert_eq!(count_parts(&encode(&txn), TXN_LEVELS_MAX), Some(4));
        assert!(count_parts(&encode(&txn), 1) > Some(TXN_PARTS_MAX));
    }

    #[test]
    fn an_empty_key_is_found_at_any_depth() {
        let inner = |key| TxnRequest { success: vec![put(key)], ..TxnRequest::default() };
        let outer = |key| TxnRequest { failure: vec![nested(inner(key))], ..TxnRequest::default() };
        assert!(has_keys(&outer("a")) && !has_keys(&outer("")));
    }

    #[test]
    fn a_write_of_many_keys_empties_the_cache() {
        for (keys, left) in [(128, 1), (129, 0)] {
            let mut cache = Cache::default();
            let read = RangeRequest { key: "a".into(), ..RangeRequest::default() };
            cache.add(CacheKey::new(None, &read), &read, b"reply", cache.asked(Instant::now()));
            let cache = Mutex::new(cache);
            drop(Invalidation { cache: &cache, written: &all_if_many(vec![Keys::new(b"b", b""); keys]) });
            assert_eq!(cache.lock().count(), left);
        }
    }
}
