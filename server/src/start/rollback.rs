//! The start of a member that has found its disk to be an older copy. It stays out of raft, and asks the other members
//! until [`kvorum_cluster::rollback`] decides how it returns.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use kvorum_api::HistoryName;
use kvorum_base::repeats::RepeatLimit;
use kvorum_cluster::PeerMembers;
use kvorum_cluster::rollback::{self, Obstacle, Step};
use kvorum_cluster::survey::{Standing, Ticket};
use kvorum_config::Config;
use kvorum_disk::RealFileSystem;
use kvorum_disk::history::HistoryFile;
use kvorum_peer::{StartupDisk, StartupPort, survey};

use crate::member::data_loss;
use crate::member::repair::ROUND_INTERVAL;
use crate::start::inquiry::{Network, URLS_MAX, while_serving};
use crate::start::stored_log::JudgedLog;
use crate::start::{DataFault, StartError};

/// Blocks until the member may take part again under its id, and saves the terms for that. Fails with `reason`, which
/// says what the member has found, if it must be replaced instead.
pub fn wait_for_others(
    config: &Config,
    network: &Network<'_>,
    judged: &JudgedLog,
    ticket: Ticket,
    reason: &str,
) -> Result<(), StartError> {
    let JudgedLog { log, data, .. } = judged;
    let history = HistoryFile::new(Arc::new(RealFileSystem), &config.member_dir()).read().map_err(StartError::of)?;
    let standing = Standing {
        term: log.hard_state.term,
        last: log.last_position(),
        committed: log.committed_position(),
        removed: data.removed.clone(),
        ticket: Some(ticket),
        ..Standing::of_history(data.member_id, &history)
    };
    let cluster = PeerMembers {
        cluster_id: data.cluster_id,
        members: data.members.values().cloned().collect(),
        history: history.name.map(HistoryName),
        ..PeerMembers::default()
    };

    let port = StartupPort::new(StartupDisk::OlderCopy { standing: standing.clone(), cluster: cluster.clone() });
    let decided = while_serving(&port, network, async || decide(&standing, &cluster, &port, network).await)?;
    network.wait_reason.set(None);
    let resumption = match decided {
        Step::Resume(resumption) => resumption,
        Step::StayOut => return Err(StartError::of(newer_than_cluster(config))),
        _ => return Err(StartError::of(reason).caused_by(DataFault::Other)),
    };

    data_loss::save_resumption(&config.member_dir(), &resumption).map_err(StartError::of)?;
    tracing::warn!(
        last_index = standing.last.index.0,
        newest_index = resumption.newest.index.0,
        "the disks of several members are older copies; the cluster continues with the newest of them. Acknowledged \
         writes may be lost, and their revisions are used again: restart all clients that watch or cache keys"
    );
    Ok(())
}

/// Asks the other members until the step is not to wait.
async fn decide(own: &Standing, cluster: &PeerMembers, port: &StartupPort, network: &Network<'_>) -> Step {
    let others = cluster.members.iter().filter(|member| member.id != own.member_id);
    let mut urls: BTreeSet<String> = others.flat_map(|member| member.peer_urls.clone()).collect();
    let began = Instant::now();
    let lines = RepeatLimit::per_minute(2);
    let changes = RepeatLimit::per_minute(10);
    let mut last_obstacle = Obstacle::Callers;
    loop {
        let survey = survey::ask(network.dialer, &urls).await;

        // Only a heartbeat from after the survey shows what its sender has now.
        port.forget_heartbeats();
        tokio::time::sleep(ROUND_INTERVAL).await;
        let peer_port = port.evidence(began.elapsed());
        let obstacle = match rollback::next_step(own, cluster, &survey, &peer_port) {
            Step::Wait(obstacle) => obstacle,
            step => return step,
        };

        // Members that joined after the copy was made are only in the others' lists, or call this one.
        let known = urls.len();
        let called = peer_port.strangers.iter().flat_map(|caller| caller.peer_urls.split(',')).map(str::to_owned);
        let unknown: Vec<String> =
            survey.listed_urls().cloned().chain(called).filter(|url| !urls.contains(url)).collect();
        urls.extend(unknown.into_iter().take(URLS_MAX.saturating_sub(known)));

        let reason = format!("the disk of this member is an older copy, and it cannot return yet: {obstacle}");
        let warn = || tracing::warn!(for_why = false, reason, "this member waits, and serves nothing");
        if obstacle != last_obstacle {
            changes.report(|_| warn());
        } else if obstacle != Obstacle::Callers {
            lines.report(|_| warn());
        }
        last_obstacle = obstacle;
        network.wait_reason.set(Some(reason));
    }
}

fn newer_than_cluster(config: &Config) -> String {
    format!(
        "data loss in the cluster: this member's disk is an older copy, but the other members went on from even older \
         ones, and lack committed log entries that this member has. Keep {}, and make a copy before anything else. If \
         the others have the data that you want, move it away, and replace this member. Otherwise stop them, start the \
         member with the newest data with --force-new-cluster, and add the others again with empty data directories",
        config.member_dir().display()
    )
}
