//! Keep-alives: those of all clients travel in one stream to the cluster for each token. Requests that arrive while
//! their lease is being renewed share the next renewal: an earlier one says nothing about their time. A client never
//! notices that the cluster's end of the stream broke.
//!
//! etcd's proxy renews leases on its own schedule, and goes on for a while after a client has stopped. Here every
//! renewal has a client's request behind it, so a lease ends when its client does.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::Code;
use kvorum_api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveResponse};
use kvorum_client::Connection;
use parking_lot::Mutex;
use tokio::sync::mpsc::{self, Receiver, Sender, UnboundedSender, WeakSender};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

use crate::grpc::{Reply, Requests, Status};
use crate::kv::{decode, encode};
use crate::limits::{
    KEEP_ALIVE_BYTES, KEEP_ALIVE_PATIENCE_MIN, KEEP_ALIVE_PAUSE, KEEP_ALIVE_QUEUE_MAX, STREAM_KEEP_ALIVES_MAX,
};
use crate::unread::UnreadGuard;
use crate::upstream::{Caller, Upstream};

const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Counts a pending keep-alive towards the limits of its stream and of its connection.
type Permit = (OwnedSemaphorePermit, UnreadGuard);

type Answer = (Result<Bytes, Status>, Permit);

/// The keep-alive streams of all clients.
pub struct KeepAlives {
    upstream: Arc<Upstream>,
    /// The tasks that own the streams to the cluster, by token.
    tasks: Mutex<HashMap<Option<Arc<str>>, WeakSender<Request>>>,
}

struct Request {
    lease_id: i64,
    answers: UnboundedSender<Answer>,
    permit: Permit,
}

impl KeepAlives {
    pub fn new(upstream: Arc<Upstream>) -> Self {
        Self { upstream, tasks: Mutex::default() }
    }

    /// Serves one stream until the client ends it.
    pub async fn serve(&self, caller: &Caller, mut requests: Requests, reply: Reply) {
        let Some(mut reply) = reply.stream() else { return };
        let task = self.task(caller);
        let permits = Arc::new(Semaphore::new(STREAM_KEEP_ALIVES_MAX));
        // Bounded by the permits.
        let (answers, mut answered) = mpsc::unbounded_channel::<Answer>();
        let read = async {
            while let Some(message) = requests.next().await? {
                let LeaseKeepAliveRequest { id: lease_id } = decode(message)?;
                let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { break };
                let permit = (permit, requests.hold(KEEP_ALIVE_BYTES)?);
                let request = Request { lease_id, answers: answers.clone(), permit };
                if task.send(request).await.is_err() {
                    return Err(Status::new(Code::Unavailable, "the proxy is stopping"));
                }
            }
            // The client has sent its last request, and may still wait for answers.
            drop(permits.acquire_many(STREAM_KEEP_ALIVES_MAX as u32).await);
            Ok(())
        };
        let write = async {
            while let Some((answer, _permit)) = answered.recv().await {
                if !reply.send(answer?).await {
                    return Err(Status::from(kvorum_api::EtcdError::Canceled));
                }
            }
            Ok(())
        };
        let outcome: Result<(), Status> = tokio::select! {
            outcome = read => outcome,
            outcome = write => outcome,
        };
        reply.finish(outcome);
    }

    fn task(&self, caller: &Caller) -> Sender<Request> {
        let mut tasks = self.tasks.lock();
        if let Some(task) = tasks.get(&caller.token).and_then(WeakSender::upgrade) {
            return task;
        }
        tasks.retain(|_, task| task.strong_count() > 0);
        // A member without a leader cannot renew a lease; the client library changes to another one.
        let connection = self.upstream.connection(&Caller { require_leader: true, ..caller.clone() });
        let (task, requests) = mpsc::channel(KEEP_ALIVE_QUEUE_MAX);
        tokio::spawn(run(connection, requests));
        tasks.insert(caller.token.clone(), task.downgrade());
        task
    }
}

/// The requests for a lease whose renewal is under way.
#[derive(Default)]
struct Renewal {
    asked: Vec<Request>,
    /// They came after it was sent.
    later: Vec<Request>,
}

/// Who waits for the renewal of each lease.
#[derive(Default)]
struct Waiting {
    leases: HashMap<i64, Renewal>,
    count: usize,
    /// Clients may leave while the cluster does not answer: their requests are removed when there are this many.
    cleaned_at: usize,
}

impl Waiting {
    /// Adds a request. Returns true if the lease must be renewed now.
    fn add(&mut self, request: Request) -> bool {
        self.count += 1;
        let is_new = !self.leases.contains_key(&request.lease_id);
        let renewal = self.leases.entry(request.lease_id).or_default();
        if is_new { &mut renewal.asked } else { &mut renewal.later }.push(request);
        is_new
    }

    /// Returns true if a renewal was forgotten. Its answer must not be read, because a later request could take it.
    fn clean(&mut self) -> bool {
        if self.count < self.cleaned_at {
            return false;
        }
        let before = self.leases.len();
        self.leases.retain(|_, Renewal { asked, later }| {
            asked.retain(|request| !request.answers.is_closed());
            later.retain(|request| !request.answers.is_closed());
            !asked.is_empty() || !later.is_empty()
        });
        self.count = self.leases.values().map(|renewal| renewal.asked.len() + renewal.later.len()).sum();
        self.cleaned_at = (2 * self.count).max(KEEP_ALIVE_QUEUE_MAX);
        self.leases.len() < before
    }

    /// Returns true if the lease must be renewed again.
    fn answer(&mut self, lease_id: i64, answer: &Result<Bytes, Status>) -> bool {
        let Renewal { asked, later } = self.leases.remove(&lease_id).unwrap_or_default();
        for request in asked {
            self.count -= 1;
            // The client may have gone.
            drop(request.answers.send((answer.clone(), request.permit)));
        }
        let is_needed = !later.is_empty();
        self.leases.extend(is_needed.then(|| (lease_id, Renewal { asked: later, later: Vec::new() })));
        is_needed
    }

    /// No renewal is under way any more. Returns the leases, whose next renewal is for all their requests.
    fn restart(&mut self) -> Vec<i64> {
        self.leases.values_mut().for_each(|Renewal { asked, later }| asked.append(later));
        self.leases.keys().copied().collect()
    }

    fn fail_all(&mut self, status: &Status) {
        for lease_id in self.restart() {
            self.answer(lease_id, &Err(status.clone()));
        }
    }
}

/// The task that owns a stream to the cluster, and opens it again when it breaks. Ends with its last client.
async fn run(connection: Connection, mut requests: Receiver<Request>) {
    let mut waiting = Waiting::default();
    let mut patience = KEEP_ALIVE_PATIENCE_MIN;
    loop {
        if waiting.leases.is_empty() {
            let Some(request) = requests.recv().await else { return };
            waiting.add(request);
        }
        match exchange(&connection, &mut requests, &mut waiting, &mut patience).await {
            Ok(()) => return,
            // Renewing twice does no harm.
            Err(status) if status.code == Code::Unavailable => tokio::time::sleep(KEEP_ALIVE_PAUSE).await,
            Err(status) => waiting.fail_all(&status),
        }
    }
}

/// Uses one stream until it breaks, or is silent for `patience`. Returns Ok when there are no clients any more.
///
/// `patience` doubles with each silent stream, and otherwise follows the time of the answers. So the streams of a slow
/// cluster are kept.
async fn exchange(
    connection: &Connection,
    requests: &mut Receiver<Request>,
    waiting: &mut Waiting,
    patience: &mut Duration,
) -> Result<(), Status> {
    let message = |lease_id: i64| encode(&LeaseKeepAliveRequest { id: lease_id });
    let (mut send, mut receive) = connection.forward_stream(KEEP_ALIVE).await?;
    for lease_id in waiting.restart() {
        send.send(message(lease_id))?;
    }

    let mut silent_since = Instant::now();
    loop {
        tokio::select! {
            () = sleep_until(silent_since + *patience), if !waiting.leases.is_empty() => {
                *patience *= 2;
                receive.avoid_member();
                return Err(Status::new(Code::Unavailable, "the member answers no renewal"));
            }
            request = requests.recv() => {
                let Some(request) = request else { return Ok(()) };
                if waiting.leases.is_empty() {
                    silent_since = Instant::now();
                }
                let lease_id = request.lease_id;
                if waiting.add(request) {
                    send.send(message(lease_id))?;
                }
                if waiting.clean() {
                    return Err(Status::new(Code::Unavailable, "the cluster has not answered clients that have left"));
                }
            }
            answer = poll_fn(|context| receive.poll_receive(context)) => {
                let Some(answer) = answer? else {
                    return Err(Status::new(Code::Unavailable, "the cluster ended the stream"));
                };
                *patience = (3 * silent_since.elapsed()).max(KEEP_ALIVE_PATIENCE_MIN);
                silent_since = Instant::now();

                let LeaseKeepAliveResponse { id, .. } = decode(answer.clone())?;
                if waiting.answer(id, &Ok(answer)) {
                    send.send(message(id))?;
                }
            }
        }
    }
}

/// Removes the namespace from the keys of a lease, and the keys outside of it.
pub fn leave_namespace(namespace: &Bytes, reply: Bytes) -> Result<Bytes, Status> {
    if namespace.is_empty() {
        return Ok(reply);
    }
    let mut reply: LeaseTimeToLiveResponse = decode(reply)?;
    reply.keys =
        reply.keys.iter().filter(|key| key.starts_with(namespace)).map(|key| key.slice(namespace.len()..)).collect();
    Ok(encode(&reply))
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Poll};

    use kvorum_client::transport::{BoxFuture, CallHead, Failure, ReceiveHalf, SendHalf, Transport};

    use super::*;

    /// A member that answers nothing. It counts how often it was to be avoided.
    #[derive(Clone, Default)]
    struct Frozen(Arc<AtomicUsize>);

    type Halves = (Box<dyn SendHalf>, Box<dyn ReceiveHalf>);

    impl Transport for Frozen {
        fn unary(&self, _: CallHead, _: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
            Box::pin(std::future::pending())
        }

        fn stream(&self, _: CallHead) -> BoxFuture<'static, Result<Halves, Failure>> {
            let halves: Halves = (Box::new(self.clone()), Box::new(self.clone()));
            Box::pin(ready(Ok(halves)))
        }

        fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
            Box::pin(ready(Ok(())))
        }

        fn endpoints(&self) -> Vec<String> {
            vec!["frozen:2379".to_owned()]
        }

        fn set_endpoints(&self, _: &[String]) -> Result<(), kvorum_client::Error> {
            Ok(())
        }
    }

    impl SendHalf for Frozen {
        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Failure>> {
            Poll::Ready(Ok(()))
        }

        fn send(&mut self, _: Bytes) -> Result<(), Failure> {
            Ok(())
        }

        fn close(&mut self) {}
    }

    impl ReceiveHalf for Frozen {
        fn poll_receive(&mut self, _: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
            Poll::Pending
        }

        fn avoid_member(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn request(lease_id: i64, answers: &UnboundedSender<Answer>) -> Request {
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("there is a permit");
        let permit = (permit, crate::unread::Unread::new(&Arc::default()).hold(0));
        Request { lease_id, answers: answers.clone(), permit }
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_stream_avoids_a_member_that_has_answered_no_renewal() {
        let member = Frozen::default();
        let connection = Connection::over(member.clone(), kvorum_client::Config::new(["frozen:2379"]));
        let (_clients, mut requests) = mpsc::channel(1);
        let (answers, _answered) = mpsc::unbounded_channel();
        let (mut waiting, mut patience) = (Waiting::default(), KEEP_ALIVE_PATIENCE_MIN);
        waiting.add(request(1, &answers));

        let ended = exchange(&connection, &mut requests, &mut waiting, &mut patience).await;
        assert_eq!(ended.map_err(|status| status.code), Err(Code::Unavailable));
        assert_eq!(member.0.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn later_requests_share_the_next_renewal_and_those_of_clients_that_left_are_forgotten() {
        let mut waiting = Waiting::default();
        let (answers, mut answered) = mpsc::unbounded_channel();
        assert_eq!([(); 3].map(|()| waiting.add(request(1, &answers))), [true, false, false]);
        assert!(waiting.answer(1, &Ok("renewed".into())));
        assert!(!waiting.answer(1, &Ok("gone".into())));
        let told: Vec<_> = std::iter::from_fn(|| answered.try_recv().ok()?.0.ok()).collect();
        assert_eq!(told, ["renewed", "gone", "gone"]);
        assert_eq!(waiting.count, 0);
        let (gone, _) = mpsc::unbounded_channel();
        for lease_id in 0..5 * KEEP_ALIVE_QUEUE_MAX as i64 {
            waiting.add(request(lease_id, &gone));
            let before = waiting.count;
            assert_eq!(waiting.clean(), waiting.count < before);
        }
        assert!(waiting.count <= KEEP_ALIVE_QUEUE_MAX, "{}", waiting.count);
    }

    #[test]
    fn keys_outside_of_the_namespace_are_hidden() {
        let keys = vec![Bytes::from("ns/a"), Bytes::from("other")];
        let reply = encode(&LeaseTimeToLiveResponse { keys, ..LeaseTimeToLiveResponse::default() });
        let reply = leave_namespace(&"ns/".into(), reply).and_then(decode::<LeaseTimeToLiveResponse>);
        assert_eq!(reply.map(|reply| reply.keys), Ok(vec!["a".into()]));
    }
}
