//! Kvorum's client leaves a member of etcd whose disk stalls. Unlike Kvorum, etcd keeps its watch streams open then.

use std::path::PathBuf;

use kvorum_client::recipes::{mutex::Mutex, session::Session};
use kvorum_client::{EventExt as _, Header as _};
use kvorum_testkit::http;
use kvorum_testkit::slow_disk::LOG_FILES;

use super::*;

const ETCD_BACKEND_FILE: &str = "/member/snap/db";
const HANDLED_RANGES: &str =
    r#"grpc_server_handled_total{grpc_code="OK",grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;

/// Which of etcd's files stalls. That decides how the client learns the revision from which an idle watch resumes.
#[derive(Clone, Copy, PartialEq)]
enum Stalled {
    /// etcd still answers the client's last progress request.
    Log,
    /// A commit holds the lock that etcd needs to read its revision, so the client must use that of its last probe.
    Backend,
}

async fn a_watch_a_waiter_and_a_holder_leave_a_stalled_follower(etcd: Result<PathBuf, String>, stalled: Stalled) {
    let Some(etcd) = tools::or_skip(etcd) else { return };
    let Some(stage) = Stage::start_with(&etcd, 3, &[QUICK_ELECTIONS]).await else { return };
    let urls = stage.cluster.urls();
    let other = kvorum_client::Client::connect(&*urls[LEADER]).await.expect("a connection");
    let other_session = Session::new(&other, 600).await.expect("a session");
    let other_guard = Mutex::new(&other_session, "awaited").lock().await.expect("the lock is free");

    // The streams open at the follower. Then the client gets all endpoints.
    let client = kvorum_client::Client::connect(&*urls[FOLLOWER]).await.expect("a connection");
    let session = Session::new(&client, 600).await.expect("a session");
    let mut watch = client.watch("config").await.expect("a watch");
    let guard = Mutex::new(&session, "held").lock().await.expect("the lock is free");
    let awaited = Mutex::new(&session, "awaited");
    let mut waits = std::pin::pin!(async { tokio::join!(awaited.lock(), guard.lost()) });
    let metric = |name| http::metric(&urls[FOLLOWER], &format!("etcd_debugging_mvcc_{name}_total"));
    // A watch that still reads history when the disk stalls keeps etcd from reporting progress.
    let are_watches_synced = || metric("watcher") == Some(4.0) && metric("slow_watcher") == Some(0.0);
    tokio::select! {
        _ = &mut waits => panic!("nothing has happened to the locks"),
        () = eventually(are_watches_synced) => {}
    }
    client.connection().set_endpoints(urls.clone()).expect("valid endpoints");

    // The idle watch cannot resume from where it began.
    let follower = stage.cluster.client(FOLLOWER);
    follower.compact(follower.put("unrelated", "").await, true).await.expect("a compaction succeeds");

    if stalled == Stalled::Backend {
        // The client is the only one who reads here, and it has one probe in flight at most. So the second of these
        // reads began after the compaction.
        let reads = || http::metric(&urls[FOLLOWER], HANDLED_RANGES).unwrap_or(0.0);
        let before = reads();
        eventually(|| reads() >= before + 2.0).await;
    }

    // The member still applies the first entry, whose write then stalls.
    stage.disks[FOLLOWER].stall(if stalled == Stalled::Log { LOG_FILES } else { ETCD_BACKEND_FILE });
    other.put("unrelated", "").await.expect("a put succeeds");
    eventually(|| stage.disks[FOLLOWER].has_stalled_sync()).await;
    let revision = other.put("config", "new").await.expect("a put succeeds").revision();
    other.delete("held/").prefix().await.expect("a delete succeeds");
    other_guard.unlock().await.expect("the lock is released");

    let (locked, _end) = in_time("the waiter gets the lock, and the holder loses its own", waits).await;
    let _guard = locked.expect("the waiter has no error");
    let response = in_time("the watch gets the event", watch.next()).await.expect("no end").expect("no error");
    assert_eq!(response.events.iter().map(|event| event.revision()).collect::<Vec<_>>(), [revision]);
}

#[tokio::test]
async fn the_client_leaves_a_stalled_follower_of_etcd_3_4() {
    a_watch_a_waiter_and_a_holder_leave_a_stalled_follower(tools::etcd_34(), Stalled::Log).await;
}

#[tokio::test]
async fn the_client_leaves_a_follower_with_a_stalled_backend_of_etcd_3_4() {
    a_watch_a_waiter_and_a_holder_leave_a_stalled_follower(tools::etcd_34(), Stalled::Backend).await;
}

#[tokio::test]
async fn the_client_leaves_a_stalled_follower_of_etcd_3_5() {
    a_watch_a_waiter_and_a_holder_leave_a_stalled_follower(tools::etcd_35(), Stalled::Log).await;
}

#[tokio::test]
async fn the_client_leaves_a_follower_with_a_stalled_backend_of_etcd_3_5() {
    a_watch_a_waiter_and_a_holder_leave_a_stalled_follower(tools::etcd_35(), Stalled::Backend).await;
}

#[tokio::test]
async fn the_client_leaves_a_stalled_follower_of_etcd_3_6() {
    a_watch_a_waiter_and_a_holder_leave_a_stalled_follower(tools::previous_etcd(), Stalled::Log).await;
}

#[tokio::test]
async fn the_client_leaves_a_follower_with_a_stalled_backend_of_etcd_3_6() {
    a_watch_a_waiter_and_a_holder_leave_a_stalled_follower(tools::previous_etcd(), Stalled::Backend).await;
}

#[tokio::test]
async fn the_client_leaves_a_stalled_follower_of_etcd_3_7() {
    a_watch_a_waiter_and_a_holder_leave_a_stalled_follower(tools::etcd(), Stalled::Log).await;
}

#[tokio::test]
async fn the_client_leaves_a_follower_with_a_stalled_backend_of_etcd_3_7() {
    a_watch_a_waiter_and_a_holder_leave_a_stalled_follower(tools::etcd(), Stalled::Backend).await;
}
