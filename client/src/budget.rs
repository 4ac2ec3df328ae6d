//! The retry budget of a client. Whatever the client sends *because an answer is late* draws on it: further logins,
//! probes, replacement streams, repeated reads, and new connections after a timeout. The callers' own requests never
//! do.
//!
//! One bad member and an overloaded cluster look alike at first: an answer is late. With a bad member, the next request
//! goes to another member and is answered promptly, which refills the budget. With an overloaded cluster the next
//! answer is late too, so the budget runs out, and the pauses between draws double.
//!
//! A retry after a prompt refusal, such as a closed port or "no leader", does not draw on the budget, and only follows
//! [`crate::backoff`]. A server that refuses promptly is not overloaded, and the client must be back as soon as the
//! server is.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::backoff::jittered_by;

/// How many draws a full budget allows without a pause.
const BURST: u32 = 3;

/// The pause before the first draw after [`BURST`] draws. It doubles with each further draw, up to [`DOUBLINGS_MAX`]
/// times.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const DOUBLINGS_MAX: u32 = 4;

/// The share by which a pause varies in both directions. All clients notice a slow cluster at the same time, and must
/// not retry in step.
const JITTER: f64 = 0.25;

/// How many further draws [`Priority::Lease`] gets without a pause. This is enough for the whole time that a lease with
/// a TTL of 5 s can wait for a renewal.
const LEASE_RESERVE: u32 = 8;

/// One draw is refunded at this interval, so that the budget of a client without calls refills too.
const REFUND_INTERVAL: Duration = Duration::from_secs(10);

/// An answer is *prompt*, and shows that its member is not overloaded, if it takes at most this many times as long as
/// the client's fastest call, bounded by [`PROMPT_ANSWER_MIN`] and [`PROMPT_ANSWER_MAX`]. With a fixed time, a distant
/// cluster would be mistaken for an overloaded cluster.
const PROMPT_ROUND_TRIPS: u32 = 3;
pub const PROMPT_ANSWER_MIN: Duration = Duration::from_millis(250);
const PROMPT_ANSWER_MAX: Duration = Duration::from_secs(3);

/// What is at stake if a request has to wait for the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Waiting for the budget only delays the request.
    Normal,
    /// Waiting for the budget may let a lease expire. These requests have a reserve that other requests cannot use.
    Lease,
}

/// The retry budget, shared by all calls, streams and connections of a client.
pub struct Budget {
    balance: Mutex<Balance>,
    /// Locked by the background task that draws next, so that waiting tasks draw in the order of their arrival.
    queue: tokio::sync::Mutex<()>,
    refilled: Notify,
}

struct Balance {
    spent: u32,
    reserve_spent: u32,
    last_draw: Instant,
    /// [`FIRST_PAUSE`] with the jitter of the last draw.
    pause_unit: Duration,
    last_refund: Instant,
    fastest_call: Option<Duration>,
}

impl Budget {
    pub fn new() -> Self {
        let now = Instant::now();
        let balance = Balance {
            spent: 0,
            reserve_spent: 0,
            last_draw: now,
            pause_unit: FIRST_PAUSE,
            last_refund: now,
            fastest_call: None,
        };
        Self { balance: Mutex::new(balance), queue: tokio::sync::Mutex::default(), refilled: Notify::new() }
    }

    /// Waits until the budget allows one more request, and counts that request. Dropping the future costs nothing. Only
    /// background tasks may call this: draws wait in a queue, so a future that is not polled would block all other
    /// draws.
    pub async fn draw(&self, priority: Priority) {
        tokio::select! {
            biased;
            () = self.draw_in_turn() => {}
            () = self.draw_from_reserve(), if priority == Priority::Lease => {}
        }
    }

    /// Counts a request that is sent without waiting for the budget.
    pub fn charge(&self) {
        self.balance.lock().spend();
    }

    /// The longest time in which an answer counts as prompt.
    pub fn prompt_answer_time(&self) -> Duration {
        self.balance.lock().prompt_answer_time()
    }

    /// Records the answer to a unary call: refunds like [`Self::record_answer`], and updates the time of the fastest
    /// call. Only unary calls count for that time, because they take at least one round trip.
    pub fn record_call(&self, sent_at: Instant) {
        let took = sent_at.elapsed();
        let mut balance = self.balance.lock();
        self.refund_if_prompt(&mut balance, took);
        balance.fastest_call = Some(balance.fastest_call.map_or(took, |fastest| fastest.min(took)));
    }

    /// Refunds half of what is spent if an answer, which was awaited since `awaited_since`, has come promptly.
    pub fn record_answer(&self, awaited_since: Instant) {
        self.refund_if_prompt(&mut self.balance.lock(), awaited_since.elapsed());
    }

    /// Waits for the budget like [`Self::draw`], but without joining the queue of draws. This is for futures that the
    /// application polls: its runtime may be busy, which would block the queue.
    pub async fn draw_out_of_turn(&self) {
        loop {
            let refilled = self.refilled.notified();
            let until = {
                let mut balance = self.balance.lock();
                let Some(until) = balance.paused_until() else { return balance.spend() };
                until
            };

            tokio::select! {
                biased;
                () = refilled => {}
                () = sleep_until(until) => {}
            }
        }
    }

    fn refund_if_prompt(&self, balance: &mut Balance, took: Duration) {
        if balance.spent + balance.reserve_spent > 0 && took <= balance.prompt_answer_time() {
            balance.spent /= 2;
            balance.reserve_spent /= 2;
            self.refilled.notify_waiters();
        }
    }

    async fn draw_in_turn(&self) {
        let _turn = self.queue.lock().await;
        self.draw_out_of_turn().await;
    }

    async fn draw_from_reserve(&self) {
        loop {
            let refilled = self.refilled.notified();
            if self.balance.lock().spend_reserve() {
                return;
            }
            refilled.await;
        }
    }
}

impl Balance {
    fn prompt_answer_time(&self) -> Duration {
        (self.fastest_call.unwrap_or_default() * PROMPT_ROUND_TRIPS).clamp(PROMPT_ANSWER_MIN, PROMPT_ANSWER_MAX)
    }

    /// When the next draw is allowed; None if it is allowed already.
    fn paused_until(&mut self) -> Option<Instant> {
        self.refund_for_elapsed_time();
        let doublings = self.spent.checked_sub(BURST)?;
        Some(self.last_draw + self.pause_unit * (1 << doublings)).filter(|until| *until > Instant::now())
    }

    fn spend(&mut self) {
        self.refund_for_elapsed_time();
        self.spent = (self.spent + 1).min(BURST + DOUBLINGS_MAX);
        self.last_draw = Instant::now();
        self.pause_unit = jittered_by(FIRST_PAUSE, JITTER);
    }

    /// Takes one draw from the reserve for leases. Returns false if the reserve is used up.
    fn spend_reserve(&mut self) -> bool {
        self.refund_for_elapsed_time();
        let is_left = self.reserve_spent < LEASE_RESERVE;
        self.reserve_spent += u32::from(is_left);
        is_left
    }

    fn refund_for_elapsed_time(&mut self) {
        while self.spent + self.reserve_spent > 0 && self.last_refund.elapsed() >= REFUND_INTERVAL {
            self.spent = self.spent.saturating_sub(1);
            self.reserve_spent = self.reserve_spent.saturating_sub(1);
            self.last_refund += REFUND_INTERVAL;
        }
        if self.spent + self.reserve_spent == 0 {
            self.last_refund = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn draws_without_pause(budget: &Budget, priority: Priority) -> u32 {
        (0..).find(|_| budget.draw(priority).now_or_never().is_none()).unwrap_or(u32::MAX)
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_double_after_the_burst() {
        let budget = Budget::new();
        assert_eq!(draws_without_pause(&budget, Priority::Normal), BURST);

        for expected in [0.5, 1.0, 2.0, 4.0] {
            let began = Instant::now();
            budget.draw(Priority::Normal).await;
            let pause = began.elapsed().as_secs_f64();
            assert!((expected * 0.75..=expected * 1.26).contains(&pause), "{pause} s instead of {expected} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn other_requests_cannot_use_up_the_reserve_of_leases() {
        let budget = Budget::new();
        (0..100).for_each(|_| budget.charge());
        assert_eq!(draws_without_pause(&budget, Priority::Normal), 0);
        assert_eq!(draws_without_pause(&budget, Priority::Lease), LEASE_RESERVE);
    }

    #[tokio::test(start_paused = true)]
    async fn the_usual_answers_of_a_distant_cluster_refill_the_budget_but_those_of_an_overloaded_one_do_not() {
        let budget = Budget::new();
        let calls = async |milliseconds| {
            (0..100).for_each(|_| budget.charge());
            let sent_at = Instant::now();
            tokio::time::sleep(Duration::from_millis(milliseconds)).await;
            (0..4).for_each(|_| budget.record_call(sent_at));
            draws_without_pause(&budget, Priority::Normal)
        };
        assert_eq!(calls(400).await, BURST);
        assert_eq!(calls(1_500).await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_is_not_polled_holds_up_no_background_task() {
        let budget = Budget::new();
        (0..100).for_each(|_| budget.charge());
        let mut caller = std::pin::pin!(budget.draw_out_of_turn());
        assert!(caller.as_mut().now_or_never().is_none());
        tokio::time::timeout(2 * REFUND_INTERVAL, budget.draw(Priority::Normal)).await.expect("the task draws");
    }

    #[tokio::test(start_paused = true)]
    async fn prompt_answers_and_time_refill_the_budget_but_late_answers_do_not() {
        let budget = Budget::new();
        let began = Instant::now();
        (0..100).for_each(|_| budget.charge());
        tokio::time::sleep(2 * PROMPT_ANSWER_MIN).await;
        (0..100).for_each(|_| budget.record_answer(began));
        assert_eq!(draws_without_pause(&budget, Priority::Normal), 0);

        (0..3).for_each(|_| budget.record_answer(Instant::now()));
        assert_eq!(draws_without_pause(&budget, Priority::Normal), BURST);

        tokio::time::sleep(BURST * REFUND_INTERVAL).await;
        assert_eq!(draws_without_pause(&budget, Priority::Normal), BURST);
    }
}
