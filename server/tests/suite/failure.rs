//! A member that has failed, seen from inside the process.

#![allow(clippy::unwrap_used)]

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::InternalRaftRequest;
use kvorum_embedded::Member;
use kvorum_server::member::core::Waiter;
use tokio::sync::oneshot;

/// Proposals that a failed member does not answer once returned to the connection thread, which retried them forever.
#[test]
fn a_failed_member_answers_proposals() {
    let mut member = Member::start();
    let core = std::sync::Arc::clone(member.core());
    core.fail("the disk has failed".to_owned());
    let (sender, mut receiver) = oneshot::channel();
    let (id, data) = core.encode_with_id(InternalRaftRequest::default());
    let mut batch = vec![core.proposal((id, data), Waiter::Channel(sender))];
    core.propose_all(&mut batch);
    assert!(batch.is_empty());
    assert!(matches!(receiver.try_recv(), Ok((Err(EtcdError::Stopped), _))));
    assert_eq!(member.wait(), Err("the disk has failed".to_owned()));
}

/// No stop waits for the threads that ask peers or transfer a database. They may keep the core for a moment longer.
#[test]
fn a_member_starts_again_while_a_thread_of_its_last_run_still_works() {
    let mut member = Member::start();
    let core = std::sync::Arc::clone(member.core());
    member.stop();

    let late_thread = std::thread::spawn(move || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        drop(core);
    });
    member.restart();
    late_thread.join().unwrap();
}
