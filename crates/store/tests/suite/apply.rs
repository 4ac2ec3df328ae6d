//! Entries that cannot be applied stop the member, and the error says where.

use crate::support::{Commits, Harness, config};
use kvorum_api::etcdserverpb::*;
use kvorum_api::membershippb::{ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use kvorum_api::{EtcdError, LogIndex, MemberId, Term};
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{
    AUTH_NAME_BYTES_MAX, Backend, Bucket, Effects, OpenError, Operation, Position, ReplyTo, Writer, open,
};
use std::sync::Arc;

fn writer() -> Writer {
    open(config(0), Arc::new(MemoryBackend::new())).expect("an empty backend").0
}

fn failure(request: InternalRaftRequest) -> (u64, &'static str) {
    let position = Position { index: LogIndex(5), term: Term(1) };
    let failure = writer()
        .apply(position, &request, ReplyTo::Requester, &mut Effects::default())
        .expect_err("it cannot be applied");
    (failure.index.0, failure.field)
}

#[test]
fn an_entry_that_cannot_be_applied_names_index_and_field() {
    assert_eq!(failure(InternalRaftRequest::default()), (5, "(none)"));
    let version = Some(ClusterVersionSetRequest { ver: "3.x".to_owned() });
    let version = InternalRaftRequest { cluster_version_set: version, ..Default::default() };
    assert_eq!(failure(version), (5, "cluster_version_set"));
    let attributes = Some(ClusterMemberAttrSetRequest { member_id: 9, member_attributes: None });
    let attributes = InternalRaftRequest { cluster_member_attr_set: attributes, ..Default::default() };
    assert_eq!(failure(attributes), (5, "cluster_member_attr_set"));
}

/// Such an entry would otherwise stop every member, and again at each start.
#[test]
fn a_logged_put_without_a_key_is_refused() {
    let put = PutRequest { value: "v".into(), ..Default::default() };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put.clone())) }];
    let txn = Some(TxnRequest { success, ..Default::default() });
    let mut store = Harness::new(config(1 << 20), Commits::Eager);
    for request in [
        InternalRaftRequest { put: Some(put), ..Default::default() },
        InternalRaftRequest { txn, ..Default::default() },
    ] {
        assert_eq!(store.apply(request).err(), Some(EtcdError::EmptyKey));
    }
}

/// Members of etcd stop at such names, so their state cannot differ from ours. etcd accepts any shorter name.
#[test]
fn names_too_long_for_etcds_database_are_refused() {
    for (length, expected) in [(1_025, Ok(())), (AUTH_NAME_BYTES_MAX, Ok(())), (AUTH_NAME_BYTES_MAX + 1, Err(()))] {
        let mut store = Harness::new(config(0), Commits::Eager);
        let name = "n".repeat(length);
        let options = Some(kvorum_api::authpb::UserAddOptions { no_password: true });
        let user = AuthUserAddRequest { name: name.clone(), options, ..Default::default() };
        let user = InternalRaftRequest { auth_user_add: Some(user), ..Default::default() };
        let role = Some(AuthRoleAddRequest { name });
        let role = InternalRaftRequest { auth_role_add: role, ..Default::default() };
        for request in [user, role] {
            let added = store.apply(request);
            assert_eq!(added.map(drop).map_err(|error| assert_eq!(error, EtcdError::RequestTooLarge)), expected);
        }
    }
}

#[test]
fn the_test_request_of_etcds_own_tests_does_nothing() {
    let test = Some(DowngradeVersionTestRequest { ver: "1".to_owned() });
    let request = InternalRaftRequest { downgrade_version_test: test, ..Default::default() };
    let mut writer = writer();
    let applied = writer.apply(
        Position { index: LogIndex(1), term: Term(1) },
        &request,
        ReplyTo::Requester,
        &mut Effects::default(),
    );
    assert!(applied.expect("applied").is_ok());
    assert_eq!(writer.reader().applied_index(), LogIndex(1));
}

#[test]
#[should_panic(expected = "entry 3 was applied after entry 3")]
fn an_entry_is_applied_once() {
    let mut writer = writer();
    writer.apply_empty(Position { index: LogIndex(3), term: Term(1) });
    writer.apply_empty(Position { index: LogIndex(3), term: Term(1) });
}

#[test]
fn a_commit_contains_the_position_of_its_last_entry() {
    let backend = Arc::new(MemoryBackend::new());
    let (mut writer, _, restored) = open(config(0), backend.clone()).expect("an empty backend");
    assert_eq!((restored.consistent_index, restored.conf_state), (LogIndex(0), None));
    // As in etcd, a new store starts with an auth revision.
    let batch = writer.take_commit().expect("the auth revision");
    assert_eq!(batch.operations.len(), 1);
    backend.commit(&batch).expect("memory");
    assert!(writer.take_commit().is_none());
    writer.apply_empty(Position { index: LogIndex(7), term: Term(2) });
    let batch = writer.take_commit().expect("the position moved");
    assert_eq!(batch.operations.len(), 2);
    backend.commit(&batch).expect("memory");
    let change = kvorum_store::MemberChange::Add {
        id: MemberId(1),
        name: "m".to_owned(),
        peer_urls: vec!["http://a".to_owned()],
        learner: false,
        learners_max: None,
    };
    let position = Position { index: LogIndex(8), term: Term(2) };
    writer.apply_member_change(position, change, b"{}".to_vec()).expect("a new member");
    backend.commit(&writer.take_commit().expect("a member")).expect("memory");
    let (mut writer, reader, restored) = open(config(0), backend).expect("own records");
    assert_eq!((restored.consistent_index, restored.consistent_term), (LogIndex(8), Term(2)));
    assert_eq!(restored.conf_state.as_deref(), Some(&b"{}"[..]));
    assert_eq!(reader.members().members[&MemberId(1)].name, "m");
    assert_eq!(reader.applied_index(), LogIndex(8));
    assert!(writer.take_commit().is_none());
}

#[test]
fn damaged_records_are_named() {
    let cases: [(Bucket, &[u8], &[u8]); 5] = [
        (Bucket::Key, b"short", b""),
        (Bucket::Key, b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0", b"\x0a\x05x"),
        (Bucket::Meta, b"consistent_index", b"1"),
        (Bucket::Members, b"10", b"{"),
        (Bucket::Lease, b"\0\0\0\0\0\0\0\x01", b"\xff"),
    ];
    for (bucket, key, value) in cases {
        let backend = MemoryBackend::new();
        backend.put(bucket, key, value);
        match open(config(0), Arc::new(backend)).err() {
            Some(OpenError::Malformed { bucket: named, .. }) => assert_eq!(named, bucket.name()),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn records_of_later_versions_do_not_prevent_a_start() {
    let backend = MemoryBackend::new();
    backend.put(Bucket::Meta, b"new", b"x");
    backend.put(Bucket::Cluster, b"new", b"x");
    assert!(open(config(0), Arc::new(backend)).is_ok());
}

#[test]
fn a_key_of_a_lost_lease_is_attached_to_nothing() {
    let mut store = Harness::new(config(u64::MAX), Commits::Eager);
    let grant = Some(LeaseGrantRequest { id: 3, ttl: 9 });
    store.apply(InternalRaftRequest { lease_grant: grant, ..Default::default() }).expect("granted");
    let put = Some(PutRequest { key: b"a".to_vec().into(), lease: 3, ..PutRequest::default() });
    store.apply(InternalRaftRequest { put, ..Default::default() }).expect("put");
    let key = 3i64.to_be_bytes().into();
    let operations = vec![kvorum_store::Operation::Delete { bucket: Bucket::Lease, key }];
    store.backend.commit(&kvorum_store::CommitBatch { sequence: 99, operations }).expect("memory");
    store.restart();
    assert!(store.reader.lease_ids().is_empty());
    // etcd panics here: the lease is written again but there is nothing to attach to.
    let put = Some(PutRequest { key: b"a".to_vec().into(), ignore_lease: true, ..PutRequest::default() });
    store.apply(InternalRaftRequest { put, ..Default::default() }).expect("put");
    assert_eq!(store.reader.revision(), 3);
}

#[test]
fn plain_text_passwords_of_old_entries_are_hashed_the_same_on_all_members() {
    let add = AuthUserAddRequest { name: "old".to_owned(), password: "secret".to_owned(), ..Default::default() };
    let entry = InternalRaftRequest { auth_user_add: Some(add), ..Default::default() };
    let mut writer = writer();
    let applied = writer.apply(
        Position { index: LogIndex(3), term: Term(1) },
        &entry,
        ReplyTo::Requester,
        &mut Effects::default(),
    );
    assert!(applied.expect("applied").is_ok());
    let batch = writer.take_commit().expect("a user");
    let user = batch.operations.iter().find_map(|operation| match operation {
        Operation::Put { bucket: Bucket::AuthUsers, value, .. } => Some(value),
        _ => None,
    });
    let user = kvorum_store::keyspace::auth::parse_user(user.expect("it is stored")).expect("a user");
    assert_eq!(&user.password[..], b"$2a$10$..........K..........OvyOWKlAGRDrD74Pa44mIm1L0brqKfk2");
}

#[test]
fn only_a_key_that_ends_with_its_own_lease_is_that_of_a_lock() {
    let mut store = Harness::new(config(u64::MAX), Commits::Eager);
    let grant = Some(LeaseGrantRequest { id: 0xab, ttl: 60 });
    store.apply(InternalRaftRequest { lease_grant: grant, ..Default::default() }).expect("granted");
    for (key, lease) in [("/lock/ab", 0xab), ("/other/cd", 0xab), ("/unleased/ab", 0), ("/lock/ab", 0xab)] {
        let put = Some(PutRequest { key: key.into(), lease, ..PutRequest::default() });
        store.apply(InternalRaftRequest { put, ..Default::default() }).expect("applied");
    }

    let expected = kvorum_store::LockKey { name: "/lock".into(), lease: kvorum_api::LeaseId(0xab), create_revision: 2 };
    assert_eq!(store.reader.lock_keys(), [expected]);
}

#[test]
fn the_search_for_the_keys_of_locks_is_bounded() {
    let found = |leases: i64, keys_per_lease: fn(i64) -> usize, name_bytes: usize| {
        let mut store = Harness::new(config(u64::MAX), Commits::Eager);
        for id in 1..=leases {
            let grant = Some(LeaseGrantRequest { id, ttl: 60 });
            store.apply(InternalRaftRequest { lease_grant: grant, ..Default::default() }).expect("granted");
            for number in 0..keys_per_lease(id) {
                let key = format!("{number:name_bytes$}/{id:x}").into();
                let put = Some(PutRequest { key, lease: id, ..PutRequest::default() });
                store.apply(InternalRaftRequest { put, ..Default::default() }).expect("applied");
            }
        }
        store.reader.lock_keys().len()
    };
    assert_eq!([found(1, |_| 17, 2), found(1, |_| 1, 510), found(1, |_| 1, 511)], [16, 1, 0]);
    assert_eq!([found(700, |_| 16, 2), found(20_001, |id| usize::from(id >= 20_000), 2)], [10_000, 1]);
}
