//! Simple tokens. A caller that presents one is the user it was issued to, until the token has not been used for a
//! while. Every member learns about tokens through the log and keeps them in memory, as in etcd; they do not survive a
//! restart.

use std::cmp;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvorum_api::EtcdError;
use kvorum_store::{Token, TokenChange};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::limits::{AWAITED_TOKENS_MAX, SIMPLE_TOKENS_MAX};

/// How long to wait for a token that only the next entry can issue: either that entry is about to be applied, or the
/// token is made up.
const TOKEN_GRACE: Duration = Duration::from_millis(100);

/// How often expired tokens are removed, and the precision of deadlines.
const RESOLUTION_MILLISECONDS: u64 = 1000;

/// An issued token.
#[derive(Debug)]
pub struct Session {
    pub user: Arc<str>,
    deadline_milliseconds: AtomicU64,
    ended: AtomicBool,
}

impl Session {
    /// Whether the token is still valid. If so, its time to live starts again.
    pub fn touch(&self, now: u64, ttl_milliseconds: u64) -> bool {
        let deadline = self.deadline_milliseconds.load(Ordering::Relaxed);
        if self.ended.load(Ordering::Relaxed) || deadline <= now {
            return false;
        }
        // Many threads read the deadline, so it is updated only about once per second.
        if now + ttl_milliseconds >= deadline + RESOLUTION_MILLISECONDS.min(ttl_milliseconds / 4) {
            self.deadline_milliseconds.store(now + ttl_milliseconds, Ordering::Relaxed);
        }
        true
    }
}

#[derive(Default)]
struct Table {
    sessions: HashMap<Token, Arc<Session>>,
    swept_at: u64,
    /// Tokens presented before the entry that issues them was applied, each with the call that waits for it; the oldest
    /// first.
    awaited: Vec<(Token, oneshot::Sender<Arc<Session>>)>,
}

pub struct SimpleTokens {
    pub ttl_milliseconds: u64,
    table: Mutex<Table>,
    /// The table contains the tokens of all entries up to this index.
    noted_index: AtomicU64,
}

impl SimpleTokens {
    pub fn new(ttl_milliseconds: u64) -> Self {
        Self { ttl_milliseconds, table: Mutex::default(), noted_index: AtomicU64::new(0) }
    }

    /// Whether the table is full. If so, logins are refused.
    pub fn is_full(&self, now: u64) -> bool {
        let mut table = self.table.lock();
        if table.sessions.len() >= SIMPLE_TOKENS_MAX {
            table.sweep(now);
        }
        table.sessions.len() >= SIMPLE_TOKENS_MAX
    }

    /// How many places of the table are taken.
    pub fn count(&self, now: u64) -> usize {
        let mut table = self.table.lock();
        // Without logins, nothing else removes expired tokens.
        if now >= table.swept_at.saturating_add(self.ttl_milliseconds) {
            table.sweep(now);
        }
        table.sessions.len()
    }

    /// Updates the table as applied entries require.
    pub fn note(&self, now: u64, changes: Vec<TokenChange>) {
        let mut table = self.table.lock();
        for change in changes {
            match change {
                TokenChange::Assigned { user, token } => {
                    // When the table is full, tokens that other members issue are not stored here.
                    if table.sessions.len() < SIMPLE_TOKENS_MAX {
                        let deadline = AtomicU64::new(now + self.ttl_milliseconds);
                        let session = Session { user, deadline_milliseconds: deadline, ended: AtomicBool::new(false) };
                        table.insert(token, Arc::new(session));
                    }
                }
                TokenChange::Forgotten { user } => table.end(|session| session.user == user),
                TokenChange::AllForgotten => table.end(|_| true),
            }
        }
        if now >= table.swept_at + RESOLUTION_MILLISECONDS {
            table.sweep(now);
        }
    }

    /// Marks the changes to tokens by all entries up to this index as done.
    pub fn note_applied(&self, index: u64) {
        self.noted_index.store(index, Ordering::Release);
    }

    /// Returns the session of a token. A token issued by another member may be presented here before its entry is
    /// applied; then this waits for the entry, up to `patience`. The number of waiting calls is limited: when it is
    /// reached, the oldest is refused, because real tokens arrive soon.
    ///
    /// # Errors
    /// `InvalidAuthToken`
    pub async fn wait_for(&self, now: u64, token: &str, patience: Duration) -> Result<Arc<Session>, EtcdError> {
        let index = Self::index_of(token).ok_or(EtcdError::InvalidAuthToken)?;
        // Loaded before the table is searched, so that every token up to this index is found there.
        let noted = self.noted_index.load(Ordering::Acquire);
        if let Some(session) = self.find(now, token) {
            return Ok(session);
        }
        let patience = match noted.cmp(&index) {
            cmp::Ordering::Greater => return Err(EtcdError::InvalidAuthToken),
            cmp::Ordering::Equal => TOKEN_GRACE.min(patience),
            cmp::Ordering::Less => patience,
        };
        let arrival = self.table.lock().arrival_of(Token(token.into()));
        match tokio::time::timeout(patience, arrival).await {
            Ok(Ok(session)) => Ok(session),
            Ok(Err(_)) | Err(_) => Err(EtcdError::InvalidAuthToken),
        }
    }

    pub fn find(&self, now: u64, token: &str) -> Option<Arc<Session>> {
        let session = self.table.lock().sessions.get(&Token(token.into())).cloned()?;
        session.touch(now, self.ttl_milliseconds).then_some(session)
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
    fn insert(&mut self, token: Token, session: Arc<Session>) {
        for (_, waiting) in self.awaited.extract_if(.., |(awaited, _)| *awaited == token) {
            // The receiver is gone if the caller has given up.
            drop(waiting.send(Arc::clone(&session)));
        }
        self.sessions.insert(token, session);
    }

    /// Returns a receiver for the token's session. It fails if the token is no longer waited for.
    fn arrival_of(&mut self, token: Token) -> oneshot::Receiver<Arc<Session>> {
        let (sender, receiver) = oneshot::channel();
        if let Some(session) = self.sessions.get(&token) {
            drop(sender.send(Arc::clone(session)));
            return receiver;
        }
        if self.awaited.len() >= AWAITED_TOKENS_MAX {
            self.awaited.retain(|(_, waiting)| !waiting.is_closed());
        }
        if self.awaited.len() >= AWAITED_TOKENS_MAX {
            self.awaited.remove(0);
        }
        self.awaited.push((token, sender));
        receiver
    }

    fn end(&mut self, ends: impl Fn(&Session) -> bool) {
        self.sessions.retain(|_, session| {
            let ended = ends(session);
            session.ended.fetch_or(ended, Ordering::Relaxed);
            !ended
        });
    }

    fn sweep(&mut self, now: u64) {
        self.swept_at = now;
        self.sessions.retain(|_, session| session.deadline_milliseconds.load(Ordering::Relaxed) > now);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Wake, Waker};

    use super::*;

    fn assigned(user: &str, token: &str) -> TokenChange {
        TokenChange::Assigned { user: user.into(), token: Token(token.into()) }
    }

    fn user(tokens: &SimpleTokens, now: u64, token: &str) -> Option<String> {
        tokens.find(now, token).map(|session| session.user.to_string())
    }

    #[test]
    fn a_token_stays_valid_while_it_is_used() {
        let tokens = SimpleTokens::new(10_000);
        tokens.note(0, vec![assigned("alice", "a.1"), assigned("bob", "b.2")]);
        assert_eq!(user(&tokens, 9_999, "a.1").as_deref(), Some("alice"));
        assert_eq!(user(&tokens, 10_000, "b.2"), None);
        assert_eq!(user(&tokens, 19_000, "a.1").as_deref(), Some("alice"));
        tokens.note(28_000, vec![assigned("carol", "c.3")]);
        assert_eq!(tokens.table.lock().sessions.len(), 2, "expired tokens are removed");
        assert_eq!(user(&tokens, 29_001, "a.1"), None);
        assert_eq!(user(&tokens, 29_001, "d.4"), None);
    }

    #[test]
    fn a_revoked_token_ends_sessions_that_are_in_use() {
        let tokens = SimpleTokens::new(10_000);
        tokens.note(0, vec![assigned("alice", "a.1"), assigned("alice", "a.2"), assigned("bob", "b.3")]);
        let (alice, bob) = (tokens.find(1, "a.2").expect("alice's"), tokens.find(1, "b.3").expect("bob's"));
        tokens.note(2, vec![TokenChange::Forgotten { user: "alice".into() }]);
        assert!(!alice.touch(3, 10_000) && bob.touch(3, 10_000));
        assert_eq!(user(&tokens, 3, "a.1"), None);
        tokens.note(4, vec![TokenChange::AllForgotten]);
        assert!(!bob.touch(5, 10_000));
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

    /// Each waiting token was once looked up fifty times per second, even with thousands of made-up ones.
    #[tokio::test(start_paused = true)]
    async fn a_call_waits_for_its_token_without_polling() {
        let tokens = SimpleTokens::new(10_000);
        tokens.note_applied(5);
        let present = |token: &'static str| Box::pin(tokens.wait_for(0, token, Duration::from_secs(7)));
        let wakes: [Arc<Wakes>; 2] = Default::default();
        let (mut coming, mut made_up) = (present("a.7"), present("x.7"));
        assert!(poll(&mut coming, &wakes[0]).is_pending() && poll(&mut made_up, &wakes[1]).is_pending());
        tokio::time::advance(Duration::from_secs(6)).await;
        tokens.note(6_000, vec![assigned("bob", "b.6")]);
        assert_eq!([&wakes[0], &wakes[1]].map(|wakes| wakes.0.load(Ordering::Relaxed)), [0, 0]);
        tokens.note(6_000, vec![assigned("alice", "a.7")]);
        assert_eq!([&wakes[0], &wakes[1]].map(|wakes| wakes.0.load(Ordering::Relaxed)), [1, 0]);
        assert_eq!(coming.await.expect("the entry was applied").user.as_ref(), "alice");
        tokens.note_applied(8);
        assert_eq!(made_up.await.map(drop), Err(EtcdError::InvalidAuthToken), "the wait has timed out");
        let mut late = present("x.7");
        assert!(matches!(poll(&mut late, &wakes[1]), Poll::Ready(Err(EtcdError::InvalidAuthToken))), "at once");
    }

    #[tokio::test(start_paused = true)]
    async fn of_too_many_tokens_the_oldest_is_refused_at_once() {
        let tokens = SimpleTokens::new(10_000);
        let names: Vec<String> = (0..=AWAITED_TOKENS_MAX).map(|number| format!("x{number}.7")).collect();
        let mut shown: Vec<_> =
            names.iter().map(|name| Box::pin(tokens.wait_for(0, name, Duration::from_secs(7)))).collect();
        let wakes = Arc::default();
        assert!(shown.iter_mut().all(|one| poll(one, &wakes).is_pending()));
        let refused: Vec<usize> =
            (0..shown.len()).filter(|number| poll(&mut shown[*number], &wakes).is_ready()).collect();
        assert_eq!(refused, [0]);
        assert_eq!(tokens.table.lock().awaited.len(), AWAITED_TOKENS_MAX);
        // A caller that gives up makes room for another one.
        drop(shown.remove(2));
        let mut next = Box::pin(tokens.wait_for(0, "y.7", Duration::from_secs(7)));
        assert!(poll(&mut next, &wakes).is_pending() && poll(&mut shown[1], &wakes).is_pending());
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
    fn a_million_tokens_fill_the_table_until_they_expire() {
        let tokens = SimpleTokens::new(10_000);
        tokens.note(0, (1..1_000_000).map(|number| assigned("a", &number.to_string())).collect());
        assert!(!tokens.is_full(0));
        tokens.note(0, vec![assigned("a", "last"), assigned("a", "further")]);
        assert_eq!(["last", "further"].map(|token| tokens.find(0, token).is_some()), [true, false]);
        assert_eq!([9_999, 10_000].map(|now| tokens.is_full(now)), [true, false]);
    }
}
