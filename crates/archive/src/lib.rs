//! Continuous backup: what entries changed, as a chain of objects in a folder or a bucket. `docs/archive-format.md`
//! describes the objects.
//!
//! Every member feeds a [`Tail`] and runs an [`Archiver`], which writes while the member leads. An [`Archive`] reads.
//! Both are plain futures over [`Objects`]: time, timers and randomness come from the [`Member`].
//! [`location`] turns a path or URL into objects, and [`encryption`] turns keys into a [`Cipher`].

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
pub use objects::{Creation, ListRequest, Listed, OBJECT_BYTES_MAX, Objects, Page, StoreError, Trouble};
pub use origin::Origin;
pub use point::{At, Beginning, Gap, Point};
pub use probe::probe;
pub use prune::Pruned;
pub use read::{Archive, Chosen, Doubt, Progress, Step, Verified, remove_compacted};
pub use tail::{TAIL_BYTES_DEFAULT, Tail, fingerprint};
