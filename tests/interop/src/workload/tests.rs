//! Wrong histories must be refused, and their correct twins accepted. A history is a text with one step after another:
//!
//! | step | meaning |
//! |---|---|
//! | `put a1@2` | a put of the value `a1` to the key `a` is acknowledged with revision 2 |
//! | `doubt a1`, `refused a1` | such a put has an unknown outcome, or is reported as not executed |
//! | `read 3 a1@2 b1@3` | a read of all keys returns these at revision 3; `a2@3/2` is a key that was created at revision 2 |
//! | `watch 2 a1@2 b1@3` | a watch from revision 2 on receives these events |
//! | `grant 60`, `renew 60`, `gone` | the TTL in the reply to a request for 60 seconds, and to a renewal; a renewal is refused |
//! | `check` | the history so far must be accepted |

use kvorum_api::mvccpb;
use kvorum_history::convert::from_kv;
use kvorum_history::{Outcome, Reply, Request, StoreError};

use super::checker::Writers::{self, AlsoOthers, OnlyRecorded};
use super::recorder::Recorder;
use super::{prefix, put, read};

fn kv(text: &str) -> mvccpb::KeyValue {
    let (value, revisions) = text.split_once('@').unwrap_or((text, "0"));
    let (modified, created) = revisions.split_once('/').unwrap_or((revisions, revisions));
    let key = format!("k/{}", &value[..1]).into();
    let value = value.to_owned().into();
    let version = if modified == created { 1 } else { 2 };
    mvccpb::KeyValue { key, value, create_revision: number(created), mod_revision: number(modified), version, lease: 0 }
}

fn number(text: &str) -> i64 {
    text.parse().expect("a number")
}

fn violations(writers: Writers, history: &str) -> String {
    let recorder = Recorder::new(prefix("k/"), writers);
    let write = |text| put(kv(text).key, kv(text).value);
    let done = |revision, reply| Outcome::Done { revision, reply };
    let renewal = Request::LeaseKeepAlive { id: 7 };
    for step in history.split("; ") {
        let (request, outcome) = match step.split(' ').collect::<Vec<_>>()[..] {
            ["put", text] => (write(text), done(kv(text).mod_revision, Reply::Put)),
            ["doubt", text] => (write(text), Outcome::Unknown),
            ["refused", text] => (write(text), Outcome::NotTaken),
            ["read", revision, ref kvs @ ..] => {
                let kvs = kvs.iter().map(|text| from_kv(kv(text))).collect();
                (read(prefix("k/")), done(number(revision), Reply::Range { kvs }))
            }
            ["grant", ttl] => (
                Request::LeaseGrant { id: 7, ttl_seconds: 60 },
                done(1, Reply::LeaseGrant { ttl_seconds: number(ttl) }),
            ),
            ["renew", ttl] => (renewal.clone(), done(1, Reply::LeaseKeepAlive { ttl_seconds: number(ttl) })),
            ["gone"] => (renewal.clone(), Outcome::Refused(StoreError::LeaseNotFound)),
            ["watch", first, ref kvs @ ..] => {
                let event = |text: &&str| mvccpb::Event { kv: Some(kv(text)), ..mvccpb::Event::default() };
                recorder.replayed(number(first), kvs.iter().map(event).collect());
                continue;
            }
            _ => {
                assert_eq!((step, recorder.check()), ("check", Vec::new()), "{history}");
                continue;
            }
        };
        recorder.answer(recorder.call(0, request), outcome);
    }
    recorder.check().join("\n")
}

/// Each case has a common beginning, a correct end, and a wrong end.
fn check_twins(writers: &[Writers], guarantee: &str, cases: &[(&str, &str, &str)]) {
    for (&writers, (beginning, right, wrong)) in
        writers.iter().flat_map(|one| cases.iter().map(move |case| (one, case)))
    {
        assert_eq!(violations(writers, &format!("{beginning}; {right}")), "", "{writers:?}: {beginning}; {right}");
        let found = violations(writers, &format!("{beginning}; {wrong}"));
        assert!(found.starts_with(guarantee), "{writers:?}: {beginning}; {wrong}: {found}");
    }
}

const BOTH: &[Writers] = &[OnlyRecorded, AlsoOthers];

#[test]
fn lost_writes_and_stale_reads_are_found() {
    let cases = [
        ("put a1@2; put b1@3", "read 3 a1@2 b1@3", "read 3 a1@2"),
        ("put a1@2; put b1@3", "put c1@4", "put c1@3"),
        ("put a1@2; put a2@3", "read 3 a2@3/2", "read 2 a1@2"),
        ("put a1@2; put a2@3", "read 3 a2@3/2", "read 3 a1@2"),
        ("put a1@2; put b1@3", "read 3 a1@2 b1@3", "read 3 a1@3 b1@2"),
        ("put a1@2; doubt a2; read 3 a2@3/2", "read 3 a2@3/2", "read 2 a1@2"),
        ("doubt a1; watch 2 a1@2", "read 2 a1@2", "read 1"),
    ];
    check_twins(BOTH, "linearizable", &cases);
}

#[test]
fn a_write_has_the_effect_that_its_outcome_allows() {
    let cases = [
        ("refused a1", "read 1", "read 2 a1@2"),
        ("refused a1", "put a2@2; watch 2 a2@2", "put a2@3; watch 2 a1@2 a2@3/2"),
        ("doubt a1", "read 1; read 2 a1@2", "read 2 a9@2"),
        ("doubt a1", "put b1@2; read 3 a1@3 b1@2", "read 3 a1@3/2"),
    ];
    check_twins(BOTH, "linearizable", &cases);
}

#[test]
fn missing_repeated_and_reordered_events_are_found() {
    let wrong = ["watch 2 a1@2 c1@4", "watch 2 b1@3 c1@4", "watch 2 a1@2 b1@3 b1@3 c1@4", "watch 2 b1@3 a1@2 c1@4"];
    let cases = wrong.map(|wrong| ("put a1@2; put b1@3; put c1@4", "watch 2 a1@2 b1@3 c1@4", wrong));
    check_twins(BOTH, "watch", &cases);
}

#[test]
fn leases_have_the_ttl_that_was_requested() {
    check_twins(BOTH, "lease", &[("read 1", "grant 60", "grant 61"), ("grant 60", "renew 60", "renew 59")]);
    check_twins(BOTH, "lease not early", &[("read 1", "gone; grant 60", "grant 60; gone")]);
}

#[test]
fn only_other_writers_explain_revisions_without_events() {
    let history = "put a1@3; doubt b1; doubt c1; put a2@9; watch 2 a1@3 c1@6 a2@9/3; read 12 a2@9/3 c1@6";
    assert_eq!(violations(AlsoOthers, history), "");
    assert!(violations(OnlyRecorded, history).starts_with("linearizable"));
}

#[test]
fn the_next_history_continues_with_the_keys_and_the_writes_in_doubt() {
    let cases = [
        ("put a1@2; read 2 a1@2; check", "put a2@3; watch 3 a2@3/2; read 3 a2@3/2", "read 2"),
        ("put a1@2; read 2 a1@2; check", "read 2 a1@2", "read 1"),
        ("doubt a1; refused b1; read 1; check; read 1; check", "read 2 a1@2", "read 2 b1@2"),
        ("doubt a1; read 2 a1@2; check", "read 2 a1@2", "read 3 a1@3/2"),
    ];
    check_twins(BOTH, "linearizable", &cases);
}
