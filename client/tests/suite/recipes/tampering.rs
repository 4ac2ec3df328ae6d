//! Faults at an exact step of a recipe (a lost request or answer, a dropped future), and what their tests wait for.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use kvorum_client::recipes::session::Session;
use kvorum_client::transport::{BoxFuture, CallHead, Failure, Http2, ReceiveHalf, SendHalf, Sent};
use kvorum_client::{Client, Code, Connection, Error, Header, Transport};
use parking_lot::Mutex;

use crate::world::World;

/// What happens to a call. Its caller always sees a broken connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    LoseRequest,
    LoseAnswer,
    /// The request reaches the server only with [`Tamperer::deliver`].
    DelayRequest,
}

type Call = BoxFuture<'static, Result<Bytes, Failure>>;

#[derive(Default)]
struct Plan {
    /// The fault, and how many calls pass before it.
    fault: Option<(usize, Fault)>,
    delayed: Option<Call>,
}

/// A transport that breaks one call on request.
#[derive(Clone)]
pub struct Tamperer {
    transport: Arc<Http2>,
    plan: Arc<Mutex<Plan>>,
}

impl Tamperer {
    pub fn start(world: &World) -> (Self, Client) {
        let tamperer = Self { transport: Arc::new(Http2::start(&world.config()).unwrap()), plan: Arc::default() };
        (tamperer.clone(), Client::over(&Connection::over(tamperer, world.config())))
    }

    pub fn plan(&self, calls_before: usize, fault: Fault) {
        self.plan.lock().fault = Some((calls_before, fault));
    }

    pub fn has_plan(&self) -> bool {
        self.plan.lock().fault.is_some()
    }

    /// Ends the plan, and returns whether its fault has happened.
    pub fn has_struck(&self) -> bool {
        self.plan.lock().fault.take().is_none()
    }

    pub async fn deliver(&self) {
        let delayed = self.plan.lock().delayed.take();
        delayed.unwrap().await.unwrap();
    }
}

impl Transport for Tamperer {
    fn unary(&self, mut head: CallHead, message: Bytes) -> Call {
        let transport = Arc::clone(&self.transport);
        let mut plan = self.plan.lock();
        // A delayed request arrives however late it is.
        head.deadline.take_if(|_| plan.fault == Some((0, Fault::DelayRequest)));
        let call: Call = Box::pin(async move { transport.unary(head, message).await });
        let broken = Err(Failure::new(Code::Unavailable, "the connection broke", Sent::Maybe));
        match plan.fault.take() {
            None => return call,
            Some((calls_before @ 1.., fault)) => {
                plan.fault = Some((calls_before - 1, fault));
                return call;
            }
            Some((_, Fault::LoseAnswer)) => return Box::pin(async move { call.await.and(broken) }),
            Some((_, Fault::DelayRequest)) => plan.delayed = Some(call),
            Some((_, Fault::LoseRequest)) => {}
        }
        Box::pin(std::future::ready(broken))
    }

    fn stream(&self, head: CallHead) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
        self.transport.stream(head)
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
        self.transport.ready()
    }

    fn endpoints(&self) -> Vec<String> {
        self.transport.endpoints()
    }

    fn set_endpoints(&self, endpoints: &[String]) -> Result<(), Error> {
        self.transport.set_endpoints(endpoints)
    }
}

/// A test of every step goes at least this far: a future skips steps if answers arrive while its thread is preempted.
pub const STEPS_MIN: usize = 6;

/// Drops a future after this many steps, unless it completes. Being polled is one step and being woken the next, so
/// the future is dropped at each await point both before and after the arrival of what it waits for.
pub async fn drop_after<T>(mut steps: usize, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    std::future::poll_fn(|context| {
        if steps == 0 {
            return Poll::Ready(None);
        }
        match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if steps == 1 => Poll::Ready(None),
            Poll::Pending => {
                steps -= 2;
                Poll::Pending
            }
        }
    })
    .await
}

/// Waits until exactly this many keys have the prefix.
pub async fn until_keys(client: &Client, prefix: &str, count: i64) {
    let mut watch = client.watch(prefix).prefix().await.unwrap();
    while client.get(prefix).prefix().count_only().await.unwrap().count != count {
        if !matches!(watch.next().await, Some(Ok(_))) {
            watch = client.watch(prefix).prefix().await.unwrap();
        }
    }
}

/// Compacts the whole history.
pub async fn compact(client: &Client) {
    client.put("unrelated", "").await.unwrap();
    let revision = client.put("unrelated", "").await.unwrap().revision();
    client.compact(revision).await.unwrap();
}

/// Runs `waiting` while `blocked` runs and for some round trips more, in which it must not complete.
pub async fn assert_waits<T>(client: &Client, waiting: &mut (impl Future<Output = T> + Unpin), blocked: impl Future) {
    let round_trips = async {
        blocked.await;
        for _ in 0..3 {
            client.put("unrelated", "").await.unwrap();
        }
    };
    tokio::select! {
        biased;
        _ = waiting => panic!("the call did not wait"),
        () = round_trips => {}
    }
}

/// A session that no load on the machine ends.
pub async fn lasting(client: &Client) -> Session {
    Session::new(client, 600).await.unwrap()
}
