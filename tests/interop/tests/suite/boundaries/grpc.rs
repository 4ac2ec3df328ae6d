//! The messages of gRPC streams and their ends, at members and behind the gRPC proxy.

use std::collections::BTreeSet;
use std::path::Path;

use futures_util::future::join_all;
use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::Client;
use kvorum_testkit::client::{Watch, put, watch_all};
use kvorum_testkit::process::{Member, Proxy};
use kvorum_testkit::tools;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::compare;

fn proxy(program: &Path, member: &Member) -> Proxy {
    Proxy::start(program, "grpc-proxy", &[member.url()], &[]).expect("the proxy starts")
}

/// Opens a stream with one watcher. etcd sends the headers of a stream only with its first response.
async fn open(client: &Client, request: pb::WatchCreateRequest) -> Watch {
    let (requests, receiver) = tokio::sync::mpsc::unbounded_channel();
    let request_union = Some(RequestUnion::CreateRequest(request));
    requests.send(pb::WatchRequest { request_union }).expect("the stream is open");
    let mut service = WatchClient::new(client.channel()).max_decoding_message_size(usize::MAX);
    let responses = service.watch(UnboundedReceiverStream::new(receiver)).await.expect("a stream").into_inner();
    Watch { requests, responses }
}

/// What a response looks like from outside.
#[derive(Debug, PartialEq)]
struct Shape {
    header_revision: i64,
    events: usize,
    last_event_revision: i64,
    /// `created`, `canceled` and `fragment`.
    flags: [bool; 3],
    compact_revision: i64,
}

fn shape(response: &pb::WatchResponse) -> Shape {
    let last = response.events.last().and_then(|event| event.kv.as_ref());
    Shape {
        header_revision: response.header.expect("a header").revision,
        events: response.events.len(),
        last_event_revision: last.map_or(0, |kv| kv.mod_revision),
        flags: [response.created, response.canceled, response.fragment],
        compact_revision: response.compact_revision,
    }
}

/// The responses until this many events have arrived.
async fn shapes(watch: &mut Watch, mut events: usize) -> Vec<Shape> {
    let mut shapes = Vec::new();
    while events > 0 {
        let response = watch.next().await;
        events -= response.events.len();
        shapes.push(shape(&response));
    }
    shapes
}

fn from(key: &'static str, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), start_revision, ..Default::default() }
}

/// So many puts of one key, each in a revision of its own.
async fn put_many(client: &Client, key: &str, count: usize) {
    for batch in Vec::from_iter(0..count).chunks(100) {
        join_all(batch.iter().map(|_| client.put(key, "v"))).await;
    }
}

fn cancellation(watch_id: i64) -> RequestUnion {
    RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })
}

#[tokio::test]
async fn watchers_that_catch_up_get_the_same_responses() {
    compare(&[], async |program, member| {
        let client = member.client();
        for _ in 0..3 {
            client.put("rare", "v").await;
            put_many(&client, "often", 700).await;
        }
        put_many(&client, "other", 300).await;

        let mut seen = Vec::new();
        // 1,000 events of "often" begin at revision 1,104.
        for (key, start, events) in
            [("rare", 1, 3), ("often", 1, 2_100), ("often", 1_104, 1_000), ("often", 1_103, 1_001)]
        {
            for prev_kv in [false, true] {
                let mut watch = open(&client, pb::WatchCreateRequest { prev_kv, ..from(key, start) }).await;
                seen.push(shapes(&mut watch, events).await);
            }
            let proxy = proxy(program, member);
            seen.push(shapes(&mut open(&proxy.client(), from(key, start)).await, events).await);
        }
        seen
    })
    .await;
}

#[tokio::test]
async fn the_fragments_of_a_response_from_history_are_the_same() {
    compare(&["--max-request-bytes=500000"], async |_, member| {
        let client = member.client();
        for _ in 0..12 {
            client.put("a", vec![7; 300_000]).await;
            put_many(&client, "other", 30).await;
        }
        let mut seen = Vec::new();
        for fragment in [false, true] {
            let mut watch = open(&client, pb::WatchCreateRequest { fragment, ..from("a", 1) }).await;
            seen.push(shapes(&mut watch, 12).await);
        }
        seen
    })
    .await;
}

#[tokio::test]
async fn live_and_control_responses_have_the_same_headers() {
    compare(&[], async |_, member| {
        let client = member.client();
        let mut watch = open(&client, pb::WatchCreateRequest { prev_kv: true, ..watch_all() }).await;
        let mut seen = vec![shape(&watch.next().await)];

        // Kvorum's watchers read the deletion of so many keys from history.
        for batch in 0..100 {
            let put = |key| pb::request_op::Request::RequestPut(put(&format!("many/{batch}/{key}"), "v"));
            let success = (0..128).map(|key| pb::RequestOp { request: Some(put(key)) }).collect();
            client.kv().txn(pb::TxnRequest { success, ..Default::default() }).await.expect("a transaction");
        }
        seen.extend(shapes(&mut watch, 100 * 128).await);
        let many = pb::DeleteRangeRequest { key: "many/".into(), range_end: "many0".into(), prev_kv: false };
        client.kv().delete_range(many).await.expect("a deletion");
        put_many(&client, "a", 20).await;
        seen.extend(shapes(&mut watch, 100 * 128 + 20).await);

        client.compact(10, false).await.expect("a compaction");
        watch.send(cancellation(0));
        seen.push(shape(&watch.next().await));
        watch.create(from("a", 0));
        seen.push(shape(&watch.next().await));
        watch.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        seen.push(shape(&watch.next().await));
        watch.create(from("a", 9));
        seen.extend([shape(&watch.next().await), shape(&watch.next().await)]);
        seen
    })
    .await;
}

#[tokio::test]
async fn the_proxy_cancels_watches_with_the_same_headers() {
    compare(&[], async |program, member| {
        let (client, proxy) = (member.client(), proxy(program, member));
        let mut watch = open(&proxy.client(), from("a", 0)).await;
        assert!(watch.next().await.created);
        client.put("a", "v").await;
        client.put("other", "v").await;
        let mut seen = shapes(&mut watch, 1).await;
        watch.send(cancellation(0));
        seen.push(shape(&watch.next().await));

        client.compact(3, false).await.expect("a compaction");
        watch.create(from("b", 1));
        seen.extend([shape(&watch.next().await), shape(&watch.next().await)]);
        seen
    })
    .await;
}

/// The responses to a watch and to renewals whose clients have closed their sending sides, and how the renewals end.
async fn half_closed(client: &Client) -> (Vec<Shape>, Vec<i64>) {
    let Watch { requests, mut responses } = open(client, from("a", 0)).await;
    drop(requests);
    let mut next = async || shape(&responses.message().await.expect("no error").expect("the watch continues"));
    let mut seen = vec![next().await];
    client.put("a", "v").await;
    seen.push(next().await);

    let requests = [client.grant(600).await, 1].repeat(3).into_iter().map(|id| pb::LeaseKeepAliveRequest { id });
    let renewals = client.lease().lease_keep_alive(tokio_stream::iter(requests)).await;
    let mut renewals = renewals.expect("a stream").into_inner();
    let mut ttls = Vec::new();
    while let Some(renewal) = renewals.message().await.expect("the stream ends with OK") {
        ttls.push(renewal.ttl);
    }
    // The proxy answers the requests for different leases in any order.
    ttls.sort_unstable();
    (seen, ttls)
}

/// etcd's proxy ends such streams at once, so ours is compared with etcd's member.
#[tokio::test]
async fn half_closed_streams_are_served_as_by_a_member_of_etcd() {
    compare(&[], async |program, member| {
        let proxy = (program == tools::server_under_test()).then(|| proxy(program, member));
        let second = proxy.as_ref().map_or_else(|| member.client(), Proxy::client);
        (half_closed(&member.client()).await, half_closed(&second).await)
    })
    .await;
}

#[tokio::test]
async fn snapshots_have_the_same_blobs_and_the_same_end() {
    compare(&[], async |program, member| {
        member.client().put("a", vec![7; 1_000_000]).await;
        let proxy = proxy(program, member);
        let mut seen = Vec::new();
        for client in [member.client(), proxy.client()] {
            let mut stream =
                client.maintenance().snapshot(pb::SnapshotRequest {}).await.expect("a stream").into_inner();
            let mut blobs = Vec::new();
            while let Some(blob) = stream.message().await.expect("the stream ends with OK") {
                blobs.push((blob.blob.len(), blob.remaining_bytes > 0, blob.header));
            }

            // The databases differ in size, and so do the ends of their files.
            let digest = blobs.pop();
            let (end_bytes, has_more, _) = blobs.pop().expect("the end of the file");
            let others = BTreeSet::from_iter(
                blobs.iter().map(|(bytes, has_more, header)| (*bytes, *has_more, header.is_some())),
            );
            seen.push((others, (end_bytes > 0 && end_bytes % 4096 == 0, has_more), digest));
        }
        seen
    })
    .await;
}
