//! When Kvorum's client sends a write to a second member.

use kvorum_testkit::http;
use kvorum_testkit::slow_disk::SyncTime;
use kvorum_testkit::wait::LONG;

use super::*;

const VALUE_BYTES: usize = 10_000;

/// The client counts a write as late after twice the time of the previous one. This time thus leaves a member half a
/// second for the read that checks it.
const USUAL_SYNC_TIME: Duration = Duration::from_millis(500);

/// How many copies of one put arrive if every disk has become six times slower.
async fn copies_of_a_slow_put(timeout: Duration) -> Option<usize> {
    let stage = Stage::start(3, &[]).await?;
    let urls = stage.cluster.urls();
    let set_sync_time = |time| stage.disks.iter().for_each(|disk| disk.set_sync_time(SyncTime::Fixed(time)));
    let received_bytes = || -> f64 {
        let of_member = |url: &String| http::metric(url, "etcd_network_client_grpc_received_bytes_total");
        urls.iter().map(|url| of_member(url).expect("a counter")).sum()
    };

    let client = kvorum_client::Client::connect(&urls).await.expect("a connection").with_timeout(LONG);
    set_sync_time(USUAL_SYNC_TIME);
    for _ in 0..3 * urls.len() {
        client.put("usual", "").await.expect("a put succeeds");
    }
    stage.cluster.agree().await;

    set_sync_time(6 * USUAL_SYNC_TIME);
    let before = received_bytes();
    let put = client.with_timeout(timeout).put("slow", [7; VALUE_BYTES]).await;
    assert!(put.is_ok() || timeout < LONG, "{put:?}");
    Some((received_bytes() - before) as usize / VALUE_BYTES)
}

#[tokio::test]
async fn a_write_goes_to_one_member_if_all_are_slow() {
    let Some(copies) = copies_of_a_slow_put(LONG).await else { return };
    assert_eq!(copies, 1);
}

/// To the client, a write that was lost between two members looks the same.
#[tokio::test]
async fn a_write_goes_to_a_second_member_after_half_of_its_time() {
    let Some(copies) = copies_of_a_slow_put(6 * USUAL_SYNC_TIME).await else { return };
    assert!(copies > 1, "{copies}");
}
