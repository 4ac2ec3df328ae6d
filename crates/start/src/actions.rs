//! What a [start](crate::Start) asks of its host, and what the host answers. One action is under way at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_api::{MemberId, raftpb};
use kvorum_cluster::bootstrap::{BootstrapError, BootstrapPlan};
use kvorum_cluster::survey::Survey;
use kvorum_cluster::verdict::{Answer, Archived, PeerPort};
use kvorum_store::Member;

use crate::changes::Change;
use crate::reading::Reading;
use crate::recover_request::RecoverRequest;

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// [Read](crate::reading::read) the disk, with the start's [present settings](crate::Start::settings). The answer
    /// is [`Event::Read`].
    Read { with_contents: bool },
    /// Make the plan for a first start from the flags, and then ask the archive whether it has data. The answer is
    /// [`Event::Planned`].
    Plan,
    /// The answer is [`Event::Heard`], or [`Event::Done`] as soon as an [awaited volume](crate::Start::awaits_volume)
    /// is mounted.
    Ask(Questions),
    /// Post a raft message to a member. The answer is [`Event::Sent`].
    Send(Box<Letter>),
    /// The answer is [`Event::Done`]. If the change fails, the process exits.
    Change(Change),
    /// Let this time pass, and answer with [`Event::Done`]. `reason` is for the operator; it is `None` during the short
    /// waits of an ordinary start.
    Wait { pause: Duration, reason: Option<String> },
    /// Open the files as they were last read, and start raft.
    Run(Permit),
    /// End the process. The files stay as they are.
    Exit(Exit),
}

/// One round of questions to other members, in the order in which the host asks them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Questions {
    /// Connect to these addresses as a peer would. If one leads to this process, its peer port records that.
    pub own_addresses: BTreeSet<OwnAddress>,
    /// Ask these peer URLs for their member lists.
    pub lists: BTreeSet<String>,
    /// Take a survey at these peer URLs. That takes seconds in a cluster without a quorum.
    pub survey: BTreeSet<String>,
    /// Afterwards, listen this long for a leader's heartbeat.
    pub listen: Duration,
}

/// A peer URL at which a cluster expects this member, or one in its place.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnAddress {
    pub url: String,
    pub cluster_id: u64,
    pub member_id: MemberId,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Letter {
    pub cluster_id: u64,
    pub recipient: Member,
    pub message: raftpb::Message,
}

/// How the member may run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Permit {
    Restart,
    /// The member continues alone, as `--force-new-cluster` asks.
    Force,
    /// The member continues alone, and keeps [seats](kvorum_cluster::lost_majority::seats) for the others. It must then
    /// reply to the request.
    Recover(RecoverRequest),
    /// The disk is empty, and the member founds or joins a cluster.
    First {
        plan: BootstrapPlan,
        /// A peer belongs to a cluster that has had a leader.
        is_cluster_running: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exit {
    /// The member has lost data, and `--auto-repair` could get them back.
    #[error("{0}")]
    Loss(String),
    /// The flags of a first start are wrong.
    #[error("discovery failed: {0}")]
    Flags(BootstrapError),
    #[error("{0}")]
    Refusal(String),
}

#[derive(Debug)]
pub enum Event {
    Read(Box<Reading>),
    Planned(Result<(BootstrapPlan, Option<Archived>), BootstrapError>),
    Heard(Box<Heard>),
    Sent(Delivery),
    Done,
}

impl Event {
    /// Whether this can be the outcome of `action`. [`Action::Run`] and [`Action::Exit`] have none.
    pub(crate) fn answers(&self, action: &Action) -> bool {
        matches!(
            (action, self),
            (Action::Read { .. }, Self::Read(_))
                | (Action::Plan, Self::Planned(_))
                | (Action::Ask(_), Self::Heard(_) | Self::Done)
                | (Action::Send(_), Self::Sent(_))
                | (Action::Change(_) | Action::Wait { .. }, Self::Done)
        )
    }
}

/// The answers to [`Questions`], and what the peer port has recorded until their end.
#[derive(Clone, Debug, Default)]
pub struct Heard {
    pub lists: BTreeMap<String, Answer>,
    pub survey: Survey,
    /// Its `report` is from a heartbeat that arrived after the survey.
    pub port: PeerPort,
    /// The cluster ids and member ids to which requests at the peer port were addressed.
    pub reached_as: BTreeSet<(u64, MemberId)>,
}

/// What became of a [`Letter`]. A proposal that was taken may still not be committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    Taken,
    /// The member that the message names as its sender was removed from the cluster.
    SenderRemoved,
    Failed(String),
}
