//! How a member reacts to a panic in each of its threads.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::etcdserverpb::kv_client::KvClient;
use kvorum_api::etcdserverpb::watch_client::WatchClient;
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{InternalRaftRequest, PutRequest, WatchCreateRequest, WatchRequest};
use tokio_stream::StreamExt;

use kvorum_server::embed;
use kvorum_server::member::core::{Core, PanicPoint, Waiter};
use kvorum_server::start::{Running, start};

/// A member with one connection thread. Its data is deleted when the folder is dropped.
fn member() -> (tempfile::TempDir, Running) {
    let folder = tempfile::tempdir().expect("a folder");
    let mut config = embed::config(&folder.path().join("data"));
    config.connection_threads = 1;
    let member = start(&config).expect("a member starts");
    (folder, member)
}

fn connect(member: &Running) -> TcpStream {
    let socket =
        TcpStream::connect(member.client_url().trim_start_matches("http://")).expect("the member accepts connections");
    socket.set_read_timeout(Some(Duration::from_secs(30))).expect("a socket");
    socket
}

/// Puts a key with a new client, and returns whether that succeeded. Fails if there is no answer in time.
fn put(member: &Running) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let putting = async {
        let mut client = KvClient::connect(member.client_url()).await.expect("the member accepts connections");
        client.put(PutRequest { key: "k".into(), ..PutRequest::default() }).await.is_ok()
    };
    runtime.block_on(async { tokio::time::timeout(Duration::from_secs(30), putting).await.expect("an answer") })
}

fn propose_nothing(core: &Core) {
    core.propose_own(InternalRaftRequest::default(), Waiter::Nobody);
}

/// How the member ends after a panic of `thread`.
fn panic_of(thread: &str) -> Result<(), String> {
    Err(format!("thread \"{thread}\" panicked; this is a bug, please report it with the panic message"))
}

/// The member stops by itself, names the thread, closes client connections, and can be started again from its
/// folder.
#[test]
fn a_panic_in_a_thread_that_others_wait_for_stops_the_member() {
    let provoked: [(PanicPoint, &str, &dyn Fn(&Running)); 4] = [
        (PanicPoint::RaftThread, "raft", &|_| {}),
        (PanicPoint::LogThread, "log", &|member| propose_nothing(member.core())),
        (PanicPoint::CompactionThread, "compaction", &|member| member.core().backend.schedule_compaction()),
        (PanicPoint::Flusher, "connections-0", &|member| assert!(!put(member), "the put must fail")),
    ];
    for (place, thread, provoke) in provoked {
        let (folder, mut member) = member();
        assert!(put(&member), "{place:?}");
        let mut idle = connect(&member);
        member.core().panic_points.plant(place);
        provoke(&member);
        assert_eq!(member.wait(), panic_of(thread), "{place:?}");
        assert!(!matches!(idle.read(&mut [0]), Ok(1..)), "{place:?}: client connections are closed");
        drop(member);
        let again = start(&embed::config(&folder.path().join("data"))).expect("the member starts again");
        assert!(put(&again), "{place:?}");
    }
}

/// Missing events are worse than a stopped member. If a connection panics while it creates a watch, the watch is
/// incomplete.
#[test]
fn a_panic_while_handling_watches_stops_the_member() {
    for (place, is_created) in [("the watch task", true), ("a connection that creates a watch", false)] {
        let (_folder, mut member) = member();
        let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let _watch = runtime.block_on(async {
            let mut client = WatchClient::connect(member.client_url()).await.expect("the member accepts connections");
            if !is_created {
                member.core().panic_points.plant(PanicPoint::WatchHeader);
            }
            let requests = tokio_stream::iter([create]).chain(tokio_stream::pending());
            let mut responses = client.watch(requests).await.ok()?.into_inner();
            assert_eq!(responses.message().await.is_ok(), is_created, "{place}");
            Some((client, responses))
        });
        if is_created {
            member.core().panic_points.plant(PanicPoint::WatchHeader);
            put(&member);
        }
        assert_eq!(member.wait(), panic_of("connections-0"), "{place}");
    }
}

/// A panic may leave raft or the store half changed, so it stops the member even in a connection's or a peer's task
/// that no other thread waits for.
#[test]
fn a_panic_within_raft_or_store_stops_the_member() {
    let (_folder, mut member) = member();
    let core = Arc::clone(member.core());
    let thread = std::thread::Builder::new().name("any-task".to_owned());
    let panicked = thread.spawn(move || core.with_raft(|_, _, _| panic!("injected panic"))).expect("a thread").join();
    assert!(panicked.is_err());
    assert_eq!(member.wait(), panic_of("any-task"));
}

#[test]
fn a_panic_of_a_connection_ends_that_connection() {
    let (_folder, mut member) = member();
    let mut before = connect(&member);
    member.core().panic_points.plant(PanicPoint::Connection);
    // Neither connection has sent anything yet. The first one to do so panics, and the other survives.
    let mut after = connect(&member);
    let ask = |socket: &mut TcpStream| {
        let mut answer = String::new();
        // Writing may fail if the connection is already closed.
        drop(socket.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"));
        drop(socket.read_to_string(&mut answer));
        answer.starts_with("HTTP/1.1 200")
    };
    assert_eq!([ask(&mut before), ask(&mut after)], [false, true]);
    assert!(put(&member));
    assert_eq!(member.core().lifecycle.failure(), None);
    member.stop();
    assert_eq!(member.wait(), Ok(()));
}
