//! What the writer of segments and the tasks of the upkeep share while they work on one timeline.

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
use crate::objects::{Creation, Objects};

pub(super) struct Session {
    pub(super) identity: Identity,
    pub(super) term: Term,
    /// The steady time when the session began, and the member's own.
    began: (SteadyTime, MemberTime),
    pub(super) exchange: Mutex<Exchange>,
}

#[derive(Default)]
pub(super) struct Exchange {
    /// The last segment of this session that ends with a whole entry.
    pub(super) link: Option<Link>,
    /// The number and hash of the last segment that is stored, unless it is merged.
    pub(super) head: Option<(u64, String)>,
    /// When the last segment was written.
    pub(super) steady_time: SteadyTime,
    /// When the store was last seen to hold the head.
    checked_at: Option<MemberTime>,
    /// The chain must reach this index, even if nothing has changed.
    pub(super) wanted_index: LogIndex,
    /// No earlier entry can be restored.
    pub(super) first_index: LogIndex,
    /// Another writer is ahead, or this is another store than before.
    pub(super) is_outdated: bool,
    /// To be written into the header of a segment.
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

    /// Repeats the request until the store answers.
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
        let checked_at = self.exchange.lock().checked_at;
        if checked_at.is_none_or(|time| context.has_passed(context.config.check_interval, time)) {
            self.check(context).await?;
        }
        match context.create(name, content.clone()).await? {
            Creation::Created => Ok(()),
            // An attempt that seemed to fail may have succeeded.
            Creation::Exists if context.read(name).await?.as_ref() == Some(content) => Ok(()),
            Creation::Exists => Err(Stop::Outdated),
        }
    }

    /// Ends the session unless the store holds its last segment. A file system may have been mounted or unmounted, and
    /// have another timeline of this number; or another writer has merged the segment.
    pub(super) async fn check(&self, context: &Context) -> Result<(), Stop> {
        let now = context.member.uptime();
        let head = || self.exchange.lock().head.clone();
        while let Some((sequence, hash)) = head() {
            let found = context.read(&names::segment(self.timeline(), sequence)).await?;
            if found.is_some_and(|mut bytes| frame::split(&mut bytes).is_ok_and(|(found, _)| found == hash)) {
                break;
            }
            // Otherwise this member may have merged it.
            if head() == Some((sequence, hash)) {
                return Err(self.end(context));
            }
        }
        self.exchange.lock().checked_at = Some(now);
        Ok(())
    }

    /// Makes the writer of segments look at the archive again.
    pub(super) fn end(&self, context: &Context) -> Stop {
        let mut exchange = self.exchange.lock();
        exchange.is_outdated = true;
        exchange.checked_at = None;
        context.nudge();
        Stop::Outdated
    }
}
