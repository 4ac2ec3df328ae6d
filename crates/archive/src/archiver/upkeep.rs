//! The leader's slow work on its timeline: full copies, hashes, merging and pruning. Segments do not wait for it.

use std::convert::Infallible;
use std::time::SystemTime;

use kvorum_api::LogIndex;

use super::context::{Context, Stop, Task};
use super::copy::{recipients, record_hashes, write_copy};
use super::session::Session;
use crate::catalog::Copies;
use crate::headers::{Link, Manifest};
use crate::member::Event;
use crate::merge::merge;
use crate::names::Listing;
use crate::prune::prune;
use crate::source::View;

/// `first` is the backend and the segment at the first point of a timeline that has just begun.
pub(super) async fn run(context: &Context, session: &Session, first: Option<(View, Link)>) -> Infallible {
    let mut upkeep = Upkeep { context, session, newest: None, tidied_at: None, hashed: (context.now(), LogIndex(0)) };
    let mut result = match first {
        Some((view, anchor)) => upkeep.copy(anchor, view).await,
        None => Ok(()),
    };
    loop {
        if let Err(Stop::Failed(reason)) = result {
            context.set_failure(Task::Upkeep, Some(reason));
            context.member.sleep(context.config.interval * 10).await;
        }
        let link = session.exchange.lock().link.clone();
        let pause = if link.is_some() { context.config.interval } else { context.config.interval / 10 };
        result = match link {
            Some(link) => upkeep.step(link).await,
            None => Ok(()),
        };
        context.member.sleep(pause).await;
    }
}

struct Upkeep<'a> {
    context: &'a Context,
    session: &'a Session,
    /// The newest copy, unless something that a restore needs beside it is known to be lost.
    newest: Option<Manifest>,
    tidied_at: Option<SystemTime>,
    /// When the state was last hashed, and an index from then.
    hashed: (SystemTime, LogIndex),
}

impl Upkeep<'_> {
    async fn step(&mut self, link: Link) -> Result<(), Stop> {
        let context = self.context;
        let config = &self.context.config;
        if std::mem::take(&mut self.session.exchange.lock().has_hole) {
            self.tidied_at = None;
        }
        // Before the tidying, whose failure must not prevent a copy that is known to be due.
        if self.tidied_at.is_some() && self.is_copy_due(&link) {
            let view = context.view(link.end.index).await?;
            self.copy(link, view).await?;
        } else if link.end.index > self.hashed.1 && context.has_passed(config.hash_interval, self.hashed.0) {
            self.hashed = (context.now(), record_hashes(context, self.session, link.end.index).await?.end.index);
        } else if self.tidied_at.is_none_or(|time| context.has_passed(config.upkeep_interval, time)) {
            self.tidy(&link).await?;
            context.set_failure(Task::Upkeep, None);
        }
        Ok(())
    }

    fn is_copy_due(&self, link: &Link) -> bool {
        let config = &self.context.config;
        self.newest.as_ref().is_none_or(|copy| {
            let changed_bytes = link.total_bytes.saturating_sub(copy.anchor.total_bytes);
            link.end.time.duration_since(copy.first.time).is_ok_and(|age| age >= config.copy_interval)
                || changed_bytes > copy.body_bytes.max(config.copy_after_bytes)
                || copy.recipients != recipients(self.context)
        })
    }

    async fn copy(&mut self, anchor: Link, view: View) -> Result<(), Stop> {
        let previous = self.newest.as_ref().map(|copy| copy.copy.clone());
        let manifest = write_copy(self.context, self.session, previous, anchor, view).await?;
        self.hashed = (self.context.now(), manifest.first.index);
        self.tidied_at = None;
        self.set_newest(Some(manifest));
        Ok(())
    }

    fn set_newest(&mut self, newest: Option<Manifest>) {
        self.context.update(|status| status.last_copy = newest.as_ref().map(|copy| copy.first.time));
        self.newest = newest;
    }

    async fn tidy(&mut self, link: &Link) -> Result<(), Stop> {
        let context = self.context;
        let identity = &self.session.identity;
        let mut copies = Copies::read(context, Listing::of(context, link.end.timeline).await?).await?;
        copies.manifests.retain(|copy| copy.timeline == *identity);
        let newest = copies.manifests.last();
        let lost = newest.and_then(|copy| copies.first_missing(copy, link.sequence));
        self.set_newest(newest.filter(|_| lost.is_none()).cloned());
        self.tidied_at = Some(context.now());
        if let Some(error) = lost {
            return Err(Stop::Failed(format!("{error}; a new full copy follows")));
        }

        let unsound = merge(context, identity, context.config.merged_segments).await?;
        let is_needed = |sequence| newest.is_some_and(|copy| sequence > copy.anchor.sequence);
        if let Some(unsound) = unsound.filter(|unsound| is_needed(unsound.sequence)) {
            self.set_newest(None);
            return Err(Stop::Failed(format!("{}; a new full copy follows", unsound.error)));
        }

        let keep_from = context.config.retention.and_then(|age| context.now().min(link.end.time).checked_sub(age));
        let pruned = prune(context, &copies, keep_from.unwrap_or(SystemTime::UNIX_EPOCH), false).await?;
        if pruned.objects > 0 {
            context.member.report(Event::Pruned { objects: pruned.objects, bytes: pruned.bytes });
        }
        Ok(())
    }
}
