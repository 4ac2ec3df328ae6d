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
use crate::holdings::{Holdings, Pool, Purpose, SizeClass, call_bytes};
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
    grants: [Grants; Pool::ALL.len()],
    /// What the connection holds without a grant, and the class whose total includes that.
    ungranted: Cell<(SizeClass, usize)>,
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

/// What the budget has allowed a connection to hold of one pool.
#[derive(Default)]
struct Grants {
    /// The holding that the connection's last grant was judged for, or any lower holding since.
    bytes: Cell<usize>,
    /// The class whose total includes the holding.
    counted_in: Cell<SizeClass>,
}

impl Grants {
    /// A connection often holds a little more than it has asked for. It then stays in the class of its grant, which
    /// would otherwise look empty however many connections got that grant.
    #[inline]
    fn class_of(&self, holding_bytes: usize) -> SizeClass {
        let (own, granted) = (SizeClass::of(holding_bytes), SizeClass::of(self.bytes.get()));
        if own.0 == granted.0 + 1 { granted } else { own }
    }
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
