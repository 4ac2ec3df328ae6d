//! What one connection holds, and whether it may take more.
//!
//! - [`thread`] has the accounts of one connection thread.
//! - [`charge`] counts bytes for an account, at once or after a wait.
//! - [`rejection`] decides when even waiting would take too much memory.
//! - [`closing`] frees memory by closing connections, and [`reading`] stops the reading until that is done.

mod charge;
mod closing;
mod reading;
mod rejection;
mod thread;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

pub use charge::{Charge, Grant, Wait};
use closing::Progress;
pub use closing::{Closing, ClosingReason, Eviction};
pub use reading::Alert;
pub use rejection::{BufferLimits, SortRejection};
pub use thread::Accounts;

use crate::budget::Budget;
use crate::budget::grants::Holding;
use crate::holdings::{Holdings, Pool, Purpose, SizeClass, Tally, call_bytes};
use crate::waiting_line::Caller;

pub struct Account {
    all: Rc<Accounts>,
    /// The key of this account among the open ones of its thread.
    place: usize,
    pub caller: Caller,
    client: Option<SocketAddr>,
    /// How much of a request the client may send without a grant.
    pub stream_window: u32,
    held: [Cell<usize>; Purpose::COUNT],
    holdings: [Arc<Holding>; Pool::ALL.len()],
    /// For each pool, the holding that the connection's last grant was judged for, or any lower holding since.
    granted_bytes: [Cell<usize>; Pool::ALL.len()],
    /// For each [`Tally`], the class whose total includes this connection, and with how many bytes.
    counted: [Cell<(SizeClass, usize)>; Tally::COUNT],
    /// The sum of the bytes that the connection's waiting calls have asked for.
    awaited_bytes: Cell<usize>,
    /// The size of the unread watch events. It is not part of `held`, because connections share large values.
    unread_event_bytes: Cell<usize>,
    /// The requests that are not read because they wait for a grant.
    paused_streams: Cell<usize>,
    /// What the client has sent ahead of its calls, beyond the windows of `paused_streams`.
    backlog_bytes: Cell<usize>,
    progress: Progress,
    /// Wakes the connection's task, which waits in [`Self::until_closed`].
    connection: RefCell<Waker>,
}

impl Drop for Account {
    fn drop(&mut self) {
        assert_eq!(self.held(), Holdings::default(), "each charge keeps its account");
        self.all.open.borrow_mut().remove(self.place);
    }
}

impl Account {
    #[inline]
    pub fn budget(&self) -> &Budget {
        &self.all.ledger.budget
    }

    /// Records that the unread events of one Watch stream have changed from `before` to `now` bytes.
    pub fn record_unread_events(&self, before: usize, now: usize) {
        assert!(
            before <= self.unread_event_bytes.get(),
            "a stream takes back only the unread events that it has recorded"
        );
        self.excuse_silence();
        self.unread_event_bytes.update(|bytes| bytes + now - before);
    }

    /// Records that a request has begun or ceased to wait with a full stream window.
    pub fn record_pause(&self, is_paused: bool) {
        assert!(is_paused || self.paused_streams.get() > 0, "only a pause that has begun ends");
        self.paused_streams.update(|count| if is_paused { count + 1 } else { count - 1 });
    }

    /// Records how much has arrived that no call has read. Returns the part that no waiting request is charged for.
    #[inline]
    pub fn record_unread_requests(&self, bytes: usize) -> usize {
        self.backlog_bytes.set(bytes.saturating_sub(self.paused_streams.get() * self.stream_window as usize));
        self.backlog_bytes.get()
    }

    /// Gives the connection's task a turn.
    pub fn wake_connection(&self) {
        self.connection.borrow().wake_by_ref();
    }

    /// Tells the ledger that the connection holds `bytes` of this kind, unless that is too little to count.
    #[inline]
    fn count(&self, tally: Tally, bytes: usize, class: impl FnOnce() -> SizeClass) {
        let counted = &self.counted[tally.index()];
        if bytes.max(counted.get().1) >= tally.counted_bytes_min() {
            let now = (class(), if bytes >= tally.counted_bytes_min() { bytes } else { 0 });
            self.all.ledger.recount(tally, counted.replace(now), now);
        }
    }

    #[inline]
    fn held(&self) -> Holdings {
        self.held.each_ref().map(Cell::get)
    }

    #[inline]
    fn bytes(&self) -> usize {
        call_bytes(self.held())
    }

    /// The memory of the connection's calls and of its unread watch events.
    fn transient_bytes(&self) -> usize {
        self.bytes() + self.unread_event_bytes.get()
    }
}
