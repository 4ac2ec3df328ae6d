//! Counts bytes for a connection: at once, or in the connection's turn.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use super::Account;
use crate::budget::grants::Ticket;
use crate::holdings::{Pool, Purpose, SizeClass, Tally};
use crate::parameters::WAITING_CALL_BYTES;

impl Account {
    /// Counts memory that is taken already.
    #[inline]
    pub fn charge(self: &Rc<Self>, purpose: Purpose, bytes: usize) -> Charge {
        let mut charge = Charge { account: Rc::clone(self), purpose, bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// Whether the connection may take `bytes` of a pool without waiting.
    #[inline]
    pub fn has_room(&self, pool: Pool, bytes: usize) -> bool {
        let is_cheaper_than_waiting = pool == Pool::Memory && bytes <= WAITING_CALL_BYTES;
        if is_cheaper_than_waiting {
            return true;
        }

        let has_room = self.budget().has_room(pool, &self.holdings[pool as usize], bytes);
        if has_room {
            self.record_grant(pool, bytes);
        }
        has_room
    }

    #[inline]
    fn record_grant(&self, pool: Pool, bytes: usize) {
        self.granted_bytes[pool as usize].set(pool.granted(self.held()) + bytes);
    }

    /// Records that the connection's holding of a pool has changed.
    #[inline]
    fn count_granted(&self, pool: Pool, has_shrunk: bool) {
        let (holding, granted_bytes) = (pool.granted(self.held()), &self.granted_bytes[pool as usize]);
        self.holdings[pool as usize].charged_bytes.store(holding, Relaxed);
        if has_shrunk {
            granted_bytes.update(|granted| granted.min(holding));
        }

        // A connection often holds a little more than it has asked for. It then stays in the class of its grant, which
        // would otherwise look empty however many connections got that grant.
        self.count(Tally::Granted(pool), holding, || {
            let (own, granted) = (SizeClass::of(holding), SizeClass::of(granted_bytes.get()));
            if own.0 == granted.0 + 1 { granted } else { own }
        });
    }

    /// Takes `bytes` of a pool, at once or in the connection's turn.
    #[inline]
    pub fn grant(self: &Rc<Self>, pool: Pool, bytes: usize) -> Grant {
        if self.has_room(pool, bytes) {
            Grant::Ready(Some(self.charge(pool.purpose(), bytes)))
        } else {
            Grant::Awaited(self.wait(pool, bytes))
        }
    }

    /// Takes the memory in which the member makes a reply of about `bytes`, at once or in the connection's turn.
    pub async fn grant_for_work(self: &Rc<Self>, bytes: usize) -> Charge {
        let _grant = self.grant(Pool::Memory, bytes).await;
        self.charge(Purpose::Served, bytes)
    }

    fn wait(self: &Rc<Self>, pool: Pool, bytes: usize) -> Wait {
        let ticket = Ticket::new(pool, bytes, self.caller, Arc::clone(&self.holdings[pool as usize]));
        self.budget().enqueue(&ticket);
        self.awaited_bytes.update(|awaited| awaited + bytes);
        Wait { ticket, call: self.charge(Purpose::Call, WAITING_CALL_BYTES), has_ended: false }
    }
}

/// A [`Charge`] that may have to wait for its turn.
pub enum Grant {
    Ready(Option<Charge>),
    Awaited(Wait),
}

/// A call in the waiting line. Dropping it gives up the place, and a grant that was not taken.
pub struct Wait {
    ticket: Arc<Ticket>,
    call: Charge,
    has_ended: bool,
}

impl Future for Grant {
    type Output = Charge;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Charge> {
        let wait = match self.get_mut() {
            Self::Ready(charge) => return Poll::Ready(charge.take().expect("a grant is taken once")),
            Self::Awaited(wait) => wait,
        };
        ready!(wait.ticket.poll_promised(context));
        ready!(wait.call.account.all.poll_may_take(context));
        assert!(!std::mem::replace(&mut wait.has_ended, true), "a grant is taken once");

        // The charge comes first, so that no other thread sees the bytes as free.
        let account = &wait.call.account;
        account.record_grant(wait.ticket.pool, wait.ticket.bytes);
        let charge = account.charge(wait.ticket.pool.purpose(), wait.ticket.bytes);
        account.budget().end_wait(&wait.ticket);
        Poll::Ready(charge)
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.call.account.awaited_bytes.update(|awaited| awaited - self.ticket.bytes);
        if !self.has_ended {
            self.call.account.budget().end_wait(&self.ticket);
            self.call.account.all.record_freed(self.ticket.pool);
        }
    }
}

/// Counts bytes for a connection, until it is dropped.
pub struct Charge {
    pub(super) account: Rc<Account>,
    purpose: Purpose,
    pub(super) bytes: usize,
}

impl Charge {
    #[inline]
    pub fn account(&self) -> &Rc<Account> {
        &self.account
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the number of bytes, without waiting.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.resize(bytes);
        }
    }

    #[inline]
    fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        let account = &*self.account;
        if bytes > before {
            account.excuse_silence();
            account.all.record_taken(bytes - before);
        }

        account.held[self.purpose as usize].update(|held| held + bytes - before);
        account.all.ledger.resize(self.purpose, before, bytes);
        if let Some(pool) = self.purpose.pool() {
            account.count_granted(pool, bytes < before);
        }
        match self.purpose {
            Purpose::Call | Purpose::Transfer | Purpose::Served => account.count_ungranted(),
            Purpose::Stream => account.count_streams(),
            Purpose::Log => {}
        }

        // Memory that needs no grant takes the room of grants.
        if bytes < before {
            account.all.record_freed(self.purpose.pool().unwrap_or(Pool::Memory));
        }
    }

    /// Makes this transfer the grant for the next slice of its reply.
    ///
    /// A reply normally keeps its grant. Otherwise a client that reads its replies one after the other could find that
    /// those which it does not read yet have taken all grants.
    pub async fn renew(&mut self, bytes: usize) {
        if bytes > self.bytes || self.account.budget().free(Pool::Memory) == 0 {
            self.set(0);
            *self = self.account.grant(Pool::Memory, bytes).await;
        }
    }

    /// Keeps this transfer's grant during the member's own `work`, so that a slow disk is not taken for a stalled
    /// client.
    pub async fn hold_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        *self = self.account.charge(Purpose::Served, self.bytes);
        let result = work.await;
        *self = self.account.charge(Purpose::Transfer, self.bytes);
        result
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        self.set(0);
    }
}
