//! `member replace`: removes a member, adds a learner, waits until that has the data, and promotes it.
//!
//! Each step first looks whether the member list already shows its result, so a lost answer or a repeated command does
//! no harm. Only [`choose`] decides that a member is removed.

mod plan;

use std::net::IpAddr;
use std::time::{Instant, SystemTime};

use futures_util::future::join_all;
use kvorum_base::golang::printable;
use kvorum_base::shell;
use kvorum_base::urls::Url;
use kvorum_client::MemberId;
use kvorum_client::response::Member;
use kvorum_client::transport::open_socket;
use tokio::time::timeout;

use self::plan::Plan;
use super::changes::{add_learner, check_removal, new_member, normal_urls, promote, refusal, remove, require_healthy};
use super::waiting::{Hold, MayRun, TIMEOUT, Waiting, require_disconnected, require_quorum, time_limit, warn_once};
use super::{PEER_URLS, assignments, names, operand, split_peer_urls, start_settings};
use crate::command::{Action, Command, Failure, Flag, Parsed};
use crate::ctl::global::Settings;
use crate::ctl::output::print_bytes;
use crate::ctl::probe::Roster;
use crate::ctl::session;

/// How many times `--command-timeout` a cluster in which the removal would be unsafe gets to recover, for example by an
/// election. One round can take as long as that timeout.
const PATIENCE_TIMEOUTS: u32 = 3;

/// A repetition of the flag adds URLs. In `member add`, it must replace them, as in etcdctl.
const ALL_PEER_URLS: Flag = Flag::list(PEER_URLS.name, PEER_URLS.about);
const LIMIT: Flag = TIMEOUT.or("0s");
const NO_WAIT: Flag =
    Flag::switch("no-wait", "end when the learner is added; the same command without this flag promotes it");

pub const COMMAND: Command = Command {
    name: "replace",
    operands: "<name or ID> [options]",
    about: "Replace a member by a new one with the same name",
    long: "Replace a member by a new one with the same name: remove it, add a learner, print the settings to start \
        that with,\nwait until it has the data, and promote it. Without --peer-urls, the new member has those of the \
        old one.\n\nAfter an interruption, repeat the command. It keeps its plan in ~/.local/state/kvorumctl \
        ($XDG_STATE_HOME); on\nanother machine, add --peer-urls. So that a repetition never removes the new member, \
        one that still runs is\nreplaced only if you give its id, or other peer URLs.\n\nThe exit code is 10 after \
        --timeout, and 11 if the removal is refused, for example because it would cost the quorum.",
    examples: &[
        ("Replace a member that has lost its data", "kvorumctl member replace m1"),
        ("Move one to another machine", "kvorumctl member replace m1 --peer-urls=http://10.0.0.4:2380"),
    ],
    flags: &[ALL_PEER_URLS, NO_WAIT, LIMIT],
    action: Action::Perform(run),
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let operand = operand(parsed)?;
    let wanted_urls = parsed.is_given(&ALL_PEER_URLS).then(|| wanted_urls(parsed)).transpose()?;
    let limit = time_limit(parsed, &LIMIT);
    let settings = Settings::read(parsed)?;
    session::block_on(async {
        let mut waiting = Waiting::begin(&settings, limit)?;
        let began = Instant::now();
        let patience = settings.command_timeout.saturating_mul(PATIENCE_TIMEOUTS);
        let prepare = async |roster: &Roster| match prepare(&settings, roster, operand, wanted_urls.as_deref()).await {
            Err(Hold::Wait(reason)) if began.elapsed() > patience => Err(refusal(reason, "`why` says what to do")),
            outcome => outcome,
        };
        let plan = waiting.until(prepare).await?;
        if let Some(old_id) = plan.old_id() {
            waiting.until(async |roster| remove(&settings, roster, old_id).await).await?;
        }
        let id = waiting.until(async |roster| add(roster, &plan).await).await?;
        // In a round of its own: the new member may ask any other one for the list.
        waiting.until(async |roster| print_start(roster, &plan, id)).await?;
        if parsed.is_set(&NO_WAIT) {
            return Ok(());
        }
        waiting.until(async |roster| promote(roster, id).await).await?;
        waiting.until(async |roster| require_healthy(roster, id).map(drop)).await?;
        print_bytes(format!("Member {} is replaced: {id} votes and has caught up\n", printable(&plan.name)).as_bytes())
    })
}

/// The URLs of all `--peer-urls`, each once.
fn wanted_urls(parsed: &Parsed) -> Result<Vec<String>, Failure> {
    let mut urls = Vec::new();
    for url in parsed.items(&ALL_PEER_URLS) {
        if !urls.contains(&url) {
            urls.push(url);
        }
    }

    let urls = split_peer_urls(&urls.join(","))?;
    urls.iter().try_for_each(|url| check_callable(url))?;
    Ok(urls)
}

/// Refuses a peer URL at which no member can be called, although etcd would list it.
fn check_callable(text: &str) -> Result<(), Failure> {
    let is_callable = |url: Url| {
        let is_unspecified = url.host().parse().is_ok_and(|address: IpAddr| address.is_unspecified());
        url.socket_path().is_some() || (url.port().is_some_and(|port| port > 0) && !is_unspecified)
    };
    if Url::parse(text).is_ok_and(is_callable) {
        return Ok(());
    }
    Err(Failure::usage(format!("--peer-urls: no member can be called at {}", printable(text)))
        .with_detail("Give the host that the other members reach, and a port from 1 to 65535."))
}

/// Makes the plan, checks all that can be checked before the removal, and saves it.
async fn prepare(
    settings: &Settings,
    roster: &Roster,
    operand: &str,
    wanted_urls: Option<&[String]>,
) -> Result<Plan, Hold> {
    require_quorum(roster)?;
    let plan = choose(settings, roster, operand, wanted_urls).await?;
    if let Some(old) = plan.old_id().and_then(|id| roster.member(id)) {
        check_addition(roster, old, &plan)?;
        check_removal(settings, roster, old).await?;
        if roster.is_only_contact(MemberId(old.id)) {
            let name = printable(&plan.name);
            return Err(Hold::Wait(format!("only {name} answers here: add a member that stays to --endpoints")));
        }
    }
    if let Err(error) = plan.save(roster.cluster_id) {
        let arguments = shell::command_line(&[&plan.name, &format!("--peer-urls={}", plan.peer_urls.join(","))]);
        eprintln!(
            "Warning: cannot save the plan ({error}). After an interruption, run `member add {0} --learner`, unless it \
             is listed, and `member replace {0}`",
            printable(&arguments)
        );
    }
    Ok(plan)
}

/// Continues an earlier replacement, or begins one.
async fn choose(
    settings: &Settings,
    roster: &Roster,
    operand: &str,
    wanted_urls: Option<&[String]>,
) -> Result<Plan, Hold> {
    let earlier = Plan::load(roster.cluster_id, operand, &roster.members);
    let is_wanted = |urls: &[String]| wanted_urls.is_none_or(|wanted| normal_urls(wanted) == normal_urls(urls));
    let is_its_learner = |member: &&Member| {
        let is_planned = earlier.as_ref().is_some_and(|plan| plan.is_met_by(member));
        member.is_learner
            && member.name.is_empty()
            && (is_planned || (wanted_urls.is_some() && is_wanted(&member.peer_urls)))
    };
    let Some(member) = names::find(&roster.members, operand)?.or(roster.members.iter().find(is_its_learner)) else {
        let plan = earlier.ok_or_else(|| unknown(roster, operand))?;
        return Ok(Plan { peer_urls: wanted_urls.map_or(plan.peer_urls, <[String]>::to_vec), ..plan });
    };
    let name =
        [&*member.name, earlier.as_ref().map_or("", |plan| &plan.name)].into_iter().find(|name| !name.is_empty());
    let begun = Plan {
        name: name.unwrap_or(operand).to_owned(),
        old_id: Some(member.id),
        peer_urls: wanted_urls.unwrap_or(&member.peer_urls).to_vec(),
        began: SystemTime::now(),
    };
    // The new member has neither the old id nor other URLs than the wanted ones, so such a command is no repetition.
    if names::is_id_of(operand, member) {
        return Ok(begun);
    }
    let id = MemberId(member.id);
    let name = roster.name(id);
    let by_id = format!("to replace it all the same, give its id: `member replace {id}`");
    let is_running = roster.is_running(id);
    if !is_wanted(&member.peer_urls) {
        let is_same_place = begun.peer_urls.iter().any(|url| names::leads_to(url, &member.peer_urls));
        let reason = format!("{name} is running at this address");
        return if is_same_place && is_running { Err(refusal(reason, by_id)) } else { Ok(begun) };
    }
    let is_corrupt = roster.is_corrupt(id);
    match earlier.filter(|plan| plan.is_met_by(member) && plan.is_recent()) {
        Some(plan) if member.is_learner => Ok(plan),
        Some(plan) if is_running && !is_corrupt => {
            eprintln!("{name} is the new member already; {by_id}");
            Ok(plan)
        }
        Some(_) => Err(refusal(format!("{name} is new, and may only be restarting"), by_id)),
        None if member.is_learner && (is_running || member.name.is_empty()) => Ok(Plan { old_id: None, ..begun }),
        None if is_corrupt => Ok(begun),
        None if roster.seen(id).is_some() => Err(refusal(format!("{name} is running"), by_id)),
        None => match require_down(settings, roster, member).await {
            Ok(()) => Ok(begun),
            Err(reason) => Err(Hold::Wait(format!("{reason}; {by_id}"))),
        },
    }
}

/// Requires that a member that does not answer here shows no other sign of life. If the voters do not tell their
/// connections, an open peer port is such a sign.
async fn require_down(settings: &Settings, roster: &Roster, member: &Member) -> Result<(), String> {
    let id = MemberId(member.id);
    let unknown = match require_disconnected(settings, roster, id).await {
        Err(unknown @ MayRun::Unknown { .. }) => unknown,
        known => return known.map_err(|connected| connected.to_string()),
    };

    let time_max = settings.dial_timeout.min(settings.command_timeout);
    let attempts = join_all(member.peer_urls.iter().map(|url| timeout(time_max, open_socket(url, false)))).await;
    if attempts.iter().flatten().any(Result::is_ok) {
        return Err(format!("{} does not answer here, but its peer port is open", roster.name(id)));
    }
    warn_once(format!("{unknown}. Its peer port does not answer, so it counts as down"));
    Ok(())
}

fn unknown(roster: &Roster, operand: &str) -> Failure {
    let failure = names::unknown(&roster.members, operand);
    let hint = "to continue what another machine began, give --peer-urls; if no learner is listed, `member add \
        --learner` first";
    let detail = format!("{}\n{hint}", failure.detail);
    failure.with_detail(detail)
}

fn check_addition(roster: &Roster, old: &Member, plan: &Plan) -> Result<(), Hold> {
    let urls = normal_urls(&plan.peer_urls);
    // Only new URLs are resolved: the name of a member that is gone may still lead to an address that was reused.
    let is_moved = urls != normal_urls(&old.peer_urls);
    let is_taken = |taken: &[String]| is_moved && urls.iter().any(|url| names::leads_to(url, taken));
    for other in roster.members.iter().filter(|member| member.id != old.id) {
        let name = roster.name(MemberId(other.id));
        if normal_urls(&other.peer_urls).iter().any(|url| urls.contains(url)) || is_taken(&other.peer_urls) {
            return Err(refusal(format!("{name} has this peer URL"), "give other --peer-urls"));
        }
        if is_taken(&other.client_urls) {
            return Err(refusal(format!("{name} serves clients at this address"), "give other --peer-urls"));
        }
        // No call tells --max-learners. It is worth a try only if the removal costs nothing.
        if other.is_learner && !old.is_learner && roster.trouble(old).is_none() {
            let reason = format!("{name} is a learner, and by default a cluster takes only one");
            return Err(refusal(reason, "promote or remove it first"));
        }
    }
    Ok(())
}

async fn add(roster: &Roster, plan: &Plan) -> Result<MemberId, Hold> {
    require_quorum(roster)?;
    match roster.members.iter().find(|member| plan.is_met_by(member)) {
        Some(member) => Ok(MemberId(member.id)),
        None => add_learner(roster, &plan.peer_urls).await,
    }
}

fn print_start(roster: &Roster, plan: &Plan, id: MemberId) -> Result<(), Hold> {
    let member = new_member(roster, id)?;
    if member.name.is_empty() {
        eprintln!(
            "Start it on an empty data directory with these settings. Either export them, and leave out the flags \
             --name, --initial-cluster, --initial-advertise-peer-urls and --initial-cluster-state; or give the values \
             to those flags:"
        );
        let settings = start_settings(&plan.name, &member.peer_urls.join(","), id, &roster.members);
        print_bytes(assignments(&settings, shell::variable_value).as_bytes())?;
    }
    Ok(())
}
