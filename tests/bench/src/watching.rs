//! Shared by the loads that watch: creating watchers on one stream, and counting events without decoding them.

use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{WatchCreateRequest, WatchRequest};
use kvorum_api::fields::{Content, take_field};

use crate::requests::WATCH;
use crate::streams::{Channel, Duplex};
use crate::wire;

/// Opens a connection with one watch stream and creates a watcher for each key; returns when all are confirmed.
pub async fn watch(address: SocketAddr, keys: impl Iterator<Item = Bytes>) -> Result<Duplex, String> {
    create(address, keys.map(|key| WatchCreateRequest { key, ..Default::default() })).await
}

/// Opens a connection with one watch stream and creates these watchers; returns when all are confirmed.
pub async fn create(address: SocketAddr, creates: impl Iterator<Item = WatchCreateRequest>) -> Result<Duplex, String> {
    let mut stream = Channel::open(address).await?.duplex(WATCH).await?;
    let mut requests = BytesMut::new();
    let mut missing = 0_u64;
    for create in creates {
        let create = RequestUnion::CreateRequest(create);
        requests.extend_from_slice(&wire::frame(&WatchRequest { request_union: Some(create) }));
        missing += 1;
    }
    stream.send(requests.freeze())?;
    while missing > 0 {
        let message = stream.next().await?.ok_or("the watch stream ended")?;
        if summarize(&message)?.created {
            missing -= 1;
        }
    }
    Ok(stream)
}

/// Waits for the next message with events and returns their number.
pub async fn next_events(stream: &mut Duplex) -> Result<u64, String> {
    loop {
        let message = stream.next().await?.ok_or("the watch stream ended")?;
        let events = summarize(&message)?.events;
        if events > 0 {
            return Ok(events);
        }
    }
}

/// The fields of a `WatchResponse` that the load generator needs.
#[derive(Debug, Default, PartialEq, Eq)]
struct Summary {
    created: bool,
    events: u64,
}

const FIELD_CREATED: u64 = 3;
const FIELD_CANCELED: u64 = 4;
const FIELD_EVENTS: u64 = 11;

/// Reads the fields of an encoded `WatchResponse`; all are numbers or byte strings.
fn summarize(message: &[u8]) -> Result<Summary, String> {
    let mut summary = Summary::default();
    let mut rest = message;
    while !rest.is_empty() {
        match take_field(&mut rest) {
            Some((FIELD_CANCELED, Content::Number(1..))) => return Err("the server cancelled a watcher".to_owned()),
            Some((FIELD_CREATED, Content::Number(1..))) => summary.created = true,
            Some((FIELD_EVENTS, Content::Bytes(_))) => summary.events += 1,
            Some((_, Content::Number(_) | Content::Bytes(_))) => {}
            _ => return Err("WatchResponse is malformed".to_owned()),
        }
    }
    Ok(summary)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_api::etcdserverpb::{ResponseHeader, WatchResponse};
    use kvorum_api::mvccpb::Event;
    use prost::Message;

    #[test]
    fn summaries_agree_with_the_decoder() {
        let header = Some(ResponseHeader { cluster_id: u64::MAX, revision: 300, ..Default::default() });
        let created = WatchResponse { header, watch_id: 700, created: true, ..Default::default() };
        let expected = Summary { created: true, events: 0 };
        assert_eq!(summarize(&created.encode_to_vec()), Ok(expected));
        let events = vec![Event::default(), Event { r#type: 1, ..Default::default() }, Event::default()];
        let filled = WatchResponse { header, events, ..Default::default() };
        let expected = Summary { created: false, events: 3 };
        assert_eq!(summarize(&filled.encode_to_vec()), Ok(expected));
        let canceled = WatchResponse { header, canceled: true, ..Default::default() };
        assert!(summarize(&canceled.encode_to_vec()).is_err());
        assert!(summarize(&filled.encode_to_vec()[..20]).is_err());
    }
}
