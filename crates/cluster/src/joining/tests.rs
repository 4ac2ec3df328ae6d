use super::*;
use crate::PeerMembers;
use crate::successor::{has_joined, joiner_id, successor_id};
use crate::survey::{Standing, Witness};

const CLUSTER: u64 = 7;

fn url(number: u64) -> String {
    format!("https://10.0.0.{number}:2380")
}

fn voter(number: u64) -> Member {
    let (name, client_urls) = (format!("m{number}"), vec![format!("https://10.0.0.{number}:2379")]);
    Member { id: MemberId(number), name, peer_urls: vec![url(number)], client_urls, is_learner: false }
}

fn seat(number: u64) -> Member {
    Member {
        id: joiner_id(&format!("m{number}"), 7),
        peer_urls: vec![url(number)],
        is_learner: true,
        ..Member::default()
    }
}

fn joiner(name: &str, number: u64, replaces: Option<&str>) -> Joiner {
    Joiner { name: name.to_owned(), peer_url: url(number), replaces: replaces.map(str::to_owned), is_trial: false }
}

/// The step in a cluster of `members`, of which those with the ids in `running` answer.
fn step(members: &[Member], running: &[u64], joiner: &Joiner) -> Result<Step, Obstacle> {
    let cluster = PeerMembers { cluster_id: CLUSTER, members: members.to_vec(), ..PeerMembers::default() };
    let is_current = running.len() >= majority(cluster.voters().count());
    let witness = |&number: &u64| {
        let standing = Some(Standing { member_id: MemberId(number), ..Standing::default() });
        (url(number), Witness { cluster: cluster.clone(), is_current, standing })
    };
    next_step(CLUSTER, joiner, &Survey(running.iter().map(witness).collect()))
}

#[test]
fn a_join_adds_one_learner_however_often_it_is_repeated() {
    assert_eq!(step(&[voter(1)], &[1], &joiner("m2", 2, None)), Ok(Step::Add));
    assert_eq!(step(&[voter(1), seat(2)], &[1], &joiner("m2", 2, None)), Ok(Step::Admit));
    assert_eq!(step(&[voter(1), seat(2)], &[1], &joiner("m3", 3, None)), Ok(Step::Add));
    assert_eq!(step(&[voter(1), seat(2)], &[1], &joiner("m2", 3, None)), Err(Obstacle::Taken(seat(2))));
    assert_eq!(step(&[voter(1), voter(2), seat(9)], &[1, 2], &joiner("m3", 9, Some("m3"))), Ok(Step::Admit));
}

#[test]
fn a_dead_member_is_replaced_by_itself_or_on_request() {
    let members = [voter(1), voter(2), voter(3)];
    let with_third_down = |joiner| step(&members, &[1, 2], &joiner);
    assert_eq!(with_third_down(joiner("m3", 3, None)), Ok(Step::Remove(MemberId(3))));
    for name in ["m3", "3", "10.0.0.3"] {
        let (joiner, with_seat) = (joiner("m9", 9, Some(name)), [voter(1), voter(2), voter(3), seat(9)]);
        assert_eq!(step(&with_seat, &[1, 2], &joiner), Ok(Step::Remove(MemberId(3))));
        assert_eq!(with_third_down(joiner), Ok(Step::Add));
    }
    assert_eq!(with_third_down(joiner("m9", 9, Some("m33"))), Err(Obstacle::Unknown("m33".to_owned())));
    assert_eq!(with_third_down(joiner("m3", 9, None)), Err(Obstacle::Taken(voter(3))));
    assert_eq!(with_third_down(joiner("spare", 3, None)), Err(Obstacle::Taken(voter(3))));
    assert_eq!(with_third_down(joiner("spare", 9, Some("m2"))), Err(Obstacle::Running(voter(2))));
}

#[test]
fn no_join_begins_that_could_cost_the_quorum() {
    let members = [voter(1), voter(2), voter(3)];
    assert_eq!(step(&members, &[1], &joiner("m3", 3, None)), Err(Obstacle::NoQuorum));
    assert_eq!(step(&members, &[1, 2], &joiner("m4", 4, None)), Err(Obstacle::VoterDown(voter(3))));
    let on_loopback = Joiner { peer_url: "https://127.0.0.1:2380".to_owned(), ..joiner("m4", 4, None) };
    assert_eq!(step(&members, &[1, 2, 3], &on_loopback), Err(Obstacle::Loopback));

    // A member keeps its place while it runs, even against a joiner with its own name and address.
    let reset = Joiner { is_trial: true, ..joiner("m1", 1, None) };
    for size in 1..=3 {
        assert_eq!(step(&members[..size], &[1, 2, 3][..size], &reset), Err(Obstacle::Running(voter(1))));
    }
    assert_eq!(step(&members, &[2, 3], &reset), Ok(Step::Remove(MemberId(1))));
}

#[test]
fn a_joiner_and_its_successor_promote_themselves_but_only_the_successor_is_a_repair() {
    let successor = successor_id(&seat(2));
    assert!(promotes_itself(seat(2).id) && has_joined(seat(2).id));
    assert!(promotes_itself(successor) && !has_joined(successor));
}

#[test]
fn members_without_a_name_of_their_own_get_their_id() {
    let text = initial_cluster(&[voter(1), voter(2), seat(3), seat(4)], "m2", &url(4));
    assert_eq!(text, format!("m1={},2={},{}={},m2={}", url(1), url(2), to_hex(seat(3).id), url(3), url(4)));
}
