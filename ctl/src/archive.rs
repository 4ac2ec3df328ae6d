//! What the commands of both tools that read an archive share: flags, the choice of a point, and errors that say which
//! arguments to use instead. The format is in `kvorum-archive`.

mod patient;
pub mod when;

use std::sync::Arc;
use std::time::SystemTime;

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use kvorum_api::LogIndex;
use kvorum_archive::encryption::{self, Identities, Recipients};
use kvorum_archive::location::{Access, Location};
use kvorum_archive::{Archive, At, CLOCK_TOLERANCE, Chosen, Error, Fault, ObjectError, Point, Timeline};
use kvorum_base::{golang, ids, shell};
use serde_json::{Value, json};

use crate::command::{EXIT_ERROR, EXIT_INVALID_INPUT, Failure, Flag, Parsed};
use patient::Patient;
use when::When;

pub const ARCHIVE: Flag = Flag::text("archive", "the folder or URL that the members have in their --archive");
pub const IDENTITY: Flag =
    Flag::list("archive-identity", "files with private keys of an encrypted archive, as age-keygen writes them");
pub const INSTANCE_CREDENTIALS: Flag =
    Flag::switch("archive-instance-credentials", "use the cloud role of this machine, container or pod");
pub const TIMELINE: Flag = Flag::count("timeline", "number of the timeline, from `kvorumutl archive list`");
pub const AT: Flag = Flag::text("at", "the point: a time such as 14:05, an age such as -10m, a revision, or latest");

/// An archive that the flags name.
pub struct Source {
    pub archive: Archive,
    location: Location,
}

/// A point that the command line asks for.
pub struct Wanted {
    at: At,
    timeline: Option<u32>,
    /// Where it was asked for, so that advice names the same flags.
    flags: (&'static Flag, &'static Flag),
}

impl Wanted {
    pub fn read(parsed: &Parsed, at_flag: &'static Flag, timeline_flag: &'static Flag) -> Result<Self, Failure> {
        let at = match read_when(parsed, at_flag)? {
            When::Latest => At::Latest,
            When::Revision(revision) => At::Revision(revision),
            When::Entry(index) => At::Entry(LogIndex(index)),
            When::Time { time, .. } => At::Time(when::system_time(&time)),
        };
        Ok(Self { at, timeline: read_timeline(parsed, timeline_flag)?, flags: (at_flag, timeline_flag) })
    }

    /// The arguments that choose this point, however the archive grows.
    pub fn arguments(&self, point: &Point) -> String {
        arguments_with(point, self.flags)
    }
}

impl Source {
    pub fn open(parsed: &Parsed) -> Result<Self, Failure> {
        let refused = |flag: &Flag, reason: String| Failure::usage(format!("--{}: {reason}", flag.name));
        if parsed.value(&ARCHIVE).is_empty() {
            return Err(Failure::usage(format!("--archive is required: {}", ARCHIVE.about)));
        }
        let location = Location::parse(shell::unquoted(parsed.value(&ARCHIVE)))
            .map_err(|error| refused(&ARCHIVE, error.to_string()))?;
        let access = Access::from_environment(parsed.is_set(&INSTANCE_CREDENTIALS));
        let objects = location.open(&access).map_err(|error| refused(&ARCHIVE, error.to_string()))?;
        let files: Vec<&str> = parsed.items(&IDENTITY).collect();
        let identities = Identities::load(&files).map_err(|error| refused(&IDENTITY, error.0))?;
        let cipher = encryption::cipher(Recipients::default(), identities);
        Ok(Self { archive: Archive::new(Arc::new(Patient::new(objects)), cipher), location })
    }

    /// At least one.
    pub async fn timelines(&self) -> Result<Vec<Timeline>, Failure> {
        let timelines = self.archive.timelines().await.map_err(|error| self.failure(&error))?;
        if timelines.is_empty() { Err(self.failure(&Error::Empty)) } else { Ok(timelines) }
    }

    /// Says on standard error which point it chose.
    pub async fn choose(&self, wanted: &Wanted) -> Result<Point, Failure> {
        self.choose_for(wanted, None).await
    }

    /// As [`Self::choose`], for a caller that restores the point next, and so finds any damage before it.
    pub async fn choose_to_restore(&self, wanted: &Wanted) -> Result<Point, Failure> {
        if wanted.at == At::Latest
            && let Some(chosen) = self.archive.latest_by_header(wanted.timeline).await
        {
            return Ok(announce(&chosen, wanted));
        }
        self.choose(wanted).await
    }

    /// If several timelines could be meant, and this cluster wrote one of them, takes that.
    pub async fn choose_for(&self, wanted: &Wanted, cluster_id: Option<u64>) -> Result<Point, Failure> {
        let mut chosen = self.archive.choose(wanted.at, wanted.timeline).await;
        if let Err(Error::SeveralTimelines(all)) = &chosen
            && let [own] = all.iter().filter(|timeline| Some(timeline.cluster_id) == cluster_id).collect::<Vec<_>>()[..]
        {
            chosen = self.archive.choose(wanted.at, Some(own.number)).await;
        }
        match chosen {
            Ok(chosen) => Ok(announce(&chosen, wanted)),
            Err(error) => Err(self.failure_with(&error, wanted.flags, &self.refused_offers(&error).await)),
        }
    }

    /// The points that an error takes from headers may have been pruned, or lack a full copy.
    async fn refused_offers(&self, error: &Error) -> Vec<Point> {
        let ends = match error {
            Error::OutOfRange { first, last } => [*first, *last],
            Error::Gap(gap) => [Some(gap.after), Some(gap.before)],
            _ => [None, None],
        };
        let mut refused = Vec::new();
        for point in ends.into_iter().flatten() {
            let at = if point.is_exact { At::Entry(point.index) } else { At::Revision(point.revision) };
            if self.archive.choose(at, Some(point.timeline)).await.is_err() {
                refused.push(point);
            }
        }
        refused
    }

    pub fn failure(&self, error: &Error) -> Failure {
        self.failure_with(error, (&AT, &TIMELINE), &[])
    }

    pub fn failure_at(&self, error: &Error, wanted: &Wanted) -> Failure {
        self.failure_with(error, wanted.flags, &[])
    }

    fn failure_with(&self, error: &Error, flags: (&Flag, &Flag), refused: &[Point]) -> Failure {
        let offer = |what: &str, point: &Point| (!refused.contains(point)).then(|| offer(what, point, flags));
        let first = "The first point that can be restored";
        let last = "The last point that can be restored";
        let advice: Vec<String> = match error {
            Error::Receiver(text) => return Failure::new(EXIT_ERROR, text),
            Error::Object { error, last_good } => {
                let remedy = remedy(&error.fault).map(str::to_owned);
                let last = last_good.and_then(|point| offer(last, &point));
                let none =
                    || "No earlier point of this timeline is known to be sound: see `kvorumutl archive verify`.".into();
                remedy.into_iter().chain(last.or_else(|| is_damage(error).then(none))).collect()
            }
            Error::OutOfRange { first: oldest, last: newest } => {
                let ends = [(first, oldest), (last, newest)];
                ends.iter().filter_map(|(what, point)| offer(what, point.as_ref()?)).collect()
            }
            Error::Gap(gap) => {
                let ends = [("The last point before the gap", &gap.after), ("The first one after it", &gap.before)];
                ends.into_iter().filter_map(|(what, point)| offer(what, point)).collect()
            }
            Error::SeveralTimelines(timelines) => {
                let line = |it: &Timeline| format!("  --{} {}  {}", flags.1.name, it.number, timeline_text(it));
                ["Add one of these:".to_owned()].into_iter().chain(timelines.iter().map(line)).collect()
            }
            Error::NoSuchTimeline(_) => vec!["`kvorumutl archive list` shows the timelines.".to_owned()],
            Error::Empty => vec![format!("--archive must be {}.", ARCHIVE.about)],
            Error::Store(_) | Error::DifferentTimelines => Vec::new(),
        };
        let exit_code = match error {
            Error::Object { error, .. } if is_damage(error) => EXIT_INVALID_INPUT,
            _ => EXIT_ERROR,
        };
        // The advice has the points, in this machine's time zone.
        let text = match error {
            Error::Object { error, .. } => error.to_string(),
            Error::OutOfRange { .. } => "the archive does not have this point".to_owned(),
            Error::Gap(_) => "this point lies in a gap, and was not archived".to_owned(),
            _ => error.to_string(),
        };
        Failure::new(exit_code, golang::printable(&format!("{}: {text}", self.location))).with_detail(advice.join("\n"))
    }
}

fn offer(what: &str, point: &Point, flags: (&Flag, &Flag)) -> String {
    format!("{what} is {}:\n  {}", point_text(point), arguments_with(point, flags))
}

/// Says on standard error which point was chosen, and what speaks against it.
fn announce(chosen: &Chosen, wanted: &Wanted) -> Point {
    eprintln!("--{}: chose {}", wanted.flags.0.name, point_text(&chosen.point));
    eprint!("{}", warnings(chosen, wanted, SystemTime::now()));
    chosen.point
}

/// Lines that say why the point may be another than the wanted one, and name those around it.
fn warnings(chosen: &Chosen, wanted: &Wanted, now: SystemTime) -> String {
    let mut lines: Vec<String> = chosen.doubts.iter().map(|doubt| format!("Warning: {doubt}")).collect();
    if let (At::Time(_), Some(last)) = (wanted.at, chosen.last.filter(|last| last.time > now + CLOCK_TOLERANCE)) {
        let end = time_text(last.time);
        lines.push(format!(
            "Warning: the archive ends in the future, with revision {} of {end}: this machine's clock is behind, or \
             the leader's was ahead. Check the point with `kvorumctl archive diff`, or choose by revision",
            last.revision
        ));
    }
    lines.extend(chosen.next.map(|next| format!("The next change is {}.", point_text(&next))));
    lines.extend(
        chosen.others.iter().map(|other| format!("A clock also passed this time after {}.", point_text(other))),
    );
    lines.into_iter().map(|line| line + "\n").collect()
}

/// Whether the archive is at fault, and not what this program was given to read it.
pub fn is_damage(error: &ObjectError) -> bool {
    remedy(&error.fault).is_none()
}

pub fn remedy(fault: &Fault) -> Option<&'static str> {
    match fault {
        Fault::KeyNeeded | Fault::WrongKey(_) => Some(
            "Give --archive-identity the file with the private key. If the keys were changed, give the old ones too.",
        ),
        Fault::Newer { .. } => Some("Use the tools of the release that wrote the archive."),
        _ => None,
    }
}

/// A full copy cannot be used, and an older one takes its place.
pub fn warn_of_restart(error: &ObjectError) {
    eprintln!("Warning: {}; starting again from an older full copy", golang::printable(&error.to_string()));
}

/// Says on standard error how it understood a time.
pub fn read_when(parsed: &Parsed, flag: &Flag) -> Result<When, Failure> {
    let name = flag.name;
    let text = parsed.value(flag);
    if text.is_empty() {
        return Err(Failure::usage(format!("--{name} is required: {}", flag.about)));
    }
    let when = When::parse(text, &ZonedDateTime::now());
    let when = when.map_err(|advice| Failure::usage(format!("--{name} {}: {advice}", golang::quote(text))))?;
    if let When::Time { time, is_zone_assumed } = &when {
        let zone = time.time_zone().iana_name().map_or_else(|| time.strftime("%Z").to_string(), str::to_owned);
        let assumed =
            if *is_zone_assumed { format!(", assuming this machine's time zone, {zone}") } else { String::new() };
        eprintln!("--{name}: {} is {}{assumed}", golang::printable(text), when::time_text(time));
    }
    Ok(when)
}

pub fn read_timeline(parsed: &Parsed, flag: &Flag) -> Result<Option<u32>, Failure> {
    let too_large = |_| Failure::usage(format!("--{} must be the {}", flag.name, TIMELINE.about));
    parsed.is_given(flag).then(|| u32::try_from(parsed.count(flag)).map_err(too_large)).transpose()
}

/// The arguments of `snapshot restore` that choose this point.
pub fn arguments(point: &Point) -> String {
    arguments_with(point, (&AT, &TIMELINE))
}

fn arguments_with(point: &Point, (at, timeline): (&Flag, &Flag)) -> String {
    let position = if point.is_exact { format!("{}{}", when::ENTRY, point.index) } else { point.revision.to_string() };
    format!("--{} {} --{} {position}", timeline.name, point.timeline, at.name)
}

/// In the time zone of this machine.
pub fn time_text(time: SystemTime) -> String {
    when::time_text(&Timestamp::try_from(time).unwrap_or(Timestamp::MAX).to_zoned_datetime(TimeZone::system()))
}

pub fn point_text(point: &Point) -> String {
    format!("revision {} of {} on timeline {}", point.revision, time_text(point.time), point.timeline)
}

pub fn point_json(point: &Point) -> Value {
    json!({
        "timeline": point.timeline,
        "entry": point.index,
        "revision": point.revision,
        "time": kvorum_base::calendar::utc_text(point.time),
        "exact": point.is_exact,
    })
}

fn timeline_text(timeline: &Timeline) -> String {
    let end = timeline.last.map(|last| format!(", until revision {} of {}", last.revision, time_text(last.time)));
    format!("cluster {}, {}{}", ids::to_hex(timeline.cluster_id), timeline.beginning, end.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_time_is_in_doubt_if_this_clock_is_behind_the_archive() {
        let point =
            json!({"timeline": 1, "index": 9, "term": 2, "revision": 7, "time": 9_000_000_000_u64, "is_exact": true});
        let point: Point = serde_json::from_value(point).expect("a point");
        let chosen = Chosen { point, doubts: Vec::new(), next: None, others: Vec::new(), last: Some(point) };
        let warned = |at, now| warnings(&chosen, &Wanted { at, timeline: None, flags: (&AT, &TIMELINE) }, now);
        let behind = point.time - Duration::from_secs(60);
        assert!(
            warned(At::Time(behind), behind).starts_with("Warning: the archive ends in the future, with revision 7")
        );
        assert_eq!(warned(At::Time(behind), point.time), "");
        assert_eq!(warned(At::Revision(7), behind), "");
    }
}
