//! Administrative calls that overlap or follow each other at once. The cluster may refuse any of them, but it must keep
//! a voter, and grow back to its size.

use futures_util::future::join_all;
use tokio::time::Instant;

use super::cluster::{Cluster, RECOVERY};
use crate::random::Random;

/// Requests the removal of several members or of all, the last two or more at the same moment, while the leadership
/// moves. Then replaces those that were removed. All members must serve before.
pub async fn shrink_and_grow(cluster: &mut Cluster, random: &mut Random) -> Result<(), String> {
    let size = cluster.size();
    let ids: Vec<u64> = cluster.ids().await?.into_iter().flatten().collect();
    let first = random.below(size);
    let count = if random.chance(50) { size } else { 2 + random.below(size - 2) };
    let chosen: Vec<usize> = (first..first + count).map(|member| member % size).collect();
    for member in &chosen {
        cluster.members[*member].may_have_exited = true;
    }
    move_leader_meanwhile(cluster, random).await?;
    let (in_turn, together) = chosen.split_at(random.below(chosen.len() - 1));
    let asked: Vec<usize> = (0..size).filter(|member| !in_turn.contains(member)).collect();
    for member in in_turn {
        cluster.request_removal(random.pick(&asked), ids[*member]).await;
    }
    join_all(together.iter().map(|member| cluster.request_removal(random.pick(&asked), ids[*member]))).await;

    let left = cluster.ids().await.map_err(|error| format!("after the removal of {chosen:?}: {error}"))?;
    let removed: Vec<usize> = chosen.iter().copied().filter(|member| left[*member].is_none()).collect();
    for member in chosen {
        cluster.members[member].may_have_exited = removed.contains(&member);
    }
    for member in &removed {
        cluster.wait_for_exit(*member).await?;
    }
    for member in removed {
        move_leader_meanwhile(cluster, random).await?;
        // As a learner: a single voter would lose its quorum to a new voter that has not started.
        cluster.add(member, true).await?;
        cluster.promote(member, random.chance(50)).await?;
        cluster.wait_until_serves(member, Instant::now() + RECOVERY).await?;
    }
    Ok(())
}

/// Half of the time, begins to transfer the leadership to any member, without waiting for the result.
pub async fn move_leader_meanwhile(cluster: &mut Cluster, random: &mut Random) -> Result<(), String> {
    let ids: Vec<u64> = cluster.ids().await?.into_iter().flatten().collect();
    if random.chance(50) {
        tokio::spawn(cluster.request_leader(random.pick(&ids)));
    }
    Ok(())
}
