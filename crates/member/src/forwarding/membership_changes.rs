//! Changes that an operator makes to a running cluster: its members, its leader, its version. The rules are in
//! [`kvorum_cluster`]; this module applies them to the live member.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvorum_api::{EtcdError, MemberId, raftpb};
use kvorum_base::ids::to_hex;
use kvorum_cluster::reconfiguration::{self, Connections, Promotion};
use kvorum_cluster::repair::Proposal;
use kvorum_cluster::{monitor, versions};
use kvorum_peer::{Dialer, questions, survey};
use kvorum_store::{Member, Reader, Version};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::core::task_waits;
use crate::core::{Core, Waiter};
use crate::forwarding::leader::{Leader, ask_leader};

/// Adds a member. Returns the new member, and the member list afterwards.
pub async fn add(core: &Core, peer_urls: &[String], learner: bool) -> Result<(Member, Vec<Member>), EtcdError> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = i64::try_from(since.as_secs()).unwrap_or(i64::MAX);
    let member = reconfiguration::new_member(peer_urls, learner, now)?;

    catch_up(core).await;
    if core.config.cluster.strict_reconfig_check {
        reconfiguration::check_add(&core.reader.members(), learner, &connections(core)).inspect_err(|error| {
            tracing::warn!(for_why = false, error = %error.text(), member = %member, "rejecting member add request");
        })?;
    }
    let learners_max = core.locks.machine.lock().writer().config().learners_max;
    let members = configure(core, reconfiguration::add_change(&member, learners_max)).await?;
    Ok((member, members))
}

/// Adds the learner of a machine that joins. The caller has checked the cluster's health.
pub async fn add_joiner(core: &Core, id: MemberId, peer_url: String) -> Result<Vec<Member>, EtcdError> {
    let learner = Member { id, peer_urls: vec![peer_url], is_learner: true, ..Member::default() };
    let learners_max = usize::try_from(core.config.cluster.max_learners).unwrap_or(0);
    configure(core, reconfiguration::add_change(&learner, learners_max)).await
}

pub async fn remove(core: &Core, id: MemberId) -> Result<Vec<Member>, EtcdError> {
    catch_up(core).await;
    if core.config.cluster.strict_reconfig_check {
        let members = core.reader.members();
        reconfiguration::check_remove(&members, id, &connections(core)).inspect_err(|error| {
            let member = members.describe(id);
            tracing::warn!(for_why = false, error = %error.text(), member_id = %to_hex(id), member,
                "rejecting member remove request");
        })?;
    }
    configure(core, reconfiguration::remove_change(id)).await
}

pub async fn update(core: &Core, id: MemberId, peer_urls: &[String]) -> Result<Vec<Member>, EtcdError> {
    catch_up(core).await;
    configure(core, reconfiguration::update_change(id, peer_urls)).await
}

/// Makes a learner a voting member. Only the leader knows whether the learner is ready, so every other member asks the
/// leader and forwards the caller's token.
pub async fn promote(
    core: &Core,
    dialer: &Dialer,
    id: MemberId,
    token: Option<&str>,
) -> Result<Vec<Member>, EtcdError> {
    catch_up(core).await;
    let other_leader = core.leader().filter(|leader| *leader != core.config.member_id);
    if let Some(leader) = other_leader.filter(|_| token.is_none() && core.reader.auth().is_enabled()) {
        let promoted =
            tokio::time::timeout(core.config.request_timeout, promote_without_token(core, dialer, leader, id));
        return promoted.await.unwrap_or(Err(EtcdError::Timeout));
    }

    let is_learner = || core.reader.members().members.get(&id).map(|member| member.is_learner);
    let was_voter = is_learner() == Some(false);

    let mut attempts = 0;
    let promoted = ask_leader(core, async |leader| {
        attempts += 1;
        match leader {
            Leader::Here => {
                Some(promote_here(core, id).await).filter(|done| !matches!(done, Err(EtcdError::NotLeader)))
            }
            Leader::At(urls) => {
                match questions::promote(dialer, urls.first()?, id, token, core.config.request_timeout).await {
                    Ok(Promotion::Done(members)) => Some(Ok(members)),
                    Ok(Promotion::Refused(error)) => Some(Err(error)),
                    Ok(Promotion::Unknown(_)) | Err(_) => None,
                }
            }
        }
    })
    .await;

    // Retries are safe, because a member can be promoted only once. But an attempt without an answer may have
    // succeeded, and made the next attempt fail. So after a retry, the member list decides.
    match promoted {
        Ok(Err(_)) if attempts > 1 && !was_voter => {
            let is_promoted = core.linearize().await.is_ok() && is_learner() == Some(false);
            is_promoted.then(|| core.reader.members().members.values().cloned().collect()).ok_or(EtcdError::Timeout)
        }
        Err(EtcdError::NoLeader) if attempts > 0 => Err(EtcdError::Timeout),
        promoted => promoted?,
    }
}

/// Promotes a learner for a caller that has logged in with its certificate, which a follower cannot forward to the
/// leader. The follower posts the change as a raft proposal instead, as a repair does. No leader checks whether the
/// learner of such a proposal is ready, so the learner must first complete a linearizable read.
async fn promote_without_token(
    core: &Core,
    dialer: &Dialer,
    leader: MemberId,
    id: MemberId,
) -> Result<Vec<Member>, EtcdError> {
    let membership = core.reader.members();
    let learner = membership.members.get(&id).ok_or(EtcdError::MemberNotFound)?;
    if !learner.is_learner {
        return Err(EtcdError::MemberNotLearner);
    }
    if core.config.cluster.strict_reconfig_check {
        reconfiguration::check_promote(&membership)?;
    }

    let survey = survey::ask(dialer, &learner.peer_urls.iter().cloned().collect()).await;
    if survey.current_list(core.config.cluster_id).is_none() {
        return Err(EtcdError::LearnerNotReady);
    }

    let recipient = membership.members.get(&leader).ok_or(EtcdError::NoLeader)?.clone();
    let proposal =
        Proposal { cluster_id: core.config.cluster_id, recipient, change: reconfiguration::promote_change(id) };
    // A proposal whose answer is lost may be committed all the same, so only the member list decides.
    if let Err(error) = survey::propose(dialer, &proposal).await {
        tracing::warn!(%error, member = %learner, "the leader did not confirm the receipt of a promotion");
    }
    loop {
        let membership = core.reader.members();
        if !membership.members.get(&id).ok_or(EtcdError::MemberNotFound)?.is_learner {
            return Ok(membership.members.values().cloned().collect());
        }
        tokio::time::sleep(PROMOTION_CHECK).await;
    }
}

/// Makes a learner a voting member if this member leads. Fails with "not leader" on a follower.
pub async fn promote_here(core: &Core, id: MemberId) -> Result<Vec<Member>, EtcdError> {
    if core.leader() != Some(core.config.member_id) {
        return Err(EtcdError::NotLeader);
    }
    catch_up(core).await;
    if core.config.cluster.strict_reconfig_check {
        reconfiguration::check_promote(&core.reader.members())?;
    }
    configure(core, reconfiguration::promote_change(id)).await
}

/// Waits briefly until this member has applied all committed changes of the membership.
///
/// Another member may have acknowledged a change that this member has not applied yet. The next change must be checked
/// against that change, and must not be sent to a leader that it has removed. A failure is ignored: without a quorum,
/// the checks that follow give the better error.
async fn catch_up(core: &Core) {
    drop(tokio::time::timeout(CATCH_UP_TIME_MAX, core.linearize()).await);
}

fn connections(core: &Core) -> Connections<impl Fn(MemberId) -> Option<u64>> {
    Connections { own_id: core.config.member_id, up_milliseconds: |id| core.peers.up_milliseconds(id) }
}

/// Proposes a configuration change and waits until it is applied. Returns the members afterwards.
async fn configure(core: &Core, change: raftpb::ConfChange) -> Result<Vec<Member>, EtcdError> {
    let (sender, receiver) = oneshot::channel();
    let kind = change.r#type().as_str_name();
    let subject = MemberId(change.node_id());
    let id = core.ids.next_id();
    core.record_requester(id);
    core.with_raft(|raft, now, output| raft.propose_conf_change(now, id, change, Waiter::Channel(sender), output));
    task_waits::outcome(receiver).await.unwrap_or(Err(EtcdError::Stopped))?;

    let members = core.reader.members();
    tracing::info!(
        raft_conf_change = kind,
        raft_conf_change_node_id = %to_hex(subject),
        member = members.describe(subject),
        "applied a configuration change through raft"
    );
    Ok(members.members.values().cloned().collect())
}

/// Transfers leadership to the voter `target`, and returns once `target` leads.
pub async fn move_leader(core: &Core, target: MemberId) -> Result<(), EtcdError> {
    if core.leader() != Some(core.config.member_id) {
        return Err(EtcdError::NotLeader);
    }

    let began = Instant::now();
    let from = to_hex(core.config.member_id);
    let to = to_hex(target);
    let member = core.reader.members().describe(target);
    tracing::info!(
        current_leader_member_id = %from,
        transferee_member_id = %to,
        member = member.as_str(),
        "leadership transfer starting"
    );
    begin_transfer(core, Some(target)).await.unwrap_or(Err(EtcdError::Stopped))?;
    let took_milliseconds = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    tracing::info!(
        old_leader_member_id = %from,
        new_leader_member_id = %to,
        member,
        took_milliseconds,
        "leadership transfer finished"
    );
    Ok(())
}

fn begin_transfer(core: &Core, target: Option<MemberId>) -> oneshot::Receiver<Result<(), EtcdError>> {
    let (sender, receiver) = oneshot::channel();
    core.with_raft(|raft, now, output| raft.move_leader(now, target, Waiter::Transfer(sender), output));
    receiver
}

/// Checks whether the cluster may be downgraded to a version, and starts the downgrade if `begin`. Returns the cluster
/// version.
pub async fn downgrade(core: &Core, target: &str, begin: bool) -> Result<Version, EtcdError> {
    let target = versions::downgrade_target(target)?;
    cluster_version(&core.reader)?;
    core.linearize().await?;
    let cluster = cluster_version(&core.reader)?;
    versions::check_downgrade(Some(&cluster), &core.reader.members().downgrade, &target)?;
    if begin {
        core.propose(monitor::begin_downgrade(&target)).await?;
    }
    cluster_version(&core.reader)
}

/// Cancels a downgrade. As in etcd, a failure is only logged, and the response is the cluster version.
pub async fn cancel_downgrade(core: &Core) -> Result<Version, EtcdError> {
    let cancel = async {
        core.linearize().await?;
        versions::check_downgrade_cancel(&core.reader.members().downgrade)?;
        core.propose(monitor::end_downgrade()).await.map(drop)
    };
    if let Err(error) = cancel.await {
        tracing::warn!(error = %error, "failed to cancel downgrade");
    }
    cluster_version(&core.reader)
}

fn cluster_version(reader: &Reader) -> Result<Version, EtcdError> {
    let version = reader.cluster_version().and_then(|version| version.parse().ok());
    version.ok_or(EtcdError::ClusterVersionUnavailable)
}

/// Transfers leadership to a voter that has caught up, so that the cluster need not wait for an election timeout.
///
/// Called before the member stops, or pauses because its files are lost. Does nothing unless this member leads, has not
/// failed, and is connected to another voter.
pub fn transfer_leadership_before_stop(core: &Core) {
    let own = core.config.member_id;
    if core.leader() != Some(own) || core.lifecycle.failure().is_some() {
        return;
    }
    let membership = core.reader.members();
    if !membership.voters().any(|member| member.id != own && core.peers.up_milliseconds(member.id).is_some()) {
        return;
    }

    tracing::info!(current_leader_member_id = %to_hex(own), "leadership transfer starting");
    let mut transfer = begin_transfer(core, None);
    let deadline = std::time::Instant::now() + LEADER_TRANSFER_TIME_MAX.min(core.config.cluster.election_timeout);
    // Keep running until the election is over: requests that were forwarded to this member wait here for the new
    // leader.
    while transfer.try_recv() == Err(oneshot::error::TryRecvError::Empty) && std::time::Instant::now() < deadline {
        std::thread::sleep(SHUTDOWN_CHECK);
    }

    // Other members keep forwarding requests to this member until they learn of the new leader. Their senders propose a
    // lost request again only if it was bound to this member's term, so keep running to pass on the rest.
    std::thread::sleep(FORWARDING_TIME);
}

/// During shutdown, waits a short time for the replies to accepted requests. Some proposals may still be on their way
/// to a new leader.
pub fn wait_for_replies(core: &Arc<Core>) {
    let began = std::time::Instant::now();
    let wait = || {
        while core.lifecycle.failure().is_none()
            && core.pending_proposals() > 0
            && began.elapsed() < if core.leader().is_none() { REPLIES_TIME_WITHOUT_LEADER } else { REPLIES_TIME_MAX }
        {
            std::thread::sleep(SHUTDOWN_CHECK);
        }
    };

    wait();
    core.raft().refuse_proposals();
    // Wait again, for the proposals that raft accepted between the first wait and the refusal.
    wait();
}

/// How long a change of the membership waits at most for this member to apply the earlier changes.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(2);

/// How often a follower that has posted a promotion looks whether it is applied.
const PROMOTION_CHECK: Duration = Duration::from_millis(10);

/// How long a shutdown waits at most for the replies to accepted requests. On a busy machine they take a while.
const REPLIES_TIME_MAX: Duration = Duration::from_secs(5);

/// How long a shutdown waits at most for replies while the member knows no leader. Without a quorum, none will come.
const REPLIES_TIME_WITHOUT_LEADER: Duration = Duration::from_secs(1);

/// How long a shutdown waits at most for another member to take over leadership. A shorter election timeout lowers the
/// limit.
const LEADER_TRANSFER_TIME_MAX: Duration = Duration::from_secs(5);

/// How long a former leader keeps running to forward late requests.
const FORWARDING_TIME: Duration = Duration::from_millis(50);

/// How often a shutdown checks its progress.
const SHUTDOWN_CHECK: Duration = Duration::from_millis(2);
