//! Runs a limited number of streams in each round of the thread.
//!
//! A thread runs its tasks in the order in which they were woken. One event, or the end of one connection, can wake
//! thousands of streams, and every other call of the thread would wait for all of them.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use kvorum_admission::{Account, Caller};
use kvorum_base::fair_queue::{Choice, FairQueue};
use tokio::sync::{Notify, oneshot};

use super::slices::end_slice;
use crate::limits::STREAMS_PER_ROUND;

#[derive(Default)]
pub struct Rounds {
    turns_left: Cell<usize>,
    waiting: RefCell<FairQueue<Option<IpAddr>, oneshot::Sender<()>>>,
    is_round_due: Notify,
}

impl Rounds {
    pub fn start() -> Rc<Self> {
        let rounds = Rc::new(Self::default());
        tokio::task::spawn_local(Rc::clone(&rounds).begin_rounds());
        rounds
    }

    async fn begin_rounds(self: Rc<Self>) {
        loop {
            let woken = std::iter::from_fn(|| self.waiting.borrow_mut().take(|_| Choice::Take));
            self.turns_left.set(STREAMS_PER_ROUND - woken.take(STREAMS_PER_ROUND).count());
            if self.waiting.borrow().is_empty() {
                self.is_round_due.notified().await;
            }
            end_slice().await;
        }
    }

    /// Starts the task of a Watch or Observe stream. The task runs at once, but needs a turn after each wake-up.
    pub fn spawn(self: &Rc<Self>, account: Rc<Account>, stream: impl Future<Output = ()> + 'static) {
        // A canceled stream is freed only in its next turn, and clients can cancel more streams than a round has turns.
        // So opening a stream gives an extra turn to a waiting stream, preferably of the same connection.
        let (Caller { address, connection }, mut waiting) = (account.caller, self.waiting.borrow_mut());
        drop(waiting.take_of(&address, connection).or_else(|| waiting.take(|_| Choice::Take)));

        let (rounds, mut stream) = (Rc::clone(self), Box::pin(stream));
        let (mut has_begun, mut turn) = (false, None);
        tokio::task::spawn_local(poll_fn(move |context| {
            // The streams of an evicted connection skip the queue, to free their memory at once. So does a stream's
            // first poll, because only after that does the end of its connection wake the stream.
            if std::mem::replace(&mut has_begun, true) && !account.is_closed() {
                std::task::ready!(rounds.poll_turn(account.caller, &mut turn, context));
            }
            stream.as_mut().poll(context)
        }));
    }

    /// `turn` is the stream's place in the queue. The stream may run once the queue has dropped the sender.
    fn poll_turn(
        &self,
        caller: Caller,
        turn: &mut Option<oneshot::Receiver<()>>,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        if let (None, Some(left)) = (&turn, self.turns_left.get().checked_sub(1)) {
            self.turns_left.set(left);
            return Poll::Ready(());
        }

        let place = turn.get_or_insert_with(|| {
            let (sender, place) = oneshot::channel();
            self.waiting.borrow_mut().push(caller.address, caller.connection, sender);
            self.is_round_due.notify_one();
            place
        });
        Pin::new(place).poll(context).map(|_| *turn = None)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn other_calls_and_connections_pass_the_streams_that_are_woken_together() {
        let accounts = crate::test_account::thread();
        let [flood, quiet] = [(); 2].map(|()| accounts.open(None));
        let (streams, ended) = (10 * STREAMS_PER_ROUND, Rc::new(Cell::new(0)));

        // In a task, because the test's own future does not wait in the thread's queue.
        let tasks = tokio::task::LocalSet::new();
        let other_call = tasks.spawn_local(async move {
            let (rounds, event) = (Rounds::start(), Rc::new(Notify::new()));
            let quiet_place = Rc::new(Cell::new(usize::MAX));
            for account in std::iter::repeat_n(&flood, streams - 1).chain([&quiet]) {
                let (event, ended) = (Rc::clone(&event), Rc::clone(&ended));
                let place = Rc::ptr_eq(account, &quiet).then(|| Rc::clone(&quiet_place));
                rounds.spawn(Rc::clone(account), async move {
                    event.notified().await;
                    place.inspect(|place| place.set(ended.get()));
                    ended.update(|ended| ended + 1);
                });
            }

            let mut counts = Vec::new();
            for round in 0..200 {
                if round == 100 {
                    event.notify_waiters();
                }
                tokio::task::yield_now().await;
                counts.push(ended.get());
            }
            assert_eq!(ended.get(), streams);
            assert!(
                counts.array_windows().all(|[before, after]| after - before <= 2 * STREAMS_PER_ROUND),
                "{counts:?}"
            );
            assert!(quiet_place.get() <= 2 * STREAMS_PER_ROUND, "{quiet_place:?}");
        });
        tasks.run_until(other_call).await.expect("no panic");
    }

    #[tokio::test]
    async fn streams_end_as_fast_as_their_connection_opens_them() {
        let accounts = crate::test_account::thread();
        let tasks = tokio::task::LocalSet::new();
        let opening = tasks.spawn_local(async move {
            let rounds = Rounds::start();
            for account in (0..100).map(|_| accounts.open(None)) {
                rounds.spawn(account, async {
                    loop {
                        end_slice().await;
                    }
                });
            }

            let (account, open) = (accounts.open(None), Rc::new(()));
            for _ in 0..50 {
                for open in std::iter::repeat_n(Rc::clone(&open), 2 * STREAMS_PER_ROUND) {
                    rounds.spawn(Rc::clone(&account), end_slice().map(|()| drop(open)));
                }
                end_slice().await;
            }
            assert!(Rc::strong_count(&open) <= 8 * STREAMS_PER_ROUND, "{} streams", Rc::strong_count(&open));
        });
        tasks.run_until(opening).await.expect("no panic");
    }
}
