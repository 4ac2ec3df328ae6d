//! The retry policy for a request that only the leader can answer, such as a lease's remaining time: which member to
//! ask, with what timeout, and when to retry. The leader may receive the request several times, so it must be
//! idempotent.

use std::time::Duration;

use kvorum_api::{EtcdError, MemberId};
use kvorum_base::clock::MemberTime;

use crate::ReplicaConfig;

/// Pause before the same leader is asked again, as in etcd.
pub const PAUSE: Duration = Duration::from_millis(50);

/// What the caller must do next for a request to the leader.
///
/// Unless the attempt brings the answer, the caller calls [`LeaderCall::next`] again: at `until`, after a failure, or
/// as soon as another member is known to lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// Send the request to `leader`, which may be this member, and wait for the response until `until`.
    Ask {
        leader: MemberId,
        until: MemberTime,
    },
    Wait {
        until: MemberTime,
    },
    GiveUp(EtcdError),
}

/// The retry state of one request to the leader.
#[derive(Debug)]
pub struct LeaderCall {
    deadline: MemberTime,
    /// The timeout of the next attempt. It starts short, since the connection may have stalled, and doubles with each
    /// attempt, since the network may be slow.
    attempt_timeout: Duration,
    /// The leader that the previous attempt went to. A pause precedes the next attempt at the same leader.
    asked: Option<MemberId>,
}

impl LeaderCall {
    pub fn new(now: MemberTime, config: &ReplicaConfig) -> Self {
        let deadline = now + config.request_timeout;
        Self { deadline, attempt_timeout: 2 * config.election_timeout, asked: None }
    }

    pub fn next(&mut self, now: MemberTime, leader: Option<MemberId>) -> Attempt {
        if now >= self.deadline {
            return Attempt::GiveUp(if leader.is_none() { EtcdError::NoLeader } else { EtcdError::Timeout });
        }

        let asked = self.asked.take();
        let Some(leader) = leader else { return Attempt::Wait { until: self.deadline } };
        if asked == Some(leader) {
            return Attempt::Wait { until: self.deadline.min(now + PAUSE) };
        }

        let until = self.deadline.min(now + self.attempt_timeout);
        self.attempt_timeout = 2 * (until - now);
        self.asked = Some(leader);
        Attempt::Ask { leader, until }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(milliseconds: u64) -> MemberTime {
        MemberTime::from_millis(milliseconds)
    }

    #[test]
    fn a_silent_leader_is_asked_again_and_a_new_one_at_once() {
        let mut call = LeaderCall::new(at(0), &ReplicaConfig::new(Duration::from_millis(1_000)));
        assert_eq!(call.next(at(0), None), Attempt::Wait { until: at(7_000) });
        assert_eq!(call.next(at(100), Some(MemberId(2))), Attempt::Ask { leader: MemberId(2), until: at(2_100) });
        assert_eq!(call.next(at(2_100), Some(MemberId(2))), Attempt::Wait { until: at(2_150) });
        assert_eq!(call.next(at(2_150), Some(MemberId(2))), Attempt::Ask { leader: MemberId(2), until: at(6_150) });
        assert_eq!(call.next(at(3_000), Some(MemberId(3))), Attempt::Ask { leader: MemberId(3), until: at(7_000) });
        assert_eq!(call.next(at(7_000), Some(MemberId(3))), Attempt::GiveUp(EtcdError::Timeout));
        assert_eq!(call.next(at(7_000), None), Attempt::GiveUp(EtcdError::NoLeader));
    }
}
