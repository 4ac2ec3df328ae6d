//! The inputs. They depend only on the seed and the scale, so etcd and Kvorum get the same requests.

use std::fmt;

use bytes::Bytes;
use kvorum_api::etcdserverpb::{PutRequest, RangeRequest};
use kvorum_base::random::{Random, mix};

use crate::requests;

/// The factors of the small and of the large input.
pub const SCALES: [u64; 2] = [1, 10];

/// With this many keys, a pass over all of them costs clearly more than a call.
const KEYS_PER_SCALE: u64 = 2_000;

/// The prefix of the keys that most parts store first.
pub const STORED: &str = "/stored/";

#[derive(Clone, Copy)]
pub struct Data {
    seed: u64,
    key_digits: usize,
    value_bytes: usize,
    /// The N in the names of rows.
    pub keys: u64,
}

impl Data {
    /// The lengths are in the range of configuration data and of Kubernetes' keys.
    pub fn draw(seed: u64, scale: u64) -> Self {
        let mut random = Random::new(mix(seed));
        let (key_digits, value_bytes) = (random.between(8, 64) as usize, random.between(64, 512) as usize);
        Self { seed: random.number(), key_digits, value_bytes, keys: KEYS_PER_SCALE * scale }
    }

    /// Keys with one prefix sort by their numbers.
    pub fn key(self, prefix: &str, number: u64) -> String {
        format!("{prefix}{number:0digits$}", digits = self.key_digits)
    }

    pub fn value(self, bytes: usize, number: u64) -> Bytes {
        requests::value(bytes, mix(self.seed ^ number))
    }

    pub fn put(self, prefix: &str, number: u64) -> PutRequest {
        let value = self.value(self.value_bytes, number);
        PutRequest { key: self.key(prefix, number).into(), value, ..Default::default() }
    }

    pub fn get(self, prefix: &str, number: u64) -> RangeRequest {
        RangeRequest { key: self.key(prefix, number).into(), ..Default::default() }
    }

    /// `count` random numbers below `bound`.
    pub fn picks(self, count: u64, bound: u64) -> impl Iterator<Item = u64> {
        let mut random = Random::new(self.seed);
        (0..count).map(move |_| random.below(bound))
    }
}

impl fmt::Display for Data {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (keys, key_bytes, value_bytes) = (self.keys, self.key(STORED, 0).len(), self.value_bytes);
        write!(formatter, "N is {keys} in the small input. Keys have {key_bytes} bytes, values {value_bytes}.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_same_inputs_and_another_seed_others() {
        let inputs = |seed| {
            let data = Data::draw(seed, 1);
            (data.put(STORED, 3), data.picks(9, data.keys).collect::<Vec<_>>())
        };
        assert_eq!(inputs(7), inputs(7));
        let ((put, picks), (other_put, other_picks)) = (inputs(7), inputs(8));
        assert!(put.key.len() != other_put.key.len() && put.value.len() != other_put.value.len());
        assert_ne!(picks, other_picks);
    }

    #[test]
    fn the_large_input_has_ten_times_as_many_of_the_same_keys() {
        let [small, large] = SCALES.map(|scale| Data::draw(7, scale));
        assert_eq!((10 * small.keys, small.put(STORED, 3)), (large.keys, large.put(STORED, 3)));
    }
}
