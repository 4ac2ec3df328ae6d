//! The data of the scripted cluster: keys, their events, and leases. A clone is a snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::etcdserverpb::compare::TargetUnion;
use kvorum_api::etcdserverpb::range_request::SortOrder;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::response_op::Response;
use kvorum_api::etcdserverpb::{
    Compare, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseOp, TxnRequest,
    TxnResponse,
};
use kvorum_api::{EtcdError, mvccpb};
use tokio::time::Instant;

use crate::{Event, EventExt, EventType, KeyValue};

#[derive(Clone, Default)]
pub(super) struct Store {
    pub(super) revision: i64,
    pub(super) compacted: i64,
    pub(super) events: Vec<Event>,
    keys: BTreeMap<Bytes, KeyValue>,
    /// For each lease, its TTL in seconds and the time of its last renewal.
    leases: BTreeMap<i64, (i64, Instant)>,
}

impl Store {
    pub(super) fn put(&mut self, request: PutRequest) -> Result<PutResponse, EtcdError> {
        let PutRequest { key, value, lease, .. } = request;
        if lease != 0 && !self.leases.contains_key(&lease) {
            return Err(EtcdError::LeaseNotFound);
        }
        self.revision += 1;
        let old = self.keys.get(&key);
        let create_revision = old.map_or(self.revision, |old| old.create_revision);
        let version = old.map_or(1, |old| old.version + 1);
        let kv = KeyValue { key, create_revision, mod_revision: self.revision, version, value, lease };
        self.keys.insert(kv.key.clone(), kv.clone());
        self.record(EventType::Put, kv);
        Ok(PutResponse::default())
    }

    pub(super) fn delete(&mut self, key: Bytes) {
        if self.keys.remove(&key).is_some() {
            self.revision += 1;
            self.record(EventType::Delete, KeyValue { key, mod_revision: self.revision, ..KeyValue::default() });
        }
    }

    fn record(&mut self, kind: EventType, kv: KeyValue) {
        self.events.push(mvccpb::Event { r#type: kind.into(), kv: Some(kv), prev_kv: None });
    }

    /// Sorts by the revision of creation, the only order that recipes ask for.
    pub(super) fn range(&self, request: &RangeRequest) -> Result<RangeResponse, EtcdError> {
        let mut kvs: Vec<KeyValue> = match request.revision {
            0 => self.keys.values().filter(|kv| covers(&request.key, &request.range_end, &kv.key)).cloned().collect(),
            revision if revision > self.revision => return Err(EtcdError::FutureRev),
            revision if revision < self.compacted => return Err(EtcdError::Compacted),
            revision => Vec::from_iter(self.key_at(&request.key, revision)),
        };
        let count = kvs.len() as i64;
        kvs.retain(|kv| request.max_create_revision == 0 || kv.create_revision <= request.max_create_revision);
        kvs.sort_by_key(|kv| kv.create_revision);
        if request.sort_order() == SortOrder::Descend {
            kvs.reverse();
        }
        if request.limit > 0 {
            kvs.truncate(request.limit as usize);
        }
        if request.count_only {
            kvs.clear();
        } else if request.keys_only {
            // etcd 3.7 answers from its index, which has no leases either.
            kvs = kvs.into_iter().map(|kv| KeyValue { value: Bytes::new(), lease: 0, ..kv }).collect();
        }
        Ok(RangeResponse { kvs, count, ..RangeResponse::default() })
    }

    /// The key of an event as it was before the event, unless that revision is compacted.
    pub(super) fn previous(&self, event: &Event) -> Option<KeyValue> {
        self.key_at(event.key(), event.revision() - 1).filter(|_| event.revision() > self.compacted)
    }

    fn key_at(&self, key: &[u8], revision: i64) -> Option<KeyValue> {
        let last = self.events.iter().rfind(|event| event.key() == key && event.revision() <= revision)?;
        last.kv.clone().filter(|_| !last.is_delete())
    }

    pub(super) fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, EtcdError> {
        let succeeded = request.compare.iter().all(|compare| self.holds(compare));
        let operations = if succeeded { request.success } else { request.failure };
        let responses = operations.into_iter().map(|operation| self.perform(operation.request.unwrap()));
        Ok(TxnResponse { header: None, succeeded, responses: responses.collect::<Result<_, _>>()? })
    }

    fn holds(&self, compare: &Compare) -> bool {
        let kv = self.keys.get(&compare.key);
        match compare.target_union {
            Some(TargetUnion::CreateRevision(expected)) => kv.map_or(0, |kv| kv.create_revision) == expected,
            Some(TargetUnion::ModRevision(expected)) => kv.map_or(0, |kv| kv.mod_revision) == expected,
            Some(TargetUnion::Lease(expected)) => kv.map_or(0, |kv| kv.lease) == expected,
            _ => panic!("{compare:?}"),
        }
    }

    fn perform(&mut self, request: Request) -> Result<ResponseOp, EtcdError> {
        let response = match request {
            Request::RequestRange(range) => Response::ResponseRange(self.range(&range)?),
            Request::RequestPut(put) => Response::ResponsePut(self.put(put)?),
            Request::RequestDeleteRange(delete) => {
                self.delete(delete.key);
                Response::ResponseDeleteRange(DeleteRangeResponse::default())
            }
            Request::RequestTxn(txn) => Response::ResponseTxn(self.txn(txn)?),
        };
        Ok(ResponseOp { response: Some(response) })
    }

    pub(super) fn grant(&mut self, id: i64, ttl_seconds: i64) {
        self.leases.insert(id, (ttl_seconds, Instant::now()));
    }

    /// Returns the TTL; 0 if there is no such lease.
    pub(super) fn renew(&mut self, id: i64) -> i64 {
        let Some((ttl_seconds, renewed)) = self.leases.get_mut(&id) else { return 0 };
        *renewed = Instant::now();
        *ttl_seconds
    }

    /// Renews all leases, as a new leader does.
    pub(super) fn renew_all(&mut self) {
        self.leases.values_mut().for_each(|(_, renewed)| *renewed = Instant::now());
    }

    /// The remaining time, rounded down.
    pub(super) fn ttl_seconds(&self, id: i64) -> i64 {
        let remaining =
            |(ttl, renewed): &(i64, Instant)| Duration::from_secs(*ttl as u64).saturating_sub(renewed.elapsed());
        self.leases.get(&id).map_or(-1, |lease| remaining(lease).as_secs() as i64)
    }

    pub(super) fn revoke(&mut self, id: i64) {
        self.leases.remove(&id);
        self.keys_of(id).into_iter().for_each(|key| self.delete(key));
    }

    pub(super) fn keys_of(&self, lease: i64) -> Vec<Bytes> {
        self.keys.values().filter(|kv| kv.lease == lease).map(|kv| kv.key.clone()).collect()
    }

    pub(super) fn expired_lease(&self) -> Option<i64> {
        let mut leases = self.leases.iter();
        leases.find(|(_, (ttl, renewed))| renewed.elapsed() >= Duration::from_secs(*ttl as u64)).map(|(id, _)| *id)
    }
}

pub(super) fn covers(first: &[u8], end: &[u8], key: &[u8]) -> bool {
    if end.is_empty() { key == first } else { first <= key && key < end }
}
