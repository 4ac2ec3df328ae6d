//! Decides which simple tokens are valid. A caller that presents one is the user it was issued to, until the token has
//! not been used for a while. Every member learns about tokens through the log and keeps them in memory, as in etcd.
//!
//! A member accepts a token only if it was serving when it applied the login, and has missed no change of users since.
//! It refuses the others as soon as it has applied the entry that the token names, or knows that there is no such
//! entry.
//!
//! This module reads no clock and sets no timer: time is an argument.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvorum_api::{EtcdError, LogIndex};
use kvorum_base::clock::MemberTime;
use kvorum_store::{Reader, Token, TokenChange};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::limits::{SIMPLE_TOKEN_BYTES, SIMPLE_TOKENS_MAX};

/// How often expired tokens are removed, and the precision of deadlines.
const RESOLUTION: Duration = Duration::from_secs(1);

/// An issued token.
#[derive(Debug)]
pub struct Session {
    pub user: Arc<str>,
    deadline_milliseconds: AtomicU64,
    ended: AtomicBool,
}

impl Session {
    fn deadline(&self) -> MemberTime {
        MemberTime::from_millis(self.deadline_milliseconds.load(Ordering::Relaxed))
    }

    /// Whether the token is still valid. If so, its time to live starts again.
    fn touch(&self, now: MemberTime, ttl: Duration) -> bool {
        let deadline = self.deadline();
        if self.ended.load(Ordering::Relaxed) || deadline <= now {
            return false;
        }
        // Many threads read the deadline, so it is updated only about once per second.
        if now + ttl >= deadline + RESOLUTION.min(ttl / 4) {
            self.deadline_milliseconds.store((now + ttl).as_millis(), Ordering::Relaxed);
        }
        true
    }
}

/// How far a store has applied the log.
#[derive(Clone, Copy, Debug)]
pub struct StorePosition {
    pub index: LogIndex,
    /// 0 while authentication is disabled.
    pub auth_revision: u64,
}

impl StorePosition {
    pub fn of(reader: &Reader) -> Self {
        let auth_revision = if reader.auth_generation() == 0 { 0 } else { reader.auth().revision() };
        Self { index: reader.applied_index(), auth_revision }
    }
}

#[derive(Default)]
struct Table {
    sessions: HashMap<Token, Arc<Session>>,
    sessions_max: usize,
    swept_at: MemberTime,
    /// No entry up to this index adds a token any more.
    noted_index: LogIndex,
    /// The applied index at which the member began to serve. Logins up to there may be of any age, so their tokens may
    /// have expired at all other members.
    serving_since: Option<LogIndex>,
    /// Calls that wait until an index is noted; the oldest first.
    awaited: Vec<(LogIndex, oneshot::Sender<()>)>,
}

pub struct SimpleTokens {
    ttl: Duration,
    table: Mutex<Table>,
    /// The auth revision for which the table is right. The store has a new one a moment before the table.
    auth_revision: AtomicU64,
}

impl SimpleTokens {
    /// A table that takes at most `bytes_max` of memory.
    pub fn new(ttl: Duration, bytes_max: u64) -> Self {
        let sessions_max = (bytes_max / SIMPLE_TOKEN_BYTES).min(SIMPLE_TOKENS_MAX as u64) as usize;
        Self { ttl, table: Mutex::new(Table { sessions_max, ..Table::default() }), auth_revision: AtomicU64::new(0) }
    }

    /// Whether the table is full. If so, logins are refused.
    pub fn is_full(&self, now: MemberTime) -> bool {
        let mut table = self.table.lock();
        if table.sessions.len() >= table.sessions_max {
            table.sweep(now);
        }
        table.sessions.len() >= table.sessions_max
    }

    /// How many places of the table are taken, and how many it has.
    pub fn count(&self, now: MemberTime) -> (usize, usize) {
        let mut table = self.table.lock();
        // Without logins, nothing else removes expired tokens.
        if now >= table.swept_at + self.ttl {
            table.sweep(now);
        }
        (table.sessions.len(), table.sessions_max)
    }

    /// The member has caught up after its start. Until now it has refused all tokens.
    pub fn record_serving(&self, applied_index: LogIndex) {
        let mut table = self.table.lock();
        table.serving_since = Some(applied_index);
        table.advance(applied_index);
    }

    /// The store has applied entries that made these changes.
    pub fn record_applied(&self, now: MemberTime, position: StorePosition, changes: Vec<TokenChange>) {
        let mut table = self.table.lock();
        let has_changes = !changes.is_empty();
        for change in changes {
            match change {
                TokenChange::Assigned { user, token } => table.insert(token, user, now + self.ttl),
                TokenChange::Ended { token } => table.end_one(&token),
                TokenChange::Forgotten { user } => table.end(|session| session.user == user),
                TokenChange::AllForgotten => table.end(|_| true),
            }
        }
        if has_changes && now >= table.swept_at + RESOLUTION {
            table.sweep(now);
        }
        self.move_to(&mut table, position);
    }

    /// Ends a token ahead of [`Self::record_applied`].
    pub fn end_now(&self, token: &Token) {
        self.table.lock().end_one(token);
    }

    /// A received database has replaced the store. If users changed in the skipped entries, any token may have ended.
    pub fn record_installed(&self, position: StorePosition) {
        let mut table = self.table.lock();
        if position.auth_revision != self.auth_revision.load(Ordering::Relaxed) {
            table.end(|_| true);
        }
        self.move_to(&mut table, position);
    }

    fn move_to(&self, table: &mut Table, position: StorePosition) {
        self.auth_revision.store(position.auth_revision, Ordering::Release);
        table.advance(position.index);
    }

    /// An auth revision at which the session is valid, if it still is. Its time to live starts again.
    pub fn confirm(&self, now: MemberTime, session: &Session) -> Option<u64> {
        // Loaded first: a session that this revision has ended is then seen as ended.
        let revision = self.auth_revision.load(Ordering::Acquire);
        session.touch(now, self.ttl).then_some(revision)
    }

    /// Returns the session of a token. A token that names an entry beyond the applied ones was issued by another member
    /// a moment ago, or before a restore, or never. Then this waits for that entry or for `catch_up`, whichever is
    /// first. `catch_up` yields the applied index once the member has all that was committed before this call.
    ///
    /// # Errors
    /// `InvalidAuthToken`, also if `catch_up` fails.
    pub async fn verify(
        &self,
        now: MemberTime,
        token: &str,
        catch_up: impl Future<Output = Option<LogIndex>>,
    ) -> Result<Arc<Session>, EtcdError> {
        let login_index = LogIndex(Self::index_of(token).ok_or(EtcdError::InvalidAuthToken)?.saturating_add(1));
        let log_end = async { self.wait_until_noted(catch_up.await?).await };
        tokio::select! {
            biased;
            _ = self.wait_until_noted(login_index) => {}
            _ = log_end => {}
        }
        self.find(now, token).ok_or(EtcdError::InvalidAuthToken)
    }

    async fn wait_until_noted(&self, index: LogIndex) -> Option<()> {
        let noted = self.table.lock().await_index(index);
        match noted {
            Some(noted) => noted.await.ok(),
            None => Some(()),
        }
    }

    pub(crate) fn find(&self, now: MemberTime, token: &str) -> Option<Arc<Session>> {
        let session = self.table.lock().sessions.get(&Token(token.into())).cloned()?;
        session.touch(now, self.ttl).then_some(session)
    }

    /// The index in a token, which is one less than that of the entry that issued it; `None` if the text is not a
    /// well-formed token.
    pub fn index_of(token: &str) -> Option<u64> {
        let (prefix, index) = token.split_once('.')?;
        (!prefix.is_empty() && !index.is_empty() && index.bytes().all(|byte| byte.is_ascii_digit()))
            .then(|| index.parse().ok())
            .flatten()
    }
}

impl Table {
    fn insert(&mut self, token: Token, user: Arc<str>, deadline: MemberTime) {
        let is_recent = self.serving_since.is_some_and(|since| SimpleTokens::index_of(&token.0) >= Some(since.0));
        // When the table is full, tokens that other members issue are not stored here.
        if is_recent && self.sessions.len() < self.sessions_max {
            let deadline_milliseconds = AtomicU64::new(deadline.as_millis());
            let session = Session { user, deadline_milliseconds, ended: AtomicBool::new(false) };
            self.sessions.insert(token, Arc::new(session));
        }
    }

    fn advance(&mut self, index: LogIndex) {
        self.noted_index = self.noted_index.max(index);
        for (_, waiting) in self.awaited.extract_if(.., |(awaited, waiting)| *awaited <= index || waiting.is_closed()) {
            // The receiver is gone if the caller has given up.
            waiting.send(()).ok();
        }
    }

    /// `None` if there is nothing to wait for. The memory budget limits how many calls wait.
    fn await_index(&mut self, index: LogIndex) -> Option<oneshot::Receiver<()>> {
        if index <= self.noted_index || self.serving_since.is_none() {
            return None;
        }
        if self.awaited.len() == self.awaited.capacity() {
            self.awaited.retain(|(_, waiting)| !waiting.is_closed());
            // As many additions as there are waiting calls pay for the next search.
            self.awaited.reserve(self.awaited.len());
        }
        let (sender, receiver) = oneshot::channel();
        self.awaited.push((index, sender));
        Some(receiver)
    }

    /// Like [`Self::end`], without a search through all sessions.
    fn end_one(&mut self, token: &Token) {
        if let Some(session) = self.sessions.remove(token) {
            session.ended.store(true, Ordering::Relaxed);
        }
    }

    /// A session leaves the table only as ended: threads keep sessions, and might extend one that nothing could end any
    /// more.
    fn end(&mut self, ends: impl Fn(&Session) -> bool) {
        self.sessions.retain(|_, session| {
            let ended = ends(session);
            session.ended.fetch_or(ended, Ordering::Relaxed);
            !ended
        });
    }

    fn sweep(&mut self, now: MemberTime) {
        self.swept_at = now;
        self.end(|session| session.deadline() <= now);
    }
}

#[cfg(test)]
mod random_tests;

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::pin::Pin;
    use std::task::{Context, Poll, Wake, Waker};

    use super::*;

    const AUTH_REVISION: u64 = 4;

    fn serving() -> SimpleTokens {
        let tokens = SimpleTokens::new(Duration::from_millis(10_000), u64::MAX);
        tokens.record_serving(LogIndex(0));
        tokens
    }

    fn at(index: u64) -> StorePosition {
        StorePosition { index: LogIndex(index), auth_revision: AUTH_REVISION }
    }

    fn assigned(user: &str, token: &str) -> TokenChange {
        TokenChange::Assigned { user: user.into(), token: Token(token.into()) }
    }

    fn user(tokens: &SimpleTokens, now: u64, token: &str) -> Option<String> {
        tokens.find(MemberTime::from_millis(now), token).map(|session| session.user.to_string())
    }

    #[test]
    fn a_token_stays_valid_while_it_is_used() {
        let tokens = serving();
        tokens.record_applied(
            MemberTime::from_millis(0),
            at(3),
            vec![assigned("alice", "a.1"), assigned("bob", "b.2")],
        );
        assert_eq!(user(&tokens, 9_999, "a.1").as_deref(), Some("alice"));
        assert_eq!(user(&tokens, 10_000, "b.2"), None);
        assert_eq!(user(&tokens, 19_000, "a.1").as_deref(), Some("alice"));
        tokens.record_applied(MemberTime::from_millis(28_000), at(4), vec![assigned("carol", "c.3")]);
        assert_eq!(tokens.table.lock().sessions.len(), 2, "expired tokens are removed");
        assert_eq!(user(&tokens, 29_001, "a.1"), None);
        assert_eq!(user(&tokens, 29_001, "d.4"), None);
    }

    #[test]
    fn a_revoked_token_ends_sessions_that_are_in_use() {
        let tokens = serving();
        tokens.record_applied(
            MemberTime::from_millis(0),
            at(3),
            vec![assigned("alice", "a.1"), assigned("alice", "a.2"), assigned("bob", "b.3")],
        );
        let alice = tokens.find(MemberTime::from_millis(1), "a.2").expect("alice's");
        let bob = tokens.find(MemberTime::from_millis(1), "b.3").expect("bob's");
        tokens.record_applied(MemberTime::from_millis(2), at(4), vec![TokenChange::Forgotten { user: "alice".into() }]);
        assert!(
            !alice.touch(MemberTime::from_millis(3), Duration::from_millis(10_000))
                && bob.touch(MemberTime::from_millis(3), Duration::from_millis(10_000))
        );
        assert_eq!(user(&tokens, 3, "a.1"), None);
        tokens.record_applied(MemberTime::from_millis(4), at(5), vec![TokenChange::AllForgotten]);
        assert!(!bob.touch(MemberTime::from_millis(5), Duration::from_millis(10_000)));
    }

    #[test]
    fn a_thread_that_read_the_clock_before_a_sweep_does_not_revive_the_session() {
        let tokens = serving();
        tokens.record_applied(MemberTime::from_millis(0), at(3), vec![assigned("alice", "a.1")]);
        let cached = tokens.find(MemberTime::from_millis(1), "a.1").expect("alice's");
        assert_eq!(tokens.count(MemberTime::from_millis(10_500)), (0, SIMPLE_TOKENS_MAX));
        assert_eq!(tokens.confirm(MemberTime::from_millis(9_999), &cached), None, "no change of users could end it");
    }

    /// Polls once. `wakes` counts how often the future asked to be polled again.
    fn poll<F: Future>(future: &mut Pin<Box<F>>, wakes: &Arc<Wakes>) -> Poll<F::Output> {
        future.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(wakes))))
    }

    #[derive(Default)]
    struct Wakes(AtomicU64);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn is_refused<F: Future<Output = Result<Arc<Session>, EtcdError>>>(call: &mut Pin<Box<F>>) -> bool {
        matches!(poll(call, &Arc::default()), Poll::Ready(Err(EtcdError::InvalidAuthToken)))
    }

    #[test]
    fn a_call_waits_for_its_entry_without_polling() {
        let tokens = serving();
        let wakes = Arc::default();
        let mut coming = Box::pin(tokens.verify(MemberTime::from_millis(0), "a.7", pending()));
        let mut made_up = Box::pin(tokens.verify(MemberTime::from_millis(0), "x.7", pending()));
        assert!(poll(&mut coming, &wakes).is_pending() && !is_refused(&mut made_up));
        tokens.record_applied(MemberTime::from_millis(0), at(7), vec![assigned("bob", "b.6")]);
        assert_eq!(wakes.0.load(Ordering::Relaxed), 0);
        tokens.record_applied(MemberTime::from_millis(0), at(8), vec![assigned("alice", "a.7")]);
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
        assert!(matches!(poll(&mut coming, &wakes), Poll::Ready(Ok(session)) if &*session.user == "alice"));
        assert!(is_refused(&mut made_up));
    }

    /// Raft confirms a read when the store has the entries, which is before the table has their tokens.
    #[test]
    fn a_token_beyond_the_log_is_refused_once_the_table_has_caught_up() {
        let tokens = serving();
        let mut call = Box::pin(tokens.verify(MemberTime::from_millis(0), "x.900", ready(Some(LogIndex(8)))));
        assert!(!is_refused(&mut call));
        tokens.record_applied(MemberTime::from_millis(0), at(8), Vec::new());
        assert!(is_refused(&mut call));
        assert!(
            is_refused(&mut Box::pin(tokens.verify(MemberTime::from_millis(0), "x.900", ready(None)))),
            "the member cannot catch up"
        );
    }

    #[test]
    fn a_database_with_the_same_users_ends_no_token() {
        let tokens = serving();
        tokens.record_applied(MemberTime::from_millis(0), at(2), vec![assigned("alice", "a.1")]);
        let session = tokens.find(MemberTime::from_millis(0), "a.1").expect("alice's");
        tokens.record_installed(at(50));
        assert_eq!(tokens.confirm(MemberTime::from_millis(0), &session), Some(AUTH_REVISION));
        tokens.record_installed(StorePosition { index: LogIndex(90), auth_revision: AUTH_REVISION + 1 });
        assert_eq!(tokens.confirm(MemberTime::from_millis(0), &session), None);
    }

    #[test]
    fn all_calls_with_a_new_token_wait_for_its_login_and_those_that_give_up_are_forgotten() {
        let (tokens, now) = (serving(), MemberTime::from_millis(0));
        let show = |token| Box::pin(tokens.verify(now, token, pending()));
        assert!((0..10_000).all(|_| !is_refused(&mut show("x.7"))));
        assert!(tokens.table.lock().awaited.len() < 10);

        let mut shown = Vec::from_iter((0..1_000).map(|_| show("a.7")));
        assert!(!shown.iter_mut().any(is_refused));
        assert!(!shown.iter_mut().any(is_refused));
        tokens.record_applied(now, at(8), vec![assigned("alice", "a.7")]);
        let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
        assert!(shown.iter_mut().all(|call| matches!(call.as_mut().poll(context), std::task::Poll::Ready(Ok(_)))));
    }

    #[test]
    fn only_well_formed_tokens_are_waited_for() {
        for (token, index) in [
            ("abc.17", Some(17)),
            ("abc", None),
            ("abc.x", None),
            (".1", None),
            ("a.", None),
            ("a.1.2", None),
            ("a.+1", None),
        ] {
            assert_eq!(SimpleTokens::index_of(token), index, "{token}");
        }
    }

    #[test]
    fn a_member_with_little_memory_stores_fewer_tokens() {
        let (tokens, now) = (SimpleTokens::new(Duration::from_secs(10), 2 * SIMPLE_TOKEN_BYTES), MemberTime::default());
        tokens.record_serving(LogIndex(0));
        tokens.record_applied(now, at(2), ["a.1", "b.1", "c.1"].map(|token| assigned("user", token)).into());
        assert_eq!((tokens.count(now), tokens.is_full(now)), ((2, 2), true));
    }

    #[test]
    #[ignore = "long"]
    fn a_million_tokens_fill_the_table_until_they_expire() {
        let tokens = serving();
        tokens.record_applied(
            MemberTime::from_millis(0),
            at(2),
            (1..1_000_000).map(|number| assigned("a", &format!("{number}.1"))).collect(),
        );
        assert!(!tokens.is_full(MemberTime::from_millis(0)));
        tokens.record_applied(
            MemberTime::from_millis(0),
            at(2),
            vec![assigned("a", "last.1"), assigned("a", "further.1")],
        );
        assert_eq!(
            ["last.1", "further.1"].map(|token| tokens.find(MemberTime::from_millis(0), token).is_some()),
            [true, false]
        );
        assert_eq!([9_999, 10_000].map(|now| tokens.is_full(MemberTime::from_millis(now))), [true, false]);
    }
}
