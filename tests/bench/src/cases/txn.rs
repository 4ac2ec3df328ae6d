//! Transactions like those of Kubernetes: put a new value if the key's mod revision is the expected one. Each stream
//! has its own key, so every comparison succeeds, and every reply is decoded to get the next revision. A comparison
//! that fails ends the run.

use bytes::Bytes;
use kvorum_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest, TxnResponse};
use prost::Message;

use super::Case;
use crate::load::{Load, Source};
use crate::requests::{self, TXN, VALUE_BYTES};
use crate::wire;

pub const CASE: Case = Case {
    name: "txn",
    about: "txn (compare mod revision, put), 10 x 50",
    floor: true,
    run: |trial| {
        let server = trial.start()?;
        Ok(vec![trial.measure(&server, vec![load(10, 50, VALUE_BYTES)])?.row(CASE.about, 0)])
    },
};

/// The load of this case with values of `value_bytes`.
pub fn load(connections: usize, streams: usize, value_bytes: usize) -> Load {
    let source =
        move |connection| -> Box<dyn Source> { Box::new(CompareAndPut::new(connection, streams, value_bytes)) };
    Load { path: TXN, connections, streams, source: Box::new(source), tls: None, token: None }
}

/// A transaction that puts `value` if the mod revision of `key` compares as `result` with `revision`.
pub fn compare_and_put(key: Bytes, result: CompareResult, revision: i64, value: Bytes) -> Bytes {
    let compare = Compare {
        result: result.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let put = Request::RequestPut(PutRequest { key, value, ..Default::default() });
    let success = vec![RequestOp { request: Some(put) }];
    wire::frame(&TxnRequest { compare: vec![compare], success, failure: Vec::new() })
}

/// The streams' keys, and the mod revision of each; 0 before its first put.
struct CompareAndPut {
    keys: Vec<Bytes>,
    revisions: Vec<i64>,
    value: Bytes,
}

impl CompareAndPut {
    fn new(connection: usize, streams: usize, value_bytes: usize) -> Self {
        let keys = (0..streams).map(|stream| requests::key("txn/", (connection * streams + stream) as u64)).collect();
        CompareAndPut { keys, revisions: vec![0; streams], value: requests::value(value_bytes, 1) }
    }
}

impl Source for CompareAndPut {
    fn request(&mut self, stream: usize) -> Option<Bytes> {
        let key = self.keys[stream].clone();
        let revision = self.revisions[stream];
        Some(compare_and_put(key, CompareResult::Equal, revision, self.value.clone()))
    }

    fn wants_replies(&self) -> bool {
        true
    }

    fn reply(&mut self, stream: usize, message: &[u8]) -> Result<(), String> {
        let reply = message.get(wire::HEAD_BYTES..).ok_or("empty reply")?;
        let reply = TxnResponse::decode(reply).map_err(|error| format!("TxnResponse: {error}"))?;
        if !reply.succeeded {
            return Err("a comparison failed on a key that nobody else writes".to_owned());
        }
        self.revisions[stream] = reply.header.ok_or("reply without header")?.revision;
        Ok(())
    }
}
