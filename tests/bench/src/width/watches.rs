//! Watchers that catch up with the past, and many watchers on one stream.

use kvorum_api::GrpcMethod::{DeleteRange, Put, Watch};
use kvorum_api::etcdserverpb::watch_request::RequestUnion::{self, CancelRequest, CreateRequest, ProgressRequest};
use kvorum_api::etcdserverpb::{
    RangeRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};

use super::calls::{Calls, decode, delete, expect_items, prefix};
use super::data::STORED;
use super::session::{Run, Session};
use super::table::{grows, same};
use crate::streams::Duplex;
use crate::wire;

pub const WATCHED: &str = "/watched/";
/// Enough puts to cost far more than an idle member.
const PUTS: u64 = 200;

pub fn measure(run: &Run) -> Result<(), String> {
    let (_server, session) = run.start(&[])?;
    let (data, count) = (run.data, run.data.keys / 2);
    // Each key gets two values, so half of the events have a previous one.
    session.send(&Calls::each(Put, (0..count).map(|number| data.put(STORED, number / 2))).concurrent())?;
    run.settle(session.pid)?;

    let from = |start_revision, range| WatchCreateRequest { start_revision, ..watch(range) };
    let all = from(1, prefix(STORED));
    for (feature, request, events) in [
        (grows("watch catch-up of N/2 revisions"), all.clone(), count),
        (grows("watch catch-up of N/2 revisions with prev_kv"), WatchCreateRequest { prev_kv: true, ..all }, count),
        (grows("watch catch-up of one key in N/2 revisions"), from(1, data.get(STORED, count / 2 - 1)), 2),
        (same("watch catch-up of the last 10 revisions"), from(count as i64 + 2 - 10, prefix(STORED)), 10),
    ] {
        let mut stream = Stream::open(&session)?;
        session.repeated(feature, 1, || stream.catch_up(&request, events));
    }

    let to_the_end = |number| RangeRequest { key: data.key(WATCHED, number).into(), ..prefix(WATCHED) };
    many(&session, "N/2 watchers of keys", count, |number| data.get(WATCHED, number))?;
    many(&session, "N/2 watchers of prefixes", count, |number| prefix(&data.key(WATCHED, number)))?;
    many(&session, "N/2 watchers of overlapping ranges", count, to_the_end)?;
    fan_out(&session)?;

    let mut stream = Stream::open(&session)?;
    stream.create([WatchCreateRequest { prev_kv: true, ..watch(prefix(STORED)) }])?;
    session.repeated(same("watch progress request"), 1, || {
        stream.send(ProgressRequest(WatchProgressRequest {}))?;
        stream.next().map(drop)
    });
    session.once(grows("delete of N/4 keys under a watcher with prev_kv"), 1, || {
        session.send(&Calls::one(DeleteRange, delete(prefix(STORED), false)).returning(count / 2))?;
        stream.events(count / 2)
    });
    Ok(())
}

/// The life of `count` watchers on one stream. Only the first of them may watch the first key below [`WATCHED`].
pub fn many(session: &Session, name: &str, count: u64, range: impl Fn(u64) -> RangeRequest) -> Result<(), String> {
    let mut stream = Stream::open(session)?;
    let puts = Calls::one(Put, session.run.data.put(WATCHED, 0)).times(PUTS as usize);
    let requests: Vec<_> = (0..count).map(|number| watch(range(number))).collect();
    session.once(same(format!("create one of {name}")), count, || stream.create(requests));
    session.once(same(format!("put beside {name}")), PUTS, || session.send(&puts).and_then(|()| stream.events(PUTS)));
    session.once(same(format!("cancel one of {name}")), count / 2, || stream.cancel(count / 2));
    session.once(grows(format!("close a stream with half of {name}")), 1, || stream.session.close());
    Ok(())
}

pub fn fan_out(session: &Session) -> Result<(), String> {
    let (data, watchers, puts) = (session.run.data, session.run.data.keys / 20, 20);
    let mut stream = Stream::open(session)?;
    stream.create((0..watchers).map(|_| WatchCreateRequest { prev_kv: true, ..watch(data.get("/hot/", 0)) }))?;
    let put = Calls::one(Put, data.put("/hot/", 0));
    session.once(grows("put to N/20 watchers with prev_kv"), puts, || {
        (0..puts).try_for_each(|_| session.send(&put).and_then(|()| stream.events(watchers)))
    });
    stream.session.close()
}

pub fn watch(range: RangeRequest) -> WatchCreateRequest {
    WatchCreateRequest { key: range.key, range_end: range.range_end, ..Default::default() }
}

/// A watch stream on a connection of its own.
pub struct Stream<'a> {
    session: Session<'a>,
    duplex: Duplex,
    watch_ids: Vec<i64>,
}

impl<'a> Stream<'a> {
    pub fn open(session: &Session<'a>) -> Result<Self, String> {
        let session = session.run.connect(session.label, session.pid, session.address)?;
        let duplex = session.run.wait(session.channel.duplex(Watch.path()))?;
        Ok(Self { session, duplex, watch_ids: Vec::new() })
    }

    /// Creates a watcher, reads its events, and cancels it.
    pub fn catch_up(&mut self, request: &WatchCreateRequest, events: u64) -> Result<(), String> {
        self.create([request.clone()])?;
        self.events(events)?;
        self.cancel(1)
    }

    fn create(&mut self, requests: impl IntoIterator<Item = WatchCreateRequest>) -> Result<(), String> {
        let sent: Result<Vec<()>, _> = requests.into_iter().map(|request| self.send(CreateRequest(request))).collect();
        for () in sent? {
            match self.next()? {
                WatchResponse { created: true, canceled: false, watch_id, .. } => self.watch_ids.push(watch_id),
                response => return Err(format!("a watcher was not created: {}", response.cancel_reason)),
            }
        }
        Ok(())
    }

    fn cancel(&mut self, count: u64) -> Result<(), String> {
        for _ in 0..count {
            let watch_id = self.watch_ids.pop().ok_or("no watcher is left to cancel")?;
            self.send(CancelRequest(WatchCancelRequest { watch_id }))?;
        }
        (0..count).try_for_each(|_| self.next()?.canceled.then_some(()).ok_or("a watcher was not canceled".to_owned()))
    }

    fn events(&mut self, count: u64) -> Result<(), String> {
        let mut received = 0;
        while received < count {
            received += self.next()?.events.len() as u64;
        }
        expect_items(received, count)
    }

    fn send(&mut self, request: RequestUnion) -> Result<(), String> {
        self.duplex.send(wire::frame(&WatchRequest { request_union: Some(request) }))
    }

    fn next(&mut self) -> Result<WatchResponse, String> {
        decode(self.session.run.wait(self.duplex.next())?.ok_or("the watch stream has ended")?)
    }
}
