//! Verifies a timeline: reads all its objects, restores a store, and compares that store with the hashes that the
//! leader recorded of its own store.

use std::sync::Arc;

use kvorum_store::{Backend, CommitBatch, Revision};

use super::Archive;
use super::choose::latest_by_header;
use super::compacted::{open_store, remove_compacted};
use super::restore::{Progress, Step};
use crate::catalog::Described;
use crate::chain::Segments;
use crate::error::Error;
use crate::fault::{Fault, ObjectError, Unreadable};
use crate::hashes::{Hashes, KeyHasher};
use crate::headers::Manifest;
use crate::names;
use crate::point::{At, Point};
use crate::source::View;

/// How many of the newest full copies are restored and compared. A real restore uses the newest copy. Restoring from
/// the previous copy also proves that the segments between the two copies are complete.
const COPIES_COMPARED: usize = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    pub objects: usize,
    pub bytes: u64,
    /// The last point that can be restored.
    pub last: Option<Point>,
    /// The point at which the restored keys, leases and users matched the recorded hashes. `None` if nothing was
    /// compared, or if a comparison failed.
    pub compared: Option<Point>,
    pub problems: Vec<ObjectError>,
}

impl Verified {
    fn record(&mut self, problem: ObjectError) {
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }
}

type Scratch<'a> = &'a mut (dyn FnMut() -> Result<Arc<dyn Backend>, String> + Send);

impl Archive {
    /// Reads and test-restores a timeline, and returns the problems found. Each call of `scratch` must return a new,
    /// empty backend; the previous backend is not used again.
    pub async fn verify(
        &self,
        timeline: u32,
        scratch: Scratch<'_>,
        progress: &mut (dyn FnMut(Progress) + Send),
    ) -> Result<Verified, Error> {
        let described = self.describe(timeline).await?;
        let objects = described.timeline.objects;
        let bytes = described.timeline.bytes;
        let problems = described.timeline.problems.clone();
        let mut verified = Verified { objects, bytes, last: None, compared: None, problems };
        if described.copies.listing.copies.is_empty() {
            verified.record(Fault::Missing.of(&names::copies_folder(timeline)));
        }

        let mut done_bytes = 0_u64;
        let mut advance = |read: u64| {
            done_bytes = done_bytes.saturating_add(read).min(bytes);
            progress(Progress { done_bytes, total_bytes: bytes });
        };

        // Read every object. Then restore the last point that has hashes from the newest copies, and compare.
        if let Some((hashes, name, point)) = self.read_all(&described, &mut verified, &mut advance).await? {
            let usable = described.copies.manifests.iter().rev().filter(|copy| copy.usable_index <= point.index);
            let mut equal = 0;
            let mut different = 0;
            for copy in usable.take(COPIES_COMPARED).collect::<Vec<_>>() {
                let backend = scratch().map_err(Error::Receiver)?;
                let restored = self.restore_from(&described, copy, &point, &mut |step| commit(&*backend, step)).await;
                match restored {
                    Ok(()) => match compare(backend, &hashes) {
                        Ok(()) => equal += 1,
                        Err(fault) => {
                            different += 1;
                            verified.record(fault.of(&name));
                        }
                    },
                    Err(Error::Object { error, .. }) => verified.record(error),
                    Err(error) => return Err(error),
                }
            }

            verified.compared = (equal > 0 && different == 0).then_some(point);
        }

        // If all is well so far, also try the restore that an operator would run.
        if verified.problems.is_empty() {
            match self.restore_latest(&described, scratch).await {
                Ok(()) => {}
                Err(Error::Object { error, last_good }) => {
                    verified.record(error);
                    verified.last = last_good;
                }
                Err(Error::OutOfRange { .. }) => verified.last = None,
                Err(error) => return Err(error),
            }
        }

        advance(bytes);
        Ok(verified)
    }

    /// Restores the latest point with the same calls as a real restore, so that verification misses none of a restore's
    /// checks.
    async fn restore_latest(&self, described: &Described, scratch: Scratch<'_>) -> Result<(), Error> {
        let point = match latest_by_header(described) {
            Some(chosen) => chosen.point,
            None => self.choose_in(described, At::Latest).await?.point,
        };
        let mut backend = scratch().map_err(Error::Receiver)?;
        let mut receive = |step| match step {
            Step::Restart(_) => scratch().map(|empty| backend = empty),
            step => commit(&*backend, step),
        };
        self.restore(&point, &mut receive).await?;
        remove_compacted(backend)
    }

    /// Reads all copies and segments of a timeline, and records their problems in `verified`. Returns the last recorded
    /// hashes, the name of the object that holds them, and the point that they describe.
    async fn read_all(
        &self,
        described: &Described,
        verified: &mut Verified,
        advance: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Option<(Hashes, String, Point)>, Error> {
        let listing = &described.copies.listing;
        let copies = &described.copies.manifests;
        let Some(oldest) = copies.first() else { return Ok(None) };

        // Check the segments up to the oldest copy's anchor, because a replay, as in the loop below, begins only after
        // that segment. Skip single segments that are also in a merged object: a former leader's late write may have
        // used the name again, and no restore reads that object.
        let unmerged = listing.singles.iter().filter(|span| listing.merged_of(span.first).is_none());
        let early: Vec<_> =
            listing.merged.iter().chain(unmerged).filter(|span| span.first <= oldest.anchor.sequence).collect();
        for span in early {
            let checked = Unreadable::split(Segments::check(&*self.objects, span, &oldest.timeline).await)?;
            // An object that vanished after the listing was merged or pruned, which is no problem.
            checked
                .err()
                .into_iter()
                .filter(|error| error.fault != Fault::Missing)
                .for_each(|error| verified.record(error));
        }

        // Read each copy and the segments up to the next copy. `usable_index` is the lowest index that the intact
        // copies and the unbroken chain so far can restore.
        let mut usable_index = None;
        let mut recorded = None;
        for (position, copy) in copies.iter().enumerate() {
            match Unreadable::split(self.open_copy(copy).await)? {
                Ok(()) => usable_index = usable_index.or(Some(copy.usable_index)),
                Err(error) => verified.record(error),
            }
            advance(listing.copies[&copy.copy].parts.iter().fold(0, |sum, part| part.size_bytes.saturating_add(sum)));

            let mut chain = self.chain(listing, copy);
            if let Some(next) = copies.get(position + 1) {
                chain.last_sequence = next.anchor.sequence;
            }

            let mut point = copy.anchor.end;
            loop {
                if usable_index.is_some_and(|index| point.index >= index) {
                    verified.last = Some(point);
                }
                match Unreadable::split(chain.next().await)? {
                    Ok(Some(entry)) => point = entry.point,
                    Ok(None) => break,
                    Err(error) => {
                        verified.record(error);
                        usable_index = None;
                        break;
                    }
                }
                if chain.read_bytes > 0 {
                    advance(std::mem::take(&mut chain.read_bytes));
                }
            }
            recorded = chain.hashes.or(recorded);
        }

        let Some((hashes, name)) = recorded else { return Ok(None) };
        match self.choose_in(described, At::Entry(hashes.index)).await {
            Ok(chosen) => Ok(Some((hashes, name, chosen.point))),
            Err(Error::Store(error)) => Err(error.into()),
            // The cause is already in `verified.problems`, or the point was pruned.
            Err(_) => Ok(None),
        }
    }

    async fn open_copy(&self, copy: &Manifest) -> Result<(), Unreadable> {
        let mut last = Revision::default();
        for number in 0..copy.parts.len() {
            self.open_part(copy, number, &mut last).await?;
        }
        Ok(())
    }
}

fn commit(backend: &dyn Backend, step: Step) -> Result<(), String> {
    let Step::Operations(operations) = step else { return Ok(()) };
    backend.commit(&CommitBatch { sequence: 0, operations }).map_err(|error| error.to_string())
}

fn compare(backend: Arc<dyn Backend>, recorded: &Hashes) -> Result<(), Fault> {
    let unusable = |error: &dyn std::fmt::Display| Fault::Damaged(format!("the restored store fails: {error}"));
    let view = View::of(&*backend).map_err(|error| unusable(&error))?;
    let (_writer, reader) = open_store(backend).map_err(|error| unusable(&error))?;
    let mut hasher = KeyHasher::new(&reader, 0).map_err(|error| unusable(&error))?;
    while hasher.step().map_err(|error| unusable(&error))? {}
    let restored = Hashes::new(view.index, reader.revision(), hasher.finish(), &view.records);
    recorded.difference(&restored).map_or(Ok(()), |what| Err(Fault::Differs(what)))
}
