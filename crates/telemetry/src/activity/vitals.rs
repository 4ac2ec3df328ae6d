//! What the console's graphs need of an interval besides its totals: the distribution of the calls' times, and what the
//! process has used.

/// Each doubling of the time has 2³ buckets, so the times in a bucket differ by less than an eighth.
const PRECISION_BITS: u32 = 3;

/// Longer calls count as this long: more than two minutes.
const MICROSECONDS_MAX: u64 = (1 << 27) - 1;

const BUCKETS: usize = bucket_of(MICROSECONDS_MAX) + 1;

/// A histogram of the times of calls.
pub struct CallTimes([u64; BUCKETS]);

/// What the process has used in some time.
#[derive(Clone, Copy, Default)]
pub struct ProcessUse {
    pub milliseconds: u64,
    pub processor_microseconds: u64,
    /// The highest value.
    pub resident_bytes: u64,
}

impl Default for CallTimes {
    fn default() -> Self {
        Self([0; BUCKETS])
    }
}

impl CallTimes {
    pub fn add(&mut self, microseconds: u64, calls: u64) {
        self.0[bucket_of(microseconds.min(MICROSECONDS_MAX))] += calls;
    }

    pub fn add_all(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(sum, more)| *sum += more);
    }

    /// The longest time of the bucket that has the 99th percentile; 0 without calls.
    pub fn p99_microseconds(&self) -> u64 {
        let slower_max = self.0.iter().sum::<u64>() / 100;
        let mut slower = 0;
        let bucket = self.0.iter().rposition(|calls| {
            slower += calls;
            slower > slower_max
        });
        bucket.map_or(0, longest_in)
    }
}

impl ProcessUse {
    pub fn add(&mut self, other: &Self) {
        self.milliseconds += other.milliseconds;
        self.processor_microseconds += other.processor_microseconds;
        self.resident_bytes = self.resident_bytes.max(other.resident_bytes);
    }
}

const fn bucket_of(microseconds: u64) -> usize {
    let dropped_bits = (microseconds | 1).ilog2().saturating_sub(PRECISION_BITS);
    (dropped_bits << PRECISION_BITS) as usize + (microseconds >> dropped_bits) as usize
}

fn longest_in(bucket: usize) -> u64 {
    let dropped_bits = (bucket >> PRECISION_BITS).saturating_sub(1);
    let leading_bits = (bucket - (dropped_bits << PRECISION_BITS)) as u64;
    ((leading_bits + 1) << dropped_bits) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_percentile_leaves_out_one_call_in_a_hundred_and_is_at_most_an_eighth_too_high() {
        assert_eq!(CallTimes::default().p99_microseconds(), 0);
        for time in (1..600).chain([99_999, 5_000_000]) {
            let mut times = CallTimes::default();
            [(1, 900), (time, 90), (u64::MAX, 10)].into_iter().for_each(|(time, calls)| times.add(time, calls));
            assert!((time..=time + time / 8).contains(&times.p99_microseconds()), "{time}");
            times.add(u64::MAX, 1);
            assert_eq!(times.p99_microseconds(), MICROSECONDS_MAX);
        }
    }
}
