//! A question that only the leader can answer, such as the remaining time of a lease: whom a member asks, for how long, and when again. The
//! question may arrive several times, so a repetition must be harmless.

use kvorum_api::EtcdError;

use crate::ReplicaConfig;

/// Pause before the same leader is asked again, as in etcd.
pub const PAUSE_MILLISECONDS: u64 = 50;

/// What the host does next. Unless that brings the answer, it calls [`LeaderCall::next`] again: at `until`, after a
/// failure, or as soon as another member is known to lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// The leader may be this member.
    Ask {
        leader: u64,
        until: u64,
    },
    Wait {
        until: u64,
    },
    GiveUp(EtcdError),
}

#[derive(Debug)]
pub struct LeaderCall {
    deadline: u64,
    /// How long the next attempt may take: not long at first, since its connection may have stalled, and longer each time,
    /// since the network may be slow.
    patience_milliseconds: u64,
    /// The member that was asked in vain just now.
    asked: Option<u64>,
}

impl LeaderCall {
    pub fn new(now: u64, config: &ReplicaConfig) -> Self {
        let deadline = now + config.request_timeout_milliseconds;
        Self { deadline, patience_milliseconds: 2 * config.election_timeout_milliseconds, asked: None }
    }

    /// `leader` is 0 while none is known.
    pub fn next(&mut self, now: u64, leader: u64) -> Attempt {
        if now >= self.deadline {
            return Attempt::GiveUp(if leader == 0 { EtcdError::NoLeader } else { EtcdError::Timeout });
        }
        if self.asked.take() == Some(leader) {
            return Attempt::Wait { until: self.deadline.min(now + PAUSE_MILLISECONDS) };
        }
        if leader == 0 {
            return Attempt::Wait { until: self.deadline };
        }
        let until = self.deadline.min(now + self.patience_milliseconds);
        self.patience_milliseconds = 2 * (until - now);
        self.asked = Some(leader);
        Attempt::Ask { leader, until }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_leader_is_asked_again_and_a_new_one_at_once() {
        let mut call = LeaderCall::new(0, &ReplicaConfig::new(1_000));
        assert_eq!(call.next(0, 0), Attempt::Wait { until: 7_000 });
        assert_eq!(call.next(100, 2), Attempt::Ask { leader: 2, until: 2_100 });
        assert_eq!(call.next(2_100, 2), Attempt::Wait { until: 2_150 });
        assert_eq!(call.next(2_150, 2), Attempt::Ask { leader: 2, until: 6_150 });
        assert_eq!(call.next(3_000, 3), Attempt::Ask { leader: 3, until: 7_000 });
        assert_eq!(call.next(7_000, 3), Attempt::GiveUp(EtcdError::Timeout));
        assert_eq!(call.next(7_000, 0), Attempt::GiveUp(EtcdError::NoLeader));
    }
}
