//! A session is one leader's uninterrupted work on one timeline. This module holds the state that the segment writer
//! and the upkeep tasks share during a session, and stores their objects.

use bytes::Bytes;
use kvorum_api::{LogIndex, Term};
use kvorum_base::clock::MemberTime;
use parking_lot::Mutex;

use super::context::{Context, Stop, Task};
use crate::clock::SteadyTime;
use crate::frame;
use crate::hashes::Hashes;
use crate::headers::{Identity, Link};
use crate::names;
use crate::objects::{Creation, KnownObject, Objects};

pub(super) struct Session {
    pub(super) identity: Identity,
    pub(super) term: Term,
    /// The timeline's steady time (its own clock, which ignores jumps of the wall clock) and the member's uptime, both
    /// at the start of the session.
    began: (SteadyTime, MemberTime),
    pub(super) exchange: Mutex<Exchange>,
}

/// The mutable state through which the segment writer and the upkeep tasks communicate.
#[derive(Default)]
pub(super) struct Exchange {
    /// The last segment of this session that ends with a whole entry.
    pub(super) link: Option<Link>,
    /// The sequence number and hash of the last stored segment. `None` if no segment is stored yet, or if the last
    /// segment is inside a merged object.
    pub(super) head: Option<(u64, String)>,
    /// When the last segment was written, on the timeline's own clock, which ignores jumps of the wall clock.
    pub(super) steady_time: SteadyTime,
    /// When the session last verified that the object store holds the last stored segment (`head`). `None` forces a
    /// check before the next write.
    checked_at: Option<MemberTime>,
    /// Asks the segment writer to archive the entries up to this index, even if they changed nothing.
    pub(super) wanted_index: LogIndex,
    /// The index of the oldest point that pruning has kept. No earlier entry can be restored.
    pub(super) first_index: LogIndex,
    /// Set when another writer is ahead, or when the location leads to a different object store. The segment writer
    /// then ends the session.
    pub(super) is_outdated: bool,
    /// Hashes of the member's keys, leases and users, waiting for the segment writer to put them into a segment's
    /// header.
    pub(super) hashes: Option<Hashes>,
}

impl Session {
    pub(super) fn new(context: &Context, identity: Identity, term: Term, steady_time: SteadyTime) -> Self {
        Self { identity, term, began: (steady_time, context.member.uptime()), exchange: Mutex::default() }
    }

    pub(super) fn timeline(&self) -> u32 {
        self.identity.began.timeline
    }

    pub(super) fn steady_time(&self, context: &Context) -> SteadyTime {
        self.began.0.after(context.member.uptime() - self.began.1)
    }

    /// Stores an object, and retries after each failure without limit. Fails only with `Stop::Outdated`.
    pub(super) async fn store(&self, context: &Context, task: Task, name: &str, content: &Bytes) -> Result<(), Stop> {
        loop {
            match self.try_store(context, name, content).await {
                Err(Stop::Failed(reason)) => context.set_failure(task, Some(reason)),
                stored => {
                    context.set_failure(task, None);
                    return stored;
                }
            }
            self.exchange.lock().checked_at = None;
            context.member.sleep(context.config.interval).await;
        }
    }

    pub(super) async fn try_store(&self, context: &Context, name: &str, content: &Bytes) -> Result<(), Stop> {
        context.probe().await?;
        match self.create(context, name, content).await? {
            Creation::Created => Ok(()),
            // An earlier attempt that seemed to fail may have created the object. Equal content counts as success.
            Creation::Exists if context.read(name).await?.as_ref() == Some(content) => Ok(()),
            Creation::Exists => Err(Stop::Outdated),
        }
    }

    /// Creates an object. Runs [`Self::check`] first if that is due, or if the store lacks the session's last segment.
    async fn create(&self, context: &Context, name: &str, content: &Bytes) -> Result<Creation, Stop> {
        let (checked_at, head) = {
            let exchange = self.exchange.lock();
            (exchange.checked_at, exchange.head.clone())
        };
        let is_recent = checked_at.is_some_and(|time| !context.has_passed(context.config.check_interval, time));
        if let Some((sequence, hash)) = head.filter(|_| is_recent) {
            let previous = KnownObject { name: names::segment(self.timeline(), sequence), hash };
            if let Some(creation) = context.create_after(&previous, name, content.clone()).await? {
                return Ok(creation);
            }
        }

        self.check(context).await?;
        Ok(context.create(name, content.clone()).await?)
    }

    /// Ends the session unless the object store still holds the session's last segment.
    ///
    /// The segment can be missing or different because a file system was mounted or unmounted, which may reveal another
    /// timeline with the same number. Or another writer has merged the segment.
    pub(super) async fn check(&self, context: &Context) -> Result<(), Stop> {
        let now = context.member.uptime();
        let head = || self.exchange.lock().head.clone();
        while let Some((sequence, hash)) = head() {
            let found = context.read(&names::segment(self.timeline(), sequence)).await?;
            if found.is_some_and(|mut bytes| frame::split(&mut bytes).is_ok_and(|(found, _)| found == hash)) {
                break;
            }
            // If this session stored another segment during the read, this member may have merged the earlier segment
            // itself. Check the new last segment in that case.
            if head() == Some((sequence, hash)) {
                return Err(self.end(context));
            }
        }
        self.exchange.lock().checked_at = Some(now);
        Ok(())
    }

    /// Ends the session, so that the segment writer attaches to the archive again.
    pub(super) fn end(&self, context: &Context) -> Stop {
        let mut exchange = self.exchange.lock();
        exchange.is_outdated = true;
        exchange.checked_at = None;
        context.wake_writer();
        Stop::Outdated
    }
}
