//! Finds out which members are healthy, with calls that etcd has too. Each endpoint has a client of its own, so that an
//! answer belongs to one member.
//!
//! A voter is healthy if a request that it sent through the log came back: then it is part of a quorum, and has applied
//! all that was committed before. A learner takes no such request, so its applied index is compared with the voters'
//! commit index. So is that of a member which only another member can ask ([`relayed`]).

mod relayed;

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_api::Cause;
use kvorum_base::golang::printable;
use kvorum_base::units::count;
use kvorum_client::response::{AlarmMember, AlarmType, Member, StatusResponse};
use kvorum_client::{Client, Code, Error, EtcdError, Header as _, MemberId};

use self::relayed::Relayed;
use super::advertised::{is_same, is_worth_asking};
use super::endpoint::check_clusters;
use super::global::Settings;
use super::line::{Line, Voters};
use super::{page, session};
use crate::command::{EXIT_ERROR, Failure};

/// The pause between two rounds.
pub const INTERVAL: Duration = Duration::from_millis(300);

/// Asks the members in rounds, and keeps connections and logins between them.
pub struct Prober<'a> {
    settings: &'a Settings,
    uses_advertised_urls: bool,
    lines: HashMap<String, Line>,
    voters: Voters,
    /// The members that have answered at a client URL in any round.
    reached: HashSet<MemberId>,
    last: Roster,
}

/// What one round found.
#[derive(Default)]
pub struct Roster {
    /// 0 until a member has answered.
    pub cluster_id: u64,
    /// The latest list that any round got. It is current only if there is a healthy voter.
    pub members: Vec<Member>,
    seen: Vec<Seen>,
    relayed: Vec<Relayed>,
}

/// What one endpoint answered.
pub struct Seen {
    pub endpoint: String,
    pub client: Client,
    /// `None` if no member of this cluster answered.
    status: Option<StatusResponse>,
    members: Vec<Member>,
    pub trouble: Option<Trouble>,
}

/// Why a member is not healthy.
#[derive(Debug, thiserror::Error)]
pub enum Trouble {
    #[error("does not answer ({0})")]
    Unreachable(String),
    #[error("does not answer ({})", session::error_text(.0))]
    Failed(Error),
    #[error("belongs to another cluster")]
    OtherCluster,
    #[error("answers only through a proxy of several members")]
    Proxy,
    #[error("has no leader")]
    NoLeader,
    #[error("lags behind, or is cut off ({})", session::error_text(.0))]
    Unconfirmed(Error),
    #[error("cannot serve: {}", .0.text())]
    Damaged(Error),
    #[error("cannot serve: `why` finds {}", .0.name())]
    Unfit(Cause),
    #[error("lacks {} log entries", count(*.0))]
    Behind(u64),
    #[error("has the alarm CORRUPT")]
    Corrupt,
}

impl<'a> Prober<'a> {
    /// Asks only `--endpoints`.
    pub fn of_endpoints(settings: &'a Settings) -> Result<Self, Failure> {
        let voters = Voters::among_endpoints(settings)?;
        Ok(Self {
            settings,
            uses_advertised_urls: false,
            lines: HashMap::new(),
            voters,
            reached: HashSet::new(),
            last: Roster::default(),
        })
    }

    /// Also asks the client URLs in the member list.
    pub fn of_cluster(settings: &'a Settings) -> Result<Self, Failure> {
        Ok(Self { uses_advertised_urls: true, ..Self::of_endpoints(settings)? })
    }

    /// # Errors
    /// Only those that waiting does not cure: invalid endpoints, several clusters among them, a refused login.
    pub async fn round(&mut self) -> Result<&Roster, Failure> {
        // Under load, a learner never has the very latest entry.
        let committed_before = self.last.commit_index();
        let mut roster =
            Roster { cluster_id: self.last.cluster_id, members: self.last.members.clone(), ..Roster::default() };
        // The second time, for the URLs that the first answers name.
        for _ in 0..2 {
            let seen = self.ask_new_endpoints(&roster).await?;
            roster.add(seen)?;
            self.voters.replace(roster.healthy_voters().map(|seen| &seen.client));
        }
        let committed = committed_before.or(roster.commit_index()).unwrap_or(0);
        for seen in roster.seen.iter_mut().filter(|seen| seen.trouble.is_none()) {
            let learner = seen.status.as_ref().filter(|status| status.is_learner);
            let lacking = learner.map_or(0, |status| committed.saturating_sub(status.raft_applied_index));
            seen.trouble = (lacking > 0).then_some(Trouble::Behind(lacking));
        }
        // A member that lags may not know the token of the last login yet.
        let is_final = |error: &&Error| !(self.settings.logs_in() && error.is(EtcdError::InvalidAuthToken));
        if let Some(refusal) =
            roster.seen.iter().filter_map(Seen::refusal).find(is_final).filter(|_| !roster.has_quorum())
        {
            return Err(session::failure(EXIT_ERROR, refusal));
        }

        self.reached.extend(roster.seen.iter().filter_map(Seen::id));
        let unreached = self.out_of_reach(&roster);
        let voter = roster.healthy_voters().next().filter(|_| self.uses_advertised_urls && !unreached.is_empty());
        if let Some(voter) = voter {
            roster.relayed = relayed::ask(voter, &unreached, committed).await;
        }
        self.last = roster;
        Ok(&self.last)
    }

    /// The members whose silence may only mean that no way leads from here to their client URLs. A member must answer
    /// by itself if it has done so before, if one of `--endpoints` is its own, or if the advertised URLs lead to
    /// further members.
    fn out_of_reach(&self, roster: &Roster) -> Vec<MemberId> {
        let is_given = |seen: &&Seen| self.settings.endpoints.contains(&seen.endpoint);
        let at_endpoints: Vec<MemberId> = roster.seen.iter().filter(is_given).filter_map(Seen::id).collect();
        let reaches_further = roster.seen.iter().filter_map(Seen::id).any(|id| !at_endpoints.contains(&id));

        let is_expected = |member: &Member| {
            self.reached.contains(&MemberId(member.id))
                || roster.silent_at(member).is_some_and(|seen| reaches_further || is_given(&seen))
        };
        let started = roster.members.iter().filter(|member| !member.name.is_empty());
        started.filter(|member| !is_expected(member)).map(|member| MemberId(member.id)).collect()
    }

    async fn ask_new_endpoints(&mut self, roster: &Roster) -> Result<Vec<Seen>, Failure> {
        let settings = self.settings;
        let advertised = roster.members.iter().flat_map(|member| &member.client_urls);
        let advertised = advertised.filter(|url| self.uses_advertised_urls && is_worth_asking(settings, url));
        let endpoints = settings.endpoints.iter().chain(advertised);
        let endpoints: Vec<&String> =
            endpoints.filter(|endpoint| roster.seen.iter().all(|seen| seen.endpoint != **endpoint)).collect();
        for &endpoint in &endpoints {
            if !self.lines.contains_key(endpoint) {
                let config = settings.config_at(std::slice::from_ref(endpoint))?;
                self.lines.insert(endpoint.clone(), Line::open(config, &self.voters)?);
            }
        }
        Ok(join_all(endpoints.into_iter().map(|endpoint| Seen::at(endpoint, &self.lines[endpoint]))).await)
    }
}

impl Seen {
    async fn at(endpoint: &str, line: &Line) -> Self {
        let client = line.client.clone();
        let mut seen = Self { endpoint: endpoint.to_owned(), client, status: None, members: Vec::new(), trouble: None };
        // A call would wait for a new connection until its timeout.
        tokio::select! {
            outcome = seen.ask() => Self { trouble: outcome.err(), ..seen },
            reason = line.lost() => Self { status: None, trouble: Some(Trouble::Unreachable(reason)), ..seen },
        }
    }

    async fn ask(&mut self) -> Result<(), Trouble> {
        let status = self.status.insert(self.client.maintenance().status().await.map_err(Trouble::Failed)?);
        let led = if status.leader == 0 { Err(Trouble::NoLeader) } else { Ok(()) };
        if status.is_learner {
            return led;
        }
        let confirmed = if led.is_ok() { self.confirm().await } else { led };
        // After that request, the list is current also on etcd 3.4, which has no linearizable one.
        let list = self.client.cluster().members().serializable().await;
        self.members = list.map_err(Trouble::Failed)?.members;
        confirmed
    }

    /// The request for the alarms passes through the log, and changes nothing.
    async fn confirm(&self) -> Result<(), Trouble> {
        let answer = self.client.maintenance().alarms().await.map_err(|error| match error.code() {
            Code::DataLoss => Trouble::Damaged(error),
            _ => Trouble::Unconfirmed(error),
        })?;
        let own = self.id().map_or(0, |id| id.0);
        // etcd 3.4 leaves this header empty.
        if ![0, own].contains(&answer.header().member_id) {
            return Err(Trouble::Proxy);
        }
        if is_corrupt(&answer.alarms, own) { Err(Trouble::Corrupt) } else { Ok(()) }
    }

    /// `None` if no member answered.
    pub fn id(&self) -> Option<MemberId> {
        self.status.as_ref().map(|status| MemberId(status.header().member_id))
    }

    fn cluster_id(&self) -> u64 {
        self.status.as_ref().map_or(0, |status| status.header().cluster_id)
    }

    pub fn leads(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.leader == status.header().member_id)
    }

    pub fn is_healthy_voter(&self) -> bool {
        self.trouble.is_none() && self.status.as_ref().is_some_and(|status| !status.is_learner)
    }

    pub fn shown_endpoint(&self) -> String {
        printable(&kvorum_client::without_password(&self.endpoint)).to_string()
    }

    fn refusal(&self) -> Option<&Error> {
        match &self.trouble {
            Some(Trouble::Failed(error) | Trouble::Unconfirmed(error)) if session::is_refusal(error) => Some(error),
            _ => None,
        }
    }

    fn is_at(&self, member: &Member) -> bool {
        member.client_urls.iter().any(|url| is_same(&self.endpoint, url))
    }

    /// The page `/metrics` of this member, or why there is none.
    pub async fn metrics(&self, settings: &Settings) -> Result<String, String> {
        let unreadable = |reason: &str| format!("the metrics at {} cannot be read ({reason})", self.shown_endpoint());
        let metrics = page::metrics(settings, &self.endpoint, &self.client).await.map_err(|text| unreadable(&text))?;
        // A proxy may answer with a page of its own, which lists no connections.
        let is_own =
            page::samples(&metrics, "etcd_server_id").any(|(labels, _)| id_in(labels, "server_id") == self.id());
        if is_own { Ok(metrics) } else { Err(unreadable("they are not those of the member")) }
    }

    /// The members with which this one has a connection, or why that is not known.
    async fn peers(&self, settings: &Settings) -> Result<Vec<MemberId>, String> {
        let metrics = self.metrics(settings).await?;
        let active = page::samples(&metrics, "etcd_network_active_peers").filter(|(_, value)| *value > 0.0);
        Ok(active.filter_map(|(labels, _)| id_in(labels, "Remote")).collect())
    }
}

/// An alarm without a member means that no majority has the same data.
fn is_corrupt(alarms: &[AlarmMember], member_id: u64) -> bool {
    alarms.iter().any(|alarm| alarm.alarm() == AlarmType::Corrupt && [0, member_id].contains(&alarm.member_id))
}

/// The member that a label of a metric names.
fn id_in(labels: &str, name: &str) -> Option<MemberId> {
    let (_, rest) = labels.split_once(&format!("{name}=\""))?;
    u64::from_str_radix(rest.split('"').next()?, 16).ok().map(MemberId)
}

impl Roster {
    fn add(&mut self, mut added: Vec<Seen>) -> Result<(), Failure> {
        if self.cluster_id == 0 {
            let shown: Vec<String> = added.iter().map(Seen::shown_endpoint).collect();
            check_clusters(shown.iter().map(String::as_str).zip(added.iter().map(Seen::cluster_id)))?;
            self.cluster_id = added.iter().map(Seen::cluster_id).max().unwrap_or(0);
        }
        for seen in added.iter_mut().filter(|seen| ![0, self.cluster_id].contains(&seen.cluster_id())) {
            seen.status = None;
            seen.members.clear();
            seen.trouble = Some(Trouble::OtherCluster);
        }
        self.seen.extend(added);
        let listing = self.seen.iter().filter(|seen| !seen.members.is_empty());
        let applied = |seen: &Seen| seen.status.as_ref().map(|status| status.raft_applied_index);
        if let Some(newest) = listing.max_by_key(|seen| (seen.is_healthy_voter(), applied(seen))) {
            self.members.clone_from(&newest.members);
        }
        Ok(())
    }

    fn commit_index(&self) -> Option<u64> {
        self.healthy_voters().filter_map(|seen| Some(seen.status.as_ref()?.raft_index)).max()
    }

    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id.0)
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// The best answer of a member, which may have several endpoints.
    pub fn seen(&self, id: MemberId) -> Option<&Seen> {
        self.seen.iter().filter(|seen| seen.id() == Some(id)).min_by_key(|seen| seen.trouble.is_some())
    }

    /// The answer of a member that only another member could ask.
    pub fn relayed(&self, id: MemberId) -> Option<&Relayed> {
        self.relayed.iter().find(|relayed| relayed.id == id)
    }

    /// Whether a member has answered, here or through another member.
    pub fn is_running(&self, id: MemberId) -> bool {
        self.seen(id).is_some() || self.relayed(id).is_some()
    }

    pub fn is_corrupt(&self, id: MemberId) -> bool {
        let trouble = self.seen(id).map(|seen| &seen.trouble).or(self.relayed(id).map(|relayed| &relayed.trouble));
        matches!(trouble, Some(Some(Trouble::Corrupt)))
    }

    /// Whom a member takes for the leader.
    pub fn leader_of(&self, id: MemberId) -> Option<MemberId> {
        let status = self.seen(id).and_then(|seen| seen.status.as_ref());
        status.map(|status| MemberId(status.leader)).or(self.relayed(id).map(|relayed| relayed.leader))
    }

    /// The members with which a member has a connection, or why that is not known.
    pub async fn peers_of(&self, settings: &Settings, id: MemberId) -> Result<Vec<MemberId>, String> {
        match self.seen(id) {
            Some(seen) => seen.peers(settings).await,
            None => Ok(self.relayed(id).map(|relayed| relayed.peers.clone()).unwrap_or_default()),
        }
    }

    /// All healthy voters, including those that only another member could ask.
    pub fn healthy_voter_ids(&self) -> impl Iterator<Item = MemberId> {
        self.voters().filter(|member| self.trouble(member).is_none()).map(|member| MemberId(member.id))
    }

    /// Whether nobody answers at an endpoint that no listed member advertises.
    pub fn has_unlisted_endpoint(&self) -> bool {
        self.seen.iter().any(|seen| seen.status.is_none() && !self.members.iter().any(|member| seen.is_at(member)))
    }

    /// The endpoints that have a connection, but whose calls fail, as a login does without a quorum.
    pub fn failing_endpoints(&self) -> impl Iterator<Item = &str> {
        self.seen.iter().filter(|seen| matches!(seen.trouble, Some(Trouble::Failed(_)))).map(|seen| &*seen.endpoint)
    }

    /// The failed attempt at a client URL of this member.
    fn silent_at(&self, member: &Member) -> Option<&Seen> {
        self.seen.iter().find(|seen| seen.status.is_none() && seen.is_at(member))
    }

    /// The healthy voters that answer here, each once.
    pub fn healthy_voters(&self) -> impl Iterator<Item = &Seen> {
        self.voters().filter_map(|member| self.seen(MemberId(member.id))).filter(|seen| seen.is_healthy_voter())
    }

    /// Whether no other healthy voter answers here, so that nobody can be asked once this member is removed.
    pub fn is_only_contact(&self, id: MemberId) -> bool {
        self.healthy_voters().all(|seen| seen.id() == Some(id))
    }

    /// Whether a quorum works, and so the member list is current.
    pub fn has_quorum(&self) -> bool {
        self.healthy_voters().next().is_some()
    }

    /// Its id, if it has no name yet.
    pub fn name(&self, id: MemberId) -> String {
        let named = self.member(id).filter(|member| !member.name.is_empty());
        named.map_or_else(|| id.to_string(), |member| printable(&member.name).to_string())
    }

    /// `m2 has no leader`; `None` for a healthy member.
    pub fn trouble(&self, member: &Member) -> Option<String> {
        let id = MemberId(member.id);
        let direct = self.seen(id).map(|seen| (&seen.trouble, seen.is_healthy_voter()));
        let answer = direct.or(self.relayed(id).map(|relayed| (&relayed.trouble, !relayed.is_learner)));
        let state = match (answer, self.silent_at(member)) {
            (Some((Some(trouble), _)), _) => trouble.to_string(),
            (Some((None, votes)), _) if member.is_learner || votes => return None,
            (Some(_), _) => "does not know yet that it votes".to_owned(),
            (None, Some(seen @ Seen { trouble: Some(trouble), .. })) => {
                format!("at {} {trouble}", seen.shown_endpoint())
            }
            _ if member.client_urls.is_empty() => "has not started".to_owned(),
            _ => "cannot be asked at its advertised client URL: if it runs, add its address to --endpoints".to_owned(),
        };
        Some(format!("{} {state}", self.name(id)))
    }

    /// Those of the voters, or of the endpoints while the members are not known.
    pub fn troubles(&self) -> String {
        if self.members.is_empty() {
            return self.troubles_of_endpoints();
        }
        self.voters().filter_map(|member| self.trouble(member)).collect::<Vec<_>>().join("; ")
    }

    pub fn troubles_of_endpoints(&self) -> String {
        let sentence = |seen: &Seen| match &seen.trouble {
            Some(trouble) => format!("{} {trouble}", seen.shown_endpoint()),
            None => format!("{} is no voter", seen.shown_endpoint()),
        };
        self.seen.iter().map(sentence).collect::<Vec<_>>().join("; ")
    }
}
