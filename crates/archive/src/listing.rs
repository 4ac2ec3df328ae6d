//! Lists the objects of an archive, page by page.
//!
//! A versioned bucket keeps a delete marker for every segment that was merged, and a list request must scan every
//! marker in its range. So listings skip the merged range, and begin where the single (unmerged) segments begin.

use std::ops::Range;

use crate::names::{self, Listing, Name};
use crate::objects::{ListRequest, Objects, PAGE_OBJECTS_MAX, StoreError};

/// The most pages that one listing reads. The limit allows for over three months of segments that were never merged.
const PAGES_MAX: usize = 10_000;

/// Returns the numbers of all timelines, in ascending order. It lists one object of each timeline, and then skips ahead
/// to the next timeline.
pub(crate) async fn timelines(objects: &dyn Objects) -> Result<Vec<u32>, StoreError> {
    let mut timelines = Vec::new();
    let mut after = names::timeline_folder(0);
    let mut token = None;
    let mut count_max = 1;

    for _ in 0..PAGES_MAX {
        let page = objects.list(ListRequest { folder: "", after: &after, token: token.as_deref(), count_max }).await?;
        let found = page.objects.iter().filter(|object| object.name > after);
        let found: Vec<u32> = found.filter_map(|object| Some(Name::parse(&object.name)?.0)).collect();
        let is_beyond = page.objects.last().is_some_and(|last| last.name > names::after_timeline(names::TIMELINE_MAX));
        timelines.extend(&found);
        timelines.dedup();

        match found.last() {
            _ if page.token.is_none() || is_beyond => return Ok(timelines),
            Some(last) => {
                after = names::after_timeline(*last);
                token = None;
                count_max = 1;
            }
            None => {
                token = page.token;
                count_max = PAGE_OBJECTS_MAX.min(count_max * 10);
            }
        }
    }
    Err(too_long("the archive"))
}

impl Listing {
    pub(crate) async fn of_all(objects: &dyn Objects) -> Result<Vec<Self>, StoreError> {
        let mut listings = Vec::new();
        for timeline in timelines(objects).await? {
            listings.push(Self::of(objects, timeline).await?);
        }
        listings.retain(|listing| !listing.is_empty());
        Ok(listings)
    }

    /// Lists all objects of a timeline that a restore may need. Single segments that an earlier merge failed to remove
    /// may be left out.
    pub(crate) async fn of(objects: &dyn Objects, timeline: u32) -> Result<Self, StoreError> {
        let mut listing = Self::new(timeline);
        listing.add_range(objects, &names::copies_folder(timeline), "", None).await?;
        listing.add_segments(objects, u64::MAX).await?;
        Ok(listing)
    }

    /// Lists just enough of a timeline to find its last segment. `known` is the sequence number of a segment that the
    /// timeline had earlier; the listing starts there.
    pub(crate) async fn of_end(objects: &dyn Objects, timeline: u32, known: Option<u64>) -> Result<Self, StoreError> {
        let mut listing = Self::new(timeline);
        if let Some(known) = known {
            listing.add_singles(objects, known..u64::MAX).await?;
        }
        if listing.singles.is_empty() {
            listing.add_merged(objects).await?;
            listing.add_singles(objects, listing.last_sequence().unwrap_or(0)..u64::MAX).await?;
        }
        Ok(listing)
    }

    /// Lists the merged objects, and then the single (unmerged) segments. The single segments are listed from the start
    /// of the last merged object, from the first hole between merged objects, or from `from`, whichever comes first.
    pub(crate) async fn add_segments(&mut self, objects: &dyn Objects, from: u64) -> Result<(), StoreError> {
        self.add_merged(objects).await?;
        let hole = self.merged.windows(2).find(|pair| pair[1].first > pair[0].last + 1).map(|pair| pair[0].last);
        let first = hole.or(self.merged.last().map(|span| span.first)).unwrap_or(0);
        self.add_singles(objects, first.min(from)..u64::MAX).await?;
        // Segments that were merged between the two listings appear in neither, so list the merged objects again.
        if self.first_hole(first, self.last_sequence().unwrap_or(0)).is_some() || self.span_of(first).is_none() {
            self.add_merged(objects).await?;
        }
        Ok(())
    }

    /// Lists the merged objects that follow the last merged object in this listing.
    pub(crate) async fn add_merged(&mut self, objects: &dyn Objects) -> Result<(), StoreError> {
        let after = self.merged.last().map(|span| span.object.name.clone()).unwrap_or_default();
        self.add_range(objects, &names::merged_folder(self.timeline), &after, None).await
    }

    pub(crate) async fn add_singles(&mut self, objects: &dyn Objects, range: Range<u64>) -> Result<(), StoreError> {
        let after = range.start.checked_sub(1).map(|before| names::segment(self.timeline, before)).unwrap_or_default();
        let until = (range.end <= names::SEQUENCE_MAX).then(|| names::segment(self.timeline, range.end));
        self.add_range(objects, &names::segments_folder(self.timeline), &after, until.as_deref()).await
    }

    async fn add_range(
        &mut self,
        objects: &dyn Objects,
        folder: &str,
        after: &str,
        until: Option<&str>,
    ) -> Result<(), StoreError> {
        let is_before_end = |name: &str| until.is_none_or(|until| name < until);
        let mut token = None;
        for _ in 0..PAGES_MAX {
            let request = ListRequest { folder, after, token: token.as_deref(), count_max: PAGE_OBJECTS_MAX };
            let mut page = objects.list(request).await?;
            let has_ended = page.objects.last().is_some_and(|last| !is_before_end(&last.name));
            page.objects.retain(|object| *object.name > *after && is_before_end(&object.name));
            page.objects.into_iter().for_each(|object| self.add(object));
            token = page.token;
            if has_ended || token.is_none() {
                self.sort();
                return Ok(());
            }
        }
        Err(too_long(folder))
    }
}

fn too_long(what: &str) -> StoreError {
    StoreError::refused(format!("cannot list {what}: it has more than {PAGES_MAX} pages of names"))
}
