//! The attempts of a write of keys or leases. If its member takes [tickets](kvorum_api::tickets), the write can be
//! repeated at another member, and is still executed only once. Two rules make that safe:
//!
//! - While an attempt is *in doubt*, which means that it may be executed, every further attempt has the same ticket.
//! - Only a reply, or an error that a member marks as final, ends a doubt.

use std::time::Duration;

use bytes::Bytes;
use kvorum_api::tickets::{Ticket, path_with_ticket};
use tokio::time::{Instant, sleep, timeout};

use super::classify;
use super::hedging::{Attempt, Hedger};
use crate::error::{Code, Error, EtcdError, Result};
use crate::method::{self, Method, Repeat};
use crate::transport::{CallHead, Member, Sent, Transport as _};

/// How often a write gets a new ticket because a member has refused the floor. It is then sent without one.
const RENEWALS_MAX: usize = 1;

/// How often each member may say that it cannot tell the outcome. A member that lags may know it a moment later.
const REFUSALS_PER_MEMBER_MAX: usize = 2;

/// The time that a write gets for each byte before it is late: a link of 8 Mbit/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(1);

pub(super) struct Write<'a> {
    hedger: Hedger<'a>,
    /// The method that takes tickets.
    path: &'static str,
    /// Whether a second execution does no harm, so that the write goes on without a ticket if its outcome is unknown.
    is_harmless: bool,
    message: &'a Bytes,
    doubt: Option<Doubt>,
    /// The attempt that is under way. If its future is dropped, the write is in doubt.
    unanswered: Option<(Ticket, Member)>,
    /// How often a member has refused a ticket of this write.
    refusals: usize,
}

struct Doubt {
    ticket: Ticket,
    /// The error of the latest attempt whose outcome is unknown.
    error: Error,
    /// Where the last attempt went.
    member: Member,
}

/// How an attempt with a ticket has ended.
enum Ending {
    /// A reply, or an error that all attempts would get.
    Final(Result<Bytes>),
    /// The member, or a proxy before it, does not take the ticket.
    TicketRefused(Error),
    Failed(Error),
}

impl Attempt for Ending {
    fn is_final(&self) -> bool {
        matches!(self, Self::Final(_))
    }

    fn is_in_doubt(&self) -> bool {
        matches!(self, Self::Failed(error) if error.maybe_applied())
    }
}

/// The outcome of fetching a floor.
impl Attempt for Option<Member> {
    fn is_final(&self) -> bool {
        self.is_some()
    }

    fn is_in_doubt(&self) -> bool {
        false
    }
}

impl<'a> Write<'a> {
    /// `None` if the method takes no ticket, or if the call is a transaction that only reads.
    pub(super) fn new(hedger: Hedger<'a>, method: Method, message: &'a Bytes) -> Option<Self> {
        let is_harmless = method.repeat == Repeat::Always;
        let path = path_with_ticket(method.path).filter(|_| !(is_harmless && method.path == method::TXN.path))?;
        Some(Self { hedger, path, is_harmless, message, doubt: None, unanswered: None, refusals: 0 })
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    /// The error of an attempt that may be executed. A later refusal must not hide it from the caller, or a program
    /// behind a proxy would send the write again.
    pub(super) fn into_doubt(self, deadline: Instant) -> Option<Error> {
        self.doubt.map(|doubt| unknown_outcome(doubt.error, deadline))
    }

    /// Makes the next attempt. `head` is that of the ordinary call.
    pub(super) async fn attempt(&mut self, head: CallHead) -> Result<Bytes> {
        if let Some((ticket, member)) = self.unanswered.take() {
            self.doubt = Some(Doubt { ticket, error: Error::unanswered(), member });
        }

        let pool = self.hedger.pool;
        loop {
            let other = self.doubt.as_ref().and_then(|doubt| pool.other_member(&head, &doubt.member));
            let mut member = match other {
                Some(member) => member,
                None => pool.member_for(&head).await.map_err(classify)?,
            };
            if self.doubt.is_none() && self.hedger.may_move(&head) && member.tickets().has_old_floor() {
                member = Box::pin(self.first_with_recent_floor(member, &head)).await;
            }

            let ticket = match &self.doubt {
                Some(doubt) => Some(Ticket { is_repetition: true, ..doubt.ticket }),
                None => member.tickets().issue().await.filter(|_| self.refusals <= RENEWALS_MAX),
            };
            let Some(ticket) = ticket else {
                let answer = pool.unary_at(&member, head, self.message.clone()).await;
                return answer.map_err(|(failure, _)| classify(failure));
            };

            self.unanswered = Some((ticket, member.clone()));
            let ending = self.send_and_hedge(&member, &head, ticket).await;
            self.unanswered = None;

            match ending {
                Ending::Final(outcome) => {
                    (self.doubt, self.refusals) = (None, 0);
                    return outcome;
                }
                Ending::Failed(error) => {
                    if error.maybe_applied() {
                        self.doubt = Some(Doubt { ticket, error: error.clone(), member });
                    } else if let Some(doubt) = &mut self.doubt {
                        doubt.member = member;
                    }
                    return Err(error);
                }
                Ending::TicketRefused(error) => {
                    self.refusals += 1;
                    let Some(doubt) = &mut self.doubt else { continue };
                    doubt.member = member;
                    if self.refusals < REFUSALS_PER_MEMBER_MAX * pool.endpoint_count() {
                        return Err(doubt.error.clone());
                    }
                    if !self.is_harmless {
                        return Err(error);
                    }
                    self.doubt = None;
                }
            }
        }
    }

    /// Fetches a floor from `member`, and from another one as well if `member` is late. The write is not sent yet, so
    /// it can go to either.
    async fn first_with_recent_floor(&self, member: Member, head: &CallHead) -> Member {
        let (first, until_late) = (member.clone().with_recent_floor(), sleep(self.hedger.budget.prompt_answer_time()));
        self.hedger.race(&member, head, first, until_late, Member::with_recent_floor).await.unwrap_or(member)
    }

    /// Sends the write to `member`, and to another one as well if `member` is sick. A member whose disk stalls still
    /// answers many calls, so only a write or a linearizable read is a sign of health.
    async fn send_and_hedge(&self, member: &Member, head: &CallHead, ticket: Ticket) -> Ending {
        let until_late = async {
            sleep(TIME_PER_BYTE.saturating_mul(u32::try_from(self.message.len()).unwrap_or(u32::MAX))).await;
            let time = self.hedger.budget.prompt_answer_time().max(2 * member.tickets().write_time());

            // A healthy follower can lose a write on the way to its leader. Half of the caller's time is left for that.
            let time_left = head.deadline.map_or(Duration::MAX, |deadline| deadline - Instant::now());
            let until_sick = self.hedger.until_sick(member, head, time, |member| member.tickets().last_in_step());
            drop(timeout(time.max(time_left / 2), until_sick).await);
        };
        let repeat = |other| async move { self.send(&other, head, Ticket { is_repetition: true, ..ticket }).await };
        self.hedger.race(member, head, self.send(member, head, ticket), until_late, repeat).await
    }

    async fn send(&self, member: &Member, head: &CallHead, ticket: Ticket) -> Ending {
        let began = Instant::now();
        let head = CallHead { path: self.path, may_move: self.hedger.may_move(head), ..head.clone() };
        let message = ticket.before(self.message).into();
        let (error, is_final) = match self.hedger.pool.unary_at(member, head, message).await {
            Ok(answer) => {
                member.tickets().record_write(began.elapsed());
                return Ending::Final(Ok(answer));
            }
            Err((failure, is_final)) => (classify(failure), is_final),
        };

        match is_final {
            Some(true) => Ending::Final(Err(error)),
            Some(false) if error.is(EtcdError::NotCapable) => Ending::TicketRefused(error),
            // Another program has rejected the method.
            None if error.sent() == Sent::Refused && error.code() != Code::Unavailable => {
                member.tickets().record_closed_route();
                Ending::TicketRefused(error)
            }
            _ => Ending::Failed(error),
        }
    }
}

/// The error for a write that may be executed. A member answers "context deadline exceeded" when it has discarded its
/// own attempt, and Go's client behind a proxy would take that as leave to send the write again while it has time.
fn unknown_outcome(error: Error, deadline: Instant) -> Error {
    if error.code() == Code::DeadlineExceeded && Instant::now() < deadline {
        Error::from_text(EtcdError::Timeout.text()).with_sent(Sent::Maybe)
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use kvorum_api::status::Status;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_proxy_reports_an_exceeded_deadline_only_when_gos_client_has_no_time_to_repeat_the_write() {
        let reported = |time_left| {
            let error = unknown_outcome(Error::unanswered(), Instant::now() + Duration::from_millis(time_left));
            (error.maybe_applied(), Status::from(error))
        };
        assert_eq!(reported(1), (true, EtcdError::Timeout.into()));
        assert_eq!(reported(0), (true, EtcdError::DeadlineExceeded.into()));
    }
}
