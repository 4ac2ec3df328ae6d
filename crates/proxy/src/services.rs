//! Serves each call as its [`Route`] says. Most calls are passed on to the cluster and their answers back, undecoded.

use std::future::poll_fn;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::{Code, EtcdError, GrpcMethod};
use kvorum_client::Connection;

use crate::admission;
use crate::cluster::Proxies;
use crate::diagnostics;
use crate::grpc::{Reply, Requests, Status};
use crate::kv::{Kv, encode};
use crate::lease::{self, KeepAlives};
use crate::limits::SLOW_CALL_GROUPS;
use crate::routes::{Route, Unary};
use crate::upstream::{Caller, Upstream};
use crate::watch::{self, Feeds};

/// The services that etcd's proxy has, and the diagnostics; a member has more.
const SERVICES: &[&str] = &[
    "/etcdserverpb.Auth/",
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.KV/",
    "/etcdserverpb.Lease/",
    "/etcdserverpb.Maintenance/",
    "/etcdserverpb.Watch/",
    "/v3electionpb.Election/",
    "/v3lockpb.Lock/",
    diagnostics::SERVICE,
];

/// Services whose calls may wait for long, or have answers that a client may read slowly. They use connections of their
/// own: otherwise one client could take all streams, or the whole flow-control window, of the connections that reads
/// and writes of all clients share.
const SLOW_SERVICES: &[&str] =
    &["/etcdserverpb.Maintenance/", "/v3electionpb.Election/", "/v3lockpb.Lock/", diagnostics::SERVICE];

/// One call of a client.
pub struct Call {
    /// Tells the connections of clients apart.
    pub client_number: usize,
    pub path: String,
    pub caller: Caller,
    pub timeout: Option<Duration>,
    pub requests: Requests,
    pub reply: Reply,
}

/// What all calls share.
pub struct Services {
    pub upstream: Arc<Upstream>,
    /// The connections for [`SLOW_SERVICES`]; each is opened when a client first needs it.
    pub slow_upstreams: [OnceLock<Upstream>; SLOW_CALL_GROUPS],
    pub namespace: Bytes,
    pub kv: Kv,
    pub feeds: Arc<Feeds>,
    pub keep_alives: KeepAlives,
    pub proxies: Proxies,
    /// Log every call, at level debug.
    pub logs_calls: bool,
}

impl Services {
    /// Serves one call until it ends.
    pub async fn serve(&self, call: Call) {
        let Call { client_number, path, caller, timeout, requests, reply } = call;
        let known = GrpcMethod::from_path(&path).and_then(|method| Some((method.path(), Route::of(method)?)));
        let Some((path, route)) = known else {
            let has_service = |service: &str| SERVICES.iter().any(|known| known.trim_matches('/') == service);
            return reply.refuse(http::StatusCode::OK, &Status::unimplemented(&path, has_service));
        };
        if self.logs_calls {
            let (service, method) = path[1..].split_once('/').unwrap_or_default();
            tracing::info!("grpc.service" = service, "grpc.method" = method, "started call");
        }
        // Streams are boxed, or each of the many unary calls would take as much memory as the largest of them.
        match route {
            Route::Watch => {
                Box::pin(watch::serve(&self.feeds, &self.upstream, &caller, requests, reply)).await;
            }
            Route::KeepAlive => Box::pin(self.keep_alives.serve(&caller, requests, reply)).await,
            Route::Refused(text) => {
                reply.refuse(http::StatusCode::OK, &Status::new(Code::Unimplemented, text));
            }
            Route::ForwardedStream => {
                let connection = self.upstream_for(path, client_number).connection(&caller);
                Box::pin(forward_stream(path, &connection, timeout, requests, reply)).await;
            }
            Route::Unary(unary) => {
                let connection = self.upstream_for(path, client_number).connection(&caller);
                let connection = connection.with_timeout(timeout.unwrap_or(Duration::MAX));
                self.serve_unary((path, unary), &connection, &caller, timeout, requests, reply).await;
            }
        }
    }

    fn upstream_for(&self, path: &str, client_number: usize) -> &Upstream {
        if !SLOW_SERVICES.iter().any(|service| path.starts_with(service)) {
            return &self.upstream;
        }
        let slot = &self.slow_upstreams[client_number % SLOW_CALL_GROUPS];
        if let Some(upstream) = slot.get() {
            return upstream;
        }
        match self.upstream.separate() {
            Ok(upstream) => slot.get_or_init(|| upstream),
            Err(error) => {
                tracing::warn!(%error, "cannot open additional connections to the cluster");
                &self.upstream
            }
        }
    }

    async fn serve_unary(
        &self,
        (path, route): (&'static str, Unary),
        connection: &Connection,
        caller: &Caller,
        timeout: Option<Duration>,
        mut requests: Requests,
        mut reply: Reply,
    ) {
        let work = async {
            let message =
                requests.next().await?.ok_or_else(|| Status::new(Code::Internal, "the request has no message"))?;
            let _turn = if is_read(path) { Some(requests.turn().await?) } else { None };
            let is_range = path == "/etcdserverpb.KV/Range";
            // Boxed, so that a call that waits for its turn or for its client takes little memory.
            let call = || self.answer(path, route, connection, caller, message.clone());
            Box::pin(admission::answer(requests.unread(), is_range, call)).await
        };
        // If the client cancels the call, dropping the work cancels it in the cluster too.
        let Some(outcome) = reply.unless_canceled(with_timeout(timeout, Box::pin(work))).await else { return };
        reply.finish(outcome).await;
        requests.end().await;
    }

    async fn answer(
        &self,
        path: &'static str,
        route: Unary,
        connection: &Connection,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        match route {
            Unary::Kv(method) => self.kv.call(method, path, connection, caller, message).await,
            Unary::Diagnostics => Box::pin(diagnostics::call(path, connection, message)).await,
            Unary::MemberList => match self.proxies.list() {
                Some(list) => Ok(encode(&list)),
                None => Ok(connection.forward(path, message).await?),
            },
            Unary::LeaseTimeToLive => lease::leave_namespace(&self.namespace, connection.forward(path, message).await?),
            Unary::Forwarded => Ok(connection.forward(path, message).await?),
        }
    }
}

/// Whether calls of this method take turns, because their replies can be large.
pub fn is_read(path: &str) -> bool {
    matches!(path, "/etcdserverpb.KV/Range" | "/etcdserverpb.KV/Txn")
}

/// Runs `work` until the client's deadline. The client library has the same deadline, but not for reading the request.
async fn with_timeout<T>(
    timeout: Option<Duration>,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match timeout {
        None => work.await,
        Some(timeout) => tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| Err(Status::deadline_exceeded())),
    }
}

/// Passes on one request, and any number of answers as fast as the client reads them.
async fn forward_stream(
    path: &'static str,
    connection: &Connection,
    timeout: Option<Duration>,
    mut requests: Requests,
    reply: Reply,
) {
    let Some(mut reply) = reply.stream() else { return };
    let work = async {
        let message =
            requests.next().await?.ok_or_else(|| Status::new(Code::Internal, "the request has no message"))?;
        let (mut send, mut receive) = connection.forward_stream(path).await?;
        send.send(message)?;
        send.close();
        loop {
            let next = tokio::select! {
                next = poll_fn(|context| receive.poll_receive(context)) => next?,
                () = reply.canceled() => None,
            };
            let Some(answer) = next else { return Ok(()) };
            if !reply.send(answer).await {
                return Err(EtcdError::Canceled.into());
            }
        }
    };
    let outcome = with_timeout(timeout, work).await;
    reply.finish(outcome);
    requests.end().await;
}
