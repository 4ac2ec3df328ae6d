//! The choices of the machine itself, beside a scripted disk and cluster. The simulator tests whole starts.

use std::collections::BTreeSet;

use kvorum_api::MemberId;
use kvorum_cluster::PeerMembers;
use kvorum_cluster::bootstrap::ClusterState;
use kvorum_cluster::repair::{Note, Origin};
use kvorum_cluster::survey::{Standing, Witness};
use kvorum_cluster::verdict::Flags;
use kvorum_store::Member;

use super::*;
use crate::reading::{Damage, Rebuild};

const CLUSTER: u64 = 7;

fn member(number: u64) -> Member {
    Member {
        id: MemberId(number),
        name: format!("m{number}"),
        peer_urls: vec![format!("http://m{number}:2380")],
        client_urls: vec![format!("http://m{number}:2379")],
        is_learner: false,
    }
}

/// The data of m1 in a cluster of three.
fn data() -> Data {
    let members = (1..=3).map(|number| (MemberId(number), member(number))).collect();
    Data { cluster_id: CLUSTER, member_id: MemberId(1), members, ..Data::default() }
}

fn damaged(rebuild: Rebuild) -> Contents {
    Contents::Damaged(Box::new(Damage { text: "damaged".to_owned(), origin: Origin::default(), rebuild }))
}

/// What the start of m1 meets.
struct Scene {
    flags: Flags,
    /// The contents of the disk, each from this millisecond on.
    disk: Vec<(u64, Contents)>,
    note: Option<Note>,
    /// The other members that answer, and from which millisecond on they have a quorum.
    running: Vec<u64>,
    quorum_from: u64,
    /// The other member whose database is damaged. It still votes.
    damaged_peer: Option<u64>,
    /// The damage is that the log's volume is not mounted yet.
    has_late_log: bool,
    /// How long a reading of the contents takes.
    reading_time: Duration,
    /// The peer URL of m1 leads to this process.
    is_in_place: bool,
}

impl Scene {
    fn new(contents: Contents) -> Self {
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

    fn with_auto_repair(mut self) -> Self {
        self.flags.repairs_itself = true;
        self
    }

    fn forced(mut self) -> Self {
        self.flags.is_forced = true;
        self
    }

    /// The first action that changes a file or ends the start, and its millisecond. `None` if a minute passes.
    fn outcome(&self) -> Option<(Action, u64)> {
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

    fn action(&self) -> Action {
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

#[test]
fn a_sound_disk_restarts_without_a_question() {
    let scene = Scene { running: Vec::new(), ..Scene::new(Contents::Sound(data())) };
    assert_eq!(scene.with_auto_repair().outcome(), Some((Action::Run(Permit::Restart), 0)));
}

#[test]
fn damage_is_refused_rebuilt_or_replaced() {
    assert_eq!(Scene::new(damaged(Rebuild::Possible)).action(), Action::Exit(Exit::Loss("damaged".to_owned())));

    let action = |rebuild| Scene::new(damaged(rebuild)).with_auto_repair().action();
    assert!(matches!(action(Rebuild::Possible), Action::Change(Change::MoveDatabase(_))));
    for rebuild in [Rebuild::OtherRules, Rebuild::Impossible] {
        assert!(matches!(action(rebuild), Action::Change(Change::SaveRepair(_))), "{rebuild:?}");
    }
}

#[test]
fn a_database_is_rebuilt_only_once_a_day() {
    let note = Some(Note { began_unix_seconds: 0, pending: None, is_rebuild: true });
    assert_eq!(Scene { note, ..Scene::new(damaged(Rebuild::Possible)).with_auto_repair() }.outcome(), None);
}

#[test]
fn a_repair_that_waits_ends_when_a_read_error_has_passed() {
    let mut scene = Scene { running: vec![2], ..Scene::new(damaged(Rebuild::Impossible)).with_auto_repair() };
    assert_eq!(scene.outcome(), None);

    scene.disk.push((5_000, Contents::Sound(data())));
    assert!(matches!(scene.outcome(), Some((Action::Run(Permit::Restart), 5_000..5_600))), "{:?}", scene.outcome());
}

#[test]
fn a_log_that_appears_during_or_after_a_long_reading_is_used_at_once() {
    for (mounted, running) in [(1_000, vec![2, 3]), (6_000, vec![2])] {
        let mut scene = Scene::new(damaged(Rebuild::Impossible)).with_auto_repair();
        scene.disk.push((mounted, Contents::Sound(data())));
        let scene = Scene { running, has_late_log: true, reading_time: Duration::from_secs(5), ..scene };
        let outcome = scene.outcome();
        assert!(matches!(outcome, Some((Action::Run(Permit::Restart), ..12_000))), "{outcome:?}");
    }
}

#[test]
fn the_force_flag_is_ignored_only_in_place_and_beside_a_quorum() {
    let scene = || Scene::new(Contents::Sound(data())).forced();
    assert_eq!(scene().action(), Action::Run(Permit::Restart));
    assert_eq!(Scene { quorum_from: 3_000, ..scene() }.action(), Action::Run(Permit::Restart));
    assert_eq!(Scene { damaged_peer: Some(2), quorum_from: 3_000, ..scene() }.action(), Action::Run(Permit::Restart));

    let at_once = Some((Action::Run(Permit::Force), 0));
    assert_eq!(Scene { running: vec![2], ..scene() }.outcome(), at_once);
    assert_eq!(Scene { is_in_place: false, ..scene() }.outcome(), at_once);
    assert_eq!(Scene { quorum_from: u64::MAX, ..scene() }.action(), Action::Run(Permit::Force));
}

#[test]
fn an_ignored_force_flag_neither_overrides_a_refusal_nor_prevents_a_repair() {
    let refused = Scene::new(Contents::Refused("data loss".to_owned())).forced();
    assert_eq!(refused.action(), Action::Exit(Exit::Refusal("data loss".to_owned())));

    let scene = Scene::new(damaged(Rebuild::Impossible)).with_auto_repair().forced();
    assert!(matches!(scene.action(), Action::Change(Change::SaveRepair(_))));
    assert_eq!(Scene { running: Vec::new(), ..scene }.action(), Action::Exit(Exit::Loss("damaged".to_owned())));
}
