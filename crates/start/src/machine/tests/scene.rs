//! A scripted disk and cluster, in which the member m1 starts.

use std::collections::BTreeSet;

use kvorum_api::MemberId;
use kvorum_cluster::PeerMembers;
use kvorum_cluster::bootstrap::ClusterState;
use kvorum_cluster::repair::{Note, Origin};
use kvorum_cluster::survey::{Standing, Witness};
use kvorum_cluster::verdict::Flags;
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
    Contents::Damaged(Box::new(Damage { text: "damaged".to_owned(), origin: Origin::default(), rebuild }))
}

/// What the start of m1 meets.
pub struct Scene {
    pub flags: Flags,
    /// The contents of the disk, each from this millisecond on.
    pub disk: Vec<(u64, Contents)>,
    pub note: Option<Note>,
    /// The other members that answer, and from which millisecond on they have a quorum.
    pub running: Vec<u64>,
    pub quorum_from: u64,
    /// The other member whose database is damaged. It still votes.
    pub damaged_peer: Option<u64>,
    /// The damage is that the log's volume is not mounted yet.
    pub has_late_log: bool,
    /// How long a reading of the contents takes.
    pub reading_time: Duration,
    /// The peer URL of m1 leads to this process.
    pub is_in_place: bool,
}

impl Scene {
    pub fn new(contents: Contents) -> Self {
        let Member { name, peer_urls, .. } = member(1);
        let flags = Flags { name, peer_urls, ..Flags::default() };
        Self {
            flags,
            disk: vec![(0, contents)],
            note: None,
            running: vec![2, 3],
            quorum_from: 0,
            damaged_peer: None,
            has_late_log: false,
            reading_time: Duration::ZERO,
            is_in_place: true,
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

    /// The first action that changes a file or ends the start, and its millisecond. `None` if a minute passes.
    pub fn outcome(&self) -> Option<(Action, u64)> {
        let settings = Settings {
            flags: self.flags.clone(),
            state: ClusterState::New,
            waits_for_founders: false,
            configured_urls: member(2).peer_urls,
            client_urls: Vec::new(),
            learners_max: 1,
            election_timeout: Duration::from_secs(1),
            syncs_log: true,
            replay_rules: String::new(),
            nonce: 0,
        };
        let mut now = MemberTime::START;
        let (mut start, mut action) = Start::new(settings, now);
        while now.as_millis() < 60_000 {
            let event = match action {
                Action::Read { with_contents } => {
                    let reading = self.read(now, with_contents);
                    now += self.reading_time * u32::from(with_contents);
                    Event::Read(Box::new(reading))
                }
                Action::Ask(questions) => Event::Heard(Box::new(self.answer(now, &questions))),
                Action::Wait { pause, .. } => {
                    now += pause;
                    Event::Done
                }
                action => return Some((action, now.as_millis())),
            };
            action = start.handle(now, event);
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
        let notes = Notes { repair: self.note.clone(), file_names, ..Notes::default() };
        Reading { notes, contents: with_contents.then(|| contents.clone()), log_owner: None }
    }

    fn answer(&self, now: MemberTime, questions: &Questions) -> Heard {
        let mut heard = Heard::default();
        let cluster: PeerMembers = data().to_list();
        let is_current = self.running.len() > 1 && now.as_millis() >= self.quorum_from;
        for peer in self.running.iter().map(|number| member(*number)) {
            let is_damaged = self.damaged_peer == Some(peer.id.0);
            let standing = Some(Standing { member_id: peer.id, is_damaged, ..Standing::default() });
            let witness = Witness { cluster: cluster.clone(), is_current, standing };
            let asked = peer.peer_urls.into_iter().filter(|url| questions.survey.contains(url));
            heard.survey.0.extend(asked.map(|url| (url, witness.clone())));
        }
        if self.is_in_place {
            heard.reached_as = BTreeSet::from([(CLUSTER, MemberId(1))]);
        }
        heard
    }
}
