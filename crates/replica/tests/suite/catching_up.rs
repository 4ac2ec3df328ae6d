//! A member that lags catches up while writes go on, and one that stalls costs bounded bytes.

use bytes::Bytes;
use kvorum_api::raftpb::MessageType;
use kvorum_api::{LogIndex, MemberId};
use kvorum_base::clock::MemberTime;
use kvorum_replica::NotExecuted;
use kvorum_replica::stalls::Stuck;

use crate::cluster::{Answer, Cluster, isolates};

const MIB: usize = 1024 * 1024;

/// Member 3 has missed `puts`, of which the leader has one in memory.
fn with_lagging_member(puts: usize, value: &Bytes) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.act(1, |raft, _| raft.consensus_mut().limit_log_window(1));
    cluster.holds = isolates::<3>;
    for _ in 0..puts {
        cluster.put_value(1, value.clone());
    }
    cluster.network.clear();
    cluster.holds = |_, _| false;
    cluster
}

fn revisions(cluster: &Cluster) -> [i64; 2] {
    [1, 3].map(|id| cluster.members[&id].reader.revision())
}

fn first_entry_needed(cluster: &Cluster) -> Option<LogIndex> {
    cluster.members[&1].raft.consensus().first_entry_needed()
}

#[test]
fn a_slow_read_of_the_log_under_writes_causes_no_copy_of_the_database() {
    let mut cluster = with_lagging_member(10, &Bytes::new());
    cluster.has_stalled_reads = true;
    for _ in 0..200 {
        cluster.put(1);
        cluster.pass(100);
    }
    let wanted = cluster.members[&1].raft.consensus().wanted_entries().expect("member 3 waits");
    assert_eq!(first_entry_needed(&cluster), Some(wanted.low));
    cluster.heal();
    assert_eq!(first_entry_needed(&cluster), None, "it may go down before the next tick");
    cluster.pass(100);
    assert_eq!((revisions(&cluster), cluster.databases.len()), ([211, 211], 0));
}

#[test]
fn the_log_is_kept_for_a_minute_for_a_member_that_falls_silent_while_it_catches_up() {
    let mut cluster = with_lagging_member(10, &Bytes::new());
    assert_eq!(first_entry_needed(&cluster), None, "it has not answered since it fell behind");
    cluster.has_stalled_reads = true;
    cluster.pass(200);
    cluster.holds = isolates::<3>;
    cluster.pass(59_900);
    assert_eq!(first_entry_needed(&cluster), Some(LogIndex(5)));
    cluster.pass(100);
    assert_eq!(first_entry_needed(&cluster), None);
}

#[test]
fn a_member_gets_one_database_at_a_time_and_the_log_after_it_is_kept() {
    let mut cluster = with_lagging_member(10, &Bytes::new());
    cluster.act(1, |raft, _| raft.consensus_mut().release_applied_log());
    cluster.pass(200);
    let index = cluster.members[&1].reader.applied_index();
    cluster.put(1);
    assert_eq!((cluster.databases.len(), first_entry_needed(&cluster)), (1, Some(index + 1)));
    cluster.act(2, |raft, _| raft.consensus_mut().release_applied_log());
    cluster.move_leader(1, 2);
    cluster.move_leader(2, 1);
    cluster.pass(3_000);
    let from_first = cluster.databases.iter().filter(|message| message.from() == 1);
    assert_eq!(from_first.count(), 1, "the transfer of its earlier term still runs");
}

#[test]
fn transfers_that_fail_are_repeated_after_pauses_of_up_to_16_seconds() {
    let mut cluster = with_lagging_member(10, &Bytes::new());
    cluster.act(1, |raft, _| raft.consensus_mut().release_applied_log());
    let mut began = Vec::new();
    while began.len() < 11 {
        assert!(cluster.now < MemberTime::from_millis(100_000), "{began:?}");
        cluster.pass(100);
        if cluster.databases.pop().is_some() {
            began.push(cluster.now);
            cluster.act(1, |raft, _| raft.consensus_mut().report_snapshot(MemberId(3), false));
        }
    }
    let pauses: Vec<u64> = began.windows(2).map(|pair| pair[1].as_millis() - pair[0].as_millis()).collect();
    assert_eq!(pauses, [100, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 16_000, 16_000]);
}

#[test]
fn reads_do_not_make_the_leader_repeat_entries_for_a_stalled_follower() {
    let mut cluster = with_lagging_member(20, &vec![0; MIB / 10].into());
    cluster.stalls = |member, _| member == 3;
    cluster.sent_bytes.clear();
    for _ in 0..100 {
        cluster.read(1);
        cluster.pass(100);
    }
    assert!((1..=MIB).contains(&cluster.sent_bytes[&3]), "{:?}", cluster.sent_bytes);
    cluster.heal();
    assert_eq!(revisions(&cluster), [21, 21]);
}

#[test]
fn a_follower_whose_log_or_database_stalls_is_sent_at_most_32_mib() {
    for is_log in [true, false] {
        let mut cluster = Cluster::new(3);
        if is_log {
            cluster.stalls = |member, _| member == 3;
        } else {
            cluster.act(3, |raft, _| raft.record_database_backlog(64 * MIB + 1));
        }
        for _ in 0..50 {
            cluster.put_value(1, vec![0; MIB].into());
            cluster.pass(100);
        }
        assert!((16 * MIB..=32 * MIB).contains(&cluster.sent_bytes[&3]), "{:?}", cluster.sent_bytes);
        assert_eq!(revisions(&cluster), [51, 1]);
        assert_eq!(cluster.members[&3].raft.stuck(), Some(if is_log { Stuck::Log } else { Stuck::Database }));
        cluster.act(3, |raft, _| raft.record_database_backlog(64 * MIB));
        cluster.heal();
        cluster.pass(200);
        assert_eq!(revisions(&cluster), [51, 51]);
    }
}

#[test]
fn a_leader_with_little_memory_sends_a_silent_follower_at_most_16_mib() {
    let mut cluster = Cluster::new(3);
    cluster.act(1, |raft, _| raft.consensus_mut().limit_inflight_bytes(MIB));
    cluster.stalls = |member, _| member == 3;
    for _ in 0..50 {
        cluster.put_value(1, vec![0; MIB].into());
        cluster.pass(100);
    }
    assert!((8 * MIB..=16 * MIB).contains(&cluster.sent_bytes[&3]), "{:?}", cluster.sent_bytes);
    cluster.heal();
    cluster.pass(200);
    assert_eq!(revisions(&cluster), [51, 51]);
}

#[test]
fn a_leader_without_a_majority_of_working_disks_takes_256_mib_from_any_member() {
    for asked in [1, 2] {
        let mut cluster = Cluster::new(3);
        cluster.stalls = |member, _| member != 1;
        let before = cluster.members[&1].raft.consensus().last_index();
        let value = Bytes::from(vec![0; 32 * MIB]);
        for _ in 0..9 {
            cluster.put_value(asked, value.clone());
        }
        assert_eq!(cluster.members[&1].raft.consensus().last_index() - before, 8);
        let put = cluster.put(1);
        assert_eq!(cluster.answer(put), Some(Answer::NotExecuted(NotExecuted::Overloaded)));
    }
}

#[test]
fn the_log_is_kept_until_a_member_has_confirmed_its_backlog() {
    let mut cluster = Cluster::new(3);
    cluster.act(1, |raft, _| raft.consensus_mut().limit_log_window(10));
    cluster.holds = isolates::<3>;
    for _ in 0..50 {
        cluster.put(1);
    }
    cluster.network.clear();
    // Member 3 answers the question and the probe. Everything after that is on a slow link.
    cluster.holds = |_, _| false;
    cluster.has_stalled_reads = true;
    cluster.pass(200);
    cluster.holds = |_, message| message.to() == 3 && message.r#type() == MessageType::MsgApp;
    cluster.has_stalled_reads = false;
    cluster.put(1);
    let probe = cluster.network.remove(0).1;
    cluster.act(3, |raft, output| raft.handle_message(probe, output));
    for _ in 0..20 {
        for _ in 0..50 {
            cluster.put(1);
        }
        cluster.pass(100);
        // A purge, as the backend thread makes it; the last 100 entries are in a segment that stays.
        cluster.act(1, |raft, _| {
            let consensus = raft.consensus_mut();
            let newest = LogIndex(consensus.applied_index().0.saturating_sub(100));
            consensus.release_log_before(consensus.first_entry_needed().map_or(newest, |first| first.min(newest)));
        });
    }
    cluster.heal();
    cluster.pass(500);
    assert_eq!(cluster.databases.len(), 0);
}
