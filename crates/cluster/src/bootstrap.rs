//! A member's first start: checks the flags with which the member would bootstrap a new cluster or join an existing
//! one, and derives the member id and cluster id. The checks and error texts are etcd's.
//!
//! Whether the member may then start is decided in [`verdict`](crate::verdict). Later starts take the ids and members
//! from the log, and ignore `--initial-*`. Nothing is written here, and the network is reached only through [`Peers`]
//! and [`Resolve`].

mod remedies;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_store::Member;

use super::addresses::{EndpointMismatch, Resolve, same_endpoints, same_texts};
use super::versions::{self, Answer};
use super::{PeerMembers, Peers};
use crate::start_mark::has_published;
use crate::successor::is_seat_of;
use kvorum_base::golang::quote;
use kvorum_base::ids;
use kvorum_base::urls::{self, Url};

/// How long one peer may take to return the member list to a joining member.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a further peer may take, once the first has answered. It is short, because it delays repairs.
const SEAT_TIMEOUT: Duration = Duration::from_secs(1);

/// The configured cluster, for a member's first start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster {
    pub name: String,
    pub data_dir: PathBuf,
    pub state: ClusterState,
    /// The value of `--initial-cluster`: `name=URL` pairs, separated by commas.
    pub members: String,
    pub token: String,
    pub advertised_peer_urls: Vec<Url>,
    pub max_learners: i64,
    /// How long one member may take to return its version.
    pub request_timeout: Duration,
}

impl InitialCluster {
    /// The members, sorted by name, each with its sorted URLs.
    pub fn named_members(&self) -> Result<Vec<(String, Vec<Url>)>, BootstrapError> {
        let mut texts: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for pair in self.members.split(',').filter(|pair| !pair.is_empty()) {
            let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
            texts.entry(name).or_default().push(url);
        }

        let parsed = texts.into_iter().map(|(name, urls)| {
            let urls = urls.into_iter().map(Url::parse).collect::<Result<Vec<_>, _>>();
            let mut urls = urls
                .map_err(|reason| with_remedy(format!("error setting up initial cluster: {reason}"), remedies::FORM))?;
            urls.sort();
            Ok((name.to_owned(), urls))
        });
        parsed.collect()
    }
}

/// Whether a member bootstraps a new cluster or joins an existing one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    New,
    Existing,
}

impl ClusterState {
    pub fn as_str(self) -> &'static str {
        match self {
            ClusterState::New => "new",
            ClusterState::Existing => "existing",
        }
    }
}

/// How a member starts: its id, its cluster's id, and the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapPlan {
    /// Bootstraps a new cluster of `members`. The log begins with one `ConfChangeAddNode` for each.
    New {
        cluster_id: u64,
        member_id: MemberId,
        /// Sorted by id.
        members: Vec<Member>,
    },
    /// Joins a cluster that has already added this member. The log begins empty: all data comes from the other members.
    Join {
        cluster_id: u64,
        member_id: MemberId,
        /// The members that the flags name, with their ids in the cluster; sorted by id.
        members: Vec<Member>,
        /// The members as the cluster lists them, including this member. They are the peers to contact until the log
        /// has delivered the membership. Empty if the member joins a restored cluster that has not served yet.
        remotes: Vec<Member>,
    },
}

impl BootstrapPlan {
    /// The voters of the cluster that the member joins; empty if it founds one.
    pub fn voters_at_join(&self) -> Vec<MemberId> {
        let Self::Join { members, remotes, .. } = self else { return Vec::new() };
        // Prefer the cluster's list: `members` may come from `--initial-cluster`, which does not mark learners.
        let listed = if remotes.is_empty() { members } else { remotes };
        listed.iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
    }
}

/// Why a member cannot start as configured. `Display` is etcd's text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    #[error("--initial-cluster has {missing} but missing from --initial-advertise-peer-urls={advertised} ({reason})")]
    PeerUrlNotAdvertised { missing: String, advertised: String, reason: String },
    /// No configured peer answers, or the cluster has other members than the flags name.
    #[error("{reason}")]
    UnconfirmedMembers { reason: String, remedy: String },
    #[error("{reason}")]
    WithRemedy { reason: String, remedy: String },
    #[error("{0}")]
    Other(String),
}

impl BootstrapError {
    /// What to do, which etcd's text does not say.
    pub fn remedy(&self) -> Option<&str> {
        match self {
            Self::UnconfirmedMembers { remedy, .. } | Self::WithRemedy { remedy, .. } => Some(remedy),
            Self::PeerUrlNotAdvertised { .. } | Self::Other(_) => None,
        }
    }
}

fn with_remedy(reason: impl Into<String>, remedy: impl Into<String>) -> BootstrapError {
    BootstrapError::WithRemedy { reason: reason.into(), remedy: remedy.into() }
}

fn refuse<T>(reason: impl Into<String>) -> Result<T, BootstrapError> {
    Err(BootstrapError::Other(reason.into()))
}

/// Plans the first start of a member that has no log. Only a joining member queries its peers.
pub async fn plan(
    config: &InitialCluster,
    peers: &impl Peers,
    resolver: &impl Resolve,
) -> Result<BootstrapPlan, BootstrapError> {
    match config.state {
        ClusterState::New => plan_new_cluster(config, resolver),
        ClusterState::Existing => plan_join(config, peers, resolver).await,
    }
}

/// How many of these members count against `--max-learners` at a start. Voters that are returning do not, because
/// `kvorumutl recover` turns all voters but one into learners.
pub fn count_learners<'m>(members: impl IntoIterator<Item = &'m Member>) -> usize {
    members.into_iter().filter(|member| member.is_learner && !crate::successor::promotes_itself(member.id)).count()
}

/// Refuses the start if the cluster has more learners than `--max-learners`.
pub fn check_learners(learners: usize, max_learners: i64) -> Result<(), BootstrapError> {
    if i64::try_from(learners).unwrap_or(i64::MAX) > max_learners {
        return Err(with_remedy("membership: too many learner members in cluster", remedies::TOO_MANY_LEARNERS));
    }
    Ok(())
}

pub fn plan_new_cluster(config: &InitialCluster, resolver: &impl Resolve) -> Result<BootstrapPlan, BootstrapError> {
    let configured = configured_members(config, resolver)?;
    let member_id = configured.own(&config.name)?.id;
    check_learners(0, config.max_learners)?;
    let ids: Vec<u64> = configured.members.iter().map(|member| member.id.0).collect();
    Ok(BootstrapPlan::New { cluster_id: ids::cluster_id(&ids), member_id, members: configured.members })
}

/// The members that the flags name.
pub struct ConfiguredMembers {
    /// Sorted by id.
    pub members: Vec<Member>,
}

impl ConfiguredMembers {
    fn own(&self, name: &str) -> Result<&Member, BootstrapError> {
        self.members.iter().find(|member| member.name == name).ok_or_else(|| no_local_member(name))
    }

    /// The peer URLs of all other members, sorted.
    fn remote_urls(&self, name: &str) -> Vec<String> {
        let others = self.members.iter().filter(|member| member.name != name);
        let mut urls: Vec<String> = others.flat_map(|member| member.peer_urls.iter().cloned()).collect();
        urls.sort();
        urls
    }
}

/// The members that `--initial-cluster` names, with ids derived from their URLs and the cluster token. Also runs all
/// checks that need no other member.
pub fn configured_members(
    config: &InitialCluster,
    resolver: &impl Resolve,
) -> Result<ConfiguredMembers, BootstrapError> {
    let members = config.named_members()?;
    let Some((_, own_urls)) = members.iter().find(|(name, _)| *name == config.name) else {
        return Err(no_local_member(&config.name));
    };
    check_advertised_urls(&config.name, &config.advertised_peer_urls, own_urls, resolver)?;
    check_duplicates(&members)?;
    assign_ids(config, &members)
}

fn no_local_member(name: &str) -> BootstrapError {
    let reason = format!("couldn't find local name {} in the initial cluster configuration", quote(name));
    with_remedy(reason, remedies::UNLISTED_NAME)
}

fn assign_ids(config: &InitialCluster, members: &[(String, Vec<Url>)]) -> Result<ConfiguredMembers, BootstrapError> {
    let mut configured: Vec<Member> = members
        .iter()
        .map(|(name, urls)| {
            let peer_urls: Vec<String> = urls.iter().map(Url::to_string).collect();
            let id = ids::member_id(&peer_urls, &config.token, None);
            Member { id: MemberId(id), name: name.clone(), peer_urls, ..Member::default() }
        })
        .collect();
    configured.sort_by_key(|member| member.id);

    if let Some(pair) = configured.windows(2).find(|pair| pair[0].id == pair[1].id) {
        return refuse(format!("member exists with identical ID {:x}", pair[1].id));
    }
    if configured.first().is_some_and(|member| member.id == MemberId(0)) {
        return refuse("cannot use 0 as member id");
    }
    Ok(ConfiguredMembers { members: configured })
}

fn check_duplicates(members: &[(String, Vec<Url>)]) -> Result<(), BootstrapError> {
    let mut seen = BTreeSet::new();
    if members.iter().flat_map(|(_, urls)| urls).all(|url| seen.insert(url.as_str())) {
        return Ok(());
    }
    let reason = format!("initial cluster {} has duplicate url", format_initial_cluster(members));
    Err(with_remedy(reason, remedies::DUPLICATE_URL))
}

/// Members as etcd writes `--initial-cluster`: pairs of name and URL, sorted.
fn format_initial_cluster(members: &[(String, Vec<Url>)]) -> String {
    let mut pairs: Vec<String> =
        members.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}"))).collect();
    pairs.sort();
    pairs.join(",")
}

/// Checks that a member advertises the peer URLs that `--initial-cluster` gives it. The URLs match if their texts are
/// equal, or if they resolve to the same addresses.
fn check_advertised_urls(
    name: &str,
    advertised: &[Url],
    named: &[Url],
    resolver: &impl Resolve,
) -> Result<(), BootstrapError> {
    let mut advertised = advertised.to_vec();
    advertised.sort();
    let texts = |urls: &[Url]| urls.iter().map(Url::to_string).collect::<Vec<_>>();
    let Err(reason) = same_endpoints(&texts(&advertised), &texts(named), resolver) else { return Ok(()) };

    // The URLs differ. The rest only chooses etcd's error text.
    let written = urls::join(&advertised);
    let missing: Vec<String> =
        named.iter().filter(|url| !advertised.contains(url)).map(|url| format!("{name}={url}")).collect();
    if !missing.is_empty() {
        let missing = missing.join(",");
        return Err(BootstrapError::PeerUrlNotAdvertised { missing, advertised: written, reason: reason.to_string() });
    }

    let extra: Vec<Url> = advertised.iter().filter(|url| !named.contains(url)).cloned().collect();
    let cluster = format_initial_cluster(&[(name.to_owned(), advertised)]);
    if !extra.is_empty() {
        let extra = urls::join(&extra);
        return refuse(format!(
            "--initial-advertise-peer-urls has {extra} but missing from --initial-cluster={cluster}"
        ));
    }
    refuse(format!("failed to resolve {written} to match --initial-cluster={cluster} ({reason})"))
}

/// Requests the member list from one URL after the other, and takes the first list that has members.
async fn fetch_members(name: &str, urls: &[String], peers: &impl Peers) -> Result<PeerMembers, BootstrapError> {
    let unconfirmed = |reason: &str, remedy: String| BootstrapError::UnconfirmedMembers {
        reason: format!("cannot fetch cluster info from peer urls: {reason}"),
        remedy,
    };

    let mut failures = Vec::new();
    let mut without_list = None;
    for url in urls {
        match peers.members_of(url, JOIN_TIMEOUT).await {
            // That peer is joining too, and has no data yet.
            Ok(answer) if answer.members.is_empty() => without_list = Some(url),
            Ok(answer) => return Ok(answer),
            Err(error) => {
                tracing::warn!(
                    for_why = false,
                    address = %format!("{url}{}", super::MEMBERS_PATH),
                    error = %error,
                    "failed to get cluster response"
                );
                failures.push((url.as_str(), error.to_string()));
            }
        }
    }

    if let Some(url) = without_list {
        let reason = "failed to get raft cluster member(s) from the given URLs";
        return Err(unconfirmed(reason, remedies::for_empty_list(url)));
    }
    let reason = "could not retrieve cluster information from the given URLs";
    Err(unconfirmed(reason, remedies::for_silence(name, &failures)))
}

/// The member list of a recovered cluster that keeps a seat for `own`, if the list `first` says that `own` has run.
/// `first` is then from a member that the recovery has left behind.
async fn find_seat(own: &Member, first: &PeerMembers, urls: &[String], peers: &impl Peers) -> Option<PeerMembers> {
    let is_former = |member: &&Member| member.peer_urls == own.peer_urls && first.has_run(member.id);
    let former = first.members.iter().find(is_former)?;
    for url in urls {
        let Ok(list) = peers.members_of(url, SEAT_TIMEOUT).await else { continue };
        if list.fork_from(first.history).is_some() && list.members.iter().any(|member| is_seat_of(member, former.id)) {
            return Some(list);
        }
    }
    None
}

async fn plan_join(
    config: &InitialCluster,
    peers: &impl Peers,
    resolver: &impl Resolve,
) -> Result<BootstrapPlan, BootstrapError> {
    let members = config.named_members()?;
    if !members.iter().any(|(name, _)| *name == config.name) {
        return Err(no_local_member(&config.name));
    }
    check_duplicates(&members)?;
    let mut local = assign_ids(config, &members)?;

    let urls = local.remote_urls(&config.name);
    let first = fetch_members(&config.name, &urls, peers).await?;
    let mut existing = find_seat(local.own(&config.name)?, &first, &urls, peers).await.unwrap_or(first);
    existing.members.sort_by_key(|member| member.id);
    if let Err(reason) = adopt_cluster_ids(&mut local, &existing.members, resolver) {
        return Err(BootstrapError::UnconfirmedMembers {
            reason: format!("error validating peerURLs {existing}: {reason}"),
            remedy: remedies::for_other_members(local.own(&config.name)?, &existing.members),
        });
    }

    let member_id = local.own(&config.name)?.id;
    Ok(BootstrapPlan::Join {
        cluster_id: existing.cluster_id,
        member_id,
        members: local.members,
        remotes: existing.members,
    })
}

/// Checks that the version and the number of learners of a running cluster allow this member to join. If the cluster
/// has no leader, this can take one request timeout for each member.
///
/// Nothing is checked for an initial member of a new cluster. That includes a `Join` plan without `remotes`, with which
/// an initial member on an empty disk joins restored members that have not served yet.
pub async fn check_admission(
    plan: &BootstrapPlan,
    config: &InitialCluster,
    peers: &impl Peers,
) -> Result<(), BootstrapError> {
    let BootstrapPlan::Join { member_id, members, remotes, .. } = plan else { return Ok(()) };
    if remotes.is_empty() {
        return Ok(());
    }

    // Learners that join at the same time would wait for each other's answers.
    let is_joining = |id| remotes.iter().any(|remote| remote.id == id && remote.is_learner && !has_published(remote));
    let asked: Vec<Member> = members.iter().filter(|member| !is_joining(member.id)).cloned().collect();
    if !is_compatible(&asked, *member_id, config.request_timeout, peers).await {
        return Err(with_remedy("incompatible with current running cluster", remedies::INCOMPATIBLE));
    }
    check_learners(count_learners(remotes), config.max_learners)
}

/// Why the configured members are not those of the cluster, in etcd's words.
#[derive(Debug, thiserror::Error)]
enum MemberMismatch {
    #[error("member count is unequal")]
    Count,
    #[error(
        "PeerURLs: no match found for existing member ({id:x}, [{}]), last resolver error ({})",
        .peer_urls.join(" "),
        .last.as_ref().map(ToString::to_string).unwrap_or_default()
    )]
    Unmatched { id: MemberId, peer_urls: Vec<String>, last: Option<EndpointMismatch> },
}

/// Gives the configured members the ids that they have in the cluster, matching them by their peer URLs. Both lists are
/// sorted by id.
///
/// Host names are resolved only for URLs whose texts differ between the lists, because the name of a member that is
/// down may not resolve.
fn adopt_cluster_ids(
    local: &mut ConfiguredMembers,
    existing: &[Member],
    resolver: &impl Resolve,
) -> Result<(), MemberMismatch> {
    if local.members.len() != existing.len() {
        return Err(MemberMismatch::Count);
    }

    let mut unmatched: Vec<&mut Member> = local.members.iter_mut().collect();
    let mut written_differently = Vec::new();
    for known in existing {
        match unmatched.iter().position(|member| same_texts(&known.peer_urls, &member.peer_urls)) {
            Some(place) => unmatched.remove(place).id = known.id,
            None => written_differently.push(known),
        }
    }

    for known in written_differently {
        let mut last = None;
        let found = unmatched.iter().position(|member| {
            last = same_endpoints(&known.peer_urls, &member.peer_urls, resolver).err();
            last.is_none()
        });
        match found {
            Some(place) => unmatched.remove(place).id = known.id,
            None => return Err(MemberMismatch::Unmatched { id: known.id, peer_urls: known.peer_urls.clone(), last }),
        }
    }

    local.members.sort_by_key(|member| member.id);
    Ok(())
}

/// Whether this release may join the cluster, by the versions that the other members report.
async fn is_compatible(members: &[Member], own: MemberId, timeout: Duration, peers: &impl Peers) -> bool {
    let mut answers = Vec::new();
    for member in members.iter().filter(|member| member.id != own) {
        let versions = versions::ask(member, timeout, peers).await;
        let versions = versions.inspect_err(|error| versions::warn_unanswered(member, error)).ok();
        answers.push(Answer { member_id: member.id, member: member.to_string(), versions });
    }

    let mut downgrading = false;
    for member in members.iter().filter(|member| member.id != own) {
        if let Some(enabled) = versions::ask_downgrade_enabled(member, timeout, peers).await {
            downgrading = enabled;
            break;
        }
    }

    versions::is_compatible(&answers, &versions::allowed_range(downgrading))
}

/// How many ticks a starting member may skip, so that it need not wait a whole election timeout; `None` if none yet.
///
/// A lone member skips all ticks but one. With `--initial-election-tick-advance` (`allowed`), a member skips all but
/// two once more than one peer is connected. etcd checks this every 50 ms, for up to 5 s.
pub fn ticks_to_skip(members: usize, active_peers: usize, election_ticks: u64, allowed: bool) -> Option<u64> {
    match members {
        1 => Some(election_ticks.saturating_sub(1)),
        _ if allowed && active_peers > 1 => Some(election_ticks.saturating_sub(2)),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
