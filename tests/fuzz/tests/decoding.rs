//! Compares our decoder with the one that etcd 3.7.1 is built with. Both read random messages such as hostile clients
//! could write, and must accept the same ones with the same contents. etcd's decoder runs as a program.
//!
//! `KVORUM_DECODE_MESSAGES` sets the number of messages (50,000), `KVORUM_DECODE_SEED` the seed (1).

use std::io::{Read, Write};
use std::process::{Command, Stdio};

use bytes::Bytes;
use kvorum_api::descriptors::{Described, Fields};
use kvorum_api::etcdserverpb as pb;
use kvorum_api::raftpb;
use kvorum_interop::hostile;
use kvorum_interop::random::Random;
use kvorum_store::{DecodeError, check_entry_data, decode, decode_request, decode_txn};
use kvorum_testkit::tools;
use prost::Message;

/// An accepted message, encoded again by its decoder; `None` if it was refused.
type Found = Option<Bytes>;

/// A type of message, and how we read it.
struct Kind {
    name: &'static str,
    fields: Fields,
    read: fn(Bytes) -> Found,
    /// Decodes and encodes the output of etcd's decoder, to get our encoding of it.
    reencode: fn(&[u8]) -> Bytes,
}

fn encoded<E>(read: Result<impl Message, E>) -> Found {
    read.ok().map(|message| message.encode_to_vec().into())
}

fn reencode<M: Message + Default>(encoded: &[u8]) -> Bytes {
    M::decode(encoded).expect("etcd's encoder writes valid messages").encode_to_vec().into()
}

macro_rules! kinds {
    ($($package:ident::$kind:ident $name:literal),*) => {
        [$(Kind {
            name: $name,
            fields: $package::$kind::FIELDS,
            read: |message| encoded(decode::<$package::$kind>(&message)),
            reencode: reencode::<$package::$kind>,
        }),*]
    };
}

fn kinds() -> Vec<Kind> {
    let mut kinds = Vec::from(kinds![
        pb::PutRequest "etcdserverpb.PutRequest",
        pb::RangeRequest "etcdserverpb.RangeRequest",
        pb::DeleteRangeRequest "etcdserverpb.DeleteRangeRequest",
        pb::CompactionRequest "etcdserverpb.CompactionRequest",
        pb::WatchRequest "etcdserverpb.WatchRequest",
        pb::LeaseGrantRequest "etcdserverpb.LeaseGrantRequest",
        pb::AlarmRequest "etcdserverpb.AlarmRequest",
        pb::MemberAddRequest "etcdserverpb.MemberAddRequest",
        pb::AuthUserAddRequest "etcdserverpb.AuthUserAddRequest",
        pb::AuthRoleGrantPermissionRequest "etcdserverpb.AuthRoleGrantPermissionRequest",
        raftpb::ConfChange "raftpb.ConfChange"
    ]);
    kinds.push(Kind {
        name: "etcdserverpb.TxnRequest",
        fields: pb::TxnRequest::FIELDS,
        read: |message| encoded(decode_txn(&message)),
        reencode: reencode::<pb::TxnRequest>,
    });
    // Entries: everything that etcd's members write into the log.
    for _ in 0..8 {
        kinds.push(Kind {
            name: "etcdserverpb.InternalRaftRequest",
            fields: pb::InternalRaftRequest::FIELDS,
            read: |message| match decode_request(&message) {
                Err(DecodeError::NestedTooDeeply) => unreachable!("random messages are not nested so deeply"),
                read => encoded(read),
            },
            reencode: reencode::<pb::InternalRaftRequest>,
        });
    }
    kinds
}

/// Runs etcd's decoder on the messages.
fn run_etcd_decoder(decoder: &std::path::Path, messages: &[(&Kind, Bytes)]) -> Vec<Found> {
    let mut decoder = Command::new(decoder);
    let mut running = decoder.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the decoder starts");
    let mut question = running.stdin.take().expect("the input is piped");
    let mut answer = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for (kind, message) in messages {
                let length = u32::try_from(message.len()).expect("short").to_le_bytes();
                let name = [&[kind.name.len() as u8], kind.name.as_bytes()].concat();
                question.write_all(&[&name, &length[..], message].concat()).expect("the decoder reads all messages");
            }
        });
        running.stdout.take().expect("the output is piped").read_to_end(&mut answer).expect("the decoder answers");
    });
    assert!(running.wait().expect("the decoder ends").success());
    let mut rest = Bytes::from(answer);
    messages
        .iter()
        .map(|_| {
            let head = rest.split_to(5);
            let length = u32::from_le_bytes(head[1..].try_into().expect("four bytes"));
            let encoded = rest.split_to(length as usize);
            (head[0] == 1).then_some(encoded)
        })
        .collect()
}

#[test]
#[ignore = "needs Go"]
fn both_decoders_read_the_same() {
    let Some(decoder) = tools::or_skip(tools::go_program("decode")) else { return };
    let seed = tools::number("KVORUM_DECODE_SEED").unwrap_or(1);
    let count = tools::number("KVORUM_DECODE_MESSAGES").unwrap_or(50_000) as usize;
    let kinds = kinds();
    let mut random = Random::new(seed);
    let messages: Vec<(&Kind, Bytes)> = (0..count)
        .map(|number| {
            let kind = &kinds[number % kinds.len()];
            (kind, hostile::random_message(&mut random, kind.fields).into())
        })
        .collect();
    let answers = run_etcd_decoder(&decoder, &messages);
    let mut accepted = 0;
    let mut odd = 0;
    for ((kind, message), theirs) in messages.iter().zip(answers) {
        let theirs = theirs.map(|encoded| (kind.reencode)(&encoded));
        let ours = (kind.read)(message.clone());
        // We accept more entries than etcd does: those of the previous release.
        if theirs.is_none() && kind.name == "etcdserverpb.InternalRaftRequest" {
            continue;
        }
        assert!(ours == theirs, "seed {seed}, {}: {message:x?}\nours {ours:x?}\ntheirs {theirs:x?}", kind.name);
        accepted += usize::from(ours.is_some());
        odd += usize::from(ours.is_some_and(|ours| ours != *message));
    }
    println!("{count} messages, {accepted} accepted, {odd} of them not in their shortest form");
    assert!(accepted > count / 5 && odd > count / 10, "random messages cover all cases");
}

/// Random messages never reach these limits: how deep groups and transactions may be nested.
#[test]
#[ignore = "needs Go"]
fn both_decoders_have_the_same_limits() {
    let Some(decoder) = tools::or_skip(tools::go_program("decode")) else { return };
    let kinds = kinds();
    let of = |name: &str| kinds.iter().find(|kind| kind.name.ends_with(name)).expect("the type is listed");
    let groups = |depth: usize| Bytes::from([vec![0x7b; depth], vec![0x7c; depth]].concat());
    // Each level is a transaction with one operation, which is a transaction again. It is written from the inside out.
    let txns = |levels: usize, outermost: u8| {
        let mut reversed = Vec::new();
        for number in [4, 2].into_iter().cycle().take(2 * levels).chain([outermost]) {
            let mut outer = vec![number << 3 | 2];
            prost::encoding::encode_varint(reversed.len() as u64, &mut outer);
            reversed.extend(outer.iter().rev());
        }
        reversed.reverse();
        Bytes::from(reversed)
    };
    let put = of("PutRequest");
    let entry = of("InternalRaftRequest");
    let messages = [(put, groups(10_001)), (put, groups(10_002)), (entry, txns(4_999, 6)), (entry, txns(5_000, 6))];
    let theirs: Vec<bool> = run_etcd_decoder(&decoder, &messages).iter().map(Option::is_some).collect();
    let ours = messages.map(|(kind, message)| match kind.name {
        "etcdserverpb.PutRequest" => (kind.read)(message).is_some(),
        // Only checked, not decoded: dropping the result would need a larger stack.
        _ => check_entry_data(&message).is_ok(),
    });
    assert_eq!((theirs, ours), (vec![true, false, true, false], [true, false, true, false]));
}
