//! What one request sets off stays within the memory too: its copies in the log, and its deliveries to many receivers.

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
