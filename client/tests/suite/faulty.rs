//! Clients of a real server that lose chosen answers, or receive damaged streams.

use std::task::{Context, Poll};

use bytes::Bytes;
use kvorum_api::etcdserverpb::SnapshotResponse;
use kvorum_client::transport::{BoxFuture, CallHead, Failure, Http2, ReceiveHalf, SendHalf, Sent};
use kvorum_client::{Client, Code, Config, Connection, Error, Transport};
use prost::Message as _;

/// What happens to a stream at its second message.
#[derive(Clone, Copy)]
pub enum Fault {
    /// Only for snapshots.
    Change,
    End,
    Break,
    Stall,
}

/// The chosen calls are executed, but fail as if the connection had broken.
pub fn losing_answers(config: Config, is_lost: impl Fn(&CallHead) -> bool + Send + Sync + 'static) -> Client {
    let transport = Faulty { inner: Http2::start(&config).unwrap(), is_lost: Box::new(is_lost), streams: None };
    Client::over(&Connection::over(transport, config))
}

/// Damages the streams of the method with this name.
pub fn damaging_streams(config: Config, method: &'static str, fault: Fault) -> Client {
    Client::over(&Connection::over(Faulty::damaging(&config, method, fault), config))
}

fn broken() -> Failure {
    Failure::new(Code::Unavailable, "the connection was lost", Sent::Maybe)
}

pub struct Faulty {
    inner: Http2,
    is_lost: Box<dyn Fn(&CallHead) -> bool + Send + Sync>,
    streams: Option<(&'static str, Fault)>,
}

impl Faulty {
    pub fn damaging(config: &Config, method: &'static str, fault: Fault) -> Self {
        Self { inner: Http2::start(config).unwrap(), is_lost: Box::new(|_| false), streams: Some((method, fault)) }
    }
}

impl Transport for Faulty {
    fn unary(&self, head: CallHead, message: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let is_lost = (self.is_lost)(&head);
        let call = self.inner.unary(head, message);
        Box::pin(async move { call.await.and_then(|answer| if is_lost { Err(broken()) } else { Ok(answer) }) })
    }

    fn stream(&self, head: CallHead) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
        let fault = self.streams.filter(|(method, _)| head.path.ends_with(method));
        let opening = self.inner.stream(head);
        let Some((_, fault)) = fault else { return opening };
        Box::pin(async move {
            let (send, inner) = opening.await?;
            Ok((send, Box::new(FaultyStream { inner, fault, messages: 0 }) as _))
        })
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
        self.inner.ready()
    }

    fn endpoints(&self) -> Vec<String> {
        self.inner.endpoints()
    }

    fn set_endpoints(&self, endpoints: &[String]) -> Result<(), Error> {
        self.inner.set_endpoints(endpoints)
    }
}

struct FaultyStream {
    inner: Box<dyn ReceiveHalf>,
    fault: Fault,
    messages: usize,
}

impl ReceiveHalf for FaultyStream {
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
        match (self.messages, self.fault) {
            (1, Fault::End) => return Poll::Ready(Ok(None)),
            (1, Fault::Break) => return Poll::Ready(Err(broken())),
            (1, Fault::Stall) => return Poll::Pending,
            _ => {}
        }
        let message = std::task::ready!(self.inner.poll_receive(context))?;
        self.messages += 1;
        if self.messages != 2 {
            return Poll::Ready(Ok(message));
        }
        let mut piece = SnapshotResponse::decode(message.unwrap()).unwrap();
        piece.blob = piece.blob.iter().map(|byte| !byte).collect();
        Poll::Ready(Ok(Some(piece.encode_to_vec().into())))
    }
}
