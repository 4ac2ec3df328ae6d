//! What a member tells about its clients.

use kvorum_client::diagnostics::ActivityRequest;

use super::*;

#[test]
fn a_watcher_whose_client_does_not_read_is_named() {
    run(async {
        let member = Member::start();
        let client = member.client();
        let range = pb::WatchCreateRequest { key: "app/".into(), range_end: "app0".into(), ..Default::default() };
        let unread = client.watch(range).await;
        let administrator = kvorum_client::Client::connect(member.client_url()).await.expect("the member serves");
        let request = ActivityRequest { only_this_member: true, ..ActivityRequest::default() };
        let value = "x".repeat(500_000);
        let lagging = loop {
            client.put("app/large", &value).await;
            let activity = administrator.diagnostics().activity(request).await.expect("an answer");
            if let Some(watcher) = activity.members[0].lagging_watchers.first() {
                break watcher.clone();
            }
        };
        assert_eq!((&lagging.key[..], &lagging.range_end[..]), (&b"app/"[..], &b"app0"[..]));
        assert!(lagging.behind > 0 && lagging.client.starts_with("127.0.0.1:"), "{lagging:?}");
        drop(unread);
    });
}

#[test]
fn an_answer_counts_the_calls_that_ended_just_before_it_on_any_connection() {
    run(async {
        let member = Member::start();
        let administrator = kvorum_client::Client::connect(member.client_url()).await.expect("the member serves");
        for puts in 1..=20 {
            // Each new connection goes to another thread.
            kvorum_testkit::Client::new(&member.client_url()).put("a", "1").await;
            let activity = administrator.diagnostics().activity(ActivityRequest::default()).await.expect("an answer");
            let counted = activity.members[0].keys.iter().find(|key| key.name == "a");
            assert_eq!(counted.map(|key| key.calls), Some(puts));
        }
    });
}
