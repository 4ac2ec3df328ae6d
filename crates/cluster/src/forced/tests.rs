use kvorum_api::raftpb::ConfChangeType;

use super::*;
use crate::reconfiguration::update_change;

fn member(id: MemberId) -> Member {
    Member { id, peer_urls: vec![format!("http://10.0.0.{}:2380", id.0)], ..Member::default() }
}

fn add(id: MemberId) -> ConfChange {
    add_change(&member(id), 1)
}

fn add_learner(id: MemberId) -> ConfChange {
    add_change(&Member { is_learner: true, ..member(id) }, 1)
}

fn entry(index: LogIndex, term: Term, change: &ConfChange) -> Entry {
    let data = Some(change.encode_to_vec().into());
    Entry { r#type: Some(EntryType::EntryConfChange as i32), term: Some(term.0), index: Some(index.0), data }
}

fn put(index: LogIndex, term: Term) -> Entry {
    Entry { r#type: Some(0), term: Some(term.0), index: Some(index.0), data: Some(b"a put".as_slice().into()) }
}

/// A log after a snapshot at `index` with the given voters.
fn log(voters: &[u64], index: LogIndex, entries: Vec<Entry>) -> RecoveredLog {
    RecoveredLog {
        hard_state: HardState { term: Term(3), vote: Some(MemberId(2)), commit: index },
        snapshot: kvorum_api::Position { index, term: Term(1) },
        conf_state: ConfState { voters: voters.to_vec(), ..ConfState::default() },
        entries,
    }
}

/// The entries to write: index, term, and what each one does.
fn written(forced: &Forced) -> Vec<(u64, u64, String)> {
    let read = |entry: &Entry| {
        let text = match entry.r#type() {
            EntryType::EntryConfChange => {
                let change = ConfChange::decode(entry.data()).expect("ours");
                let kind = ConfChangeType::try_from(change.r#type.expect("set")).expect("known").as_str_name();
                format!("{} {}", kind.trim_start_matches("ConfChange"), change.node_id())
            }
            _ if RevisionJumpRequest::is_in(entry.data()) => {
                let request = decode_request(&entry.data.clone().expect("set")).expect("ours");
                format!("Jump {}", request.revision_jump.expect("a jump").doubtful_revisions)
            }
            _ => String::from_utf8_lossy(entry.data()).into_owned(),
        };
        (entry.index(), entry.term(), text)
    };
    forced.written.iter().map(read).collect()
}

fn texts(expected: &[(u64, u64, &str)]) -> Vec<(u64, u64, String)> {
    expected.iter().map(|(index, term, text)| (*index, *term, (*text).to_owned())).collect()
}

fn force(log: RecoveredLog, applied: LogIndex, own_id: MemberId) -> Result<Forced, UnreadableEntry> {
    super::force(log, applied, own_id, &[], Duration::ZERO)
}

/// A write is acknowledged once a majority has it on disk; the commit index is only written with the next entries.
#[test]
fn entries_after_the_stored_commit_index_are_kept() {
    let tail = vec![put(LogIndex(6), Term(1)), put(LogIndex(7), Term(2)), put(LogIndex(8), Term(3))];
    let forced = force(log(&[1, 2, 3], LogIndex(5), tail.clone()), LogIndex(5), MemberId(1)).expect("a good log");
    assert_eq!(forced.kept, tail);
    assert_eq!(written(&forced), texts(&[(9, 4, "Jump 3"), (10, 4, "RemoveNode 2"), (11, 4, "RemoveNode 3")]));
    assert_eq!(forced.hard_state, HardState { term: Term(4), vote: Some(MemberId(1)), commit: LogIndex(11) });
}

#[test]
fn membership_changes_count_anywhere_in_the_log() {
    let changes = vec![
        entry(LogIndex(1), Term(1), &add(MemberId(1))),
        entry(LogIndex(2), Term(1), &add(MemberId(2))),
        entry(LogIndex(3), Term(1), &add(MemberId(3))),
        entry(LogIndex(4), Term(2), &remove_change(MemberId(3))),
        entry(LogIndex(5), Term(2), &add_learner(MemberId(4))),
        entry(LogIndex(6), Term(2), &update_change(MemberId(2), &[])),
        entry(LogIndex(7), Term(2), &add(MemberId(5))),
    ];
    let mut bootstrapped = log(&[], LogIndex(0), changes);
    bootstrapped.hard_state.commit = LogIndex(4);
    let forced = force(bootstrapped, LogIndex(0), MemberId(1)).expect("a good log");
    assert_eq!(forced.kept.len(), 7);
    assert_eq!(
        written(&forced),
        texts(&[(8, 4, "Jump 0"), (9, 4, "RemoveNode 2"), (10, 4, "RemoveNode 4"), (11, 4, "RemoveNode 5")])
    );
}

#[test]
fn what_the_backend_holds_is_not_counted_twice() {
    let entries =
        vec![entry(LogIndex(6), Term(1), &remove_change(MemberId(3))), entry(LogIndex(7), Term(1), &add(MemberId(4)))];
    let forced = force(log(&[1, 2, 4], LogIndex(5), entries), LogIndex(7), MemberId(1)).expect("a good log");
    assert_eq!(written(&forced), texts(&[(8, 4, "Jump 0"), (9, 4, "RemoveNode 2"), (10, 4, "RemoveNode 4")]));
}

/// Its disk may be an older copy, but no other member has written anything in place of its uncommitted entries.
#[test]
fn the_only_member_writes_nothing_but_the_jump() {
    let forced =
        force(log(&[1], LogIndex(5), vec![put(LogIndex(6), Term(3))]), LogIndex(5), MemberId(1)).expect("a good log");
    assert_eq!((written(&forced), forced.shared), (texts(&[(7, 4, "Jump 0")]), None));
    assert_eq!(forced.hard_state, HardState { term: Term(4), vote: Some(MemberId(1)), commit: LogIndex(7) });
}

/// A power cut during the write leaves some of the changes, and perhaps not the hard state after them.
#[test]
fn an_interrupted_start_is_completed_by_the_next() {
    let first = force(log(&[1, 2, 3, 4], LogIndex(5), vec![put(LogIndex(6), Term(3))]), LogIndex(5), MemberId(1))
        .expect("a good log");
    let mut torn = first.kept.clone();
    torn.extend(first.written[..3].iter().cloned());
    let second = force(log(&[1, 2, 3, 4], LogIndex(5), torn), LogIndex(5), MemberId(1)).expect("a good log");
    assert_eq!(second.kept.len(), 4);
    assert_eq!(written(&second), texts(&[(10, 5, "Jump 1"), (11, 5, "RemoveNode 4")]));
    let mut whole = second.kept.clone();
    whole.extend(second.written);
    let third = force(log(&[1, 2, 3, 4], LogIndex(5), whole), LogIndex(5), MemberId(1)).expect("a good log");
    assert_eq!((third.kept.len(), third.written.len(), third.hard_state.commit.0), (6, 1, 12));
}

/// Raft must never be without a voter.
#[test]
fn the_member_votes_before_the_others_are_removed() {
    let unknown = force(log(&[2], LogIndex(5), Vec::new()), LogIndex(5), MemberId(7)).expect("a good log");
    assert_eq!(written(&unknown), texts(&[(6, 4, "Jump 0"), (7, 4, "AddNode 7"), (8, 4, "RemoveNode 2")]));
    let change = ConfChange::decode(unknown.written[1].data()).expect("ours");
    assert_eq!(change.context(), br#"{"id":7,"peerURLs":["http://localhost:2380"]}"#);

    let learner = force(
        log(&[2], LogIndex(5), vec![entry(LogIndex(6), Term(2), &add_learner(MemberId(7)))]),
        LogIndex(5),
        MemberId(7),
    )
    .expect("a good log");
    assert_eq!(written(&learner), texts(&[(7, 4, "Jump 0"), (8, 4, "AddNode 7"), (9, 4, "RemoveNode 2")]));
    let change = ConfChange::decode(learner.written[1].data()).expect("ours");
    assert_eq!(change.context(), br#"{"id":7,"peerURLs":null,"isPromote":true}"#);

    let promoted = vec![
        entry(LogIndex(6), Term(2), &add_learner(MemberId(7))),
        entry(LogIndex(7), Term(2), &promote_change(MemberId(7))),
    ];
    let promoted = force(log(&[2], LogIndex(5), promoted), LogIndex(5), MemberId(7)).expect("a good log");
    assert_eq!(written(&promoted), texts(&[(8, 4, "Jump 0"), (9, 4, "RemoveNode 2")]));
}

/// Otherwise the member would stop after applying its own removal. Later entries are written again, in a new term.
#[test]
fn a_removal_of_the_member_itself_is_dropped() {
    let tail = vec![
        put(LogIndex(6), Term(1)),
        entry(LogIndex(7), Term(2), &remove_change(MemberId(1))),
        put(LogIndex(8), Term(2)),
        entry(LogIndex(9), Term(3), &add(MemberId(4))),
    ];
    let forced = force(log(&[1, 2], LogIndex(5), tail.clone()), LogIndex(5), MemberId(1)).expect("a good log");
    assert_eq!(forced.kept, tail[..1]);
    let expected = [
        (7, 4, ""),
        (8, 4, "a put"),
        (9, 4, "AddNode 4"),
        (10, 4, "Jump 2"),
        (11, 4, "RemoveNode 2"),
        (12, 4, "RemoveNode 4"),
    ];
    assert_eq!(written(&forced), texts(&expected));
    assert_eq!(forced.hard_state.commit, LogIndex(12));
}

#[test]
fn an_entry_that_cannot_be_read_is_named() {
    let mut broken = entry(LogIndex(6), Term(1), &add(MemberId(1)));
    broken.data = Some(b"\xff".as_slice().into());
    let error = force(log(&[1], LogIndex(5), vec![broken]), LogIndex(5), MemberId(1)).expect_err("no change");
    assert!(error.to_string().starts_with("entry 6 of the write-ahead log: "), "{error}");
}
