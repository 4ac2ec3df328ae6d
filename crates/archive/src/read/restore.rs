//! Restores the database at a point as a stream of operations: first a full copy, then the entries after the copy.
//! Memory holds only the buckets other than `Key` (leases, users and so on), and one object and one entry at a time.

use std::collections::BTreeMap;

use kvorum_api::LeaseId;
use kvorum_store::keyspace::key_value::KeyValueParts;
use kvorum_store::keyspace::{lease, meta};
use kvorum_store::{Bucket, Operation, Revision};

use super::{Archive, out_of_range, unreachable_point};
use crate::catalog::Described;
use crate::chain::Entry;
use crate::error::Error;
use crate::fault::{Fault, ObjectError, Unreadable};
use crate::headers::Manifest;
use crate::names;
use crate::point::Point;
use crate::prune::read_part;
use crate::records::{Record, take_record};

/// A restore passes operations to its receiver in batches of about this size. A database copies each batch, so it is
/// in memory twice.
const BATCH_BYTES: usize = 1 << 20;

/// The TTL that a restore gives to a lease whose grant was not archived. That happens at a point in the middle of a
/// catch-up, in which the leader archives revisions from its database first and the leases last.
const UNKNOWN_TTL_SECONDS: i64 = 600;

pub enum Step {
    /// The receiver must commit these operations, in order, to a backend that was empty when the restore began.
    Operations(Vec<Operation>),
    Progress(Progress),
    /// A full copy turned out to be unusable. The receiver must discard all operations so far, because the restore
    /// starts again from an older copy.
    Restart(ObjectError),
}

/// The progress of a restore or a verification, in bytes of stored objects. The total is an estimate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub done_bytes: u64,
    pub total_bytes: u64,
}

pub(super) type Receive<'a> = &'a mut (dyn FnMut(Step) -> Result<(), String> + Send);

impl Archive {
    /// Streams the database at `point`, with its revision history, to `receive`.
    ///
    /// In the restored database, the last compaction is scheduled but not marked as finished. So the store removes the
    /// compacted revisions when it opens the database, unless [`super::remove_compacted`] has removed them already.
    pub async fn restore(&self, point: &Point, receive: Receive<'_>) -> Result<(), Error> {
        let described = self.describe(point.timeline).await?;

        // Try the copies from newest to oldest. Go on to an older copy only if a faulty object keeps this copy from
        // restoring any point at all.
        let mut failed: Option<ObjectError> = None;
        let mut first_failed = None;
        for copy in described.copies.manifests.iter().rev().filter(|copy| copy.usable_index <= point.index) {
            if let Some(error) = failed.take() {
                receive(Step::Restart(error)).map_err(Error::Receiver)?;
            }
            match self.restore_from(&described, copy, point, receive).await {
                Err(Error::Object { error, last_good: None }) => {
                    first_failed.get_or_insert_with(|| error.clone());
                    failed = Some(error);
                }
                result => return result,
            }
        }

        Err(first_failed
            .map_or_else(|| unreachable_point(&described), |error| Error::Object { error, last_good: None }))
    }

    /// Passes the entries after `from`, up to and including `to`, to `receive`. Both points must be on one timeline.
    pub async fn changes(
        &self,
        from: &Point,
        to: &Point,
        receive: &mut (dyn FnMut(Entry) -> Result<(), String> + Send),
    ) -> Result<(), Error> {
        if from.timeline != to.timeline {
            return Err(Error::DifferentTimelines);
        }

        let described = self.describe(from.timeline).await?;
        let copy = described.copies.manifests.iter().rev().find(|copy| copy.anchor.end.rank() <= from.rank());
        let copy = copy.ok_or_else(|| unreachable_point(&described))?;

        let mut chain = self.chain(&described.copies.listing, copy);
        let mut reached = copy.anchor.end;
        while reached.rank() < to.rank() {
            let entry = Unreadable::split(chain.next().await)?.map_err(|error| stopped(error, copy, reached))?;
            let entry = entry.filter(|entry| entry.point.rank() <= to.rank());
            let entry = entry.ok_or_else(|| out_of_range(&described.timeline))?;
            reached = entry.point;
            if reached.rank() > from.rank() {
                receive(entry).map_err(Error::Receiver)?;
            }
        }
        Ok(())
    }

    pub(super) async fn restore_from(
        &self,
        described: &Described,
        copy: &Manifest,
        point: &Point,
        receive: Receive<'_>,
    ) -> Result<(), Error> {
        // Estimate the bytes to read, for the progress reports.
        let listing = &described.copies.listing;
        let parts = &listing.copies[&copy.copy].parts;
        let later = described.copies.manifests.iter().find(|later| later.anchor.end.rank() >= point.rank());
        let sequences = copy.anchor.sequence + 1..=later.map_or(u64::MAX, |later| later.anchor.sequence);
        let spans = listing.spans().filter(|span| sequences.contains(&span.last)).map(|span| &span.object);
        let total_bytes = parts.iter().chain(spans).fold(0, |sum, object| object.size_bytes.saturating_add(sum));
        let mut database = Database::new(receive, total_bytes);

        // Load the full copy.
        let mut last_revision = Revision::default();
        for number in 0..copy.parts.len() {
            let operations = Unreadable::split(self.open_part(copy, number, &mut last_revision).await)?;
            for operation in operations.map_err(|error| Error::Object { error, last_good: None })? {
                database.apply(operation)?;
            }
            database.advance(parts.get(number).map_or(0, |part| part.size_bytes))?;
        }

        // Replay the entries after the anchor, the segment that the copy's manifest names. The copy may be newer than
        // that segment, so skip what the copy already holds.
        let mut chain = self.chain(listing, copy);
        let mut reached = copy.anchor.end;
        while reached.rank() < point.rank() {
            let entry = Unreadable::split(chain.next().await)?.map_err(|error| stopped(error, copy, reached))?;
            let Some(entry) = entry else { break };
            reached = entry.point;

            if entry.replaces_buckets && reached.index > copy.index {
                database.records.clear();
            }
            for operation in entry.operations {
                let is_in_copy = match operation {
                    Operation::AppendRevision { .. } => reached.revision <= copy.revision,
                    _ => reached.index <= copy.index,
                };
                if !is_in_copy {
                    if !point.is_exact && reached.index == point.index {
                        database.add_unknown_lease(&operation);
                    }
                    database.apply(operation)?;
                }
            }
            database.advance(std::mem::take(&mut chain.read_bytes))?;
        }

        if reached.rank() != point.rank() {
            return Err(out_of_range(&described.timeline));
        }
        database.finish(&reached)
    }

    /// Reads and decodes one part of a full copy. The part's revisions must ascend and follow `last`, which is advanced
    /// to the part's last revision.
    pub(super) async fn open_part(
        &self,
        copy: &Manifest,
        number: usize,
        last: &mut Revision,
    ) -> Result<Vec<Operation>, Unreadable> {
        let name = names::part(&copy.copy, number);
        let frame = read_part(&*self.objects, copy, number).await?;
        let body = frame.unpack(frame.header.is_sealed, self.cipher.as_deref()).map_err(|fault| fault.of(&name))?;
        drop(frame);

        let mut rest = &body[..];
        let mut operations = Vec::new();
        while !rest.is_empty() {
            let Some(Record::Operation(operation)) = take_record(&mut rest, copy.first.timeline) else {
                return Err(Fault::damaged("a record is malformed").of(&name).into());
            };
            if let Operation::AppendRevision { revision, .. } = operation
                && (std::mem::replace(last, revision) >= revision || revision.main > copy.revision)
            {
                return Err(Fault::damaged("its revisions are out of order").of(&name).into());
            }
            operations.push(operation);
        }
        Ok(operations)
    }
}

fn stopped(error: ObjectError, copy: &Manifest, reached: Point) -> Error {
    Error::Object { error, last_good: (reached.index >= copy.usable_index).then_some(reached) }
}

/// The database that a restore is building. Revisions go to the receiver in batches. The other buckets (leases, users
/// and so on) stay in memory until the end, because a later entry may replace their whole content.
struct Database<'a> {
    receive: Receive<'a>,
    records: BTreeMap<(Bucket, Box<[u8]>), Box<[u8]>>,
    batch: Vec<Operation>,
    batch_bytes: usize,
    progress: Progress,
}

impl<'a> Database<'a> {
    fn new(receive: Receive<'a>, total_bytes: u64) -> Self {
        let progress = Progress { done_bytes: 0, total_bytes };
        Self { receive, records: BTreeMap::new(), batch: Vec::new(), batch_bytes: 0, progress }
    }

    fn apply(&mut self, operation: Operation) -> Result<(), Error> {
        match operation {
            Operation::Put { bucket, key, value } => drop(self.records.insert((bucket, key), value)),
            Operation::Delete { bucket, key } => drop(self.records.remove(&(bucket, key))),
            revision => self.push(revision)?,
        }
        Ok(())
    }

    /// Creates the lease that a restored key refers to, unless the lease exists. Without its lease, the key would never
    /// expire.
    fn add_unknown_lease(&mut self, operation: &Operation) {
        let Operation::AppendRevision { value, .. } = operation else { return };
        if let Some(id) = KeyValueParts::parse(value).map(|parts| parts.lease).filter(|id| *id != 0) {
            let record = self.records.entry((Bucket::Lease, lease::key(LeaseId(id))));
            record.or_insert_with(|| lease::value(LeaseId(id), UNKNOWN_TTL_SECONDS, 0));
        }
    }

    fn advance(&mut self, bytes: u64) -> Result<(), Error> {
        if bytes == 0 {
            return Ok(());
        }
        self.progress.done_bytes = self.progress.done_bytes.saturating_add(bytes).min(self.progress.total_bytes);
        (self.receive)(Step::Progress(self.progress)).map_err(Error::Receiver)
    }

    fn finish(mut self, point: &Point) -> Result<(), Error> {
        for (key, number) in [(meta::CONSISTENT_INDEX, point.index.0), (meta::TERM, point.term.0)] {
            self.records.insert((Bucket::Meta, key.into()), meta::number(number));
        }
        for ((bucket, key), value) in std::mem::take(&mut self.records) {
            self.push(Operation::Put { bucket, key, value })?;
        }
        self.flush()?;
        self.advance(u64::MAX)
    }

    fn push(&mut self, operation: Operation) -> Result<(), Error> {
        if self.batch_bytes >= BATCH_BYTES {
            self.flush()?;
        }
        self.batch_bytes += operation.bytes() + size_of::<Operation>();
        self.batch.push(operation);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.batch_bytes = 0;
        (self.receive)(Step::Operations(std::mem::take(&mut self.batch))).map_err(Error::Receiver)
    }
}
