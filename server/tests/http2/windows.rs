//! The flow-control windows for the requests of a member with little memory.

use kvorum_api::etcdserverpb::kv_client::KvClient;
use kvorum_api::etcdserverpb::lease_client::LeaseClient;
use kvorum_api::etcdserverpb::{LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest, watch_request::RequestUnion};
use kvorum_api::framing::frame_of;
use kvorum_testkit::client::put;
use kvorum_testkit::process::Member;
use kvorum_testkit::{tools, wait};
use tonic::transport::Endpoint;

use crate::bursts::open;
use crate::frames::*;

const NARROW_BYTES: usize = 64 * 1024;
const FRAME_BYTES: usize = 16 * 1024;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];

/// A client that counts the window updates for one stream.
struct Sender {
    client: Client,
    stream: u32,
    updated_bytes: usize,
}

impl Sender {
    fn connect(member: &Member) -> Self {
        let mut client = Client::connect_to(member.url().trim_start_matches("http://"));
        client.acknowledge();
        Self { client, stream: 0, updated_bytes: 0 }
    }

    /// Sends requests in two flights, whatever their size, and returns when the windows are narrow again.
    fn send_large(&mut self, stream: u32, method: &str, message: &[u8]) {
        (self.stream, self.updated_bytes) = (stream, 0);
        self.client.send_bytes(&open(stream, method));
        let (first, rest) = message.split_at(NARROW_BYTES);
        self.send(first);
        assert!(self.until_new_window() >= message.len());
        self.send(rest);
        assert_eq!(self.until_new_window(), NARROW_BYTES);
    }

    fn accept_responses(&mut self, bytes: u32) {
        self.client.send(SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &bytes.to_be_bytes()].concat());
    }

    fn send(&mut self, bytes: &[u8]) {
        bytes.chunks(FRAME_BYTES).for_each(|data| self.client.send(DATA, 0, self.stream, data));
    }

    fn until_new_window(&mut self) -> usize {
        loop {
            let frame = self.next();
            if let (SETTINGS, Some(size)) = (frame.kind, frame.payload.strip_prefix(&INITIAL_WINDOW_SIZE)) {
                self.client.send(SETTINGS, ACK, 0, &[]);
                return number(size);
            }
        }
    }

    fn next(&mut self) -> Frame {
        let frame = self.client.next();
        assert!(![RST_STREAM, GOAWAY].contains(&frame.kind), "{:?}", frame.payload);
        if (frame.kind, frame.stream) == (WINDOW_UPDATE, self.stream) {
            self.updated_bytes += number(&frame.payload);
        }
        frame
    }
}

fn number(bytes: &[u8]) -> usize {
    u32::from_be_bytes(bytes.try_into().expect("four bytes")) as usize
}

fn small_member() -> Member {
    Member::start(&tools::kvorum(), &["--memory-limit-bytes=268435456"]).expect("the member starts")
}

fn creation(key_bytes: usize) -> Vec<u8> {
    let create = WatchCreateRequest { key: vec![7; key_bytes].into(), ..Default::default() };
    frame_of(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).into()
}

fn renewal() -> Vec<u8> {
    frame_of(&LeaseKeepAliveRequest { id: i64::MAX }).into()
}

#[test]
fn the_rest_of_a_large_request_takes_one_round_trip() {
    let member = small_member();
    let mut sender = Sender::connect(&member);
    for stream in [1, 3, 5] {
        sender.send_large(stream, "KV/Put", &frame_of(&put("key", vec![7; 1_400_000])));
        sender.client.send(DATA, END_STREAM, stream, &[]);
    }
    let version = || kvorum_testkit::http::post(member.url(), "/v3/kv/range", r#"{"key":"a2V5","keys_only":true}"#).1;
    kvorum_testkit::run(wait::until_value("all puts are applied", version, |reply| reply.contains(r#""version":"3""#)));
}

#[test]
fn a_stream_gets_its_window_back_after_a_large_message() {
    let member = small_member();
    let mut sender = Sender::connect(&member);
    let message = creation(500_000);
    sender.send_large(1, "Watch/Watch", &message);

    while NARROW_BYTES + sender.updated_bytes <= message.len() {
        sender.next();
    }
}

#[test]
fn the_rest_of_a_burst_of_small_requests_takes_one_round_trip() {
    // The window ends between two creations, and within a renewal.
    assert_eq!([creation(1_013), renewal()].map(|message| NARROW_BYTES % message.len()), [0, 1]);

    let member = small_member();
    for (method, message) in [("Watch/Watch", creation(1_013)), ("Lease/LeaseKeepAlive", renewal())] {
        let mut sender = Sender::connect(&member);
        sender.accept_responses(1 << 30);
        sender.send_large(1, method, &message.repeat(1_000_000 / message.len()));
    }
}

/// Each of these clients could still send 4 MiB that no budget counts.
#[test]
fn few_connections_are_wide_if_none_confirms_that_it_is_narrow_again() {
    let member = small_member();
    let message = frame_of(&put("key", vec![7; NARROW_BYTES]));
    let mut senders: Vec<Sender> = (0..20).map(|_| Sender { stream: 1, ..Sender::connect(&member) }).collect();

    let mut wide = 0;
    for sender in &mut senders {
        sender.client.send_bytes(&open(1, "KV/Put"));
        let (first, rest) = message.split_at(NARROW_BYTES);
        sender.send(first);

        let (mut rest, mut is_wide) = (Some(rest), false);
        loop {
            let frame = sender.next();
            if (frame.kind, frame.flags, is_wide) == (SETTINGS, 0, false) {
                is_wide = true;
                sender.client.send(SETTINGS, ACK, 0, &[]);
            } else if frame.kind == HEADERS && frame.flags & END_STREAM != 0 {
                break;
            }
            // A wide window needs no update.
            if let Some(rest) = rest.take_if(|_| is_wide || sender.updated_bytes > 0) {
                sender.client.send(DATA, END_STREAM, 1, rest);
            }
        }
        wide += usize::from(is_wide);
    }
    // An empty budget has room for 13. The connections themselves take some of it.
    assert_eq!(wide, 12);
}

/// The member stops reading from a client that takes no responses. No budget counts what that client has sent.
#[test]
fn few_connections_get_wide_while_their_requests_stay_unread() {
    let member = small_member();
    let renewals = renewal().repeat(100_000);
    let (first, rest) = renewals.split_at(NARROW_BYTES);

    let stall_if_wide = |_| {
        let mut sender = Sender { stream: 1, ..Sender::connect(&member) };
        sender.accept_responses(500_000);
        sender.client.send_bytes(&open(1, "Lease/LeaseKeepAlive"));
        sender.send(first);

        // All responses are as long as the first. The member has chosen the window before it sends the last one.
        let (mut responses, mut is_wide) = (Vec::new(), false);
        while responses.is_empty() || responses.len() / (5 + number(&responses[1..5])) < first.len() / renewal().len() {
            let frame = sender.next();
            is_wide |= (frame.kind, frame.flags) == (SETTINGS, 0);
            responses.extend(frame.payload.iter().filter(|_| frame.kind == DATA));
        }

        is_wide.then(|| {
            sender.client.send(SETTINGS, ACK, 0, &[]);
            sender.send(rest);
            sender
        })
    };

    let mut stalled = Vec::from_iter((0..10).filter_map(stall_if_wide));
    assert_eq!(Vec::from_iter(stalled.iter_mut().map(Sender::until_new_window)), [NARROW_BYTES; 10]);
    stalled.extend((0..10).filter_map(stall_if_wide));
    assert!(stalled.len() <= 13, "{} connections have got wide windows", stalled.len());
}

#[test]
fn a_stream_that_is_not_read_leaves_room_for_the_other_calls_of_its_connection() {
    let member = small_member();
    kvorum_testkit::run(async {
        let endpoint = Endpoint::from_shared(member.url().to_owned()).expect("a member's URL is valid");
        let channel = endpoint.initial_stream_window_size(NARROW_BYTES as u32).connect_lazy();
        let renewals = futures_util::stream::repeat(LeaseKeepAliveRequest { id: i64::MAX });
        let _unread = LeaseClient::new(channel.clone()).lease_keep_alive(renewals).await.expect("the stream opens");

        // Each large put widens the window of the renewals too.
        let mut kv = KvClient::new(channel);
        for _ in 0..20 {
            let answered = tokio::time::timeout(wait::LONG, kv.put(put("key", vec![7; 1_000_000]))).await;
            answered.expect("the put is answered").expect("the put succeeds");
        }
    });
}
