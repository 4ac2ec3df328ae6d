//! `member wait-safe-to-stop` and `member wait-ready`: the two waits of a rolling restart. They change nothing in the
//! cluster.

use kvorum_client::MemberId;
use kvorum_client::response::Member;
use kvorum_cluster::reconfiguration::majority;

use super::waiting::{
    EXIT_REFUSED, Hold, TIMEOUT, Waiting, require_disconnected, require_others, require_quorum, time_limit,
};
use super::{names, operand};
use crate::command::{Action, Command, Failure, Flag, Parsed};
use crate::ctl::global::Settings;
use crate::ctl::output::print_bytes;
use crate::ctl::probe::{Roster, Seen};
use crate::ctl::{page, session};

const LIMIT: Flag = TIMEOUT.or("5m");
const ALLOW_DOWNTIME: Flag =
    Flag::switch("allow-downtime", "accept that a cluster of one or two voters has no quorum while one is stopped");
const STARTED_AFTER: Flag =
    Flag::text("started-after", "wait for a process that began after this Unix time, which wait-safe-to-stop prints");

/// What `wait-safe-to-stop` prints if it cannot read the start time of a member that may be running.
const UNKNOWN: &str = "unknown";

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
    let operand = operand(parsed)?;
    let limit = time_limit(parsed, &LIMIT);
    let settings = Settings::read(parsed)?;
    let step = async |roster: &Roster| {
        let member = find(roster, operand)?;
        let id = MemberId(member.id);
        let voters = roster.voters().count();
        if member.is_learner {
            require_quorum(roster)?;
        } else if majority(voters) < voters {
            require_others(&settings, roster, id, majority(voters)).await?;
        } else {
            accept_downtime(roster, id, parsed.is_set(&ALLOW_DOWNTIME))?;
        }
        let started = match roster.seen(id) {
            Some(seen) => start_time(&settings, seen).await,
            None => require_disconnected(&settings, roster, id).await.map(|()| 0.0).map_err(|why| why.to_string()),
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
    if is_healthy || roster.seen(id).is_none() { Ok(()) } else { Err(Hold::Wait(roster.troubles())) }
}

fn wait_ready(parsed: &Parsed) -> Result<(), Failure> {
    let operand = operand(parsed)?;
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
        let member = find(roster, operand)?;
        let id = MemberId(member.id);
        let name = roster.name(id);
        if let Some(trouble) = roster.trouble(member) {
            return Err(Hold::Wait(trouble));
        }
        require_quorum(roster)?;
        if !is_restarted {
            let seen = roster.seen(id).expect("a healthy member has answered");
            is_restarted = start_time(&settings, seen).await.map_err(Hold::Wait)? > after;
            let state = if is_restarted { "has restarted, and is asked once more" } else { "has not restarted yet" };
            return Err(Hold::Wait(format!("{name} {state}")));
        }
        eprintln!("{name} is ready");
        Ok(())
    };
    session::block_on(async { Waiting::begin(&settings, limit)?.until(step).await })
}

fn find<'a>(roster: &'a Roster, operand: &str) -> Result<&'a Member, Hold> {
    if let Some(member) = names::find(&roster.members, operand)? {
        return Ok(member);
    }
    require_quorum(roster)?;
    let unknown = names::unknown(&roster.members, operand);
    // A new member gets its name when it starts.
    let may_appear = roster.members.iter().any(|member| member.name.is_empty());
    Err(if may_appear { Hold::Wait(format!("{}; {}", unknown.message, unknown.detail)) } else { unknown.into() })
}

/// In Unix seconds on the member's own clock, so that the clock of this machine does not matter.
async fn start_time(settings: &Settings, seen: &Seen) -> Result<f64, String> {
    const METRIC: &str = "process_start_time_seconds";
    let metrics = seen.metrics(settings).await?;
    let sample = page::samples(&metrics, METRIC).next();
    sample.map(|(_, seconds)| seconds).ok_or_else(|| format!("{} lacks the metric {METRIC}", seen.shown_endpoint()))
}
