//! Maintenance: status, alarms, defragmentation, hashes, snapshots, leadership transfer, downgrades. For calls about a
//! single member, choose its endpoint with [`Maintenance::at`]; otherwise any member answers.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! for endpoint in client.endpoints() {
//!     let status = client.maintenance().at(&endpoint).status().await?;
//!     println!("{endpoint}: version {}, {} bytes, leader {:x}", status.version, status.db_size, status.leader);
//! }
//! # Ok(()) }
//! ```

mod save;

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvorum_api::SnapshotOptions;
use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::downgrade_request::DowngradeAction;
use kvorum_api::etcdserverpb::{
    AlarmRequest, DefragmentRequest, DowngradeRequest, HashKvRequest, HashRequest, MemberListRequest,
    MemberListResponse, MoveLeaderRequest, RangeRequest, RangeResponse, SnapshotResponse, StatusRequest,
};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, Sleep, sleep};

use crate::addresses::without_password;
use crate::connection::{Connection, Stream, deadline_after};
use crate::debug::debug_fields;
use crate::error::{Code, Error, ErrorKind, EtcdError, Failure, Result, Sent};
use crate::method;
use crate::response::{
    AlarmMember, AlarmResponse, AlarmType, DefragmentResponse, DowngradeResponse, HashKvResponse, HashResponse, Header,
    MemberId, MoveLeaderResponse, StatusResponse,
};

pub use save::SaveError;

/// Length of the checksum at the end of a snapshot.
const CHECKSUM_BYTES: usize = 32;

/// A snapshot whose length is a multiple of this has no checksum (`etcdutl/snapshot`).
const PAGE_BYTES: u64 = 512;

/// How long to wait for members to say whether they are the leader, before all are queried again.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to wait for the linearizable read before a snapshot: a few elections with default settings.
const CONFIRMATION_TIME_MAX: Duration = Duration::from_secs(5);

/// The maintenance API of a cluster.
#[derive(Clone, Debug)]
pub struct Maintenance {
    connection: Connection,
}

impl Maintenance {
    /// Creates the maintenance API on a connection, which may be shared with other modules.
    #[must_use]
    pub fn new(connection: &Connection) -> Self {
        Self { connection: connection.clone() }
    }

    /// Sends all calls to the member at this endpoint, which need not be one of the client's endpoints.
    #[must_use]
    pub fn at(&self, endpoint: &str) -> Self {
        Self { connection: self.connection.with_endpoint(endpoint) }
    }

    /// The status of a member: version, database size, leader, errors. Works on a member without a leader.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn status(&self) -> Result<StatusResponse> {
        self.connection.call(method::STATUS, &StatusRequest {}).await
    }

    /// The active alarms.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn alarms(&self) -> Result<AlarmResponse> {
        self.send_alarm(method::ALARM_GET, AlarmAction::Get, AlarmMember::default()).await
    }

    /// Raises an alarm.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn raise_alarm(&self, member: impl Into<MemberId>, alarm: AlarmType) -> Result<AlarmResponse> {
        let alarm = AlarmMember { member_id: member.into().0, alarm: alarm.into() };
        self.send_alarm(method::ALARM_SET, AlarmAction::Activate, alarm).await
    }

    /// Disarms an alarm. The default value (member 0, type `None`) disarms all alarms.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn disarm(&self, alarm: AlarmMember) -> Result<AlarmResponse> {
        if alarm != AlarmMember::default() {
            return self.send_alarm(method::ALARM_SET, AlarmAction::Deactivate, alarm).await;
        }

        // All requests together must finish within the timeout of one call.
        let deadline = deadline_after(self.connection.timeout());
        let mut raised = self.alarms().await?;
        for alarm in std::mem::take(&mut raised.alarms) {
            let left = deadline.saturating_duration_since(Instant::now());
            let within = Self { connection: self.connection.with_timeout(left) };
            let answer = within.send_alarm(method::ALARM_SET, AlarmAction::Deactivate, alarm).await?;
            raised.header = answer.header;
            raised.alarms.extend(answer.alarms);
        }
        Ok(raised)
    }

    async fn send_alarm(
        &self,
        method: method::Method,
        action: AlarmAction,
        alarm: AlarmMember,
    ) -> Result<AlarmResponse> {
        let request = AlarmRequest { action: action.into(), member_id: alarm.member_id, alarm: alarm.alarm };
        self.connection.call(method, &request).await
    }

    /// Defragments the member's database file, to return free space to the file system. This can take minutes: use a
    /// long enough timeout ([`crate::Client::with_timeout`]). A member of etcd answers no other request meanwhile.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn defragment(&self) -> Result<DefragmentResponse> {
        self.connection.call(method::DEFRAGMENT, &DefragmentRequest {}).await
    }

    /// A checksum of the member's whole database, for tests of etcd.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn hash(&self) -> Result<HashResponse> {
        self.connection.call(method::HASH, &HashRequest {}).await
    }

    /// A checksum of the keys up to a revision, 0 for the latest. Equal on all members that are compacted to the same
    /// revision. The member reads all its data, so a large store needs a long timeout.
    ///
    /// # Errors
    /// [`crate::EtcdError::Compacted`], [`crate::EtcdError::FutureRev`], and the errors common to all calls.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse> {
        self.connection.call(method::HASH_KV, &HashKvRequest { revision }).await
    }

    /// Transfers leadership to another member. Only the leader can do this, so the client looks for it among the
    /// endpoints and the client URLs of all members. After [`Self::at`], only that member is asked.
    ///
    /// # Errors
    /// [`EtcdError::BadLeaderTransferee`], [`EtcdError::NoLeader`], [`EtcdError::NotLeader`] after [`Self::at`], and
    /// the errors common to all calls.
    pub async fn move_leader(&self, target: impl Into<MemberId>) -> Result<MoveLeaderResponse> {
        let request = MoveLeaderRequest { target_id: target.into().0 };
        if self.connection.has_fixed_endpoint() {
            return self.connection.call(method::MOVE_LEADER, &request).await;
        }

        let deadline = deadline_after(self.connection.timeout());
        let mut backoff = self.connection.backoff();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let connection = self.connection.with_timeout(left);
            let outcome = match Self::new(&connection).leader_endpoint().await {
                Ok(leader) => connection.with_endpoint(&leader).call(method::MOVE_LEADER, &request).await,
                Err(error) => Err(error),
            };

            // An election may be under way, or may have chosen another leader since the search.
            let is_temporary = |error: &Error| error.is(EtcdError::NotLeader) || error.is_transient();
            let pause = backoff.pause();
            if !outcome.as_ref().is_err_and(is_temporary) || Instant::now() + pause >= deadline {
                return outcome;
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Finds the leader's endpoint. Queries all endpoints, and the client URLs of all members, at the same time.
    async fn leader_endpoint(&self) -> Result<String> {
        let request = MemberListRequest { linearizable: false };
        let list: MemberListResponse = self.connection.call(method::MEMBER_LIST.without_leader(), &request).await?;
        // Remember the cluster's id: a URL that a member advertises, such as one with `localhost`, may lead to another
        // cluster from this machine.
        let cluster_id = list.header.as_ref().map(|header| header.cluster_id);
        let mut endpoints = self.connection.endpoints();
        for url in self.connection.followed(list.members.into_iter().flat_map(|member| member.client_urls)) {
            if !endpoints.contains(&url) {
                endpoints.push(url);
            }
        }

        let timeout = self.connection.timeout().min(LEADER_SEARCH_TIMEOUT);
        let connection = self.connection.with_timeout(timeout);
        let ask = async |endpoint: &String| -> Result<(String, StatusResponse)> {
            let status = connection.with_endpoint(endpoint).call(method::STATUS, &StatusRequest {}).await?;
            Ok((endpoint.clone(), status))
        };
        let mut answers: FuturesUnordered<_> = endpoints.iter().map(ask).collect();

        let mut leader = 0;
        while let Some(answer) = answers.next().await {
            let Ok((endpoint, status)) = answer else { continue };
            if status.header.as_ref().map(|header| header.cluster_id) != cluster_id {
                continue;
            }
            if status.leader != 0 && status.leader == status.header().member_id {
                return Ok(endpoint);
            }
            leader = status.leader.max(leader);
        }

        Err(match leader {
            0 => Failure::new(Code::Unavailable, EtcdError::NoLeader.text(), Sent::Never).into(),
            _ => {
                let names: Vec<_> = endpoints.iter().map(|endpoint| without_password(endpoint)).collect();
                let text = format!("the leader, member {leader:x}, does not answer at any of: {}", names.join(", "));
                Failure::new(Code::Unavailable, text, Sent::Never).into()
            }
        })
    }

    /// Checks whether the cluster can be downgraded to a version such as "3.6". Needs etcd 3.5.
    ///
    /// # Errors
    /// [`crate::EtcdError::InvalidDowngradeTargetVersion`], [`crate::EtcdError::WrongDowngradeVersionFormat`],
    /// [`crate::EtcdError::DowngradeInProcess`], and the errors common to all calls.
    pub async fn validate_downgrade(&self, version: &str) -> Result<DowngradeResponse> {
        self.send_downgrade(DowngradeAction::Validate, version).await
    }

    /// Starts a downgrade to a version.
    ///
    /// # Errors
    /// As [`Self::validate_downgrade`].
    pub async fn enable_downgrade(&self, version: &str) -> Result<DowngradeResponse> {
        self.send_downgrade(DowngradeAction::Enable, version).await
    }

    /// Cancels a downgrade.
    ///
    /// # Errors
    /// [`crate::EtcdError::NoInflightDowngrade`], and the errors common to all calls.
    pub async fn cancel_downgrade(&self) -> Result<DowngradeResponse> {
        self.send_downgrade(DowngradeAction::Cancel, "").await
    }

    async fn send_downgrade(&self, action: DowngradeAction, version: &str) -> Result<DowngradeResponse> {
        let request = DowngradeRequest { action: action.into(), version: version.to_owned() };
        self.connection.call(method::DOWNGRADE, &request).await
    }

    /// Downloads a snapshot that has every write that was acknowledged before this call, as the bytes of a file for
    /// `etcdutl snapshot restore`. [`Self::save_snapshot`] writes that file. The timeout applies to each piece; a
    /// member with many gigabytes needs a long timeout for the first piece ([`crate::Client::with_timeout`]).
    ///
    /// # Errors
    /// The errors common to all calls. Without a quorum, and at etcd's learners, only [`Self::own_copy`] works.
    pub async fn snapshot(&self) -> Result<Snapshot> {
        crate::runtime::check()?;
        let timeout = self.connection.timeout();
        let deadline = deadline_after(timeout);
        let confirmation_time = (timeout / 2).min(CONFIRMATION_TIME_MAX);
        let current = tokio::time::timeout(confirmation_time, self.current_member()).await.ok().flatten();

        // A member of Kvorum can confirm a snapshot by itself where it serves no read, for example as a learner.
        let options = SnapshotOptions { own_copy: false, wants_confirmation: current.is_none() };
        let connection = current.unwrap_or_else(|| self.connection.clone());
        let rest = connection.with_timeout(deadline.saturating_duration_since(Instant::now()));
        let (stream, first) = rest.download::<_, SnapshotResponse>(method::SNAPSHOT, &options).await?;
        if options.wants_confirmation && first.as_ref().is_none_or(|first| first.header.is_none()) {
            let text = "this member may lack acknowledged writes, because it serves no linearizable read. Use another \
                        member, or save this member's own copy with `kvorumctl snapshot save --own-copy`";
            return Err(Error::new(ErrorKind::Status, Code::FailedPrecondition, text));
        }
        Ok(Snapshot::new(connection, stream, first))
    }

    /// As [`Self::snapshot`], but needs no quorum: the member sends what it has, **which may lack acknowledged
    /// writes**. Choose the member with [`Self::at`].
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn own_copy(&self) -> Result<Snapshot> {
        let options = SnapshotOptions { own_copy: true, wants_confirmation: false };
        let (stream, first) = self.connection.download(method::SNAPSHOT, &options).await?;
        Ok(Snapshot::new(self.connection.clone(), stream, first))
    }

    /// A connection to the first member that answers a linearizable read, and so has every acknowledged write. etcd
    /// sends a snapshot without that check.
    async fn current_member(&self) -> Option<Connection> {
        let members = match self.connection.has_fixed_endpoint() || self.connection.endpoints().len() < 2 {
            true => vec![self.connection.clone()],
            false => self.connection.endpoints().iter().map(|one| self.connection.with_endpoint(one)).collect(),
        };
        let read = async |member: Connection| {
            let request = RangeRequest { key: Bytes::from_static(b"\0"), count_only: true, ..RangeRequest::default() };
            let answer: Result<RangeResponse> = member.call(method::RANGE, &request).await;
            answer.ok().map(|_| member)
        };
        let mut answers: FuturesUnordered<_> = members.into_iter().map(read).collect();
        while let Some(answer) = answers.next().await {
            if answer.is_some() {
                return answer;
            }
        }
        None
    }
}

/// A snapshot that is being downloaded.
#[must_use = "a snapshot is downloaded only by reading it to the end"]
pub struct Snapshot {
    connection: Connection,
    /// The gRPC stream. The mutex is never locked; it only makes this type `Sync`.
    stream: Mutex<Stream>,
    first: Option<SnapshotResponse>,
    version: String,
    remaining_bytes: Option<u64>,
    checksum: Checksum,
    /// The timeout for the next piece. None while no piece is awaited.
    timer: Option<Pin<Box<Sleep>>>,
    is_done: bool,
}

debug_fields!(Snapshot: version, remaining_bytes);

impl Snapshot {
    fn new(connection: Connection, stream: Stream, first: Option<SnapshotResponse>) -> Self {
        Self {
            connection,
            stream: Mutex::new(stream),
            first,
            version: String::new(),
            remaining_bytes: None,
            checksum: Checksum::default(),
            timer: None,
            is_done: false,
        }
    }

    /// The next bytes; None at the end, once the checksum (the last 32 bytes) is verified. Each piece must arrive
    /// within the timeout of a call.
    ///
    /// # Errors
    /// Fails if the stream breaks or the checksum is wrong: discard the data in this case.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        self.timer = None;
        futures_util::TryStreamExt::try_next(self).await
    }

    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>>> {
        loop {
            let response = match self.first.take() {
                Some(first) => Some(first),
                None => ready!(self.poll_response(context))?,
            };
            let Some(SnapshotResponse { remaining_bytes, blob, version, .. }) = response else {
                return Poll::Ready(self.checksum.verify().map(|()| None));
            };
            if !version.is_empty() {
                self.version = version;
            }
            self.remaining_bytes = Some(remaining_bytes);
            if !blob.is_empty() {
                self.checksum.add(&blob);
                return Poll::Ready(Ok(Some(blob)));
            }
        }
    }

    fn poll_response(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<SnapshotResponse>>> {
        if let Poll::Ready(received) = self.stream.get_mut().poll_receive(context) {
            self.timer = None;
            return Poll::Ready(received);
        }
        ready!(self.timer.get_or_insert_with(|| Box::pin(sleep(self.connection.timeout()))).as_mut().poll(context));
        Poll::Ready(Err(Error::deadline("the next part of the snapshot did not arrive in time", Sent::Maybe)))
    }

    /// How many bytes of the database are left, according to the server; None before the first piece.
    #[must_use]
    pub fn remaining_bytes(&self) -> Option<u64> {
        self.remaining_bytes
    }

    /// The storage version of the snapshot; empty before the first piece, and from servers before 3.6.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }
}

/// Yields the same pieces as [`Snapshot::next`]. The stream ends after an error.
impl futures_core::Stream for Snapshot {
    type Item = Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_done {
            return Poll::Ready(None);
        }
        let piece = ready!(self.poll_piece(context)).transpose();
        self.is_done = !matches!(piece, Some(Ok(_)));
        Poll::Ready(piece)
    }
}

/// Verifies a snapshot while it is downloaded: its last 32 bytes must be the SHA-256 hash of all bytes before them.
#[derive(Default)]
struct Checksum {
    hasher: Sha256,
    /// The last bytes, which may be the checksum.
    tail: Vec<u8>,
    total: u64,
}

impl Checksum {
    fn add(&mut self, bytes: &[u8]) {
        self.total += bytes.len() as u64;
        self.tail.extend_from_slice(bytes);
        let surely_data = self.tail.len().saturating_sub(CHECKSUM_BYTES);
        self.hasher.update(&self.tail[..surely_data]);
        self.tail.drain(..surely_data);
    }

    fn verify(&self) -> Result<()> {
        if self.total % PAGE_BYTES != CHECKSUM_BYTES as u64 {
            return Err(Error::protocol(format!(
                "the snapshot has no checksum, as its length of {} bytes shows",
                self.total
            )));
        }
        if self.hasher.clone().finalize().as_slice() == self.tail {
            Ok(())
        } else {
            Err(Error::protocol("the checksum of the snapshot is wrong"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_verified_for_pieces_of_any_size() {
        let data = [7; 1024];
        let whole = [&data[..], &Sha256::digest(data)].concat();
        for size in [1, 31, 32, 33, 500, 2000] {
            let mut checksum = Checksum::default();
            whole.chunks(size).for_each(|piece| checksum.add(piece));
            assert!(checksum.verify().is_ok(), "pieces of {size}");
        }
        let mut short = Checksum::default();
        short.add(&whole[..1024]);
        assert!(short.verify().is_err());
        let mut wrong = Checksum::default();
        wrong.add(&[&whole[..1055], &[!whole[1055]]].concat());
        assert!(wrong.verify().is_err());
    }
}
