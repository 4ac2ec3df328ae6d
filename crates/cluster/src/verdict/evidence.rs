//! What is known about a member: its flags, its files, and what other members and the archive say. These are only
//! facts; [`decide`](super::decide) draws the conclusions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use kvorum_api::{HistoryName, MemberId, Position};
use kvorum_node::DataLoss;
use kvorum_store::Member;

use crate::PeerMembers;
use crate::start_mark::StartMark;
use crate::survey::{Report, Survey};

/// Everything that a verdict rests on. A program that asks for a verdict leaves out what it cannot know.
#[derive(Clone, Debug)]
pub struct Evidence {
    pub flags: Flags,
    pub disk: Disk,
    /// What answered at each peer URL that was asked for its member list.
    pub answers: BTreeMap<String, Answer>,
    /// An answer has shown, in this start or an earlier one, that the member's cluster exists. A member with an empty
    /// disk passes that on as [`Answer::Joining`].
    pub has_met_cluster: bool,
    /// Which members have completed a linearizable read; see [`Self::record_survey`].
    pub survey: Survey,
    /// The number that this member appends to the client URLs in its [publication](super::Publication), to recognize
    /// them in a member list. It must be drawn at random for each start.
    pub mark: StartMark,
    pub peer_port: PeerPort,
    /// What the backup archive holds. `None` if the archive is empty, does not answer, or was not asked.
    pub archived: Option<Archived>,
    /// What the member has learned while running. `None` until raft runs.
    pub running: Option<Running>,
}

impl Evidence {
    /// The evidence before anybody was asked.
    pub fn of_files(flags: Flags, disk: Disk) -> Self {
        Self {
            flags,
            disk,
            answers: BTreeMap::new(),
            has_met_cluster: false,
            survey: Survey::default(),
            mark: StartMark::default(),
            peer_port: PeerPort::default(),
            archived: None,
            running: None,
        }
    }

    /// Records what answered at a peer URL. If the URL has given a member list before, only a later answer that
    /// describes the peer's disk replaces that list.
    pub fn record(&mut self, url: String, answer: Answer) {
        self.survey = Survey::default();
        self.has_met_cluster |= self.shows_own_cluster(&url, &answer);

        let had_list = matches!(self.answers.get(&url), Some(Answer::Cluster(_)));
        if !had_list || answer.describes_disk() {
            self.answers.insert(url, answer);
        }
    }

    /// Whether the answer shows a cluster that may have data, and that this member may belong to.
    fn shows_own_cluster(&self, url: &str, answer: &Answer) -> bool {
        // Members of any cluster may connect to the peer port, and are then asked too.
        let founding = if let Intent::Found(founding) = &self.flags.intent { Some(founding) } else { None };
        let is_founder =
            |founding: &Founding| founding.others.iter().flat_map(|other| &other.peer_urls).any(|own| own == url);
        let is_peer = founding.is_none_or(is_founder);
        let Answer::Cluster(cluster) = answer else {
            return is_peer && matches!(answer, Answer::Joining | Answer::Repairing);
        };

        let has_own_id = founding.is_some_and(|founding| founding.cluster_id == cluster.cluster_id);
        if cluster.members.is_empty() {
            // The peer waits for the data of the cluster that it has joined.
            return is_peer || has_own_id;
        }
        let is_own = |member: &Member| self.flags.has_url_of(member) && (is_peer || member.name == self.flags.name);
        (has_own_id || cluster.members.iter().any(is_own)) && (cluster.may_have_served() || cluster.is_restored())
    }

    /// Records a survey that began after all other answers had arrived. It counts until the next answer is recorded.
    pub fn record_survey(&mut self, survey: Survey) {
        for (url, witness) in &survey.0 {
            self.record(url.clone(), Answer::Cluster(witness.cluster.clone()));
        }
        self.survey = survey;
    }

    /// The peer URLs of the members whose member lists could change the verdict. For a member that would found a
    /// cluster, these are the unknown members that have connected. For a running member that is its cluster's only
    /// voter, they are the unknown members that have connected and were not removed, and its learners.
    pub fn urls_to_ask(&self) -> impl Iterator<Item = &str> {
        let alone = match &self.disk {
            Disk::Data(data) if data.is_only_voter() && self.running.is_some() => Some(data),
            _ => None,
        };
        let is_founder = matches!((&self.disk, &self.flags.intent), (Disk::Empty, Intent::Found(_)));
        let is_of_interest =
            move |caller: &&Caller| is_founder || alone.is_some_and(|data| !data.removed.contains(&caller.member_id));
        let callers =
            self.peer_port.strangers.iter().filter(is_of_interest).flat_map(|caller| caller.peer_urls.split(','));
        let callers = callers.filter(|url| !url.is_empty());

        let learners = alone.into_iter().flat_map(|data| data.members.values()).filter(|member| member.is_learner);
        callers.chain(learners.flat_map(|learner| &learner.peer_urls).map(String::as_str))
    }

    /// The peer URLs of the other voters in all member lists. The flags need not name these voters.
    pub fn urls_of_other_voters(&self) -> impl Iterator<Item = &String> {
        let voters = self.clusters().flat_map(|(_, cluster)| cluster.voters());
        voters.filter(|voter| !self.flags.has_url_of(voter)).flat_map(|voter| &voter.peer_urls)
    }

    /// Whether a member of the caller's cluster answers at a peer URL that the caller has announced.
    pub(super) fn confirms(&self, caller: &Caller) -> bool {
        let mut lists = caller.peer_urls.split(',').filter_map(|url| self.answers.get(url)?.list());
        lists.any(|list| list.cluster_id == caller.cluster_id)
    }

    /// Whether any peer belongs to a cluster that has had a leader.
    pub fn shows_running_cluster(&self) -> bool {
        self.clusters().any(|(_, cluster)| cluster.has_served())
    }

    /// The member lists among the answers, each with the URL that gave it.
    pub(super) fn clusters(&self) -> impl Iterator<Item = (&str, &PeerMembers)> + Clone {
        self.answers.iter().filter_map(|(url, answer)| match answer {
            Answer::Cluster(cluster) if !cluster.members.is_empty() => Some((url.as_str(), cluster)),
            _ => None,
        })
    }
}

/// What the operator has configured.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    pub name: String,
    pub data_dir: PathBuf,
    /// The peer URLs that the member advertises or listens on.
    pub peer_urls: Vec<String>,
    pub exposure: Exposure,
    /// What to do with an empty disk.
    pub intent: Intent,
    /// `--force-new-cluster`.
    pub is_forced: bool,
    /// `--auto-repair`.
    pub repairs_itself: bool,
    /// `--abandon-timeline`: timelines (the archived histories of earlier clusters) up to this number do not prevent a
    /// new cluster from starting.
    pub abandoned_timeline: u32,
}

impl Flags {
    /// Whether `member`, from a cluster's member list, has one of the peer URLs that these flags configure.
    pub fn has_url_of(&self, member: &Member) -> bool {
        member.peer_urls.iter().any(|url| self.peer_urls.contains(url))
    }

    /// Whether `member` has this name and one of these peer URLs. A member that was added has no name until its first
    /// start.
    pub fn describes(&self, member: &Member) -> bool {
        self.has_url_of(member) && (member.name.is_empty() || member.name == self.name)
    }
}

/// From where other members could connect to this member's peer port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Exposure {
    /// The peer URLs are on loopback, and the flags name no cluster, as in development and tests.
    #[default]
    Private,
    Loopback,
    Network,
}

/// What a member without data is configured to do.
#[derive(Clone, Debug, Default)]
pub enum Intent {
    /// `--initial-cluster-state=new`.
    Found(Founding),
    /// `--initial-cluster-state=existing`, as the member that the cluster knows by this id.
    JoinAs(MemberId),
    /// `kvorumctl member start`: join as whichever member the cluster has at these peer URLs.
    #[default]
    Join,
}

/// The cluster that the flags describe.
#[derive(Clone, Debug)]
pub struct Founding {
    pub cluster_id: u64,
    pub member_id: MemberId,
    /// The other members of `--initial-cluster`.
    pub others: Vec<Member>,
    /// `--wait-for-founders`.
    pub waits_for_all: bool,
    /// If the cluster exists, the member waits until it was added or replaced there, and then joins.
    pub awaits_admission: bool,
}

impl Founding {
    pub(super) fn ids(&self) -> (u64, MemberId) {
        (self.cluster_id, self.member_id)
    }
}

/// What the member's files hold.
#[derive(Clone, Debug)]
pub enum Disk {
    Empty,
    /// The files do not belong together. The text tells the operator what to do.
    Unusable(String),
    /// Files exist, but were not read: `kvorumctl member start` leaves that to the server.
    Unread,
    Data(Data),
}

/// The identity and membership read from an intact log and database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Data {
    pub cluster_id: u64,
    pub member_id: MemberId,
    pub members: BTreeMap<MemberId, Member>,
    pub removed: BTreeSet<MemberId>,
    /// The last entry of the log.
    pub last: Position,
    /// The database is etcd's, and a start would convert it.
    pub needs_conversion: bool,
    /// The data are as a restore has written them: no leader has added an entry.
    pub is_just_restored: bool,
}

impl Data {
    /// This member's entry in the membership. `None` in a joining member until its log has reached its own addition.
    pub fn own(&self) -> Option<&Member> {
        self.members.get(&self.member_id)
    }

    /// The member list as a peer would get it.
    pub fn to_list(&self) -> PeerMembers {
        let members = self.members.values().cloned().collect();
        PeerMembers { cluster_id: self.cluster_id, members, ..PeerMembers::default() }
    }

    pub fn other_voters(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| member.id != self.member_id && !member.is_learner)
    }

    pub fn is_only_voter(&self) -> bool {
        self.own().is_some_and(|own| !own.is_learner) && self.other_voters().next().is_none()
    }

    /// Whether these data include the membership change that gave `member` its current role: its addition or its
    /// promotion. Also true if the data have removed the member since.
    pub(super) fn knows(&self, member: &Member) -> bool {
        let own_entry = self.members.get(&member.id);
        self.removed.contains(&member.id) || own_entry.is_some_and(|entry| member.is_learner || !entry.is_learner)
    }
}

/// What answers at a peer URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Nothing shows a process: the port is closed or unreachable, the connection ends without a byte, or a proxy says
    /// that it has no backend.
    Silent,
    /// A process runs, and may have any data, but the request failed for this reason. Usually, one side rejects the
    /// other's certificate.
    Rejected(String),
    /// A process has opened the port, but does not answer yet. It may be reading a large database.
    Starting,
    /// A member that is starting with an empty disk.
    Empty,
    /// The request failed for this reason, but the TLS handshake has shown a member that is starting with an empty
    /// disk.
    EmptyButRejected(String),
    /// A member that is starting with an empty disk, and has learned that its cluster exists.
    Joining,
    /// A member that is repairing itself. Its cluster exists, and its files may still hold data.
    Repairing,
    Cluster(PeerMembers),
}

impl Answer {
    pub fn list(&self) -> Option<&PeerMembers> {
        if let Self::Cluster(list) = self { Some(list) } else { None }
    }

    pub fn is_empty_disk(&self) -> bool {
        matches!(self, Self::Empty | Self::EmptyButRejected(_) | Self::Joining)
    }

    /// Whether the peer has sent a member list, or said that its disk is empty.
    pub(super) fn describes_disk(&self) -> bool {
        !matches!(self, Self::Silent | Self::Rejected(_) | Self::Starting | Self::Repairing)
    }
}

/// Why the request to `member` failed, if `answers` show that it runs, and show nothing else about it.
pub fn rejection_of<'a>(member: &Member, answers: &'a BTreeMap<String, Answer>) -> Option<&'a str> {
    let mut reason = None;
    for answer in member.peer_urls.iter().filter_map(|url| answers.get(url)) {
        match answer {
            Answer::Rejected(text) => reason = Some(text.as_str()),
            Answer::Silent | Answer::Starting => {}
            Answer::Empty | Answer::EmptyButRejected(_) | Answer::Joining => return None,
            Answer::Repairing | Answer::Cluster(_) => return None,
        }
    }
    reason
}

/// Who has connected to this member's peer port.
#[derive(Clone, Debug, Default)]
pub struct PeerPort {
    /// For how long incoming connections have been recorded.
    pub listened: Duration,
    /// A member with this cluster's id has connected.
    pub is_reached: bool,
    /// The members, of any cluster, that have connected recently and that are not in this member's member list.
    pub strangers: Vec<Caller>,
    /// Why a recent caller could not say who it is: one side rejected the other's certificate.
    pub rejection: Option<String>,
    /// The report in a heartbeat that has just arrived. Only a member whose disk is an older copy records it.
    pub report: Option<Report>,
}

/// A member that has connected to this member's peer port, because it expects one of its peers there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub cluster_id: u64,
    pub member_id: MemberId,
    /// The peer URLs that the caller announces, separated by commas; may be empty.
    pub peer_urls: String,
}

/// The number and last revision of a timeline in the backup archive that holds keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Archived {
    pub timeline: u32,
    pub revision: i64,
}

/// What only a running member knows.
#[derive(Clone, Debug, Default)]
pub struct Running {
    pub has_leader: bool,
    /// The member has served clients since it was started.
    pub has_served: bool,
    pub history: Option<HistoryName>,
    /// No entry after this one is a client's write that may have been acknowledged.
    pub last_write: Position,
    /// This is the first run on these data: the member has founded its cluster, or was just restored.
    pub is_first_run: bool,
    /// The random number that the first leader after the bootstrap or restore drew; see
    /// [`PeerMembers::first_election`].
    pub first_election: Option<u64>,
    /// The other members at whose addresses another cluster answers, with the id of that cluster.
    pub taken_addresses: BTreeMap<MemberId, u64>,
    /// A raft message that contradicts this member's log, and its sender.
    pub contradiction: Option<(MemberId, DataLoss)>,
}

impl Running {
    /// Whether the data are not known to come from a restore or a forced new cluster.
    pub(super) fn is_original(&self) -> bool {
        self.history.is_none_or(|name| name == HistoryName::ORIGINAL)
    }
}
