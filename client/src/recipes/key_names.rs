//! Tells the keys of this process's locks and elections from keys that an earlier process has left on the same lease.
//! The state is global, because sessions on one lease may belong to different clients.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::response::LeaseId;

/// The numbers in this process's key names are consecutive, from this random number on.
static FIRST_NUMBER: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0));
static NUMBERS_USED: AtomicU64 = AtomicU64::new(0);

static RESERVATIONS: Mutex<BTreeMap<(LeaseId, Bytes), Reserved>> = Mutex::new(BTreeMap::new());

/// The [`Reservation`]s of one key.
enum Reserved {
    /// By this many sessions that have chosen the name themselves.
    Own(usize),
    /// By one session, which has inherited the key. No other may use the name, or both would hold the lock.
    Inherited,
}

/// The digits of a number from [`next_number`] in a key's name.
const NUMBER_DIGITS: usize = 20;

/// The digits of the time in nanoseconds, after which Go's `recipe` names its keys.
const GO_NUMBER_DIGITS: usize = 19;

/// A number for key names that no other session has.
pub fn next_number() -> u64 {
    FIRST_NUMBER.wrapping_add(NUMBERS_USED.fetch_add(1, Ordering::Relaxed))
}

/// Splits a key on `lease` into its prefix, which ends with a slash, and its name, if the key may be from a recipe of
/// another process. Go's `concurrency` and the Lock and Election services name a key after its lease; all other recipes
/// use a long number.
pub fn split_foreign(full_key: &Bytes, lease: LeaseId) -> Option<(Bytes, String)> {
    let name_start = full_key.iter().rposition(|byte| *byte == b'/')? + 1;
    let name = std::str::from_utf8(&full_key[name_start..]).ok()?;

    let number = name.get(..NUMBER_DIGITS).and_then(|digits| digits.parse::<u64>().ok());
    let is_own = number.is_some_and(|number| number.wrapping_sub(*FIRST_NUMBER) < NUMBERS_USED.load(Ordering::Relaxed));
    let is_number = name.len() >= GO_NUMBER_DIGITS && name.bytes().all(|byte| byte.is_ascii_digit());
    let is_foreign = ((is_number && !is_own) || name == lease.to_string())
        && !RESERVATIONS.lock().contains_key(&(lease, full_key.clone()));
    is_foreign.then(|| (Bytes::copy_from_slice(&full_key[..name_start]), name.to_owned()))
}

/// Marks a key as used by this process, until this value is dropped. That matters for keys whose name does not show it:
/// inherited keys, and keys that are named after their lease.
pub struct Reservation {
    key: (LeaseId, Bytes),
    is_permanent: bool,
}

impl Reservation {
    /// Reserves a name that the session has chosen. None if another session has inherited a key of this name.
    pub fn own(lease: LeaseId, full_key: Bytes) -> Option<Self> {
        let key = (lease, full_key);
        match RESERVATIONS.lock().entry(key.clone()).or_insert(Reserved::Own(0)) {
            Reserved::Own(count) => *count += 1,
            Reserved::Inherited => return None,
        }
        Some(Self { key, is_permanent: false })
    }

    /// Reserves a key that the session inherits. None if the key is reserved already.
    pub fn inherited(lease: LeaseId, full_key: Bytes) -> Option<Self> {
        let key = (lease, full_key);
        let mut reservations = RESERVATIONS.lock();
        let Entry::Vacant(entry) = reservations.entry(key.clone()) else { return None };
        entry.insert(Reserved::Inherited);
        Some(Self { key, is_permanent: false })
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
            Some(Reserved::Own(count @ 2..)) => *count -= 1,
            _ => drop(reservations.remove(&self.key)),
        }
    }
}
