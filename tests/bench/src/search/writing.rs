//! The search's writes: puts, deletions, transactions, and the lives of leases.

use kvorum_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseRevokeRequest,
    PutRequest, RequestOp, TxnRequest,
};
use kvorum_base::random::Random;
use prost::Message;

use super::client::Caller;
use super::meter::Work;
use super::one_of;
use super::shape::{Data, Scope};
use crate::requests::{DELETE_RANGE, LEASE_GRANT, LEASE_KEEP_ALIVE, PUT, TXN};
use crate::streams::Channel;
use crate::wire;

const LEASE_REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";

/// How often a small write is repeated, so that its cost stands out from that of the connection.
const REPEATS: u64 = 10;

#[derive(Clone, Copy, Debug)]
pub struct Write {
    kind: Kind,
    scope: Scope,
    place: u64,
    prev_kv: bool,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// Puts a key with the lease that it had.
    Put,
    /// Puts a key with `ignore_value` and `ignore_lease`.
    Touch,
    Delete,
    /// Compares all keys of the scope, and then puts one inside of `depth` nested transactions.
    Txn {
        target: CompareTarget,
        depth: u64,
    },
    KeepAlive,
    /// Grants a lease, attaches a new key, and revokes the lease.
    ShortLease,
    /// Revokes the lease of a key, and grants it again for the later actions.
    Revoke,
}

impl Write {
    pub fn draw(random: &mut Random) -> Self {
        use CompareTarget::{Create, Lease, Mod, Value, Version};
        let txn =
            Kind::Txn { target: one_of(random, &[Version, Create, Mod, Value, Lease]), depth: one_of(random, &[0, 5]) };
        let kinds = [Kind::Put, Kind::Put, Kind::Touch, Kind::Delete, Kind::Delete, txn, txn, txn, Kind::KeepAlive];
        let kind = match random.below(30) {
            0 => Kind::Revoke,
            1 | 2 => Kind::ShortLease,
            _ => one_of(random, &kinds),
        };
        // Later actions need keys, so few deletions take them all.
        let widest = if matches!(kind, Kind::Delete) && random.chance(800) { Scope::Sixteenth } else { Scope::All };
        let scope = one_of(random, &[Scope::One, Scope::Twenty, Scope::Sixteenth, widest]);
        Self { kind, scope, place: random.below(1_000), prev_kv: random.chance(400) }
    }

    pub async fn run(self, caller: &Caller, channel: &Channel) -> Result<Work, String> {
        let repeats = if matches!(self.kind, Kind::Delete | Kind::Revoke) { 1 } else { REPEATS };
        let data = caller.data;
        let (number, keys_in_scope) = data.numbers(self.scope, self.place);
        let put = PutRequest { prev_kv: self.prev_kv, ..data.put(number) };
        let (key, range_end) = data.range(self.scope, self.place);

        let mut work = Work::default();
        let mut call = async |path, request, keys| {
            let reply = channel.call(path, request).await?;
            work += Work { calls: 1, keys, reply_bytes: reply.len() as u64 };
            Ok::<_, String>(reply)
        };
        for _ in 0..repeats {
            match self.kind {
                Kind::Put => call(PUT, wire::frame(&put), 1).await?,
                Kind::Touch => {
                    call(PUT, wire::frame(&put), 1).await?;
                    let touch =
                        PutRequest { key: key.clone(), ignore_value: true, ignore_lease: true, ..Default::default() };
                    call(PUT, wire::frame(&touch), 1).await?
                }
                Kind::Delete => {
                    let delete =
                        DeleteRangeRequest { key: key.clone(), range_end: range_end.clone(), prev_kv: self.prev_kv };
                    call(DELETE_RANGE, wire::frame(&delete), keys_in_scope).await?
                }
                Kind::Txn { target, depth } => {
                    call(TXN, wire::frame(&self.txn(data, target, depth, put.clone())), keys_in_scope).await?
                }
                Kind::KeepAlive => {
                    call(LEASE_KEEP_ALIVE, wire::frame(&LeaseKeepAliveRequest { id: put.lease }), 0).await?
                }
                Kind::ShortLease => {
                    let granted = call(LEASE_GRANT, wire::frame(&LeaseGrantRequest { id: 0, ttl: 60 }), 0).await?;
                    let id = LeaseGrantResponse::decode(granted).map_err(|error| format!("grant: {error}"))?.id;
                    call(PUT, wire::frame(&PutRequest { lease: id, ..data.put(data.keys) }), 1).await?;
                    call(LEASE_REVOKE, wire::frame(&LeaseRevokeRequest { id }), 1).await?
                }
                Kind::Revoke => {
                    let id = put.lease;
                    call(LEASE_REVOKE, wire::frame(&LeaseRevokeRequest { id }), data.keys_per_lease()).await?;
                    call(LEASE_GRANT, wire::frame(&LeaseGrantRequest { id, ttl: 100_000 }), 0).await?
                }
            };
        }
        Ok(work)
    }

    /// A transaction whose comparison holds for every key, so that all are looked at.
    fn txn(self, data: Data, target: CompareTarget, depth: u64, put: PutRequest) -> TxnRequest {
        let other = match target {
            CompareTarget::Version => TargetUnion::Version(-1),
            CompareTarget::Create => TargetUnion::CreateRevision(-1),
            CompareTarget::Mod => TargetUnion::ModRevision(-1),
            CompareTarget::Value => TargetUnion::Value("no key has this value".into()),
            CompareTarget::Lease => TargetUnion::Lease(-1),
        };
        let (key, range_end) = data.range(self.scope, self.place);
        let result = CompareResult::NotEqual.into();
        let compare = vec![Compare { result, target: target.into(), key, range_end, target_union: Some(other) }];

        let only = |request| vec![RequestOp { request: Some(request) }];
        let nest = |success, _| only(Request::RequestTxn(TxnRequest { success, ..Default::default() }));
        TxnRequest { compare, success: (0..depth).fold(only(Request::RequestPut(put)), nest), failure: Vec::new() }
    }
}
