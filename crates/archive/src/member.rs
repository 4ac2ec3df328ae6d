//! The interface between an archiver and its member: the services that the archiver needs, and the events it reports.

use std::fmt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use kvorum_api::{HistoryName, LogIndex, Term};
use kvorum_base::calendar::utc_text;
use kvorum_base::clock::MemberTime;
use kvorum_disk::{FileSystem, wal};
use kvorum_store::{Backend, Reader};

use crate::clock::Jump;
use crate::point::Beginning;
use crate::tail::fingerprint;

pub trait Member: Send + Sync {
    /// The term in which the member believes that it leads, or `None`. A deposed leader may still return its old term.
    fn leading_term(&self) -> Option<Term>;

    fn history_name(&self) -> Option<HistoryName>;

    /// Makes a linearizable read that begins after this call. Returns its read index or a later applied index, or
    /// `None` if the read fails.
    fn read_index(&self) -> BoxFuture<'_, Option<LogIndex>>;

    /// The term and [`fingerprint`] of an applied entry, if the log on disk still has it. See [`read_logged`].
    fn logged(&self, index: LogIndex) -> Option<(Term, u32)>;

    fn backend(&self) -> &dyn Backend;

    /// Asks the member to commit its applied entries to the backend soon. Returns without waiting for the commit.
    fn request_commit(&self);

    fn reader(&self) -> Reader;

    /// The wall clock, which gives entries their timestamps. This clock may be wrong, and may jump.
    fn now(&self) -> SystemTime;

    /// The monotonic clock, which measures intervals and ages.
    fn uptime(&self) -> MemberTime;

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()>;

    fn random(&self) -> u64;

    fn report(&self, event: Event);
}

/// Implements [`Member::logged`] by reading the write-ahead log in `folder`.
///
/// Returns `None` for entries of term 1. They only list the first members and are the same after every restore, so they
/// cannot identify a history.
pub fn read_logged(file_system: &dyn FileSystem, folder: &Path, index: LogIndex) -> Option<(Term, u32)> {
    let entry = wal::read_entries(file_system, folder, index, index + 1, usize::MAX).ok()?.pop()?;
    (entry.term() > 1).then(|| (Term(entry.term()), fingerprint(entry.data())))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Began {
        timeline: u32,
        beginning: Beginning,
    },
    Continued {
        timeline: u32,
        revision: i64,
    },
    /// The archiver read changes from the backend, because their entries were not in the in-memory tail.
    CaughtUp {
        from_revision: i64,
        to_revision: i64,
    },
    Copied {
        revision: i64,
        bytes: u64,
    },
    Pruned {
        objects: usize,
        bytes: u64,
    },
    ClockJumped(Jump),
    /// Archiving failed and is retried. A repeated failure is reported again only if its reason changes.
    Failed {
        reason: String,
    },
    Recovered,
}

impl Event {
    pub fn is_warning(&self) -> bool {
        matches!(self, Self::Failed { .. } | Self::Began { beginning: Beginning::Gap { .. } | Beginning::Unproven, .. })
    }
}

impl fmt::Display for Event {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Began { timeline, beginning } => {
                write!(formatter, "began timeline {timeline} of the archive: {beginning}")
            }
            Self::Continued { timeline, revision } => {
                write!(formatter, "continuing timeline {timeline} of the archive after revision {revision}")
            }
            Self::CaughtUp { from_revision, to_revision } => {
                write!(formatter, "archive caught up from the database, from revision {from_revision} to {to_revision}")
            }
            Self::Copied { revision, bytes } => {
                write!(formatter, "archived a full copy of {bytes} bytes at revision {revision}")
            }
            Self::Pruned { objects, bytes } => {
                write!(formatter, "pruned {objects} objects with {bytes} bytes from the archive")
            }
            Self::ClockJumped(Jump { revision, from, to, .. }) => {
                let from = utc_text(*from);
                write!(
                    formatter,
                    "the archive's time jumped from {from} to {} after revision {revision}",
                    utc_text(*to)
                )
            }
            Self::Failed { reason } => write!(formatter, "archiving failed and is retried: {reason}"),
            Self::Recovered => write!(formatter, "archiving works again"),
        }
    }
}
