//! When the backend commits, and what does not wait for it.

use std::time::Instant;

use kvorum_config::limits::DEFAULT_BACKEND_BATCH_INTERVAL;

use super::*;

#[test]
fn small_writes_share_a_commit_that_nobody_has_to_ask_for() {
    run(async {
        let member = start();
        let (client, backend) = (member.client(), &member.core().backend);
        backend.wait_for_commit(|| false).await.expect("the member runs");
        let (began, before) = (Instant::now(), backend.in_use_bytes());
        client.put("first", [0; 1_000]).await;
        client.put("second", [0; 1_000]).await;
        eventually(|| backend.in_use_bytes() >= before + 2_000).await;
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
        eventually(|| std::fs::read_to_string(&file).is_ok_and(|lines| lines.contains("audited"))).await;
    });
}
