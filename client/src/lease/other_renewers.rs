//! Finds out whether anybody else renews a held lease, without letting that lease expire.
//!
//! The server does not say who renews a lease. So the holder reads the remaining time a while after its own renewal,
//! and then renews again. That *sample* shows a renewal by anybody else in between. A new leader, or one that makes up
//! for a stall, extends the lease, which can only spoil a sample.
//!
//! Silent samples in a row must cover two TTLs. A client that has had no renewal confirmed for one TTL counts its lease
//! as lost, so a holder that was paused for that long has given up its locks.
//!
//! A sample misses a renewal within a round trip of the holder's own. Two rules keep a running client from hiding:
//!
//! - The last sample lasts more than half a TTL, in which every running client renews. It delays one renewal.
//! - The other samples are short, and have random lengths. They go on until two processes that both take samples
//!   can hardly have stayed in step, so that those do not reach their last samples together.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use super::Lease;
use super::task::Renewal;
use crate::backoff::jittered_by;
use crate::response::{Header as _, LeaseId};

/// The server rounds the remaining time down to whole seconds, so a shorter sample shows nothing. Neither does any
/// sample of a lease with a TTL of one second.
const SAMPLE_MIN: Duration = Duration::from_secs(1);

/// The lengths of short samples vary by at least the TTL divided by this number, even if they then delay renewals.
const SPREAD_DIVISOR: u32 = 10;

/// On a slow link, those lengths vary by this many round trips, as far as the TTL allows.
const SPREAD_ROUND_TRIPS: u32 = 4;

/// A sample is useless if it misses renewals during more than this share of that variation. At this share, ruling out
/// a process that is in step takes about a hundred samples. Only a TTL of two seconds leaves so little room.
const UNSEEN_SHARE_MAX: f64 = 2.0 / 3.0;

/// The last sample outlasts half a TTL by this much. Go's client looks for due renewals only twice a second, so it
/// renews a lease of two or three seconds after half of its TTL.
const LAST_SAMPLE_EXCESS: Duration = Duration::from_millis(250);

/// Short samples go on until [`Silence::in_step_chance`] is at most this.
const IN_STEP_CHANCE_MAX: f64 = 1e-5;

/// A sample needs a round trip of at most the TTL divided by this number. On a slower link, no sample could last half
/// a TTL and leave the next renewal a third of it.
const ROUND_TRIP_DIVISOR: u32 = 7;

/// The TTL divided by this number allows for late timers and slow reads.
const TOLERANCE_DIVISOR: u32 = 100;

/// The next renewal waits for a late read for at most the TTL divided by this number, since the link may have stalled.
const READ_LEAD_DIVISOR: u32 = 20;

/// A server's clock may be slower than ours by one part in this number. NTP changes a clock's rate by half of that.
const CLOCK_ERROR_DIVISOR: u32 = 1_000;

/// What the samples have shown. A lease's guard shares this value with the task that tracks the renewals, which takes
/// samples only while somebody waits for a [`Verdict`].
#[derive(Clone, Default)]
pub struct OtherRenewers {
    /// Receivers are notified only of verdicts.
    findings: watch::Sender<Findings>,
    asked: Arc<Notify>,
}

#[derive(Clone, Copy, Default)]
struct Findings {
    silence: Silence,
    /// Set by the verdict [`Verdict::Absent`]: when another renewer would next be due, so that the verdict is outdated.
    absent_until: Option<Instant>,
}

/// What the latest silent samples have shown.
#[derive(Clone, Copy)]
struct Silence {
    /// The time that they cover in a row.
    time: Duration,
    /// The chance that another process that takes samples has renewed within a round trip of each of our renewals.
    in_step_chance: f64,
}

impl Default for Silence {
    fn default() -> Self {
        Self { time: Duration::ZERO, in_step_chance: 1.0 }
    }
}

/// Whether anybody else renews the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nobody else has renewed the lease for two TTLs.
    Absent,
    /// Somebody else has renewed the lease, or samples cannot show it.
    Possible,
}

/// The plan of one sample, which begins with a confirmed renewal.
pub(super) struct Sample {
    id: LeaseId,
    ttl: Duration,
    raft_term: u64,
    start: Instant,
    end: Instant,
    is_last: bool,
    /// Like [`Silence::in_step_chance`], for this sample alone.
    in_step_chance: f64,
    /// Our next renewal would spoil the sample, so it waits until the sample is complete, or at most until this time.
    /// The lease then still has at least a third of its TTL.
    pub renewal_due: Instant,
}

/// Why a read of the remaining time shows no silence.
enum NotSilent {
    Renewed,
    /// The read has failed, or comes from another leader than the renewal.
    Void,
}

impl OtherRenewers {
    /// Waits for the next verdict.
    pub async fn next_verdict(&self) -> Verdict {
        next_verdict(&mut self.subscribe()).await
    }

    /// Waits for the next verdict [`Verdict::Absent`], which takes two to three TTLs. It takes longer if a round trip
    /// is a notable share of the TTL.
    pub async fn until_absent(&self) {
        let mut findings = self.subscribe();
        while next_verdict(&mut findings).await != Verdict::Absent {}
    }

    /// Whether the latest verdict is [`Verdict::Absent`], and is not outdated.
    pub fn are_absent(&self) -> bool {
        self.findings.borrow().absent_until.is_some_and(|until| Instant::now() < until)
    }

    fn subscribe(&self) -> watch::Receiver<Findings> {
        let is_first = self.findings.receiver_count() == 0;
        let findings = self.findings.subscribe();
        if is_first {
            // No samples were taken lately, so an earlier silence says nothing about the time since.
            self.set_silence(Silence::default());
            self.asked.notify_one();
        }
        findings
    }

    /// Completes when samples must begin.
    pub(super) async fn asked(&self) {
        self.asked.notified().await;
    }

    /// The sample that begins with a renewal that was just confirmed; `None` if nobody asks, or it would show nothing.
    pub(super) fn next_sample(&self, renewal: &Renewal) -> Option<Sample> {
        if self.findings.receiver_count() == 0 {
            return None;
        }

        let start = Instant::now();
        let ttl = Duration::from_secs(renewal.response.ttl.unsigned_abs());
        let round_trip = (start + ttl).saturating_duration_since(renewal.until);

        // The last read must reach the server before the next renewal does.
        let tolerance = ttl / TOLERANCE_DIVISOR;
        let renewal_due_max = renewal.until - ttl / 3;
        let length_max = (renewal_due_max - tolerance).saturating_duration_since(start);

        let unseen = round_trip + ttl / CLOCK_ERROR_DIVISOR;
        let spread_min = (ttl / 3).saturating_sub(SAMPLE_MIN).max(ttl / SPREAD_DIVISOR);
        let spread_max = spread_min.max(SPREAD_ROUND_TRIPS * unseen).min(length_max.saturating_sub(SAMPLE_MIN));
        let silence = self.findings.borrow().silence;
        if round_trip > ttl / ROUND_TRIP_DIVISOR || unseen >= spread_max.mul_f64(UNSEEN_SHARE_MAX) {
            // The silence has a gap. But the earlier samples still speak against a process that is in step with us.
            let silence = Silence { time: Duration::ZERO, ..silence };
            self.findings.send_replace(Findings { silence, absent_until: None });
            return None;
        }

        // Long samples leave the lease less time to outlast a stall. Beside a running holder, which renews within half
        // a TTL, they would go on for as long as the call waits.
        let spread = if silence.time > ttl / 2 { spread_max } else { spread_min.min(spread_max) };
        let is_last = silence.time >= ttl + ttl / 2 && silence.in_step_chance <= IN_STEP_CHANCE_MAX;
        let length = if is_last { ttl / 2 + LAST_SAMPLE_EXCESS } else { SAMPLE_MIN + jittered_by(spread / 2, 1.0) };

        // Two random lengths differ by less than the share `x` of their spread with the chance 1 - (1 - x)².
        let in_step_chance = 1.0 - (1.0 - unseen.div_duration_f64(spread).min(1.0)).powi(2);

        let end = start + length.min(length_max);
        let read_lead = (2 * (round_trip + tolerance)).min(ttl / READ_LEAD_DIVISOR);
        let renewal_due = (end + read_lead).min(renewal_due_max);
        let (id, raft_term) = (LeaseId(renewal.response.id), renewal.response.header().raft_term);
        Some(Sample { id, ttl, raft_term, start, end, is_last, in_step_chance, renewal_due })
    }

    /// Lets a sample pass, and records whether anybody else has renewed the lease.
    pub(super) async fn take_sample(self, lease: Lease, sample: Sample) {
        match sample.take(&lease).await {
            Ok(()) if sample.is_last => {
                let absent_until = Some(Instant::now() + sample.ttl / 3);
                self.findings.send_replace(Findings { silence: Silence::default(), absent_until });
            }
            Ok(()) => {
                let mut silence = self.findings.borrow().silence;
                silence.time += sample.end - sample.start;
                silence.in_step_chance *= sample.in_step_chance;
                self.set_silence(silence);
            }
            Err(NotSilent::Renewed) => drop(self.findings.send_replace(Findings::default())),
            Err(NotSilent::Void) => self.set_silence(Silence::default()),
        }
    }

    fn set_silence(&self, silence: Silence) {
        self.findings.send_if_modified(|findings| {
            findings.silence = silence;
            false
        });
    }
}

async fn next_verdict(findings: &mut watch::Receiver<Findings>) -> Verdict {
    findings.changed().await.expect("the caller has a sender");
    if findings.borrow_and_update().absent_until.is_some() { Verdict::Absent } else { Verdict::Possible }
}

impl Sample {
    /// Reads twice, because of the server's rounding. For a sample of 2.7 s, the read after 2 s shows a renewal up to
    /// then, and the read at the end shows a later one. On a slow link, the two reads overlap.
    async fn take(&self, lease: &Lease) -> Result<(), NotSilent> {
        let whole_seconds = Duration::from_secs((self.end - self.start).as_secs());
        let clock_error = (whole_seconds / CLOCK_ERROR_DIVISOR).min(self.end - self.start - whole_seconds);
        let first = self.read_at(self.start + whole_seconds + clock_error, lease, whole_seconds);
        let second = self.read_at(self.end, lease, whole_seconds);
        try_join(first, second).await.map(drop)
    }

    /// Reads at the time `at` whether the lease has had no renewal for the time `silence`.
    async fn read_at(&self, at: Instant, lease: &Lease, silence: Duration) -> Result<(), NotSilent> {
        sleep_until(at).await;
        let Ok(read) = lease.time_to_live(self.id).await else { return Err(NotSilent::Void) };

        // A deposed leader misses renewals, and a new leader may count from a checkpoint.
        match u64::try_from(read.ttl).ok().filter(|_| read.header().raft_term == self.raft_term) {
            Some(remaining) if Duration::from_secs(remaining) + silence < self.ttl => Ok(()),
            Some(_) => Err(NotSilent::Renewed),
            None => Err(NotSilent::Void),
        }
    }
}
