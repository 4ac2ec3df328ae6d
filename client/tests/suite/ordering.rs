//! Ordered reads. Two separate servers stand for a member that is up to date and one that lags.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{RangeRequest, TxnRequest};
use kvorum_client::transport::{BoxFuture, CallHead, Failure, Http2, ReceiveHalf, SendHalf};
use kvorum_client::{Client, Code, Compare, Connection, Delete, Error, Get, Header, Kv, Op, Put, Transport, Txn};
use prost::Message as _;

use crate::world::{World, tests_on};

tests_on!(crate::world::ALL_SERVERS => reads_never_go_back);

/// Whether a call goes to the lagging server, by its number and whether it is a serializable read.
type Lags = fn(usize, bool) -> bool;

struct Members {
    current: Http2,
    lagging: Http2,
    lags: Lags,
    calls: AtomicUsize,
}

impl Members {
    fn pick(&self, is_serializable: bool) -> &Http2 {
        let call = self.calls.fetch_add(1, Ordering::SeqCst);
        if (self.lags)(call, is_serializable) { &self.lagging } else { &self.current }
    }
}

impl Transport for Members {
    fn unary(&self, head: CallHead, message: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let is_serializable = match head.path.rsplit('/').next() {
            Some("Range") => RangeRequest::decode(message.clone()).unwrap().serializable,
            Some("Txn") => TxnRequest::decode(message.clone()).unwrap().success.iter().all(
                |operation| matches!(&operation.request, Some(Request::RequestRange(range)) if range.serializable),
            ),
            _ => false,
        };
        self.pick(is_serializable).unary(head, message)
    }

    fn stream(&self, head: CallHead) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
        self.pick(true).stream(head)
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
        self.current.ready()
    }

    fn endpoints(&self) -> Vec<String> {
        [self.current.endpoints(), self.lagging.endpoints()].concat()
    }

    fn set_endpoints(&self, _endpoints: &[String]) -> Result<(), Error> {
        Ok(())
    }
}

async fn value(kv: &Kv) -> Result<Bytes, Error> {
    Ok(kv.get("a").serializable().await?.kvs.remove(0).value)
}

async fn reads_never_go_back(world: World) {
    let lagging = World::start(world.kind, &[]).await.unwrap();
    for client in [&lagging.client, &world.client] {
        client.put("a", "old").await.unwrap();
    }
    let revision = world.client.put("a", "new").await.unwrap().revision();
    let connect = |lags: Lags| {
        let [current, lagging] = [&world, &lagging].map(|world| Http2::start(&world.config()).unwrap());
        let members = Members { current, lagging, lags, calls: AtomicUsize::new(0) };
        Client::over(&Connection::over(members, world.config())).kv().clone()
    };

    // Another member is asked, which needs no leader.
    let in_turn: Lags = |call, is_serializable| {
        assert!(is_serializable);
        call % 2 == 1
    };
    let plain = connect(in_turn);
    assert_eq!([value(&plain).await.unwrap(), value(&plain).await.unwrap()], ["new", "old"]);
    let kv = plain.ordered();
    assert_eq!([value(&kv).await.unwrap(), value(&kv.in_namespace("")).await.unwrap()], ["new", "new"]);
    assert!(kv.txn().when(Compare::value("a").equals("new")).await.unwrap().succeeded);

    // If all lag, a linearizable read follows. Every kind of write counts as seen.
    for write in [Op::from(Put::new("b", "")), Delete::new("b").into(), Txn::new().then(Put::new("b", "")).into()] {
        let kv = connect(|_, is_serializable| is_serializable).ordered();
        kv.perform(write).await.unwrap();
        let read = Get::new("a").serializable();
        assert_eq!(value(&kv).await.unwrap(), "new");
        assert_eq!(kv.read(read.clone()).at_revision(revision).await.unwrap().kvs[0].value, "new");
        assert_eq!(kv.read(read.clone()).stream().next().await.unwrap().unwrap().kvs[0].value, "new");
        assert!(kv.txn().when(Compare::value("a").equals("new")).then(read).await.unwrap().succeeded);
    }

    // The whole cluster went back.
    let kv = connect(|call, _| call > 0).ordered();
    assert_eq!(value(&kv).await.unwrap(), "new");
    let error = value(&kv).await.unwrap_err();
    assert!(error.code() == Code::FailedPrecondition && error.to_string().contains("restored"), "{error:?}");
    assert_eq!(value(&kv.ordered()).await.unwrap(), "old");
}
