//! What the writer of segments and the upkeep tell each other while both work on one timeline.

use kvorum_api::{LogIndex, Term};
use parking_lot::Mutex;

use crate::hashes::Hashes;
use crate::headers::{Identity, Link};

pub(super) struct Session {
    pub(super) identity: Identity,
    pub(super) term: Term,
    pub(super) exchange: Mutex<Exchange>,
}

#[derive(Default)]
pub(super) struct Exchange {
    /// The last segment of this session that ends with a whole entry.
    pub(super) link: Option<Link>,
    /// The chain must reach this index, even if nothing has changed.
    pub(super) wanted_index: LogIndex,
    /// A recent segment is missing, so the upkeep must look at once.
    pub(super) has_hole: bool,
    /// To be written into the header of a segment.
    pub(super) hashes: Option<Hashes>,
}
