//! Runs a limited number of streams in each round of the thread.
//!
//! A thread runs its tasks in the order in which they were woken. One event, or the end of one connection, can wake
//! thousands of streams, and every other call of the thread would wait for all of them.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use kvorum_admission::Account;
use tokio::sync::Notify;

use super::slices::end_slice;
use super::turns::{Turn, Turns};
use crate::limits::STREAMS_PER_ROUND;

pub struct Rounds {
    turns: Rc<Turns>,
    /// The turns of this round. They return together, when all are used.
    used: RefCell<Vec<Turn>>,
    all_used: Notify,
}

impl Rounds {
    pub fn start() -> Rc<Self> {
        let turns = Turns::new(STREAMS_PER_ROUND);
        let rounds = Rc::new(Self { turns, used: RefCell::default(), all_used: Notify::new() });
        tokio::task::spawn_local(Rc::clone(&rounds).return_turns());
        rounds
    }

    async fn return_turns(self: Rc<Self>) {
        loop {
            self.all_used.notified().await;
            end_slice().await;
            self.used.borrow_mut().clear();
        }
    }

    /// Starts the task of a stream. Whenever it is woken, it waits for its connection's turn.
    pub fn spawn(self: &Rc<Self>, account: Rc<Account>, stream: impl Future<Output = ()> + 'static) {
        let (rounds, mut stream) = (Rc::clone(self), Box::pin(stream));
        tokio::task::spawn_local(async move {
            let mut turn = pin!(rounds.use_turn(&account));
            poll_fn(|context| {
                match turn.as_mut().poll(context) {
                    Poll::Ready(()) => turn.set(rounds.use_turn(&account)),
                    // An eviction must free memory at once.
                    Poll::Pending if account.is_closed() => {}
                    Poll::Pending => return Poll::Pending,
                }
                stream.as_mut().poll(context)
            })
            .await;
        });
    }

    async fn use_turn(&self, account: &Account) {
        let turn = self.turns.take(account).await;
        let mut used = self.used.borrow_mut();
        used.push(turn);
        if used.len() == STREAMS_PER_ROUND {
            self.all_used.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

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
}
