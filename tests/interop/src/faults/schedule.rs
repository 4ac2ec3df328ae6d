//! Which faults occur, and when: one or two at a time, drawn from the seed, for a while; sometimes a fault continues
//! into the next. The seed determines their order, but not their exact timing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvorum_testkit::network::{Flow, Traffic};
use kvorum_testkit::process::Signal;
use kvorum_testkit::slow_disk::{ALL_FILES, BACKEND_FILES, LOG_FILES, SyncTime};
use tokio::time::Instant;

use super::cluster::{Cluster, RECOVERY};
use super::membership;
use super::process::Condition;
use super::why::{self, Grades, Tool};
use crate::random::Random;
use crate::workload::recorder::Recorder;

/// Every kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Kill,
    KillLeader,
    KillAll,
    PowerLoss,
    PowerLossOfAll,
    Pause,
    /// For longer than an election takes.
    PauseLeader,
    Terminate,
    TerminateLeader,
    IsolateOne,
    IsolateLeader,
    /// Other members receive its messages but it receives none, or the other way round.
    OneWay,
    Halves,
    /// Every member, for longer than requests wait for a leader.
    IsolateAll,
    CutPair,
    Delay,
    /// One kind of traffic to or from the leader waits, so other kinds overtake it. Sometimes the leader changes
    /// meanwhile.
    StallStreams,
    /// A member must post its messages. Then connections break that wait for responses.
    BreakPosts,
    SlowDisk,
    SlowLeaderDisk,
    StallDisk,
    /// Sometimes for longer than leases live.
    StallLeaderDisk,
    FullDisk,
    MoveLeader,
    Replace,
    ReplaceByLearner,
    /// Several members are removed at the same moment, and replaced one right after the other.
    ShrinkAndGrow,
    /// Ends the token of all clients, in a round with authentication.
    ChangePassword,
    Compact,
}

impl Fault {
    /// The weight of each fault in the random choice.
    pub const ALL: &[(Fault, usize)] = &[
        (Fault::Kill, 6),
        (Fault::KillLeader, 8),
        (Fault::KillAll, 1),
        (Fault::PowerLoss, 5),
        (Fault::PowerLossOfAll, 2),
        (Fault::Pause, 5),
        (Fault::PauseLeader, 8),
        (Fault::Terminate, 2),
        (Fault::TerminateLeader, 3),
        (Fault::IsolateOne, 4),
        (Fault::IsolateLeader, 8),
        (Fault::OneWay, 6),
        (Fault::Halves, 4),
        (Fault::IsolateAll, 2),
        (Fault::CutPair, 6),
        (Fault::Delay, 6),
        (Fault::StallStreams, 8),
        (Fault::BreakPosts, 4),
        (Fault::SlowDisk, 3),
        (Fault::SlowLeaderDisk, 4),
        (Fault::StallDisk, 4),
        (Fault::StallLeaderDisk, 5),
        (Fault::FullDisk, 4),
        (Fault::MoveLeader, 5),
        (Fault::Replace, 3),
        (Fault::ReplaceByLearner, 3),
        (Fault::ShrinkAndGrow, 3),
        (Fault::ChangePassword, 6),
        (Fault::Compact, 6),
    ];
}

/// How long faults last, and the time without faults between them.
const HOLD_MILLISECONDS: (i64, i64) = (200, 4_000);
const CALM_MILLISECONDS: (i64, i64) = (50, 1_500);

/// Longer than any election timeout of the members.
const LONG_PAUSE_MILLISECONDS: (i64, i64) = (2_500, 5_000);

/// Around the time after which requests time out and the leases of steady clients end.
const OUTAGE_MILLISECONDS: (i64, i64) = (5_000, 10_000);

/// How often two faults are combined, and how often a fault continues, in percent.
const TWO_PERCENT: usize = 35;
const STAYS_PERCENT: usize = 15;

/// Revisions that a compaction keeps.
const KEPT_REVISIONS: (i64, i64) = (20, 400);

/// Statistics of the injected faults.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub faults: BTreeMap<Fault, usize>,
    /// Time without a leader after each kill of a leader while there was no other fault.
    pub leaderless: Vec<Duration>,
    /// How often a member was so far behind that it received a database snapshot.
    pub databases: usize,
    pub why: Grades,
}

/// Chooses and injects faults.
pub struct Schedule<'c> {
    pub cluster: &'c mut Cluster,
    pub random: Random,
    pub recorder: Arc<Recorder>,
    pub faults: &'c [(Fault, usize)],
    pub tally: Tally,
    /// `kvorumctl`, and how often faults last until its diagnosis can be compared with them, in percent.
    pub why: Option<(Tool, usize)>,
    /// Whether any fault is active.
    has_faults: bool,
}

impl<'c> Schedule<'c> {
    pub fn new(
        cluster: &'c mut Cluster,
        random: Random,
        recorder: Arc<Recorder>,
        faults: &'c [(Fault, usize)],
    ) -> Schedule<'c> {
        Schedule { cluster, random, recorder, faults, tally: Tally::default(), why: None, has_faults: false }
    }

    /// Injects faults for `length`, then ends them all. Returns an error if a member did something that no fault
    /// explains.
    pub async fn run(&mut self, length: Duration) -> Result<(), String> {
        let until = Instant::now() + length;
        self.pause(CALM_MILLISECONDS).await;
        while Instant::now() < until {
            let count = if self.random.chance(TWO_PERCENT) { 2 } else { 1 };
            for _ in 0..count {
                let fault = self.draw();
                self.inject(fault).await.map_err(|error| format!("{fault:?}: {error}"))?;
                *self.tally.faults.entry(fault).or_default() += 1;
            }
            self.pause(HOLD_MILLISECONDS).await;
            if let Some((kvorumctl, percent @ 1..)) = &self.why
                && self.random.chance(*percent)
            {
                let first = self.random.below(self.cluster.size());
                why::compare(kvorumctl, self.cluster, first, &mut self.tally.why).await?;
            }
            self.repair(STAYS_PERCENT)?;
            self.pause(CALM_MILLISECONDS).await;
        }
        self.repair(0)
    }

    fn draw(&mut self) -> Fault {
        let total: usize = self.faults.iter().map(|(_, weight)| weight).sum();
        let mut drawn = self.random.below(total);
        for (fault, weight) in self.faults {
            if drawn < *weight {
                return *fault;
            }
            drawn -= weight;
        }
        unreachable!("the number is below the sum of the weights")
    }

    async fn pause(&mut self, (shortest, longest): (i64, i64)) {
        let milliseconds = self.random.between(shortest, longest).unsigned_abs();
        tokio::time::sleep(Duration::from_millis(milliseconds)).await;
    }

    fn repair(&mut self, stays_percent: usize) -> Result<(), String> {
        self.cluster.check_alive()?;
        self.has_faults = false;
        if self.random.chance(stays_percent) {
            self.has_faults = true;
        } else {
            self.cluster.network().heal();
        }
        for member in 0..self.cluster.size() {
            if self.random.chance(stays_percent) {
                self.has_faults = true;
            } else {
                self.cluster.repair(member)?;
            }
        }
        Ok(())
    }

    fn any_member(&mut self) -> usize {
        self.random.below(self.cluster.size())
    }

    async fn leader_or_any_member(&mut self) -> usize {
        match self.cluster.leader().await {
            Some(leader) => leader,
            None => self.any_member(),
        }
    }

    /// How a broken link fails.
    fn broken(&mut self) -> Flow {
        if self.random.chance(50) { Flow::Cut } else { Flow::Held }
    }

    async fn inject(&mut self, fault: Fault) -> Result<(), String> {
        let had_faults = std::mem::replace(&mut self.has_faults, true);
        match fault {
            Fault::KillLeader => self.kill_leader(had_faults).await?,
            Fault::Kill => {
                let member = self.any_member();
                self.cluster.members[member].kill();
            }
            Fault::KillAll => self.cluster.members.iter_mut().for_each(super::process::MemberProcess::kill),
            Fault::PowerLoss => {
                let member = self.any_member();
                self.cluster.members[member].lose_power(&mut self.random)?;
            }
            Fault::PowerLossOfAll => {
                self.cluster.members.iter_mut().for_each(super::process::MemberProcess::kill);
                for member in &mut self.cluster.members {
                    member.lose_power(&mut self.random)?;
                }
            }
            Fault::Pause | Fault::PauseLeader => {
                let member = if fault == Fault::Pause { self.any_member() } else { self.leader_or_any_member().await };
                self.cluster.members[member].signal(Signal::STOP);
                if fault == Fault::PauseLeader {
                    self.pause(LONG_PAUSE_MILLISECONDS).await;
                }
            }
            Fault::Terminate | Fault::TerminateLeader => {
                let leader = fault == Fault::TerminateLeader;
                let member = if leader { self.leader_or_any_member().await } else { self.any_member() };
                if self.cluster.members[member].condition == Condition::Running {
                    self.cluster.terminate(member).await?;
                }
            }
            Fault::SlowDisk | Fault::SlowLeaderDisk | Fault::StallDisk | Fault::StallLeaderDisk => {
                self.disturb_disk(fault).await
            }
            Fault::StallStreams => self.stall_streams().await,
            Fault::BreakPosts => self.break_posts().await,
            Fault::FullDisk => {
                let member = self.any_member();
                self.cluster.members[member].may_have_exited = true;
                self.cluster.members[member].full_disk(true)?;
            }
            Fault::MoveLeader => {
                let leader = self.leader_or_any_member().await;
                let target = self.any_member();
                self.cluster.move_leader(leader, target).await;
                self.has_faults = had_faults;
            }
            Fault::Compact => {
                let revision =
                    self.recorder.newest_revision() - self.random.between(KEPT_REVISIONS.0, KEPT_REVISIONS.1);
                let member = self.any_member();
                self.cluster.compact(member, revision.min(self.recorder.watched_revision()).max(1)).await;
                self.has_faults = had_faults;
            }
            Fault::Replace | Fault::ReplaceByLearner => self.replace(fault == Fault::ReplaceByLearner).await?,
            Fault::ShrinkAndGrow => {
                self.repair(0)?;
                self.cluster.wait_until_all_serve().await?;
                membership::shrink_and_grow(self.cluster, &mut self.random).await?;
                // The leadership may still be moving.
                self.has_faults = true;
            }
            Fault::ChangePassword => {
                let member = self.leader_or_any_member().await;
                self.cluster.change_password(member).await;
            }
            _ => self.disturb_network(fault).await,
        }
        Ok(())
    }

    async fn kill_leader(&mut self, had_faults: bool) -> Result<(), String> {
        let leader = self.leader_or_any_member().await;
        let id = self.cluster.member_id(leader).await;
        self.cluster.members[leader].kill();
        if let (Some(id), false) = (id, had_faults) {
            let took = self.cluster.wait_for_other_leader(leader, id).await;
            self.tally.leaderless.push(took.ok_or("the other members elect no leader")?);
        }
        Ok(())
    }

    async fn disturb_disk(&mut self, fault: Fault) {
        let is_leader = matches!(fault, Fault::SlowLeaderDisk | Fault::StallLeaderDisk);
        let member = if is_leader { self.leader_or_any_member().await } else { self.any_member() };
        let process = &mut self.cluster.members[member];
        if matches!(fault, Fault::SlowDisk | Fault::SlowLeaderDisk) {
            let time = Duration::from_millis(self.random.between(5, 800).unsigned_abs());
            process.syncs.set_sync_time(SyncTime::Fixed(time));
            process.slow_sync = Some(time);
        } else {
            process.syncs.stall(self.random.pick(&[ALL_FILES, LOG_FILES, BACKEND_FILES]));
        }
        if fault == Fault::StallLeaderDisk {
            self.pause(OUTAGE_MILLISECONDS).await;
        }
    }

    async fn stall_streams(&mut self) {
        let leader = self.leader_or_any_member().await;
        for other in (0..self.cluster.size()).filter(|other| *other != leader) {
            let (from, to, traffic) = self.random.pick(&[
                (leader, other, Traffic::AppendStream),
                (leader, other, Traffic::MessageStream),
                (other, leader, Traffic::MessageStream),
            ]);
            if self.random.chance(70) {
                let stalled = (Some(from), Some(to), traffic);
                self.cluster.network().set_where(Flow::Held, move |pipe| (pipe.from, pipe.to, pipe.traffic) == stalled);
            }
        }
        if self.random.chance(50) {
            self.cluster.members[leader].signal(Signal::STOP);
        }
    }

    async fn break_posts(&mut self) {
        let member = Some(self.any_member());
        self.cluster.network().set_where(Flow::Cut, move |pipe| pipe.from == member && pipe.is_stream());
        self.pause(CALM_MILLISECONDS).await;
        self.cluster.network().set_where(Flow::Held, move |pipe| pipe.to == member && pipe.traffic == Traffic::Other);
        self.pause(CALM_MILLISECONDS).await;
        self.cluster.network().reset_where(move |pipe| pipe.from == member && pipe.traffic == Traffic::Posts);
    }

    async fn disturb_network(&mut self, fault: Fault) {
        let size = self.cluster.size();
        let broken = self.broken();
        match fault {
            Fault::IsolateOne | Fault::IsolateLeader => {
                let one = fault == Fault::IsolateOne;
                let member = if one { self.any_member() } else { self.leader_or_any_member().await };
                self.cluster.network().set_boundary(&[member], broken, broken);
                if !one {
                    self.pause(LONG_PAUSE_MILLISECONDS).await;
                }
            }
            Fault::OneWay => {
                let member = if self.random.chance(50) { self.any_member() } else { self.leader_or_any_member().await };
                let (outward, inward) = match self.random.chance(50) {
                    true => (Flow::Held, Flow::Open),
                    false => (Flow::Open, Flow::Held),
                };
                self.cluster.network().set_boundary(&[member], outward, inward);
            }
            Fault::Halves => {
                let first = self.any_member();
                let half: Vec<usize> = (0..size / 2).map(|offset| (first + offset) % size).collect();
                self.cluster.network().set_boundary(&half, broken, broken);
            }
            Fault::IsolateAll => {
                self.cluster.network().set_where(broken, |_| true);
                self.pause(OUTAGE_MILLISECONDS).await;
            }
            Fault::CutPair => {
                let (from, to) = self.pair();
                self.cluster.network().set(from, to, broken);
                if self.random.chance(50) {
                    self.cluster.network().set(to, from, broken);
                }
            }
            _ => {
                let delay = Flow::Delayed(Duration::from_millis(self.random.between(5, 400).unsigned_abs()));
                let links = 1 + self.random.below(size * 2);
                for _ in 0..links {
                    let (from, to) = self.pair();
                    self.cluster.network().set(from, to, delay);
                }
            }
        }
    }

    fn pair(&mut self) -> (usize, usize) {
        let from = self.any_member();
        let to = (from + 1 + self.random.below(self.cluster.size() - 1)) % self.cluster.size();
        (from, to)
    }

    /// Replaces a member by a new one, while links are slow, the leadership moves or another member is killed.
    async fn replace(&mut self, learner: bool) -> Result<(), String> {
        self.repair(0)?;
        self.has_faults = true;
        self.cluster.wait_until_all_serve().await?;
        let member = self.any_member();
        if self.random.chance(50) {
            self.disturb_network(Fault::Delay).await;
        }
        membership::move_leader_meanwhile(self.cluster, &mut self.random).await?;
        self.cluster.remove(member).await?;
        let other = (member + 1 + self.random.below(self.cluster.size() - 1)) % self.cluster.size();
        if self.random.chance(30) {
            self.cluster.members[other].kill();
            self.cluster.start(other)?;
        }
        self.cluster.add(member, learner).await?;
        if self.random.chance(30) {
            self.cluster.members[other].kill();
            self.cluster.start(other)?;
        }
        if learner {
            self.cluster.promote(member, self.random.chance(50)).await?;
        }
        self.cluster.wait_until_serves(member, Instant::now() + RECOVERY).await
    }
}
