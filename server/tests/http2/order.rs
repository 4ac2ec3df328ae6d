//! Pipelined requests: what one connection sends without waiting for responses, and the order in which it takes effect.

use std::collections::BTreeMap;

use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{PutRequest, PutResponse, WatchCreateRequest, WatchRequest, WatchResponse};
use kvorum_embedded::Member;
use prost::Message;

use crate::frames::{Client, DATA, END_HEADERS, END_STREAM, HEADERS, frame};

/// The header block of a call, without adding to the HPACK table.
fn head(path: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    for (index, value) in [(4, path), (1, "localhost")] {
        block.extend_from_slice(&[index, value.len() as u8]);
        block.extend_from_slice(value.as_bytes());
    }
    block.extend_from_slice(crate::CONTENT_TYPE);
    block
}

fn message(message: &impl Message) -> Vec<u8> {
    let mut framed = vec![0];
    framed.extend_from_slice(&(message.encoded_len() as u32).to_be_bytes());
    framed.extend_from_slice(&message.encode_to_vec());
    framed
}

fn open_watch(stream: u32) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, stream, &head("/etcdserverpb.Watch/Watch"))
}

fn create_watch(stream: u32, key: &str) -> Vec<u8> {
    let create = WatchCreateRequest { key: key.to_owned().into(), ..WatchCreateRequest::default() };
    frame(DATA, 0, stream, &message(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }))
}

fn put(stream: u32, key: &str) -> Vec<u8> {
    let put = PutRequest { key: key.to_owned().into(), ..PutRequest::default() };
    let head = frame(HEADERS, END_HEADERS, stream, &head("/etcdserverpb.KV/Put"));
    [head, frame(DATA, END_STREAM, stream, &message(&put))].concat()
}

/// The bytes received so far on each stream.
#[derive(Default)]
struct Answers(BTreeMap<u32, Vec<u8>>);

impl Answers {
    /// Waits for the next message of a stream.
    fn next<M: Message + Default>(&mut self, client: &mut Client, stream: u32) -> M {
        loop {
            let bytes = self.0.entry(stream).or_default();
            if let Some((prefix, rest)) = bytes.split_first_chunk::<5>() {
                let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
                if rest.len() >= length {
                    let message = M::decode(&rest[..length]).expect("the member sends messages");
                    bytes.drain(..5 + length);
                    return message;
                }
            }
            let frame = client.next();
            if frame.kind == DATA {
                self.0.entry(frame.stream).or_default().extend(frame.payload);
            }
        }
    }
}

/// A watch and then a put, without waiting for "created": the watch sees the put. This holds on new and on existing
/// streams, and when the thread already has other proposals to commit.
#[test]
fn a_watch_sees_what_is_put_behind_it_on_its_connection() {
    let member = Member::start_with(|config| config.requests.connection_threads = 1);
    let mut client = Client::connect(&member);
    let mut answers = Answers::default();
    let mut stream = 1;
    for round in 0..10 {
        for (how, parts) in [("a new stream", 1), ("a stream that was opened just before", 2), ("an old stream", 3)] {
            let watch = stream;
            let before = stream + 2;
            let after = stream + 4;
            stream += 6;
            let mut sent = open_watch(watch);
            if parts > 1 {
                client.send_bytes(&std::mem::take(&mut sent));
            }
            if parts > 2 {
                client.send_bytes(&create_watch(watch, "other"));
                assert!(answers.next::<WatchResponse>(&mut client, watch).created);
            }
            sent.extend(put(before, "before"));
            sent.extend(create_watch(watch, "key"));
            sent.extend(put(after, "key"));
            client.send_bytes(&sent);
            let created: WatchResponse = answers.next(&mut client, watch);
            let put: PutResponse = answers.next(&mut client, after);
            let created = created.header.expect("a header");
            let put = put.header.expect("a header");
            assert!(created.revision < put.revision, "{how}, round {round}: created at {}", created.revision);
            let event: WatchResponse = answers.next(&mut client, watch);
            assert_eq!(event.events.len(), 1, "{how}, round {round}");
        }
    }
}

/// eetcd decodes one message for each frame.
#[test]
fn each_message_of_a_stream_begins_a_frame() {
    const COUNT: usize = 50;
    let member = Member::start();
    let mut client = Client::connect(&member);
    let renewal = message(&kvorum_api::etcdserverpb::LeaseKeepAliveRequest { id: 7 });
    let mut requests = open_watch(1);
    requests.extend((0..COUNT).flat_map(|_| create_watch(1, "key")));
    requests.extend(frame(HEADERS, END_HEADERS, 3, &head("/etcdserverpb.Lease/LeaseKeepAlive")));
    requests.extend(frame(DATA, 0, 3, &renewal.repeat(COUNT)));
    requests.extend(put(5, "key"));
    client.send_bytes(&requests);

    // Each watcher is created and gets an event, each renewal is answered, and so is the put.
    for _ in 0..3 * COUNT + 1 {
        let data = std::iter::repeat_with(|| client.next()).find(|frame| frame.kind == DATA).expect("a frame");
        let length = u32::from_be_bytes(data.payload[1..5].try_into().expect("four bytes"));
        assert_eq!(data.payload.len(), 5 + length as usize, "stream {}", data.stream);
    }
}
