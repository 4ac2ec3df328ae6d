//! Waits for a state of the cluster: probes it in rounds, says on standard error what is missing, and keeps the time
//! limit.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_base::golang::parse_duration;
use kvorum_client::MemberId;
use tokio::time::{Instant, timeout_at};

use crate::command::{Failure, Flag, Parsed};
use crate::ctl::global::{Settings, UNLIMITED};
use crate::ctl::probe::{self, Prober, Roster};

/// Exit codes for scripts, which differ from those of etcdctl's errors.
pub const EXIT_TIME_LIMIT: u8 = 10;
pub const EXIT_REFUSED: u8 = 11;

pub const TIMEOUT: Flag = Flag::duration("timeout", "give up after this time, with exit code 10; 0: no limit");

/// The times between two lines of progress: with another reason, and with the same.
const LINE_INTERVAL_MIN: Duration = Duration::from_secs(2);
const LINE_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Why a step is not done.
pub enum Hold {
    /// It is tried again in the next round.
    Wait(String),
    Fail(Failure),
}

impl From<Failure> for Hold {
    fn from(failure: Failure) -> Self {
        Self::Fail(failure)
    }
}

pub struct Waiting<'a> {
    prober: Prober<'a>,
    deadline: Instant,
}

impl<'a> Waiting<'a> {
    /// `limit` is for all steps together; zero means none.
    pub fn begin(settings: &'a Settings, limit: Duration) -> Result<Self, Failure> {
        let deadline = Instant::now() + if limit.is_zero() { UNLIMITED } else { limit.min(UNLIMITED) };
        Ok(Self { prober: Prober::of_cluster(settings)?, deadline })
    }

    /// Repeats a step, each time with a new roster, until it is done or fails.
    pub async fn until<T>(&mut self, mut step: impl AsyncFnMut(&Roster) -> Result<T, Hold>) -> Result<T, Failure> {
        let mut reason = "not all members have answered".to_owned();
        let mut shown: Option<(String, Instant)> = None;
        let prober = &mut self.prober;
        let rounds = async {
            loop {
                reason = match step(prober.round().await?).await {
                    Ok(done) => return Ok(done),
                    Err(Hold::Fail(failure)) => return Err(failure),
                    Err(Hold::Wait(reason)) => reason,
                };
                let interval = |last: &String| if *last == reason { LINE_INTERVAL_MAX } else { LINE_INTERVAL_MIN };
                if shown.as_ref().is_none_or(|(last, at)| at.elapsed() >= interval(last)) {
                    eprintln!("Waiting: {reason}");
                    shown = Some((reason.clone(), Instant::now()));
                }
                tokio::time::sleep(probe::INTERVAL).await;
            }
        };
        let outcome = timeout_at(self.deadline, rounds).await;
        outcome.unwrap_or_else(|_| Err(Failure::new(EXIT_TIME_LIMIT, format!("--timeout has passed: {reason}"))))
    }
}

/// The value of `--timeout`. A negative one counts as 0, and so as no limit.
pub fn time_limit(parsed: &Parsed, flag: &Flag) -> Duration {
    if parse_duration(parsed.value(flag)).is_ok_and(|nanoseconds| nanoseconds < 0) {
        eprintln!("Warning: --timeout is negative, so there is no limit");
    }
    parsed.duration(flag)
}

/// Without a quorum, the member list may be old, so nothing is decided by it.
pub fn require_quorum(roster: &Roster) -> Result<(), Hold> {
    if roster.has_quorum() { Ok(()) } else { Err(Hold::Wait(format!("no voter is healthy: {}", roster.troubles()))) }
}

/// Requires so many healthy voters besides this member, and that one of them reaches that many: until now, they may all
/// have followed the member that leaves. If their connections cannot be found out, it only warns.
pub async fn require_others(settings: &Settings, roster: &Roster, id: MemberId, needed: usize) -> Result<(), Hold> {
    let others: Vec<MemberId> = roster.healthy_voter_ids().filter(|other| *other != id).collect();
    let name = roster.name(id);
    if others.len() < needed {
        let healthy = others.len();
        let troubles = roster.troubles();
        return Err(Hold::Wait(format!(
            "without {name}, the quorum needs {needed} healthy voters and has {healthy}: {troubles}"
        )));
    }

    // A leader among them has just replicated an entry to each member that follows it.
    let followers = |leader| others.iter().filter(|other| roster.leader_of(**other) == Some(leader)).count();
    if others.iter().any(|&other| roster.leader_of(other) == Some(other) && followers(other) >= needed) || needed <= 1 {
        return Ok(());
    }

    let ids = others.iter().copied();
    let peers = join_all(ids.clone().map(|other| roster.peers_of(settings, other))).await;
    let reached = |peers: &Vec<MemberId>| ids.clone().filter(|other| peers.contains(other)).count();
    if peers.iter().flatten().any(|peers| 1 + reached(peers) >= needed) {
        return Ok(());
    }

    // A voter whose metrics cannot be read may reach itself, and every voter whose metrics do not deny that.
    let denials = |voter| peers.iter().flatten().filter(|peers| !peers.contains(&voter)).count();
    let mut unread = ids.clone().zip(&peers).filter_map(|(voter, peers)| Some((voter, peers.as_ref().err()?)));
    let Some((_, reason)) = unread.find(|(voter, _)| others.len() - denials(*voter) >= needed) else {
        let reason = format!("without {name} there is no quorum: the other voters are not connected to each other");
        return Err(Hold::Wait(reason));
    };
    warn_once(format!("cannot find out whether the voters besides {name} are connected to each other: {reason}"));
    Ok(())
}

/// Why a member that does not answer here may still be running.
#[derive(Debug, thiserror::Error)]
pub enum MayRun {
    #[error("{0} does not answer here, but is connected to other members")]
    Connected(String),
    #[error("cannot find out whether {name} is connected to other members: {reason}")]
    Unknown { name: String, reason: String },
}

/// Requires that a member that does not answer here has no connection to a healthy voter either. The voters notice a
/// lost machine only after some seconds.
pub async fn require_disconnected(settings: &Settings, roster: &Roster, id: MemberId) -> Result<(), MayRun> {
    let name = roster.name(id);
    let peers = join_all(roster.healthy_voter_ids().map(|voter| roster.peers_of(settings, voter))).await;
    if roster.is_running(id) || peers.iter().flatten().any(|peers| peers.contains(&id)) {
        return Err(MayRun::Connected(name));
    }
    peers.into_iter().find_map(Result::err).map_or(Ok(()), |reason| Err(MayRun::Unknown { name, reason }))
}

/// Prints a warning of a step, which may be repeated in many rounds.
pub fn warn_once(warning: String) {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let line = format!("Warning: {warning}");
    if PRINTED.lock().unwrap_or_else(PoisonError::into_inner).insert(warning) {
        eprintln!("{line}");
    }
}
