//! Keeps connections from reading while the process is about to run out of memory.
//!
//! If thousands of clients send at once, one round of a thread's tasks reads hundreds of megabytes. The task that
//! closes connections would get its turn only after that round, which is too late.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::memory::Account;

const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A connection gets one turn after this time, because what fills the memory may need its client in order to end.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The pause of one connection, if it has one.
#[derive(Default)]
pub struct ReadPause(Option<Pin<Box<dyn Future<Output = ()>>>>);

impl ReadPause {
    /// Ready if the connection may take a turn.
    #[inline]
    pub fn poll(&mut self, account: &Rc<Account>, context: &mut Context<'_>) -> Poll<()> {
        if account.must_pause() {
            ready!(self.0.get_or_insert_with(|| Box::pin(pause(Rc::clone(account)))).as_mut().poll(context));
        }
        self.0 = None;
        Poll::Ready(())
    }
}

async fn pause(account: Rc<Account>) {
    let began = tokio::time::Instant::now();
    while account.must_pause() && began.elapsed() < PAUSE_MAX {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use kvorum_config::memory::MemoryPlan;

    use super::*;
    use crate::memory::{Measurement, Purpose};

    #[tokio::test(start_paused = true)]
    async fn connections_pause_only_if_their_calls_endanger_the_process() {
        for (held_mib, anonymous_mib, delay) in
            [(100, 240, Duration::ZERO), (1, 250, Duration::ZERO), (100, 250, PAUSE_MAX)]
        {
            let held = Account::for_test().charge(Purpose::Call, held_mib << 20);
            let measured = Measurement { anonymous_bytes: anonymous_mib << 20, ..Measurement::default() };
            held.account().budget().update(MemoryPlan { limit: 256 << 20 }, &measured);

            let (mut pause, began) = (ReadPause::default(), tokio::time::Instant::now());
            poll_fn(|context| pause.poll(held.account(), context)).await;
            assert_eq!(began.elapsed(), delay, "{held_mib} of {anonymous_mib} MiB");
        }
    }
}
