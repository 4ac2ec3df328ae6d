use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use super::*;

const OWN: u64 = 1;

/// A member whose own answers, and those of its peers, come from lists; the last item of a list repeats.
#[derive(Default)]
struct Fake {
    own: RefCell<VecDeque<HashKv>>,
    peers: BTreeMap<u64, RefCell<VecDeque<Result<PeerHash, HashUnanswered>>>>,
    finished: Vec<FinishedHash>,
    asked: RefCell<Vec<(u64, i64)>>,
    raised: RefCell<Vec<u64>>,
    learners: Vec<u64>,
    is_copy: bool,
    suspects_itself: Cell<bool>,
}

fn next<T: Clone>(list: &RefCell<VecDeque<T>>) -> T {
    let mut list = list.borrow_mut();
    if list.len() > 1 { list.pop_front().expect("the list has several items") } else { list[0].clone() }
}

impl View for &Fake {
    fn member_id(&self) -> MemberId {
        MemberId(OWN)
    }

    fn has_copied_data(&self) -> bool {
        self.is_copy
    }

    fn is_leader(&self) -> bool {
        true
    }

    fn peers(&self) -> Vec<Member> {
        let peer = |id: &u64| Member {
            id: MemberId(*id),
            name: id.to_string(),
            peer_urls: vec!["http://a:1".to_owned()],
            is_learner: self.learners.contains(id),
            ..Member::default()
        };
        self.peers.keys().map(peer).collect()
    }

    fn finished_hashes(&self) -> Vec<FinishedHash> {
        self.finished.clone()
    }

    fn revision(&self) -> i64 {
        self.own.borrow()[0].revision
    }

    async fn own_hash(&self, _: i64) -> Result<HashKv, String> {
        Ok(next(&self.own))
    }

    async fn peer_hash(&self, peer: &Member, question: HashKvQuestion) -> Result<PeerHash, HashUnanswered> {
        assert_eq!(
            question.of_compaction,
            !self.finished.is_empty(),
            "a compaction's check makes no peer read its data"
        );
        self.asked.borrow_mut().push((peer.id.0, question.revision));
        next(&self.peers[&peer.id.0])
    }

    async fn linearize(&self) -> Result<(), String> {
        Ok(())
    }

    async fn linearize_peers(&self) -> BTreeSet<MemberId> {
        self.peers.keys().copied().map(MemberId).collect()
    }

    async fn raise(&self, member_id: MemberId) {
        self.raised.borrow_mut().push(member_id.0);
    }

    fn suspect_self(&self) {
        self.suspects_itself.set(true);
    }
}

fn wait<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime starts");
    runtime.block_on(future)
}

fn own(hash: u32, compact_revision: i64, revision: i64) -> HashKv {
    HashKv { hash, compact_revision, hash_revision: revision, revision, is_comparable: true }
}

fn peer(hash: u32, compact_revision: i64, revision: i64) -> Result<PeerHash, HashUnanswered> {
    Ok(PeerHash { hash, compact_revision, revision })
}

fn silent() -> Result<PeerHash, HashUnanswered> {
    Err(HashUnanswered::Unanswered(Unanswered::Timeout))
}

type PeerAnswer = Result<PeerHash, HashUnanswered>;

fn fake(own: &[HashKv], peers: &[&[PeerAnswer]]) -> Fake {
    let peers =
        peers.iter().enumerate().map(|(index, said)| (index as u64 + 2, RefCell::new(said.iter().cloned().collect())));
    Fake { own: RefCell::new(own.iter().copied().collect()), peers: peers.collect(), ..Fake::default() }
}

#[test]
fn a_new_member_needs_one_peer_with_the_same_data() {
    use Comparison::{Different, Equal, Outvoted, Unknown};
    for (first, second, expected) in [
        (peer(8, 3, 10), peer(8, 3, 10), Outvoted),
        (peer(8, 3, 10), peer(9, 3, 10), Different),
        (peer(8, 3, 10), silent(), Different),
        (peer(8, 3, 10), peer(7, 3, 10), Equal),
        (peer(8, 4, 10), silent(), Unknown),
        (peer(7, 3, 11), peer(7, 3, 11), Outvoted),
        (peer(8, 11, 11), silent(), Different),
        (peer(7, 3, 9), silent(), Different),
        (silent(), silent(), Unknown),
    ] {
        let member = fake(&[own(7, 3, 10)], &[&[first], &[second]]);
        assert_eq!(wait(compare_with_peers(&&member)), expected);
    }

    let restarted_meanwhile = fake(&[own(7, 3, 10)], &[&[peer(6, 3, 9), peer(7, 3, 10)]]);
    assert_eq!(wait(compare_with_peers(&&restarted_meanwhile)), Equal);
    for (hash, expected) in [(7, Equal), (8, Unknown)] {
        let without_keys = fake(&[HashKv { is_comparable: false, ..own(7, 3, 10) }], &[&[peer(hash, 3, 10)]]);
        assert_eq!(wait(compare_with_peers(&&without_keys)), expected);
    }
}

#[test]
fn a_copy_and_its_source_are_one_vote() {
    use Comparison::{Different, Equal, Outvoted, Unknown};
    let (same, other) = (peer(7, 3, 10), peer(8, 3, 10));
    for (peers, of_copy, of_original) in [
        (vec![same.clone()], Equal, Equal),
        (vec![same.clone(), silent()], Unknown, Equal),
        (vec![same.clone(), other.clone()], Different, Equal),
        (vec![same.clone(), same.clone(), other.clone()], Equal, Equal),
        (vec![same.clone(), other.clone(), other.clone()], Outvoted, Different),
        (vec![same.clone(), other.clone(), other.clone(), other.clone()], Outvoted, Outvoted),
    ] {
        let answers = Vec::from_iter(peers.iter().map(std::slice::from_ref));
        let compare = |is_copy| wait(compare_with_peers(&&Fake { is_copy, ..fake(&[own(7, 3, 10)], &answers) }));
        assert_eq!((compare(true), compare(false)), (of_copy, of_original), "{peers:?}");
    }
}

#[test]
fn only_voters_that_agree_at_one_revision_outvote_a_member() {
    const HIGH: i64 = 1 << 41;
    let (first, later) = (peer(8, 3, HIGH), peer(5, 3, HIGH + 1));
    for (at_first_revision, expected) in [
        (peer(8, 3, HIGH + 1), Comparison::Outvoted),
        (peer(9, 3, HIGH + 1), Comparison::Different),
        (peer(8, 4, HIGH + 1), Comparison::Different),
        (silent(), Comparison::Different),
    ] {
        let answers = [later.clone(), later.clone(), at_first_revision];
        let member = fake(&[own(7, 3, HIGH)], &[&answers, std::slice::from_ref(&first)]);
        assert_eq!(wait(compare_with_peers(&&member)), expected);
        assert_eq!(member.asked.borrow().last(), Some(&(2, HIGH)));
    }

    let beside_learner = Fake { learners: vec![3], ..fake(&[own(7, 3, 10)], &[&[peer(8, 3, 10)], &[peer(8, 3, 10)]]) };
    assert_eq!(wait(compare_with_peers(&&beside_learner)), Comparison::Different);
}

#[test]
fn a_compaction_raises_no_alarm_for_a_member_that_checks_itself() {
    let finished = vec![FinishedHash { revision: 10, compact_revision: 3, hash: 7 }];
    let suspect = [peer(9, 3, 20), peer(9, 3, 20), Err(HashUnanswered::ChecksItself)];
    let follower = Fake { finished: finished.clone(), ..fake(&[], &[&[peer(7, 3, 20)], &suspect]) };
    let leader = Fake { finished, ..fake(&[], &[&[peer(9, 3, 20)], &[peer(9, 3, 20)]]) };

    for (fake, suspects_itself) in [(follower, false), (leader, true)] {
        let checks = Checks { pause: Duration::ZERO, ..Checks::new(&fake) };
        wait(checks.check_compactions());
        assert_eq!((fake.raised.take(), fake.suspects_itself.get()), (vec![], suspects_itself));

        fake.asked.take();
        wait(checks.check_compactions());
        assert_eq!(fake.asked.take(), [], "that compaction is settled");
    }
}

#[test]
fn a_restarting_member_compares_only_hashes_of_the_same_compaction() {
    for (said, is_equal) in [
        (peer(7, 3, 10), true),
        (peer(8, 3, 10), false),
        (peer(8, 3, 12), false),
        (peer(8, 4, 10), true),
        (silent(), true),
        (Err(HashUnanswered::Compacted), true),
        (Err(HashUnanswered::FutureRevision), true),
        (Err(HashUnanswered::ClusterIdMismatch), true),
    ] {
        let fake = fake(&[own(7, 3, 10)], &[&[peer(7, 3, 10)], std::slice::from_ref(&said)]);
        let expected = if is_equal { Ok(()) } else { Err("1 found data inconsistency with peers".to_owned()) };
        assert_eq!(wait(check_at_start(&&fake)), expected, "{said:?}");
        assert_eq!(*fake.asked.borrow(), [(2, 10), (3, 10)]);
    }
    let unclear = HashKv { is_comparable: false, ..own(7, 3, 10) };
    assert_eq!(wait(check_at_start(&&fake(&[unclear], &[&[peer(8, 3, 10)]]))), Ok(()));
}

/// Own hash before, own hash after, the followers' hashes (each as hash, compact revision, revision), and the member
/// that is blamed.
#[test]
fn the_leader_blames_members_whose_data_differs() {
    type Hash = (u32, i64, i64);
    let table: &[(Hash, Hash, &[Hash], Option<u64>)] = &[
        ((7, 3, 10), (7, 3, 10), &[(7, 3, 10), (7, 3, 10)], None),
        // The leader's own hash changed, and nothing else did.
        ((7, 3, 10), (8, 3, 10), &[(7, 3, 10), (7, 3, 10)], Some(1)),
        ((7, 3, 10), (8, 3, 11), &[(7, 3, 10), (7, 3, 11)], None),
        ((7, 3, 10), (8, 4, 10), &[(7, 3, 10), (9, 4, 10)], None),
        // A follower is ahead of the leader.
        ((7, 3, 10), (8, 3, 12), &[(7, 3, 12), (7, 3, 13)], Some(3)),
        ((7, 3, 10), (8, 3, 12), &[(7, 4, 12), (7, 3, 12)], Some(2)),
        // Another hash at the same compact revision, or at a different one.
        ((7, 3, 10), (7, 3, 10), &[(7, 3, 10), (9, 3, 10)], Some(3)),
        ((7, 3, 10), (7, 4, 10), &[(9, 4, 10), (9, 2, 10)], None),
        ((7, -1, 10), (7, -1, 10), &[(9, -1, 10), (9, -1, 10)], Some(2)),
    ];
    for (before, after, followers, expected) in table {
        let own = |(hash, compact, revision): Hash| own(hash, compact, revision);
        let said: Vec<Vec<PeerAnswer>> =
            followers.iter().map(|&(hash, compact, revision)| vec![peer(hash, compact, revision)]).collect();
        let said: Vec<&[PeerAnswer]> = said.iter().map(Vec::as_slice).collect();
        let fake = fake(&[own(*before), own(*after), own(*before), own(*after)], &said);
        let checks = Checks { pause: Duration::ZERO, ..Checks::new(&fake) };
        wait(checks.check_all_data()).expect("everything answers");
        assert_eq!(*fake.raised.borrow(), Vec::from_iter(*expected), "{before:?} {after:?} {followers:?}");
    }
}

#[test]
fn a_difference_that_is_not_confirmed_raises_no_alarm() {
    let fake_all = fake(&[own(7, 3, 10)], &[&[peer(9, 3, 10), peer(7, 3, 10)]]);
    wait(Checks { pause: Duration::ZERO, ..Checks::new(&fake_all) }.check_all_data()).expect("everything answers");
    assert_eq!((fake_all.asked.borrow().len(), fake_all.raised.borrow().as_slice()), (2, &[][..]));
    let mut fake_compaction = fake(&[own(7, 3, 10)], &[&[peer(9, 3, 10), peer(7, 3, 10)], &[peer(7, 3, 10)]]);
    fake_compaction.finished = vec![FinishedHash { revision: 10, compact_revision: 3, hash: 7 }];
    wait(Checks { pause: Duration::ZERO, ..Checks::new(&fake_compaction) }.check_compactions());
    assert_eq!((fake_compaction.asked.borrow().len(), fake_compaction.raised.borrow().as_slice()), (4, &[][..]));
    let unclear = HashKv { is_comparable: false, ..own(7, 3, 10) };
    let fake_unclear = fake(&[unclear], &[&[peer(9, 3, 10)]]);
    wait(Checks { pause: Duration::ZERO, ..Checks::new(&fake_unclear) }.check_all_data()).expect("everything answers");
    assert!(fake_unclear.raised.borrow().is_empty());
}

#[test]
fn the_majoritys_compaction_hash_is_the_right_one() {
    let table: &[(&[PeerAnswer], &[u64])] = &[
        (&[], &[]),
        (&[peer(7, 3, 20), peer(7, 3, 20)], &[]),
        (&[peer(7, 3, 20), peer(9, 3, 20)], &[3]),
        // No hash has a majority.
        (&[peer(8, 3, 20), peer(9, 3, 20)], &[0]),
        (&[peer(9, 3, 20)], &[0]),
        (&[peer(9, 3, 20), silent()], &[0]),
        // Members that cannot be compared count towards the cluster's size, but not towards a majority.
        (&[peer(9, 4, 20), peer(7, 3, 20)], &[]),
        (&[peer(9, 3, 20), peer(9, 4, 20)], &[0]),
        (&[peer(7, 3, 20), peer(7, 3, 20), peer(9, 3, 20), silent()], &[4]),
        (&[peer(8, 3, 20), peer(7, 3, 20), peer(9, 3, 20), peer(7, 3, 20)], &[2, 4]),
    ];
    for (said, expected) in table {
        let lists: Vec<&[PeerAnswer]> = said.iter().map(std::slice::from_ref).collect();
        let mut fake = fake(&[own(7, 3, 10)], &lists);
        fake.finished = vec![FinishedHash { revision: 10, compact_revision: 3, hash: 7 }];
        wait(Checks { pause: Duration::ZERO, ..Checks::new(&fake) }.check_compactions());
        assert_eq!(*fake.raised.borrow(), *expected, "{said:?}");
    }
}

#[test]
fn compactions_are_compared_from_the_newest_until_all_agree() {
    let hash = |revision| FinishedHash { revision, compact_revision: revision - 5, hash: 7 };
    // One member has not finished the newest compaction; later it has.
    let late = [Err(HashUnanswered::FutureRevision), peer(7, 10, 20), peer(7, 15, 20)];
    let mut fake = fake(&[own(7, 3, 10)], &[&late]);
    fake.finished = vec![hash(10), hash(15), hash(20)];
    {
        let checks = Checks::new(&fake);
        wait(checks.check_compactions());
        assert_eq!(*fake.asked.borrow(), [(2, 20), (2, 15)]);
        wait(checks.check_compactions());
        assert_eq!(fake.asked.borrow()[2..], [(2, 20)]);
        wait(checks.check_compactions());
        assert_eq!(fake.asked.borrow().len(), 3, "there is no new compaction");
    }
    // A member that does not answer is asked only once per round.
    fake.peers = BTreeMap::from([(2, RefCell::new(VecDeque::from([silent()])))]);
    fake.asked.borrow_mut().clear();
    wait(Checks::new(&fake).check_compactions());
    assert_eq!(*fake.asked.borrow(), [(2, 20)]);
}

#[test]
fn a_hash_that_a_member_can_never_give_is_asked_for_once() {
    for (said, questions) in [(Err(HashUnanswered::Compacted), 2), (silent(), 6)] {
        let finished = vec![FinishedHash { revision: 10, compact_revision: 3, hash: 7 }];
        let fake = Fake { finished, ..fake(&[], &[&[peer(7, 3, 10)], &[said]]) };
        let checks = Checks::new(&fake);
        (0..3).for_each(|_| wait(checks.check_compactions()));
        assert_eq!(fake.asked.borrow().len(), questions);
    }
}
