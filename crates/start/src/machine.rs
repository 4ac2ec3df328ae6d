//! The state machine of a start. It works in rounds: ask the other members, look at the disk, and take the one step
//! that both together allow. No round relies on the conclusion of an earlier one, so every wait ends by itself once its
//! reason has gone.
//!
//! | the disk | the member |
//! |---|---|
//! | sound | restarts under its id ([`verdict`]) |
//! | empty | founds or joins a cluster, or replaces itself if the cluster knows that it has run (`first_start`) |
//! | an older copy | resumes together with the other voters, or counts as damaged (`recovery`) |
//! | damaged | rebuilds its database, or replaces itself; without `--auto-repair` it exits (`recovery`) |
//! | refused | exits |
//!
//! Before all that, a member serves a request of `kvorumutl recover` (`lost_majority`), and with `--force-new-cluster`
//! it asks whether its cluster works without it (`forcing`).

mod first_start;
mod forcing;
mod known_peers;
mod lost_majority;
mod recovery;
#[cfg(test)]
mod tests;

use std::time::Duration;

use kvorum_base::clock::MemberTime;
use kvorum_cluster::StartupDisk;
use kvorum_cluster::repair::{Replacement, Stage};
use kvorum_cluster::verdict::{self, Data, Disk, Evidence, Verdict};

use self::first_start::FirstStart;
pub use self::first_start::evidence_of_plan;
use self::known_peers::{KnownPeers, own_addresses_in};
use crate::actions::{Action, Delivery, Event, Exit, Heard, Letter, Permit, Questions};
use crate::changes::Change;
use crate::reading::{Contents, Notes, Reading, Rebuild};
use crate::recover_request::RecoverRequest;
use crate::settings::Settings;

/// The longest pause between two rounds, and the least time before a proposal is repeated.
pub const ROUND_INTERVAL: Duration = Duration::from_millis(250);

/// A waiting member reads files that it could not use again after this many times the duration of the last reading.
const READING_PAUSE_FACTOR: u32 = 20;

/// The pauses between rounds. They begin short, because a healthy cluster applies a proposal within milliseconds, and
/// double up to [`ROUND_INTERVAL`].
#[derive(Debug)]
pub struct Pauses(Duration);

impl Default for Pauses {
    fn default() -> Self {
        Self(ROUND_INTERVAL / 16)
    }
}

impl Pauses {
    pub fn take(&mut self) -> Duration {
        let pause = self.0;
        self.0 = ROUND_INTERVAL.min(2 * pause);
        pause
    }
}

/// One start of a member, from the first look at its disk until raft may run.
pub struct Start {
    /// `flags.is_forced` is set only once the member has decided to force a new cluster.
    settings: Settings,
    /// `--force-new-cluster` is given, and the member has not decided yet whether to obey it.
    may_force: bool,
    /// The order of `kvorumutl recover` that the member has decided to obey.
    obeyed: Option<RecoverRequest>,
    /// What the files held at the last reading.
    contents: Contents,
    notes: Notes,
    /// What the machine has found out since the contents last changed.
    attempt: Attempt,
    peers: KnownPeers,
    /// What is wrong with the member's data, once it has set out to replace itself.
    loss: Option<String>,
    /// The action that the host is carrying out, and when it began.
    current: (Action, MemberTime),
    /// The questions and answers of this round.
    round: Option<(Questions, Heard)>,
    pauses: Pauses,
    next_reading: MemberTime,
}

#[derive(Default)]
struct Attempt {
    /// When the first question was asked. The peer port has recorded callers since then.
    began: Option<MemberTime>,
    /// For how long the peer port had recorded callers when the last answers arrived.
    listened: Duration,
    first_start: Option<FirstStart>,
    /// The flags have led to no plan, and no member has answered since.
    lacks_plan: bool,
    /// The last proposal, and when it was sent.
    sent: Option<(Letter, MemberTime)>,
    /// What to tell the operator while that proposal is under way.
    reason_for_letter: Option<String>,
    has_warned_of_rebuild: bool,
    /// The order of `kvorumutl recover` for which the files were copied.
    copied_for: Option<RecoverRequest>,
    /// With `--force-new-cluster`: the other members have had the time to open their ports.
    has_awaited_peers: bool,
    /// The disk is an older copy, and the member cannot return under its id.
    is_superseded: bool,
}

impl Start {
    /// Returns the machine and its first action.
    pub fn new(mut settings: Settings, now: MemberTime) -> (Self, Action) {
        let action = Action::Read { with_contents: true };
        let start = Self {
            may_force: std::mem::take(&mut settings.flags.is_forced),
            settings,
            obeyed: None,
            contents: Contents::Empty,
            notes: Notes::default(),
            attempt: Attempt::default(),
            peers: KnownPeers::default(),
            loss: None,
            current: (action.clone(), now),
            round: None,
            pauses: Pauses::default(),
            next_reading: now,
        };
        (start, action)
    }

    /// Takes the outcome of the last action, and returns the next one. Nothing follows [`Action::Run`] and
    /// [`Action::Exit`].
    pub fn handle(&mut self, now: MemberTime, event: Event) -> Action {
        assert!(event.answers(&self.current.0), "the host has answered {:?} with {event:?}", self.current.0);

        let action = match (event, self.current.0.clone()) {
            (Event::Read(reading), _) => self.record_reading(now, *reading).unwrap_or_else(|| self.decide(now)),
            (Event::Planned(planned), _) => self.record_plan(planned).unwrap_or_else(|| self.decide(now)),
            (Event::Heard(heard), Action::Ask(questions)) => {
                self.record_answers(now, questions, *heard);
                self.look_at_disk(now)
            }
            (Event::Done, Action::Ask(_)) => self.look_at_disk(now),
            (Event::Sent(delivery), _) => self.after_letter(delivery),
            (_, Action::Change(change)) => self.after_change(now, &change),
            _ => self.decide(now),
        };

        // Answers count only for the reading that follows them.
        if !matches!(action, Action::Read { .. }) {
            self.round = None;
        }
        if matches!(action, Action::Ask(_)) {
            self.attempt.began.get_or_insert(now);
        }
        self.assert_allowed(&action);
        self.current = (action.clone(), now);
        action
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// What is wrong with the member's data, if it has set out to get them back.
    pub fn loss(&self) -> Option<&str> {
        self.loss.as_deref()
    }

    /// For how long the peer port has recorded callers that the machine has considered.
    pub fn listened(&self) -> Duration {
        self.attempt.listened
    }

    /// Whether another data directory would make the answers to the present questions needless. Without a quorum they
    /// take seconds, and the quorum may lack only this member. A repair that has begun needs them in any case.
    pub fn awaits_volume(&self) -> bool {
        self.contents == Contents::Empty && self.pending().is_none()
    }

    /// What the peer port must tell other members until the next action.
    pub fn startup_disk(&self) -> StartupDisk {
        let first_start = self.attempt.first_start.as_ref();
        match self.effective_contents() {
            Contents::Empty if self.pending().is_none() => StartupDisk::Empty {
                knows_cluster: self.notes.has_met_cluster
                    || self.loss.is_some()
                    || first_start.is_some_and(|first| first.evidence.has_met_cluster),
            },
            Contents::Sound(data) => StartupDisk::Data { member_id: data.member_id, cluster: data.to_list() },
            Contents::OlderCopy(copy) => {
                StartupDisk::OlderCopy { standing: Box::new(copy.standing.clone()), cluster: copy.cluster.clone() }
            }
            _ => StartupDisk::Unusable,
        }
    }

    /// The invariants of the actions that run raft, propose or move data. They hold whatever files and peers say.
    fn assert_allowed(&self, action: &Action) {
        let is_forced = self.settings.flags.is_forced;
        assert!(!(is_forced && self.may_force), "--force-new-cluster is both obeyed and undecided");

        match action {
            Action::Run(Permit::First { .. }) => {
                assert!(*self.effective_contents() == Contents::Empty, "a first start needs an empty disk");
            }
            Action::Run(permit) => {
                assert!(matches!(self.effective_contents(), Contents::Sound(_)), "a restart needs sound data");
                assert_eq!(*permit == Permit::Restart, !is_forced, "only a decision to force leads to a new cluster");
                if let Permit::Recover(request) = permit {
                    assert!(request.order.is_some(), "a request for a census changes no cluster");
                }
            }
            Action::Change(Change::MoveDatabase(_)) => {
                assert!(self.may_repair(), "only a member that repairs itself moves its database aside");
                let contents = self.effective_contents();
                let can_rebuild = matches!(contents, Contents::Damaged(damage) if damage.rebuild == Rebuild::Possible);
                assert!(can_rebuild, "a database is moved aside only if it is damaged, and the log can rebuild it");
            }
            Action::Change(Change::MoveMember(_)) => {
                let stage =
                    self.notes.repair.as_ref().and_then(|note| note.pending.as_ref()).map(|pending| pending.stage);
                assert_eq!(stage, Some(Stage::Moving), "the log is moved only after the member's removal is committed");
            }
            Action::Change(Change::Resume(_)) => {
                assert!(
                    matches!(self.effective_contents(), Contents::OlderCopy(_)),
                    "only an older copy that is not superseded resumes"
                );
            }
            Action::Plan => {
                let is_first_start = *self.effective_contents() == Contents::Empty && self.pending().is_none();
                assert!(is_first_start, "the flags make a plan only for an empty disk without a pending repair");
            }
            Action::Send(_) => {
                let lacks_data = matches!(self.effective_contents(), Contents::Empty | Contents::Damaged(_));
                assert!(lacks_data, "a member with usable data proposes nothing before it runs");
            }
            _ => {}
        }
    }

    fn decide(&mut self, now: MemberTime) -> Action {
        self.ignore_leftover_force_flag();
        if let Some(request) = self.notes.recover_request.filter(|_| !self.settings.flags.is_forced) {
            return self.consider_recovering(now, request);
        }
        match self.effective_contents().clone() {
            Contents::Empty => self.start_empty(now),
            _ if self.may_force => self.consider_forcing(now),
            Contents::Sound(data) => self.restart(data),
            Contents::OlderCopy(copy) => self.resume(now, &copy),
            Contents::Damaged(damage) => self.repair(now, &damage),
            Contents::Refused(text) => Action::Exit(Exit::Refusal(text)),
        }
    }

    /// The files alone decide a restart, with one exception: before etcd's data are converted, the member may have to
    /// listen on its peer port to learn whether the other voters can reach it.
    fn restart(&mut self, data: Data) -> Action {
        let questions = Questions { own_addresses: own_addresses_in(&data).collect(), ..Questions::default() };
        let mut evidence = Evidence::of_files(self.settings.flags.clone(), Disk::Data(data));
        let heard = self.answers_to(&questions);
        if let Some(heard) = &heard {
            evidence.peer_port = heard.port.clone();
        }

        match verdict::decide(&evidence) {
            Verdict::Serve if self.settings.flags.is_forced => {
                Action::Run(self.obeyed.map_or(Permit::Force, Permit::Recover))
            }
            Verdict::Serve => Action::Run(Permit::Restart),
            Verdict::Wait(_) if heard.is_none() => Action::Ask(questions),
            Verdict::Wait(_) => self.wait(None),
            verdict => Action::Exit(Exit::Refusal(verdict.explain(&evidence))),
        }
    }

    /// Reads the disk after the answers, so that the step rests on what it holds now: a volume may have been mounted
    /// late, and a read error may have passed.
    fn look_at_disk(&self, now: MemberTime) -> Action {
        // Once a removal may be under way, the member must go on even if its files turn out to be readable.
        let is_due = now >= self.next_reading && self.pending().is_none();
        Action::Read { with_contents: is_due || self.contents == Contents::Empty }
    }

    /// Returns what must precede a decision: the reading of new files, or the correction of an outdated note.
    fn record_reading(&mut self, now: MemberTime, reading: Reading) -> Option<Action> {
        let Reading { notes, contents, log_owner } = reading;
        let is_repairing = notes.repair.as_ref().is_some_and(|note| note.pending.is_some());
        let has_other_files = notes.file_names != self.notes.file_names && !is_repairing;
        if has_other_files && contents.is_none() {
            return Some(Action::Read { with_contents: true });
        }

        let hidden_note = std::mem::replace(&mut self.notes, notes).repair.filter(|_| has_other_files);
        let contents = contents?;
        self.next_reading = now + ROUND_INTERVAL.max(READING_PAUSE_FACTOR * (now - self.current.1));
        if let Some(action) = hidden_note.and_then(|note| self.carry_repair_over(&note, &contents)) {
            return Some(action);
        }
        if contents != self.contents {
            self.contents = contents;
            self.attempt = Attempt::default();
            self.round = None;
            if self.pending().is_none() {
                self.loss = None;
            }
        }

        let pending = self.pending()?;
        let stage = Some(pending.stage_beside(log_owner)).filter(|stage| *stage != pending.stage)?;
        Some(Action::Change(Change::SaveRepair(self.notes.repair.as_ref()?.at(stage))))
    }

    fn record_answers(&mut self, now: MemberTime, questions: Questions, mut heard: Heard) {
        self.attempt.listened = self.waited(now);
        heard.port.listened = self.attempt.listened;
        self.peers.learn_from(&heard, &self.settings.flags);
        if let Some(first_start) = &mut self.attempt.first_start {
            first_start.record(&heard);
        }
        self.round = Some((questions, heard));
    }

    /// The answers of this round, if they are to these questions. Answers that reveal further members change the
    /// questions, so no step is taken before those members were asked too.
    fn answers_to(&self, questions: &Questions) -> Option<Heard> {
        self.round.as_ref().filter(|(asked, _)| asked == questions).map(|(_, heard)| heard.clone())
    }

    fn after_change(&mut self, now: MemberTime, change: &Change) -> Action {
        self.pauses = Pauses::default();
        match (change, &self.contents) {
            (Change::MoveDatabase(_) | Change::MoveMember(_), _) => Action::Read { with_contents: true },
            (Change::Resume(_), Contents::OlderCopy(copy)) => {
                self.contents = Contents::Sound(copy.data.clone());
                self.decide(now)
            }
            _ => Action::Read { with_contents: false },
        }
    }

    /// Sends a proposal, unless the same one was sent a moment ago. `reason` is told to the operator if it has to be
    /// repeated.
    fn send(&mut self, now: MemberTime, letter: Letter, reason: String) -> Action {
        let earlier = self.attempt.sent.as_ref().filter(|(sent, _)| *sent == letter).map(|(_, at)| *at);
        if earlier.is_some_and(|at| now - at < ROUND_INTERVAL) {
            return self.wait(self.attempt.reason_for_letter.clone());
        }
        self.attempt.reason_for_letter = earlier.map(|_| reason);
        self.attempt.sent = Some((letter.clone(), now));
        Action::Send(Box::new(letter))
    }

    fn after_letter(&mut self, delivery: Delivery) -> Action {
        let reason = self.attempt.reason_for_letter.clone();
        match delivery {
            Delivery::SenderRemoved if self.is_adding_itself() => self.give_up_as_removed(),
            Delivery::Taken | Delivery::SenderRemoved => self.wait(reason),
            Delivery::Failed(error) => self.wait(reason.map(|reason| format!("{reason}. Sending failed: {error}"))),
        }
    }

    fn wait(&mut self, reason: Option<String>) -> Action {
        Action::Wait { pause: self.pauses.take(), reason }
    }

    /// The time since the first question about the present contents.
    fn waited(&self, now: MemberTime) -> Duration {
        self.attempt.began.map_or(Duration::ZERO, |began| now - began)
    }

    fn effective_contents(&self) -> &Contents {
        match &self.contents {
            Contents::OlderCopy(copy) if self.attempt.is_superseded => &copy.otherwise,
            contents => contents,
        }
    }

    /// The repair that has begun and not ended. It goes on without `--auto-repair` too.
    fn pending(&self) -> Option<&Replacement> {
        self.notes.repair.as_ref()?.pending.as_ref().filter(|_| !self.settings.flags.is_forced)
    }
}
