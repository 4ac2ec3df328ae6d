//! What a member's core does while one of its locks is held.

use std::time::Duration;

use kvorum_api::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};
use kvorum_api::raftpb::ConfChange;
use kvorum_api::{EtcdError, LeaseId, RenewalOutcome, WhileUndecided};
use kvorum_cluster::reconfiguration;
use kvorum_testkit::client::put_all;
use tokio::sync::oneshot;

use kvorum_server::embed;
use kvorum_server::member::core::{Core, LongestHolds, Waiter};
use kvorum_server::member::forwarding::{self, membership_changes};
use kvorum_server::start::start;

/// The longest time that a thread may compute while others wait for raft's lock.
const RAFT_HELD_MAX: Duration = Duration::from_millis(5);

const KEYS: u32 = 40_000;

fn put(key: u32) -> PutRequest {
    PutRequest { key: key.to_be_bytes().to_vec().into(), ..PutRequest::default() }
}

/// Heartbeats and votes wait for raft's lock, so no work under it may depend on the size of a request.
#[test]
fn raft_is_held_for_a_moment_while_entries_of_any_size_are_applied() {
    let folder = tempfile::tempdir().expect("a folder");
    let member = start(&embed::config(&folder.path().join("data"))).expect("a member starts");
    let core = member.core();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let propose = |request| runtime.block_on(core.propose(request)).expect("the request is applied");

    propose(InternalRaftRequest { txn: Some(put_all((0..KEYS).map(put))), ..Default::default() });
    // One turn of a connection thread can gather many proposals.
    let requests =
        (0..1_000).map(|key| core.encode_with_id(InternalRaftRequest { put: Some(put(key)), ..Default::default() }));
    core.propose_all(&mut requests.map(|request| core.proposal(request, Waiter::Nobody)).collect());
    let everything = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), ..DeleteRangeRequest::default() };
    propose(InternalRaftRequest { delete_range: Some(everything), ..Default::default() });

    assert_eq!(core.reader.revision(), 1_003, "each request has a revision");
    let LongestHolds { raft, machine } = core.locks.longest_holds();
    assert!(machine > RAFT_HELD_MAX, "the requests are large enough to be noticed: {machine:?}");
    assert!(raft < RAFT_HELD_MAX, "a thread held raft's lock for {raft:?} of processor time");
}

/// A connection thread accepts proposals, and passes them on later in the same turn. A stop may begin in between.
#[test]
fn after_proposals_are_refused_raft_takes_none_that_was_gathered_before() {
    let folder = tempfile::tempdir().expect("a folder");
    let member = start(&embed::config(&folder.path().join("data"))).expect("a member starts");
    let core = member.core();
    let revision = core.reader.revision();
    let (sender, answer) = oneshot::channel();
    let (id, data) = core.encode_with_id(InternalRaftRequest { put: Some(put(1)), ..Default::default() });
    core.raft().refuse_proposals();
    core.propose_all(&mut vec![core.proposal((id, data), Waiter::Channel(sender))]);
    assert_eq!(answer.blocking_recv().expect("an answer").0.err(), Some(EtcdError::NoLeader));
    assert_eq!(core.reader.revision(), revision);
}

/// With the feature gate FastLeaseKeepAlive, which is on by default, renewals continue while entries wait to be
/// applied.
#[test]
fn renewals_wait_for_applied_entries_if_the_operator_wants_that() {
    for is_fast in [true, false] {
        let folder = tempfile::tempdir().expect("a folder");
        let mut config = embed::config(&folder.path().join("data"));
        config.feature_gates.fast_lease_keep_alive = is_fast;
        let member = start(&config).expect("a member starts");
        let core = member.core();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let grant = Some(LeaseGrantRequest { id: 7, ttl: 100 });
        let grant = InternalRaftRequest { lease_grant: grant, ..InternalRaftRequest::default() };
        runtime.block_on(core.propose(grant)).expect("the request is applied");

        let resume_applying = core.pause_applying();
        let applied = core.reader.applied_index();
        let (id, data) = core.encode_with_id(InternalRaftRequest { put: Some(put(1)), ..Default::default() });
        core.propose_all(&mut vec![core.proposal((id, data), Waiter::Nobody)]);
        while core.raft().consensus().commit_index() == applied {
            std::thread::yield_now();
        }
        let (renewed, result) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                renewed.send(runtime.block_on(forwarding::renew_as_leader(
                    core,
                    &[LeaseId(7)],
                    WhileUndecided::Continues,
                )))
            });
            if is_fast {
                assert_eq!(result.recv(), Ok(Ok(vec![RenewalOutcome::Renewed { ttl_seconds: 100 }])));
                resume_applying();
            } else {
                assert!(result.recv_timeout(Duration::from_millis(50)).is_err(), "the put is not applied yet");
                resume_applying();
                assert_eq!(result.recv(), Ok(Ok(vec![RenewalOutcome::Renewed { ttl_seconds: 100 }])));
            }
        });
    }
}

/// Members of etcd take any answer as final.
#[test]
fn a_member_that_does_not_ask_again_waits_until_its_leases_are_decided() {
    let folder = tempfile::tempdir().expect("a folder");
    let member = start(&embed::config(&folder.path().join("data"))).expect("a member starts");
    let core = member.core();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    for id in [7, 8] {
        let grant = InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id, ttl: 100 }), ..Default::default() };
        runtime.block_on(core.propose(grant)).expect("the request is applied");
    }
    let resume_applying = core.pause_applying();
    let revoke = InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id: 7 }), ..Default::default() };
    let applied = core.reader.applied_index();
    let grant = InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id: 7, ttl: 50 }), ..Default::default() };
    let proposals = [revoke, grant].map(|request| core.proposal(core.encode_with_id(request), Waiter::Nobody));
    core.propose_all(&mut proposals.into());
    // A renewal waits only once the end of the first lease is committed.
    while core.raft().consensus().commit_index() == applied {
        std::thread::yield_now();
    }
    assert_eq!(
        runtime.block_on(forwarding::renew_as_leader(core, &[LeaseId(7), LeaseId(8)], WhileUndecided::Continues)),
        Ok(vec![RenewalOutcome::Undecided, RenewalOutcome::Renewed { ttl_seconds: 100 }])
    );
    let apply = async { resume_applying() };
    // `join` polls the renewals first.
    let renewed = runtime
        .block_on(futures_util::future::join(
            forwarding::renew_as_leader(core, &[LeaseId(7), LeaseId(8)], WhileUndecided::Blocks),
            apply,
        ))
        .0;
    assert_eq!(renewed, Ok([50, 100].map(|ttl_seconds| RenewalOutcome::Renewed { ttl_seconds }).to_vec()));
}

/// A follower may apply a change of the members, and answer its client, before the leader has applied it. The client's
/// next request depends on that change.
#[test]
fn a_leader_applies_what_it_has_committed_before_it_refuses_a_promotion_or_a_transfer() {
    let folder = tempfile::tempdir().expect("a folder");
    let member = start(&embed::config(&folder.path().join("data"))).expect("a member starts");
    let core = member.core();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let peer_urls = [format!("http://{}", silent.local_addr().expect("an address"))];
    let learner = reconfiguration::new_member(&peer_urls, true, 0).expect("a valid URL");

    // The new member never answers, so both requests fail: but not because it is unknown, or still a learner.
    let promotion = membership_changes::promote_here(core, learner.id);
    let promoted = before_it_is_applied(core, reconfiguration::add_change(&learner, 1), promotion);
    assert_eq!(promoted.err(), Some(EtcdError::LearnerNotReady));
    let transfer = membership_changes::move_leader(core, learner.id);
    let moved = before_it_is_applied(core, reconfiguration::promote_change(learner.id), transfer);
    assert_eq!(moved, Err(EtcdError::TimeoutLeaderTransfer));
}

/// Begins `request` while `change` is committed but not applied, and returns its result.
fn before_it_is_applied<T>(core: &Core, change: ConfChange, request: impl Future<Output = T>) -> T {
    let resume_applying = core.pause_applying();
    // Past the check whether the learner is ready.
    let change = prost::Message::encode_to_vec(&change).into();
    core.with_raft(|raft, _, _| assert!(raft.consensus_mut().propose_conf_change(change)));
    let index = core.raft().consensus().last_index();
    while core.raft().consensus().commit_index() < index {
        std::thread::yield_now();
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let apply = async { resume_applying() };
    // `join` polls the request first.
    runtime.expect("a runtime").block_on(futures_util::future::join(request, apply)).0
}
