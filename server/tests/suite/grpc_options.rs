//! What clients turn on in their gRPC library: compression, and pings on idle connections.

use std::io::Read as _;
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::GzEncoder;
use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::client::put;
use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::{Member, Proxy};
use kvorum_testkit::run;
use kvorum_testkit::tools::server_under_test;
use prost::Message;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::Code;

use crate::embed::raw::{Http2, frame};

/// A compressed message with its prefix.
pub fn compressed(message: &[u8]) -> Vec<u8> {
    let mut gzip = Vec::new();
    GzEncoder::new(message, Compression::fast()).read_to_end(&mut gzip).expect("memory can be read");
    [&[1], &frame(&gzip)[1..]].concat()
}

pub fn with_gzip(request: &mut http::Request<()>) {
    request.headers_mut().insert("grpc-encoding", "gzip".parse().expect("a value"));
}

#[test]
fn members_and_proxies_inflate_requests_up_to_their_limit() {
    let server = server_under_test();
    run(async {
        let member = Member::start(&server, &[]).expect("the member starts");
        let proxy = Proxy::start(&server, "grpc-proxy", &[member.url()], &[]).expect("the proxy starts");
        let client = member.client();
        let too_large = compressed(&vec![0; (4 << 20) + 1]);
        for (address, limit) in [(client.address.as_str(), 2 << 20), (proxy.address(), 4 << 20)] {
            let http2 = Http2::connect(address).await;
            let call = async |body: Vec<u8>| {
                http2.call("/etcdserverpb.KV/Put", body, with_gzip).await.expect("an answer").status()
            };
            let value = address.repeat(1000);
            let request = compressed(&put("a", &value).encode_to_vec());
            let statuses = futures_util::future::join_all((0..20).map(|_| call(request.clone()))).await;
            assert_eq!(statuses, vec![(0, String::new()); 20]);
            assert_eq!(client.get("a").await, Some(value));
            let text = format!("grpc: received message after decompression larger than max {limit}");
            assert_eq!(call(too_large.clone()).await, (Code::ResourceExhausted as i32, text));
            let (code, text) = call([&[1], &frame(b"this is not gzip")[1..]].concat()).await;
            assert!(
                code == Code::Internal as i32 && text.starts_with("grpc: failed to decompress the message"),
                "{text}"
            );

            // Each message of a stream says whether it is compressed.
            let renewal = pb::LeaseKeepAliveRequest { id: client.grant(600).await }.encode_to_vec();
            let body = [compressed(&renewal), frame(&renewal).to_vec(), compressed(&renewal)].concat();
            let answer = http2.call("/etcdserverpb.Lease/LeaseKeepAlive", body, with_gzip).await.expect("an answer");
            let mut answers = kvorum_api::framing::Unframer::default();
            answers.push(answer.body.clone());
            assert_eq!((answer.status().0, std::iter::from_fn(|| answers.take()).count()), (0, 3));
        }
    });
}

/// How many of ten pings are answered on an idle connection with TLS.
async fn answered_pings(address: &str, protocols: &[&str]) -> usize {
    let config = kvorum_client::Tls::new().insecure_skip_verify().rustls_config().expect("no files are needed");
    let mut config = Arc::unwrap_or_clone(config);
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    let socket = TcpStream::connect(address).await.expect("the port is open");
    let name = "localhost".try_into().expect("a name");
    let stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await.expect("a handshake");
    let (_sender, mut connection) = h2::client::Builder::new().handshake::<_, Bytes>(stream).await.expect("a preface");
    let mut ping_pong = connection.ping_pong().expect("the first use");
    tokio::spawn(connection);
    let mut answered = 0;
    while answered < 10 && ping_pong.ping(h2::Ping::opaque()).await.is_ok() {
        answered += 1;
    }
    answered
}

/// etcd serves a TLS port with gRPC's own server only if that port has no pages.
#[test]
fn pings_over_tls_are_limited_only_on_a_port_without_pages() {
    let server = server_under_test();
    run(async {
        let member = Member::start(&server, &["--auto-tls"]).expect("the member starts");
        assert_eq!(answered_pings(member.url().trim_start_matches("https://"), &["h2"]).await, 10);
        let pages = free_address().to_string();
        let flags = ["--auto-tls", &format!("--listen-client-http-urls=https://{pages}")];
        let member = Member::start(&server, &flags).expect("the member starts");
        assert_eq!(answered_pings(&pages, &["h2"]).await, 10);
        assert!(answered_pings(member.url().trim_start_matches("https://"), &["h2"]).await <= 4);
    });
}

#[test]
fn the_proxy_serves_http2_over_tls_without_negotiation() {
    let server = server_under_test();
    run(async {
        let member = Member::start(&server, &[]).expect("the member starts");
        let flags = ["--auto-tls", "--advertise-client-url="];
        let proxy = Proxy::start(&server, "grpc-proxy", &[member.url()], &flags).expect("the proxy starts");
        assert_ne!(answered_pings(proxy.address(), &[]).await, 0);
    });
}
