//! When the backend commits, and what does not wait for it.

use std::time::{Duration, Instant};

use kvorum_config::limits::DEFAULT_BACKEND_BATCH_INTERVAL;

use super::*;

#[test]
fn small_writes_share_a_commit_that_nobody_has_to_ask_for() {
    run(async {
        let member = start();
        let client = member.client();
        let backend = &member.core().backend;
        backend.wait_for_commit(|| false).await.expect("the member runs");
        let began = Instant::now();
        let before = backend.in_use_bytes();
        client.put("first", [0; 1_000]).await;
        client.put("second", [0; 1_000]).await;
        until_value("the backend has the value", || backend.in_use_bytes(), |bytes| *bytes >= before + 2_000).await;
        assert!(began.elapsed() >= DEFAULT_BACKEND_BATCH_INTERVAL);
    });
}

#[test]
fn audit_lines_do_not_wait_for_a_commit() {
    run(async {
        let folder = kvorum_testkit::Folder::new();
        let file = folder.file("audit.log");
        let member = Member::start_with_flags(&["--backend-batch-interval=1h", &format!("--audit-log={file}")]);
        member.client().put("audited", "").await;
        until_value(
            "the put is audited",
            || std::fs::read_to_string(&file).unwrap_or_default(),
            |lines| lines.contains("audited"),
        )
        .await;
    });
}

#[test]
fn a_long_compaction_asks_for_the_commits_that_it_needs() {
    run(async {
        let member = Member::start_with_flags(&["--backend-batch-interval=1h", "--backend-batch-limit=10000000"]);
        let client = member.client();
        let put = |key: u8| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
                key: vec![key].into(),
                ..Default::default()
            })),
        };
        for _ in 0..250 {
            let txn = pb::TxnRequest { success: (0..100).map(put).collect(), ..Default::default() };
            client.kv().txn(txn).await.expect("100 puts");
        }
        member.core().backend.wait_for_commit(|| false).await.expect("the member runs");
        let compacted = tokio::time::timeout(Duration::from_secs(60), client.compact(251, true)).await;
        compacted.expect("the compaction ends").expect("the revision exists");
    });
}
