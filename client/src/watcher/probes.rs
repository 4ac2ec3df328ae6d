//! Notices that the member of a watch stream answers, but applies nothing.
//!
//! When a follower's disk hangs, it still answers pings, Status and progress requests, and its watches look as if
//! nobody wrote their keys. Only a linearizable read shows the difference, since it waits until the member has applied
//! what the cluster has committed. So a member that has sent no new revision for a while gets a *probe*: such a read of
//! one watched key, which returns no value.
//!
//! A late answer alone proves nothing, because the whole cluster may be slow. A member counts as stalled if it misses
//! one probe, another member then answers a probe, and the first member misses a second probe. A client has at most one
//! probe in flight, and sends none if it knows no other endpoint.
//!
//! A probe never logs in, or a change of any role would make all idle watchers log in at once. etcd checks the caller
//! of a read only after the member has caught up, so a refusal counts as an answer, and a token that was refused is
//! left out from then on. Kvorum refuses a caller at once, but ends the watches of a stalled member itself. Without a
//! valid token, a Kvorum member therefore gets only a health check, which shows whether it answers at all.

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::etcdserverpb::{RangeRequest, RangeResponse};
use tokio::time::{Instant, sleep, sleep_until};

use crate::addresses::without_password;
use crate::budget::Priority;
use crate::connection::Connection;
use crate::error::{EtcdError, Result};
use crate::login::Token;
use crate::method;
use crate::response::{Header as _, ResponseHeader};
use crate::watched_members::{Monitor, OnStall, PROBE_INTERVAL, Target, Watched, WatchedMembers};

/// A member misses a probe if it does not answer within this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The second probe of a suspected member waits at least this many times as long as the other member took to answer, so
/// that watches move only to a member that is clearly faster.
const SPEEDUP_MIN: u32 = 4;

/// The pause after a probe failed with a permanent error.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(60);

/// Keeps the member of one watch stream on the list of probed members, until this value is dropped.
pub struct Probing {
    monitor: Arc<Monitor>,
    endpoint: Arc<str>,
    /// The highest revision seen on this stream. It is kept here so that an answer without a higher revision need not
    /// lock the shared list.
    revision: i64,
    /// The header that confirmed the stream's first watch.
    first_header: ResponseHeader,
    _on_stall: Arc<OnStall>,
}

impl Probing {
    /// Starts probing the member at `endpoint`. `header` comes from the confirmation of a watch on the stream.
    pub fn start(
        connection: &Connection,
        endpoint: Arc<str>,
        watched: Watched,
        header: ResponseHeader,
        on_stall: Arc<OnStall>,
    ) -> Self {
        let monitor = shared_monitor(connection);
        monitor.members.add_stream(&endpoint, watched, header, &on_stall);
        Self { monitor, endpoint, revision: header.revision, first_header: header, _on_stall: on_stall }
    }

    /// Whether a header comes from the stream's member. Behind a proxy, one endpoint stands for several members.
    pub fn is_from_member(&self, header: ResponseHeader) -> bool {
        self.first_header.cluster_id != 0 && self.first_header.member_id == header.member_id
    }

    pub fn record_header(&mut self, header: ResponseHeader) {
        if header.revision > self.revision {
            self.revision = header.revision;
            self.monitor.members.record_header(&self.endpoint, header);
        }
    }
}

/// Returns the monitor that all watch streams of the connection share, and starts it if none is running.
fn shared_monitor(connection: &Connection) -> Arc<Monitor> {
    let mut shared = connection.watch_monitor().lock();
    shared.upgrade().unwrap_or_else(|| {
        let members = Arc::new(WatchedMembers::default());
        let task = connection.spawn(keep_probing(connection.clone(), Arc::clone(&members))).abort_handle();
        let monitor = Arc::new(Monitor { members, task });
        *shared = Arc::downgrade(&monitor);
        monitor
    })
}

async fn keep_probing(connection: Connection, members: Arc<WatchedMembers>) {
    let mut refused_token = None;
    loop {
        let Some(target) = members.next_target() else {
            sleep(PROBE_INTERVAL).await;
            continue;
        };
        // A member that is added during the sleep is due one interval later, so never sleep longer than an interval.
        if target.probe_at > Instant::now() {
            sleep_until(target.probe_at.min(Instant::now() + PROBE_INTERVAL)).await;
            continue;
        }

        let began = Instant::now();
        let refused_token = &mut refused_token;
        let mut check = StallCheck { connection: &connection, target: &target, refused_token, probes: 0 };
        match check.run().await {
            StallVerdict::Stalled => {
                if members.report_stall(&target) {
                    let endpoint = &*target.endpoint;
                    tracing::warn!(
                        endpoint,
                        "moving watches to another endpoint, because this member is stalled; check its disk"
                    );
                }
            }
            // Wait one interval for each probe that was sent, so that a slow cluster gets no more probes than a healthy
            // cluster.
            StallVerdict::Stay => {
                let pause = (PROBE_INTERVAL * check.probes).saturating_sub(began.elapsed());
                members.postpone(&target.endpoint, pause.max(PROBE_INTERVAL));
            }
            StallVerdict::Applies(header) => {
                members.record_header(&target.endpoint, header);
                members.postpone(&target.endpoint, PROBE_INTERVAL);
            }
            StallVerdict::Refused => members.postpone(&target.endpoint, PAUSE_AFTER_REFUSAL),
        }
    }
}

enum StallVerdict {
    /// The member has answered the first probe, with this header. It is empty if the answer had none.
    Applies(ResponseHeader),
    /// The watches stay, because no other member is known to do better.
    Stay,
    /// The member missed two probes, and another member answered in between.
    Stalled,
    /// The first probe failed with a permanent error.
    Refused,
}

/// The outcome of one probe.
enum Outcome {
    Answered {
        header: ResponseHeader,
        took: Duration,
    },
    Missed,
    /// The probe failed for a reason that may pass, or the endpoint cannot take the watches (it belongs to another
    /// cluster, or its answer is invalid).
    Failed,
    Refused,
}

/// The series of probes that decides whether one member has stalled.
struct StallCheck<'a> {
    connection: &'a Connection,
    target: &'a Target,
    /// The last token that a member has refused.
    refused_token: &'a mut Option<Token>,
    /// How many probes of this series were answered or missed.
    probes: u32,
}

impl StallCheck<'_> {
    async fn run(&mut self) -> StallVerdict {
        let own = &*self.target.endpoint;
        let mut others = self.connection.endpoints();
        others.retain(|endpoint| without_password(endpoint) != own);
        if others.is_empty() {
            return StallVerdict::Stay;
        }

        match self.probe(own, PROBE_TIMEOUT).await {
            Outcome::Missed => {}
            Outcome::Answered { header, .. } => return StallVerdict::Applies(header),
            Outcome::Failed => return StallVerdict::Stay,
            Outcome::Refused => return StallVerdict::Refused,
        }

        let Some(other_took) = self.first_answer(&others).await else { return StallVerdict::Stay };

        // Probe the member again: the whole cluster may have paused during the first probe, as in an election.
        self.connection.budget().draw(Priority::Normal).await;
        match self.probe(own, PROBE_TIMEOUT.max(other_took * SPEEDUP_MIN)).await {
            Outcome::Missed => StallVerdict::Stalled,
            _ => StallVerdict::Stay,
        }
    }

    /// Probes the endpoints in turn until one answers, and returns how long that answer took.
    async fn first_answer(&mut self, endpoints: &[String]) -> Option<Duration> {
        let mut was_missed = true;
        for endpoint in endpoints {
            if was_missed {
                self.connection.budget().draw(Priority::Normal).await;
            }
            match self.probe(endpoint, PROBE_TIMEOUT).await {
                Outcome::Answered { took, .. } => return Some(took),
                outcome => was_missed = matches!(outcome, Outcome::Missed),
            }
        }
        None
    }

    async fn probe(&mut self, endpoint: &str, timeout: Duration) -> Outcome {
        let began = Instant::now();
        let outcome = match self.send_probe(endpoint, timeout).await {
            Ok(header) if [0, header.cluster_id].contains(&self.target.cluster_id) || header.revision == 0 => {
                Outcome::Answered { header, took: began.elapsed().min(timeout) }
            }
            Ok(_) => Outcome::Failed,
            Err(error) if error.is_overload() => Outcome::Missed,
            Err(error) if error.is_transient() => Outcome::Failed,
            Err(_) => Outcome::Refused,
        };

        self.probes += u32::from(matches!(outcome, Outcome::Answered { .. } | Outcome::Missed));
        outcome
    }

    /// Returns the header of the answer, or an empty header for an answer without one.
    async fn send_probe(&mut self, endpoint: &str, timeout: Duration) -> Result<ResponseHeader> {
        let connection = self.connection.with_timeout(timeout);
        let is_refused = |token: &Token| self.refused_token.as_ref().is_some_and(|refused| refused.text == token.text);
        let token = connection.login().valid_token().filter(|token| !is_refused(token));
        if token.is_none() && self.target.watched.is_kvorum {
            let health = connection.call_once_at(endpoint, method::HEALTH_CHECK, &(), &Token::default()).await;
            return health.map(|()| ResponseHeader::default());
        }

        let request = RangeRequest { key: self.target.watched.key.clone(), count_only: true, ..Default::default() };
        let sent_token = token.clone().unwrap_or_default();
        let read: Result<RangeResponse> = connection.call_once_at(endpoint, method::RANGE, &request, &sent_token).await;
        match read {
            Ok(response) => Ok(response.header()),
            Err(error) if error.is_refused_caller() => {
                // A certificate does not go stale, although a concurrent change of a role refuses its read.
                if token.is_some() && (sent_token.text.is_some() || !error.is(EtcdError::AuthOldRevision)) {
                    *self.refused_token = token;
                }
                Ok(ResponseHeader::default())
            }
            Err(error) => Err(error),
        }
    }
}
