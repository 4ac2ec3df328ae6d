//! Start, stop and restart; two independent members in one process, and two that compete for a folder or port.

use super::*;

const MEMBER_ID: u64 = 10_276_657_743_932_975_437;
const CLUSTER_ID: u64 = 14_841_639_068_965_178_418;

#[test]
fn a_member_starts_in_an_empty_folder_and_lists_itself() {
    run(async {
        let began = std::time::Instant::now();
        let started = start();
        let took = began.elapsed();
        let client = started.client();
        client.put("a", "1").await;
        println!("ready after {took:?}, first put answered after {:?}", began.elapsed());
        let request = pb::MemberListRequest { linearizable: true };
        let list = client.cluster().member_list(request).await.expect("a list").into_inner();
        let header = list.header.expect("a header");
        assert_eq!((header.member_id, header.cluster_id), (MEMBER_ID, CLUSTER_ID));
        let member = &list.members[0];
        assert_eq!((list.members.len(), member.id, member.name.as_str()), (1, MEMBER_ID, "default"));
        assert_eq!(member.peer_urls, ["http://localhost:2380"]);
        assert_eq!(member.client_urls, [started.client_url()]);
    });
}

#[test]
fn acknowledged_writes_survive_a_restart() {
    run(async {
        let mut member = start();
        let mut before = None;
        for round in 0..3 {
            let client = member.client();
            if let Some(before) = before {
                assert_eq!(client.fingerprint().await, before);
            }
            for number in 0..50 {
                client.put(&format!("key-{}", number % 7), &format!("{round}-{number}")).await;
            }
            assert_eq!(client.get("key-0").await, Some(format!("{round}-49")));
            before = Some(client.fingerprint().await);
            member.restart();
        }
        let client = member.client();
        assert_eq!(Some(client.fingerprint().await), before);
        // Old revisions from before the restarts, read in one range.
        let old = pb::RangeRequest { revision: 40, ..whole_range() };
        let kvs = client.kv().range(old).await.expect("a range").into_inner().kvs;
        let values: Vec<_> = kvs.iter().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()).collect();
        assert_eq!(values, ["0-35", "0-36", "0-37", "0-38", "0-32", "0-33", "0-34"]);
    });
}

#[test]
fn two_members_in_one_process_are_independent() {
    run(async {
        let one = start();
        let other = start();
        assert_ne!(one.client().address, other.client().address);
        one.client().put("a", "one").await;
        other.client().put("a", "other").await;
        assert_eq!(one.client().get("a").await.as_deref(), Some("one"));
        drop(one);
        assert_eq!(other.client().get("a").await.as_deref(), Some("other"));
    });
}

#[test]
fn a_data_folder_serves_one_member_at_a_time() {
    run(async {
        let mut first = start();
        let mut second = prepare(|_| {});
        second.config.files.data_dir.clone_from(&first.config.files.data_dir);
        let error = second.begin().expect_err("the folder is in use");
        let text = error.to_string();
        let expected =
            format!("{} is in use by another member (process {})", first.data_dir().display(), std::process::id());
        assert!(text.contains(&expected), "{text}");
        first.client().put("a", "1").await;
        first.stop();
        second.restart();
        assert_eq!(second.client().get("a").await.as_deref(), Some("1"));
    });
}

#[test]
fn a_port_serves_one_member_at_a_time() {
    run(async {
        let mut first = start();
        let taken = url(&first.client_url());
        let mut second = prepare(|config| {
            config.listen.listen_client_urls = vec![taken.clone()];
            config.listen.advertise_client_urls = vec![taken];
        });
        let error = second.begin().expect_err("the port is in use");
        let expected = format!("listen tcp {}: bind: address already in use", first.client().address);
        assert_eq!(error.to_string(), expected);
        assert_eq!(error.address_in_use(), Some(first.client().address.to_string().as_str()));
        // A member that failed to start leaves no files.
        assert_eq!(std::fs::read_dir(second.folder()).expect("the folder").count(), 0);
        // The port is free immediately after a stop.
        first.stop();
        second.restart();
        second.client().put("a", "1").await;
    });
}

#[test]
fn a_stop_ends_streams_and_refuses_later_requests() {
    run(async {
        let mut member = start();
        let client = member.client();
        let mut watch = client.watch(watch_all()).await;
        client.put("a", "1").await;
        assert_eq!(watch.events().await.len(), 1);
        let running: &mut Running = &mut member;
        running.stop();
        running.stop();
        let ended = watch.end().await;
        assert_eq!((ended.code(), ended.message()), (tonic::Code::Unavailable, "etcdserver: server stopped"));
        assert!(client.try_put(put("b", "2")).await.is_err());
    });
}

/// Auto-compaction may propose just after the member has stopped; the proposal must be answered, or its thread would
/// wait forever.
#[test]
fn a_proposal_after_the_stop_is_answered() {
    run(async {
        let mut member = start();
        let running: &mut Running = &mut member;
        running.stop();
        let (sender, answer) = tokio::sync::oneshot::channel();
        let waiter = kvorum_server::member::core::Waiter::Channel(sender);
        member.core().propose_own(pb::InternalRaftRequest::default(), waiter);
        let outcome = answer.await.expect("an answer");
        assert_eq!(outcome.0.expect_err("it is refused").to_string(), "etcdserver: no leader");
    });
}

#[test]
fn auto_compaction_compacts_old_revisions() {
    run(async {
        let period = Duration::from_millis(500);
        let auto_compaction = kvorum_server::config::AutoCompaction::Periodic(period);
        let mut member = start_with(|config| config.store.auto_compaction = auto_compaction);
        let client = member.client();
        let compacted = async || client.fingerprint().await.compact_revision;
        // The first compaction only goes up to the revision at the start, so the test writes until it sees a later one.
        let mut revision = 0;
        while compacted().await < 20 {
            revision = client.put("a", "1").await;
        }
        assert!(compacted().await < revision);
        member.stop();
    });
}
