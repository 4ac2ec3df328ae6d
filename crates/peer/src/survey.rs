//! The requests of a member that has lost data: it asks the other members about their state, and proposes the
//! membership changes of its repair. Like [`questions`](crate::questions), they need no running transport.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, StatusCode};
use kvorum_api::raftpb;
use kvorum_base::urls::Url;
use kvorum_cluster::repair::Proposal;
use kvorum_cluster::survey::{Standing, Survey, Witness};
use kvorum_cluster::{DOWNGRADE_ENABLED_PATH, MEMBERS_PATH};
use kvorum_store::Member;
use prost::Message as _;

use crate::answers::STANDING;
use crate::dialer::Dialer;
use crate::identity;
use crate::questions::{self, PeerRequest, Unanswered};
use crate::remote::REMOVED_TEXT;

/// Asks the members at all these peer URLs concurrently. Without a quorum, that takes all of
/// [`Dialer::answer_time_max`].
pub async fn ask(dialer: &Dialer, urls: &BTreeSet<String>) -> Survey {
    let urls: Vec<(&String, Url)> = urls.iter().filter_map(|text| Some((text, Url::parse(text).ok()?))).collect();

    // The answer does not matter: this is the one request at etcd's peer port that makes a linearizable read. All reads
    // end before the first standing is fetched, so the standings include whatever has made a read succeed.
    let read_at = async |url| questions::ask(dialer, url, PeerRequest::get(DOWNGRADE_ENABLED_PATH)).await?.boolean();
    let reads = join_all(urls.iter().map(|(_, url)| read_at(url))).await;

    let has_failed = |read: &_| matches!(read, Err(Unanswered::Unreachable(_) | Unanswered::Rejected(_)));
    let reached = urls.iter().zip(reads).filter(|(_, read)| !has_failed(read));
    let answers = reached.map(|((text, url), read)| async move {
        Some(((*text).clone(), witness_at(dialer, url, read.is_ok()).await?))
    });
    Survey(join_all(answers).await.into_iter().flatten().collect())
}

async fn witness_at(dialer: &Dialer, url: &Url, is_current: bool) -> Option<Witness> {
    let cluster = questions::ask(dialer, url, PeerRequest::get(MEMBERS_PATH)).await.ok()?.members().ok()?;

    let answer = questions::ask(dialer, url, PeerRequest::get(STANDING)).await.ok()?;
    let standing = match answer.status {
        StatusCode::NOT_FOUND => None,
        _ => Some(serde_json::from_slice::<Standing>(&answer.body).ok()?),
    };
    Some(Witness { cluster, is_current, standing })
}

/// Why a member did not take a proposal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotTaken {
    #[error("the member that the proposal names was removed from the cluster")]
    Removed,
    #[error(transparent)]
    Unanswered(#[from] Unanswered),
}

/// Hands a membership change to its recipient's raft. Success does not mean that the change will be committed.
pub async fn propose(dialer: &Dialer, proposal: &Proposal) -> Result<(), NotTaken> {
    post(dialer, proposal.cluster_id, &proposal.recipient, &proposal.to_message()).await
}

/// Hands a raft message to `recipient`, a member of the cluster with this id.
pub async fn post(
    dialer: &Dialer,
    cluster_id: u64,
    recipient: &Member,
    message: &raftpb::Message,
) -> Result<(), NotTaken> {
    let mut last = Unanswered::Unreachable("no URLs".to_owned());
    for url in recipient.peer_urls.iter().filter_map(|url| Url::parse(url).ok()) {
        let body = message.encode_to_vec().into();
        let mut request = PeerRequest { method: Method::POST, body, ..PeerRequest::get("/raft") };
        request.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/protobuf"));
        identity::add_sender(&mut request.headers, cluster_id, message.sender());

        last = match questions::ask(dialer, &url, request).await {
            Ok(answer) if answer.status.is_success() => return Ok(()),
            Ok(answer) if answer.status == StatusCode::FORBIDDEN && answer.text().contains(REMOVED_TEXT) => {
                return Err(NotTaken::Removed);
            }
            Ok(answer) => Unanswered::Unclear(answer.text()),
            Err(unanswered) => unanswered,
        };
    }
    Err(last.into())
}
