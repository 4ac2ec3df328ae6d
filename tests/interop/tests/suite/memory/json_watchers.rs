//! The JSON gateway collects each message of a watch before it sends it as one chunk.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum_testkit::http::Chunks;
use kvorum_testkit::process::Member;
use serde_json::Value;

use super::{MEGABYTE, delete_all, start};

fn watch(member: &Member) -> Chunks {
    let request = r#"{"create_request":{"key":"AA==","range_end":"AA==","prev_kv":true}}"#;
    let mut chunks = Chunks::post(member.url(), "/v3/watch", request);
    assert!(chunks.next().is_some_and(|chunk| chunk.contains("created")));
    chunks
}

#[tokio::test]
async fn a_fleet_gets_whole_messages_beside_watchers_that_never_read() {
    let Some((member, peak)) = start() else { return };
    let _stalled = Vec::from_iter((0..20).map(|_| watch(&member)));
    // A watcher that has waited for memory may get several events in one message.
    let read = |mut chunks: Chunks| {
        std::thread::spawn(move || {
            let mut events = 0;
            while events < 3 {
                let chunk = chunks.find(|chunk| chunk != "\n").expect("the watch continues");
                assert!(chunk.starts_with(r#"{"result":"#) && chunk.ends_with("}]}}"), "{} bytes", chunk.len());
                events += chunk.matches(r#"{"kv":"#).count();
            }
        })
    };
    let readers = Vec::from_iter((0..60).map(|_| read(watch(&member))));
    for _ in 0..3 {
        member.client().put("large", vec![7; MEGABYTE]).await;
    }

    readers.into_iter().for_each(|reader| reader.join().expect("it gets whole messages"));
    peak.check();
}

/// A copy for each stalled watcher would use up the memory for calls. The puts and the reader would then wait until the
/// member has closed those watchers.
#[tokio::test]
async fn stalled_watchers_of_the_same_keys_share_their_messages() {
    let Some((member, peak)) = start() else { return };
    let _stalled = Vec::from_iter((0..20).map(|_| watch(&member)));
    // No part of the value is like another. Together, the puts are more than the sockets can buffer.
    let value = Vec::from_iter((0..MEGABYTE as u32 / 4).flat_map(u32::to_le_bytes));
    let encoded = STANDARD.encode(&value);
    let mut reader = watch(&member);
    for number in 0..8 {
        member.client().put(&format!("large/{number}"), value.clone()).await;
        let chunk = reader.find(|chunk| chunk != "\n").expect("the watch continues");
        let message: Value = serde_json::from_str(&chunk).expect("a chunk is one message");
        assert!(message["result"]["events"][0]["kv"]["value"] == encoded, "the value is intact");
    }

    assert!(!member.log().contains("closed a connection"), "calls have waited for stalled watchers");
    peak.check();
}

#[tokio::test]
async fn a_message_that_does_not_fit_into_memory_has_several_chunks() {
    let Some((member, peak)) = start() else { return };
    for number in 0..100 {
        member.client().put(&format!("large/{number}"), vec![7; MEGABYTE]).await;
    }
    let mut chunks = watch(&member);
    delete_all(&member.client()).await;

    let mut line = String::new();
    while !line.ends_with('\n') {
        line += &chunks.next().expect("the watch continues");
    }
    let message: Value = serde_json::from_str(&line).expect("the line is one message");
    assert_eq!(message["result"]["events"].as_array().map(Vec::len), Some(100));
    member.until_logged("in several HTTP chunks").await;
    peak.check();
}
