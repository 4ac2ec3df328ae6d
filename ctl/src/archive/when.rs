//! The value of `--at`, `--from` and `--to`: a time in the forms that people type, a revision, a log entry or `latest`.
//! It never guesses between two moments.

use std::time::SystemTime;

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::strtime;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp, ZonedDateTime};
use kvorum_base::golang;

/// Precedes the index of a log entry. Leases and users change without a new revision, so only this names every point.
pub const ENTRY: &str = "entry:";

/// Why a text names no point, and what to type instead.
#[derive(Debug, thiserror::Error)]
pub enum InvalidWhen {
    #[error(
        "use `latest`, a revision such as 1234, an age such as -10m, or a time such as 14:05, '2026-01-02 14:05:30' or \
         2026-01-02T14:05:30Z"
    )]
    Form,
    #[error(
        "{} is no time zone that this machine knows: use 24 hours, and UTC or an offset such as +01:00",
        golang::quote(.0)
    )]
    Zone(String),
    #[error("clocks in {zone} {how}: use {earlier} for the earlier moment, or {later} for the later")]
    Ambiguous { zone: String, how: &'static str, earlier: String, later: String },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum When {
    Latest,
    Revision(i64),
    Entry(u64),
    Time {
        time: ZonedDateTime,
        /// The text named no zone, so that of this machine was used.
        is_zone_assumed: bool,
    },
}

impl When {
    /// `now` is in the time zone of this machine.
    pub fn parse(text: &str, now: &ZonedDateTime) -> Result<Self, InvalidWhen> {
        let text = text.trim();
        let certain = |time| Self::Time { time, is_zone_assumed: false };
        if text.eq_ignore_ascii_case("latest") || text.eq_ignore_ascii_case("now") {
            Ok(Self::Latest)
        } else if let Some(index) = text.strip_prefix(ENTRY) {
            index.parse().map(Self::Entry).map_err(|_| InvalidWhen::Form)
        } else if let Ok(revision) = text.parse::<i64>() {
            if revision > 0 { Ok(Self::Revision(revision)) } else { Err(InvalidWhen::Form) }
        } else if let Some(seconds) = text.strip_prefix('@') {
            let time = seconds.parse().ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
            Ok(certain(time.ok_or(InvalidWhen::Form)?.to_zoned_datetime(now.time_zone().clone())))
        } else if let Some(age) = age(text) {
            now.checked_sub(age).map(certain).map_err(|_| InvalidWhen::Form)
        } else {
            calendar_time(from_date_command(text).as_deref().unwrap_or(text), now)
        }
    }
}

/// `2026-01-02T14:05:30.25+01:00`: one word that [`When::parse`] reads as the same moment on any machine.
pub fn time_text(time: &ZonedDateTime) -> String {
    match time.offset().is_zero() {
        true => time.timestamp().to_string(),
        false => time.timestamp().display_with_offset(time.offset()).to_string(),
    }
}

pub fn system_time(time: &ZonedDateTime) -> SystemTime {
    // Unix has room for every year that can be parsed.
    time.timestamp().try_into().unwrap_or(SystemTime::UNIX_EPOCH)
}

/// `-10m`, `10m` or `10 minutes ago`. A day has 24 hours.
pub fn age(text: &str) -> Option<SignedDuration> {
    // `14:05:30` would be read as hours, minutes and seconds.
    let span: Span = Some(text).filter(|text| !text.contains(':') && !text.starts_with('+'))?.parse().ok()?;
    span.abs().to_duration(SpanRelativeTo::days_are_24_hours()).ok()
}

/// Rewrites what `date` and systemd print in English, such as `Fri Jan  2 02:05:30 PM CET 2026` or `Fri, 02 Jan 2026
/// 14:05:30 +0100`, as `2026-01-02 14:05:30 CET`.
fn from_date_command(text: &str) -> Option<String> {
    let text = text.replace(',', " ");
    let mut words: Vec<&str> = text.split_whitespace().collect();
    let is_zone = |word: &&str| {
        let is_name = word.bytes().all(|letter| letter.is_ascii_uppercase()) && !["AM", "PM"].contains(word);
        is_name || word.starts_with(['+', '-'])
    };
    let zone = words.iter().position(is_zone).map_or("", |position| words.remove(position));
    let rest = words.join(" ");
    let forms = ["%a %b %d T %Y", "%a %d %b T %Y", "%a %d %b %Y T", "%a %Y-%m-%d T"];
    let mut formats = forms.iter().flat_map(|form| ["%H:%M:%S", "%I:%M:%S %p"].map(|time| form.replace('T', time)));
    formats.find_map(|format| DateTime::strptime(format, &rest).ok()).map(|time| format!("{time} {zone}"))
}

/// A date, a time of day or both, and perhaps a zone.
fn calendar_time(text: &str, now: &ZonedDateTime) -> Result<When, InvalidWhen> {
    let (date, rest) = split_date(text);
    let (day, rest) = match rest.split_once(' ').unwrap_or((rest, "")) {
        (word, rest) if date.is_none() && word.eq_ignore_ascii_case("today") => (Some(0), rest.trim_start()),
        (word, rest) if date.is_none() && word.eq_ignore_ascii_case("yesterday") => (Some(1), rest.trim_start()),
        _ => (None, rest),
    };
    let end = rest.find(|letter: char| !letter.is_ascii_digit() && !":.,".contains(letter)).unwrap_or(rest.len());
    let time: Time = match &rest[..end] {
        "" if date.is_some() => Time::midnight(),
        time if time.find(':') == Some(1) => format!("0{time}").parse().map_err(|_| InvalidWhen::Form)?,
        time if time.contains(':') => time.parse().map_err(|_| InvalidWhen::Form)?,
        _ => return Err(InvalidWhen::Form),
    };
    let name = rest[end..].trim();
    let local = date.and_then(|date| abbreviated_zone(name, date.to_datetime(time), now.time_zone()));
    let named = local.map_or_else(|| zone(name), |zone| Ok(Some(zone)))?;
    let is_zone_assumed = named.is_none();
    let now = named.map_or_else(|| now.clone(), |zone| now.with_time_zone(zone));
    // Without a day, the last time that clocks showed this.
    let days_back = day.unwrap_or(i32::from(time > now.time()));
    let date = date.unwrap_or_else(|| now.date().saturating_sub(Span::new().days(days_back)));
    only_moment(date.to_datetime(time), now.time_zone()).map(|time| When::Time { time, is_zone_assumed })
}

fn split_date(text: &str) -> (Option<Date>, &str) {
    let (first, rest) = text.split_once(['T', 't', ' ', '_']).unwrap_or((text, ""));
    match ["%Y-%m-%d", "%Y/%m/%d"].iter().find_map(|format| Date::strptime(format, first).ok()) {
        // A shorter year may be a day or a month.
        Some(date) if date.year() >= 1970 => (Some(date), rest.trim_start()),
        _ => (None, text),
    }
}

/// An abbreviation such as `CST` means several zones, so only those of this machine's zone at that time are known.
fn abbreviated_zone(name: &str, shown: DateTime, own: &TimeZone) -> Option<TimeZone> {
    let readings = own.to_ambiguous_timestamp(shown);
    let mut moments = [readings.earlier(), readings.later()].into_iter().flatten();
    moments
        .find(|moment| own.to_offset_info(*moment).abbreviation() == name)
        .map(|moment| TimeZone::fixed(own.to_offset(moment)))
}

/// `Z`, `UTC`, `+01:00`, `+0100 CET` as Go prints it, or `Europe/Berlin`.
fn zone(text: &str) -> Result<Option<TimeZone>, InvalidWhen> {
    let first = text.split([' ', '[']).next().unwrap_or_default();
    let offset = |format| strtime::parse(format, first).ok()?.offset();
    let name = text.trim_matches(['[', ']']);
    if text.is_empty() {
        Ok(None)
    } else if ["Z", "UTC", "GMT"].iter().any(|utc| name.eq_ignore_ascii_case(utc)) {
        Ok(Some(TimeZone::UTC))
    } else if let Some(offset) = ["%:z", "%z", "%:::z"].into_iter().find_map(offset) {
        Ok(Some(TimeZone::fixed(offset)))
    } else {
        TimeZone::get(name).map(Some).map_err(|_| InvalidWhen::Zone(name.to_owned()))
    }
}

/// When daylight saving time ends or begins, clocks show a time twice or not at all.
fn only_moment(shown: DateTime, zone: &TimeZone) -> Result<ZonedDateTime, InvalidWhen> {
    let with = |offset: Offset| {
        shown.to_zoned_datetime(TimeZone::fixed(offset)).map(|time| time_text(&time)).map_err(|_| InvalidWhen::Form)
    };
    let (how, before, after) = match zone.to_ambiguous_timestamp(shown).offset() {
        AmbiguousOffset::Unambiguous { .. } => {
            return shown.to_zoned_datetime(zone.clone()).map_err(|_| InvalidWhen::Form);
        }
        AmbiguousOffset::Fold { before, after } => ("showed this time twice", before, after),
        AmbiguousOffset::Gap { before, after } => ("skipped this time", after, before),
    };
    let name = zone.iana_name().unwrap_or("the time zone of this machine");
    Err(InvalidWhen::Ambiguous { zone: name.to_owned(), how, earlier: with(before)?, later: with(after)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten minutes after midnight in central Europe, a day after the clocks went back.
    fn parse(text: &str) -> Result<When, String> {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").expect("a valid zone");
        let now: Timestamp = "2026-10-25T23:10:00Z".parse().expect("a valid time");
        When::parse(text, &now.to_zoned_datetime(zone)).map_err(|error| error.to_string())
    }

    #[test]
    fn times_are_read_in_the_forms_that_people_type() {
        for (text, expected, is_assumed) in [
            ("-10m", "2026-10-26T00:00:00+01:00", false),
            ("10 minutes ago", "2026-10-26T00:00:00+01:00", false),
            ("-1h30m", "2026-10-25T22:40:00+01:00", false),
            ("-1.5s", "2026-10-26T00:09:58.5+01:00", false),
            ("2d", "2026-10-24T01:10:00+02:00", false),
            ("@1792969800", "2026-10-26T00:10:00+01:00", false),
            ("0:05", "2026-10-26T00:05:00+01:00", true),
            ("23:55:30", "2026-10-25T23:55:30+01:00", true),
            ("23:05 UTC", "2026-10-25T23:05:00Z", false),
            ("today 00:01", "2026-10-26T00:01:00+01:00", true),
            ("yesterday 00:01", "2026-10-25T00:01:00+02:00", true),
            ("2026-07-01", "2026-07-01T00:00:00+02:00", true),
            ("2026-07-01 14:05", "2026-07-01T14:05:00+02:00", true),
            ("2026/07/01 14:05:30", "2026-07-01T14:05:30+02:00", true),
            ("2026-07-01T14:05:30.123456Z", "2026-07-01T14:05:30.123456Z", false),
            ("2026-07-01T14:05:30-0700", "2026-07-01T14:05:30-07:00", false),
            ("2026-07-01 14:05:30+02", "2026-07-01T14:05:30+02:00", false),
            ("2026-07-01 14:05:30 +0530 IST", "2026-07-01T14:05:30+05:30", false),
            ("Wed Jul  1 14:05:30 UTC 2026", "2026-07-01T14:05:30Z", false),
            ("Wed Jul  1 02:05:30 PM CEST 2026", "2026-07-01T14:05:30+02:00", false),
            ("Wed 01 Jul 2026 12:05:30 AM +04", "2026-07-01T00:05:30+04:00", false),
            ("Wed  1 Jul 14:05:30 2026", "2026-07-01T14:05:30+02:00", true),
            ("Wed, 01 Jul 2026 14:05:30 -0700", "2026-07-01T14:05:30-07:00", false),
            ("Sun Oct 25 02:30:00 CEST 2026", "2026-10-25T02:30:00+02:00", false),
            ("Sun Oct 25 02:30:00 CET 2026", "2026-10-25T02:30:00+01:00", false),
            ("Wed 2026-07-01 14:05:30 CEST", "2026-07-01T14:05:30+02:00", false),
            ("2026-10-25T02:30:00+02:00", "2026-10-25T02:30:00+02:00", false),
        ] {
            let Ok(When::Time { time, is_zone_assumed }) = parse(text) else { panic!("{text}: {:?}", parse(text)) };
            assert_eq!((&*time_text(&time), is_zone_assumed), (expected, is_assumed), "{text}");
            assert_eq!(parse(expected), Ok(When::Time { time, is_zone_assumed: false }), "{expected}");
        }
    }

    #[test]
    fn a_number_is_a_revision() {
        assert_eq!(parse("1792969800"), Ok(When::Revision(1_792_969_800)));
        assert_eq!(parse("entry:17"), Ok(When::Entry(17)));
        assert_eq!(parse("latest"), Ok(When::Latest));
    }

    #[test]
    fn nothing_is_guessed() {
        for (text, advice) in [
            (
                "2026-10-25 02:30",
                "twice: use 2026-10-25T02:30:00+02:00 for the earlier moment, or 2026-10-25T02:30:00+01:00",
            ),
            ("2:30", "twice"),
            ("2026-03-29 02:30", "skipped this time: use 2026-03-29T02:30:00+02:00 for the earlier"),
            ("2:30 pm", "\"pm\" is no time zone"),
            ("Wed Jul  1 14:05:30 IST 2026", "\"IST\" is no time zone"),
            ("14:05 Mars/Olympus", "is no time zone"),
        ] {
            assert!(parse(text).is_err_and(|error| error.contains(advice)), "{text}: {:?}", parse(text));
        }
        for text in [
            "",
            "0",
            "-10",
            "+10m",
            "-1 month",
            "yesterday",
            "25:00",
            "2026-02-30",
            "01/02/03",
            "entry:",
            "é",
            "-99999999d",
        ] {
            assert_eq!(parse(text), Err(InvalidWhen::Form.to_string()), "{text}");
        }
    }
}
