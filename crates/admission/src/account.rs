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
pub use rejection::{BufferCaps, SortRejection};
pub use thread::Accounts;

use crate::budget::Budget;
use crate::budget::grants::Holding;
use crate::holdings::{Holdings, Pool, Purpose, call_bytes};
use crate::waiting_line::Caller;
use crate::wide_window::WideWindow;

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
    /// The size of the unread watch events. It is not part of `held`, because connections share large values.
    unread_event_bytes: Cell<usize>,
    /// The requests that are not read because they wait for a grant.
    paused_streams: Cell<u32>,
    /// The large requests that have their grant, and are being read.
    arriving_requests: Cell<u32>,
    /// The bytes of requests on streams, such as Watch, since [`Self::take_burst`] last returned true.
    streamed_bytes: Cell<usize>,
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
        self.excuse_silence();
        self.unread_event_bytes.update(|bytes| bytes + now - before);
    }

    /// Records that a request has begun or ceased to wait with a full stream window.
    pub fn record_pause(&self, is_paused: bool) {
        self.paused_streams.update(|count| if is_paused { count + 1 } else { count - 1 });
        self.connection.borrow().wake_by_ref();
    }

    /// Records that a request with a grant has begun or ceased to arrive, and wakes the connection's task.
    pub fn record_arrival(&self, is_arriving: bool) {
        self.arriving_requests.update(|count| if is_arriving { count + 1 } else { count - 1 });
        self.connection.borrow().wake_by_ref();
    }

    #[inline]
    pub fn has_arriving_request(&self) -> bool {
        self.arriving_requests.get() > 0
    }

    /// Counts a request on a stream, such as Watch. After a burst of them, wakes the connection to widen its windows.
    #[inline]
    pub fn record_streamed(&self, bytes: usize) {
        self.streamed_bytes.update(|streamed| streamed + bytes);
        if self.has_burst() {
            self.connection.borrow().wake_by_ref();
        }
    }

    /// Whether the client has sent a *burst*: half a flow-control window of requests on streams. Resets the count.
    #[inline]
    pub fn take_burst(&self) -> bool {
        let has_burst = self.has_burst();
        if has_burst {
            self.streamed_bytes.set(0);
        }
        has_burst
    }

    /// A full window can end within a message, but at least half of it consists of whole ones.
    #[inline]
    fn has_burst(&self) -> bool {
        self.streamed_bytes.get() >= self.stream_window as usize / 2
    }

    /// Lets the client send `bytes` of requests without a grant, unless memory is short.
    pub fn widen(&self, bytes: usize) -> Option<WideWindow> {
        WideWindow::try_new(&self.all.ledger.budget, bytes)
    }

    /// How much of HTTP/2's window for the whole connection the waiting requests may occupy. The connection's task is
    /// woken when that changes.
    #[inline]
    pub fn paused_window(&self) -> u32 {
        self.paused_streams.get().saturating_mul(self.stream_window)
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
