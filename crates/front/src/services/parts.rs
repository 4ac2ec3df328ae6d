//! Calls that are parts of another call, such as the transaction that creates a lock's key. They go through the same
//! services as a client's own calls, with the caller's credentials, so that authorization, validation and limits are
//! the same.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{iter, pending};
use kvorum_admission::{Account, Charge, Pool, Purpose};
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use kvorum_api::framing::Unframer;
use kvorum_api::{Code, EtcdError, GrpcMethod, mvccpb};
use kvorum_member::core::Core;
use kvorum_watch::{OutboxReceiver, StreamEnd, serve_stream};
use prost::Message;

use super::watch::{StreamMemory, Watch};
use crate::limits::NAME_COPIES;
use crate::thread::left_behind;
use crate::transport::{Call, ReplyPart, Responder, Status};

/// Authorizes a unary call and passes it to its service.
pub type BeginPart<'a> = dyn Fn(Call, Bytes, Responder) + 'a;

/// Makes the parts of one call.
pub struct Parts<'a> {
    pub core: &'a Core,
    pub call: &'a Call,
    begin: &'a BeginPart<'a>,
    watch: &'a Watch,
    /// Counts the replies to the parts.
    account: Rc<Account>,
}

impl<'a> Parts<'a> {
    /// For the call that `respond` answers.
    pub fn new(begin: &'a BeginPart<'a>, watch: &'a Watch, call: &'a Call, respond: &Responder) -> Self {
        Self { core: &watch.context.core, call, begin, watch, account: Rc::clone(respond.account()) }
    }

    /// Counts the copies that the call and its parts will make of a name. Fails if the connection then holds too much.
    pub fn count_copies(&self, name: &[u8]) -> Result<Charge, Status> {
        let copies = self.account.charge(Purpose::Call, NAME_COPIES * name.len());
        if self.account.is_full() { Err(EtcdError::RequestTooManyRequests.into()) } else { Ok(copies) }
    }

    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Status> {
        self.run(GrpcMethod::Range, request).await
    }

    pub async fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Status> {
        self.run(GrpcMethod::Txn, request).await
    }

    pub async fn delete(&self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse, Status> {
        self.run(GrpcMethod::DeleteRange, request).await
    }

    pub async fn grant_lease(&self, request: &LeaseGrantRequest) -> Result<LeaseGrantResponse, Status> {
        self.run(GrpcMethod::LeaseGrant, request).await
    }

    async fn run<R: Message + Default>(&self, method: GrpcMethod, request: &impl Message) -> Result<R, Status> {
        let (mut respond, mut replies) = Responder::for_part(&self.account);
        respond.count_request(Purpose::Call, request.encoded_len());
        // The caller is identified again for each part, since a lock may take long.
        let call = Call { method, ..self.call.clone() };
        (self.begin)(call, request.encode_to_vec().into(), respond);
        let mut reply = Unframer::default();
        loop {
            match poll_fn(|context| replies.poll_next(context)).await {
                ReplyPart::Piece(piece) => reply.push(Bytes::copy_from_slice(piece.bytes())),
                ReplyPart::End(result) => break result?,
            }
        }
        let message = reply.take().and_then(|message| R::decode(message).ok());
        message.ok_or_else(|| Status::new(Code::Internal, "a part of the call got an invalid reply"))
    }

    /// Watches keys from a revision on.
    pub async fn watch(&self, keys: &[(&[u8], &[u8])], start_revision: i64) -> Events {
        let create = |(key, range_end): &(&[u8], &[u8])| {
            let request = WatchCreateRequest {
                key: Bytes::copy_from_slice(key),
                range_end: Bytes::copy_from_slice(range_end),
                start_revision,
                ..WatchCreateRequest::default()
            };
            Ok(WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) })
        };
        let requests: Vec<Result<WatchRequest, Status>> = keys.iter().map(create).collect();
        let (outbox, receiver) = self.watch.hub.outbox(self.call.client);
        let identity = self.watch.context.callers.identify(&self.call.credentials).await;
        let gate = self.watch.gate(Rc::new(identity.into()));
        // The stream of requests stays open, and with it the watches.
        let requests = iter(requests).chain(pending());
        let hub = Rc::clone(&self.watch.hub);
        let memory = StreamMemory::new(&self.account, self.call.method);
        let service =
            Box::pin(serve_stream(hub, requests, outbox, memory, gate, Rc::default(), left_behind(self.core)));
        Events {
            account: Rc::clone(&self.account),
            service,
            receiver,
            responses: Unframer::default(),
            events: VecDeque::new(),
        }
    }
}

/// The events of the watched keys.
pub struct Events {
    account: Rc<Account>,
    service: Pin<Box<dyn Future<Output = StreamEnd<Status>>>>,
    receiver: OutboxReceiver,
    responses: Unframer,
    events: VecDeque<mvccpb::Event>,
}

impl Events {
    /// The next event. Each caller gets a copy of its value, so callers take turns when memory is short.
    ///
    /// # Errors
    /// If the watch is canceled, for example because the caller may no longer read the key, or if the member is left
    /// behind.
    pub async fn next(&mut self) -> Result<mvccpb::Event, Status> {
        let mut grant = None;
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            let Some(message) = self.responses.take() else {
                let next = async {
                    poll_fn(|context| self.receiver.poll_queued(context)).await;
                    if grant.is_none() {
                        grant = Some(self.account.grant(Pool::Memory, self.receiver.queued_bytes()).await);
                    }
                    poll_fn(|context| self.receiver.poll_next(context)).await
                };
                let frames = tokio::select! {
                    frames = next => frames,
                    end = &mut self.service => match end {
                        StreamEnd::Interrupted(status) => return Err(status),
                        _ => None,
                    },
                };
                self.responses.push(frames.ok_or(EtcdError::Stopped)?);
                continue;
            };
            grant = None;
            let response = WatchResponse::decode(message).expect("the member encodes valid responses");
            if response.canceled {
                let reason = match response.compact_revision {
                    0 => response.cancel_reason,
                    _ => EtcdError::Compacted.text().to_owned(),
                };
                return Err(Status::new(Code::Unknown, reason));
            }
            self.events.extend(response.events);
        }
    }
}
