//! What one request sets off stays within the memory too: its copies in the log, and its deliveries to many receivers.

use kvorum_api::v3electionpb;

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
