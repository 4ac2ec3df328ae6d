//! `member wait-safe-to-stop` and `member wait-ready`: the two waits of a rolling restart. They change nothing in the
//! cluster.

use std::ops::Range;
use std::time::{Duration, Instant};

use kvorum_client::MemberId;
use kvorum_client::response::Member;
use kvorum_cluster::reconfiguration::majority;
use kvorum_cluster::successor;

use super::changes::at_urls;
use super::waiting::{
    EXIT_REFUSED, Hold, TIMEOUT, Waiting, require_disconnected, require_others, require_quorum, time_limit,
};
use super::{names, operand};
use crate::command::{Action, Command, Failure, Flag, Parsed};
use crate::ctl::global::Settings;
use crate::ctl::output::print_bytes;
use crate::ctl::probe::Roster;
use crate::ctl::{page, session};

const LIMIT: Flag = TIMEOUT.or("5m");
const ALLOW_DOWNTIME: Flag =
    Flag::switch("allow-downtime", "accept that a cluster of one or two voters has no quorum while one is stopped");
const STARTED_AFTER: Flag =
    Flag::text("started-after", "wait for a process that began after this Unix time, which wait-safe-to-stop prints");

/// What `wait-safe-to-stop` prints if it cannot read the start time of a member that may be running.
const UNKNOWN: &str = "unknown";

/// How long a name that nothing else explains may be missing from the member list, before it counts as mistyped.
const UNLISTED_TIME_MAX: Duration = Duration::from_secs(3);

pub const WAIT_SAFE_TO_STOP: Command = Command {
    name: "wait-safe-to-stop",
    operands: "<name or ID>",
    about: "Wait until the cluster keeps its quorum without a member",
    long: "Wait until the cluster keeps its quorum without a member: enough other voters have caught up and are \
        connected.\nThen print when the member's process began, for `member wait-ready --started-after`; 0 if it is \
        down, and\n`unknown` if that cannot be found out. It reserves nothing, so stop one member at a time.\n\n\
        The exit code is 10 after --timeout, and 11 if there are only one or two voters.",
    examples: &[("Before m1 is stopped", "kvorumctl member wait-safe-to-stop m1")],
    flags: &[LIMIT, ALLOW_DOWNTIME],
    action: Action::Perform(wait_safe_to_stop),
};

pub const WAIT_READY: Command = Command {
    name: "wait-ready",
    operands: "<name or ID>",
    about: "Wait until a member is back and has caught up",
    long: "Wait until a member is back and has caught up. If the command that restarts it may return before the old \
        process\nhas ended, give --started-after.\n\nThe exit code is 10 after --timeout.",
    examples: &[("After m1 was started again", "kvorumctl member wait-ready m1")],
    flags: &[LIMIT, STARTED_AFTER],
    action: Action::Perform(wait_ready),
};

fn wait_safe_to_stop(parsed: &Parsed) -> Result<(), Failure> {
    let mut awaited = Awaited::new(operand(parsed)?);
    let limit = time_limit(parsed, &LIMIT);
    let settings = Settings::read(parsed)?;
    let step = async |roster: &Roster| {
        let member = awaited.find(roster)?;
        let id = MemberId(member.id);
        let voters = roster.voters().count();
        if member.is_learner {
            require_quorum(roster)?;
        } else if majority(voters) < voters {
            require_others(&settings, roster, id, majority(voters)).await?;
        } else {
            accept_downtime(roster, id, parsed.is_set(&ALLOW_DOWNTIME))?;
        }
        let started = match roster.is_running(id) {
            true => start_seconds(&settings, roster, id).await.map(|between| between.end),
            false => require_disconnected(&settings, roster, id).await.map(|()| 0.0).map_err(|why| why.to_string()),
        };
        let started = started.map(|seconds| seconds.to_string()).unwrap_or_else(|reason| {
            eprintln!("Warning: {reason}, so `member wait-ready` cannot tell an old process from a new one");
            UNKNOWN.to_owned()
        });
        eprintln!("{} may be stopped", roster.name(id));
        Ok(started)
    };
    let started = session::block_on(async { Waiting::begin(&settings, limit)?.until(step).await })?;
    print_bytes(format!("{started}\n").as_bytes())
}

/// For a cluster that needs all its voters.
fn accept_downtime(roster: &Roster, id: MemberId, is_allowed: bool) -> Result<(), Hold> {
    if !is_allowed {
        let text = format!("without {}, there is no quorum: it takes three voters to spare one", roster.name(id));
        return Err(Failure::new(EXIT_REFUSED, text).with_detail("add members, or give --allow-downtime").into());
    }
    // If it is down already, no other one can be healthy.
    let is_healthy = roster.voters().all(|member| roster.trouble(member).is_none());
    if is_healthy || !roster.is_running(id) { Ok(()) } else { Err(Hold::Wait(roster.troubles())) }
}

fn wait_ready(parsed: &Parsed) -> Result<(), Failure> {
    let mut awaited = Awaited::new(operand(parsed)?);
    let limit = time_limit(parsed, &LIMIT);
    // An empty value is what a script has after a failure.
    let mut after = if parsed.is_given(&STARTED_AFTER) { parsed.value(&STARTED_AFTER).trim() } else { "0" };
    if after == UNKNOWN {
        eprintln!("Warning: the start time of the old process is unknown, so that process may count as the new one");
        after = "0";
    }
    let after = after.parse::<f64>().ok().filter(|seconds| seconds.is_finite());
    let after =
        after.ok_or_else(|| Failure::usage("--started-after takes the number that wait-safe-to-stop printed"))?;
    let settings = Settings::read(parsed)?;
    // Health counts only in a round that began after the new process was seen.
    let mut is_restarted = after <= 0.0;
    let step = async |roster: &Roster| {
        let member = awaited.find(roster)?;
        let id = MemberId(member.id);
        let name = roster.name(id);
        if let Some(trouble) = roster.trouble(member) {
            return Err(Hold::Wait(trouble));
        }
        require_quorum(roster)?;
        if member.is_learner && successor::promotes_itself(kvorum_api::MemberId(member.id)) {
            return Err(Hold::Wait(format!("{name} repairs itself, and does not vote yet")));
        }
        if !is_restarted {
            is_restarted = start_seconds(&settings, roster, id).await.map_err(Hold::Wait)?.start > after;
            let state = if is_restarted { "has restarted, and is asked once more" } else { "has not restarted yet" };
            return Err(Hold::Wait(format!("{name} {state}")));
        }
        eprintln!("{name} is ready");
        Ok(())
    };
    session::block_on(async { Waiting::begin(&settings, limit)?.until(step).await })
}

/// The member that a command waits for. While it repairs itself, it leaves the member list, and returns under a new id.
struct Awaited<'a> {
    operand: &'a str,
    /// The peer URLs at which it was last listed.
    peer_urls: Option<Vec<String>>,
    missed_since: Option<Instant>,
}

impl<'a> Awaited<'a> {
    fn new(operand: &'a str) -> Self {
        Self { operand, peer_urls: None, missed_since: None }
    }

    fn find<'r>(&mut self, roster: &'r Roster) -> Result<&'r Member, Hold> {
        let successor = || at_urls(&roster.members, self.peer_urls.as_ref()?).filter(|member| !member.name.is_empty());
        if let Some(member) = names::find(&roster.members, self.operand)?.or_else(successor) {
            self.peer_urls = Some(member.peer_urls.clone());
            return Ok(member);
        }

        require_quorum(roster)?;
        let unknown = names::unknown(&roster.members, self.operand);
        // A new member gets its name when it starts.
        let may_appear = self.peer_urls.is_some()
            || roster.members.iter().any(|member| member.name.is_empty())
            || roster.has_unlisted_endpoint()
            || self.missed_since.get_or_insert_with(Instant::now).elapsed() < UNLISTED_TIME_MAX;
        Err(if may_appear { Hold::Wait(format!("{}; {}", unknown.message, unknown.detail)) } else { unknown.into() })
    }
}

/// The Unix times between which a running member began. A member that answers here tells the exact time on its own
/// clock, so that the clock of this machine does not matter.
async fn start_seconds(settings: &Settings, roster: &Roster, id: MemberId) -> Result<Range<f64>, String> {
    const METRIC: &str = "process_start_time_seconds";
    let Some(seen) = roster.seen(id) else {
        return Ok(roster.relayed(id).expect("a running member has answered").start_seconds.clone());
    };

    let metrics = seen.metrics(settings).await?;
    let sample = page::samples(&metrics, METRIC).next().map(|(_, seconds)| seconds..seconds);
    sample.ok_or_else(|| format!("{} lacks the metric {METRIC}", seen.shown_endpoint()))
}
