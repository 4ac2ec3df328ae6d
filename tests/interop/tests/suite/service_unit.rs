//! What the systemd unit does after a failure.

use std::collections::BTreeMap;

const UNIT: &str = include_str!("../../../../packaging/kvorum.service");

/// The settings of one section. systemd ignores a setting that is in the wrong section.
fn section(name: &str) -> BTreeMap<&'static str, &'static str> {
    let header = format!("[{name}]");
    let lines = UNIT.lines().skip_while(|line| *line != header).skip(1).take_while(|line| !line.starts_with('['));
    lines.filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('=')).collect()
}

#[test]
fn the_unit_restarts_after_every_failure_and_never_gives_up() {
    assert_eq!(section("Unit").get("StartLimitIntervalSec"), Some(&"0"));
    assert_eq!(section("Service").get("Restart"), Some(&"on-failure"));
    assert_eq!(section("Service").get("RestartPreventExitStatus"), None);
}

/// Before version 254, systemd knows only a fixed pause. etcd's unit pauses for 10 s.
#[test]
fn the_pause_between_starts_spares_the_journal_and_is_shorter_than_etcds() {
    let seconds: u32 = section("Service")["RestartSec"].parse().expect("whole seconds");
    assert!((5..10).contains(&seconds), "{seconds} s");
}
