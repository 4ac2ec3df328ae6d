//! The JSON gateway. The first byte selects a method, and whether the rest is the body of a request or the frames of a
//! reply; the second is a length.
//!
//! Chunk boundaries, and the steps in which a request is converted, make no difference. A converted request, written as
//! JSON, means the same request.

use bytes::Bytes;
use kvorum_api::descriptors::{self, MethodDescriptor};
use kvorum_gateway::JsonError;
use kvorum_gateway::body::{BodyReader, Encoder};
use kvorum_gateway::reply::{Json, LatestConversions, ReplyWriter};

use crate::input::Input;

/// Together they have every kind of field.
const METHODS: [&str; 8] = [
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Cluster/MemberAdd",
    "/etcdserverpb.Auth/RoleGrantPermission",
    "/etcdserverpb.Maintenance/Alarm",
];

type Messages = Vec<Result<Vec<u8>, JsonError>>;

pub fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let selector = input.byte();
    let length = usize::from(input.byte()).max(1);
    let rest = input.rest();
    let path = METHODS[usize::from(selector) % METHODS.len()];
    let method = descriptors::method(path).expect("the method exists");
    match selector & 0x80 {
        0 => request(method, rest, length),
        _ => {
            let is_stream = selector & 0x40 != 0;
            let whole = reply(method.response, rest, usize::MAX, is_stream);
            assert!(reply(method.response, rest, length, is_stream) == whole);
        }
    }
}

fn request(method: &MethodDescriptor, body: &[u8], length: usize) {
    let messages = read(method, body, usize::MAX);
    assert!(read(method, body, length) == messages, "chunk boundaries and steps make no difference");
    for message in messages.iter().flatten() {
        let json = written(method, message);
        let again = read(method, json.as_bytes(), usize::MAX);
        let [Ok(again)] = &again[..] else { panic!("{json} is refused: {again:?}") };
        assert_eq!(written(method, again), json);
    }
}

/// The messages of a body that arrives in chunks of this length and is converted in steps of this length.
fn read(method: &MethodDescriptor, body: &[u8], length: usize) -> Messages {
    let encode = |mut encoder: Encoder| loop {
        if let Some(encoded) = encoder.advance(length) {
            return encoded;
        }
    };
    let mut reader = BodyReader::new(method.request);
    let mut messages = Messages::new();
    for chunk in body.chunks(length) {
        let mut chunk = Bytes::copy_from_slice(chunk);
        while let Some(value) = reader.read(&mut chunk) {
            let is_invalid = value.is_err();
            messages.push(value.and_then(encode));
            if is_invalid {
                return messages;
            }
        }
    }
    messages.extend(reader.finish().map(|value| value.and_then(encode)));
    messages
}

fn written(method: &MethodDescriptor, message: &[u8]) -> String {
    let length = u32::try_from(message.len()).expect("an input is short").to_be_bytes();
    reply(method.request, &[&[0], &length[..], message].concat(), usize::MAX, false)
}

/// Converts the frames twice, because the second reply may share what was converted for the first.
fn reply(fields: descriptors::Fields, frames: &[u8], length: usize, is_stream: bool) -> String {
    let mut latest = LatestConversions::default();
    let mut convert = || {
        let mut writer = ReplyWriter::new(fields, is_stream);
        let mut json = Json::default();
        for piece in frames.chunks(length) {
            writer.write(Bytes::copy_from_slice(piece), &mut latest, &mut json);
        }
        let pieces: Vec<Bytes> = std::iter::from_fn(|| json.take()).collect();
        String::from_utf8(pieces.concat()).expect("JSON is text")
    };
    let first = convert();
    assert!(convert() == first);
    first
}
