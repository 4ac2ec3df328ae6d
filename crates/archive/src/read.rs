//! Reads an archive, which a leader may be writing, merging and pruning at the same time. Every object is checked
//! before use, and the result is either the exact archived state or an error.

mod choose;
mod compacted;
mod doubt;
mod restore;
mod verify;

use std::sync::Arc;
use std::time::SystemTime;

use crate::catalog::{self, Copies, Described, Timeline};
use crate::chain::Chain;
use crate::cipher::Cipher;
use crate::error::Error;
use crate::headers::Manifest;
use crate::names::Listing;
use crate::objects::Objects;
use crate::prune::{self, Pruned};

pub use choose::Chosen;
pub use compacted::remove_compacted;
pub use doubt::Doubt;
pub use restore::{Progress, Step};
pub use verify::Verified;

pub struct Archive {
    objects: Arc<dyn Objects>,
    cipher: Option<Arc<dyn Cipher>>,
}

impl Archive {
    pub fn new(objects: Arc<dyn Objects>, cipher: Option<Arc<dyn Cipher>>) -> Self {
        Self { objects, cipher }
    }

    /// Describes all timelines, in the order of their numbers. The list is empty if the location holds no archive.
    pub async fn timelines(&self) -> Result<Vec<Timeline>, Error> {
        let all = catalog::describe_all(&*self.objects).await?;
        Ok(all.into_iter().map(|described| described.timeline).collect())
    }

    /// The highest revision that any timeline is known to have reached. Clients may have seen later revisions that were
    /// never archived.
    pub async fn highest_revision(&self) -> Result<i64, Error> {
        let timelines = self.timelines().await?;
        let points = timelines.iter().flat_map(|timeline| timeline.copies.iter().chain(&timeline.last));
        points.map(|point| point.revision).max().ok_or(Error::Empty)
    }

    /// Removes the objects of a timeline that are not needed to restore points from `keep_from` on. The newest intact
    /// full copy and everything after that copy always stay.
    pub async fn prune(&self, timeline: u32, keep_from: SystemTime, is_dry_run: bool) -> Result<Pruned, Error> {
        let copies = Copies::read(&*self.objects, self.listing(timeline).await?).await?;
        Ok(prune::prune(&*self.objects, &copies, |copy| copy.first.time < keep_from, is_dry_run).await?)
    }

    pub async fn remove_timeline(&self, timeline: u32, is_dry_run: bool) -> Result<Pruned, Error> {
        Ok(prune::remove(&*self.objects, &self.listing(timeline).await?, 0..u64::MAX, is_dry_run).await?)
    }

    async fn listing(&self, timeline: u32) -> Result<Listing, Error> {
        let listing = Listing::of(&*self.objects, timeline).await?;
        if listing.is_empty() { Err(Error::NoSuchTimeline(timeline)) } else { Ok(listing) }
    }

    async fn describe(&self, timeline: u32) -> Result<Described, Error> {
        Ok(catalog::describe(&*self.objects, self.listing(timeline).await?).await?)
    }

    fn chain<'a>(&'a self, listing: &Listing, copy: &'a Manifest) -> Chain<'a> {
        Chain::new(&*self.objects, self.cipher.as_deref(), listing, copy)
    }
}

/// The error for a point that no usable full copy reaches. If a manifest is unusable, the error names that manifest,
/// because its copy might have reached the point.
fn unreachable_point(described: &Described) -> Error {
    match described.copies.problems.first() {
        Some(error) => Error::Object { error: error.clone(), last_good: None },
        None => out_of_range(&described.timeline),
    }
}

fn out_of_range(timeline: &Timeline) -> Error {
    Error::OutOfRange { first: timeline.first, last: timeline.last }
}
