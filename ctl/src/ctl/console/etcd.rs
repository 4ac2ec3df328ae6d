//! Kvorum's `Keys` service, answered with calls that etcd has. It only reads, and every answer takes a limited number
//! of calls.
//!
//! It uses no watch: for one that begins in the past, etcd reads the changes of all keys since then, and holds up
//! writes meanwhile.

use std::time::Instant;

use bytes::Bytes;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::response_op::Response;
use kvorum_api::etcdserverpb::{
    LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseOp, TxnRequest, TxnResponse,
};
use kvorum_api::kvorumpb::{
    FirstLeaseKeysRequest, FirstLeaseKeysResponse, FirstLeasesResponse, FolderEntry, KeyRevision, ListFolderRequest,
    ListFolderResponse, ListRevisionsRequest, ListRevisionsResponse,
};
use kvorum_api::ranges::prefix_end;
use kvorum_api::{Code, EtcdError, GrpcMethod};
use kvorum_client::transport::{Failure, Sent};
use kvorum_client::{Connection, ErrorKind, Result};
use prost::Message;

use super::limits::{
    DELETED_KEY_REVISIONS_MAX, EARLIER_LIFE_REVISIONS_MAX, FIRST_LEASE_KEYS_MAX, FIRST_LEASES_MAX, FOLDER_ENTRIES_MAX,
    FOLDER_READS_MAX, FOLDER_TIME_MAX, LISTED_REVISIONS_MAX, SEARCH_READS_MAX, SEPARATOR_BYTES_MAX,
};

const ENTRIES_DEFAULT: usize = 100;
const REVISIONS_DEFAULT: usize = 10;

/// A read asks for this many keys for each entry that the previous one found, since the others may be inside of one
/// folder.
const KEYS_PER_ENTRY: usize = 8;

/// The default of `--max-txn-ops`.
const READS_PER_TXN: usize = 128;
const KEY_BYTES_PER_TXN: usize = 256 * 1024;

/// The distance between two samples is their age divided by this.
const SAMPLES_PER_AGE: i64 = 100;

/// The answer to a call that etcd lacks; `None` if there is no other way to get it.
pub async fn answer(etcd: &Connection, method: GrpcMethod, message: Bytes) -> Result<Option<Bytes>> {
    let answer = match method {
        GrpcMethod::ListFolder => list_folder(etcd, decode(message)?).await?.encode_to_vec(),
        GrpcMethod::ListRevisions => list_revisions(etcd, decode(message)?).await?.encode_to_vec(),
        GrpcMethod::FirstLeases => {
            let LeaseLeasesResponse { header, mut leases } = ask(etcd, GrpcMethod::LeaseLeases, &()).await?;
            let count = leases.len() as u64;
            leases.sort_by_key(|lease| lease.id);
            leases.truncate(FIRST_LEASES_MAX);
            FirstLeasesResponse { header, leases, count }.encode_to_vec()
        }
        GrpcMethod::FirstLeaseKeys => {
            let FirstLeaseKeysRequest { lease } = decode(message)?;
            let request = LeaseTimeToLiveRequest { id: lease, keys: true };
            let LeaseTimeToLiveResponse { header, mut keys, .. } =
                ask(etcd, GrpcMethod::LeaseTimeToLive, &request).await?;
            let count = keys.len() as u64;
            keys.sort();
            keys.truncate(FIRST_LEASE_KEYS_MAX);
            FirstLeaseKeysResponse { header, keys, count }.encode_to_vec()
        }
        _ => return Ok(None),
    };
    Ok(Some(answer.into()))
}

/// The revisions of a key, from Kvorum or etcd.
pub async fn revisions(connection: &Connection, request: ListRevisionsRequest) -> Result<ListRevisionsResponse> {
    match ask(connection, GrpcMethod::ListRevisions, &request).await {
        Err(error) if error.kind() == ErrorKind::Unimplemented => list_revisions(connection, request).await,
        answer => answer,
    }
}

pub async fn ask<A: Message + Default>(
    connection: &Connection,
    method: GrpcMethod,
    request: &impl Message,
) -> Result<A> {
    decode(connection.forward(method.path(), request.encode_to_vec().into()).await?)
}

pub fn decode<M: Message + Default>(message: Bytes) -> Result<M> {
    M::decode(message).map_err(|error| Failure::new(Code::Internal, error.to_string(), Sent::Never).into())
}

/// Reads some keys at a time, and continues behind the last folder among them.
async fn list_folder(etcd: &Connection, request: ListFolderRequest) -> Result<ListFolderResponse> {
    let ListFolderRequest { prefix, separator, start, limit, serializable } = request;
    let separator = if separator.is_empty() { b"/" } else { &separator[..] };
    if separator.len() > SEPARATOR_BYTES_MAX {
        let text = format!("the separator is longer than {SEPARATOR_BYTES_MAX} bytes");
        return Err(Failure::new(Code::InvalidArgument, text, Sent::Never).into());
    }
    let limit = if limit == 0 { ENTRIES_DEFAULT } else { FOLDER_ENTRIES_MAX.min(limit as usize) };
    let range_end = Bytes::from(prefix_end(&prefix));
    let next = start.max(prefix.clone()).max(Bytes::from_static(&[0]));
    let mut list = ListFolderResponse { next, ..ListFolderResponse::default() };
    let began = Instant::now();
    let mut found = 2;
    for _ in 0..FOLDER_READS_MAX {
        let listed = list.entries.len();
        let request = RangeRequest {
            key: list.next.clone(),
            range_end: range_end.clone(),
            limit: (KEYS_PER_ENTRY * found).min(limit + 1) as i64,
            keys_only: true,
            serializable,
            ..RangeRequest::default()
        };
        let RangeResponse { header, kvs, more, .. } = ask(etcd, GrpcMethod::Range, &request).await?;
        list.header = header;
        for key in kvs.into_iter().map(|kv| kv.key) {
            if key < list.next {
                continue;
            }
            if list.entries.len() == limit {
                return Ok(ListFolderResponse { next: key, ..list });
            }
            let name = key.get(prefix.len()..).unwrap_or_default();
            let position = name.windows(separator.len()).position(|part| part == separator);
            let folder = position.map(|position| key.slice(..prefix.len() + position + separator.len()));
            list.next = folder.as_ref().map_or_else(|| [&key[..], &[0]].concat(), |folder| prefix_end(folder)).into();
            list.entries.push(FolderEntry { is_folder: folder.is_some(), key: folder.unwrap_or(key) });
            if list.next == [0][..] || list.next == range_end {
                return Ok(ListFolderResponse { next: Bytes::new(), ..list });
            }
        }
        if !more {
            return Ok(ListFolderResponse { next: Bytes::new(), ..list });
        }
        if began.elapsed() > FOLDER_TIME_MAX {
            break;
        }
        found = (list.entries.len() - listed).max(1);
    }
    Ok(list)
}

/// Each value names the revision that wrote it, and the one before that has the previous value. Deletions leave no such
/// trace.
async fn list_revisions(etcd: &Connection, request: ListRevisionsRequest) -> Result<ListRevisionsResponse> {
    let ListRevisionsRequest { key, before, limit, .. } = request;
    let limit = if limit == 0 { REVISIONS_DEFAULT } else { LISTED_REVISIONS_MAX.min(limit as usize) };
    let RangeResponse { header, .. } = ask(etcd, GrpcMethod::Range, &read_at(&key, 0)).await?;
    let current = header.unwrap_or_default().revision;
    let mut last_revision = if before == 0 { current } else { current.min(before.saturating_sub(1)) };
    let mut search = Search { etcd, key: &key, reads: 0, per_txn: READS_PER_TXN };
    let mut revisions = Vec::new();
    while revisions.len() < limit && last_revision > 0 {
        let stored = match ask::<RangeResponse>(etcd, GrpcMethod::Range, &read_at(&key, last_revision)).await {
            Err(error) if error.is(EtcdError::Compacted) => break,
            answer => answer?.kvs.pop(),
        };
        let (revision, version) = match stored {
            Some(stored) => (stored.mod_revision, stored.version),
            None => {
                let exact =
                    if last_revision == current { DELETED_KEY_REVISIONS_MAX } else { EARLIER_LIFE_REVISIONS_MAX };
                let Some(deletion) = search.last_deletion(last_revision, exact).await? else { break };
                (deletion, 0)
            }
        };
        revisions.push(KeyRevision { revision, version, last_revision, change: None });
        last_revision = revision - 1;
    }
    Ok(ListRevisionsResponse { header, revisions })
}

fn read_at(key: &Bytes, revision: i64) -> RangeRequest {
    RangeRequest { key: key.clone(), revision, keys_only: true, ..RangeRequest::default() }
}

/// Looks for a key in past revisions. Counting one key only touches etcd's index in memory, and is never interrupted.
struct Search<'a> {
    etcd: &'a Connection,
    key: &'a Bytes,
    reads: usize,
    /// Shrinks when etcd refuses a transaction.
    per_txn: usize,
}

impl Search<'_> {
    /// The revision that deleted the key, which does not exist at `from`. Beyond the last `exact` revisions, it misses
    /// a key that existed for less than one in [`SAMPLES_PER_AGE`] of the revisions since.
    async fn last_deletion(&mut self, from: i64, exact: i64) -> Result<Option<i64>> {
        let older = |revision: &i64| Some(revision - 1 - (from - revision - exact).max(0) / SAMPLES_PER_AGE);
        let mut absent = from;
        let mut present = loop {
            let count = self.per_txn.min(KEY_BYTES_PER_TXN.div_ceil(self.key.len().max(1)));
            let samples = std::iter::successors(older(&absent), older).take_while(|revision| *revision > 0);
            let samples: Vec<i64> = samples.take(count).collect();
            if samples.is_empty() || self.reads >= SEARCH_READS_MAX {
                return Ok(None);
            }
            match self.first_present(&samples).await {
                Ok(Some(index)) => {
                    absent = samples[..index].last().copied().unwrap_or(absent);
                    break samples[index];
                }
                Ok(None) => absent = samples[samples.len() - 1],
                // One compacted revision fails the whole transaction.
                Err(error) if error.is(EtcdError::Compacted) || error.is(EtcdError::TooManyOps) => {
                    self.per_txn = samples.len() / 2;
                }
                Err(error) => return Err(error),
            }
        };
        while absent - present > 1 {
            let middle = present.midpoint(absent);
            match self.first_present(&[middle]).await? {
                Some(_) => present = middle,
                None => absent = middle,
            }
        }
        Ok(Some(absent))
    }

    /// The index of the first of these revisions at which the key exists.
    async fn first_present(&mut self, revisions: &[i64]) -> Result<Option<usize>> {
        self.reads += 1;
        let count = |revision: &i64| {
            let request = RangeRequest { count_only: true, ..read_at(self.key, *revision) };
            RequestOp { request: Some(Request::RequestRange(request)) }
        };
        let request = TxnRequest { success: revisions.iter().map(count).collect(), ..TxnRequest::default() };
        let TxnResponse { responses, .. } = ask(self.etcd, GrpcMethod::Txn, &request).await?;
        let is_present =
            |answer: &ResponseOp| matches!(&answer.response, Some(Response::ResponseRange(range)) if range.count > 0);
        Ok(responses.iter().take(revisions.len()).position(is_present))
    }
}
