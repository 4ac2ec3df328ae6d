//! Gives the corruption checks access to the member: its store, its peers and its log.
//!
//! After a compaction at revision 0, `HashKV` of revision 0 returns that compaction's saved hash, which covers no key.
//! The checks mean the current revision by 0, so such a hash is requested again with that revision.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::MemberId;
use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::{AlarmRequest, AlarmType, InternalRaftRequest};
use kvorum_base::urls::Url;
use kvorum_cluster::start_mark::has_published;
use kvorum_peer::questions::{self, HashUnanswered, Unanswered};
use kvorum_peer::{Dialer, HashKvQuestion};
use kvorum_store::{FinishedHash, HashKv, Member};
use parking_lot::Mutex;

use super::{PeerHash, View};
use crate::core::Core;

/// A peer gets this many times the duration of this member's own hash as extra time. The peer may have a slower disk,
/// or fewer pages in memory.
const SLOWER_PEER_FACTOR: u32 = 4;

pub struct CoreView {
    /// A member that is not asked.
    left_out: Option<MemberId>,
    core: Arc<Core>,
    dialer: Dialer,
    /// The timeout of a request to one URL of a peer, without the extra time for hashing.
    deadline: Duration,
    /// How long this member's last hash took. The member hashes before it asks its peers, and extends their timeout by
    /// a multiple of this time.
    own_hash_time: Mutex<Duration>,
}

impl CoreView {
    pub fn new(core: &Arc<Core>, dialer: &Dialer, deadline: Duration) -> Self {
        Self {
            core: Arc::clone(core),
            dialer: dialer.clone(),
            deadline,
            own_hash_time: Mutex::default(),
            left_out: None,
        }
    }

    pub fn without(self, member_id: MemberId) -> Self {
        Self { left_out: Some(member_id), ..self }
    }

    /// Whether the peer at `url` is the other side of a split brain. Its data differ without any corruption, and an
    /// alarm would stop the writes of this side.
    async fn has_forced_new_cluster(&self, url: &Url) -> bool {
        let fork = questions::members_of(&self.dialer, url, self.deadline).await.ok().and_then(|list| list.fork);
        fork.is_some_and(|fork| self.core.raft().consensus().has_writes_beyond(fork))
    }
}

impl View for CoreView {
    fn has_copied_data(&self) -> bool {
        self.core.files.database().is_some_and(|database| database.is_copied_from_etcd())
    }

    fn member_id(&self) -> MemberId {
        self.core.config.member_id
    }

    fn is_leader(&self) -> bool {
        self.core.leader() == Some(self.core.config.member_id)
    }

    fn peers(&self) -> Vec<Member> {
        // A learner that has never run has no data. After a recovery, a lost member may answer at its URLs.
        let is_vacant = |member: &Member| member.is_learner && !has_published(member);
        let is_peer =
            |member: &&Member| member.id != self.member_id() && Some(member.id) != self.left_out && !is_vacant(member);
        self.core.reader.members().members.values().filter(is_peer).cloned().collect()
    }

    fn finished_hashes(&self) -> Vec<FinishedHash> {
        self.core.reader.finished_hashes()
    }

    fn revision(&self) -> i64 {
        self.core.reader.revision()
    }

    async fn own_hash(&self, revision: i64) -> Result<HashKv, String> {
        if let Some(text) = self.core.lifecycle.damage_text() {
            return Err(text.to_owned());
        }

        let reader = self.core.reader.clone();
        let began = Instant::now();
        let hash = move || match reader.hash_kv(revision)? {
            saved if revision == 0 && saved.hash_revision != saved.revision => reader.hash_kv(saved.revision),
            hash => Ok(hash),
        };
        let hashed = tokio::task::spawn_blocking(hash).await;
        *self.own_hash_time.lock() = began.elapsed();
        hashed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// Asks the peer's URLs one after another, until one answers.
    async fn peer_hash(&self, peer: &Member, question: HashKvQuestion) -> Result<PeerHash, HashUnanswered> {
        let mut last = HashUnanswered::Unanswered(Unanswered::Unreachable("no URLs".to_owned()));
        let deadline = self.deadline + *self.own_hash_time.lock() * SLOWER_PEER_FACTOR;
        for url in &peer.peer_urls {
            let Ok(url) = Url::parse(url) else { continue };
            let cluster_id = self.core.config.cluster_id;
            let ask = async |question| questions::hash_kv(&self.dialer, &url, cluster_id, question, deadline).await;
            let hashed = async {
                let mut answer = ask(question).await?;
                let revision = answer.header.map_or(0, |header| header.revision);
                if question.revision == 0 && !question.of_compaction && answer.hash_revision != revision {
                    answer = ask(HashKvQuestion::at(revision)).await?;
                }
                Ok(PeerHash { hash: answer.hash, compact_revision: answer.compact_revision, revision })
            };
            match hashed.await {
                Ok(_) if self.has_forced_new_cluster(&url).await => {
                    let reason = "it has left this cluster with `kvorumutl recover` or --force-new-cluster";
                    return Err(HashUnanswered::Unanswered(Unanswered::Rejected(reason.to_owned())));
                }
                Ok(hash) => return Ok(hash),
                Err(unanswered) => last = unanswered,
            }
        }
        Err(last)
    }

    async fn linearize(&self) -> Result<(), String> {
        self.core.linearize().await.map_err(|error| error.text().to_owned())
    }

    async fn linearize_peers(&self) -> BTreeSet<MemberId> {
        let (peers, cluster_id) = (self.peers(), self.core.config.cluster_id);
        let urls = peers.iter().flat_map(|peer| peer.peer_urls.clone()).collect();
        let survey = kvorum_peer::survey::ask(&self.dialer, &urls).await;
        let is_current = |peer: &&Member| survey.witness(cluster_id, peer).is_some_and(|seen| seen.is_current);
        peers.iter().filter(is_current).map(|peer| peer.id).collect()
    }

    fn suspect_self(&self) {
        self.core.lifecycle.suspicion.notify_one();
    }

    /// Does nothing if the alarm is already raised.
    async fn raise(&self, member_id: MemberId) {
        let kind = AlarmType::Corrupt as i32;
        let raised = self.core.reader.alarms();
        if raised.iter().any(|alarm| alarm.alarm == kind && alarm.member_id == member_id.0) {
            return;
        }
        let alarm = AlarmRequest { action: AlarmAction::Activate as i32, member_id: member_id.0, alarm: kind };
        let request = InternalRaftRequest { alarm: Some(alarm), ..InternalRaftRequest::default() };
        if let Err(error) = self.core.propose(request).await {
            tracing::warn!(error = %error, "failed to raise alarm");
        }
    }
}
