//! The limits of `kvorumctl console`.

use std::time::Duration;

/// Open connections. A browser needs six.
pub const CONNECTIONS_MAX: usize = 128;

/// For the head of a request, and again for its body.
pub const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);

/// The JSON of a request: enough for the 10 MiB that etcd recommends as the largest `--max-request-bytes`.
pub const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// For every call but a defragmentation, whose time grows with the store.
pub const CALL_TIME_MAX: Duration = Duration::from_secs(600);

// The lengths of lists are those of a member's `Keys` service.
pub const FOLDER_ENTRIES_MAX: usize = 1000;
pub const SEPARATOR_BYTES_MAX: usize = 16;
pub const LISTED_REVISIONS_MAX: usize = 100;
pub const FIRST_LEASES_MAX: usize = 50;
pub const FIRST_LEASE_KEYS_MAX: usize = 200;

/// After this many reads, or this time, the list of a folder must be continued. etcd counts all keys of a range for
/// each read, whatever its limit.
pub const FOLDER_READS_MAX: usize = 100;
pub const FOLDER_TIME_MAX: Duration = Duration::from_secs(2);

/// How many revisions are searched one by one for a key that does not exist. Older ones are sampled.
pub const DELETED_KEY_REVISIONS_MAX: i64 = 20_000;

/// The same for the time before a key was created, which is searched whenever somebody opens a young key.
pub const EARLIER_LIFE_REVISIONS_MAX: i64 = 500;

/// Transactions of one such search.
pub const SEARCH_READS_MAX: usize = 200;
