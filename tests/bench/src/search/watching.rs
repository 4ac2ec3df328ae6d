//! The search's watches: one or many, from now or from the past, with all their options.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use kvorum_api::etcdserverpb::watch_create_request::FilterType;
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{DeleteRangeRequest, PutResponse, WatchCreateRequest, WatchRequest, WatchResponse};
use kvorum_base::random::{Random, mix};
use prost::Message;

use super::client::{Caller, Client};
use super::meter::Work;
use super::one_of;
use super::shape::{Data, Scope};
use crate::requests::{DELETE_RANGE, PUT, WATCH};
use crate::streams::{Channel, Duplex};
use crate::wire;

/// The watchers of an action watch at most this many different ranges.
const PLACES: u64 = 8;

#[derive(Clone, Copy, Debug)]
pub struct Watch {
    watchers: u64,
    scope: Scope,
    place: u64,
    start: Start,
    filter: Option<FilterType>,
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    Now,
    FirstRevision,
    /// Each watcher at another revision, as after a restart of the server.
    Scattered,
}

impl Watch {
    pub fn draw(random: &mut Random) -> Self {
        let scope = one_of(random, &[Scope::One, Scope::One, Scope::Twenty, Scope::Sixteenth, Scope::All]);
        let start = one_of(random, &[Start::Now, Start::FirstRevision, Start::Scattered]);
        // Many watchers of much history would only measure the copying of gigabytes.
        let many = if start == Start::Now || scope == Scope::One { 200 } else { 3 };
        Self {
            watchers: one_of(random, &[1, many, many]),
            scope,
            place: random.below(1_000),
            start,
            filter: one_of(random, &[None, None, Some(FilterType::Noput), Some(FilterType::Nodelete)]),
            prev_kv: random.chance(300),
            fragment: random.chance(300),
            progress_notify: random.chance(300),
        }
    }

    /// Creates the watchers, changes a key of each, and reads until each has seen that change.
    pub async fn run(self, caller: &Caller, channel: &Channel, client: Client) -> Result<Work, String> {
        let mut stream = channel.duplex(WATCH).await?;
        for watcher in 0..self.watchers {
            let request_union = Some(RequestUnion::CreateRequest(self.request(caller, watcher)));
            stream.send(wire::frame(&WatchRequest { request_union }))?;
        }
        client.pause().await;

        // A watch from the past must look at every change since, because no index leads from a range to its history.
        let keys = if self.start == Start::Now { 0 } else { caller.data.keys };
        let mut received = Received { work: Work { calls: 1, keys, reply_bytes: 0 }, created: 0 };
        while received.created < self.watchers {
            received.next(&mut stream).await?;
        }

        let changed_at = self.change_keys(caller).await?;
        let mut waiting: BTreeSet<i64> = (1..=self.watchers.cast_signed()).collect();
        while !waiting.is_empty() {
            let response = received.next(&mut stream).await?;
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            if last.is_some_and(|last| last.mod_revision >= changed_at) {
                waiting.remove(&response.watch_id);
            }
        }
        Ok(received.work)
    }

    fn place_of(self, watcher: u64) -> u64 {
        self.place + watcher % PLACES * 1_000 / PLACES
    }

    fn request(self, caller: &Caller, watcher: u64) -> WatchCreateRequest {
        let (key, range_end) = caller.data.range(self.scope, self.place_of(watcher));
        WatchCreateRequest {
            key,
            range_end,
            start_revision: match self.start {
                Start::Now => 0,
                Start::FirstRevision => 1,
                Start::Scattered => 1 + (mix(watcher) % 1_000).cast_signed() * caller.filled_at / 1_000,
            },
            progress_notify: self.progress_notify,
            filters: self.filter.into_iter().map(Into::into).collect(),
            prev_kv: self.prev_kv,
            watch_id: 1 + watcher.cast_signed(),
            fragment: self.fragment,
        }
    }

    /// Puts, deletes and puts the first key of each watched range, so that every filter lets an event through. Returns
    /// the revision of the first change.
    async fn change_keys(self, caller: &Caller) -> Result<i64, String> {
        let channel = caller.connect(Client::Ordinary).await?;
        let first_key = |watcher| caller.data.numbers(self.scope, self.place_of(watcher)).0;
        let numbers: BTreeSet<u64> = (0..self.watchers.min(PLACES)).map(first_key).collect();
        let changes = numbers.into_iter().map(|number| change_key(&channel, caller.data, number));
        Ok(try_join_all(changes).await?.into_iter().min().unwrap_or_default())
    }
}

async fn change_key(channel: &Channel, data: Data, number: u64) -> Result<i64, String> {
    let put = wire::frame(&data.put(number));
    let reply = channel.call(PUT, put.clone()).await?;
    channel
        .call(DELETE_RANGE, wire::frame(&DeleteRangeRequest { key: data.key(number), ..Default::default() }))
        .await?;
    channel.call(PUT, put).await?;
    let reply = PutResponse::decode(reply).map_err(|error| format!("PutResponse: {error}"))?;
    Ok(reply.header.unwrap_or_default().revision)
}

struct Received {
    work: Work,
    /// How many watchers the server has confirmed.
    created: u64,
}

impl Received {
    async fn next(&mut self, stream: &mut Duplex) -> Result<WatchResponse, String> {
        let message = stream.next().await?.ok_or("the watch stream has ended")?;
        self.work.reply_bytes += message.len() as u64;
        let response = WatchResponse::decode(message).map_err(|error| format!("WatchResponse: {error}"))?;
        if response.canceled {
            return Err(format!("a watcher was canceled: {}", response.cancel_reason));
        }
        self.created += u64::from(response.created);
        Ok(response)
    }
}
