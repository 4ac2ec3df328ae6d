//! Starts the connection threads, accepts connections and distributes them over the threads.

use std::cell::Cell;
use std::io;
use std::net::TcpStream;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use kvorum_base::repeats::RepeatLimit;
use kvorum_base::scheduling;
use kvorum_net::listener::Listener;
use kvorum_watch::WatchConfig;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::LocalSet;

use crate::front::resources::Resources;
use crate::front::transport::{BufferedBytes, ConnectionConfig, Port};
use crate::front::{connection, worker};
use crate::limits::{READER_THREADS_PER_WORKER, STOP_GRACE_MILLISECONDS};
use crate::member::core::Core;
use crate::member::outlook::MEASURING_INTERVAL;

/// Configuration of the connection threads.
#[derive(Clone)]
pub struct WorkerOptions {
    pub connection: ConnectionConfig,
    pub watch: WatchConfig,
    /// Client connections that may be open at once, over all threads.
    pub connections_max: usize,
}

/// Open ports and their sockets.
pub type Listeners = Vec<(Arc<Port>, Listener)>;

/// Starts all connection threads. The first one accepts connections for all: from `listeners` immediately, and from
/// `later_listeners` once they arrive.
pub fn start_all(
    core: &Arc<Core>,
    resources: &Arc<Resources>,
    listeners: Listeners,
    later_listeners: oneshot::Receiver<Listeners>,
    workers: usize,
    options: &WorkerOptions,
) -> io::Result<Vec<JoinHandle<()>>> {
    // Bounded by the process's file descriptors: each message is an open connection.
    let (senders, receivers): (Vec<_>, Vec<_>) = (0..workers).map(|_| mpsc::unbounded_channel()).unzip();
    let mut acceptor = Some((listeners, later_listeners, senders));
    let mut threads = Vec::with_capacity(workers);
    for (index, receiver) in receivers.into_iter().enumerate() {
        let (core, resources) = (Arc::clone(core), Arc::clone(resources));
        let options = options.clone();
        let acceptor = acceptor.take();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(READER_THREADS_PER_WORKER)
            .build()?;
        let body = move || {
            scheduling::prefer_short_slices();
            let guarded = Arc::clone(&core);
            let _guard = guarded.guard();
            let local = LocalSet::new();
            local.block_on(&runtime, async move {
                if let Some((listeners, later_listeners, threads)) = acceptor {
                    start_accepting(Arc::clone(&core), listeners, later_listeners, threads, options.connections_max);
                }
                run(core, resources, index, receiver, options).await;
            });
            drop(local);
            runtime.shutdown_timeout(Duration::from_millis(STOP_GRACE_MILLISECONDS));
        };
        threads.push(std::thread::Builder::new().name(format!("connections-{index}")).spawn(body)?);
    }
    Ok(threads)
}

/// An accepted connection for a thread, with its permit from the connection limit.
type AcceptedConnection = (Arc<Port>, TcpStream, OwnedSemaphorePermit);
type Threads = Vec<mpsc::UnboundedSender<AcceptedConnection>>;

async fn run(
    core: Arc<Core>,
    resources: Arc<Resources>,
    index: usize,
    mut streams: mpsc::UnboundedReceiver<AcceptedConnection>,
    options: WorkerOptions,
) {
    let dispatcher = worker::start(&core, resources, index, options.watch);
    let buffered_by_thread = Rc::default();
    tokio::task::spawn_local(report_buffered(Arc::clone(&core), index, Rc::clone(&buffered_by_thread)));
    let config = Rc::new(options.connection);
    let mut stop = core.lifecycle.watch_stop();
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let (port, stream, permit) = tokio::select! {
            Some(accepted) = streams.recv() => accepted,
            Some(_) = connections.join_next() => continue,
            _ = stop.wait_for(|stopping| *stopping) => break,
        };
        // A socket that cannot be registered is closed, so the client notices.
        if let Ok(stream) = tokio::net::TcpStream::from_std(stream) {
            let buffered = BufferedBytes::new(&buffered_by_thread, config.limits.held);
            let serving = connection::serve(Rc::clone(&dispatcher), Rc::clone(&config), buffered, stream, port);
            let core = Arc::clone(&core);
            connections.spawn_local(async move {
                let _open = core.records.activity.open_connection();
                serving.await;
                drop(permit);
            });
        }
    }
    let finish = async { while connections.join_next().await.is_some() {} };
    // Connections that are still open after the grace period are closed with the runtime.
    drop(tokio::time::timeout(Duration::from_millis(STOP_GRACE_MILLISECONDS), finish).await);
}

/// Tells the member's outlook how many bytes the connections of a thread hold.
async fn report_buffered(core: Arc<Core>, thread: usize, bytes: Rc<Cell<usize>>) {
    loop {
        tokio::time::sleep(MEASURING_INTERVAL).await;
        core.records.outlook.note_buffered(thread, bytes.get());
    }
}

fn start_accepting(
    core: Arc<Core>,
    first: Listeners,
    later: oneshot::Receiver<Listeners>,
    threads: Threads,
    max: usize,
) {
    let permits = Arc::new(Semaphore::new(max.min(Semaphore::MAX_PERMITS)));
    let open = move |listeners: Listeners| {
        for (port, listener) in listeners {
            tokio::task::spawn_local(accept(Arc::clone(&core), port, listener, threads.clone(), Arc::clone(&permits)));
        }
    };
    open(first);
    // An error means that the member stopped before it started to serve.
    tokio::task::spawn_local(async move { open(later.await.unwrap_or_default()) });
}

/// Accepts the connections of one port, and hands them to the threads in turn.
async fn accept(core: Arc<Core>, port: Arc<Port>, listener: Listener, threads: Threads, permits: Arc<Semaphore>) {
    let listener = match listener.into_acceptor() {
        Ok(listener) => listener,
        Err(error) => return core.fail(format!("cannot listen on a client port: {error}")),
    };
    let (full, failures) = (RepeatLimit::per_minute(1), RepeatLimit::per_minute(1));
    let mut next = 0;
    loop {
        if permits.available_permits() == 0 {
            full.report(|repeated| {
                tracing::warn!(
                    repeated,
                    "client connection limit reached; new connections wait until others close. The limit follows from \
                     the process's limit of open files (ulimit -n)"
                );
            });
        }
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        match listener.accept().await {
            Ok(stream) => {
                // A receiver is dropped only at shutdown.
                drop(threads[next].send((Arc::clone(&port), stream, permit)));
                next = (next + 1) % threads.len();
            }
            Err(error) => {
                // Usually the process is out of file descriptors; connections that close free some.
                failures.report(|repeated| {
                    tracing::warn!(error = %error, repeated, "failed to accept a client connection");
                });
                tokio::time::sleep(kvorum_net::ACCEPT_PAUSE).await;
            }
        }
    }
}
