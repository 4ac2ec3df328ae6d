//! Writes a full copy of the backend in parts. Each part is read in its own transaction, while the member keeps
//! committing and compacting.
//!
//! Commits do no harm, because they only add later revisions. A compaction could: suppose a key is put at revision 5
//! and deleted at revision 90. If the copy read revision 5 before the compaction and revision 90 after it, the copy
//! would have the value without its tombstone, and a restore would bring the key back.
//!
//! A compaction removes revisions in ascending order, so the parts are read in descending order. If the tombstone is
//! gone when its part is read, the value is gone too when its part is read later. The other revisions that a compaction
//! removes are not needed to restore points after that compaction.

use kvorum_api::LogIndex;
use kvorum_store::Revision;

use super::context::{Context, PAUSE, Stop, Task};
use super::session::Session;
use crate::frame;
use crate::hashes::{Hashes, KeyHasher};
use crate::headers::{Link, Manifest, Part};
use crate::member::Event;
use crate::names;
use crate::records::{put_operation, put_revision};
use crate::source::{self, CopiedRevisions, Position, View};

/// Writes the parts and the manifest of a full copy of `view`. A restore of the copy replays the segments after
/// `anchor`, so the view must include every entry up to the end of that segment.
pub(super) async fn write_copy(
    context: &Context,
    session: &Session,
    previous: Option<String>,
    anchor: Link,
    view: View,
) -> Result<Manifest, Stop> {
    let backend = context.member.backend();
    let copy = names::copy_folder(anchor.end.timeline, anchor.sequence, context.member.random());
    let mut parts = Parts { context, session, copy, body_bytes: 0, stored_bytes: 0 };

    // The first parts hold all buckets except `Key`: leases, users, members and so on.
    let mut hashes = Vec::new();
    let mut body = Vec::new();
    for (position, record) in view.records.iter().enumerate() {
        put_operation(record, &mut body);
        if body.len() >= context.config.object_bytes || position + 1 == view.records.len() {
            hashes.push(parts.write(hashes.len(), std::mem::take(&mut body)).await?);
        }
    }

    // Find the boundaries between the parts that hold revisions.
    let end = Revision::after(view.revision);
    let mut bounds = vec![Revision::default()];
    while let Some(&from) = bounds.last().filter(|from| **from < end) {
        bounds.push(source::scan(backend, from, end, context.config.object_bytes, |_, _, _| {})?.next.unwrap_or(end));
        context.member.sleep(PAUSE).await;
    }

    // Read and write these parts from the newest revisions to the oldest. In the other order, a concurrent compaction
    // could leave the copy with a deleted key's value but without its tombstone.
    let first_number = hashes.len();
    hashes.resize(first_number + bounds.len() - 1, String::new());
    let reader = context.member.reader();
    let mut copied = CopiedRevisions::default();
    for position in (0..bounds.len() - 1).rev() {
        let mut body = Vec::new();
        let put = |revision: Revision, tombstone, value: &[u8]| {
            // An outdated page can have a value whose tombstone a compaction has removed. Every tombstone is copied: a
            // running compaction may drop it from the index just after its value was copied.
            if tombstone || revision.main > view.compacted || reader.lists_record(revision, value) {
                copied.add(revision);
                put_revision(revision, tombstone, value, &mut body);
            }
        };
        source::scan(backend, bounds[position], bounds[position + 1], usize::MAX, put)?;
        hashes[first_number + position] = parts.write(first_number + position, body).await?;
    }

    let after = Position::read(backend)?;
    // Give up if the member lost its leadership meanwhile. As a follower, it may have received a snapshot in which the
    // compaction is less advanced. The copy could then hold a deleted key's value without its tombstone.
    if context.member.leading_term() != Some(session.term) {
        return Err(Stop::Outdated);
    }
    copied.check_complete(&*context.member, view.revision).await?;

    // If a compaction began during the scans, the copy may lack what it removed, and is usable only from a later entry
    // on. Ask the store as well as the backend, which learns of a compaction only with its next commit.
    let is_compacted_further = after.compacted != view.compacted || reader.compact_revision() > view.compacted;
    let usable_index = if is_compacted_further { after.index.max(reader.applied_index()) } else { view.index };

    let reached = record_hashes(context, session, usable_index).await?;
    let manifest = Manifest {
        timeline: session.identity.clone(),
        copy: parts.copy,
        previous,
        first: if anchor.end.index >= usable_index { anchor.end } else { reached.end },
        anchor,
        index: view.index,
        revision: view.revision,
        usable_index,
        parts: hashes,
        body_bytes: parts.body_bytes,
        recipients: recipients(context),
        steady_time: Some(session.steady_time(context)),
    };
    session.store(context, Task::Copies, &names::manifest(&manifest.copy), &frame::encode(&manifest, &[]).0).await?;
    context.member.report(Event::Copied { revision: view.revision, bytes: parts.stored_bytes });
    Ok(manifest)
}

/// Hashes the member's state at `index` or later, and hands the hashes to the segment writer. Waits until the writer
/// has taken the hashes and archived the hashed entry, and returns the last segment.
pub(super) async fn record_hashes(context: &Context, session: &Session, index: LogIndex) -> Result<Link, Stop> {
    let view = context.view(index.max(context.tail.summary().last_index)).await?;
    let hashes = hash(context, &view).await;
    {
        let mut exchange = session.exchange.lock();
        exchange.hashes = hashes;
        exchange.wanted_index = view.index;
    }
    context.wake_writer();

    loop {
        {
            let exchange = session.exchange.lock();
            if let Some(link) = &exchange.link
                && link.end.index >= view.index
                && exchange.hashes.is_none()
            {
                return Ok(link.clone());
            }
        }
        context.member.sleep(PAUSE * 10).await;
    }
}

pub(super) fn recipients(context: &Context) -> Option<String> {
    context.cipher.as_ref().map(|cipher| frame::sha256(cipher.recipients().as_bytes()))
}

/// Hashes the keys, leases and users of `view`. Returns `None` if the keys cannot be read, as when a compaction passes
/// the view's revision meanwhile.
async fn hash(context: &Context, view: &View) -> Option<Hashes> {
    let mut hasher = KeyHasher::new(&context.member.reader(), view.revision).ok()?;
    while hasher.step().ok()? {
        context.member.sleep(PAUSE).await;
    }
    Some(Hashes::new(view.index, view.revision, hasher.finish(), &view.records))
}

struct Parts<'a> {
    context: &'a Context,
    session: &'a Session,
    copy: String,
    body_bytes: u64,
    stored_bytes: u64,
}

impl Parts<'_> {
    /// Stores one part of the copy, and returns the part's hash.
    async fn write(&mut self, number: usize, body: Vec<u8>) -> Result<String, Stop> {
        let cipher = self.context.cipher.as_deref();
        let header = Part { copy: self.copy.clone(), number, is_sealed: cipher.is_some() };
        let (content, hash) = frame::encode(&header, &frame::pack(&body, cipher).map_err(Stop::Failed)?);
        self.body_bytes += body.len() as u64;
        self.stored_bytes += content.len() as u64;
        drop(body);
        self.session.store(self.context, Task::Copies, &names::part(&self.copy, number), &content).await?;
        self.context.member.sleep(PAUSE).await;
        Ok(hash)
    }
}
