//! A client for tests: etcd's services as tonic generates them, and shorthands for common calls, which panic if the
//! call fails. It does not use the client library, so a bug there cannot hide one in a server.

use kvorum_api::etcdserverpb as pb;
use kvorum_api::mvccpb::Event;
use pb::auth_client::AuthClient;
use pb::cluster_client::ClusterClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use pb::watch_client::WatchClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::wait::LONG;

/// A connection to one member, opened at the first call. Clones share it.
#[derive(Clone, Debug)]
pub struct Client {
    /// Host and port.
    pub address: String,
    channel: Channel,
}

impl Client {
    /// Opens a separate connection to `http://…`. Must be called within a runtime, to which the connection then
    /// belongs.
    ///
    /// # Panics
    /// If `url` is not a URL.
    pub fn new(url: &str) -> Client {
        let address = url.split_once("://").map_or(url, |(_, address)| address).to_owned();
        let endpoint = Endpoint::from_shared(url.to_owned()).expect("a member's URL is valid");
        Client { address, channel: endpoint.timeout(LONG).connect_lazy() }
    }

    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel()).max_encoding_message_size(usize::MAX).max_decoding_message_size(usize::MAX)
    }

    pub fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel())
    }

    pub fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel())
    }

    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel()).max_decoding_message_size(usize::MAX)
    }

    pub fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel())
    }

    /// Puts a key and returns the revision.
    pub async fn put(&self, key: &str, value: impl AsRef<[u8]>) -> i64 {
        self.try_put(put(key, value)).await.expect("a put succeeds")
    }

    pub async fn try_put(&self, request: pb::PutRequest) -> Result<i64, Status> {
        let response = self.kv().put(request).await?.into_inner();
        Ok(response.header.expect("a header").revision)
    }

    /// The value of a key, which must be text.
    pub async fn get(&self, key: &str) -> Option<String> {
        let response = self.kv().range(key_range(key)).await.expect("a range succeeds").into_inner();
        response.kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).expect("tests put text"))
    }

    pub async fn status(&self) -> pb::StatusResponse {
        self.try_status().await.expect("a status")
    }

    pub async fn try_status(&self) -> Result<pb::StatusResponse, Status> {
        Ok(self.maintenance().status(pb::StatusRequest {}).await?.into_inner())
    }

    pub async fn applied_index(&self) -> u64 {
        self.status().await.raft_applied_index
    }

    pub async fn compact(&self, revision: i64, physical: bool) -> Result<(), Status> {
        self.kv().compact(pb::CompactionRequest { revision, physical }).await.map(drop)
    }

    /// Fills an empty store with overwritten, leased, deleted and compacted keys, and values longer than a page.
    /// Deletes the keys from number 50 up to `deleted_end`. Returns the last revision.
    pub async fn fill(&self, puts: usize, keys: usize, deleted_end: usize, compacted: i64) -> i64 {
        const LEASE: i64 = 77;
        let key = |number: usize| format!("key/{number:04}");
        self.lease().lease_grant(pb::LeaseGrantRequest { ttl: 100_000, id: LEASE }).await.expect("a lease is granted");
        for number in 0..puts {
            let length = if number % 97 == 0 { 70_000 } else { number % 300 };
            let lease = if number % 10 == 0 { LEASE } else { 0 };
            let request = pb::PutRequest { lease, ..put(&key(number % keys), vec![b'v'; length]) };
            self.try_put(request).await.expect("a key is put");
        }
        let delete = pb::DeleteRangeRequest { key: key(50).into(), range_end: key(deleted_end).into(), prev_kv: false };
        self.kv().delete_range(delete).await.expect("keys are deleted");
        self.compact(compacted, true).await.expect("the compaction succeeds");
        self.put("last", "one").await
    }

    /// A summary of the stored data, which a refused request must leave unchanged.
    pub async fn fingerprint(&self) -> Fingerprint {
        let hashed = self.maintenance().hash_kv(pb::HashKvRequest { revision: 0 }).await.expect("a hash").into_inner();
        let leases = self.lease().lease_leases(pb::LeaseLeasesRequest {}).await.expect("leases").into_inner().leases;
        Fingerprint {
            revision: hashed.header.expect("a header").revision,
            hash: hashed.hash,
            compact_revision: hashed.compact_revision,
            leases: leases.len(),
        }
    }

    /// Grants a lease with this TTL in seconds and returns its ID.
    pub async fn grant(&self, ttl: i64) -> i64 {
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        self.lease().lease_grant(request).await.expect("a lease is granted").into_inner().id
    }

    pub async fn time_to_live(&self, id: i64) -> pb::LeaseTimeToLiveResponse {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let mut lease = self.lease().max_decoding_message_size(usize::MAX);
        lease.lease_time_to_live(request).await.expect("a time to live").into_inner()
    }

    pub async fn keep_alive(&self) -> KeepAlive {
        let (requests, receiver) = mpsc::unbounded_channel();
        let responses = self.lease().lease_keep_alive(UnboundedReceiverStream::new(receiver)).await;
        KeepAlive { requests, responses: responses.expect("a stream of renewals").into_inner() }
    }

    /// Opens a watch stream and creates one watcher on it.
    pub async fn watch(&self, request: pb::WatchCreateRequest) -> Watch {
        // etcd sends the stream's headers only with the first response.
        let first = pb::watch_request::RequestUnion::CreateRequest(request);
        let mut watch = self.open_watch_stream(Some(first)).await;
        let created = watch.next().await;
        assert!(created.created, "{created:?}");
        watch
    }

    pub async fn watch_stream(&self) -> Watch {
        self.open_watch_stream(None).await
    }

    async fn open_watch_stream(&self, first: Option<pb::watch_request::RequestUnion>) -> Watch {
        let (requests, receiver) = mpsc::unbounded_channel();
        if first.is_some() {
            requests.send(pb::WatchRequest { request_union: first }).expect("the receiver is here");
        }
        let mut client = WatchClient::new(self.channel()).max_decoding_message_size(usize::MAX);
        let responses = client.watch(UnboundedReceiverStream::new(receiver)).await.expect("a watch stream");
        Watch { requests, responses: responses.into_inner() }
    }
}

/// A summary of a member's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    pub revision: i64,
    pub hash: u32,
    pub compact_revision: i64,
    pub leases: usize,
}

/// An open watch stream.
pub struct Watch {
    pub requests: mpsc::UnboundedSender<pb::WatchRequest>,
    pub responses: tonic::Streaming<pb::WatchResponse>,
}

impl Watch {
    pub fn send(&self, request: pb::watch_request::RequestUnion) {
        let request = pb::WatchRequest { request_union: Some(request) };
        self.requests.send(request).expect("the stream is open");
    }

    pub fn create(&self, request: pb::WatchCreateRequest) {
        self.send(pb::watch_request::RequestUnion::CreateRequest(request));
    }

    pub async fn next(&mut self) -> pb::WatchResponse {
        self.responses.message().await.expect("the stream continues").expect("there is a response")
    }

    /// The events of the next response.
    pub async fn events(&mut self) -> Vec<Event> {
        let response = self.next().await;
        assert!(!response.events.is_empty(), "{response:?}");
        response.events
    }

    /// Skips the remaining responses and returns the status that ends the stream.
    pub async fn end(&mut self) -> Status {
        loop {
            match self.responses.message().await {
                Ok(Some(_)) => {}
                Ok(None) => return Status::ok(""),
                Err(status) => return status,
            }
        }
    }
}

/// An open keep-alive stream.
pub struct KeepAlive {
    requests: mpsc::UnboundedSender<pb::LeaseKeepAliveRequest>,
    responses: tonic::Streaming<pb::LeaseKeepAliveResponse>,
}

impl KeepAlive {
    /// Renews a lease and returns the TTL in the response.
    pub async fn renew(&mut self, id: i64) -> i64 {
        self.ask(id);
        self.ttl().await
    }

    pub fn ask(&self, id: i64) {
        self.requests.send(pb::LeaseKeepAliveRequest { id }).expect("the stream is open");
    }

    pub async fn ttl(&mut self) -> i64 {
        self.responses.message().await.expect("the stream continues").expect("there is a response").ttl
    }
}

pub fn put(key: &str, value: impl AsRef<[u8]>) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.as_ref().to_vec().into(), ..pb::PutRequest::default() }
}

pub fn put_op(put: pb::PutRequest) -> pb::RequestOp {
    pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
}

/// A transaction without comparisons.
pub fn put_all(puts: impl IntoIterator<Item = pb::PutRequest>) -> pb::TxnRequest {
    pb::TxnRequest { success: puts.into_iter().map(put_op).collect(), ..pb::TxnRequest::default() }
}

/// A transaction of `groups` times 1,024 reads. No path through its nesting has more than 128 operations.
pub fn nested_reads(groups: usize) -> pb::TxnRequest {
    use pb::request_op::Request::{RequestRange, RequestTxn};
    let repeat = |request, count| pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(request) }; count],
        ..Default::default()
    };
    let group = repeat(RequestTxn(repeat(RequestRange(key_range("k")), 32)), 32);
    repeat(RequestTxn(group), groups)
}

/// The range of one key.
pub fn key_range(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), ..pb::RangeRequest::default() }
}

/// The range of all keys.
pub fn whole_range() -> pb::RangeRequest {
    pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..pb::RangeRequest::default() }
}

/// A watcher of all keys.
pub fn watch_all() -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: vec![0].into(), range_end: vec![0].into(), ..pb::WatchCreateRequest::default() }
}
