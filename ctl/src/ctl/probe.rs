//! Finds out which members are healthy, with calls that etcd has too. Each endpoint has a client of its own, so that an
//! answer belongs to one member.
//!
//! A voter is healthy if a request that it sent through the log came back: then it is part of a quorum, and has applied
//! all that was committed before. A learner takes no such request, so its applied index is compared with the voters'
//! commit index.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_base::golang::printable;
use kvorum_base::units::count;
use kvorum_client::response::{AlarmMember, AlarmType, Member, StatusResponse};
use kvorum_client::{Client, Code, Error, EtcdError, Header as _, MemberId};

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
    #[error("lacks {} log entries", count(*.0))]
    Behind(u64),
    #[error("has the alarm CORRUPT")]
    Corrupt,
}

impl<'a> Prober<'a> {
    /// Asks only `--endpoints`.
    pub fn of_endpoints(settings: &'a Settings) -> Result<Self, Failure> {
        let voters = Voters::among_endpoints(settings)?;
        Ok(Self { settings, uses_advertised_urls: false, lines: HashMap::new(), voters, last: Roster::default() })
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
            Roster { cluster_id: self.last.cluster_id, members: self.last.members.clone(), seen: Vec::new() };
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
        self.last = roster;
        Ok(&self.last)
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
        let is_own_or_none = |id: u64| id == 0 || self.id() == Some(MemberId(id));
        // etcd 3.4 leaves this header empty.
        if !is_own_or_none(answer.header().member_id) {
            return Err(Trouble::Proxy);
        }
        // An alarm without a member means that no majority has the same data.
        let is_corrupt = |alarm: &AlarmMember| alarm.alarm() == AlarmType::Corrupt && is_own_or_none(alarm.member_id);
        if answer.alarms.iter().any(is_corrupt) { Err(Trouble::Corrupt) } else { Ok(()) }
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

    /// Whether this member takes `other` for the leader.
    pub fn follows(&self, other: &Self) -> bool {
        self.status.as_ref().is_some_and(|status| other.id() == Some(MemberId(status.leader)))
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
    pub async fn peers(&self, settings: &Settings) -> Result<Vec<MemberId>, String> {
        let metrics = self.metrics(settings).await?;
        let active = page::samples(&metrics, "etcd_network_active_peers").filter(|(_, value)| *value > 0.0);
        Ok(active.filter_map(|(labels, _)| id_in(labels, "Remote")).collect())
    }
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

    /// Each one once.
    pub fn healthy_voters(&self) -> impl Iterator<Item = &Seen> {
        self.voters().filter_map(|member| self.seen(MemberId(member.id))).filter(|seen| seen.is_healthy_voter())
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
        let is_its = |seen: &&Seen| member.client_urls.iter().any(|url| is_same(&seen.endpoint, url));
        let state = match (self.seen(id), self.seen.iter().find(is_its)) {
            (Some(Seen { trouble: Some(trouble), .. }), _) => trouble.to_string(),
            (Some(seen), _) if member.is_learner || seen.is_healthy_voter() => return None,
            (Some(_), _) => "does not know yet that it votes".to_owned(),
            (None, Some(seen @ Seen { trouble: Some(trouble), status: None, .. })) => {
                format!("at {} {trouble}", seen.shown_endpoint())
            }
            _ if member.client_urls.is_empty() => "has not started".to_owned(),
            _ => "cannot be asked at its advertised client URL: add an address of it to --endpoints".to_owned(),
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
