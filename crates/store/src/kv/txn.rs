//! Transactions that write: first evaluate all compares, then check everything that could fail, then write.
//!
//! As in etcd, the compares of nested transactions are also evaluated before the first write. Their outcomes form a
//! *path* through the tree of transactions, and only the operations on that path are checked and executed. Until the
//! path is known, nothing is written and no lock is held for long.

use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use kvorum_api::{EtcdError, LeaseId};

use super::compare::{CompareWalk, Compared};
use super::index::{Interval, Overwritten};
use super::pending::ReplyField;
use super::range::{View, resolve_revision};
use super::write::WriteSession;
use crate::backend::BackendError;
use crate::keyspace::key_value::KeyValueParts;
use crate::operations::OperationCounts;
use crate::reply::{OpReply, Reply, TxnReply};
use crate::revision::KvBytes;
use crate::shared::SharedStore;

/// Why a request to the key space failed. Nothing was changed, unless the backend failed.
#[derive(Debug)]
pub(crate) enum RequestError {
    Etcd(EtcdError),
    Backend(BackendError),
}

impl From<EtcdError> for RequestError {
    fn from(error: EtcdError) -> Self {
        Self::Etcd(error)
    }
}

impl From<BackendError> for RequestError {
    fn from(error: BackendError) -> Self {
        Self::Backend(error)
    }
}

/// The branch that a transaction takes, followed by those of its nested transactions in execution order. True means the
/// `success` branch.
type Path = [bool];

/// Chooses the branches of a transaction at the current revision, and checks that it can be executed.
pub(crate) fn prepare(shared: &SharedStore, request: &TxnRequest) -> Result<Vec<bool>, RequestError> {
    let mut path = Vec::new();
    let mut operations = OperationCounts::default();
    choose_branches(shared, request, &mut path, &mut operations)?;
    let checked = check_txn(shared, request, &mut path.as_slice(), &mut operations);
    shared.operations.add(&operations);
    checked.map(|()| path).map_err(RequestError::Etcd)
}

fn choose_branches(
    shared: &SharedStore,
    request: &TxnRequest,
    path: &mut Vec<bool>,
    operations: &mut OperationCounts,
) -> Result<(), BackendError> {
    let mut succeeded = true;
    for compare in &request.compare {
        operations.ranges += 1;
        if !holds(shared, compare)? {
            succeeded = false;
            break;
        }
    }

    path.push(succeeded);
    for op in branch(request, succeeded) {
        if let Some(Request::RequestTxn(nested)) = &op.request {
            choose_branches(shared, nested, path, operations)?;
        }
    }
    Ok(())
}

fn holds(shared: &SharedStore, compare: &Compare) -> Result<bool, BackendError> {
    let mut walk = CompareWalk::default();
    loop {
        if let Compared::Decided(holds) = walk.step(shared, compare, shared.revision(), true)? {
            return Ok(holds);
        }
    }
}

/// Makes etcd's checks of revisions, leases and existing keys for all operations in the chosen branches (`path`),
/// before anything is written.
fn check_txn(
    shared: &SharedStore,
    request: &TxnRequest,
    path: &mut &Path,
    operations: &mut OperationCounts,
) -> Result<(), EtcdError> {
    let succeeded = next_branch(path);
    for op in branch(request, succeeded) {
        match &op.request {
            Some(Request::RequestRange(range)) => {
                check_txn_revision(shared, range.revision, shared.revision())?;
            }
            Some(Request::RequestPut(put)) => {
                check_put(shared, put)?;
                operations.ranges += u64::from(reads_previous(put));
            }
            Some(Request::RequestTxn(nested)) => check_txn(shared, nested, path, operations)?,
            Some(Request::RequestDeleteRange(_)) | None => {}
        }
    }
    Ok(())
}

/// etcd's check of the revision of a range inside a transaction. Unlike for a plain range, a negative revision can fail
/// as compacted here.
pub(crate) fn check_txn_revision(shared: &SharedStore, requested: i64, current: i64) -> Result<(), EtcdError> {
    match requested {
        0 => Ok(()),
        requested if requested > current => Err(EtcdError::FutureRev),
        requested if shared.is_unreadable(requested) => Err(EtcdError::Compacted),
        _ => Ok(()),
    }
}

pub(crate) fn check_range(shared: &SharedStore, request: &RangeRequest) -> Result<(), EtcdError> {
    match resolve_revision(shared, request.revision, shared.revision()) {
        Ok(_) => Ok(()),
        Err(error) => Err(error.etcd().expect("only revisions were checked")),
    }
}

pub(crate) fn check_put(shared: &SharedStore, request: &PutRequest) -> Result<(), EtcdError> {
    // No member proposes such a put, but anybody at the peer port can. A record without a key could not be read.
    if request.key.is_empty() {
        return Err(EtcdError::EmptyKey);
    }
    if request.lease != 0 && !shared.leases.read().contains(LeaseId(request.lease)) {
        return Err(EtcdError::LeaseNotFound);
    }
    let needs_previous = request.ignore_value || request.ignore_lease;
    let exists = || shared.index.read().entry(&request.key).is_some_and(|entry| entry.is_live());
    if needs_previous && !exists() {
        return Err(EtcdError::KeyNotFound);
    }
    Ok(())
}

/// Whether etcd reads the key before this put. Such a read counts as a range in the metrics.
fn reads_previous(request: &PutRequest) -> bool {
    request.prev_kv || request.ignore_value || request.ignore_lease
}

/// Executes requests. Each request must have passed [`prepare`], `check_range` or `check_put`, according to its kind.
impl WriteSession<'_> {
    pub(crate) fn txn(&mut self, request: &TxnRequest, path: &Path) -> Result<Reply, BackendError> {
        let mut rest = path;
        let mut reply = self.nested_txn(request, &mut rest)?;
        assert!(rest.is_empty(), "a transaction executes all branches that its compares have chosen");
        reply.revision = self.revision();
        Ok(Reply::Txn(reply))
    }

    fn nested_txn(&mut self, request: &TxnRequest, path: &mut &Path) -> Result<TxnReply, BackendError> {
        let succeeded = next_branch(path);
        self.decide(i64::from(succeeded));
        let ops = branch(request, succeeded);
        let mut responses = Vec::with_capacity(if self.reads.has_requester() { ops.len() } else { 0 });

        for op in ops {
            let (revision, reply) = match &op.request {
                Some(Request::RequestRange(range)) => (self.revision(), self.range(range)),
                Some(Request::RequestPut(put)) => {
                    let reply = self.put_request(put)?;
                    (self.revision(), reply)
                }
                Some(Request::RequestDeleteRange(delete)) => {
                    let reply = self.delete_request(delete);
                    (self.revision(), reply)
                }
                Some(Request::RequestTxn(nested)) => (0, Reply::Txn(self.nested_txn(nested, path)?)),
                None => (0, Reply::Empty),
            };
            if self.reads.has_requester() {
                responses.push(OpReply { revision, reply });
            }
        }

        Ok(TxnReply { succeeded, responses, revision: 0 })
    }

    pub(crate) fn range(&mut self, request: &RangeRequest) -> Reply {
        if !self.reads.has_requester() {
            return Reply::Empty;
        }
        self.spend(1);
        self.operations.ranges += 1;
        let mut view = self.view(ReplyField::Range);
        if request.revision > 0 {
            view = View::at(request.revision, view.revision);
        }
        self.reads.range(self.shared, &self.index, request, view)
    }

    pub(crate) fn delete_request(&mut self, request: &DeleteRangeRequest) -> Reply {
        let interval = Interval::new(&request.key, &request.range_end);
        self.operations.deletes += 1;
        self.operations.ranges += u64::from(request.prev_kv);

        if !request.prev_kv || !self.reads.has_requester() {
            let deleted = self.delete(&interval, &mut |_| {});
            self.decide(deleted);
            return Reply::DeleteRange { deleted, previous: Vec::new() };
        }

        // Collect the previous values while deleting. If a value is only on disk, or the entry has used up its budget
        // for reads, give up and defer a read of the range as it was before the deletion.
        let shared = self.shared;
        let mut budget = self.reads.budget;
        let view = self.view(ReplyField::DeleteRange { deleted: 0 });
        let mut previous = Some(Vec::new());
        let deleted = self.delete(&interval, &mut |old| {
            let value = old.value.or_else(|| shared.overlay.read().value(old.stamp.revision));
            match (&mut previous, value) {
                (Some(values), Some(value)) if budget.admits(value.len()) => values.push(value),
                _ => previous = None,
            }
        });
        self.decide(deleted);
        self.reads.budget = budget;

        match previous.filter(|previous| previous.len() as i64 == deleted) {
            Some(previous) => Reply::DeleteRange { deleted, previous },
            None => {
                let key = request.key.clone();
                let range_end = request.range_end.clone();
                let read = RangeRequest { key, range_end, ..RangeRequest::default() };
                self.reads.defer(read, view, ReplyField::DeleteRange { deleted })
            }
        }
    }

    pub(crate) fn put_request(&mut self, request: &PutRequest) -> Result<Reply, BackendError> {
        self.operations.puts += 1;
        self.operations.put_bytes += (request.key.len() + request.value.len()) as u64;
        self.operations.ranges += u64::from(reads_previous(request));

        let view = self.view(ReplyField::Put);
        let overwritten = if request.ignore_value || request.ignore_lease {
            self.put_with_kept_fields(request)?
        } else {
            self.put(&request.key, &request.value, LeaseId(request.lease))
        };
        let Some(old) = overwritten.filter(|_| request.prev_kv && self.reads.has_requester()) else {
            return Ok(Reply::Put { previous: None });
        };

        match old.value.or_else(|| self.shared.overlay.read().value(old.stamp.revision)) {
            Some(previous) if self.reads.budget.admits(previous.len()) => Ok(Reply::Put { previous: Some(previous) }),
            _ => {
                let read = RangeRequest { key: request.key.clone(), ..RangeRequest::default() };
                Ok(self.reads.defer(read, view, ReplyField::Put))
            }
        }
    }

    /// Executes a put with `ignore_value` or `ignore_lease`. What it writes depends on the stored value, so every
    /// member reads that value, even a member on which no client waits for the reply.
    fn put_with_kept_fields(&mut self, request: &PutRequest) -> Result<Option<Overwritten>, BackendError> {
        // The key existed when the transaction was checked. But an earlier operation may have deleted it, with a range
        // that etcd's check for duplicate keys misses. etcd panics in that case; here the key is created again.
        let previous: Option<KvBytes> = self.current(&request.key)?;
        let parts = previous.as_deref().and_then(KeyValueParts::parse).unwrap_or_default();
        let value = if request.ignore_value { parts.value } else { &request.value };
        let lease = if request.ignore_lease { parts.lease } else { request.lease };
        let overwritten = self.put(&request.key, value, LeaseId(lease));
        Ok(overwritten.map(|old| Overwritten { value: previous, ..old }))
    }
}

fn next_branch(path: &mut &Path) -> bool {
    let (first, rest) = path.split_first().expect("choose_branches() visited the same transactions");
    *path = rest;
    *first
}

fn branch(request: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded { &request.success } else { &request.failure }
}
