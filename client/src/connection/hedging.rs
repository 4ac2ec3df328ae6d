//! Sends a call whose member seems sick to a second member too. The first attempt goes on, because its member may be
//! the only one that can tell a write's outcome. Only members that take tickets get such calls.
//!
//! A late answer alone is no reason. In a slow cluster, the copy would add to the load, and whichever member lost the
//! race would be avoided.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{Either, select};
use kvorum_api::etcdserverpb::MemberListRequest;
use prost::Message as _;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::classify;
use crate::backoff::Backoff;
use crate::budget::Budget;
use crate::error::{Error, Result};
use crate::method;
use crate::transport::{CallHead, Http2, Member, Transport as _};

/// A call whose response is overdue checks with this backoff whether it may be retried at another member. The maximum
/// bounds its delay after an election. Each call has its own timer, so that retries do not hit a busy cluster together.
const LATE_PAUSE_MIN: Duration = Duration::from_millis(15);
const LATE_PAUSE_MAX: Duration = Duration::from_millis(60);

/// How one attempt has ended.
pub(super) trait Attempt {
    /// Whether the other attempt need not be awaited.
    fn is_final(&self) -> bool;

    /// Whether the attempt has failed, but may be executed.
    fn is_in_doubt(&self) -> bool;
}

impl Attempt for Result<Bytes> {
    fn is_final(&self) -> bool {
        self.is_ok()
    }

    fn is_in_doubt(&self) -> bool {
        self.as_ref().is_err_and(Error::maybe_applied)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Hedger<'a> {
    pub pool: &'a Http2,
    pub budget: &'a Budget,
}

impl Hedger<'_> {
    pub(super) fn may_move(self, head: &CallHead) -> bool {
        head.endpoint.is_none() && self.pool.endpoint_count() > 1
    }

    /// Makes an attempt of a call that is safe to repeat. Its response may wait behind others on the connection, so any
    /// received byte is a sign of health.
    pub(super) async fn read(self, head: CallHead, message: &Bytes) -> Result<Bytes> {
        let head = &head;
        let member = self.pool.member_for(head).await.map_err(classify)?;
        let send = |member: Member| async move {
            self.pool.unary_at(&member, head.clone(), message.clone()).await.map_err(|(failure, _)| classify(failure))
        };
        if !member.tickets().are_taken() {
            return send(member).await;
        }

        let until_sick = self.until_sick(&member, head, self.budget.prompt_answer_time(), Member::last_received);
        self.race(&member, head, send(member.clone()), until_sick, send).await
    }

    /// Completes when `member` has given no sign of health for `time`. After half of that time, it gets a small
    /// linearizable read, which it answers if it is in step with the cluster. One such read serves all calls.
    pub(super) async fn until_sick(
        self,
        member: &Member,
        head: &CallHead,
        time: Duration,
        last_sign: fn(&Member) -> Instant,
    ) {
        let began = Instant::now();
        loop {
            let since = last_sign(member).max(began);
            let has_no_sign = || last_sign(member) <= since;
            sleep_until(since + time / 2).await;

            // This process may have woken late, which must not shorten the member's time.
            let deadline = Instant::now() + time / 2;
            if has_no_sign() && member.tickets().claim_check(time / 2) {
                let head = CallHead { path: method::MEMBER_LIST.path, require_leader: false, ..head.clone() };
                let request = MemberListRequest { linearizable: true }.encode_to_vec().into();
                if let Ok(Ok(_)) = timeout_at(deadline, member.ask(&head, request)).await {
                    member.tickets().record_in_step();
                }
            }

            if has_no_sign() {
                sleep_until(deadline).await;
            }
            if has_no_sign() {
                return;
            }
        }
    }

    /// Waits for `first`, the attempt at `member`. After `until_late`, it makes a second one with `repeat`.
    pub(super) async fn race<A: Attempt, F: Future<Output = A>>(
        self,
        member: &Member,
        head: &CallHead,
        first: impl Future<Output = A>,
        until_late: impl Future<Output = ()>,
        repeat: impl FnOnce(Member) -> F,
    ) -> A {
        let mut first = pin!(first.inspect(|ending| {
            if ending.is_final() {
                member.tickets().set_outrun(false);
            }
        }));
        let other = tokio::select! {
            biased;
            ending = &mut first => return ending,
            other = until_late.then(|()| self.until_allowed(member, head)), if self.may_move(head) => other,
        };

        tracing::debug!(path = head.path, "a call is late; sending it to another member too");
        let began = Instant::now();
        let (first, second) = match select(first, Box::pin(repeat(other))).await {
            Either::Left((first, _)) if first.is_final() => return first,
            Either::Right((second, _)) if second.is_final() => {
                self.budget.record_answer(began);
                member.record_outrun();
                return second;
            }
            Either::Left((first, second)) => (first, second.await),
            Either::Right((second, first)) => (first.await, second),
        };

        let rank = |ending: &A| (ending.is_final(), ending.is_in_doubt());
        if rank(&second) > rank(&first) { second } else { first }
    }

    /// Waits until a late call at `member` may be sent to another member, which it returns. That draws on the retry
    /// budget, unless another call has already shown that `member` is slower than the cluster.
    async fn until_allowed(self, member: &Member, head: &CallHead) -> Member {
        let may_repeat = || member.tickets().is_outrun() || self.budget.draw_out_of_turn().now_or_never().is_some();
        until_some(|| self.pool.other_member(head, member).filter(|_| may_repeat())).await
    }
}

/// Calls `look` until it finds something.
async fn until_some<T>(mut look: impl FnMut() -> Option<T>) -> T {
    let mut backoff = Backoff::new(LATE_PAUSE_MIN, LATE_PAUSE_MAX);
    loop {
        if let Some(found) = look() {
            return found;
        }
        sleep(backoff.pause()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_that_was_late_for_a_whole_election_moves_soon_after_it() {
        for election in (100..3_000).step_by(50).map(Duration::from_millis) {
            let elected = Instant::now() + election;
            let delay = until_some(|| Instant::now().checked_duration_since(elected)).await;
            assert!(delay < Duration::from_millis(100), "{delay:?} after an election of {election:?}");
        }
    }
}
