//! A scripted disk and cluster, in which the member m1 starts.

use std::collections::BTreeSet;

use kvorum_api::MemberId;
use kvorum_cluster::PeerMembers;
use kvorum_cluster::bootstrap::{BootstrapError, BootstrapPlan, ClusterState};
use kvorum_cluster::reconfiguration::majority;
use kvorum_cluster::repair::{FileIdentity, RepairNote};
use kvorum_cluster::survey::{Standing, Witness};
use kvorum_cluster::verdict::{Answer, Flags};
use kvorum_store::Member;

use crate::machine::*;
use crate::reading::{Damage, Rebuild};

pub const CLUSTER: u64 = 7;

pub fn member(number: u64) -> Member {
    Member {
        id: MemberId(number),
        name: format!("m{number}"),
        peer_urls: vec![format!("http://m{number}:2380")],
        client_urls: vec![format!("http://m{number}:2379")],
        is_learner: false,
    }
}

/// The data of m1 in a cluster of three.
pub fn data() -> Data {
    let members = (1..=3).map(|number| (MemberId(number), member(number))).collect();
    Data { cluster_id: CLUSTER, member_id: MemberId(1), members, ..Data::default() }
}

pub fn damaged(rebuild: Rebuild) -> Contents {
    Contents::Damaged(Box::new(Damage { text: "damaged".to_owned(), origin: FileIdentity::default(), rebuild }))
}

/// What the start of m1 meets.
pub struct Scene {
    pub flags: Flags,
    /// The contents of the disk, each from this millisecond on.
    pub disk: Vec<(u64, Contents)>,
    pub note: Option<RepairNote>,
    pub recover_request: Option<RecoverRequest>,
    /// The other members that answer, and from which millisecond on they have a quorum.
    pub running: Vec<u64>,
    pub quorum_from: u64,
    /// The other member whose database is damaged. It still votes.
    pub damaged_peer: Option<u64>,
    /// The damage is that the log's volume is not mounted yet.
    pub has_late_log: bool,
    /// How long a reading of the contents takes.
    pub reading_time: Duration,
    /// How long a round of questions takes.
    pub asking_time: Duration,
    /// The peer URL of m1 leads to this process.
    pub is_in_place: bool,
    /// The member list that the running members give.
    pub list: PeerMembers,
    /// What members that do not run raft answer, each from this millisecond on.
    pub starting: Vec<(u64, u64, Answer)>,
    pub plan: Result<BootstrapPlan, BootstrapError>,
    pub configured_urls: Vec<String>,
    pub waits_for_founders: bool,
    pub awaits_admission: bool,
    /// The file `force-used`.
    pub has_used_force_flag: bool,
    /// The file `cluster-exists`.
    pub has_met_cluster: bool,
    pub delivery: Delivery,
    /// Why a caller's TLS handshake fails.
    pub rejected_caller: Option<String>,
}

/// A start that is under way, and its next action.
pub struct Process {
    pub start: Start,
    action: Action,
    pub now: MemberTime,
}

impl Scene {
    pub fn new(contents: Contents) -> Self {
        let Member { name, peer_urls, .. } = member(1);
        let flags = Flags { name, peer_urls, ..Flags::default() };
        Self {
            flags,
            disk: vec![(0, contents)],
            note: None,
            recover_request: None,
            running: vec![2, 3],
            quorum_from: 0,
            damaged_peer: None,
            has_late_log: false,
            reading_time: Duration::ZERO,
            asking_time: Duration::ZERO,
            is_in_place: true,
            list: data().to_list(),
            starting: Vec::new(),
            plan: Ok(BootstrapPlan::New {
                cluster_id: CLUSTER,
                member_id: MemberId(1),
                members: data().to_list().members,
            }),
            configured_urls: member(2).peer_urls,
            waits_for_founders: false,
            awaits_admission: false,
            has_used_force_flag: false,
            has_met_cluster: false,
            delivery: Delivery::Taken,
            rejected_caller: None,
        }
    }

    pub fn with_auto_repair(mut self) -> Self {
        self.flags.repairs_itself = true;
        self
    }

    pub fn forced(mut self) -> Self {
        self.flags.is_forced = true;
        self
    }

    pub fn begin(&self) -> Process {
        let settings = Settings {
            flags: self.flags.clone(),
            state: ClusterState::New,
            waits_for_founders: self.waits_for_founders,
            awaits_admission: self.awaits_admission,
            configured_urls: self.configured_urls.clone(),
            client_urls: Vec::new(),
            learners_max: 1,
            election_timeout: Duration::from_secs(1),
            syncs_log: true,
            replay_rules: String::new(),
            nonce: 0,
        };
        let (start, action) = Start::new(settings, MemberTime::START);
        Process { start, action, now: MemberTime::START }
    }

    /// The first action that changes a file, proposes something or ends the start, and its millisecond. `None` if a
    /// minute passes.
    pub fn outcome(&self) -> Option<(Action, u64)> {
        let mut process = self.begin();
        self.run(&mut process).map(|action| (action, process.now.as_millis()))
    }

    /// Like [`Self::outcome`], but continues a start, and carries the action out. No proposal is committed.
    pub fn step(&mut self, process: &mut Process) -> Option<Action> {
        let action = self.run(process)?;
        match &action {
            Action::Change(Change::NoteCluster) => self.has_met_cluster = true,
            Action::Change(Change::SaveRepair(note)) => self.note = Some(note.clone()),
            Action::Change(Change::MoveMember(note)) => self.mount(Contents::Empty, Some(note.clone())),
            Action::Change(Change::MoveDatabase(note)) => self.mount(Contents::Sound(data()), Some(note.clone())),
            Action::Change(Change::Reply(..)) => self.recover_request = None,
            Action::Change(Change::Resume(_) | Change::KeepCopy { .. }) | Action::Send(_) => {}
            _ => return Some(action),
        }
        let event = if matches!(action, Action::Send(_)) { Event::Sent(self.delivery.clone()) } else { Event::Done };
        process.action = process.start.handle(process.now, event);
        Some(action)
    }

    pub fn mount(&mut self, contents: Contents, note: Option<RepairNote>) {
        (self.disk, self.note, self.has_late_log) = (vec![(0, contents)], note, true);
    }

    fn run(&self, process: &mut Process) -> Option<Action> {
        let Process { start, action, now } = process;
        let end = *now + Duration::from_secs(60);
        while *now < end {
            let event = match &*action {
                Action::Read { with_contents } => {
                    let reading = self.read(*now, *with_contents);
                    *now += self.reading_time * u32::from(*with_contents);
                    Event::Read(Box::new(reading))
                }
                Action::Plan => Event::Planned(self.plan.clone().map(|plan| (plan, None))),
                Action::Ask(questions) => {
                    let mut mounts = self.disk.iter().map(|(from, _)| MemberTime::START + Duration::from_millis(*from));
                    let answered = *now + self.asking_time;
                    let mounted = mounts.find(|at| *now < *at && *at < answered && start.awaits_volume());
                    *now = mounted.unwrap_or(answered);
                    mounted.map_or_else(|| Event::Heard(Box::new(self.answer(*now, questions))), |_| Event::Done)
                }
                Action::Wait { pause, .. } => {
                    *now += *pause;
                    Event::Done
                }
                action => return Some(action.clone()),
            };
            *action = start.handle(*now, event);
        }
        None
    }

    pub fn action(&self) -> Action {
        self.outcome().expect("it waits for ever").0
    }

    fn read(&self, now: MemberTime, with_contents: bool) -> Reading {
        let (_, contents) = self.disk.iter().rfind(|(from, _)| *from <= now.as_millis()).expect("one is from 0");
        let has_log = self.has_late_log && matches!(contents, Contents::Sound(_));
        let file_names = has_log.then(|| "0.wal".to_owned()).into_iter().collect();
        let notes = Notes {
            repair: self.note.clone(),
            recover_request: self.recover_request,
            has_met_cluster: self.has_met_cluster,
            has_used_force_flag: self.has_used_force_flag,
            file_names,
            ..Notes::default()
        };
        let log_owner = if let Contents::Sound(data) = contents { Some(data.member_id) } else { None };
        Reading { notes, contents: with_contents.then(|| contents.clone()), log_owner }
    }

    fn answer(&self, now: MemberTime, questions: &Questions) -> Heard {
        let lists = questions.lists.iter().map(|url| (url.clone(), self.list_at(now, url))).collect();
        let mut heard = Heard { lists, ..Heard::default() };
        heard.port.rejection.clone_from(&self.rejected_caller);
        let is_current =
            self.running.len() >= majority(self.list.voters().count()) && now.as_millis() >= self.quorum_from;
        for peer in self.running.iter().map(|number| member(*number)) {
            let is_damaged = self.damaged_peer == Some(peer.id.0);
            let standing = Some(Standing { member_id: peer.id, is_damaged, ..Standing::default() });
            let witness = Witness { cluster: self.list.clone(), is_current, standing };
            let asked = peer.peer_urls.into_iter().filter(|url| questions.survey.contains(url));
            heard.survey.0.extend(asked.map(|url| (url, witness.clone())));
        }
        if self.is_in_place {
            heard.reached_as = BTreeSet::from([(CLUSTER, MemberId(1))]);
            heard.reached_as.extend(questions.own_addresses.iter().map(|own| (own.cluster_id, own.member_id)));
        }
        heard
    }

    fn list_at(&self, now: MemberTime, url: &String) -> Answer {
        let is_asked = |number: &u64| member(*number).peer_urls.contains(url);
        if self.running.iter().any(is_asked) {
            return Answer::Cluster(self.list.clone());
        }
        let starting = self.starting.iter().find(|(number, from, _)| is_asked(number) && *from <= now.as_millis());
        starting.map_or(Answer::Silent, |(.., answer)| answer.clone())
    }
}
