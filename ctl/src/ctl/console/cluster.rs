//! Sends the page's calls to the cluster. Most may go to any member. The page was written for one member, so status and
//! diagnostics come from the same one as long as it answers.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select_ok;
use futures_util::stream::{self, LocalBoxStream, StreamExt as _};
use kvorum_api::GrpcMethod;
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{LeaseKeepAliveRequest, MoveLeaderRequest, RangeRequest, StatusResponse, WatchRequest};
use kvorum_client::transport::{Failure, Http2, Sent};
use kvorum_client::{Code, Config, Connection, Error, ErrorKind, Lease, Maintenance, Result};
use prost::Message;

use super::etcd::{self, ask, decode};

/// How long a member may take for its status before the others are asked too.
const HOME_PATIENCE: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct Cluster {
    /// A member without a leader refuses these calls, so that another one gets them.
    pub led: Connection,
    /// For calls that a member answers by itself.
    local: Connection,
    has_password: bool,
    /// The endpoint that gave the last status.
    home: Rc<RefCell<String>>,
}

impl Cluster {
    pub fn new(config: Config, has_password: bool) -> Result<Self> {
        let transport = Http2::start(&config)?;
        let over = |needs_leader| Connection::over(transport.clone(), config.clone().require_leader(needs_leader));
        let led = over(true);
        let local = over(false);
        let home = Rc::new(RefCell::new(led.endpoints().into_iter().next().unwrap_or_default()));
        Ok(Self { led, local, has_password, home })
    }

    /// Waits for a member, and logs in.
    pub async fn connect(&self, timeout: Duration) -> Result<()> {
        self.led.ready().await?;
        self.led.with_timeout(timeout).log_in().await
    }

    pub fn timeout(&self) -> Duration {
        self.led.timeout()
    }

    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { led: self.led.with_timeout(timeout), local: self.local.with_timeout(timeout), ..self.clone() }
    }

    /// Makes a call with one answer. `member` is the one to defragment.
    pub async fn call(&self, method: GrpcMethod, message: Bytes, member: Option<u64>) -> Result<Bytes> {
        let path = method.path();
        match method {
            GrpcMethod::Status => Ok(self.home().await?.1?.encode_to_vec().into()),
            _ if path.starts_with("/kvorumpb.Diagnostics/") => self.home().await?.0.forward(path, message).await,
            GrpcMethod::MemberList => self.local.forward(path, message).await,
            GrpcMethod::Defragment => {
                let (connection, status) = self.home().await?;
                if member.is_some() && member != status?.header.map(|header| header.member_id) {
                    let text = "Nothing was defragmented: another member answers by now. Reload the page.";
                    return Err(Failure::new(Code::FailedPrecondition, text, Sent::Never).into());
                }
                connection.forward(path, message).await
            }
            GrpcMethod::MoveLeader => {
                let MoveLeaderRequest { target_id } = decode(message)?;
                Ok(Maintenance::new(&self.led).move_leader(target_id).await?.encode_to_vec().into())
            }
            GrpcMethod::LeaseKeepAlive => {
                let LeaseKeepAliveRequest { id } = decode(message)?;
                Ok(Lease::new(&self.led).keep_alive_once(id).await?.encode_to_vec().into())
            }
            GrpcMethod::Txn => {
                // It continues if the page leaves: early releases of etcd 3.5 crash when a reading transaction is
                // canceled.
                let led = self.led.clone();
                let outcome = tokio::task::spawn_local(async move { led.forward(path, message).await }).await;
                outcome.map_err(|error| Failure::new(Code::Internal, error.to_string(), Sent::Maybe))?
            }
            // Each call tries Kvorum's way first, because members may be migrated while the console is open.
            _ => match self.led.forward(path, message.clone()).await {
                Err(error) if error.kind() == ErrorKind::Unimplemented => {
                    let answer = tokio::time::timeout(self.timeout(), etcd::answer(&self.led, method, message)).await;
                    let late = |_| Failure::new(Code::DeadlineExceeded, "context deadline exceeded", Sent::Never);
                    answer.map_err(late)??.ok_or(error)
                }
                outcome => outcome,
            },
        }
    }

    /// The answers to one request for a watch. They end with the first error; the page then watches again.
    pub async fn watch(&self, message: Bytes) -> Result<LocalBoxStream<'static, Result<Bytes>>> {
        if let WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) } = decode(message.clone())? {
            // A stream keeps the token that it was opened with. This read renews one that has expired.
            let key = if create.key.is_empty() { Bytes::from_static(&[0]) } else { create.key };
            let request = RangeRequest { key, count_only: true, serializable: true, ..RangeRequest::default() };
            ask::<()>(&self.led, GrpcMethod::Range, &request).await?;
        }
        let (mut send, receive) = self.led.forward_stream(GrpcMethod::Watch.path()).await?;
        poll_fn(|context| send.poll_ready(context)).await?;
        send.send(message)?;
        let answers = stream::try_unfold((send, receive), async |(send, mut receive)| {
            let answer = poll_fn(|context| receive.poll_receive(context)).await?;
            Ok(answer.map(|answer| (answer, (send, receive))))
        });
        Ok(answers.boxed_local())
    }

    /// A connection to the member that the page shows, and its status, which some releases of etcd refuse to most
    /// users.
    pub async fn home(&self) -> Result<(Connection, Result<StatusResponse>)> {
        if self.has_password {
            // At any member: all calls would wait for a login at one that is down.
            self.local.log_in().await?;
        }
        let home = self.home.borrow().clone();
        let answers = self.local.endpoints().into_iter().map(|endpoint| {
            let delay = if endpoint == home { Duration::ZERO } else { HOME_PATIENCE };
            Box::pin(async move {
                tokio::time::sleep(delay).await;
                let connection = self.local.with_endpoint(&endpoint);
                let limited = connection.with_timeout(self.timeout().saturating_sub(delay).max(HOME_PATIENCE));
                match ask(&limited, GrpcMethod::Status, &()).await {
                    Err(error) if error.is_transient() => Err::<_, Error>(error),
                    status => Ok((endpoint, connection, status)),
                }
            })
        });
        let ((endpoint, connection, status), _) = select_ok(answers).await?;
        self.home.replace(endpoint);
        Ok((connection, status))
    }
}
