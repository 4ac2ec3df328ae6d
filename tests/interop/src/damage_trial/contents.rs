//! What the damage trial stores, and how it compares a member's answers with those from before the damage.

use kvorum_api::etcdserverpb as pb;
use kvorum_api::etcdserverpb::watch_client::WatchClient;
use kvorum_testkit::Client;
use kvorum_testkit::client::{key_range, put};
use tokio_stream::StreamExt as _;
use tonic::Status;

use crate::random::Random;

const KEYS: usize = 30;
const WRITES: usize = 50;

/// The trial's keys. The load that runs beside the damage uses others.
const FIRST_KEY: &str = "key/";
const END_OF_KEYS: &str = "key0";

/// Writes and deletes keys, and adds a lease, a user and a role, all named after `phase`.
pub async fn fill(client: &Client, random: &mut Random, phase: &str) {
    let lease = client.grant(3_600).await;
    let user = pb::AuthUserAddRequest { name: phase.into(), password: "secret".into(), ..Default::default() };
    client.auth().user_add(user).await.expect("a user");
    client.auth().role_add(pb::AuthRoleAddRequest { name: phase.into() }).await.expect("a role");
    let grant = pb::AuthUserGrantRoleRequest { user: phase.into(), role: phase.into() };
    client.auth().user_grant_role(grant).await.expect("a grant");

    for number in 0..WRITES {
        let key = format!("{FIRST_KEY}{}", random.below(KEYS));
        if number + 1 < WRITES && random.chance(15) {
            let request = pb::DeleteRangeRequest { key: key_range(&key).key, ..Default::default() };
            client.kv().delete_range(request).await.expect("a delete");
            continue;
        }
        let value = format!("{phase} {number} ").repeat(random.pick(&[1, 10, 100, 600]));
        let lease = if random.chance(20) { lease } else { 0 };
        client.try_put(pb::PutRequest { lease, ..put(&key, value) }).await.expect("a put");
    }
}

/// The answers of a healthy member.
pub struct Contents {
    revision: i64,
    answers: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
enum Part {
    CurrentKeys,
    OldRevisions,
    WatchHistory,
    Leases,
    Users,
}

const PARTS: [Part; 5] = [Part::CurrentKeys, Part::OldRevisions, Part::WatchHistory, Part::Leases, Part::Users];

impl Contents {
    pub async fn record(client: &Client) -> Result<Self, String> {
        let failed = |status: Status| format!("a healthy member fails: {status}");
        let header = client.kv().range(key_range("key")).await.map_err(failed)?.into_inner().header;
        let revision = header.expect("a header").revision;
        let mut answers = Vec::new();
        for part in PARTS {
            answers.push(part.read(client, revision).await.map_err(failed)?);
        }
        Ok(Self { revision, answers })
    }

    /// Returns whether the member has answered all questions. Fails if any answer is wrong.
    pub async fn compare(&self, client: &Client) -> Result<bool, String> {
        let mut is_complete = true;
        for (part, expected) in PARTS.iter().zip(&self.answers) {
            // The lists of leases and of events are only current after a linearizable read.
            let answer = async {
                client.kv().range(key_range("absent")).await?;
                part.read(client, self.revision).await
            };
            match answer.await {
                Ok(answer) if answer != *expected => return Err(format!("wrong answer about {part:?}")),
                Err(status) if status.code() == tonic::Code::OutOfRange => return Err(format!("{part:?}: {status}")),
                answer => is_complete &= answer.is_ok(),
            }
        }
        Ok(is_complete)
    }
}

impl Part {
    /// The answer as text. `last` is the revision of the trial's last write.
    async fn read(self, client: &Client, last: i64) -> Result<String, Status> {
        match self {
            Self::CurrentKeys => keys_at(client, 0).await,
            Self::OldRevisions => Ok(keys_at(client, last / 4).await? + &keys_at(client, last * 3 / 4).await?),
            Self::WatchHistory => history(client, last).await,
            Self::Leases => leases(client).await,
            Self::Users => users(client).await,
        }
    }
}

async fn keys_at(client: &Client, revision: i64) -> Result<String, Status> {
    let request = pb::RangeRequest { range_end: END_OF_KEYS.into(), revision, ..key_range(FIRST_KEY) };
    Ok(format!("{:?}", client.kv().range(request).await?.into_inner().kvs))
}

async fn history(client: &Client, last: i64) -> Result<String, Status> {
    let create = pb::WatchCreateRequest {
        key: FIRST_KEY.into(),
        range_end: END_OF_KEYS.into(),
        start_revision: 1,
        prev_kv: true,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut responses = WatchClient::new(client.channel()).watch(requests).await?.into_inner();

    let mut events: Vec<kvorum_api::mvccpb::Event> = Vec::new();
    while events.last().and_then(|event| event.kv.as_ref()).is_none_or(|kv| kv.mod_revision < last) {
        let response = responses.message().await?.filter(|response| !response.canceled);
        events.extend(response.ok_or_else(|| Status::unavailable("the watch has ended"))?.events);
    }
    Ok(format!("{events:?}"))
}

async fn leases(client: &Client) -> Result<String, Status> {
    let mut leases = Vec::new();
    for lease in client.lease().lease_leases(pb::LeaseLeasesRequest {}).await?.into_inner().leases {
        let request = pb::LeaseTimeToLiveRequest { id: lease.id, keys: true };
        let mut found = client.lease().lease_time_to_live(request).await?.into_inner();
        found.keys.sort();
        leases.push((found.id, found.granted_ttl, found.keys));
    }
    leases.sort();
    Ok(format!("{leases:?}"))
}

async fn users(client: &Client) -> Result<String, Status> {
    let mut users = Vec::new();
    for name in client.auth().user_list(pb::AuthUserListRequest {}).await?.into_inner().users {
        let roles = client.auth().user_get(pb::AuthUserGetRequest { name: name.clone() }).await?.into_inner().roles;
        users.push((name, roles));
    }
    Ok(format!("{users:?}"))
}
