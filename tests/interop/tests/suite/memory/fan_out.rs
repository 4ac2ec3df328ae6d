//! What one request sets off stays within the memory too: its copies in the log, and its deliveries to many receivers.

use kvorum_api::{authpb, v3electionpb};

use super::*;

#[tokio::test]
async fn a_raised_request_limit_admits_only_what_fits() {
    let flags = [&FLAGS[..], &["--max-request-bytes=33554432"]].concat();
    let Some(mut member) = limited(Member::prepare(&tools::server_under_test(), &flags)) else { return };
    member.restart().expect("the member starts");
    let peak = Peak::of(&member);

    let put_from_all = async |bytes| {
        let clients = [(); 4].map(|()| pb::kv_client::KvClient::new(connect(&member)));
        let puts = clients.map(async |mut client| client.put(put("file", vec![7; bytes])).await);
        Vec::from_iter(
            join_all(puts).await.into_iter().map(|put| put.map_or_else(|status| status.code(), |_| Code::Ok)),
        )
    };
    for _ in 0..3 {
        assert_eq!(put_from_all(30 * MEGABYTE).await, [Code::ResourceExhausted; 4]);
        assert_eq!(put_from_all(8 * MEGABYTE).await, [Code::Ok; 4]);
    }
    peak.check();
}

#[tokio::test]
async fn one_write_reaches_thousands_of_watchers() {
    let Some((member, peak)) = start() else { return };
    let mut streams = Vec::new();
    for channel in (0..40).map(|_| connect(&member)) {
        for _ in 0..100 {
            let mut client = pb::watch_client::WatchClient::new(channel.clone());
            let stream = client.watch(tokio_stream::once(creation(watch_all()))).await;
            let mut stream = stream.expect("a stream").into_inner();
            assert!(stream.message().await.expect("no error").expect("no end").created);
            streams.push(stream);
        }
    }

    member.client().kv().txn(keys(0, 500)).await.expect("there is room");
    let receive = async |mut stream: tonic::Streaming<pb::WatchResponse>| {
        assert_eq!(stream.message().await.expect("no error").expect("no end").events.len(), 100);
    };
    for task in Vec::from_iter(streams.into_iter().map(|stream| tokio::spawn(receive(stream)))) {
        task.await.expect("the watcher gets the events");
    }
    peak.check();
}

#[tokio::test]
async fn a_large_value_reaches_hundreds_of_observers_of_an_election() {
    const VALUE_BYTES: usize = 500_000;
    let Some((member, peak)) = start() else { return };
    let lease = member.client().grant(600).await;
    let proclaim = async |byte, bytes| {
        let request = pb::PutRequest { lease, ..put("election/leader", vec![byte; bytes]) };
        member.client().kv().put(request).await.expect("there is room");
    };
    proclaim(0, 1).await;

    let observe = async |channel: Channel| {
        let request = v3electionpb::LeaderRequest { name: "election".into() };
        let stream = v3electionpb::election_client::ElectionClient::new(channel).observe(request).await;
        stream.expect("a stream").into_inner()
    };
    let next_bytes = async |stream: &mut tonic::Streaming<v3electionpb::LeaderResponse>| {
        stream.message().await.expect("no error").and_then(|response| response.kv).expect("a leader").value.len()
    };
    let channels = Vec::from_iter((0..20).map(|_| connect(&member)));
    let mut observers = join_all(channels.iter().cycle().take(300).cloned().map(observe)).await;
    assert_eq!(join_all(observers.iter_mut().map(next_bytes)).await, [1; 300]);

    proclaim(1, VALUE_BYTES).await;
    assert_eq!(join_all(observers.iter_mut().map(next_bytes)).await, [VALUE_BYTES; 300]);

    // These observers begin with the large value.
    let late =
        channels.iter().cycle().take(300).map(async |channel| next_bytes(&mut observe(channel.clone()).await).await);
    assert_eq!(join_all(late).await, [VALUE_BYTES; 300]);
    peak.check();
}

#[tokio::test]
async fn observers_share_a_value_of_medium_size_even_without_a_memory_limit() {
    const OBSERVERS: usize = 3_000;
    const VALUE_BYTES: usize = 60_000;
    let member = Member::start(&tools::server_under_test(), &FLAGS).expect("the member starts");
    let peak = Peak::of(&member);
    member.client().put("election/leader", vec![7; VALUE_BYTES]).await;

    // The client reads nothing, and its windows take only the beginning of the value.
    let endpoint = Endpoint::from_shared(member.url().to_owned()).expect("a URL");
    let channel = endpoint.initial_stream_window_size(100).connect_lazy();
    let mut client = v3electionpb::election_client::ElectionClient::new(channel);
    let mut observers = Vec::new();
    for _ in 0..OBSERVERS {
        let request = v3electionpb::LeaderRequest { name: "election".into() };
        observers.push(client.observe(request).await.expect("a stream"));
    }

    let begun_bytes = || http::metric(member.url(), "etcd_network_client_grpc_sent_bytes_total");
    until_value("all have their response", begun_bytes, |bytes| *bytes > Some((OBSERVERS * VALUE_BYTES) as f64)).await;
    peak.check();
}

#[tokio::test]
async fn waiting_candidates_keep_no_copy_of_the_leaders_value() {
    const CANDIDATES: usize = 300;
    let Some((member, peak)) = start() else { return };
    let channel = connect(&member);
    let campaign = |lease, bytes| {
        let mut client = v3electionpb::election_client::ElectionClient::new(channel.clone());
        let request = v3electionpb::CampaignRequest { name: "election".into(), lease, value: vec![7; bytes].into() };
        tokio::spawn(async move { client.campaign(request).await.map(drop) })
    };
    let [leader, other] = [member.client().grant(600).await, member.client().grant(600).await];
    campaign(leader, MEGABYTE).await.expect("no panic").expect("the first candidate leads");

    // Each waiting call watches its own key and the leader's.
    let waiting = Vec::from_iter((0..CANDIDATES).map(|_| campaign(other, 1)));
    let watchers = || http::metric(member.url(), "etcd_debugging_mvcc_watcher_total");
    until_value("all candidates wait", watchers, |watchers| *watchers == Some(2.0 * CANDIDATES as f64)).await;
    peak.check();

    member.client().lease().lease_revoke(pb::LeaseRevokeRequest { id: leader }).await.expect("it exists");
    for candidate in waiting {
        candidate.await.expect("no panic").expect("the other lease leads");
    }
}

/// Adds a role that may read a key of this length.
async fn add_role(client: &Client, name: String, key_bytes: usize) -> Result<(), tonic::Status> {
    client.auth().role_add(pb::AuthRoleAddRequest { name: name.clone() }).await?;
    let perm = Some(authpb::Permission { key: vec![7; key_bytes].into(), ..Default::default() });
    client.auth().role_grant_permission(pb::AuthRoleGrantPermissionRequest { name, perm }).await.map(drop)
}

#[tokio::test]
async fn a_burst_of_long_lists_of_roles_waits_for_memory() {
    let Some((member, peak, disk)) = start_on_slow_disk() else { return };
    let client = member.client();
    for number in 0..10 {
        add_role(&client, format!("{number:030000}"), 1).await.expect("there is room");
    }

    // The calls pile up during a sync, and are then applied together.
    disk.set_sync_time(SyncTime::Fixed(Duration::from_millis(200)));
    let lists = (0..600).map(async |_| client.auth().role_list(pb::AuthRoleListRequest {}).await);
    for list in join_all(lists).await {
        assert_eq!(list.expect("no call is rejected").into_inner().roles.len(), 10);
    }
    peak.check();
}

#[tokio::test]
async fn roles_are_rejected_before_they_fill_the_memory_and_can_be_deleted_then() {
    let Some((member, peak)) = start() else { return };
    let client = member.client();
    let mut added = 0;
    let refusal = loop {
        match add_role(&client, added.to_string(), MEGABYTE).await {
            Ok(()) => added += 1,
            Err(refusal) => break refusal,
        }
        assert!(added < LIMIT_MIB, "more roles were accepted than the member has memory");
    };
    assert_eq!(refusal.message(), EtcdError::NoSpace.text());

    for number in 0..added {
        client.auth().role_delete(pb::AuthRoleDeleteRequest { role: number.to_string() }).await.expect("it exists");
    }
    until("roles fit again", async || add_role(&client, "next".to_owned(), MEGABYTE).await).await;
    peak.check();
}

/// A compaction keeps the deletions of its own revision.
#[tokio::test]
async fn roles_get_the_memory_of_keys_that_were_deleted_and_compacted() {
    let Some((member, peak)) = start() else { return };
    let client = member.client();
    // The index may have 60 MiB, and the roles below take 13 MiB.
    let mut batch = 0;
    while http::metric(member.url(), "kvorum_memory_index_bytes") < Some(f64::from(55 << 20)) {
        for _ in 0..10 {
            client.kv().txn(long_keys(batch)).await.expect("there is room");
            batch += 1;
        }
    }
    client.compact(delete_all(&client).await, true).await.expect("a compaction");
    client.put("next", "1").await;

    for number in 0..23 {
        add_role(&client, number.to_string(), MEGABYTE / 10).await.expect("the deleted keys give way");
    }
    peak.check();
}

#[tokio::test]
async fn a_burst_of_lists_of_a_leases_keys_waits_whichever_key_is_first() {
    let Some((member, peak)) = start() else { return };
    let client = member.client();
    let lease = client.grant(600).await;
    for key in (0..100).map(|number| format!("long/{number:05000}")).chain(["a".to_owned()]) {
        client.try_put(pb::PutRequest { lease, ..put(&key, "") }).await.expect("there is room");
    }

    let request = pb::LeaseTimeToLiveRequest { id: lease, keys: true };
    for list in join_all((0..500).map(async |_| client.lease().lease_time_to_live(request).await)).await {
        assert_eq!(list.expect("no call is rejected").into_inner().keys.len(), 101);
    }
    peak.check();
}

#[tokio::test]
async fn unread_watch_streams_block_no_other_call_of_their_connection() {
    const VALUE_BYTES: usize = 100_000;
    let Some((member, peak)) = start() else { return };
    // Like Go's client, this one has narrow windows for its streams, and one for the connection that never fills.
    let endpoint = Endpoint::from_shared(member.url().to_owned()).expect("a URL");
    let channel = endpoint.initial_stream_window_size(65_535).initial_connection_window_size(1 << 30).connect_lazy();
    let watch = async |key: &'static str| {
        let create = creation(pb::WatchCreateRequest { key: key.into(), ..Default::default() });
        let stream = pb::watch_client::WatchClient::new(channel.clone()).watch(tokio_stream::once(create)).await;
        let mut stream = stream.expect("a stream").into_inner();
        assert!(stream.message().await.expect("no error").expect("no end").created);
        stream
    };
    let mut unread = Vec::new();
    for _ in 0..1_000 {
        unread.push(watch("unread").await);
    }
    let mut read = watch("read").await;

    let mut kv = pb::kv_client::KvClient::new(channel.clone());
    let calls = async {
        for key in ["unread", "unread", "read"] {
            kv.put(put(key, vec![7; VALUE_BYTES])).await.expect("a put");
        }
        assert_eq!(read.message().await.expect("no error").expect("no end").events.len(), 1);
        assert_eq!(kv.range(key_range("read")).await.expect("a get").into_inner().kvs[0].value.len(), VALUE_BYTES);
    };
    kvorum_testkit::wait::in_time("the other calls are answered", calls).await;

    let late = unread[0].message().await.expect("no error").expect("no end");
    assert_eq!(late.events[0].kv.as_ref().map(|kv| kv.value.len()), Some(VALUE_BYTES));
    peak.check();
}

#[tokio::test]
async fn an_observer_that_was_admitted_follows_the_next_leader_although_watches_have_taken_all_room() {
    let Some((member, _)) = start() else { return };
    member.client().put("election/first", "1").await;
    let channel = connect(&member);
    let request = v3electionpb::LeaderRequest { name: "election".into() };
    let observer = v3electionpb::election_client::ElectionClient::new(channel.clone()).observe(request).await;
    let mut observer = observer.expect("a stream").into_inner();
    let mut next_leader = async || observer.message().await.expect("no error").and_then(|response| response.kv);
    assert_eq!(next_leader().await.expect("a leader").value, "1");

    let create = creation(pb::WatchCreateRequest { key: vec![b'w'; 50_000].into(), ..Default::default() });
    let creations = tokio_stream::iter(std::iter::repeat_n(create, 2_000));
    let watches = pb::watch_client::WatchClient::new(channel).watch(creations).await;
    let mut watches = watches.expect("a stream").into_inner();
    let mut is_rejected = false;
    for _ in 0..2_000 {
        is_rejected |= watches.message().await.expect("no error").expect("no end").canceled;
    }
    assert!(is_rejected, "the watches take all room");

    for (old, new) in [("first", "second"), ("second", "third")] {
        member.client().put(&format!("election/{new}"), new).await;
        let resign = pb::DeleteRangeRequest { key: format!("election/{old}").into(), ..Default::default() };
        member.client().kv().delete_range(resign).await.expect("a deletion");
        assert_eq!(next_leader().await.expect("a leader").value, new);
    }
}
