//! Dates and times as etcd and certificates write them. Callers pass the time in; nothing here reads a clock.

use std::time::SystemTime;

use time::format_description::well_known::Rfc3339;
use time::{Date, Month, OffsetDateTime, Time};

/// Formats a time as etcd's log does, in UTC with microseconds: `2026-01-02T15:04:05.000000Z`. Times before 1970 are
/// written as 1970.
#[must_use]
pub fn utc_text(time: SystemTime) -> String {
    let time = OffsetDateTime::from(time.max(SystemTime::UNIX_EPOCH));
    let (year, month, day) = time.to_calendar_date();
    let (hour, minute, second, microsecond) = time.to_hms_micro();
    format!("{year:04}-{:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{microsecond:06}Z", u8::from(month))
}

/// Parses RFC 3339 as Go writes it: `2026-01-02T15:04:05.000000001+02:00`.
#[must_use]
pub fn parse_rfc3339(text: &str) -> Option<SystemTime> {
    OffsetDateTime::parse(text, &Rfc3339).ok().map(SystemTime::from)
}

/// Converts a UTC date and time of day to seconds since 1970; `None` if the date or time does not exist.
#[must_use]
pub fn unix_seconds(year: i32, month: u8, day: u8, time_of_day: (u8, u8, u8)) -> Option<i64> {
    let date = Date::from_calendar_date(year, Month::try_from(month).ok()?, day).ok()?;
    let (hour, minute, second) = time_of_day;
    let time = Time::from_hms(hour, minute, second).ok()?;
    Some(date.with_time(time).assume_utc().unix_timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn times_are_parsed_in_any_time_zone_and_formatted_in_utc() {
        for (text, utc) in [
            ("1970-01-01T00:00:00Z", "1970-01-01T00:00:00.000000Z"),
            ("1969-12-31T23:59:59Z", "1970-01-01T00:00:00.000000Z"),
            ("2026-01-02T15:04:05.5Z", "2026-01-02T15:04:05.500000Z"),
            ("2024-02-29T23:59:59.000001999+02:30", "2024-02-29T21:29:59.000001Z"),
            ("2024-02-29T23:59:59.25-01:00", "2024-03-01T00:59:59.250000Z"),
            ("2100-12-31T00:00:00Z", "2100-12-31T00:00:00.000000Z"),
        ] {
            assert_eq!(parse_rfc3339(text).map(utc_text).as_deref(), Some(utc), "{text}");
        }
        for wrong in
            ["", "now", "2026-01-02", "2026-13-02T15:04:05Z", "2026-01-02T15:04:05", "2026-01-02T15:04:05+2:00", "é"]
        {
            assert_eq!(parse_rfc3339(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn leap_days_and_centuries_are_formatted_correctly() {
        for (microseconds, text) in [
            (0, "1970-01-01T00:00:00.000000Z"),
            (951_782_399_999_999, "2000-02-28T23:59:59.999999Z"),
            (951_782_400_000_000, "2000-02-29T00:00:00.000000Z"),
            (1_709_251_200_000_001, "2024-03-01T00:00:00.000001Z"),
            (4_102_444_800_000_000, "2100-01-01T00:00:00.000000Z"),
        ] {
            assert_eq!(utc_text(SystemTime::UNIX_EPOCH + Duration::from_micros(microseconds)), text);
        }
    }

    #[test]
    fn unix_seconds_accepts_only_dates_that_exist() {
        assert_eq!(unix_seconds(1999, 12, 31, (0, 0, 0)), Some(946_598_400));
        assert_eq!(unix_seconds(2070, 3, 1, (0, 0, 1)), Some(3_160_857_601));
        assert_eq!(unix_seconds(2023, 2, 29, (0, 0, 0)), None);
        assert_eq!(unix_seconds(2023, 13, 1, (0, 0, 0)), None);
    }
}
