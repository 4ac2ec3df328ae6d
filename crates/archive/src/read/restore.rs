//! Streams the database at a point: a full copy, then the entries after it. The small buckets, one object and one entry
//! are in memory at a time.

use std::collections::BTreeMap;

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

/// Operations are handed out in batches of about this size.
const BATCH_BYTES: usize = 4 << 20;

/// The TTL of a lease that a key inside a catch-up refers to, and whose grant was not archived.
const UNKNOWN_TTL_SECONDS: i64 = 600;

pub enum Step {
    /// To be committed in this order to a backend that was empty.
    Operations(Vec<Operation>),
    Progress(Progress),
    /// A full copy cannot be used. All operations so far must be discarded: the restore begins again with an older copy.
    Restart(ObjectError),
}

/// In bytes of objects. The total is an estimate until the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub done_bytes: u64,
    pub total_bytes: u64,
}

pub(super) type Receive<'a> = &'a mut (dyn FnMut(Step) -> Result<(), String> + Send);

impl Archive {
    /// The database at the point, with its history. A compaction is scheduled but never marked as finished, so the store
    /// removes older history when it is opened, unless [`super::remove_compacted`] has.
    pub async fn restore(&self, point: &Point, receive: Receive<'_>) -> Result<(), Error> {
        let described = self.describe(point.timeline).await?;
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

    /// The entries after `from`, up to and including `to`.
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
        let listing = &described.copies.listing;
        let parts = &listing.copies[&copy.copy].parts;
        let later = described.copies.manifests.iter().find(|later| later.anchor.end.rank() >= point.rank());
        let sequences = copy.anchor.sequence + 1..=later.map_or(u64::MAX, |later| later.anchor.sequence);
        let spans = listing.spans().filter(|span| sequences.contains(&span.last)).map(|span| &span.object);
        let total_bytes = parts.iter().chain(spans).fold(0, |sum, object| object.size_bytes.saturating_add(sum));
        let mut database = Database::new(receive, total_bytes);

        let mut last_revision = Revision::default();
        for number in 0..copy.parts.len() {
            let operations = Unreadable::split(self.open_part(copy, number, &mut last_revision).await)?;
            for operation in operations.map_err(|error| Error::Object { error, last_good: None })? {
                database.apply(operation)?;
            }
            database.advance(parts.get(number).map_or(0, |part| part.size_bytes))?;
        }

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

    /// Revisions must ascend from `last`.
    pub(super) async fn open_part(
        &self,
        copy: &Manifest,
        number: usize,
        last: &mut Revision,
    ) -> Result<Vec<Operation>, Unreadable> {
        let name = names::part(&copy.copy, number);
        let frame = read_part(&*self.objects, copy, number).await?;
        let body = frame.unpack(frame.header.is_sealed, self.cipher.as_deref()).map_err(|fault| fault.of(&name))?;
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

/// Passes revisions on, and keeps the small buckets until the end, because a catch-up replaces them.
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

    /// Without its lease, a key would never expire.
    fn add_unknown_lease(&mut self, operation: &Operation) {
        let Operation::AppendRevision { value, .. } = operation else { return };
        if let Some(id) = KeyValueParts::parse(value).map(|parts| parts.lease).filter(|id| *id != 0) {
            let record = self.records.entry((Bucket::Lease, lease::key(id)));
            record.or_insert_with(|| lease::value(id, UNKNOWN_TTL_SECONDS, 0));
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
