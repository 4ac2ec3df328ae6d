//! Request bodies, and the sources that provide them. Keys and values are the same in each run, so that runs can be
//! compared.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kvorum_api::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest, request_op};
use kvorum_base::random::Random;

use crate::load::{Load, Source};
use crate::wire;

pub const PUT: &str = "/etcdserverpb.KV/Put";
pub const RANGE: &str = "/etcdserverpb.KV/Range";
pub const TXN: &str = "/etcdserverpb.KV/Txn";
pub const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
pub const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub const MEMBER_ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
pub const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";
pub const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
pub const STATUS: &str = "/etcdserverpb.Maintenance/Status";
pub const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub const LEASE_KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// The value size of a small put.
pub const VALUE_BYTES: usize = 256;
/// The value size of the keys that large ranges return.
pub const RANGE_VALUE_BYTES: usize = 300;

/// How many keys the put cases overwrite, in an order that jumps around.
pub const PUT_KEYS: u64 = 10_000;

/// A request must fit into one frame.
const TXN_BYTES_MAX: usize = 16_000;
/// The default of `--max-txn-ops`.
const TXN_OPERATIONS_MAX: usize = 128;
/// The tags and lengths of the fields of a put in a transaction.
const PUT_OVERHEAD_BYTES: usize = 13;

const FILL_CONNECTIONS: usize = 10;
const FILL_STREAMS: usize = 50;

/// A key of 43 bytes: `name`, then digits. The range end for all keys of a name is `name` and `~`. The floor takes a
/// `name` of the form `range/COUNT/` as the number of keys to return.
pub fn key(name: &str, number: u64) -> Bytes {
    let digits = 43 - name.len();
    Bytes::from(format!("{name}{number:0digits$}"))
}

/// Incompressible bytes that depend only on `seed`.
pub fn value(length: usize, seed: u64) -> Bytes {
    let mut random = Random::new(seed);
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        bytes.extend_from_slice(&random.number().to_le_bytes());
    }
    bytes.truncate(length);
    Bytes::from(bytes)
}

pub fn put_body(key: Bytes, value: Bytes) -> Bytes {
    wire::frame(&PutRequest { key, value, ..Default::default() })
}

/// A linearizable read of one key.
pub fn read_body(key: Bytes) -> Bytes {
    wire::frame(&RangeRequest { key, ..Default::default() })
}

/// A linearizable range over all keys that begin with `range/COUNT/`.
pub fn range_body(count: u64) -> Bytes {
    let range_end = Bytes::from(format!("{}~", range_name(count)));
    wire::frame(&RangeRequest { key: Bytes::from(range_name(count)), range_end, ..Default::default() })
}

pub fn range_name(count: u64) -> String {
    format!("range/{count}/")
}

/// Puts of 256 bytes over 10,000 keys.
pub fn puts(connections: usize, streams: usize) -> Load {
    puts_over("put/", PUT_KEYS, VALUE_BYTES, connections, streams)
}

/// Puts over `keys` keys that begin with `name`.
pub fn puts_over(name: &'static str, keys: u64, value_bytes: usize, connections: usize, streams: usize) -> Load {
    let bodies: Arc<[Bytes]> =
        (0..keys).map(|number| put_body(key(name, number), value(value_bytes, number))).collect();
    let source = move |connection| -> Box<dyn Source> {
        // The step has no common divisor with the number of keys, so each connection visits all of them, from its own
        // start.
        let next = connection * (bodies.len() / connections.max(1));
        Box::new(Ring { bodies: bodies.clone(), next, step: 7919 })
    };
    Load { path: PUT, connections, streams, source: Box::new(source), tls: None, token: None }
}

/// Repeats the same request.
pub fn repeat(path: &'static str, body: Bytes, connections: usize, streams: usize) -> Load {
    let source = move |_| -> Box<dyn Source> { Box::new(Ring { bodies: Arc::new([body.clone()]), next: 0, step: 1 }) };
    Load { path, connections, streams, source: Box::new(source), tls: None, token: None }
}

/// Sends `count` requests once each; `body` creates them from their number.
pub fn each(path: &'static str, count: u64, body: impl Fn(u64) -> Bytes + Send + Sync + 'static) -> Load {
    let next = Arc::new(AtomicU64::new(0));
    let body = Arc::new(body);
    let source = move |_| -> Box<dyn Source> {
        let next = next.clone();
        let body = body.clone();
        Box::new(Each { next, count, body: Box::new(move |number| body(number)) })
    };
    Load {
        path,
        connections: FILL_CONNECTIONS,
        streams: FILL_STREAMS,
        source: Box::new(source),
        tls: None,
        token: None,
    }
}

/// Puts `count` keys that begin with `name`, once each, in increasing order.
pub fn fill(name: &str, count: u64, value_bytes: usize) -> Load {
    let name = name.to_owned();
    each(PUT, count, move |number| put_body(key(&name, number), value(value_bytes, number)))
}

/// As [`fill`], but many times faster: with several keys in each transaction.
pub fn fill_in_transactions(name: &'static str, count: u64, value_bytes: usize) -> Load {
    put_in_transactions(move |number| key(name, number), count, value_bytes)
}

/// The same for keys of equal length, which `key` makes from their number.
pub fn put_in_transactions(key: impl Fn(u64) -> Bytes + Send + Sync + 'static, count: u64, value_bytes: usize) -> Load {
    let keys_per_txn =
        (TXN_BYTES_MAX / (value_bytes + key(0).len() + PUT_OVERHEAD_BYTES)).min(TXN_OPERATIONS_MAX) as u64;
    let put = move |number: u64| {
        let put = PutRequest { key: key(number), value: value(value_bytes, number), ..Default::default() };
        RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    };
    let txns = each(TXN, count.div_ceil(keys_per_txn), move |txn| {
        let success = (txn * keys_per_txn..count.min((txn + 1) * keys_per_txn)).map(&put).collect();
        wire::frame(&TxnRequest { success, ..Default::default() })
    });
    Load { connections: 4, streams: 3, ..txns }
}

/// A linearizable read of the number of keys that begin with `name`.
pub fn count_body(name: &str) -> Bytes {
    let key = name.to_owned().into();
    let range_end = format!("{name}~").into();
    wire::frame(&RangeRequest { key, range_end, count_only: true, ..Default::default() })
}

struct Ring {
    bodies: Arc<[Bytes]>,
    next: usize,
    step: usize,
}

impl Source for Ring {
    fn request(&mut self, _stream: usize) -> Option<Bytes> {
        let body = self.bodies[self.next].clone();
        self.next = (self.next + self.step) % self.bodies.len();
        Some(body)
    }
}

struct Each {
    next: Arc<AtomicU64>,
    count: u64,
    body: Box<dyn Fn(u64) -> Bytes>,
}

impl Source for Each {
    fn request(&mut self, _stream: usize) -> Option<Bytes> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        (number < self.count).then(|| (self.body)(number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_have_their_sizes_and_repeat() {
        assert_eq!(key("put/", 7).len(), 43);
        assert_eq!(key(&range_name(1000), 7).len(), 43);
        assert_eq!(value(VALUE_BYTES, 3).len(), VALUE_BYTES);
        assert_eq!(value(300, 3), value(300, 3));
        assert_ne!(value(300, 3), value(300, 4));
    }

    #[test]
    fn a_ring_visits_every_body() {
        let bodies: Arc<[Bytes]> = (0..PUT_KEYS).map(|number| key("k", number)).collect();
        let mut ring = Ring { bodies, next: 17, step: 7919 };
        let seen: std::collections::HashSet<Bytes> = (0..PUT_KEYS).filter_map(|_| ring.request(0)).collect();
        assert_eq!(seen.len() as u64, PUT_KEYS);
    }
}
