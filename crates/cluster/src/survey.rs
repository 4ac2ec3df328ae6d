//! What the other members say about themselves and their cluster, when a member that has lost data asks them.
//! [`repair`](crate::repair) and [`rollback`](crate::rollback) draw the conclusions.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_api::{Fork, HistoryName, LogIndex, MemberId, Position, Term, raftpb};
use kvorum_node::consensus::{lacks_committed_entry, lacks_confirmed_entries};
use kvorum_node::{Consensus, VotingFloor};
use kvorum_store::Member;
use serde::{Deserialize, Serialize};

use crate::PeerMembers;
use crate::reconfiguration::majority;

/// The answers of one round of questions, by the peer URL that gave them. A silent member is missing.
#[derive(Clone, Debug, Default)]
pub struct Survey(pub BTreeMap<String, Witness>);

/// One member's answers.
#[derive(Clone, Debug, Default)]
pub struct Witness {
    pub cluster: PeerMembers,
    /// The member has completed a linearizable read just before it gave `cluster`. So a quorum works, and the list has
    /// every change that was committed before the question.
    pub is_current: bool,
    /// `None` if the member runs etcd.
    pub standing: Option<Standing>,
}

/// What a member of Kvorum tells about its own state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    pub member_id: MemberId,
    /// The member cannot give its data to another one: its database is damaged, or its files are lost.
    pub is_damaged: bool,
    /// The size of the data in its database.
    pub database_bytes: u64,
    /// The members with which it has a working connection.
    pub connected: BTreeSet<MemberId>,
    pub term: Term,
    /// The last entry of its log.
    pub last: Position,
    /// The last entry that it knows to be committed.
    pub committed: Position,
    /// No entry after this one is a client's write. Known only for a member's own files, and never sent.
    #[serde(skip)]
    pub last_write: Option<Position>,
    /// How far it knows each member to have stored the log.
    pub confirmed: BTreeMap<MemberId, LogIndex>,
    /// Where its latest terms began.
    pub terms: Vec<ReportedTerm>,
    /// The last committed entry of its latest terms. These come from its log, so they are known even if a crash has
    /// lost the record of where the next term began.
    pub term_ends: Vec<Position>,
    /// The members whose removal it has applied.
    pub removed: BTreeSet<MemberId>,
    /// Set while the member stays out of raft because its disk is an older copy.
    pub ticket: Option<Ticket>,
    /// The conditions on which the member has last returned from an older copy.
    pub resumption: Option<Resumption>,
}

/// Where a term began in the log. Members exchange it as an array of four numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u64; 4]", into = "[u64; 4]")]
pub struct ReportedTerm {
    term: Term,
    first_index: LogIndex,
    nonce: u64,
    previous_term: Term,
}

impl From<[u64; 4]> for ReportedTerm {
    fn from([term, first_index, nonce, previous_term]: [u64; 4]) -> Self {
        Self { term: Term(term), first_index: LogIndex(first_index), nonce, previous_term: Term(previous_term) }
    }
}

impl From<ReportedTerm> for [u64; 4] {
    fn from(start: ReportedTerm) -> Self {
        [start.term.0, start.first_index.0, start.nonce, start.previous_term.0]
    }
}

/// A random number that a member draws when it finds that its disk is an older copy. It tells that occasion from any
/// other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket(pub u64);

/// The conditions on which the members with older copies take part again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resumption {
    /// The tickets of the members for which these conditions were made.
    pub tickets: BTreeSet<Ticket>,
    pub term: Term,
    pub newest: Position,
    pub lost_until: LogIndex,
}

/// A member's claim that this member has stored the log up to `confirmed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    pub sender: MemberId,
    pub confirmed: LogIndex,
}

impl Report {
    /// The report in a heartbeat; `None` for any other message. A heartbeat's commit index is at most what the
    /// recipient has confirmed to this very leader, so the leader has those entries. etcd tells nothing else.
    pub fn in_heartbeat(message: &raftpb::Message) -> Option<Self> {
        let report = Self { sender: MemberId(message.from()), confirmed: LogIndex(message.commit()) };
        (message.r#type() == raftpb::MessageType::MsgHeartbeat).then_some(report)
    }
}

impl Resumption {
    pub fn floor(&self) -> VotingFloor {
        VotingFloor { term: self.term, newest: self.newest, lost_until: self.lost_until }
    }
}

impl Standing {
    /// The part of a member's standing that its record of the history gives.
    pub fn of_history(member_id: MemberId, history: &raftpb::History) -> Self {
        let confirmed = history.confirmations.iter().map(|row| (MemberId(row.member_id()), LogIndex(row.index())));
        let terms = history.terms.iter().map(|row| [row.term(), row.index(), row.nonce(), row.previous_term()].into());
        Self { member_id, confirmed: confirmed.collect(), terms: terms.collect(), ..Self::default() }
    }

    /// What raft knows about the standing of a running member.
    pub fn of_consensus(consensus: &Consensus) -> Self {
        let index = consensus.commit_index();
        Self {
            term: consensus.term(),
            last: consensus.last_position(),
            committed: Position { index, term: consensus.term_of_entry(index).unwrap_or_default() },
            term_ends: consensus.committed_term_ends(),
            ..Self::of_history(consensus.id(), &consensus.history())
        }
    }

    /// Whether this member, whose history has the name `own`, has writes of clients that the history after `fork`
    /// lacks.
    pub fn has_writes_beyond(&self, own: Option<HistoryName>, fork: Fork) -> bool {
        fork.lacks(own, self.last_write.unwrap_or(self.committed))
    }

    /// Whether this member's log lacks an entry that is committed on `other`.
    pub fn lacks_entry_of(&self, other: &Self) -> bool {
        lacks_committed_entry(&self.term_starts(), &other.term_starts(), other.committed)
    }

    /// Whether the records of where terms began prove that this member's log has all entries that are committed on
    /// `other`. They prove nothing about a term that etcd has led, or that is too old to be remembered.
    pub fn has_entries_of(&self, other: &Self) -> bool {
        let Position { index, term } = other.committed;
        let shares_term = other.terms.iter().any(|start| start.term == term && self.terms.contains(start));
        let ended_later = self.terms.iter().any(|next| next.previous_term == term && next.first_index > index);
        let reaches_entry = |end: &Position| end.term == term && end.index >= index;
        shares_term && (ended_later || reaches_entry(&self.committed) || self.term_ends.iter().any(reaches_entry))
    }

    /// The index up to which `other` knows this member to have confirmed entries, if this member's log lacks some of
    /// them and that loss was not accepted yet.
    pub fn loss_known_to(&self, other: &Self) -> Option<LogIndex> {
        let accepted = self.resumption.as_ref().map(|made| made.lost_until).unwrap_or_default();
        let confirmed = other.confirmed.get(&self.member_id).copied().filter(|index| *index > accepted)?;
        lacks_confirmed_entries(self.last, self.committed.index, confirmed, &other.term_starts()).then_some(confirmed)
    }

    /// Whether the member knows where its current term began.
    pub fn knows_own_term(&self) -> bool {
        self.terms.iter().any(|start| start.term == self.term)
    }

    fn term_starts(&self) -> raftpb::History {
        let rows = self.terms.iter().map(|start| <[u64; 4]>::from(*start).map(Some));
        let terms =
            rows.map(|[term, index, nonce, previous_term]| raftpb::TermStart { term, index, nonce, previous_term });
        raftpb::History { terms: terms.collect(), ..raftpb::History::default() }
    }
}

impl Survey {
    /// The witnesses of the cluster with this id.
    pub fn of_cluster(&self, cluster_id: u64) -> impl Iterator<Item = &Witness> + Clone {
        self.0.values().filter(move |witness| witness.cluster.cluster_id == cluster_id)
    }

    /// Whether all members of the cluster with this id that have answered run Kvorum.
    pub fn are_all_kvorum(&self, cluster_id: u64) -> bool {
        self.of_cluster(cluster_id).all(|witness| witness.standing.is_some())
    }

    /// The current member list of the cluster with this id; `None` if no answer shows a working quorum.
    pub fn current_list(&self, cluster_id: u64) -> Option<&PeerMembers> {
        self.of_cluster(cluster_id).find(|witness| witness.is_current).map(|witness| &witness.cluster)
    }

    /// The answers of the member with this id, if it belongs to the working quorum of the cluster with this id.
    pub fn current_witness(&self, cluster_id: u64, id: MemberId) -> Option<&Witness> {
        let listed = self.current_list(cluster_id)?.member(id)?;
        self.witness(cluster_id, listed).filter(|witness| witness.is_current)
    }

    /// The standings of the members in the working quorum of the cluster with this id.
    pub fn current_standings(&self, cluster_id: u64) -> impl Iterator<Item = &Standing> + Clone {
        self.of_cluster(cluster_id).filter(|witness| witness.is_current).flat_map(|witness| &witness.standing)
    }

    /// The answers of `member` of the cluster with this id.
    pub fn witness(&self, cluster_id: u64, member: &Member) -> Option<&Witness> {
        let is_member = |witness: &&Witness| {
            let is_other = witness.standing.as_ref().is_some_and(|standing| standing.member_id != member.id);
            witness.cluster.cluster_id == cluster_id && !is_other
        };
        member.peer_urls.iter().filter_map(|url| self.0.get(url)).find(is_member)
    }

    /// The voters of `cluster` that are part of a working quorum, and whose data are not known to be damaged. A voter
    /// without a name is new, and no other member has confirmed its data.
    pub fn healthy_voters<'a>(&'a self, cluster: &'a PeerMembers) -> impl Iterator<Item = &'a Member> {
        let is_healthy = |witness: &Witness| {
            witness.is_current && !witness.standing.as_ref().is_some_and(|standing| standing.is_damaged)
        };
        let named = cluster.voters().filter(|voter| !voter.name.is_empty());
        named.filter(move |voter| self.witness(cluster.cluster_id, voter).is_some_and(is_healthy))
    }

    /// Whether any member of the cluster with this id knows that the member `id` has run.
    pub fn has_run(&self, cluster_id: u64, id: MemberId) -> bool {
        self.of_cluster(cluster_id).any(|witness| witness.cluster.has_run(id))
    }

    /// The voters that must catch up before `own`, an entry of the current list `cluster`, may start on an empty disk.
    ///
    /// There are none once a majority has all committed entries without `own`. Nor are there any for a learner, on
    /// which no committed entry depends.
    pub fn lagging_voters(&self, cluster: &PeerMembers, own: &Member) -> Vec<Member> {
        let is_current =
            |voter: &Member| self.witness(cluster.cluster_id, voter).is_some_and(|witness| witness.is_current);
        let others = cluster.voters().filter(|voter| voter.id != own.id).cloned();
        let (current, lagging): (Vec<Member>, Vec<Member>) = others.partition(is_current);
        if own.is_learner || current.len() >= majority(cluster.voters().count()) { Vec::new() } else { lagging }
    }

    /// The peer URLs in all member lists.
    pub fn listed_urls(&self) -> impl Iterator<Item = &String> {
        self.0.values().flat_map(|witness| &witness.cluster.members).flat_map(|member| &member.peer_urls)
    }
}
