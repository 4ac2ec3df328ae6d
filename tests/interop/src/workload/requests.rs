//! Converts the requests of the history into calls, and their responses and errors into outcomes. An error that clients
//! take for "not executed" is recorded as [`Outcome::NotTaken`], so the checker fails if the request had an effect.

use std::error::Error;
use std::io;

use futures_util::StreamExt;
use kvorum_api::{EtcdError, etcdserverpb as pb, mvccpb};
use kvorum_history::convert;
use kvorum_history::watch::WatchEvent;
use kvorum_history::{Event, KeyValue, Outcome, Reply, Request, StoreError};
use pb::response_op::Response;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

use super::login::{Connection, Login};

/// How requests reach the cluster.
#[derive(Clone)]
pub enum Route {
    /// Plain gRPC to one member; nothing is repeated.
    Member(Channel),
    /// The same, with the token of a login.
    User(Connection),
    /// The client library, with its choice of members and its repetitions. For puts, deletes and linearizable reads.
    Library(kvorum_client::Client),
}

/// What a client learned of its request.
#[derive(Clone, Debug)]
pub struct Answer {
    pub outcome: Outcome,
    /// The kind and the text of the error, if there was one.
    pub error: Option<String>,
    /// The ID of a lease that was granted.
    pub lease: Option<i64>,
}

impl From<Outcome> for Answer {
    fn from(outcome: Outcome) -> Answer {
        Answer { outcome, error: None, lease: None }
    }
}

impl Answer {
    /// The revision of a request that succeeded.
    pub fn revision(&self) -> Option<i64> {
        if let Outcome::Done { revision, .. } = self.outcome { Some(revision) } else { None }
    }
}

impl Route {
    /// Sends a request. If the caller drops this future, the outcome is unknown.
    pub async fn send(&self, request: &Request) -> Answer {
        let (error, is_in_doubt, text) = match self {
            Route::Member(channel) => match send_to_member(&Login::default().connect(channel.clone()), request).await {
                Ok(answer) => return answer,
                Err(status) => describe(&status),
            },
            Route::User(connection) => match send_to_member(connection, request).await {
                Ok(answer) => return answer,
                Err(status) => describe(&status),
            },
            Route::Library(client) => match send_by_library(client, request.clone()).await {
                Ok(answer) => return answer,
                Err(error) => (format!("{:?}", error.kind()), error.maybe_applied(), error.text().to_owned()),
            },
        };
        let outcome = match request {
            _ if text == EtcdError::LeaseNotFound.text() => Outcome::Refused(StoreError::LeaseNotFound),
            _ if text == EtcdError::LeaseExist.text() => Outcome::Refused(StoreError::LeaseExists),
            Request::Range { .. } => Outcome::NotTaken,
            _ if is_in_doubt => Outcome::Unknown,
            _ => Outcome::NotTaken,
        };
        Answer { error: Some(format!("{error}: {text}")), ..outcome.into() }
    }
}

/// Converts the events of a watch.
pub fn events(events: Vec<mvccpb::Event>) -> Vec<WatchEvent> {
    let convert = |event: mvccpb::Event| {
        let is_put = event.r#type() == mvccpb::event::EventType::Put;
        let kv = convert::from_kv(event.kv.unwrap_or_default());
        let previous = event.prev_kv.map(convert::from_kv);
        let event = if is_put { Event::Put(kv) } else { Event::Delete { key: kv.key, mod_revision: kv.mod_revision } };
        WatchEvent { event, previous }
    };
    events.into_iter().map(convert).collect()
}

async fn send_by_library(client: &kvorum_client::Client, request: Request) -> Result<Answer, kvorum_client::Error> {
    Ok(match request {
        Request::Put { key, value, lease } => done(client.put(key, value).with_lease(lease).await?.header, Reply::Put),
        Request::Delete(keys) => {
            let response = client.delete(keys.key).to(keys.range_end).await?;
            done(response.header, Reply::Delete { deleted: response.deleted })
        }
        Request::Range { interval, revision: 0, serializable: false } => {
            let response = client.get(interval.key).to(interval.range_end).await?;
            done(response.header, Reply::Range { kvs: kvs(response.kvs) })
        }
        _ => unreachable!("no workload sends {request:?} through the library"),
    })
}

fn kv(channel: &Connection) -> pb::kv_client::KvClient<Connection> {
    pb::kv_client::KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX)
}

async fn send_to_member(channel: &Connection, request: &Request) -> Result<Answer, Status> {
    let entry = match request {
        Request::LeaseKeepAlive { id } => return keep_alive(channel, *id).await,
        Request::Range { interval, revision, serializable } => {
            let range = pb::RangeRequest { serializable: *serializable, ..convert::to_range(interval, *revision) };
            let response = kv(channel).range(range).await?.into_inner();
            return Ok(done(response.header, Reply::Range { kvs: kvs(response.kvs) }));
        }
        _ => convert::to_entry(request).expect("all other requests go through the log"),
    };
    let mut lease = pb::lease_client::LeaseClient::new(channel.clone());
    if let Some(put) = entry.put {
        return Ok(done(kv(channel).put(put).await?.into_inner().header, Reply::Put));
    }
    if let Some(mut delete) = entry.delete_range {
        // Half of the deletes ask for the previous values, which members apply differently.
        delete.prev_kv = delete.key.last().is_some_and(|byte| byte.is_multiple_of(2));
        let response = kv(channel).delete_range(delete).await?.into_inner();
        return Ok(done(response.header, Reply::Delete { deleted: response.deleted }));
    }
    if let Some(txn) = entry.txn {
        let response = kv(channel).txn(txn).await?.into_inner();
        let replies = response.responses.into_iter().map(part).collect::<Option<_>>();
        let replies = replies.ok_or_else(|| Status::internal("a response without contents"))?;
        return Ok(done(response.header, Reply::Txn { succeeded: response.succeeded, replies }));
    }
    if let Some(grant) = entry.lease_grant {
        let response = lease.lease_grant(grant).await?.into_inner();
        return Ok(Answer {
            lease: Some(response.id),
            ..done(response.header, Reply::LeaseGrant { ttl_seconds: response.ttl })
        });
    }
    let revoke = entry.lease_revoke.expect("the last kind of entry");
    Ok(done(lease.lease_revoke(revoke).await?.into_inner().header, Reply::LeaseRevoke))
}

async fn keep_alive(channel: &Connection, id: i64) -> Result<Answer, Status> {
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    sender.send(pb::LeaseKeepAliveRequest { id }).await.expect("the receiver exists");
    let mut lease = pb::lease_client::LeaseClient::new(channel.clone());
    let mut responses = lease.lease_keep_alive(ReceiverStream::new(receiver)).await?.into_inner();
    let response = responses.next().await.ok_or_else(|| Status::unavailable("the stream ended"))??;
    Ok(match response.ttl {
        0 => Outcome::Refused(StoreError::LeaseNotFound).into(),
        ttl_seconds => done(response.header, Reply::LeaseKeepAlive { ttl_seconds }),
    })
}

fn done(header: Option<pb::ResponseHeader>, reply: Reply) -> Answer {
    Outcome::Done { revision: header.map_or(0, |header| header.revision), reply }.into()
}

fn part(response: pb::ResponseOp) -> Option<Reply> {
    Some(match response.response? {
        Response::ResponsePut(_) => Reply::Put,
        Response::ResponseRange(range) => Reply::Range { kvs: kvs(range.kvs) },
        Response::ResponseDeleteRange(delete) => Reply::Delete { deleted: delete.deleted },
        Response::ResponseTxn(_) => return None,
    })
}

/// Copies keys and values, or the history would keep the whole buffer of each response.
fn kvs(kvs: Vec<mvccpb::KeyValue>) -> Vec<KeyValue> {
    let copy = |kv: KeyValue| KeyValue { key: kv.key.to_vec().into(), value: kv.value.to_vec().into(), ..kv };
    kvs.into_iter().map(convert::from_kv).map(copy).collect()
}

/// The kind of an error, whether the request may have been applied, and the text.
fn describe(status: &Status) -> (String, bool, String) {
    (format!("{:?}", status.code()), maybe_applied(status), status.message().to_owned())
}

/// Clients repeat a write after the other errors. No request here has a deadline of its own that the member knows.
fn maybe_applied(status: &Status) -> bool {
    let refusals = [
        EtcdError::RequestTooManyRequests,
        EtcdError::NoLeader,
        EtcdError::InvalidAuthToken,
        EtcdError::AuthOldRevision,
    ];
    let is_refused = refusals.iter().any(|error| status.message() == error.text());
    !(is_refused || status.code() == tonic::Code::DeadlineExceeded || was_not_sent(status))
}

/// Whether the connection was refused, so that nothing was sent.
fn was_not_sent(status: &Status) -> bool {
    let mut cause: Option<&(dyn Error + 'static)> = status.source();
    while let Some(error) = cause {
        if error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            return true;
        }
        cause = error.source();
    }
    false
}
