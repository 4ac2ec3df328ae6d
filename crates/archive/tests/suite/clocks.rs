//! Clocks that are wrong, jump or disagree. A restore gives the state of the wanted time, or says that it may not.

use std::time::{Duration, SystemTime};

use kvorum_archive::{At, Chosen, Config, Doubt};

use crate::cluster::{Cluster, config, ready, verify};

const HOUR_SECONDS: i64 = 3_600;
const YEAR_SECONDS: i64 = 365 * 24 * HOUR_SECONDS;
const SHIFTS: [i64; 6] = [30, -30, HOUR_SECONDS, -HOUR_SECONDS, YEAR_SECONDS, -50 * YEAR_SECONDS];

/// Puts a key each second. Returns a true time after each, and the revision then.
fn write(cluster: &mut Cluster, seconds: usize) -> Vec<(SystemTime, i64)> {
    let write_one = |_| {
        cluster.put("key", "value");
        cluster.run(500);
        let moment = (cluster.now(), cluster.current().revision);
        cluster.run(500);
        moment
    };
    (0..seconds).map(write_one).collect()
}

fn choose(cluster: &Cluster, time: SystemTime) -> Chosen {
    let chosen = ready(cluster.archive().choose(At::Time(time), None)).expect("a point");
    cluster.check_point(&cluster.archive(), &chosen.point).expect("restored");
    chosen
}

/// For four seconds, the times come from a wrong clock: that of another leader, or of the same one.
#[test]
fn a_wrong_clock_misdates_nothing_before_or_after_it_and_nothing_silently() {
    for (shift, wrong_node) in SHIFTS.into_iter().flat_map(|shift| [(shift, 0), (shift, 1)]) {
        let config = Config { copy_interval: Duration::from_secs(9), ..config() };
        let mut cluster = Cluster { config, ..Cluster::new(1) }.start(2);
        let before = write(&mut cluster, 4);
        cluster.set_clock(wrong_node, shift);
        (wrong_node != 0).then(|| cluster.elect(wrong_node));
        let during = write(&mut cluster, 4);
        cluster.set_clock(wrong_node, 0);
        (wrong_node != 0).then(|| cluster.elect(0));
        let after = write(&mut cluster, 12);
        cluster.check_latest(1);
        for (time, revision) in before[..3].iter().chain(&after) {
            assert_eq!(choose(&cluster, *time).point.revision, *revision, "{shift} s at member {wrong_node}");
        }
        for (time, _) in during {
            assert!(!choose(&cluster, time).doubts.is_empty(), "{shift} s at member {wrong_node}");
        }
        assert_eq!(verify(&cluster.archive(), 1).problems, []);
    }
}

#[test]
fn a_clock_that_jumps_and_stays_wrong_is_named() {
    for shift in [5, -5, HOUR_SECONDS] {
        let mut cluster = Cluster::new(2).start(1);
        write(&mut cluster, 2);
        cluster.set_clock(0, shift);
        let moments = write(&mut cluster, 14);
        assert!(!choose(&cluster, moments[6].0).doubts.is_empty(), "{shift} s");
    }
}

#[test]
fn clocks_that_differ_by_a_second_cause_no_doubt() {
    let mut cluster = Cluster::new(3).start(2);
    cluster.set_clock(1, -1);
    let mut moments = Vec::new();
    for leader in [1, 0, 1, 0] {
        cluster.elect(leader);
        moments.push(write(&mut cluster, 4)[1]);
    }
    cluster.check_latest(1);
    for (time, revision) in moments {
        let chosen = choose(&cluster, time);
        assert!(chosen.doubts.is_empty() && chosen.point.revision.abs_diff(revision) <= 1, "{chosen:?}");
    }
}

#[test]
fn a_time_in_which_no_leader_wrote_is_doubtful() {
    let mut cluster = Cluster::new(4).start(2);
    write(&mut cluster, 2);
    cluster.set_clock(1, HOUR_SECONDS);
    cluster.elect(1);
    let moments = write(&mut cluster, 4);
    let chosen = choose(&cluster, moments[2].0);
    assert!(matches!(chosen.doubts[..], [Doubt::Silence { .. }]), "{chosen:?}");
    assert_eq!(chosen.next.map(|next| next.revision), Some(chosen.point.revision + 1));
}

#[test]
fn no_clock_shortens_the_retention_or_ends_the_pruning() {
    let retention = Duration::from_secs(20);
    for shift in [YEAR_SECONDS, -YEAR_SECONDS] {
        let config = Config { retention: Some(retention), copy_interval: Duration::from_secs(4), ..config() };
        let mut cluster = Cluster { config, ..Cluster::new(5) }.start(2);
        cluster.set_clock(1, shift);
        let mut moments = write(&mut cluster, 20);
        for leader in [1, 0, 0, 0, 0, 0] {
            cluster.elect(leader);
            moments.extend(write(&mut cluster, 8));
            let (_, oldest) = moments[moments.len() - 20];
            cluster.check(At::Revision(oldest), None).expect("the oldest kept point");
        }
        assert!(cluster.check(At::Revision(moments[30].1), None).is_err(), "{shift} s: it is pruned");
        assert_eq!(choose(&cluster, moments[60].0).doubts, [], "{shift} s: the jumps are pruned too");
    }
}

#[test]
fn a_copy_from_a_clock_that_is_behind_is_no_reason_to_prune_older_ones() {
    let config = Config { copy_interval: Duration::from_secs(4), ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(6) }.start(1);
    let moments = write(&mut cluster, 6);
    cluster.set_clock(0, -YEAR_SECONDS);
    write(&mut cluster, 10);
    assert!(cluster.names("manifest").len() > 2);
    ready(cluster.archive().prune(1, moments[1].0, false)).expect("pruned");
    cluster.check(At::Revision(moments[1].1), None).expect("the oldest kept point");
}
