use std::fs;
use std::path::Path;

use kvorum_api::kvorumpb::Severity;
use kvorum_api::kvorumpb::reserve::Kind;
use kvorum_testkit::Folder;

use super::forecast::{Announcements, BoundedDatabase, Forecast};
use super::journal::Journal;
use super::reserves::{reserve, severity};
use super::system::{Place, System, disk_space};
use super::trend::{HOUR, MINUTE};
use super::*;
use crate::limits::{INCIDENT_FILE_BYTES, INCIDENTS_PER_KIND_MAX};

use Severity::{Critical, Warning};

const MB: i64 = 1_000_000;
const GB: i64 = 1_000 * MB;

#[test]
fn a_disk_is_low_by_what_is_free_and_not_only_by_its_share() {
    for (size, free, expected) in [
        (333 * GB, 50 * GB, None),
        (250 * GB, 5 * GB, None),
        (10 * GB, 2 * GB, None),
        (300 * MB, 290 * MB, None),
        (10 * GB, 900 * MB, Some(Warning)),
        (2_000 * GB, 19 * GB, Some(Warning)),
        // The next segment of the log does not fit.
        (300 * MB, 60 * MB, Some(Warning)),
        (300 * MB, 3 * MB, Some(Critical)),
        (250 * GB, 0, Some(Critical)),
    ] {
        let disk = |name| disk_space(name, (size - free) as u64, free as u64, 64 * MB as u64);
        assert_eq!(severity(&disk("--data-dir")), expected, "{free} of {size}");
        assert_eq!(severity(&disk("--log-outputs")), expected.min(Some(Warning)));
    }
}

/// A reserve of 2 GB after each measurement, with the use that `used` gives for each second.
fn follow(kind: Kind, seconds: i64, used: impl Fn(i64) -> i64) -> Vec<Reserve> {
    let mut forecast = Forecast::default();
    // Long histories are judged by a sample a minute.
    let step = if seconds > HOUR { 60 } else { 2 };
    let measure = |now| {
        let mut all = [reserve(kind, "flag", used(now) as u64, 2 * GB as u64)];
        forecast.update(now, &mut all, None);
        all[0].clone()
    };
    (0..=seconds).step_by(step).map(measure).collect()
}

#[test]
fn steady_growth_tells_the_time_left() {
    for (seconds, start, per_second, expected) in [
        (MINUTE, GB, 2 * MB, Warning),
        (MINUTE, GB, 5 * MB, Critical),
        (20, GB, 25 * MB, Critical),
        (10 * MINUTE, 0, MB / 2, Warning),
        (7 * HOUR, 0, 10_000, Warning),
        // It is low already.
        (20, 1_700 * MB, MB, Critical),
        (20, 1_700 * MB, 100, Warning),
    ] {
        let last = follow(Kind::Quota, seconds, |now| start + now * per_second).pop().expect("measured");
        let exact = (last.limit - last.used) / per_second;
        assert!(last.has_end && last.seconds_left.abs_diff(exact) <= 1, "{exact}: {last:?}");
        assert_eq!(severity(&last), Some(expected), "{last:?}");
    }
}

#[test]
fn the_database_fills_its_disk_only_if_the_quota_does_not_stop_it_first() {
    let has_end = |quota: i64, growth_of_rest: i64| {
        let mut forecast = Forecast::default();
        let measure = |now: i64| {
            let file = now * 40_000;
            let mut all = [reserve(Kind::DiskSpace, "data", (file + now * growth_of_rest) as u64, 10 * GB as u64)];
            let database = BoundedDatabase { disk: "data", file_bytes: file as u64, quota_bytes: quota as u64 };
            forecast.update(now, &mut all, Some(database));
            all[0].has_end
        };
        (0..=7 * HOUR).step_by(60).map(measure).fold(false, |_, has_end| has_end)
    };
    assert_eq!([has_end(2 * GB, 0), has_end(8 * GB, 0), has_end(2 * GB, 40_000)], [false, true, true]);
}

#[test]
fn bursts_jumps_and_regular_cleanups_are_no_forecast() {
    let never = |what, kind, seconds, used: &dyn Fn(i64) -> i64| {
        let alarm = follow(kind, seconds, used).into_iter().enumerate().find(|(_, one)| severity(one).is_some());
        assert_eq!(alarm, None, "{what}");
    };
    never("a burst", Kind::Quota, 20 * MINUTE, &|now| GB + (now - 100).clamp(0, 30) * 15 * MB);
    never("a jump", Kind::DiskSpace, 20 * MINUTE, &|now| if now < 100 { 0 } else { 1_500 * MB });
    never("a new cluster is loaded", Kind::Quota, 20 * MINUTE, &|now| now.min(3 * MINUTE) * 5 * MB);
    never("a cache fills", Kind::Memory, 20 * MINUTE, &|now| now.min(5 * MINUTE) * 5 * MB);
    never("slow growth", Kind::Quota, 7 * HOUR, &|now| now * 1_000);
    // Until the first cleanup, nothing tells these from steady growth.
    for (period, per_second, seconds) in [(5 * MINUTE, 3 * MB / 2, HOUR), (HOUR, 150_000, 8 * HOUR)] {
        let all = follow(Kind::Quota, seconds, |now| GB + now % period * per_second);
        let first = all.len() * (period + MINUTE) as usize / seconds as usize;
        assert_eq!(all[first..].iter().find(|one| severity(one).is_some()), None, "{period}");
    }
}

#[test]
fn a_forecast_ends_with_the_growth() {
    let all = follow(Kind::Quota, 150, |now| GB + now.min(2 * MINUTE) * 2 * MB);
    assert_eq!([60, 75].map(|step| severity(&all[step])), [Some(Warning), None]);
}

#[test]
fn a_reserve_that_hovers_around_a_threshold_is_logged_rarely() {
    let mut announcements = Announcements::default();
    let severity = |now: i64| match now {
        ..4_000 if now % 20 == 0 => Some(Warning),
        4_000..4_700 => Some(Critical),
        _ => None,
    };
    let lines: Vec<i64> = (0..10_000).filter(|now| announcements.is_due(*now, severity(*now))).collect();
    assert_eq!(lines, [0, 3_600, 4_000, 4_600, 4_759]);
}

#[test]
fn control_groups_are_read_and_what_is_missing_is_named() {
    let folder = Folder::new();
    let measure = |files: &[(&str, &str)]| {
        let group = Folder::new();
        files.iter().for_each(|(name, text)| fs::write(group.join(name), text).expect("writable"));
        let place = |name, path: &Path| Place { name, path: path.to_owned(), needed_bytes: 0 };
        let places =
            vec![place("a", folder.path()), place("b", &folder.join("no/file")), place("c", Path::new("/dev/null"))];
        let measured =
            System { places, processes: folder.join("proc"), control_groups: vec![group.path().into()] }.measure();
        assert_eq!(measured.unchecked.len(), 4, "{:?}", measured.unchecked);
        let (disks, others): (Vec<_>, Vec<_>) = measured.reserves.into_iter().partition(|one| !one.detail.is_empty());
        assert!(!disks.is_empty() && disks.iter().all(|disk| disk.name == "a"), "one file system: {disks:?}");
        others.iter().map(|one| (one.kind(), one.used, one.limit, severity(one))).collect::<Vec<_>>()
    };
    let version_2 = [
        ("memory.max", "1000\n"),
        ("memory.high", "max\n"),
        ("memory.stat", "anon 900\nfile 90\nanon_thp 7\nshmem 10\n"),
    ];
    assert_eq!(measure(&version_2), [(Kind::Memory, 910, 1000, Some(Warning))]);
    let statistics = ("memory.stat", "cache 900\nshmem 5\ntotal_rss 90\ntotal_shmem 5\n");
    assert_eq!(measure(&[("memory.limit_in_bytes", "1000"), statistics]), [(Kind::Memory, 95, 1000, None)]);
    assert_eq!(measure(&[("memory.limit_in_bytes", "9223372036854771712"), statistics, ("pids.max", "max")]), []);
    assert_eq!(measure(&[("pids.max", "100\n"), ("pids.current", "97\n")]), [(Kind::Threads, 97, 100, Some(Critical))]);
}

const SECOND: i64 = 1_000;

#[test]
fn the_file_has_room_for_all_incidents() {
    let folder = Folder::new();
    let incidents = Mutex::new(Incidents::default());
    let now = 1 << 50;
    let mut journal = Journal::open(folder.path(), (u64::MAX, u64::MAX), now, &mut incidents.lock());
    for kind in incidents::kinds() {
        for minute in 0..30 {
            incidents.lock().add_refusals(kind, now + minute * MINUTE * SECOND, u64::MAX, &"€".repeat(1_000));
        }
    }
    journal.save(&incidents).expect("writable");
    assert_eq!(fs::metadata(folder.join("incidents")).expect("it exists").len(), INCIDENT_FILE_BYTES as u64);
    let mut restored = Incidents::default();
    Journal::open(folder.path(), (u64::MAX, u64::MAX), now, &mut restored);
    assert_eq!(restored.list().len(), incidents::kinds().count() * INCIDENTS_PER_KIND_MAX);
}
