//! The HTTP/2 flow-control windows for the requests of one connection.
//!
//! A stream begins with a narrow window, so that a burst of large requests stays in its clients until memory is
//! granted. But a put of 1.4 MB needs 22 round trips through a window of 64 KiB. So a stream is *widened*, once, when
//! its call has read half of the first window and waits for more. A large request is read that far only with a grant.
//!
//! h2 can only change the windows of all streams together, by SETTINGS. That cannot be undone safely, because .NET and
//! Go's `net/http` still send what they have deducted from the old window. And the JDK's client wakes only for a
//! WINDOW_UPDATE. So h2 takes every stream for wide from the beginning, and the socket hides [`WIDENING_BYTES`] from
//! the client: it deducts them from h2's SETTINGS, and sends them later, in a WINDOW_UPDATE of its own.
//!
//! Unread requests take nothing from the connection's window, so no stream waits for another one. They count as memory
//! of the connection instead. h2 cannot keep a single stream narrow, so a widened Watch stream may pile up a whole wide
//! window without a grant. Its connection is then among the first to be evicted.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use h2::StreamId;
use h2::server::Connection;
use kvorum_admission::parameters::CONNECTION_BYTES_MAX;
use kvorum_admission::{Account, Charge, Purpose};
use kvorum_net::bodies::{Bodies, Body};

use super::{GatheringSocket, Payload};
use crate::limits::{CONNECTION_WINDOW_BYTES, WIDENING_BYTES};

/// Counting the unread requests visits every stream, so it is done once for so many received bytes. That is early
/// enough to leave most of the connection's window to the calls that read.
const COUNT_INTERVAL_BYTES: u64 = CONNECTION_WINDOW_BYTES as u64 / 8;

/// The layout of frames (RFC 9113, 4.1, 6.5 and 6.9).
const FRAME_HEAD_BYTES: usize = 9;
const SETTING_BYTES: usize = 6;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const WINDOW_UPDATE_HEAD: [u8; 5] = [0, 0, 4, 8, 0];

/// The windows of a connection's streams, which its socket and its calls share.
pub struct StreamWindows {
    account: Rc<Account>,
    /// The streams whose WINDOW_UPDATE is not written yet.
    due: RefCell<Vec<StreamId>>,
}

impl StreamWindows {
    pub fn new(account: &Rc<Account>) -> Rc<Self> {
        Rc::new(Self { account: Rc::clone(account), due: RefCell::default() })
    }

    /// The initial window to set in h2.
    pub fn wide_bytes(&self) -> u32 {
        self.account.stream_window + WIDENING_BYTES
    }

    /// The SETTINGS frame to send in place of h2's.
    pub(super) fn narrow(&self, settings: &[u8]) -> Vec<u8> {
        let mut frame = settings.to_vec();
        let mut settings = frame[FRAME_HEAD_BYTES..].as_chunks_mut::<SETTING_BYTES>().0.iter_mut();
        let window = settings.find(|setting| setting.starts_with(&INITIAL_WINDOW_SIZE)).expect("h2 has a window");
        window[INITIAL_WINDOW_SIZE.len()..].copy_from_slice(&self.account.stream_window.to_be_bytes());
        frame
    }

    /// Passes the WINDOW_UPDATE frames that are due to `write`.
    #[inline]
    pub(super) fn write_updates(&self, mut write: impl FnMut(&[u8])) {
        for stream in self.due.take() {
            write(&[&WINDOW_UPDATE_HEAD[..], &stream.as_u32().to_be_bytes(), &WIDENING_BYTES.to_be_bytes()].concat());
        }
    }
}

/// The body of a request, which widens its stream when the reader needs more than the first window.
pub struct WideningBody {
    body: Body,
    /// `None` once the stream is widened.
    windows: Option<Rc<StreamWindows>>,
}

impl WideningBody {
    #[inline]
    pub fn new(body: Body, windows: &Rc<StreamWindows>) -> Self {
        Self { body, windows: Some(Rc::clone(windows)) }
    }

    /// See [`Bodies::adopt`].
    pub fn pausable(self, bodies: &Bodies) -> Self {
        Self { body: bodies.adopt(self.body), ..self }
    }

    /// The next data; `None` at the end.
    #[inline]
    pub fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let polled = self.body.poll_data(context);
        // A client that sends in units of any size has used at least half of the window when the next does not fit.
        if let (Poll::Pending, Some(windows)) = (&polled, &self.windows)
            && let Some(stream) = self.body.stream_that_has_used(windows.account.stream_window as usize / 2)
        {
            windows.due.borrow_mut().push(stream);
            windows.account.wake_connection();
            self.windows = None;
        }
        polled
    }

    pub fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

/// Keeps the connection's window free of unread requests.
pub struct ConnectionWindow {
    unread: Charge,
    /// What the connection had received when the unread requests were last counted.
    counted_at_bytes: u64,
    added_bytes: usize,
}

impl ConnectionWindow {
    pub fn new(account: &Rc<Account>) -> Self {
        Self { unread: account.charge(Purpose::Call, 0), counted_at_bytes: 0, added_bytes: 0 }
    }

    /// Whether [`Self::adapt`] must be called, even if the client sends nothing more.
    #[inline]
    pub fn is_count_due(&self, received_bytes: u64) -> bool {
        received_bytes - self.counted_at_bytes >= COUNT_INTERVAL_BYTES
    }

    /// Call this before each poll of the connection. The calls have then had their turn to read what has arrived.
    #[inline]
    pub fn adapt(&mut self, connection: &mut Connection<GatheringSocket, Payload>, read_bytes: u64, bodies: &Bodies) {
        if self.is_count_due(read_bytes) {
            self.counted_at_bytes = read_bytes;
            bodies.count_unread();
        }

        let unread_bytes = bodies.unread_bytes().min(CONNECTION_BYTES_MAX);
        if std::mem::replace(&mut self.added_bytes, unread_bytes) != unread_bytes {
            connection.set_target_window_size(CONNECTION_WINDOW_BYTES + unread_bytes as u32);
        }
        self.unread.set(self.unread.account().record_unread_requests(unread_bytes));
    }
}
