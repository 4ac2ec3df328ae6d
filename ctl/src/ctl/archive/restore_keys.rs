//! `archive restore-keys`: shows a plan, asks, and writes keys of an archive's point into the running cluster. It
//! deletes nothing, and can be run again at any time.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kvorum_archive::{Beginning, Point, Timeline};
use kvorum_base::{golang, ids, units};
use kvorum_client::Header as _;
use serde_json::{Value, json};

use super::keys::{EXACT, Keys, Selection};
use super::plan::{Options, Plan, Planned, Step};
use super::write::{Obstacle, Writer};
use crate::archive::{AT, Source, TIMELINE, Wanted, point_json};
use crate::command::{Action, Command, EXIT_ERROR, EXIT_INTERRUPTED, Failure, Flag, Parsed};
use crate::ctl::output::{Answer, Style, Text};
use crate::ctl::session::{self, Session};
use crate::progress::Progress;

const YES: Flag = Flag::switch("yes", "do not ask").short('y');
const DRY_RUN: Flag = Flag::switch("dry-run", "show the plan, and write nothing");
const OVERWRITE: Flag = Flag::switch("overwrite", "also replace keys that exist with another value or lease");
const WITHOUT_LEASE: Flag =
    Flag::switch("without-lease", "also restore keys whose lease has ended; they then never expire");
const OTHER_CLUSTER: Flag = Flag::switch("other-cluster", "accept the archive of another cluster");

pub const COMMAND: Command = Command {
    name: "restore-keys",
    operands: "<prefix>",
    about: "Bring keys back into the running cluster, as they were at a point",
    long: "Bring keys back into the running cluster, as they were at a point. Shows its plan and asks first. Without\n\
        --overwrite it only creates keys that are absent. It deletes nothing, and leaves a key alone that changes \
        after the\nplan was made; the exit code is then 1. Many keys take several transactions. After an interruption, \
        run it again.",
    examples: &[
        ("Undo a delete", "kvorumctl archive restore-keys --archive /mnt/archive --at -10m /app/"),
        (
            "Undo a change of one key",
            "kvorumctl archive restore-keys --archive /mnt/archive --at 14:05 --overwrite --exact /app/color",
        ),
    ],
    flags: &[AT, EXACT, YES, DRY_RUN, OVERWRITE, WITHOUT_LEASE, OTHER_CLUSTER],
    action: Action::Perform(run),
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    if parsed.operands.is_empty() {
        return Err(Failure::usage("archive restore-keys needs a prefix; '' stands for all keys"));
    }
    let selection = Selection::read(parsed)?;
    let source = Source::open(parsed)?;
    let wanted = Wanted::read(parsed, &AT, &TIMELINE)?;
    let options = Options { overwrites: parsed.is_set(&OVERWRITE), drops_leases: parsed.is_set(&WITHOUT_LEASE) };
    session::run(parsed, async |session| {
        let cluster_id = selection.get(&session.client).limit(1).keys_only().await?.header().cluster_id;
        let point = source.choose_for(&wanted, Some(cluster_id)).await?;
        if !parsed.is_set(&OTHER_CLUSTER) {
            check_cluster(&source.timelines().await?, point.timeline, cluster_id)?;
        }
        let archived = Keys::at(&source, &point, |key| selection.contains(key)).await;
        let archived = archived.map_err(|error| source.failure_at(&error, &wanted))?;
        if archived.by_name.is_empty() {
            let text = format!("the archive has no key {} at this point", selection.text());
            let detail = "Check the prefix, or choose an earlier point: `archive diff` shows when keys were deleted.";
            return Err(Failure::new(EXIT_ERROR, text).with_detail(detail));
        }
        let plan = Plan::make(&session.client, &selection, archived, options).await?;
        session.printer.print(&ShownPlan { plan: &plan, point })?;
        let count = plan.count(Step::Create) + plan.count(Step::Overwrite);
        if parsed.is_set(&DRY_RUN) {
            return Ok(());
        }
        if count > 0 && !parsed.is_set(&YES) {
            ask(cluster_id).await?;
        }
        // An age such as -10m is another point each time.
        let again = format!("To continue, run the command again with\n  {}", wanted.arguments(&point));
        carry_out(&session, plan, options, &again).await
    })
}

/// The cluster must have written the timeline, or have been restored from it.
fn check_cluster(timelines: &[Timeline], number: u32, cluster_id: u64) -> Result<(), Failure> {
    let mut family: Vec<&Timeline> = Vec::new();
    for timeline in timelines {
        let is_child = |parent: &&Timeline| match timeline.beginning {
            Beginning::Restored { timeline: Some(from), .. } => from == parent.number,
            _ => timeline.cluster_id == parent.cluster_id,
        };
        if timeline.number == number || family.iter().any(is_child) {
            family.push(timeline);
        }
    }
    if family.iter().any(|timeline| timeline.cluster_id == cluster_id) {
        return Ok(());
    }
    let theirs = ids::to_hex(family.first().map_or(0, |timeline| timeline.cluster_id));
    let ours = ids::to_hex(cluster_id);
    let text =
        format!("timeline {number} of the archive is of cluster {theirs}, but --endpoints are of cluster {ours}");
    Err(Failure::new(EXIT_ERROR, text).with_detail("If that is what you want, add --other-cluster."))
}

async fn ask(cluster_id: u64) -> Result<(), Failure> {
    let question = format!("Write these keys to cluster {}?", ids::to_hex(cluster_id));
    if tokio::task::spawn_blocking(move || crate::print::is_confirmed(&question)).await.unwrap_or(false) {
        return Ok(());
    }
    Err(Failure::new(EXIT_ERROR, "nothing was written: answer y, or add --yes"))
}

async fn carry_out(session: &Session, plan: Plan, options: Options, again: &str) -> Result<(), Failure> {
    let mut writer = Writer::new(&session.client, plan.keys, options);
    let total = writer.waiting.len() as u64;
    let interrupted = session::interrupted()?;
    let write = async {
        let mut progress = Progress::new(units::count).with_lines();
        while !writer.waiting.is_empty() {
            writer.write_next().await?;
            progress.set(total - writer.waiting.len() as u64, total);
        }
        Ok(())
    };
    let outcome: Result<(), Failure> = tokio::select! {
        outcome = write => outcome,
        () = interrupted => Err(Failure::new(EXIT_INTERRUPTED, "interrupted")),
    };
    writer.left_out.sort_by(|one, other| one.0.cmp(&other.0));
    session.printer.print(&writer)?;
    match outcome {
        Err(failure) => {
            let detail = session::explanations([&failure.detail, "A few more keys may have been written.", again]);
            Err(failure.with_detail(detail))
        }
        Ok(()) if writer.left_out.is_empty() => Ok(()),
        Ok(()) => Err(Failure::new(EXIT_ERROR, "not all keys of the plan were written")),
    }
}

struct ShownPlan<'a> {
    plan: &'a Plan,
    point: Point,
}

/// The action, and why it is no write.
fn step_text(step: Step) -> (&'static str, &'static str) {
    match step {
        Step::Create => ("create", ""),
        Step::Overwrite => ("overwrite", ""),
        Step::KeepChanged => ("keep", ": changed since; --overwrite replaces it"),
        Step::SkipEndedLease => ("skip", ": its lease has ended; --without-lease restores it"),
    }
}

impl Answer for ShownPlan<'_> {
    fn simple(&self, _: Style, text: &mut Text) {
        let plan = self.plan;
        for planned in &plan.keys {
            let (action, reason) = step_text(planned.step);
            let note = if planned.writes() && planned.has_lost_lease { " without its lease" } else { reason };
            text.line(format!("{action:9} {}{note}", golang::quote(&planned.key)));
        }
        let steps = [Step::Create, Step::Overwrite, Step::KeepChanged, Step::SkipEndedLease];
        let counts = steps.map(|step| format!("{} {}", step_text(step).0, plan.count(step))).join(", ");
        let unchanged = plan.unchanged_count;
        let newer = plan.newer_count;
        text.line(format!("Plan: {counts}. Left alone: {unchanged} unchanged, {newer} added since."));
    }

    fn json(&self, _: Style) -> Option<String> {
        let key = |planned: &Planned| {
            let key = BASE64_STANDARD.encode(&planned.key);
            let action = step_text(planned.step).0;
            json!({ "key": key, "action": action, "leaseEnded": planned.has_lost_lease })
        };
        let plan = json!({
            "point": point_json(&self.point),
            "plan": self.plan.keys.iter().map(key).collect::<Value>(),
            "unchanged": self.plan.unchanged_count,
            "addedSince": self.plan.newer_count,
        });
        Some(plan.to_string())
    }
}

fn obstacle_text(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::Changed => "changed after the plan was made",
        Obstacle::LeaseEnded => "its lease ended after the plan was made",
        Obstacle::TooLarge => "too large for --max-request-bytes of the member or of this command",
    }
}

impl Answer for Writer<'_> {
    fn simple(&self, _: Style, text: &mut Text) {
        for (key, obstacle) in &self.left_out {
            text.line(format!("left out  {}: {}", golang::quote(key), obstacle_text(*obstacle)));
        }
        text.line(format!("Keys restored: {}", self.restored_count));
    }

    fn json(&self, _: Style) -> Option<String> {
        let left_out = self
            .left_out
            .iter()
            .map(|(key, obstacle)| json!({ "key": BASE64_STANDARD.encode(key), "reason": obstacle_text(*obstacle) }));
        let left_out: Value = left_out.collect();
        Some(
            json!({ "restored": self.restored_count, "leftOut": left_out, "remaining": self.waiting.len() })
                .to_string(),
        )
    }
}
