//! The data on which the search runs its actions.

use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::future::try_join_all;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest, TxnResponse};
use kvorum_base::random::{Random, mix};
use prost::Message;

use super::one_of;
use crate::cases::auth;
use crate::requests::{self, LEASE_GRANT, TXN};
use crate::server::Server;
use crate::streams::Channel;
use crate::{trial, wire};

/// All keys begin with this.
const PREFIX: &str = "/data/";
const USER: &str = "user";

/// Long keys and values make a store smaller, so that it has at most this many bytes for each revision that was asked
/// for.
const BYTES_PER_REVISION_MAX: u64 = 2_000;
/// Below the default of `--max-request-bytes`.
const TXN_BYTES_MAX: usize = 1_000_000;
/// How many requests are under way while a store is filled.
const FILL_CALLS: usize = 32;
/// Longer than any run.
const LEASE_TTL_SECONDS: i64 = 100_000;

#[derive(Clone, Copy, Debug)]
pub struct Shape {
    order: Order,
    key_bytes: usize,
    pub value_bytes: usize,
    /// How often each key is put.
    versions: u64,
    changes_per_revision: usize,
    deleted: Deleted,
    leases: Leases,
    /// The permissions of the user who runs the actions. Without any, authentication is off.
    permissions: u64,
}

/// The order in which keys are created.
#[derive(Clone, Copy, Debug)]
enum Order {
    Ascending,
    Descending,
    Random,
}

#[derive(Clone, Copy, Debug)]
enum Deleted {
    None,
    EverySecond,
    /// The lowest nine tenths, as in a queue.
    Head,
}

#[derive(Clone, Copy, Debug)]
enum Leases {
    None,
    OneForAll,
    OneForEightKeys,
}

/// A shape at one size.
#[derive(Clone, Copy, Debug)]
pub struct Data {
    pub shape: Shape,
    pub keys: u64,
}

/// Which keys a request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    One,
    /// The same number of keys at both sizes.
    Twenty,
    Sixteenth,
    All,
}

impl Shape {
    pub fn draw(random: &mut Random) -> Self {
        Self {
            order: one_of(random, &[Order::Ascending, Order::Descending, Order::Random]),
            key_bytes: one_of(random, &[20, 20, 60, 1_000]),
            value_bytes: one_of(random, &[10, 10, 300, 2_000, 100_000]),
            versions: one_of(random, &[1, 1, 4, 100]),
            changes_per_revision: one_of(random, &[4, 100]),
            deleted: one_of(random, &[Deleted::None, Deleted::None, Deleted::EverySecond, Deleted::Head]),
            leases: one_of(random, &[Leases::None, Leases::OneForAll, Leases::OneForEightKeys]),
            permissions: one_of(random, &[0, 0, 1, 200]),
        }
    }

    pub fn with_revisions(self, revisions: u64) -> Data {
        let bytes = (self.key_bytes + self.value_bytes) as u64;
        let revisions = revisions.min(revisions * BYTES_PER_REVISION_MAX / bytes);
        Data { shape: self, keys: revisions / self.versions }.smaller(1)
    }

    /// Enables authentication if the shape has permissions, and returns the user's token.
    pub fn restrict(self, server: &Server) -> Result<Option<String>, String> {
        if self.permissions == 0 {
            return Ok(None);
        }
        auth::prepare(server, USER, &[PREFIX])?;
        for number in 1..self.permissions {
            let grant = auth::grant(USER, format!("/other/{number}").as_bytes(), &[]);
            trial::call(server.address(), auth::ROLE_GRANT_PERMISSION, wire::frame(&grant), None)?;
        }
        auth::enable(server)?;
        auth::log_in(server, USER).map(Some)
    }
}

impl Data {
    pub fn smaller(self, factor: u64) -> Self {
        Self { keys: (self.keys / factor).max(1), ..self }
    }

    /// Keys are ordered like their numbers.
    pub fn key(self, number: u64) -> Bytes {
        format!("{PREFIX}{number:0digits$}", digits = self.shape.key_bytes - PREFIX.len()).into()
    }

    /// The number of the first key of a scope, and how many keys the scope has. The last three digits of `place` say
    /// where the scope lies among all keys, in thousandths, so that it lies alike in the small and the large store.
    pub fn numbers(self, scope: Scope, place: u64) -> (u64, u64) {
        let keys = match scope {
            Scope::One => 1,
            Scope::Twenty => self.keys.min(20),
            Scope::Sixteenth => self.keys.div_ceil(16),
            Scope::All => self.keys,
        };
        (place % 1_000 * (self.keys - keys + 1) / 1_000, keys)
    }

    /// The `key` and `range_end` of a request.
    pub fn range(self, scope: Scope, place: u64) -> (Bytes, Bytes) {
        let (first, keys) = self.numbers(scope, place);
        (self.key(first), if scope == Scope::One { Bytes::new() } else { self.key(first + keys) })
    }

    /// The lease of a key; 0 if it has none.
    pub fn lease_of(self, number: u64) -> i64 {
        match self.shape.leases {
            Leases::None => 0,
            Leases::OneForAll => 1,
            Leases::OneForEightKeys => 1 + (number / 8).cast_signed(),
        }
    }

    /// How many keys were put with each lease.
    pub fn keys_per_lease(self) -> u64 {
        self.keys / self.lease_of(self.keys - 1).max(1).cast_unsigned()
    }

    pub fn put(self, number: u64) -> PutRequest {
        let value = requests::value(self.shape.value_bytes, number);
        PutRequest { key: self.key(number), value, lease: self.lease_of(number), ..Default::default() }
    }

    /// Writes the data to an empty server, and returns its revision.
    pub async fn fill(self, address: SocketAddr) -> Result<i64, String> {
        let channel = Channel::open(address).await?;
        let leases: Vec<i64> = (1..=self.lease_of(self.keys - 1)).collect();
        for ids in leases.chunks(FILL_CALLS) {
            let grant = |id: &i64| wire::frame(&LeaseGrantRequest { id: *id, ttl: LEASE_TTL_SECONDS });
            try_join_all(ids.iter().map(|id| channel.call(LEASE_GRANT, grant(id)))).await?;
        }

        let mut numbers: Vec<u64> = (0..self.keys).collect();
        match self.shape.order {
            Order::Ascending => {}
            Order::Descending => numbers.reverse(),
            Order::Random => numbers.sort_by_key(|number| mix(*number)),
        }
        let mut revision = 0;
        for _ in 0..self.shape.versions {
            revision = self.change(&channel, &numbers, |number| Request::RequestPut(self.put(number))).await?;
        }

        numbers.retain(|number| match self.shape.deleted {
            Deleted::None => false,
            Deleted::EverySecond => number % 2 == 1,
            Deleted::Head => *number < self.keys * 9 / 10,
        });
        let delete =
            |number| Request::RequestDeleteRange(DeleteRangeRequest { key: self.key(number), ..Default::default() });
        Ok(revision.max(self.change(&channel, &numbers, delete).await?))
    }

    /// Changes the keys with these numbers in transactions, and returns the last revision.
    async fn change(self, channel: &Channel, numbers: &[u64], change: impl Fn(u64) -> Request) -> Result<i64, String> {
        let Shape { changes_per_revision, key_bytes, value_bytes, .. } = self.shape;
        let per_txn = changes_per_revision.min(TXN_BYTES_MAX / (key_bytes + value_bytes));
        let txn = |numbers: &[u64]| {
            let success = numbers.iter().map(|number| RequestOp { request: Some(change(*number)) }).collect();
            channel.call(TXN, wire::frame(&TxnRequest { success, ..Default::default() }))
        };

        let mut revision = 0;
        for batch in numbers.chunks(per_txn * FILL_CALLS) {
            for reply in try_join_all(batch.chunks(per_txn).map(txn)).await? {
                let reply = TxnResponse::decode(reply).map_err(|error| format!("TxnResponse: {error}"))?;
                revision = revision.max(reply.header.unwrap_or_default().revision);
            }
        }
        Ok(revision)
    }
}
