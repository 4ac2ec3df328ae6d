//! The client behind a proxy that routes each call by its path, as nginx, HAProxy and Envoy can.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::{Request, Response};
use kvorum_client::{Client, Config};
use kvorum_testkit::process::Member;
use kvorum_testkit::tools;
use tokio::net::{TcpListener, TcpStream};

use crate::world::{LONG, address, soon};

/// What the proxy does with a call of a service that etcd lacks.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Unknown {
    Pass,
    Answer(u16),
    Ignore,
}

type Paths = Arc<Mutex<Vec<String>>>;

/// Serves one connection. Returns the proxy's URL, and the paths of its calls.
async fn start_proxy(member: SocketAddr, unknown: Unknown) -> (String, Paths) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, paths) = (format!("http://{}", listener.local_addr().unwrap()), Paths::default());
    let seen = Arc::clone(&paths);
    tokio::spawn(async move {
        let (inside, connection) = h2::client::handshake(TcpStream::connect(member).await.unwrap()).await.unwrap();
        tokio::spawn(connection);
        let mut outside = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();

        let mut ignored = Vec::new();
        while let Some(Ok((request, mut respond))) = outside.accept().await {
            let path = request.uri().path().to_owned();
            seen.lock().unwrap().push(path.clone());
            match if path.starts_with("/etcdserverpb.") { Unknown::Pass } else { unknown } {
                Unknown::Pass => drop(tokio::spawn(pass(inside.clone(), request, respond))),
                Unknown::Answer(status) => {
                    respond.send_response(Response::builder().status(status).body(()).unwrap(), true).unwrap();
                }
                Unknown::Ignore => ignored.push((request, respond)),
            }
        }
    });
    (url, paths)
}

async fn pass(inside: SendRequest<Bytes>, request: Request<RecvStream>, mut respond: SendResponse<Bytes>) {
    let (head, body) = request.into_parts();
    let mut inside = inside.ready().await.unwrap();
    let (response, stream) = inside.send_request(Request::from_parts(head, ()), body.is_end_stream()).unwrap();
    copy(body, stream).await;

    let (head, body) = response.await.unwrap().into_parts();
    let stream = respond.send_response(Response::from_parts(head, ()), body.is_end_stream()).unwrap();
    copy(body, stream).await;
}

async fn copy(mut body: RecvStream, mut stream: SendStream<Bytes>) {
    if body.is_end_stream() {
        return;
    }
    while let Some(data) = body.data().await {
        stream.send_data(data.unwrap(), false).unwrap();
    }
    // The member may have answered, and closed the stream, before this end of the request.
    drop(match body.trailers().await.unwrap() {
        Some(trailers) => stream.send_trailers(trailers),
        None => stream.send_data(Bytes::new(), true),
    });
}

#[tokio::test]
async fn writes_succeed_whatever_the_proxy_does_with_our_service_and_have_tickets_only_if_it_passes_them() {
    let member = Member::start(&tools::server_under_test(), &[]).unwrap();
    for unknown in [Unknown::Answer(503), Unknown::Answer(405), Unknown::Answer(404), Unknown::Ignore, Unknown::Pass] {
        let (url, paths) = start_proxy(address(member.url()), unknown).await;
        let client = Client::connect_with(Config::new([url]).request_timeout(LONG)).await.unwrap();
        let key = format!("{unknown:?}");
        assert!(client.get(key.as_str()).await.unwrap().kvs.is_empty());

        for _ in 0..3 {
            soon(client.put(key.as_str(), "").into_future()).await.unwrap();
        }
        assert_eq!(client.get(key.as_str()).await.unwrap().kvs[0].version, 3);
        let service = if unknown == Unknown::Pass { "kvorumpb.ExactlyOnce" } else { "etcdserverpb.KV" };
        let puts = Vec::from_iter(paths.lock().unwrap().iter().filter(|path| path.ends_with("/Put")).cloned());
        let (probe, put) = (kvorum_api::tickets::PROBE_PATH, &*format!("/{service}/Put"));
        assert_eq!(puts, [probe, put, put, put], "{unknown:?}");
    }

    let page = kvorum_testkit::http::get(member.url(), "/metrics").1;
    let is_failure = |line: &&str| line.starts_with("grpc_server_handled_total") && !line.contains(r#"code="OK""#);
    assert_eq!(page.lines().filter(is_failure).find(|line| !line.ends_with(" 0")), None, "a probe is no failed call");
}
