//! Continuous backup for point-in-time recovery: stores what each log entry changed, as a chain of objects in a folder
//! or a bucket. `docs/archive-format.md` describes the objects.
//!
//! Every member feeds a [`Tail`] and runs an [`Archiver`], which writes while the member leads. An [`Archive`] reads.
//! Archiver and archive are plain futures over an object store, [`Objects`]; the archiver gets time, timers and
//! randomness from the [`Member`]. [`location`] turns a path or URL into an object store, and [`encryption`] turns keys
//! into a [`Cipher`].
//!
//! Terms of this crate:
//! - A *timeline* is one history of a cluster, stored as a hash chain of numbered *segments*. A segment holds the
//!   changes of consecutive log entries, and the newest segment is the *head*.
//! - A *full copy* is the whole database, stored as *parts* and a *manifest*. A restore loads a full copy, and then
//!   replays the segments after the copy's *anchor* segment.
//! - A *point* is the state after one entry of a timeline.
//! - In a *catch-up*, the leader archives changes from its database, because it lacks the entries in memory.
//! - A *gap* lies between two timelines if a compaction removed revisions before they were archived.
//! - The *small buckets* are all buckets of etcd's database except `key`: leases, users, members and so on.
//!
//! In reading order: `tail` keeps what the last entries wrote, `archiver` writes it, and `merge` and `prune` tidy up.
//! `read` chooses a point, restores and verifies. `names`, `frame`, `headers` and `records` are the format, and
//! `folder`, `cloud` and `memory` the object stores.

pub mod objects;

mod cipher;
mod folder;
mod memory;
mod probe;

mod access;
#[cfg(feature = "cloud")]
mod cloud;
pub mod encryption;
pub mod location;

mod clock;
mod fault;
mod origin;
mod point;

mod frame;
mod hashes;
mod headers;
mod listing;
mod names;
mod records;

mod catalog;
mod chain;
mod error;
mod merge;
mod prune;
mod read;

mod archiver;
mod member;
mod source;
mod tail;

pub use archiver::{Archiver, Config, Status};
pub use catalog::Timeline;
pub use chain::Entry;
pub use cipher::Cipher;
pub use clock::{CLOCK_TOLERANCE, Jump, SILENCE_MAX};
pub use error::Error;
pub use fault::{Fault, ObjectError};
pub use folder::Folder;
pub use member::{Event, Member, read_logged};
pub use memory::MemoryObjects;
pub use objects::{
    Creation, FailureKind, KnownObject, ListRequest, Listed, OBJECT_BYTES_MAX, Objects, Page, StoreError,
};
pub use origin::OriginMark;
pub use point::{At, Beginning, Gap, Point};
pub use probe::probe;
pub use prune::Pruned;
pub use read::{Archive, Chosen, Doubt, Progress, Step, Verified, remove_compacted};
pub use tail::{TAIL_BYTES_DEFAULT, Tail, fingerprint};
