//! The flow-control windows of a member with little memory.

use kvorum_api::etcdserverpb::{LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest, watch_request::RequestUnion};
use kvorum_api::framing::frame_of;
use kvorum_api::v3electionpb::LeaderRequest;
use kvorum_testkit::client::{key_range, put};
use kvorum_testkit::process::Member;
use kvorum_testkit::{tools, wait};

use crate::bursts::{open, open_path};
use crate::frames::*;

const NARROW_BYTES: usize = 64 * 1024;
const CONNECTION_BYTES: usize = 4 << 20;
const FRAME_BYTES: usize = 16 * 1024;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const PADDED: u8 = 8;

/// A client that keeps the books of its connection's window, and of one stream's. The member may announce its initial
/// window only once.
struct Sender {
    client: Client,
    stream: u32,
    updated_bytes: usize,
    connection_bytes: usize,
}

impl Sender {
    fn connect(member: &Member) -> Self {
        let mut client = Client::connect_to(member.url().trim_start_matches("http://"));
        client.acknowledge();
        Self { client, stream: 0, updated_bytes: 0, connection_bytes: CONNECTION_BYTES }
    }

    fn open(&mut self, stream: u32, method: &str) {
        (self.stream, self.updated_bytes) = (stream, 0);
        self.client.send_bytes(&open(stream, method));
    }

    /// Sends requests in two flights, whatever their size. Like the JDK's client, it waits for a WINDOW_UPDATE.
    fn send_large(&mut self, stream: u32, method: &str, message: &[u8]) {
        self.open(stream, method);
        let (first, rest) = message.split_at(NARROW_BYTES);
        self.send(first);
        self.until_updated(rest.len());
        self.send(rest);
    }

    fn accept_responses(&mut self, bytes: u32) {
        self.client.send(SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &bytes.to_be_bytes()].concat());
    }

    fn send(&mut self, bytes: &[u8]) {
        for data in bytes.chunks(FRAME_BYTES) {
            while self.connection_bytes < data.len() {
                self.next();
            }
            self.connection_bytes -= data.len();
            self.client.send(DATA, 0, self.stream, data);
        }
    }

    fn until_updated(&mut self, bytes: usize) {
        while self.updated_bytes < bytes {
            self.next();
        }
    }

    fn until_response(&mut self) {
        while Some(self.next()).is_none_or(|frame| (frame.kind, frame.stream) != (DATA, self.stream)) {}
    }

    fn next(&mut self) -> Frame {
        let frame = self.client.next();
        assert!(![RST_STREAM, GOAWAY].contains(&frame.kind), "{:?}", frame.payload);
        assert_ne!((frame.kind, frame.flags), (SETTINGS, 0), "the member has changed its settings");
        if (frame.kind, frame.stream) == (WINDOW_UPDATE, self.stream) {
            self.updated_bytes += number(&frame.payload);
        } else if (frame.kind, frame.stream) == (WINDOW_UPDATE, 0) {
            self.connection_bytes += number(&frame.payload);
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
        sender.until_response();
    }
    let version = || kvorum_testkit::http::post(member.url(), "/v3/kv/range", r#"{"key":"a2V5","keys_only":true}"#).1;
    kvorum_testkit::run(wait::until_value("all puts are applied", version, |reply| reply.contains(r#""version":"3""#)));
}

#[test]
fn a_client_whose_next_write_does_not_fit_into_the_window_gets_more() {
    let member = small_member();
    let mut sender = Sender::connect(&member);
    sender.open(1, "KV/Put");
    sender.send(&frame_of(&put("key", vec![7; 1_400_000]))[..NARROW_BYTES / 2 + 1]);
    sender.until_updated(NARROW_BYTES);
}

#[test]
fn a_stream_gets_its_window_back_after_a_large_message() {
    let member = small_member();
    let mut sender = Sender::connect(&member);
    let message = creation(500_000);
    sender.send_large(1, "Watch/Watch", &message);
    sender.until_response();
    assert!(sender.updated_bytes >= message.len());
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

#[test]
fn a_stream_of_padded_frames_gets_more_window() {
    let member = small_member();
    let mut sender = Sender::connect(&member);
    sender.open(1, "Lease/LeaseKeepAlive");
    let padded = [&[255], &renewal()[..], &[0; 255]].concat();
    for _ in 0..NARROW_BYTES / padded.len() {
        sender.client.send(DATA, PADDED, 1, &padded);
    }
    sender.until_updated(NARROW_BYTES);
}

#[test]
fn a_stream_begins_with_a_narrow_window_that_small_requests_do_not_widen() {
    let member = small_member();
    let mut client = Client::connect_to(member.url().trim_start_matches("http://"));
    let settings = client.next();
    let window = settings.payload.chunks(6).find_map(|setting| setting.strip_prefix(&INITIAL_WINDOW_SIZE));
    assert_eq!((settings.kind, window.map(number)), (SETTINGS, Some(NARROW_BYTES)));

    let mut sender = Sender::connect(&member);
    sender.open(1, "Watch/Watch");
    sender.send(&creation(1_000));
    sender.until_response();
    sender.send(&creation(1_000));
    sender.until_response();
    assert_eq!(sender.updated_bytes, 0);
}

/// The member stops reading a stream whose client takes no responses.
#[test]
fn streams_that_are_not_read_count_as_memory_and_leave_room_for_the_other_calls_of_their_connection() {
    const STREAMS: u32 = 8;
    let member = small_member();
    let mut sender = Sender::connect(&member);
    sender.accept_responses(4 * NARROW_BYTES as u32);
    let streams = || (0..STREAMS).map(|number| 2 * number + 1);
    let held = || kvorum_testkit::http::metric(member.url(), "kvorum_memory_calls_bytes").expect("a gauge");

    let renewals = renewal().repeat(4_000_000 / renewal().len());
    streams().for_each(|stream| sender.send_large(stream, "Lease/LeaseKeepAlive", &renewals));
    let is_charged = |bytes: &f64| *bytes > f64::from(STREAMS) * 3_000_000.0;
    kvorum_testkit::run(wait::until_value("the requests are charged", held, is_charged));

    sender.send_large(2 * STREAMS + 1, "KV/Put", &frame_of(&put("key", vec![7; 1_000_000])));
    sender.client.send(DATA, END_STREAM, sender.stream, &[]);
    sender.until_response();

    streams().for_each(|stream| sender.client.send(RST_STREAM, 0, stream, &[0; 4]));
    kvorum_testkit::run(wait::until_value("the charge ends", held, |bytes| *bytes < 1_000_000.0));
}

/// Connects with wide windows for streams, and watches the key of [`creation`].
fn watcher(member: &Member, connection_window_update: &[u8]) -> Client {
    let stream = std::net::TcpStream::connect(member.url().trim_start_matches("http://")).expect("it listens");
    stream.set_nodelay(true).and(stream.set_read_timeout(Some(wait::LONG))).expect("the options can be set");
    let mut client = Client { stream };
    let settings = frame(SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &(1_u32 << 30).to_be_bytes()].concat());
    let watch = [open(1, "Watch/Watch"), frame(DATA, 0, 1, &creation(1))].concat();
    client.send_bytes(&[PREFACE, &settings, connection_window_update, &watch].concat());
    next_data(&mut client);
    client
}

fn next_data(client: &mut Client) -> Frame {
    std::iter::repeat_with(|| client.next()).find(|frame| frame.kind == DATA).expect("a frame")
}

const WATCHED_KEY: &str = "\x07";

/// eetcd decodes one message for each frame.
#[test]
fn short_events_leave_in_one_frame_each_also_after_their_client_has_paused() {
    const EVENTS: usize = 1_500;
    let member = small_member();
    let mut client = watcher(&member, &frame(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes()));
    kvorum_testkit::run(async {
        let writer = member.client();
        for _ in 0..EVENTS / 100 {
            futures_util::future::join_all((0..100).map(|_| writer.put(WATCHED_KEY, [7; 500]))).await;
        }
    });

    // The events fit into the stream's outbox, so each has a response of its own.
    for _ in 0..EVENTS {
        let data = next_data(&mut client);
        assert_eq!(data.payload.len(), 5 + number(&data.payload[1..5]));
    }
}

#[test]
fn a_watch_that_waits_for_memory_leaves_the_connections_window_to_the_replies_that_hold_it() {
    const READS: u32 = 2_500;
    let member = small_member();
    let mut client = watcher(&member, &[]);
    kvorum_testkit::run(async {
        member.client().put("large", [7; 60_000]).await;
        member.client().put(WATCHED_KEY, vec![7; 300_000]).await;
    });

    // The event uses up the connection's window, and the replies then take all grants.
    let mut received_bytes = 0;
    while received_bytes < NARROW_BYTES - 100 {
        received_bytes += next_data(&mut client).payload.len();
    }
    let read = |stream| [open(stream, "KV/Range"), frame(DATA, END_STREAM, stream, &frame_of(&key_range("large")))];
    client.send_bytes(&Vec::from_iter((1..=READS).flat_map(|number| read(2 * number + 1))).concat());
    let held = || kvorum_testkit::http::metric(member.url(), "kvorum_memory_calls_bytes");
    kvorum_testkit::run(wait::until_value("unsent replies fill the memory", held, |bytes| *bytes > Some(70e6)));

    // Closed connections free memory at the next measurement, and a further reply would then wake this connection too.
    std::thread::sleep(std::time::Duration::from_secs(2));

    // The watch is first in line for this window.
    client.send(WINDOW_UPDATE, 0, 0, &(FRAME_BYTES as u32).to_be_bytes());
    next_data(&mut client);

    client.send(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes());
    for _ in 0..READS {
        while Some(client.next()).is_none_or(|frame| frame.kind != HEADERS || frame.flags & END_STREAM == 0) {}
    }
}

#[test]
fn observers_that_do_not_read_share_the_leaders_value_and_block_no_other_call() {
    const OBSERVERS: u32 = 150;
    const VALUE_BYTES: usize = 1_000_000;
    let member = small_member();
    kvorum_testkit::run(async {
        member.client().put("election/leader", vec![7; VALUE_BYTES]).await;
    });

    // Each stream gets HTTP/2's default window, of which the client gives nothing back.
    let mut client = Client::connect_to(member.url().trim_start_matches("http://"));
    let request = frame_of(&LeaderRequest { name: "election".into() });
    for stream in (0..OBSERVERS).map(|number| 2 * number + 1) {
        client.send_bytes(&open_path(stream, "/v3electionpb.Election/Observe"));
        client.send(DATA, END_STREAM, stream, &request);
        let mut received_bytes = 0;
        while received_bytes < NARROW_BYTES - 1 {
            received_bytes += next_data(&mut client).payload.len();
        }
    }

    let stream = 2 * OBSERVERS + 1;
    let request = frame_of(&key_range("election/leader"));
    client.send_bytes(&[open(stream, "KV/Range"), frame(DATA, END_STREAM, stream, &request)].concat());
    assert_eq!(next_data(&mut client).stream, stream);

    client.send(WINDOW_UPDATE, 0, 1, &(VALUE_BYTES as u32).to_be_bytes());
    let mut received_bytes = NARROW_BYTES - 1;
    while received_bytes < VALUE_BYTES {
        let data = next_data(&mut client);
        received_bytes += if data.stream == 1 { data.payload.len() } else { 0 };
    }
}
