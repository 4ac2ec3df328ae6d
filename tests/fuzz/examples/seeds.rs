//! Writes the first inputs for fuzzing into `tests/fuzz/corpus`, encoded by our own code: `cargo run -p kvorum-fuzzing
//! --example seeds`. Their names begin with `seed-`; the other inputs there were found by fuzzing.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use bytes::BytesMut;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{InternalRaftRequest, PutRequest, RequestOp, TxnRequest};
use kvorum_api::mvccpb::KeyValue;
use kvorum_api::raftpb::{ConfState, Entry, EntryType, Message, MessageType};
use kvorum_api::{LogEntry, LogIndex, MemberId, Term};
use kvorum_disk::bolt::BoltWriter;
use kvorum_disk::file::{SimulatedFileSystem, read_whole};
use kvorum_disk::{
    FileSystem, HardState, OpenMode, SnapDirectory, SnapshotFile, Wal, WalMetadata, WalOptions, WalSnapshot,
};
use kvorum_fuzzing::certificates::{authority_key, join};
use kvorum_peer::framing::{Encoder, StreamKind, encode_message};
use prost::Message as _;

fn main() -> io::Result<()> {
    seed("archive", "removed", &[&[3, 0]])?;
    seed("archive", "renamed", &[&[3, 1, 0, 27, 0, 1, 1], b"7"])?;
    seed("archive", "damaged", &[&[7, 2, 0, 200, 0, 1, 1], b"x"])?;
    let jump = br#""jumps":[{"index":9,"revision":9,"from":1800000009000000,"to":5}],"readings":[[0,5]],"#;
    seed("archive", "clock", &[&[3, 3, 0, 1, 0, 0, jump.len() as u8], jump])?;
    seed("archive", "records", &[&[8, 4, 0, 9, 0, 1, 1], b"x"])?;
    seed("wal", "log", &[&[0], &log()])?;
    seed("bolt", "file", &[&[0], &database()])?;
    seed("bolt", "file-made-right", &[&[1, 2], &database()])?;
    seed("snap", "file", &[&[0], &snapshot()])?;
    let stream = |kind| {
        let mut buffer = BytesMut::new();
        let mut encoder = Encoder::new(kind);
        encoder.heartbeat(&mut buffer);
        (0..3).for_each(|number| encoder.encode(&append(number * 2), &mut buffer));
        buffer
    };
    seed("peer_frames", "messages", &[&[0, 1, 2, 3, 4], &stream(StreamKind::Message)])?;
    seed("peer_frames", "appends", &[&[1, 1, 2, 3, 4], &stream(StreamKind::Append)])?;
    let mut envelope = BytesMut::new();
    encode_message(&append(3), &mut envelope);
    seed("peer_frames", "database", &[&[2, 5], &envelope, b"database"])?;
    seed("peer_frames", "posted", &[&[3], &append(3).encode_to_vec()])?;
    seed("peer_messages", "append", &[&[0, 0, 0, 8, 40], &append(0).encode_to_vec(), &[13, 15]])?;
    requests()?;
    chains()?;
    seed("tokens", "claims", &[&[1, 0], br#"{"exp":99999999999,"revision":3,"username":"root"}"#])?;
    seed("tokens", "options", &[&[4], b"sign-method=HS256,priv-key=file,ttl=5m"])?;
    let file = "name: one\nlisten-client-urls: http://127.0.0.1:2379\nclient-transport-security:\n  auto-tls: true\n";
    let txn =
        r#"{"compare":[{"key":"YQ==","target":"VERSION","version":"0"}],"success":[{"requestPut":{"key":"YQ=="}}]}"#;
    seed("json", "txn", &[&[0, 7], txn.as_bytes()])?;
    seed(
        "json",
        "watch",
        &[&[3, 9], br#"{"create_request":{"key":"YQ==","filters":["NOPUT"]}} {"cancel_request":{}}"#],
    )?;
    seed("json", "member", &[&[5, 1], br#"{"peerURLs":["http://a:1"],"isLearner":true,"unknown":[{}]}"#])?;
    seed("json", "reply", &[&[0x81, 3, 0, 0, 0, 0, 9, 0x12, 5, 0x0a, 1, b'a', 0x18, 5, 0x20, 1]])?;
    seed("config", "file", &[&[0], file.as_bytes()])?;
    seed("config", "variables", &[&[1], b"NAME=one\nQUOTA_BACKEND_BYTES=100\nELECTION_TIMEOUT=1000"])?;
    seed("config", "words", &[&[2], b"--name\none\n--heartbeat-interval=100"])?;
    seed("config", "url", &[&[3], b"http://[::1]:2379"])?;
    seed("command_line", "put", &[&[0, 2], b"key\nvalue\n--lease=10\n--prev-kv"])?;
    seed("command_line", "completion", &[&[4], b"get\n--"])?;
    seed("command_line", "duration", &[&[6], b"1h2m3.5s"])?;
    seed(
        "headers",
        "blocks",
        &[&[0, 3, 0x82, 0x86, 0x84, 14, 0x41, 0x8c], b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"],
    )?;
    seed("headers", "authority", &[&[2, 3, 0, 28, 0x83, 0x86, 0x84, 0x01, 22], b"http://127.0.0.1:2379/x"])
}

/// Writes the concatenated parts as one input.
fn seed(target: &str, name: &str, parts: &[&[u8]]) -> io::Result<()> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target);
    fs::create_dir_all(&folder)?;
    fs::write(folder.join(format!("seed-{name}")), parts.concat())
}

/// A key, its certificate, an intermediate with constraints and a root, for each algorithm.
fn chains() -> io::Result<()> {
    use rcgen::{
        BasicConstraints, CertificateParams, CidrSubnet, CrlDistributionPoint, CustomExtension, DnType,
        ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, SanType,
    };
    let parameters = |name: &str| {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign];
        parameters.use_authority_key_identifier_extension = true;
        // The policy 1.2.3.
        let policies = b"\x30\x06\x30\x04\x06\x02\x2a\x03".to_vec();
        parameters.custom_extensions = vec![CustomExtension::from_oid_content(&[2, 5, 29, 32], policies)];
        parameters
    };
    let [root, mut between, mut leaf] = ["root", "between", "leaf"].map(parameters);
    let requires_policy = b"\x30\x03\x80\x01\x00".to_vec();
    between.custom_extensions.push(CustomExtension::from_oid_content(&[2, 5, 29, 36], requires_policy));
    between.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("test".into()), GeneralSubtree::Rfc822Name("a.test".into())],
        excluded_subtrees: vec![GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([10, 0, 0, 0], 8))],
    });
    leaf.is_ca = IsCa::ExplicitNoCa;
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    leaf.crl_distribution_points = vec![CrlDistributionPoint { uris: vec!["http://a.test/list".into()] }];
    let text = |text: &str| text.try_into().expect("ASCII");
    leaf.subject_alt_names = vec![
        SanType::DnsName(text("*.a.test")),
        SanType::Rfc822Name(text("me@a.test")),
        SanType::URI(text("spiffe://a.test/me")),
        SanType::IpAddress([192, 0, 2, 1].into()),
    ];
    for (name, algorithm) in [
        ("ed25519", &rcgen::PKCS_ED25519),
        ("p256", &rcgen::PKCS_ECDSA_P256_SHA256),
        ("p521", &rcgen::PKCS_ECDSA_P521_SHA512),
        ("rsa", &rcgen::PKCS_RSA_SHA256),
    ] {
        let is_signed_again = name == "ed25519";
        let [root_key, between_key, key] = [(); 3].map(|()| match is_signed_again {
            true => KeyPair::try_from(authority_key().to_pkcs8v1().expect("a key").as_ref()).expect("a key"),
            false => KeyPair::generate_for(algorithm).expect("a key"),
        });
        let chain = [
            leaf.signed_by(&key, &Issuer::from_params(&between, &between_key)),
            between.signed_by(&between_key, &Issuer::from_params(&root, &root_key)),
            root.self_signed(&root_key),
        ];
        let chain = chain.map(|certificate| certificate.expect("a certificate").der().to_vec());
        seed("certificates", name, &[&[is_signed_again.into(), 0, 4], &join(&[key.serialize_der()]), &join(&chain)])?;
    }
    Ok(())
}

fn log() -> Vec<u8> {
    let disk = SimulatedFileSystem::new();
    let folder = Path::new("/wal");
    let metadata = WalMetadata { node_id: MemberId(1), cluster_id: 2 };
    let mut wal = Wal::create(Arc::new(disk.clone()), folder, metadata, WalOptions::default())
        .expect("the simulated disk writes");
    for index in 1..4 {
        let entry =
            LogEntry { kind: EntryType::EntryNormal, term: Term(1), index: LogIndex(index), data: "data".into() };
        wal.append(&[entry], Some(&HardState { term: Term(1), vote: Some(MemberId(1)), commit: LogIndex(index) }))
            .expect("the simulated disk writes");
    }
    let conf_state = Some(ConfState { voters: vec![1], ..ConfState::default() });
    wal.save_snapshot(&WalSnapshot { index: LogIndex(2), term: Term(1), conf_state })
        .expect("the simulated disk writes");
    let file = disk.open(wal.segment_path(), OpenMode::Read).expect("the file was written");
    let mut contents = read_whole(&*file).expect("the simulated disk reads");
    // The preallocated zeros after the records add nothing.
    contents.truncate(1024);
    contents
}

fn key_value(number: i64) -> KeyValue {
    KeyValue {
        key: format!("key-{number}").into(),
        create_revision: number,
        mod_revision: number,
        version: 1,
        value: "value".into(),
        lease: 0,
    }
}

fn database() -> Vec<u8> {
    let disk = SimulatedFileSystem::new();
    let path = Path::new("/db");
    let mut writer = BoltWriter::create(&disk, path).expect("the simulated disk writes");
    writer.begin_bucket(b"key", 0).expect("the simulated disk writes");
    for number in 2..5_i64 {
        let revision = kvorum_store::Revision::new(number, 0).to_key();
        writer.put(&revision, &key_value(number).encode_to_vec()).expect("the simulated disk writes");
    }
    writer.end_bucket().expect("the simulated disk writes");
    writer.finish(false).expect("the simulated disk writes");
    read_whole(&*disk.open(path, OpenMode::Read).expect("the file was written")).expect("the simulated disk reads")
}

fn snapshot() -> Vec<u8> {
    let disk = SimulatedFileSystem::new();
    let folder = SnapDirectory::open(Arc::new(disk.clone()), Path::new("/snap")).expect("the simulated disk writes");
    let conf_state = ConfState { voters: vec![1, 2, 3], ..ConfState::default() };
    let snapshot = SnapshotFile { index: LogIndex(5), term: Term(2), conf_state, data: "members".into() };
    let path = folder.save(&snapshot).expect("the simulated disk writes");
    read_whole(&*disk.open(&path, OpenMode::Read).expect("the file was written")).expect("the simulated disk reads")
}

fn append(index: u64) -> Message {
    let entry = |index| Entry { r#type: Some(0), term: Some(1), index: Some(index), data: Some("data".into()) };
    Message {
        r#type: Some(MessageType::MsgApp.into()),
        from: Some(2),
        to: Some(1),
        term: Some(1),
        log_term: Some(1),
        index: Some(index),
        commit: Some(index),
        entries: vec![entry(index + 1), entry(index + 2)],
        ..Message::default()
    }
}

fn requests() -> io::Result<()> {
    let put = PutRequest { key: "key".into(), value: "value".into(), lease: 7, ..PutRequest::default() };
    let op = RequestOp { request: Some(Request::RequestPut(put.clone())) };
    let inner = TxnRequest { success: vec![op.clone()], ..TxnRequest::default() };
    let nested = RequestOp { request: Some(Request::RequestTxn(inner)) };
    let txn = TxnRequest { success: vec![op], failure: vec![nested], ..TxnRequest::default() };
    let message = put.encode_to_vec();
    let frame = [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat();
    seed("requests", "body", &[&[0, 0, 3], &frame, &frame])?;
    seed("requests", "put", &[&[1, 1], &message])?;
    seed("requests", "put-in-entry", &[&[2, 0, 5], &[1; 8], &message])?;
    seed("requests", "txn-in-entry", &[&[2, 3, 0], &[1; 8], &txn.encode_to_vec()])?;
    let entry = InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() };
    seed("requests", "entry", &[&[3], &entry.encode_to_vec()])?;
    let version = b"\x08\x2a\x12\x03PUT\x1a\x0a/0/version\x22\x053.4.0";
    seed("requests", "entry-v2", &[&[3], version])?;
    seed("requests", "stored-key", &[&[4], &key_value(3).encode_to_vec()])?;
    seed("requests", "time-limit", &[&[5], b"4999m"])
}
