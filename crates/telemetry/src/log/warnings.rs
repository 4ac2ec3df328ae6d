//! The warnings and errors that this process has logged in the last hour, for `kvorumctl why`.
//!
//! The logger records every one, whatever `--log-level` is, so a new warning needs no rule to reach the diagnosis. A
//! line stays out only if it has the field [`OPT_OUT`].
//!
//! Members that run inside one program report each other's lines, and none if the program has its own subscriber.

use std::time::{Duration, Instant};

use kvorum_api::kvorumpb::LoggedWarning;
use parking_lot::Mutex;

use super::{Level, REPEATED, Value};
use crate::limits::{WARNING_TEXT_BYTES_MAX, WARNINGS_MAX};

/// Write `for_why = false` in a warning that is about a client or another member, or whose subject has its own rule in
/// the diagnosis. The field does not appear in the log.
pub(super) const OPT_OUT: &str = "for_why";

/// The fields that `why` does not quote, because their advice may be obsolete by then. Put advice to delete or replace
/// something into `hint`, and a nested error that has such advice into `explanation`.
const HINT: &str = "hint";
const EXPLANATION: &str = "explanation";

const AGE_MAX: Duration = Duration::from_secs(3_600);

pub(super) static WARNINGS: Mutex<Warnings> = Mutex::new(Warnings(Vec::new()));

/// Latest first.
pub fn recent_warnings() -> Vec<LoggedWarning> {
    WARNINGS.lock().report(Instant::now())
}

/// Forgets the warning with this message, because the state that it describes has ended.
pub fn withdraw_warning(message: &str) {
    WARNINGS.lock().0.retain(|known| known.warning.message != message);
}

/// Ordered by the time of their last line.
pub(super) struct Warnings(Vec<Recorded>);

struct Recorded {
    warning: LoggedWarning,
    first: Instant,
    last: Instant,
}

impl Warnings {
    pub(super) fn record<N: AsRef<str>>(&mut self, now: Instant, level: Level, message: &str, fields: &[(N, Value)]) {
        self.forget_old(now);
        let message = shortened(message);
        let place = self.0.iter().position(|known| known.warning.message == message);
        let earlier = place.map(|place| self.0.remove(place));
        if self.0.len() == WARNINGS_MAX {
            self.0.remove(0);
        }

        let field = |wanted| fields.iter().find(|(name, _)| name.as_ref() == wanted).map(|(_, value)| value);
        let omitted = if let Some(Value::Unsigned(lines)) = field(REPEATED) { *lines } else { 0 };
        let hint = if let Some(Value::Text(hint)) = field(HINT) { shortened(hint) } else { String::new() };
        let shown = fields.iter().filter(|(name, _)| ![REPEATED, HINT, EXPLANATION].contains(&name.as_ref()));
        let details: Vec<String> =
            shown.map(|(name, value)| format!("{}={}", name.as_ref(), value.to_json())).collect();

        let warning = LoggedWarning {
            message,
            details: shortened(&details.join(" ")),
            hint,
            is_error: level >= Level::Error,
            lines: earlier.as_ref().map_or(0, |earlier| earlier.warning.lines) + omitted + 1,
            ..LoggedWarning::default()
        };
        self.0.push(Recorded { warning, first: earlier.map_or(now, |earlier| earlier.first), last: now });
    }

    fn report(&mut self, now: Instant) -> Vec<LoggedWarning> {
        self.forget_old(now);
        let milliseconds = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let reported = |Recorded { warning, first, last }: &Recorded| LoggedWarning {
            lasted_milliseconds: milliseconds(last.duration_since(*first)),
            age_milliseconds: milliseconds(now.duration_since(*last)),
            ..warning.clone()
        };
        self.0.iter().rev().map(reported).collect()
    }

    fn forget_old(&mut self, now: Instant) {
        self.0.retain(|known| now.duration_since(known.last) < AGE_MAX);
    }
}

fn shortened(text: &str) -> String {
    let end = (0..=WARNING_TEXT_BYTES_MAX.min(text.len())).rfind(|end| text.is_char_boundary(*end));
    text[..end.unwrap_or(0)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{LogFormat, Logger};

    #[test]
    fn every_warning_is_recorded_at_any_log_level_unless_it_opts_out() {
        let logger =
            Logger::to_writer(Level::Fatal, LogFormat::Json, Box::new(std::io::sink()), std::time::SystemTime::now);
        tracing::subscriber::with_default(logger.into_subscriber(), || {
            tracing::info!("recording: information");
            tracing::warn!(for_why = false, "recording: about a client");
            let explanation = "empty the directory";
            tracing::warn!(error = "disk full", hint = "make room", explanation, "recording: about the member");
            tracing::warn!("recording: waits");
        });
        withdraw_warning("recording: waits");

        let mut recorded = recent_warnings();
        recorded.retain(|warning| warning.message.starts_with("recording: "));
        let [only] = &recorded[..] else { panic!("{recorded:?}") };
        let texts = [&*only.message, &only.details, &only.hint];
        assert_eq!(texts, ["recording: about the member", r#"error="disk full""#, "make room"]);
    }

    #[test]
    fn warnings_are_counted_bounded_and_forgotten() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut warnings = Warnings(Vec::new());
        for number in 0..2 * WARNINGS_MAX {
            warnings.record(at(0), Level::Warn, &format!("{number}"), &[("error", Value::Text("é".repeat(10_000)))]);
        }
        for seconds in [10, 30] {
            warnings.record(at(seconds), Level::Error, "again", &[(REPEATED, Value::Unsigned(4))]);
        }

        let report = warnings.report(at(31));
        assert_eq!(report.len(), WARNINGS_MAX);
        assert_eq!((report[0].lines, report[0].lasted_milliseconds, report[0].age_milliseconds), (10, 20_000, 1_000));
        assert!(report[1].details.len() <= WARNING_TEXT_BYTES_MAX);
        assert_eq!(warnings.report(at(3_610)).len(), 1);
    }
}
