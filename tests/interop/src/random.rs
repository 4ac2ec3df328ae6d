//! The workspace's random generator, with percentages and signed numbers for these tests.

use kvorum_base::random::Random as Numbers;

#[derive(Clone, Debug)]
pub struct Random(Numbers);

impl Random {
    /// A generator that depends only on `seed`.
    pub fn new(seed: u64) -> Random {
        Random(Numbers::new(seed))
    }

    /// 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.0.number()
    }

    /// A number below `bound`, which must not be zero. Its slight bias does not matter for tests.
    pub fn below(&mut self, bound: usize) -> usize {
        (self.bits() % bound as u64) as usize
    }

    /// A number from `low` to `high`, inclusive.
    pub fn between(&mut self, low: i64, high: i64) -> i64 {
        low.wrapping_add((self.bits() % (high.wrapping_sub(low) as u64 + 1)) as i64)
    }

    /// True `percent` times in a hundred.
    pub fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    /// One of `choices`, which must not be empty.
    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }
}
