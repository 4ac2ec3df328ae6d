//! The memory of the program `kvorum`, as the kernel counts it.

use kvorum_api::etcdserverpb::{self as pb, request_op::Request};
use kvorum_testkit::client::put;
use kvorum_testkit::process::Member;
use kvorum_testkit::usage::{self, Memory};
use kvorum_testkit::{run, tools, wait};

/// A start holds the key of each stored revision until it has sorted them. Without requests, nothing else would make
/// the allocator return that memory.
#[test]
fn an_idle_member_returns_the_memory_that_only_its_start_needed() {
    const KEY_BYTES: usize = 1500;
    const KEYS: usize = 128;
    const ROUNDS: usize = 400;
    run(async {
        let mut member =
            Member::start(&tools::kvorum(), &["--backend-batch-interval=50ms"]).expect("the member starts");
        let write = |key| pb::RequestOp { request: Some(Request::RequestPut(put(&format!("{key:KEY_BYTES$}"), ""))) };
        let request = pb::TxnRequest { success: (0..KEYS).map(write).collect(), ..Default::default() };
        for _ in 0..ROUNDS {
            member.client().kv().txn(request.clone()).await.expect("the keys are put");
        }
        member.stop();
        member.restart().expect("the member restarts");
        let memory = || usage::memory(member.process_id()).expect("the member runs");
        let is_returned = |memory: &Memory| memory.anonymous_bytes < memory.peak_bytes / 2;
        wait::until_value("the memory is less than half of its peak", memory, is_returned).await;
    });
}
