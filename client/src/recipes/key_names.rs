//! Tells the keys of this process's locks and elections from keys that an earlier process has left on the same lease.
//! The state is global, because sessions on one lease may belong to different clients.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::response::LeaseId;

/// The numbers in this process's key names are consecutive, from this random number on.
static FIRST_NUMBER: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0));
static NUMBERS_USED: AtomicU64 = AtomicU64::new(0);

/// How many [`Reservation`]s each key has.
static RESERVATIONS: Mutex<BTreeMap<(LeaseId, Bytes), usize>> = Mutex::new(BTreeMap::new());

/// The digits of a number from [`next_number`] in a key's name.
const NUMBER_DIGITS: usize = 20;

/// The digits of the time in nanoseconds, after which Go's `recipe` names its keys.
const GO_NUMBER_DIGITS: usize = 19;

/// A number for key names that no other session has.
pub fn next_number() -> u64 {
    FIRST_NUMBER.wrapping_add(NUMBERS_USED.fetch_add(1, Ordering::Relaxed))
}

/// Whether a key on `lease`, with this name after its last slash, may be from a recipe of another process. Go's
/// `concurrency` and the Lock and Election services name a key after its lease; all other recipes use a long number.
pub fn may_be_of_other_process(name: &str, lease: LeaseId) -> bool {
    let number = name.get(..NUMBER_DIGITS).and_then(|digits| digits.parse::<u64>().ok());
    let is_own = number.is_some_and(|number| number.wrapping_sub(*FIRST_NUMBER) < NUMBERS_USED.load(Ordering::Relaxed));
    let is_number = name.len() >= GO_NUMBER_DIGITS && name.bytes().all(|byte| byte.is_ascii_digit());
    (is_number && !is_own) || name == lease.to_string()
}

/// Marks a key as used by this process, until this value is dropped. That matters for keys whose name does not show it:
/// inherited keys, and keys that are named after their lease.
pub struct Reservation {
    key: (LeaseId, Bytes),
    is_permanent: bool,
}

impl Reservation {
    pub fn new(lease: LeaseId, full_key: Bytes) -> Self {
        Self::with_count(lease, full_key).0
    }

    /// None if the key is reserved already.
    pub fn first(lease: LeaseId, full_key: Bytes) -> Option<Self> {
        let (reservation, count) = Self::with_count(lease, full_key);
        (count == 1).then_some(reservation)
    }

    fn with_count(lease: LeaseId, full_key: Bytes) -> (Self, usize) {
        let key = (lease, full_key);
        let count = *RESERVATIONS.lock().entry(key.clone()).and_modify(|count| *count += 1).or_insert(1);
        (Self { key, is_permanent: false }, count)
    }

    /// The key with the prefix of its namespace.
    pub fn full_key(&self) -> &Bytes {
        &self.key.1
    }

    /// Keeps the key reserved for the life of the process.
    pub fn make_permanent(&mut self) {
        self.is_permanent = true;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut reservations = RESERVATIONS.lock();
        match reservations.get_mut(&self.key) {
            _ if self.is_permanent => {}
            Some(count @ 2..) => *count -= 1,
            _ => drop(reservations.remove(&self.key)),
        }
    }
}
