//! What a member does that has returned from an older copy of its disk.

use kvorum_api::Position;

use super::*;

/// Only the isolated member 1 has the newest log. The members 2 and 3 act on a floor that names it.
fn cluster_with_older_copies() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.isolated = vec![1];
    cluster.propose(1, 3);
    let floor = VotingFloor { term: Term(7), newest: cluster.member(1).last_position(), lost_until: LogIndex(0) };
    [2, 3].into_iter().for_each(|id| cluster.member(id).resume_after_rollback(floor));
    cluster
}

#[test]
fn older_copies_elect_only_the_newest_log_and_in_no_forgotten_term() {
    let mut cluster = cluster_with_older_copies();
    (0..60).for_each(|_| cluster.tick_all());
    assert_eq!([2, 3].map(|id| cluster.member(id).leader()), [None; 2]);

    cluster.isolated.clear();
    cluster.ticks_until_led(2);
    assert_eq!((cluster.member(2).leader(), cluster.member(2).term()), (Some(MemberId(1)), Term(8)));
}

#[test]
fn a_confirmation_whose_loss_was_accepted_stops_no_member() {
    for (confirmed, is_loss) in [(50, false), (51, true)] {
        let mut cluster = Cluster::new();
        cluster.member(2).resume_after_rollback(VotingFloor {
            term: Term(7),
            newest: Position::default(),
            lost_until: LogIndex(50),
        });

        let confirmations = vec![raftpb::Confirmation { member_id: Some(2), index: Some(confirmed) }];
        let heartbeat = raftpb::Message {
            r#type: Some(raftpb::MessageType::MsgHeartbeat.into()),
            from: Some(1),
            term: Some(8),
            history: Some(raftpb::History { confirmations, ..Default::default() }),
            ..Default::default()
        };
        assert_eq!(cluster.member(2).handle_message(heartbeat).is_err(), is_loss);
    }
}
