//! `archive list`, `verify` and `prune`: what an archive holds, whether it can be restored, and removing its old part.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kvorum_archive::{Error, Fault, ObjectError, Point, Pruned, SILENCE_MAX, Timeline, Verified};
use kvorum_base::{golang, ids, units};
use kvorum_disk::{LmdbBackend, LmdbOptions};
use kvorum_store::Backend;
use serde_json::{Value, json};

use super::unfinished::Unfinished;
use super::{OutputFormat, is_json, output_format, to_failure};
use crate::archive::when::{self, When};
use crate::archive::{
    self, ARCHIVE, IDENTITY, INSTANCE_CREDENTIALS, Source, TIMELINE, point_json, point_text, time_text,
};
use crate::command::{Action, Command, EXIT_ERROR, EXIT_INVALID_INPUT, Failure, Flag, Parsed};
use crate::print::{self, print_bytes};
use crate::progress::Progress;
use crate::runtime::block_on;

const BEFORE: Flag = Flag::text("before", "remove what only points before this need: an age such as -7d, or a time");
const WHOLE_TIMELINE: Flag = Flag::switch("whole-timeline", "remove all of --timeline, to which no cluster may write");
const DRY_RUN: Flag = Flag::switch("dry-run", "show what would be removed, and remove nothing");

pub(super) const COMMAND: Command = Command {
    name: "archive",
    operands: "<subcommand>",
    about: "List, verify or prune a continuous backup",
    long: "List, verify or prune the archive that members with --archive write. To restore from it, use\n\
           `kvorumutl snapshot restore --archive` or `kvorumctl archive restore-keys`.\n\n\
           Exit codes: 0 done; 3 an object is damaged, missing or foreign; 128 wrong arguments; 1 any other error.",
    flags: &[ARCHIVE, TIMELINE, IDENTITY, INSTANCE_CREDENTIALS],
    action: Action::Group(&[
        Command {
            name: "list",
            about: "Show the timelines, and from when to when each can be restored",
            examples: &[("Show them", "kvorumutl archive list --archive /mnt/archive")],
            action: Action::Perform(list),
            ..Command::EMPTY
        },
        Command {
            name: "verify",
            about: "Read every object, restore to a temporary folder, and compare with the cluster's hashes",
            long: "Read every object of each timeline, restore it to a folder in $TMPDIR, and compare keys, leases and \
                users with\nthe hashes that the cluster recorded. It needs the disk space and memory of a member.\n\n\
                Exit codes: 0 sound; 3 an object is damaged, missing or foreign; 1 the archive could not be checked.",
            examples: &[("For a script", "kvorumutl archive verify --archive /mnt/archive -w json")],
            action: Action::Perform(verify),
            ..Command::EMPTY
        },
        Command {
            name: "prune",
            about: "Remove what is only needed to restore old points",
            long: "Remove what is only needed to restore points before a time. The newest full copy of each timeline \
                stays, and\nall after it. Members prune their own timeline: see their --archive-retention.",
            examples: &[
                ("Show the plan", "kvorumutl archive prune --archive /mnt/archive --before -7d --dry-run"),
                ("Remove a timeline", "kvorumutl archive prune --archive /mnt/archive --timeline 2 --whole-timeline"),
            ],
            flags: &[BEFORE, WHOLE_TIMELINE, DRY_RUN],
            action: Action::Perform(prune),
            ..Command::EMPTY
        },
    ]),
    ..Command::EMPTY
};

/// Runs a command on the timeline that the flags name, or on all.
fn run(parsed: &Parsed, work: impl AsyncFnOnce(&Source, &[Timeline]) -> Result<(), Failure>) -> Result<(), Failure> {
    let source = Source::open(parsed)?;
    let only = archive::read_timeline(parsed, &TIMELINE)?;
    block_on(async {
        let mut timelines = source.timelines().await?;
        timelines.retain(|timeline| only.is_none_or(|number| number == timeline.number));
        match only {
            Some(number) if timelines.is_empty() => Err(source.failure(&Error::NoSuchTimeline(number))),
            _ => work(&source, &timelines).await,
        }
    })
}

fn list(parsed: &Parsed) -> Result<(), Failure> {
    let is_json = is_json(parsed)?;
    let format = output_format(parsed)?;
    run(parsed, async |_, timelines| {
        let text = match format {
            _ if is_json => {
                format!("{}\n", json!({ "timelines": timelines.iter().map(timeline_json).collect::<Value>() }))
            }
            OutputFormat::Table => {
                let headers = ["timeline", "cluster", "from", "to", "size"];
                print::table(&headers, &timelines.iter().map(timeline_row).collect::<Vec<_>>())
            }
            _ => timelines.iter().map(timeline_lines).collect(),
        };
        print_bytes(text.as_bytes())?;
        // Objects are missing while the first full copy is being written.
        let is_begun = |it: &&Timeline| it.first.is_some() || it.problems.iter().any(|it| it.fault != Fault::Missing);
        judge(timelines.iter().filter(is_begun).flat_map(|timeline| &timeline.problems))
    })
}

fn timeline_row(timeline: &Timeline) -> Vec<String> {
    let end = |point: Option<Point>| match point.filter(|_| timeline.first.is_some()) {
        Some(point) => format!("{}, revision {}", time_text(point.time), point.revision),
        None => "-".to_owned(),
    };
    let number = timeline.number.to_string();
    let cluster = ids::to_hex(timeline.cluster_id);
    vec![number, cluster, end(timeline.first), end(timeline.last), units::size(timeline.bytes)]
}

fn timeline_lines(timeline: &Timeline) -> String {
    let [number, cluster, from, to, size] = &timeline_row(timeline)[..] else { unreachable!("a row has five cells") };
    let mut text = format!("Timeline {number} of cluster {cluster}: {}\n", timeline.beginning);
    if let Some(gap) = &timeline.gap {
        text += &format!("  gap      {gap}\n");
    }
    text += &match timeline.first {
        Some(_) => format!("  from     {from}\n  to       {to}\n"),
        None => "  cannot be restored: it has no full copy\n".to_owned(),
    };
    let encrypted = if timeline.is_encrypted { ", encrypted" } else { "" };
    text += &format!(
        "  size     {size}; objects: {}, full copies: {}{encrypted}\n",
        timeline.objects,
        timeline.copies.len()
    );
    text + &problem_lines(&timeline.problems)
}

fn timeline_json(timeline: &Timeline) -> Value {
    json!({
        "timeline": timeline.number,
        "clusterId": ids::to_hex(timeline.cluster_id),
        "beginning": timeline.beginning.to_string(),
        "gap": timeline.gap.as_ref().map(|gap| json!({
            "after": point_json(&gap.after),
            "before": point_json(&gap.before),
        })),
        "first": timeline.first.as_ref().map(point_json),
        "last": timeline.last.as_ref().map(point_json),
        "copies": timeline.copies.iter().map(point_json).collect::<Value>(),
        "encrypted": timeline.is_encrypted,
        "objects": timeline.objects,
        "bytes": timeline.bytes,
        "problems": problems_json(&timeline.problems),
    })
}

fn problem_lines(problems: &[ObjectError]) -> String {
    problems.iter().map(|problem| format!("  problem  {}\n", golang::printable(&problem.to_string()))).collect()
}

fn problems_json(problems: &[ObjectError]) -> Value {
    problems.iter().map(|problem| json!({ "object": problem.name, "message": problem.to_string() })).collect()
}

/// The exit code for problems that were printed.
fn judge<'a>(mut problems: impl Iterator<Item = &'a ObjectError> + Clone) -> Result<(), Failure> {
    let remedy = problems.clone().find_map(|problem| archive::remedy(&problem.fault));
    if problems.any(archive::is_damage) {
        return Err(Failure::new(EXIT_INVALID_INPUT, "the archive is damaged").with_detail(remedy.unwrap_or_default()));
    }
    remedy.map_or(Ok(()), |remedy| Err(Failure::new(EXIT_ERROR, "not all objects can be read").with_detail(remedy)))
}

fn verify(parsed: &Parsed) -> Result<(), Failure> {
    let is_json = is_json(parsed)?;
    run(parsed, async |source, timelines| {
        let mut results = Vec::new();
        for timeline in timelines {
            let verified = verify_timeline(source, timeline.number).await?;
            if !is_json {
                print_bytes(verified_lines(timeline.number, &verified).as_bytes())?;
            }
            results.push(verified);
        }
        if is_json {
            let each =
                timelines.iter().zip(&results).map(|(timeline, verified)| verified_json(timeline.number, verified));
            print_bytes(format!("{}\n", json!({ "timelines": each.collect::<Value>() })).as_bytes())?;
        }
        judge(results.iter().flat_map(|verified| &verified.problems))?;
        match results.iter().all(|verified| verified.last.is_some()) {
            true => Ok(()),
            false => Err(to_failure("a timeline cannot be restored yet")),
        }
    })
}

async fn verify_timeline(source: &Source, number: u32) -> Result<Verified, Failure> {
    let folder = tempfile::Builder::new().prefix("kvorum-verify-").tempdir();
    let folder = folder.map_err(|error| to_failure(&format!("{error}: name a temporary folder in TMPDIR")))?;
    let path = folder.path().to_owned();
    let mut count = 0;
    let _folder = Unfinished::new(folder)?;
    let mut scratch = || {
        // The last attempt is no longer needed. What this cannot remove goes with the folder.
        drop(std::fs::remove_dir_all(path.join(count.to_string())));
        count += 1;
        let folder = path.join(count.to_string()).join("backend");
        let backend = LmdbBackend::open(&folder, LmdbOptions { unsafe_no_fsync: true });
        backend.map(|backend| Arc::new(backend) as Arc<dyn Backend>).map_err(|error| error.to_string())
    };
    let mut progress = Progress::new(units::size).with_lines();
    let mut show = |done: kvorum_archive::Progress| progress.set(done.done_bytes, done.total_bytes);
    source.archive.verify(number, &mut scratch, &mut show).await.map_err(|error| source.failure(&error))
}

fn verified_lines(number: u32, verified: &Verified) -> String {
    let Verified { objects, bytes, last, compared, problems } = verified;
    let mut text = format!("Timeline {number}: read {}; objects: {objects}\n", units::size(*bytes));
    text += &problem_lines(problems);
    text += &match compared {
        Some(point) => format!("  keys, leases and users equal the cluster's at revision {}\n", point.revision),
        None => "  not compared with the cluster's hashes\n".to_owned(),
    };
    text + &match last {
        Some(last) if problems.is_empty() => format!("  can be restored up to {}\n", point_text(last)),
        Some(last) => format!("  can be restored up to {}:\n    {}\n", point_text(last), archive::arguments(last)),
        None => "  cannot be restored\n".to_owned(),
    }
}

fn verified_json(number: u32, verified: &Verified) -> Value {
    json!({
        "timeline": number,
        "objects": verified.objects,
        "bytes": verified.bytes,
        "last": verified.last.as_ref().map(point_json),
        "compared": verified.compared.as_ref().map(point_json),
        "problems": problems_json(&verified.problems),
    })
}

fn prune(parsed: &Parsed) -> Result<(), Failure> {
    let is_json = is_json(parsed)?;
    let is_dry_run = parsed.is_set(&DRY_RUN);
    let before = if parsed.is_set(&WHOLE_TIMELINE) {
        if !parsed.is_given(&TIMELINE) || parsed.is_given(&BEFORE) {
            return Err(Failure::usage("--whole-timeline needs --timeline, and no --before"));
        }
        None
    } else {
        let When::Time { time, .. } = archive::read_when(parsed, &BEFORE)? else {
            return Err(Failure::usage("--before takes an age such as -7d, or a time"));
        };
        Some(when::system_time(&time))
    };
    let age = when::age(parsed.value(&BEFORE).trim()).map(|age| age.unsigned_abs());
    run(parsed, async |source, timelines| {
        let before = match before.zip(age) {
            Some((time, age)) => {
                let end = source.timelines().await?.iter().filter_map(|timeline| Some(timeline.last?.time)).max();
                Some(limit_to_archive(time, age, end))
            }
            None => before,
        };
        let mut results = Vec::new();
        for &Timeline { number, .. } in timelines {
            let pruned = match before {
                Some(time) => source.archive.prune(number, time, is_dry_run).await,
                None => source.archive.remove_timeline(number, is_dry_run).await,
            };
            let Pruned { objects, bytes, first } = pruned.map_err(|error| source.failure(&error))?;
            let first_json = first.as_ref().map(point_json);
            results.push(json!({ "timeline": number, "objects": objects, "bytes": bytes, "first": first_json }));
            if !is_json {
                let verb = if is_dry_run { "would remove" } else { "removed" };
                let size = units::size(bytes);
                let kept = first.map(|first| format!("  the oldest point that stays is {}\n", point_text(&first)));
                let text =
                    format!("Timeline {number}: {verb} {size}; objects: {objects}\n{}", kept.unwrap_or_default());
                print_bytes(text.as_bytes())?;
            }
        }
        let json = json!({ "dryRun": is_dry_run, "timelines": results });
        if is_json { print_bytes(format!("{json}\n").as_bytes()) } else { Ok(()) }
    })
}

/// An age counts from the end of the archive if that is long ago: this machine's clock may be ahead.
fn limit_to_archive(before: SystemTime, age: Duration, end: Option<SystemTime>) -> SystemTime {
    let limit = end.and_then(|end| (end + SILENCE_MAX).checked_sub(age)).filter(|limit| *limit < before);
    let Some((end, limit)) = end.zip(limit) else { return before };
    eprintln!(
        "Warning: the archive ends at {}, so this machine's clock may be ahead. Pruning only before {}; to remove \
         more, give --before a time",
        time_text(end),
        time_text(limit)
    );
    limit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_ahead_does_not_prune_the_last_days() {
        let week = Duration::from_secs(7 * 24 * 3_600);
        let end = SystemTime::UNIX_EPOCH + 100 * week;
        let limited = |now: SystemTime| limit_to_archive(now - week, week, Some(end));
        assert_eq!(limited(end + Duration::from_secs(300)), end + Duration::from_secs(300) - week);
        assert_eq!(limited(end + 52 * week), end + SILENCE_MAX - week);
    }
}
