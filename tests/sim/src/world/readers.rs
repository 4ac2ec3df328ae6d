//! Slow readers: transactions whose replies a member reads piece by piece, while it applies entries, compacts and
//! receives databases. Each reply must be what it would have been at once, or fail for a reason.

use std::time::Duration;

use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use kvorum_store::{PendingReply, Progress, READ_IDLE_TIMEOUT, ReadError, Reply};

use super::{Step, World};
use kvorum_history::convert;
use kvorum_history::{Interval, Violation};

const GUARANTEE: &str = "replies are right or an error";

/// How often a compaction that waits for readers checks them.
const READER_CHECK_MILLISECONDS: u64 = 100;

/// A run is shorter than a pin's idle timeout, so the time that it waits counts this many times.
const WAIT_FACTOR: u64 = 10;

/// The pause of a reader that the compaction must wait for is at most this long.
const PAUSE_MILLISECONDS_MAX: u64 = READ_IDLE_TIMEOUT.as_millis() as u64 / WAIT_FACTOR / 2;

/// One reply in progress.
pub struct SlowReader {
    pending: PendingReply,
    expected: Reply,
    /// See `Running::generation`.
    generation: u64,
    has_stalled: bool,
}

impl World {
    /// Reads the next piece of a member's slow reply, or begins one.
    pub(super) fn read_slowly(&mut self, machine: usize, reader: Option<Box<SlowReader>>) -> Result<(), Violation> {
        let mut reader = match reader {
            Some(reader) => self.continue_reply(machine, reader)?,
            None if self.is_calm => return Ok(()),
            None => Some(self.begin_reply(machine)?),
        };
        let mut pause = self.random.below(PAUSE_MILLISECONDS_MAX);
        if let Some(reader) = reader.as_mut().filter(|_| self.random.chance(100)) {
            reader.has_stalled = true;
            pause += self.random.below(6 * PAUSE_MILLISECONDS_MAX);
        }
        self.step_after(pause, machine, Step::ReadSlowly(reader));
        Ok(())
    }

    /// Lets a compaction that is blocked wait, unless another of its scheduled steps does so already.
    pub(super) fn wait_for_readers(&mut self, machine: usize) {
        let now = self.now;
        let running = self.running(machine);
        if running.compaction_waits_until <= now {
            running.compaction_waits_until = now + READER_CHECK_MILLISECONDS;
            running.store.writer().record_wait(Duration::from_millis(READER_CHECK_MILLISECONDS * WAIT_FACTOR));
            self.step_after(READER_CHECK_MILLISECONDS, machine, Step::Compact);
        }
    }

    fn begin_reply(&mut self, machine: usize) -> Result<Box<SlowReader>, Violation> {
        let success = (0..self.random.between(2, 16)).map(|_| self.random_range()).collect();
        let txn = TxnRequest { success, ..TxnRequest::default() };
        let running = self.running(machine);
        let expected = running.reader.read_only_txn(txn.clone()).into_reply().map_err(|error| failure(&error))?;
        let pending = running.reader.read_only_txn(txn);
        Ok(Box::new(SlowReader { pending, expected, generation: running.generation, has_stalled: false }))
    }

    fn random_range(&mut self) -> RequestOp {
        let interval = match self.random.chance(200) {
            true => Interval::all(),
            false => Interval::one(format!("k{}", self.random.below(6))),
        };
        let range = RangeRequest { count_only: self.random.chance(100), ..convert::to_range(&interval, 0) };
        RequestOp { request: Some(Request::RequestRange(range)) }
    }

    /// Returns `None` once the reply has ended.
    fn continue_reply(
        &mut self,
        machine: usize,
        mut reader: Box<SlowReader>,
    ) -> Result<Option<Box<SlowReader>>, Violation> {
        let may_fail = reader.has_stalled || reader.generation != self.running(machine).generation;
        match reader.pending.advance_with_backend(1) {
            Ok(Progress::More | Progress::NeedsBackend) => return Ok(Some(reader)),
            Ok(Progress::Done) => {
                let reply = reader.pending.into_short_reply().expect("the values are small");
                if reply != reader.expected {
                    let [got, expected] = [&reply, &reader.expected].map(convert::from_reply);
                    return Err(Violation::new(GUARANTEE, format!("a slow reader got {got:?}, not {expected:?}")));
                }
                self.count("slow reply");
            }
            Err(ReadError::Compacted) if may_fail => self.count("slow reply cut off"),
            Err(error) => return Err(failure(&error)),
        }
        Ok(None)
    }
}

fn failure(error: &ReadError) -> Violation {
    Violation::new("replies survive compactions", format!("a reply that is being read failed: {error}"))
}
