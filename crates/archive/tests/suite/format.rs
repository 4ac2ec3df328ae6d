//! An archive in a folder, and the one of format 1 that every later release must restore.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::LeaseId;
use kvorum_api::etcdserverpb::{AuthUserAddRequest, InternalRaftRequest, LeaseGrantRequest};
use kvorum_archive::{Archive, At, Config, Creation, Folder, ListRequest, Objects, probe};
use kvorum_store::Bucket;
use kvorum_store::keyspace::key_value::KeyValueParts;

use crate::cluster::{Cluster, VisibleState, config, ready, restore, time, verify};

/// Has merged segments, two copies, an entry that spans segments, and a catch-up.
fn write_example(folder: &Path) {
    let config = Config { copy_interval: Duration::from_secs(7), object_bytes: 200, ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(1) }.start(1);
    (0..8).for_each(|key| cluster.put(&format!("deleted/{key:020}"), "value"));
    cluster.put("key", "first");
    cluster.run(2_000);
    cluster.delete_prefix("deleted/");
    cluster.run(2_000);
    let lease_grant = Some(LeaseGrantRequest { id: 5, ttl: 60 });
    cluster.propose(InternalRaftRequest { lease_grant, ..Default::default() });
    let user = AuthUserAddRequest { name: "user0".into(), hashed_password: "aGFzaA==".into(), ..Default::default() };
    cluster.propose(InternalRaftRequest { auth_user_add: Some(user), ..Default::default() });
    cluster.put("key", "second");
    cluster.put("key", "third");
    cluster.nodes[0].connection.is_down.store(true, std::sync::atomic::Ordering::Relaxed);
    cluster.run(200);
    cluster.restart(0);
    cluster.elect(0);
    cluster.run(2_000);
    cluster.compact(12);
    cluster.check_latest(1);
    for (name, content) in cluster.objects.contents() {
        assert_eq!(ready(Folder::new(folder).create(&name, content)), Ok(Creation::Created));
    }
}

fn check_example(folder: &Path) {
    let archive = Archive::new(Arc::new(Folder::new(folder)), None);
    let restored = |at| restore(&archive, &ready(archive.choose(at, None)).expect("a point").point).expect("restored");
    for (at, revision, value, leases) in [
        (At::Time(time(3_000)), 10, "first", &[][..]),
        (At::Revision(12), 12, "second", &[]),
        (At::Latest, 13, "third", &[LeaseId(5)]),
    ] {
        let backend = restored(at);
        let (_, last) = backend.records(Bucket::Key).pop().expect("a revision");
        assert_eq!(KeyValueParts::parse(&last).map(|parts| parts.value), Some(value.as_bytes()));
        let state = VisibleState::stored_in(backend);
        assert_eq!(
            (state.revision, &state.leases[..], state.users.contains("user0")),
            (revision, leases, !leases.is_empty())
        );
    }
    let verified = verify(&archive, 1);
    assert_eq!((verified.problems, verified.compared.map(|point| point.revision)), (Vec::new(), Some(13)));
}

#[test]
fn the_archive_of_format_1_is_restored() {
    check_example(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/format-1"));
}

/// With `KVORUM_ARCHIVE_EXAMPLE=FOLDER`, the archive stays, as the example of a new format.
#[test]
fn an_archive_in_a_folder_is_restored() {
    let temporary = tempfile::tempdir().expect("a folder");
    let folder = std::env::var_os("KVORUM_ARCHIVE_EXAMPLE").map_or(temporary.path().join("a/b"), PathBuf::from);
    write_example(&folder);
    check_example(&folder);
}

const SEGMENT: &str = "000001/segments/000000000007";

#[test]
fn a_folder_creates_once_and_lists_only_objects() {
    let temporary = tempfile::tempdir().expect("a folder");
    let root = temporary.path().join("archive");
    let folder = Folder::new(&root);
    let names = |below| {
        let page = ready(folder.list(ListRequest { folder: below, after: "", token: None, count_max: 9 }));
        page.expect("listed").objects.into_iter().map(|one| one.name).collect::<Vec<_>>()
    };
    assert_eq!((names(""), ready(folder.read(SEGMENT))), (Vec::new(), Ok(None)));
    assert_eq!(ready(folder.create(SEGMENT, "first".into())), Ok(Creation::Created));
    assert_eq!(ready(Folder::new(&root).create(SEGMENT, "second".into())), Ok(Creation::Exists));
    assert_eq!(ready(folder.read(SEGMENT)), Ok(Some("first".into())));
    assert_eq!(ready(probe(&folder)), Ok(()));
    std::fs::write(root.join(".incoming/left"), "by a crash").expect("written");
    assert_eq!(names(""), [SEGMENT]);
    assert_eq!(names("000001"), [SEGMENT]);
    assert_eq!((ready(folder.remove(SEGMENT)), ready(folder.remove(SEGMENT))), (Ok(()), Ok(())));
    assert!(root.exists() && !root.join("000001").exists());
    let error = ready(folder.create("probe/below", "x".into())).expect_err("a file is no folder");
    assert!(error.text.contains("probe/below"), "{error}");
}

/// A link to itself cannot be read, not even by root.
#[test]
fn what_others_keep_in_the_folder_is_not_touched() {
    let temporary = tempfile::tempdir().expect("a folder");
    let root = temporary.path();
    write_example(root);
    for name in ["#recycle", "zzz", "000001/@eaDir", "000001/segments/000000000009.bak", "000001/copies/old"] {
        std::os::unix::fs::symlink(root.join(name), root.join(name)).expect("a link");
    }
    std::fs::write(root.join("202601"), "notes").expect("written");
    std::fs::create_dir_all(root.join("202602/notes")).expect("a folder");
    check_example(root);
}

#[test]
fn a_folder_that_its_group_may_write_is_shared_with_that_group() {
    for (mode, folder_mode, file_mode) in
        [(0o2770, 0o770, 0o640), (0o775, 0o770, 0o640), (0o755, 0o700, 0o600), (0o1777, 0o700, 0o600)]
    {
        let temporary = tempfile::tempdir().expect("a folder");
        std::fs::set_permissions(temporary.path(), Permissions::from_mode(mode)).expect("changed");
        let root = temporary.path().join("archive");
        assert_eq!(ready(Folder::new(&root).create(SEGMENT, "x".into())), Ok(Creation::Created));
        let mode_of = |name| root.join(name).metadata().expect("it exists").permissions().mode() & 0o777;
        assert_eq!(["", ".incoming", "000001", "000001/segments"].map(mode_of), [folder_mode; 4]);
        assert_eq!(mode_of(SEGMENT), file_mode);
    }
}
