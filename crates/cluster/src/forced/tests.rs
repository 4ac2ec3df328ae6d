use kvorum_api::raftpb::ConfChangeType;

use super::*;
use crate::reconfiguration::update_change;

fn member(id: u64) -> Member {
    Member { id, peer_urls: vec![format!("http://10.0.0.{id}:2380")], ..Member::default() }
}

fn add(id: u64) -> ConfChange {
    add_change(&member(id))
}

fn add_learner(id: u64) -> ConfChange {
    add_change(&Member { is_learner: true, ..member(id) })
}

fn entry(index: u64, term: u64, change: &ConfChange) -> Entry {
    let data = Some(change.encode_to_vec().into());
    Entry { r#type: Some(EntryType::EntryConfChange as i32), term: Some(term), index: Some(index), data }
}

fn put(index: u64, term: u64) -> Entry {
    Entry { r#type: Some(0), term: Some(term), index: Some(index), data: Some(b"a put".as_slice().into()) }
}

/// A log after a snapshot at `index` with the given voters.
fn log(voters: &[u64], index: u64, entries: Vec<Entry>) -> RecoveredLog {
    RecoveredLog {
        hard_state: HardState { term: 3, vote: 2, commit: index },
        snapshot: (index, 1),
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
            _ => String::from_utf8_lossy(entry.data()).into_owned(),
        };
        (entry.index(), entry.term(), text)
    };
    forced.written.iter().map(read).collect()
}

fn texts(expected: &[(u64, u64, &str)]) -> Vec<(u64, u64, String)> {
    expected.iter().map(|(index, term, text)| (*index, *term, (*text).to_owned())).collect()
}

/// A write is acknowledged once a majority has it on disk; the commit index is only written with the next entries.
#[test]
fn entries_after_the_stored_commit_index_are_kept() {
    let tail = vec![put(6, 1), put(7, 2), put(8, 3)];
    let forced = force(log(&[1, 2, 3], 5, tail.clone()), 5, 1).expect("a good log");
    assert_eq!(forced.kept, tail);
    assert_eq!(written(&forced), texts(&[(9, 4, "RemoveNode 2"), (10, 4, "RemoveNode 3")]));
    assert_eq!(forced.hard_state, HardState { term: 4, vote: 1, commit: 10 });
}

#[test]
fn membership_changes_count_anywhere_in_the_log() {
    let changes = vec![
        entry(1, 1, &add(1)),
        entry(2, 1, &add(2)),
        entry(3, 1, &add(3)),
        entry(4, 2, &remove_change(3)),
        entry(5, 2, &add_learner(4)),
        entry(6, 2, &update_change(2, &[])),
        entry(7, 2, &add(5)),
    ];
    let mut bootstrapped = log(&[], 0, changes);
    bootstrapped.hard_state.commit = 4;
    let forced = force(bootstrapped, 0, 1).expect("a good log");
    assert_eq!(forced.kept.len(), 7);
    assert_eq!(written(&forced), texts(&[(8, 4, "RemoveNode 2"), (9, 4, "RemoveNode 4"), (10, 4, "RemoveNode 5")]));
}

#[test]
fn what_the_backend_holds_is_not_counted_twice() {
    let entries = vec![entry(6, 1, &remove_change(3)), entry(7, 1, &add(4))];
    let forced = force(log(&[1, 2, 4], 5, entries), 7, 1).expect("a good log");
    assert_eq!(written(&forced), texts(&[(8, 4, "RemoveNode 2"), (9, 4, "RemoveNode 4")]));
}

#[test]
fn the_only_member_writes_nothing_but_its_commit_index() {
    let forced = force(log(&[1], 5, vec![put(6, 3)]), 5, 1).expect("a good log");
    assert_eq!((forced.written.len(), forced.hard_state), (0, HardState { term: 3, vote: 2, commit: 6 }));
    let empty = force(log(&[1], 5, Vec::new()), 5, 1).expect("a good log");
    assert_eq!((empty.written.len(), empty.hard_state.commit), (0, 5));
}

/// A power cut during the write leaves some of the changes, and perhaps not the hard state after them.
#[test]
fn an_interrupted_start_is_completed_by_the_next() {
    let first = force(log(&[1, 2, 3, 4], 5, vec![put(6, 3)]), 5, 1).expect("a good log");
    let mut torn = first.kept.clone();
    torn.extend(first.written[..2].iter().cloned());
    let second = force(log(&[1, 2, 3, 4], 5, torn), 5, 1).expect("a good log");
    assert_eq!(second.kept.len(), 3);
    assert_eq!(written(&second), texts(&[(9, 5, "RemoveNode 4")]));
    let mut whole = second.kept.clone();
    whole.extend(second.written);
    let third = force(log(&[1, 2, 3, 4], 5, whole), 5, 1).expect("a good log");
    assert_eq!((third.kept.len(), third.written.len(), third.hard_state.commit), (4, 0, 9));
}

/// Raft must never be without a voter.
#[test]
fn the_member_votes_before_the_others_are_removed() {
    let unknown = force(log(&[2], 5, Vec::new()), 5, 7).expect("a good log");
    assert_eq!(written(&unknown), texts(&[(6, 4, "AddNode 7"), (7, 4, "RemoveNode 2")]));
    let change = ConfChange::decode(unknown.written[0].data()).expect("ours");
    assert_eq!(change.context(), br#"{"id":7,"peerURLs":["http://localhost:2380"]}"#);

    let learner = force(log(&[2], 5, vec![entry(6, 2, &add_learner(7))]), 5, 7).expect("a good log");
    assert_eq!(written(&learner), texts(&[(7, 4, "AddNode 7"), (8, 4, "RemoveNode 2")]));
    let change = ConfChange::decode(learner.written[0].data()).expect("ours");
    assert_eq!(change.context(), br#"{"id":7,"peerURLs":null,"isPromote":true}"#);

    let promoted = vec![entry(6, 2, &add_learner(7)), entry(7, 2, &promote_change(7))];
    let promoted = force(log(&[2], 5, promoted), 5, 7).expect("a good log");
    assert_eq!(written(&promoted), texts(&[(8, 4, "RemoveNode 2")]));
}

/// Otherwise the member would stop after applying its own removal. Later entries are written again, in a new term.
#[test]
fn a_removal_of_the_member_itself_is_dropped() {
    let tail = vec![put(6, 1), entry(7, 2, &remove_change(1)), put(8, 2), entry(9, 3, &add(4))];
    let forced = force(log(&[1, 2], 5, tail.clone()), 5, 1).expect("a good log");
    assert_eq!(forced.kept, tail[..1]);
    let expected = [(7, 4, ""), (8, 4, "a put"), (9, 4, "AddNode 4"), (10, 4, "RemoveNode 2"), (11, 4, "RemoveNode 4")];
    assert_eq!(written(&forced), texts(&expected));
    assert_eq!(forced.hard_state.commit, 11);
}

#[test]
fn an_entry_that_cannot_be_read_is_named() {
    let mut broken = entry(6, 1, &add(1));
    broken.data = Some(b"\xff".as_slice().into());
    let error = force(log(&[1], 5, vec![broken]), 5, 1).expect_err("no change");
    assert!(error.to_string().starts_with("entry 6 of the write-ahead log: "), "{error}");
}
