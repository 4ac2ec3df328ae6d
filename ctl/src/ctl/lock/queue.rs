//! `lock --list`: who holds a lock, and who waits for it.
//!
//! Each of them has a key below `NAME/`, and waits for all older keys there. That includes the keys of a lock named
//! `NAME/other`, which therefore are listed too, although their owners do not wait for the lock `NAME`.

use kvorum_base::golang::json::Object;
use kvorum_client::{KeyValue, SortBy};

use crate::command::Failure;
use crate::ctl::listing::{Listing, Row, shown};
use crate::ctl::messages::key_value_json;
use crate::ctl::output::Style;
use crate::ctl::session::Session;

/// A mistyped name may be a prefix with millions of keys.
const CLAIMS_MAX: i64 = 1000;

/// A key of a read-write lock is named after a number of at least this length, that of a mutex after its lease, which
/// has at most 16 digits.
const NUMBER_DIGITS_MIN: usize = 19;

/// The key of a program that holds the lock or waits for it.
struct Claim {
    kv: KeyValue,
    holds: bool,
    /// The seconds that the key's lease has left; `None` without a lease.
    ttl: Option<i64>,
}

pub async fn list(session: &Session, name: &str) -> Result<(), Failure> {
    let mut listing = Listing::new(session.printer)?;
    let prefix = format!("{name}/");
    // Not `keys_only`, for which etcd 3.7 leaves out the leases.
    let queue = session.client.get(&prefix).prefix().ascending_by(SortBy::CreateRevision).limit(CLAIMS_MAX).await?;
    let names: Vec<&[u8]> = queue.kvs.iter().map(|kv| kv.key.get(prefix.len()..).unwrap_or_default()).collect();

    for (index, kv) in queue.kvs.iter().enumerate() {
        let competitors = competitors(names[index]);
        let holds = !names[..index].iter().any(|older| older.starts_with(&competitors));
        let ttl = match kv.lease {
            0 => None,
            lease => Some(session.client.lease().time_to_live(lease).await?.ttl.max(0)),
        };
        listing.push(&Claim { kv: kv.clone(), holds, ttl })?;
    }
    listing.finish()?;
    if queue.more {
        eprintln!("These are the first {CLAIMS_MAX} of {} keys.", queue.count);
    }
    Ok(())
}

/// The prefix of the older keys for which the owner of a key waits. A reader of a read-write lock waits only for
/// writers.
fn competitors(key: &[u8]) -> Vec<u8> {
    let (folder, name) = key.split_at(key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1));
    let is_number = name.len() >= NUMBER_DIGITS_MIN && name.iter().all(u8::is_ascii_digit);
    let lock_of =
        |kind: &[u8]| folder.strip_suffix(kind).filter(|lock| is_number && (lock.is_empty() || lock.ends_with(b"/")));
    match lock_of(b"read/") {
        Some(lock) => [lock, b"write/"].concat(),
        None => lock_of(b"write/").unwrap_or(folder).to_vec(),
    }
}

impl Claim {
    fn state(&self) -> &'static str {
        if self.holds { "holds" } else { "waits" }
    }
}

impl Row for Claim {
    const HEADERS: &[&str] = &["state", "key", "lease", "ttl"];

    fn line(&self, style: Style) -> String {
        let lease = match self.ttl {
            Some(ttl) => format!("lease {:016x} with {ttl}s left", self.kv.lease),
            None => "no lease".to_owned(),
        };
        format!("{}  {}  {lease}", self.state(), shown(&self.kv.key, style))
    }

    fn cells(&self, style: Style) -> Vec<String> {
        let (lease, ttl) =
            self.ttl.map(|ttl| (format!("{:016x}", self.kv.lease), format!("{ttl}s"))).unwrap_or_default();
        vec![self.state().to_owned(), shown(&self.kv.key, style), lease, ttl]
    }

    fn json(&self) -> Object {
        let claim = Object::new().text("state", self.state()).object("kv", Some(key_value_json(&self.kv)));
        claim.embed(self.ttl.map(|ttl| Object::new().always_number("ttl", ttl)))
    }
}
