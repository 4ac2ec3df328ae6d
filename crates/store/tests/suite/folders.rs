//! The keys as a tree.

use crate::support::{Commits, Harness, config};
use kvorum_api::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest};
use kvorum_api::ranges::prefix_end;
use kvorum_store::{Folder, FolderItem, FolderQuery};

fn store(keys: impl IntoIterator<Item = String>) -> Harness {
    let mut store = Harness::new(config(u64::MAX), Commits::Eager);
    for key in keys {
        let put = PutRequest { key: key.into_bytes().into(), ..PutRequest::default() };
        store.apply(InternalRaftRequest { put: Some(put), ..Default::default() }).expect("applied");
    }
    store
}

fn delete(store: &mut Harness, prefix: &'static str) {
    let range_end = prefix_end(prefix.as_bytes()).into();
    let delete = DeleteRangeRequest { key: prefix.into(), range_end, ..DeleteRangeRequest::default() };
    store.apply(InternalRaftRequest { delete_range: Some(delete), ..Default::default() }).expect("applied");
}

fn list(store: &Harness, prefix: &str, start: &[u8], limit: usize) -> Folder {
    store.reader.list_folder(FolderQuery { prefix: prefix.as_bytes(), separator: b"/", start, limit })
}

fn names(folder: &Folder) -> Vec<&str> {
    let keys = folder.entries.iter().map(|item| match item {
        FolderItem::Key(key) | FolderItem::Folder(key) => key,
    });
    keys.map(|key| std::str::from_utf8(key).expect("text")).collect()
}

#[test]
fn a_folder_lists_what_is_directly_below_it() {
    let keys = ["/a", "a", "a/", "a/b", "a/b/c", "a/c/d", "a/c/e", "a0", "b/x"];
    let mut store = store(keys.map(str::to_owned));
    assert_eq!(names(&list(&store, "", b"", 100)), ["/", "a", "a/", "a0", "b/"]);
    assert_eq!(names(&list(&store, "a/", b"", 100)), ["a/", "a/b", "a/b/", "a/c/"]);
    assert_eq!(names(&list(&store, "a/c", b"", 100)), ["a/c/"]);
    assert_eq!(names(&list(&store, "nothing", b"", 100)), [""; 0]);
    delete(&mut store, "a/c/");
    delete(&mut store, "b/");
    assert_eq!(names(&list(&store, "a/", b"", 100)), ["a/", "a/b", "a/b/"]);
    assert_eq!(names(&list(&store, "", b"", 100)), ["/", "a", "a/", "a0"]);
}

#[test]
fn a_list_continues_after_its_limit_and_after_many_deleted_keys() {
    let mut store = store((0..3000).map(|number| format!("dead/{number}")).chain(["x/1".to_owned(), "y".to_owned()]));
    let first = list(&store, "", b"", 1);
    assert_eq!((names(&first), first.next.as_deref()), (vec!["dead/"], Some(&b"x/1"[..])));
    delete(&mut store, "dead/");
    let mut next = Vec::new();
    let mut found = Vec::new();
    let mut calls = 0;
    loop {
        let part = list(&store, "", &next, 100);
        found.extend(names(&part).into_iter().map(str::to_owned));
        calls += 1;
        let Some(key) = part.next else { break };
        assert!(key > next, "progress");
        next = key;
    }
    assert_eq!((found, calls), (vec!["x/".to_owned(), "y".to_owned()], 4));
}

/// Behind this folder there can be no key.
#[test]
fn the_last_possible_folder() {
    let store = store(["\u{10ffff}/a".to_owned()]);
    let query = FolderQuery { prefix: b"", separator: &[0xf4], start: b"", limit: 5 };
    assert_eq!(store.reader.list_folder(query).entries, [FolderItem::Folder(vec![0xf4])]);
}
