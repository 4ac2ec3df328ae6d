//! Proposals that wait for the log, and the limit on them.

use kvorum_server::config::ProposalLimits;

use super::*;

/// The bytes of waiting proposals are limited: beyond the limit, proposals are refused but reads still work. Once the
/// log is free again, all accepted proposals are answered and new ones are accepted.
#[test]
#[allow(clippy::await_holding_lock)] // No other task on this test's runtime takes the lock.
fn waiting_proposals_are_bounded_in_bytes() {
    run(async {
        let mut member = start_with(|config| {
            config.requests.proposal_limits = ProposalLimits { bytes: 10_000, ..Default::default() }
        });
        let client = member.client();
        client.put("before", "1").await;
        let value = "v".repeat(3_000);
        // The holder of the log lock commits, and this test commits nothing.
        let log = member.core().locks.log.lock();
        let mut waiting = Vec::new();
        // The fourth proposal exceeds the limit and is the last to be accepted.
        for number in 0..4 {
            let client = client.clone();
            let request = put(&format!("key-{number}"), &value);
            waiting.push(tokio::spawn(async move { client.try_put(request).await }));
            until_value("the proposal is pending", || member.core().pending_proposals(), |count| *count == number + 1)
                .await;
        }
        for key in ["key-4", "small"] {
            let refused = client.try_put(put(key, "1")).await.expect_err("the limit is reached");
            // etcd's code; its clients expect another code with this text.
            assert_eq!((refused.code(), refused.message()), (tonic::Code::Unknown, "etcdserver: too many requests"));
        }
        assert_eq!(member.core().pending_proposals(), 4);
        assert_eq!(client.get("before").await.as_deref(), Some("1"));
        drop(log);
        let mut revisions = Vec::new();
        for put in waiting {
            revisions.push(put.await.expect("a task").expect("the proposal was accepted"));
        }
        assert_eq!(revisions, [3, 4, 5, 6]);
        assert_eq!(client.put("key-4", &value).await, 7);
        assert_eq!(client.get("small").await, None);
        member.stop();
    });
}
