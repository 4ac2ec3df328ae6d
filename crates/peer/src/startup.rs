//! Serves the peer port while a starting member has not yet decided whether to serve its stored data, found a cluster,
//! or join one.
//!
//! The port records who connects, because a caller shows that some cluster expects a member at this address. The port
//! also tells other starting members what this member has on its disk.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{FuturesUnordered, select_all, unfold};
use http::header::CONNECTION;
use http::{HeaderValue, Request, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kvorum_api::{MemberId, raftpb};
use kvorum_cluster::survey::Report;
use kvorum_cluster::verdict::PeerPort;
use kvorum_cluster::{MEMBERS_PATH, StartupDisk};
use kvorum_net::listener::{Acceptor, Listener};
use kvorum_net::origins::ForeignPage;
use kvorum_net::pages::http1_server;
use kvorum_net::tls::IncomingTls;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::net::TcpStream;

use super::answers::{STANDING, members_reply, standing_reply};
use super::callers::Callers;
use super::http_client::collect;
use super::identity::{self, CLUSTER_EXISTS, CLUSTER_ID, EMPTY_DISK, EMPTY_DISK_PROTOCOL, RAFT_TO};
use super::reply::{Reply, failure};
use super::timed;

/// The most connections that are served at once. Further connections wait in the listen backlog.
const CONNECTIONS_MAX: usize = 64;

/// How long a connection may take for its TLS handshake and its one request.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(5);

/// The most addressees that are remembered. Everybody who connects can name further ones.
const ADDRESSEES_MAX: usize = 64;

/// A longer raft message is no heartbeat, and is not read.
const HEARTBEAT_BYTES_MAX: usize = 64 * 1024;

pub struct StartupPort {
    disk: Mutex<StartupDisk>,
    callers: Callers,
    addressees: Mutex<BTreeSet<(u64, MemberId)>>,
    report: Mutex<Option<Report>>,
}

impl StartupPort {
    pub fn new(disk: StartupDisk) -> Self {
        let disk = Mutex::new(disk);
        Self { disk, callers: Callers::default(), addressees: Mutex::default(), report: Mutex::default() }
    }

    /// Changes what the port tells others.
    pub fn describe(&self, disk: StartupDisk) {
        *self.disk.lock() = disk;
    }

    /// The cluster ids and member ids to which requests were addressed. Their peer URLs lead to this process.
    pub fn addressees(&self) -> BTreeSet<(u64, MemberId)> {
        self.addressees.lock().clone()
    }

    /// Reports who has connected so far. The caller knows for how long the port has listened, and fills that in.
    pub fn evidence(&self) -> PeerPort {
        PeerPort { report: *self.report.lock(), ..self.callers.evidence(Duration::ZERO) }
    }

    /// Makes [`Self::evidence`] show only heartbeats that arrive from now on.
    pub fn forget_heartbeats(&self) {
        *self.report.lock() = None;
    }

    /// Answers requests until the future is dropped. The listeners stay open, so that the transport can take them over.
    pub async fn serve(&self, listeners: &[(Option<Arc<IncomingTls>>, Listener)]) -> io::Result<Infallible> {
        let mut ports = Vec::new();
        for (tls, listener) in listeners {
            let next = async move |acceptor: Acceptor| Some(((tls.as_deref(), acceptor.accept().await), acceptor));
            ports.push(Box::pin(unfold(listener.duplicate()?.into_acceptor()?, next)));
        }

        let mut accepted = select_all(ports);
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(_) = connections.next() => {}
                Some((tls, stream)) = accepted.next(), if connections.len() < CONNECTIONS_MAX => {
                    match stream.and_then(TcpStream::from_std) {
                        Ok(stream) => {
                            connections.push(tokio::time::timeout(CONNECTION_TIME_MAX, self.answer(stream, tls)));
                        }
                        Err(_) => tokio::time::sleep(kvorum_net::ACCEPT_PAUSE).await,
                    }
                }
                else => std::future::pending().await,
            }
        }
    }

    async fn answer(&self, stream: TcpStream, tls: Option<&IncomingTls>) {
        let is_empty = *self.disk.lock() == StartupDisk::Empty { knows_cluster: false };
        let protocol = is_empty.then_some(EMPTY_DISK_PROTOCOL);
        let Some(stream) = timed::accepted(stream, tls, protocol, CONNECTION_TIME_MAX).await else {
            if let Some(reason) = tls.and_then(IncomingTls::take_certificate_failure) {
                self.callers.record_rejection(reason);
            }
            return;
        };
        let service = service_fn(|request| async move {
            let mut reply = self.respond(&request);
            reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            self.record_heartbeat(request).await;
            Ok::<_, Infallible>(reply)
        });
        // Ignore an error: it ends only this connection, and members retry.
        drop(http1_server(None).serve_connection(TokioIo::new(stream), service).await);
    }

    /// A leader posts its heartbeats while this member has no stream to it.
    async fn record_heartbeat(&self, mut request: Request<Incoming>) -> Option<()> {
        let StartupDisk::OlderCopy { standing, cluster } = self.disk.lock().clone() else { return None };
        let cluster_id = identity::text(request.headers(), &CLUSTER_ID).and_then(identity::parse_id);
        if request.uri().path() != "/raft" || cluster_id != Some(cluster.cluster_id) {
            return None;
        }

        let body = collect(request.body_mut(), HEARTBEAT_BYTES_MAX, CONNECTION_TIME_MAX).await.ok()?;
        let message = raftpb::Message::decode(body).ok().filter(|message| message.to() == standing.member_id.0)?;
        *self.report.lock() = Some(Report::in_heartbeat(&message)?);
        Some(())
    }

    fn respond(&self, request: &Request<Incoming>) -> Reply {
        let headers = request.headers();
        let mut unavailable = failure(StatusCode::SERVICE_UNAVAILABLE, "this member is starting");
        if ForeignPage::at_port_without_pages(request.method(), request.uri(), headers).is_some() {
            return unavailable;
        }

        let id = |name| identity::text(headers, &name).and_then(identity::parse_id);
        let addressee = id(CLUSTER_ID).zip(id(RAFT_TO).map(MemberId));
        let mut addressees = self.addressees.lock();
        if addressees.len() == ADDRESSEES_MAX {
            addressees.clear();
        }
        addressees.extend(addressee);

        let disk = self.disk.lock();
        match (&*disk, request.uri().path()) {
            (StartupDisk::Data { cluster, .. } | StartupDisk::OlderCopy { cluster, .. }, MEMBERS_PATH) => {
                return members_reply(cluster);
            }
            (StartupDisk::OlderCopy { standing, .. }, STANDING) => return standing_reply(standing),
            // Count only requests that are addressed to this member. A request for another member of the cluster would
            // show that this address belongs to that other member.
            (StartupDisk::Data { member_id, cluster }, _) if addressee == Some((cluster.cluster_id, *member_id)) => {
                self.callers.record_own_cluster();
            }
            (StartupDisk::Data { .. }, _) => {}
            (StartupDisk::Unusable | StartupDisk::OlderCopy { .. }, _) => self.callers.record_stranger(headers),
            (StartupDisk::Empty { .. }, _) => {
                self.callers.record_stranger(headers);
                unavailable.headers_mut().insert(EMPTY_DISK, 1.into());
            }
        }
        if matches!(*disk, StartupDisk::Empty { knows_cluster: true } | StartupDisk::Unusable) {
            unavailable.headers_mut().insert(CLUSTER_EXISTS, 1.into());
        }
        unavailable
    }
}
