//! Sends a request to whichever member leads, with retries across a failover. [`LeaderCall`] decides which member to
//! ask and for how long; this module does the waiting.

use kvorum_api::{EtcdError, MemberId};
use kvorum_base::urls::Url;
use kvorum_replica::leader_call::{Attempt, LeaderCall};

use crate::core::Core;

/// Where the leader is.
pub enum Leader {
    /// This member leads.
    Here,
    /// Another member leads, and has these peer URLs. The list is empty if this member does not know that member yet.
    At(Vec<Url>),
}

/// Calls `ask` until it returns an answer, for at most one request timeout. An attempt is cancelled when it takes too
/// long, or when another member becomes leader.
pub async fn ask_leader<T>(core: &Core, mut ask: impl AsyncFnMut(Leader) -> Option<T>) -> Result<T, EtcdError> {
    let mut call = LeaderCall::new(core.now(), core.raft().config());
    let mut stop = core.lifecycle.watch_stop();
    let mut attempts = 0;

    loop {
        let now = core.now();
        let leader = core.leader();
        let (asked, until) = match call.next(now, leader) {
            Attempt::Ask { leader, until } => (Some(locate(core, leader, attempts)), until),
            Attempt::Wait { until } => (None, until),
            Attempt::GiveUp(error) => return Err(error),
        };
        attempts += usize::from(asked.is_some());

        let answer = async {
            match asked {
                Some(leader) => ask(leader).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            answer = answer => if let Some(answer) = answer { return Ok(answer) },
            _ = stop.wait_for(|stopping| *stopping) => return Err(EtcdError::Stopped),
            () = wait_for_other_leader(core, leader) => {}
            () = tokio::time::sleep(until - now) => {}
        }
    }
}

/// Waits until a leader other than `known` is known. The loss of a leader does not end the wait.
pub async fn wait_for_other_leader(core: &Core, known: Option<MemberId>) {
    let mut changes = core.status.watch_leader();
    // The wait cannot fail, because the sender lives as long as the core.
    drop(changes.wait_for(|_| core.leader().is_some_and(|new| Some(new) != known)).await);
}

/// Finds the leader's peer URLs. The list is rotated by the number of earlier `attempts`, because a URL that does not
/// answer uses up the whole time of an attempt.
pub fn locate(core: &Core, leader: MemberId, attempts: usize) -> Leader {
    if leader == core.config.member_id {
        return Leader::Here;
    }
    let membership = core.reader.members();
    let urls = membership.members.get(&leader).into_iter().flat_map(|member| &member.peer_urls);
    let mut urls: Vec<Url> = urls.filter_map(|url| Url::parse(url).ok()).collect();
    let first = attempts % urls.len().max(1);
    urls.rotate_left(first);
    Leader::At(urls)
}
