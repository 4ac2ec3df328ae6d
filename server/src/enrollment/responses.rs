//! Responds to machines that join, and to members that ask for the keyring. A caller without a valid token or a
//! member's certificate learns nothing, and changes nothing.

use std::time::{Duration, SystemTime};

use kvorum_api::{EtcdError, MemberId};
use kvorum_authority::check_name;
use kvorum_authority::issuing::{random, unix_seconds};
use kvorum_authority::keyring::Keyring;
use kvorum_authority::token::Secret;
use kvorum_base::urls::{Scheme, Url};
use kvorum_cluster::joining::{self, Joiner, Obstacle, Step};
use kvorum_cluster::successor::joiner_id;
use kvorum_member::forwarding::membership_changes;
use kvorum_net::lookup;
use kvorum_net::tls::Accepted;
use kvorum_peer::survey;
use tokio::time::timeout;

use super::keeper::Keeper;
use super::member::Member;
use super::messages::{self, Rejection, Request, Response};

/// How long a caller may take to send its request, and to take the response.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(5);

const UNKNOWN_TOKEN: &str = "the token has expired or was revoked, or the cluster has changed its authority since. \
    `kvorumctl token create` on a member prints a new one";

pub async fn serve(keeper: &Keeper, Accepted { mut stream, certificate, .. }: Accepted) {
    let Ok(Ok(request)) = timeout(TRANSFER_TIME_MAX, messages::receive(&mut stream)).await else { return };
    let response = match (request, keeper.member.get()) {
        (_, None) => Err(Rejection::Wait("that member is starting".to_owned())),
        (Request::Join { secret, joiner }, Some(member)) => admit(keeper, member, &secret, &joiner).await,
        // The peer port accepts no certificate other than a member's.
        (Request::Keyring { member_id }, Some(member)) if certificate.is_some() => {
            show_keyring(keeper, member, MemberId(member_id)).await
        }
        (Request::Keyring { .. }, Some(_)) => Err(not_a_member()),
    };
    // A caller that gets no response asks again.
    drop(timeout(TRANSFER_TIME_MAX, messages::send(&mut stream, &response)).await);
}

async fn show_keyring(keeper: &Keeper, member: &Member, caller: MemberId) -> Result<Response, Rejection> {
    member.core.linearize().await?;
    if !member.core.reader.members().members.contains_key(&caller) {
        return Err(not_a_member());
    }
    let _turn = keeper.turn.lock().await;
    Ok(Response::Keyring(keeper.keyring()))
}

async fn admit(keeper: &Keeper, member: &Member, secret: &Secret, joiner: &Joiner) -> Result<Response, Rejection> {
    check_token(keeper, member, secret).await?;
    check_name(&joiner.name).map_err(Rejection::Refused)?;
    let url = Url::parse(&joiner.peer_url)
        .ok()
        .filter(|url| url.scheme() == Scheme::Https && url.as_str() == joiner.peer_url);
    let url = url.ok_or_else(|| Rejection::Refused("the peer URL is invalid".to_owned()))?;
    if !joiner.is_trial {
        check_reachable(member, &url).await?;
    }

    let core = &member.core;
    let _turn = keeper.turn.lock().await;
    let mut joiner = joiner.clone();
    loop {
        // A learner that has not started would only delay the answers.
        let membership = core.reader.members();
        let asked = membership.members.values().filter(|other| !other.is_learner || other.has_started());
        let survey = survey::ask(&member.dialer, &asked.flat_map(|other| other.peer_urls.clone()).collect()).await;
        match joining::next_step(core.config.cluster_id, &joiner, &survey)? {
            _ if joiner.is_trial => return Ok(Response::Possible),
            Step::Remove(id) => {
                membership_changes::remove(core, id).await?;
                joiner
                    .replaces
                    .take_if(|text| membership.members.get(&id).is_some_and(|old| joining::names(text, old)));
            }
            Step::Add => {
                let number = random().map_err(|error| Rejection::Wait(error.to_string()))?;
                let id = joiner_id(&joiner.name, u16::from_le_bytes(number));
                membership_changes::add_joiner(core, id, joiner.peer_url.clone()).await?;
            }
            Step::Admit => break,
        }
    }

    // A change of the authority that begins after this check waits for the new learner.
    let keyring = check_token(keeper, member, secret).await?;
    let (name, peer_url) = (&joiner.name, &joiner.peer_url);
    tracing::info!(name, peer_url, "admitted a machine with a join token, and gave it the authority's key");
    let initial_cluster = joining::initial_cluster(core.reader.members().members.values(), name, peer_url);
    Ok(Response::Admitted { keyring, initial_cluster })
}

/// A member that the others cannot reach would still catch up and vote, but count as down ever after.
async fn check_reachable(member: &Member, url: &Url) -> Result<(), Rejection> {
    let connecting = lookup::connect(url.host(), url.port().unwrap_or_default());
    let reason = match timeout(member.dialer.connect_time_max(), connecting).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no answer".to_owned(),
    };
    Err(Rejection::Unreachable(format!(
        "it cannot connect to this machine at {} ({reason}). Open that port to the members, or give another --address",
        url.host_port()
    )))
}

/// Returns the keyring to which the token entitles its holder right now.
async fn check_token(keeper: &Keeper, member: &Member, secret: &Secret) -> Result<Keyring, Rejection> {
    member.core.linearize().await.map_err(|_| Obstacle::NoQuorum)?;
    let (keyring, records) = (keeper.keyring(), member.records());
    let is_settled = records.settled_authority() == Some(keyring.fingerprint());
    if is_settled && records.admits(secret, keyring.fingerprint(), unix_seconds(SystemTime::now())) {
        return Ok(keyring);
    }
    keeper.rejection_lines.report(|repeated| {
        tracing::warn!(for_why = false, repeated, "rejected a join with an unknown, expired or revoked token");
    });
    Err(Rejection::Refused(UNKNOWN_TOKEN.to_owned()))
}

fn not_a_member() -> Rejection {
    Rejection::Refused("the caller is no member".to_owned())
}

impl From<Obstacle> for Rejection {
    fn from(obstacle: Obstacle) -> Self {
        if obstacle.is_temporary() { Self::Wait(obstacle.to_string()) } else { Self::Refused(obstacle.to_string()) }
    }
}

/// The next attempt decides anew, from the member list.
impl From<EtcdError> for Rejection {
    fn from(error: EtcdError) -> Self {
        Self::Wait(match error {
            EtcdError::TooManyLearners => format!(
                "{}: remove those that never start with `kvorumctl member list` and `kvorumctl member remove`",
                error.text()
            ),
            _ => error.text().to_owned(),
        })
    }
}
