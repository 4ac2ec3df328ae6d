//! Accepts client connections and distributes them over the threads. As in etcd, a connection gets no answer during an
//! ordinary start, nor beyond the limit of connections, so that its client uses another member. Only one that has the
//! [mark of a diagnosis](Mark::Diagnosis) passes those that wait, and is served nothing else. A port for
//! metrics has some connections of its own, for probes.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::TcpStream;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use kvorum_admission::Budget;
use kvorum_base::repeats::RepeatLimit;
use kvorum_member::MEMORY_CHECK_INTERVAL;
use kvorum_member::core::outages::ClientTreatment;
use kvorum_member::core::{Core, Lifecycle};
use kvorum_net::diagnosis_mark::Mark;
use kvorum_net::listener::{Acceptor, Listener};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::limits::{CONNECTION_STANDSTILL, DIAGNOSIS_CONNECTIONS_MAX, PROBE_CONNECTIONS_MAX, WAITING_CONNECTIONS_MAX};
use crate::transport::{Port, PortContent};
use crate::turning_away::wait_for_first_bytes;

pub type Listeners = Vec<OpenPort>;

pub struct OpenPort {
    pub port: Arc<Port>,
    pub listener: Listener,
    /// Connections that were accepted during a long start, and have got no answer.
    pub accepted: Vec<TcpStream>,
}

/// An accepted connection for a thread, with its permit from the connection limit.
pub type AcceptedConnection = (Arc<Port>, TcpStream, OwnedSemaphorePermit);

/// Accepts on the current thread. Ports for metrics do not wait for the start.
pub fn start(
    core: &Arc<Core>,
    listeners: Listeners,
    threads: &[mpsc::UnboundedSender<AcceptedConnection>],
    connections_max: usize,
) {
    let permits_max = connections_max.min(Semaphore::MAX_PERMITS);
    let permits = Arc::new(Semaphore::new(permits_max));
    let diagnosis_permits = Arc::new(Semaphore::new(DIAGNOSIS_CONNECTIONS_MAX));
    for OpenPort { port, listener, accepted } in listeners {
        let listener = match listener.into_acceptor() {
            Ok(listener) => listener,
            Err(error) => return core.fail(format!("cannot listen on a client port: {error}")),
        };
        let probes_max = if port.serves == PortContent::Metrics { PROBE_CONNECTIONS_MAX } else { 0 };
        let entrance = Entrance {
            port,
            listener,
            accepted: accepted.into(),
            lifecycle: Arc::clone(&core.lifecycle),
            threads: threads.to_vec(),
            next_thread: 0.into(),
            permits: Arc::clone(&permits),
            permits_max,
            budget: Arc::clone(&core.budget),
            diagnosis_permits: Arc::clone(&diagnosis_permits),
            probe_permits: Arc::new(Semaphore::new(probes_max)),
            failures: RepeatLimit::per_minute(1),
        };
        tokio::task::spawn_local(Rc::new(entrance).run());
    }
}

/// The connections of one port that wait for a permit, oldest first. One whose sender is dropped is closed.
type Waiting = VecDeque<oneshot::Sender<OwnedSemaphorePermit>>;

/// The accepting side of one port.
struct Entrance {
    port: Arc<Port>,
    listener: Acceptor,
    accepted: RefCell<Vec<TcpStream>>,
    lifecycle: Arc<Lifecycle>,
    threads: Vec<mpsc::UnboundedSender<AcceptedConnection>>,
    next_thread: std::cell::Cell<usize>,
    permits: Arc<Semaphore>,
    permits_max: usize,
    budget: Arc<Budget>,
    diagnosis_permits: Arc<Semaphore>,
    probe_permits: Arc<Semaphore>,
    failures: RepeatLimit,
}

impl Entrance {
    async fn run(self: Rc<Self>) {
        let full = RepeatLimit::per_minute(1);
        let mut waiting = Waiting::new();
        loop {
            if self.permits.available_permits() == 0 || !self.has_memory() {
                full.report(|repeated| {
                    tracing::warn!(
                        for_why = false,
                        repeated,
                        "client connection limit reached; new connections wait until others close. The limit follows \
                         from the process's limit of open files (ulimit -n), and from its memory"
                    );
                });
            }
            let permit = tokio::select! {
                biased;
                permit = self.permit() => permit,
                permit = Arc::clone(&self.probe_permits).acquire_owned() => permit.expect("it is never closed"),
                () = self.accept_beyond_limit(&mut waiting) => continue,
            };
            if let Some(oldest) = waiting.pop_front() {
                // If its client has gone, the permit is free again.
                drop(oldest.send(permit));
                continue;
            }
            let stream = self.accept().await;
            if self.is_open() {
                self.hand_over(Arc::clone(&self.port), stream, permit);
            } else {
                tokio::task::spawn_local(Rc::clone(&self).hold(stream, async { Some(permit) }));
            }
        }
    }

    fn has_memory(&self) -> bool {
        ((self.permits_max - self.permits.available_permits()) as u64) < self.budget.connections_max()
    }

    async fn permit(&self) -> OwnedSemaphorePermit {
        while !self.has_memory() {
            tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
        }
        Arc::clone(&self.permits).acquire_owned().await.expect("it is never closed")
    }

    fn is_open(&self) -> bool {
        self.port.serves == PortContent::Metrics || self.lifecycle.outages.refusal() != Some(ClientTreatment::Queue)
    }

    async fn accept(&self) -> TcpStream {
        if let Some(stream) = self.accepted.borrow_mut().pop() {
            return stream;
        }
        loop {
            match self.listener.accept().await {
                Ok(stream) => return stream,
                // Usually the process is out of file descriptors; connections that close free some.
                Err(error) => self.failures.report(|repeated| {
                    tracing::warn!(error = %error, repeated, "failed to accept a client connection");
                }),
            }
            tokio::time::sleep(kvorum_net::ACCEPT_PAUSE).await;
        }
    }

    /// Connections wait in the system's queue. If that does not move, a diagnosis at its end is reached only by closing
    /// those in front of it. Runs until it is dropped.
    async fn accept_beyond_limit(self: &Rc<Self>, waiting: &mut Waiting) {
        if !self.port.has_calls() {
            return std::future::pending().await;
        }
        tokio::time::sleep(CONNECTION_STANDSTILL).await;
        loop {
            let stream = self.accept().await;
            let (sender, permit) = oneshot::channel();
            waiting.retain(|sender| !sender.is_closed());
            if waiting.len() == WAITING_CONNECTIONS_MAX {
                waiting.pop_front();
            }
            waiting.push_back(sender);
            tokio::task::spawn_local(Rc::clone(self).hold(stream, async { permit.await.ok() }));
            // The connection that lost its place is closed before the next one takes a descriptor.
            tokio::task::yield_now().await;
        }
    }

    /// Keeps a connection until it has a permit and the member queues no clients, or until it turns out to be for a
    /// diagnosis.
    async fn hold(
        self: Rc<Self>,
        stream: TcpStream,
        permit: impl Future<Output = Option<OwnedSemaphorePermit>>,
    ) -> Option<()> {
        let stream = tokio::net::TcpStream::from_std(stream).ok()?;
        let (port, permit) = {
            let turn = pin!(async {
                let permit = permit.await?;
                self.lifecycle.outages.until(|refusal| refusal != Some(ClientTreatment::Queue)).await;
                Some((Arc::clone(&self.port), permit))
            });
            let diagnosis = async {
                wait_for_first_bytes(&stream, |first| {
                    (self.port.has_calls() && Mark::find_in(first) == Some(Mark::Diagnosis)).then_some(())
                })
                .await
                .ok()?;
                let port = Port { serves: PortContent::Diagnosis, plain: self.port.plain, tls: self.port.tls.clone() };
                Some((Arc::new(port), Arc::clone(&self.diagnosis_permits).acquire_owned().await.ok()?))
            };
            tokio::select! {
                biased;
                admitted = turn => admitted?,
                admitted = diagnosis => admitted?,
            }
        };
        self.hand_over(port, stream.into_std().ok()?, permit);
        Some(())
    }

    fn hand_over(&self, port: Arc<Port>, stream: TcpStream, permit: OwnedSemaphorePermit) {
        let next = self.next_thread.replace((self.next_thread.get() + 1) % self.threads.len());
        // A receiver is dropped only at shutdown.
        drop(self.threads[next].send((port, stream, permit)));
    }
}
