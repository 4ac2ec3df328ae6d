//! Starts the connection threads, which serve the accepted connections.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use kvorum_admission::{Accounts, Closing, ClosingReason};
use kvorum_base::repeats::RepeatLimit;
use kvorum_base::scheduling;
use kvorum_member::core::Core;
use kvorum_watch::WatchConfig;
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use crate::accepting::{self, AcceptedConnection, Listeners};
use crate::limits::{DIAGNOSIS_CONNECTION_TIME_MAX, READER_THREADS_PER_WORKER, STOP_GRACE_MILLISECONDS};
use crate::resources::Resources;
use crate::transport::{ConnectionConfig, PortContent};
use crate::{connection, worker};
use kvorum_telemetry::progress::TaskKind;

/// Configuration of the connection threads.
#[derive(Clone)]
pub struct WorkerOptions {
    pub connection: ConnectionConfig,
    pub watch: WatchConfig,
    /// Client connections that may be open at once, over all threads.
    pub connections_max: usize,
}

/// Starts all connection threads. The first one accepts connections for all.
pub fn start_all(
    core: &Arc<Core>,
    resources: &Arc<Resources>,
    listeners: Listeners,
    options: &WorkerOptions,
) -> io::Result<Vec<JoinHandle<()>>> {
    let workers = core.connection_threads();

    // Bounded by the process's file descriptors: each message is an open connection.
    let (senders, receivers): (Vec<_>, Vec<_>) = (0..workers).map(|_| mpsc::unbounded_channel()).unzip();
    let mut acceptor = Some((listeners, senders));
    let mut threads = Vec::with_capacity(workers);
    for (index, receiver) in receivers.into_iter().enumerate() {
        let core = Arc::clone(core);
        let resources = Arc::clone(resources);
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
                if let Some((listeners, threads)) = acceptor {
                    accepting::start(&core, listeners, &threads, options.connections_max);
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

async fn run(
    core: Arc<Core>,
    resources: Arc<Resources>,
    index: usize,
    mut streams: mpsc::UnboundedReceiver<AcceptedConnection>,
    options: WorkerOptions,
) {
    let accounts = Accounts::new(&core.budget, index, options.connection.limits.held);
    let dispatcher = worker::start(&core, resources, index, options.watch, &accounts);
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
            let is_brief = port.serves == PortContent::Diagnosis;
            let client = kvorum_net::listener::remote_address(&stream).ok();
            let account = accounts.open(client);
            let dispatcher = Rc::clone(&dispatcher);
            let config = Rc::clone(&config);
            let core = Arc::clone(&core);
            connections.spawn_local(async move {
                let _open = core.records.activity.open_connection(client.map(|client| client.ip()));
                tokio::select! {
                    biased;
                    Closing { reason, held_bytes } = account.until_closed() => match reason {
                        ClosingReason::Stalled => warn_of_stall(client, held_bytes),
                        ClosingReason::Evicted => warn_of_eviction(client, held_bytes),
                    },
                    () = end_of_diagnosis(&core), if is_brief => {}
                    () = connection::serve(dispatcher, config, Rc::clone(&account), stream, port) => {}
                }
                account.record_end();
                drop(permit);
            });
        }
    }
    let finish = async { while connections.join_next().await.is_some() {} };
    // Connections that are still open after the grace period are closed with the runtime.
    drop(tokio::time::timeout(Duration::from_millis(STOP_GRACE_MILLISECONDS), finish).await);
}

fn warn_of_stall(client: Option<SocketAddr>, held_bytes: usize) {
    tracing::warn!(
        for_why = false,
        client = client.map(tracing::field::display),
        held_bytes,
        "closed a connection whose client had stopped reading or sending, because other calls wait for its memory"
    );
}

fn warn_of_eviction(client: Option<SocketAddr>, held_bytes: usize) {
    static CLOSED: RepeatLimit = RepeatLimit::per_second(1);
    CLOSED.report(|repeated| {
        tracing::warn!(
            client = client.map(tracing::field::display),
            held_bytes,
            repeated,
            "closed a client connection, because the member was about to run out of memory; give it more memory, or \
             use fewer clients"
        );
    });
}

/// Completes when a connection that serves only the diagnosis has had its time. It may be saving the member's data.
async fn end_of_diagnosis(core: &Core) {
    let is_snapshot = |task: &kvorum_api::kvorumpb::Progress| task.kind() == TaskKind::SendingSnapshot;
    loop {
        tokio::time::sleep(DIAGNOSIS_CONNECTION_TIME_MAX).await;
        if !core.records.tasks.report().iter().any(is_snapshot) {
            return;
        }
    }
}
