//! Writes the archive while the member leads.
//!
//! Two members may both believe that they lead, and both write. That is safe: a segment is created only if its sequence
//! number is free, and holds only committed entries, so the two writers extend one chain.
//!
//! In each term, [`attach`] finds the timeline to continue, or begins a new timeline. Then [`segments`] extends the
//! chain, while [`upkeep`] writes full copies and hashes, merges and prunes. These tasks share a [`session`]. Members
//! that do not lead run [`follow`].

mod attach;
mod checked_scan;
mod context;
mod copy;
mod dating;
mod follow;
mod segments;
mod session;
mod upkeep;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::{Either, select};
use kvorum_api::Term;

use crate::cipher::Cipher;
use crate::member::Member;
use crate::objects::Objects;
use crate::tail::Tail;

pub use context::{Config, Status};
use context::{Context, PAUSE, Stop, Task};

pub struct Archiver(Context);

impl Archiver {
    pub fn new(
        config: Config,
        tail: Arc<Tail>,
        member: Arc<dyn Member>,
        objects: Arc<dyn Objects>,
        cipher: Option<Arc<dyn Cipher>>,
    ) -> Self {
        Self(Context::new(config, tail, member, objects, cipher))
    }

    /// Archives while the member leads, and monitors the archive while the member follows.
    ///
    /// The future never completes, and may be dropped at any moment. It needs a thread of its own, because it blocks
    /// between awaits to compress data and to read the backend.
    pub async fn run(&self) {
        let context = &self.0;
        loop {
            let term = context.member.leading_term();

            let role = async {
                match term {
                    Some(term) => self.lead(term).await,
                    None => follow::run(context).await,
                }
            };

            let change = async {
                while context.member.leading_term() == term {
                    context.trim_tail(term.is_some());
                    context.member.sleep(context.config.interval / 2).await;
                }

                // The member's role has changed. A former leader keeps writing for up to one interval, to archive what
                // it has applied: this member may be about to stop, and the next leader too.
                if context.status().timeline.is_some() {
                    let drained = pin!(self.wait_until_archived(|_| true));
                    select(drained, context.member.sleep(context.config.interval)).await;
                }
            };

            select(pin!(change), pin!(role)).await;
            context.end_role();
        }
    }

    /// Waits until every change applied before the call can be restored, or until the member stops leading.
    ///
    /// [`Self::run`] must be running. There is no timeout: the wait lasts as long as the object store fails.
    pub async fn flush(&self) {
        self.wait_until_archived(|status| status.last_copy.is_some()).await;
    }

    pub fn status(&self) -> Status {
        self.0.status()
    }

    /// Makes a follower find out soon how far the archive has got, instead of at its next periodic check.
    pub fn refresh_status(&self) {
        self.0.is_look_wanted.store(true, Ordering::Relaxed);
    }

    async fn wait_until_archived(&self, is_enough: fn(&Status) -> bool) {
        let context = &self.0;
        let index = context.tail.summary().last_change.index;
        loop {
            let status = context.status();
            let is_archived = status.archived.is_some_and(|point| point.index >= index);
            if (is_archived && is_enough(&status)) || (!status.is_leading && status.timeline.is_none()) {
                return;
            }
            context.wake_writer();
            context.member.sleep(PAUSE * 10).await;
        }
    }

    async fn lead(&self, term: Term) {
        let context = &self.0;
        loop {
            let Err(stop) = self.write(term).await;
            context.update(|status| (status.timeline, status.last_copy) = (None, None));
            let pause = match stop {
                Stop::Outdated => context.config.interval / 4,
                Stop::Failed(reason) => {
                    context.set_failure(Task::Segments, Some(reason));
                    context.config.interval
                }
            };
            context.member.sleep(pause).await;
        }
    }

    async fn write(&self, term: Term) -> Result<std::convert::Infallible, Stop> {
        let context = &self.0;
        let (mut writer, first_view) = attach::attach(context, term).await?;
        let session = writer.session();
        // The link (the last segment written) becomes the first full copy's anchor, after which a restore replays. Read
        // the link before the writer advances it: an anchor that is newer than the copied view would make a restore
        // skip entries.
        let first = first_view.zip(session.exchange.lock().link.clone());
        match select(pin!(writer.run()), pin!(upkeep::run(context, &session, first))).await {
            Either::Left((stop, _)) => stop,
            Either::Right((never, _)) => match never {},
        }
    }
}
