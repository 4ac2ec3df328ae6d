//! The scripted cluster's side of watch and keep-alive streams.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchRequest, WatchResponse};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, interval_at, sleep};

use super::watches::Watches;
use super::{Cluster, Link, decode};
use crate::simulation::below;
use crate::transport::{CallHead, Failure, ReceiveHalf, SKIPPED_START_BYTES, SendHalf, Sent, Transport as _};
use crate::{Code, EventExt, method};

/// The interval between progress notifications: etcd's default.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);

/// No token is valid for a watch of this key.
pub const REFUSED_KEY: &str = "refused";

/// Answers with events of this key cannot be decoded.
pub const GARBLED_KEY: &str = "garbled";

#[derive(Clone, Copy, Debug, Default)]
pub enum RefusalTiming {
    #[default]
    AtCreation,
    AfterCreation,
}

pub(super) fn open(cluster: &Cluster, link: Link, head: CallHead) -> (Box<dyn SendHalf>, Box<dyn ReceiveHalf>) {
    let (sender, requests) = unbounded_channel();
    let (answers, receiver) = unbounded_channel();
    let mut task = JoinSet::new();
    task.spawn(ServerStream { cluster: cluster.clone(), link, token: head.token, answers }.run(head.path, requests));
    let history = cluster.state().history_name.map(|name| name.to_string());
    let counted = Arc::clone(&cluster.state().stream_counter);
    let cluster = cluster.clone();
    let answers = Answers { cluster, link, receiver, history, oversized: None, _task: task, _counted: counted };
    (Box::new(Requests(sender)), Box::new(answers))
}

struct Requests(UnboundedSender<Bytes>);

impl SendHalf for Requests {
    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Poll::Ready(Ok(()))
    }

    fn send(&mut self, message: Bytes) -> Result<(), Failure> {
        self.0.send(message).ok();
        Ok(())
    }

    fn close(&mut self) {}
}

struct Answers {
    cluster: Cluster,
    link: Link,
    receiver: UnboundedReceiver<Result<Bytes, Failure>>,
    history: Option<String>,
    /// The first bytes of the last answer, if it was too large.
    oversized: Option<Bytes>,
    _task: JoinSet<()>,
    _counted: Arc<()>,
}

impl ReceiveHalf for Answers {
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
        let answer = ready!(self.receiver.poll_recv(context)).transpose()?;
        let bytes_max = self.cluster.state().receive_bytes_max.unwrap_or(usize::MAX);
        if let Some(answer) = answer.as_ref().filter(|answer| answer.len() > bytes_max) {
            self.oversized = Some(answer.slice(..SKIPPED_START_BYTES));
            let text = format!("grpc: received message larger than max ({} vs. {bytes_max})", answer.len());
            return Poll::Ready(Err(Failure::new(Code::ResourceExhausted, text, Sent::Maybe)));
        }
        Poll::Ready(Ok(answer))
    }

    fn skip_oversized(&mut self) -> Option<Bytes> {
        self.oversized.take()
    }

    fn history(&self) -> Option<&str> {
        self.history.as_deref()
    }

    fn avoid_member(&self) {
        self.cluster.avoid(self.link);
    }

    fn avoid_member_for(&self, duration: Duration) {
        self.cluster.avoid_for(self.link, duration);
    }

    fn endpoint(&self) -> Option<Arc<str>> {
        Some(self.cluster.endpoints().remove(self.link.member).into())
    }
}

struct ServerStream {
    cluster: Cluster,
    link: Link,
    token: Option<Arc<str>>,
    answers: UnboundedSender<Result<Bytes, Failure>>,
}

impl ServerStream {
    async fn run(self, path: &str, requests: UnboundedReceiver<Bytes>) {
        let ended = if path == method::WATCH.path {
            self.cluster.over(self.link, self.watch(requests)).await
        } else {
            self.cluster.over(self.link, self.renew(requests)).await
        };
        if let Err(failure) = ended {
            self.answers.send(Err(failure)).ok();
        }
    }

    fn send(&self, answer: &impl Message) {
        self.answers.send(Ok(answer.encode_to_vec().into())).ok();
    }

    fn send_watch_answer(&self, answer: &WatchResponse) {
        let mut state = self.cluster.state();
        state.sent_events += answer.events.len();
        state.sent_value_bytes += answer.events.iter().map(|event| event.value().len()).sum::<usize>();

        let mut encoded = answer.encode_to_vec();
        if answer.events.iter().any(|event| event.key() == GARBLED_KEY.as_bytes()) {
            encoded.pop();
        }
        self.answers.send(Ok(encoded.into())).ok();
    }

    /// One renewal at a time, as in `v3rpc/lease.go`.
    async fn renew(&self, mut requests: UnboundedReceiver<Bytes>) -> Result<(), EtcdError> {
        while let Some(request) = requests.recv().await {
            let LeaseKeepAliveRequest { id } = decode(request);
            self.cluster.delay(self.link).await;
            self.cluster.verify(self.token.as_deref()).await?;
            if self.cluster.state().refused_leases.contains(&id) {
                return Err(EtcdError::PermissionDenied);
            }
            self.cluster.reach_leader().await;
            let header = Some(self.cluster.state().header());
            let ttl = self.cluster.state().store.renew(id);
            let renewal_time = self.cluster.state().renewal_time;
            sleep(renewal_time).await;
            self.cluster.delay(self.link).await;
            self.send(&LeaseKeepAliveResponse { header, id, ttl });
        }
        Ok(())
    }

    async fn watch(&self, requests: UnboundedReceiver<Bytes>) -> Result<(), EtcdError> {
        let watches = Mutex::new(Watches::at(self.link.member));
        self.cluster.state().watched_members.push(self.link.member);
        tokio::select! {
            biased;
            () = self.receive_loop(requests, &watches) => {}
            () = self.send_loop(&watches) => {}
        }
        Ok(())
    }

    async fn receive_loop(&self, mut requests: UnboundedReceiver<Bytes>, watches: &Mutex<Watches>) {
        while let Some(request) = requests.recv().await {
            if below(2) == 0 {
                self.cluster.delay(self.link).await;
            }
            match decode::<WatchRequest>(request).request_union.unwrap() {
                RequestUnion::CreateRequest(create) => {
                    let permitted = self.cluster.verify(self.token.as_deref()).await;
                    *self.cluster.state().calls.entry(method::WATCH.path).or_default() += 1;
                    self.cluster.change(|state| watches.lock().create(state, create, permitted));
                }
                RequestUnion::CancelRequest(cancel) => {
                    self.cluster.change(|state| watches.lock().cancel(state, cancel.watch_id));
                }
                RequestUnion::ProgressRequest(_) => self.cluster.change(|state| watches.lock().report_progress(state)),
            }
        }
    }

    async fn send_loop(&self, watches: &Mutex<Watches>) {
        let mut changes = self.cluster.changes();
        let mut ticks = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
        loop {
            self.cluster.delay(self.link).await;
            let sent = watches.lock().step(&self.cluster.state());
            match sent {
                Some(answers) => answers.iter().for_each(|answer| self.send_watch_answer(answer)),
                None => tokio::select! {
                    biased;
                    _ = ticks.tick() => watches.lock().notify_progress(&self.cluster.state()),
                    _ = changes.changed() => {}
                },
            }
        }
    }
}
